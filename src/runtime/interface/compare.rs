//! Compares two versions of an interface, and names the changes that would break clients of the first.
//!
//! Only the JSON counts, so types may be renamed. `docs/encoding.md` has the rules.

use std::collections::HashMap;
use std::fmt::Display;

use super::model::{Case, DefinitionKind, Field, Function, Interface, Type};
use super::{QUOTED_BYTES_MAX, shorten};

/// The most changes that are named.
const NAMED_MAX: usize = 30;

/// The way that a value travels.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    /// An existing client writes it, and the new version reads it strictly.
    Argument,
    /// The new version writes it, and an existing client reads it leniently.
    Answer,
    /// Like an answer, but clients of the new version also read those that the former one wrote.
    Event,
}

/// Describes each breaking change from `old` to `new` in a line. `new` is `None` for a module without types.
pub fn breaking_changes(old: &Interface, new: Option<&Interface>) -> Vec<String> {
    let Some(new) = new else { return vec!["the new module has no interface".into()] };
    let mut changes = ChangeList::default();
    let functions: HashMap<_, _> = new.functions().map(|(kind, new)| (&new.name, (kind, new))).collect();
    for (old_kind, old) in old.functions() {
        changes.within(&old.name, |changes| match functions.get(&old.name) {
            None => changes.report("the function was removed"),
            Some((kind, _)) if *kind != old_kind => changes.report("it changed between command and query"),
            Some((_, new)) => changes.function(old, new),
        });
    }
    changes.within("event", |changes| match (&old.event, &new.event) {
        (Some(old), Some(new)) => changes.definitions(Role::Event, &old.kind, &new.kind),
        (Some(_), None) => changes.report("the events were removed"),
        (None, _) => {}
    });
    let ChangeList { mut lines, count, .. } = changes;
    lines.extend((count > NAMED_MAX).then(|| format!("and {} more", count - NAMED_MAX)));
    lines
}

#[derive(Default)]
struct ChangeList<'a> {
    /// The names that lead to the present type.
    path: Vec<&'a str>,
    lines: Vec<String>,
    count: usize,
}

impl<'a> ChangeList<'a> {
    fn within(&mut self, name: &'a str, compare: impl FnOnce(&mut Self)) {
        self.path.push(name);
        compare(self);
        self.path.pop();
    }

    fn report(&mut self, change: impl Display) {
        self.count += 1;
        if self.count <= NAMED_MAX {
            self.lines.push(format!("{}: {change}", self.path.join(".")));
        }
    }

    fn function(&mut self, old: &'a Function, new: &Function) {
        self.fields(Role::Argument, &old.parameters, &new.parameters);
        self.within("answer", |this| this.payloads(Role::Answer, old.answer.as_ref(), new.answer.as_ref()));
        // Every client handles refusals, so a function may gain or lose its errors.
        if let (Some(old), Some(new)) = (&old.error, &new.error) {
            self.within("error", |this| this.types(Role::Answer, old, new));
        }
    }

    fn payloads(&mut self, role: Role, old: Option<&'a Type>, new: Option<&Type>) {
        match (old, new) {
            (Some(old), Some(new)) => self.types(role, old, new),
            (Some(_), None) => self.report("its value was removed"),
            (None, Some(_)) => self.report("it gained a value"),
            (None, None) => {}
        }
    }

    fn types(&mut self, role: Role, old: &'a Type, new: &Type) {
        match (old, new) {
            (Type::List(old), Type::List(new)) | (Type::Option(old), Type::Option(new)) => {
                self.types(role, old, new)
            }
            (_, Type::Option(new)) if role == Role::Argument => self.types(role, old, new),
            (Type::Option(old), _) if role == Role::Answer => self.types(role, old, new),
            (Type::Tuple(old), Type::Tuple(new)) if old.len() == new.len() => {
                old.iter().zip(new).for_each(|(old, new)| self.types(role, old, new));
            }
            (Type::Map(old_key, old), Type::Map(new_key, new)) if old_key == new_key => {
                self.types(role, old, new)
            }
            (Type::Result(old_ok, old_err), Type::Result(new_ok, new_err)) => {
                self.within("ok", |this| this.payloads(role, old_ok.as_deref(), new_ok.as_deref()));
                self.within("err", |this| this.payloads(role, old_err.as_deref(), new_err.as_deref()));
            }
            (Type::Named(old), Type::Named(new)) => self.definitions(role, &old.kind, &new.kind),
            (Type::String, Type::Timestamp | Type::Date | Type::Decimal | Type::Uuid)
                if role == Role::Answer => {}
            _ if old == new => {}
            _ => {
                let [old, new] = [old, new].map(|ty| shorten(&ty.to_string(), QUOTED_BYTES_MAX));
                self.report(format_args!("its type changed from {old} to {new}"));
            }
        }
    }

    fn definitions(&mut self, role: Role, old: &'a DefinitionKind, new: &DefinitionKind) {
        use DefinitionKind::{Enum, Flags, Record, Variant};
        match (old, new) {
            (Record(old), Record(new)) => self.fields(role, old, new),
            (Enum(old) | Variant(old), Enum(new) | Variant(new)) | (Flags(old), Flags(new)) => {
                self.cases(role, old, new);
            }
            _ => self.report("it changed between record, variant and flags"),
        }
    }

    fn fields(&mut self, role: Role, old: &'a [Field], new: &[Field]) {
        let mut added: HashMap<_, _> = new.iter().map(|field| (&field.name, &field.ty)).collect();
        for old in old {
            self.within(&old.name, |this| match added.remove(&old.name) {
                Some(new) => this.types(role, &old.ty, new),
                None => this.report("it was removed"),
            });
        }
        let is_required =
            |field: &&Field| added.contains_key(&field.name) && !matches!(field.ty, Type::Option(_));
        for field in new.iter().filter(is_required).filter(|_| role != Role::Answer) {
            self.report(format_args!("the new `{}` is not optional", field.name));
        }
    }

    fn cases(&mut self, role: Role, old: &'a [Case], new: &[Case]) {
        let new: HashMap<_, _> = new.iter().map(|case| (&case.name, case.ty.as_ref())).collect();
        for old in old {
            self.within(&old.name, |this| match new.get(&old.name) {
                Some(new) => this.payloads(role, old.ty.as_ref(), *new),
                None if role == Role::Answer => {}
                None => this.report("it was removed"),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = "package example:shop;
        interface commands {
          record item { name: string, count: u32 }
          record receipt { total: u64, note: option<string> }
          enum speed { slow, fast }
          variant failure { sold-out(string), closed }
          order: func(items: list<item>, speed: speed) -> result<receipt, failure>;
          close: func();
        }
        interface queries { stock: func(name: string) -> u32; }
        interface events { record sale { total: u64 } variant event { sold(sale), closed } }";

    fn changes(edits: &[(&str, &str)]) -> Vec<String> {
        let edited = edits.iter().fold(SHOP.to_owned(), |wit, (from, to)| {
            assert!(wit.contains(from), "{from}");
            wit.replace(from, to)
        });
        breaking_changes(&Interface::parse(SHOP).unwrap(), Some(&Interface::parse(&edited).unwrap()))
    }

    #[test]
    fn changes_that_clients_survive_are_not_reported() {
        for edit in [
            ("close: func();", "open: func(); close: func(reason: option<string>) -> result<_, string>;"),
            ("name: string, count: u32", "count: option<u32>, name: string, gift: option<bool>"),
            ("note: option<string>", "note: string, tax: u64"),
            ("enum speed { slow, fast }", "variant speed { slow, fast, by(string) }"),
            ("sold-out(string), closed", "sold-out(string), blocked"),
            ("sale { total: u64 }", "sale { total: u64, tax: option<u64> }"),
            ("receipt", "invoice"),
            ("note: option<string> }", "note: option<statehouse-date> } type statehouse-date = string;"),
        ] {
            assert_eq!(changes(&[edit]), [""; 0], "{edit:?}");
        }
    }

    #[test]
    fn each_breaking_change_is_named_with_its_place() {
        for (edit, expected) in [
            (("close: func();", ""), "close: the function was removed"),
            (("close: func();", "close: func() -> bool;"), "close.answer: it gained a value"),
            (("close: func();", "close: func(hour: u8);"), "close: the new `hour` is not optional"),
            (("name: string, count: u32", "name: string"), "order.items.count: it was removed"),
            (("count: u32", "count: u8"), "order.items.count: its type changed from u32 to u8"),
            (
                (
                    "stock: func(name: string",
                    "type statehouse-uuid = string; stock: func(name: statehouse-uuid",
                ),
                "stock.name: its type changed from string to uuid",
            ),
            (("slow, fast", "slow"), "order.speed.fast: it was removed"),
            (("enum speed", "flags speed"), "order.speed: it changed between record, variant and flags"),
            (("total: u64, note", "note"), "order.answer.total: it was removed"),
            (("sold-out(string)", "sold-out"), "order.error.sold-out: its value was removed"),
            (("-> u32", "-> option<u32>"), "stock.answer: its type changed from u32 to option<u32>"),
            (
                ("sale { total: u64 }", "sale { total: u64, tax: u64 }"),
                "event.sold: the new `tax` is not optional",
            ),
            (("sold(sale), closed", "sold(sale)"), "event.closed: it was removed"),
        ] {
            assert_eq!(changes(&[edit]), [expected]);
        }
        let moved = [("close: func();", ""), ("stock:", "close: func(); stock:")];
        assert_eq!(changes(&moved), ["close: it changed between command and query"]);
        assert_eq!(breaking_changes(&Interface::parse(SHOP).unwrap(), None).len(), 1);
    }

    #[test]
    fn a_long_list_of_changes_is_counted() {
        let functions: String = (0..1_000).map(|number| format!("c{number}: func();")).collect();
        let old = Interface::parse(&format!("package a:b; interface commands {{ {functions} }}")).unwrap();
        let lines = breaking_changes(&old, Some(&Interface::parse(SHOP).unwrap()));
        assert_eq!((lines.len(), lines[NAMED_MAX].as_str()), (NAMED_MAX + 1, "and 970 more"));
    }
}
