//! Examples of changes with the data that they harm or leave alone. `properties` generates further ones.

mod model;
mod properties;

use super::*;
use crate::machine::outbox::{Entry, Kind};
use crate::machine::view::{MemoryView, Table};

/// Single quotes stand for double ones.
fn schema(members: &str) -> Schema {
    let json = format!("{{'format':1,{members}}}").replace('\'', "\"");
    let description = Description::parse(&json).unwrap_or_else(|why| panic!("{why}: {json}"));
    Schema { description: Some(Arc::new(description)), interface: None }
}

fn row_key(number: usize) -> Vec<u8> {
    [&b"t\0"[..], &(number as u64).to_be_bytes()].concat()
}

fn view_of(rows: impl IntoIterator<Item = impl ToString>) -> MemoryView {
    let mut view = MemoryView::default();
    for (number, row) in rows.into_iter().enumerate() {
        view.put(Table::Store, row_key(number), Some(row.to_string().replace('\'', "\"").into()));
    }
    view
}

fn losses(old: &Schema, new: &Schema, switch: Switch, view: &MemoryView) -> String {
    SchemaChange::new(old, new, switch).search(view, &|| false).unwrap().join("\n")
}

#[track_caller]
fn assert_names(found: &str, expected: &str) {
    assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{found:?}: {expected:?}");
}

const TABLE: &str = "'tables':[{'name':'t','key':'u64','indexes':[{'fields':['x']}],'versions':[\
    {'version':1,'type':'u8'},{'version':2,'type':{'record':[{'name':'x','type':'f32'}]}}]}]";

#[test]
fn changes_of_a_table_are_losses_only_with_rows_that_they_harm() {
    let (old, new) = (["7"], ["v2:{'x':1}"]);
    for (from, to, rows, expected) in [
        ("'u64'", "'s64'", new, "has the key s64 instead of u64"),
        ("'u64'", "'string'", new, "has the key string"),
        ("'u64'", "'u8'", new, ""),
        ("'t'", "'u'", new, "table `t`: the new module lacks this table"),
        ("'t'", "'u','formerly':'t'", new, ""),
        ("'t'", "'t','formerly':'s'", new, "does not read the rows of `t`"),
        ("{'version':1,'type':'u8'},", "", old, "at version 1: the new module cannot read"),
        ("{'version':1,'type':'u8'},", "", new, ""),
        ("'u8'", "'bool'", old, "has bool instead of u8"),
        ("'u8'", "'bool'", new, ""),
        ("'f32'", "'f64'", new, "another type of float in the index by x"),
    ] {
        let (before, after) = (schema(TABLE), schema(&TABLE.replace(from, to)));
        assert_names(&losses(&before, &after, Switch::Upgrade, &view_of(rows)), expected);
        assert_names(&losses(&before, &after, Switch::Upgrade, &MemoryView::default()), "");
    }
    let narrow = schema(&TABLE.replace("'u64'", "'u8'"));
    assert_names(&losses(&schema(TABLE), &narrow, Switch::Upgrade, &view_of(["7"; 257])), "has the key u8");
}

#[test]
fn a_first_description_is_checked_against_all_rows() {
    for (key, row, expected) in [
        (row_key(99), r#"v2:{"x":1}"#, ""),
        (b"raw".to_vec(), "7", ""),
        (b"\0id\0t".to_vec(), "7", ""),
        (b"u\0a".to_vec(), "7", "table `u`: the new module lacks this table"),
        (b"t\0a\0\x01".to_vec(), "7", "has the key u64"),
        (row_key(99), "v3:7", "lacks the version"),
        (row_key(99), "{", "has u8"),
        (row_key(99), "v2:{}", "x: the new module requires this field"),
        (row_key(99), r#"v2:{"x":1,"y":2}"#, "lacks the field `y`"),
    ] {
        let mut view = view_of(["7"; 50]);
        view.put(Table::Store, key, Some(row.into()));
        assert_names(&losses(&Schema::default(), &schema(TABLE), Switch::Upgrade, &view), expected);
    }
}

#[test]
fn timers_and_replies_need_their_tasks_and_commands() {
    const TASK: &str = "'tasks':[{'name':'close','parameters':[{'name':'id','type':'u8'}]}]";
    let call = r#"{"close":{"id":1}}"#;
    let timer = Entry { id: 9, payload: call.into(), ..Entry::default() };
    let message = Entry { id: 9, kind: Kind::Message as i32, reply: Some(call.into()), ..Entry::default() };
    let wit = "package a:b; interface commands { close: func(id: u8); }";
    let command =
        Schema { interface: Some(Arc::new(Interface::parse(wit).unwrap())), ..schema("'tasks':[]") };
    for (prefix, entry) in [(b"Oe", &timer), (b"Of", &timer), (b"Oe", &message)] {
        let mut view = MemoryView::default();
        for entry in [&Entry { id: 1, ..Entry::default() }, entry] {
            let key = [&prefix[..], &entry.id.to_be_bytes()].concat();
            view.put(Table::Leases, key, Some(entry.encode_to_vec().into()));
        }
        for (from, to, expected) in [
            ("'close'", "'end'", "for `close`: the new module lacks this task"),
            ("'close'", "'end','formerly':['close']", ""),
            ("'id'", "'lot'", "lot: the new module requires this field"),
            ("'id'", "'lot','default':1", "the new module lacks th"),
            ("'id'", "'lot','formerly':['id']", ""),
            ("'u8'", "'string'", "has string"),
        ] {
            for old in [&schema(TASK), &command, &Schema::default()] {
                let new = schema(&TASK.replace(from, to));
                assert_names(&losses(old, &new, Switch::Upgrade, &view), expected);
                assert_names(&losses(old, &new, Switch::Upgrade, &MemoryView::default()), "");
            }
        }
        let renamed = schema(&TASK.replace("'close'", "'close','formerly':['end']"));
        assert_names(&losses(&renamed, &Schema::default(), Switch::Guard, &view), "lacks this task");
        assert_names(&losses(&schema(TASK), &Schema::default(), Switch::Guard, &view), "");
    }
}

#[test]
fn no_rollback_hides_an_added_field_and_the_next_upgrade_may_bring_it_back() {
    let with = |ty: &str| {
        schema(&TABLE.replace("'f32'}", &format!("'f32'}},{{'name':'y','type':{{'option':{ty}}}}}")))
    };
    let (first, second, view) = (schema(TABLE), with("'u8'"), view_of(["v2:{'x':1,'y':2}"]));
    for switch in [Switch::Rollback, Switch::Guard] {
        assert_names(&losses(&second, &first, switch, &view), "y: the previous module lacks this field");
    }
    assert_names(&losses(&first, &second, Switch::Upgrade, &view), "an earlier module left under `y`");
    for (next, count) in [(with("'u16'"), 0), (with("'bool'"), 1)] {
        let mut change = SchemaChange::new(&first, &next, Switch::Upgrade);
        change.allow_values_of(&second);
        assert_eq!(change.search(&view, &|| false).unwrap().len(), count);
    }
}

#[test]
fn only_an_upgrade_to_a_described_module_changes_indexes() {
    let is_refused =
        |next: &Schema, switch| SchemaChange::new(&schema(TABLE), next, switch).index_obstacle().is_some();
    for (from, to, differs) in [
        ("['x']", "['x'],'unique':true", true),
        ("'u64'", "'u64','counted':true", true),
        ("'t'", "'u','formerly':'t'", false),
    ] {
        let next = schema(&TABLE.replace(from, to));
        let refused =
            [Switch::Upgrade, Switch::Rollback, Switch::Guard].map(|switch| is_refused(&next, switch));
        assert_eq!(refused, [false, differs, differs], "{to}");
    }
    assert!(is_refused(&Schema::default(), Switch::Upgrade));
}

fn typed(key: &str, ty: &str) -> Schema {
    let record = format!("{{'record':[{{'name':'n','type':'string'}},{{'name':'x','type':{ty}}}]}}");
    schema(&format!("'tables':[{{'name':'t','key':{key},'versions':[{{'version':2,'type':{record}}}]}}]"))
}

/// Whether the search finds a row. Asserts that the tripwire agrees.
fn is_harmed(old: &Schema, new: &Schema, key: Vec<u8>, value: &str) -> bool {
    let row = format!(r"v2:{{'n':'\'x\':[,\\','x':{value}}}").replace('\'', "\"");
    let patterns = SchemaChange::new(old, new, Switch::Upgrade).write_patterns();
    let trips = patterns.iter().any(|pattern| pattern.matches(Some(&key), row.as_bytes()));
    let mut view = MemoryView::default();
    view.put(Table::Store, key, Some(row.into()));
    assert_ne!(losses(old, new, Switch::Upgrade, &view).is_empty(), trips, "{value}");
    trips
}

#[test]
fn a_tripwire_selects_the_values_that_a_stricter_type_cannot_read() {
    for (old, new, fitting, harmed) in [
        ("{'option':'u8'}", "'u8'", "0", "null"),
        ("'s32'", "'s8'", "-128 127", "-129 128"),
        ("'u64'", "'s64'", "'9223372036854775807'", "'9223372036854775808'"),
        ("'f64'", "'u8'", "7", "7.5 'NaN'"),
        ("'f64'", "'f32'", "0.1 -1234.56", "0.123456789012"),
        ("'string'", "'char'", "'é'", "'' 'ab'"),
        ("'string'", "'decimal'", "'-1.50'", "'1.' '01' '1e3'"),
        ("'string'", "'date'", "'2028-02-29'", "'2100-02-29' '2027-04-31' '2027-13-01'"),
        ("'string'", "'timestamp'", "'2027-01-01T23:59:59.5Z'", "'2027-01-01T24:00:00Z'"),
        ("'string'", "'timestamp'", "'2027-01-01T00:00:00-02:00'", "'2027-01-01T00:00:00'"),
        ("'string'", "'uuid'", "'01234567-89ab-cdef-0123-456789abcdef'", "'01234567'"),
        ("'string'", "{'enum':['a','b']}", "'b'", "'c'"),
        ("{'enum':['a','n']}", "{'enum':['a']}", "'a'", "'n'"),
        ("{'list':'u16'}", "{'set':'u16'}", "[] [1,2]", "[2,1] [1,1]"),
        ("{'tuple':['u16','u16']}", "{'tuple':['u16','u8']}", "[256,1]", "[1,256]"),
        ("{'map':['string','u16']}", "{'map':['u8','u8']}", "{} {'1':2}", "{'a':1} {'1':256}"),
        ("'any'", "{'record':[{'name':'a','type':'bool'}]}", "{'a':true}", "1 {} {'a':1} {'a':true,'b':1}"),
    ] {
        let is_harmed = |value| is_harmed(&typed("'u64'", old), &typed("'u64'", new), row_key(1), value);
        assert!(!fitting.split(' ').any(is_harmed) && harmed.split(' ').all(is_harmed), "{old} to {new}");
    }
}

#[test]
fn a_tripwire_selects_the_keys_that_a_stricter_type_cannot_read() {
    for (old, new, fitting, harmed) in [
        ("'s32'", "'s8'", "-128", "-129"),
        ("'string'", "{'enum':['a','b']}", "'b'", "'bb'"),
        ("{'tuple':['string','u32']}", "{'tuple':['string','u8']}", r"['\u0000\u0001',255]", "['',256]"),
        (
            "{'tuple':['bool','u32','string']}",
            "{'tuple':['bool','u8','string']}",
            "[true,1,'']",
            "[true,256,'']",
        ),
    ] {
        let (old, new) = (typed(old, "'u8'"), typed(new, "'u8'"));
        let ty = &old.description.as_ref().unwrap().tables[0].key;
        let key = |json: &str| [b"t\0".to_vec(), ty.encode_key(&json.replace('\'', "\"")).unwrap()].concat();
        assert_eq!(
            [fitting, harmed].map(|json| is_harmed(&old, &new, key(json), "1")),
            [false, true],
            "{ty}"
        );
    }
}

#[test]
fn a_tripwire_tests_the_arguments_of_timers() {
    let task =
        |ty| schema(&format!("'tasks':[{{'name':'close','parameters':[{{'name':'id','type':'{ty}'}}]}}]"));
    let change = SchemaChange::new(&task("u32"), &task("u8"), Switch::Guard);
    let patterns = change.write_patterns();
    let calls = [r#"{"close":{"id":255}}"#, r#"{"open":{"close":256}}"#, r#"{"close":{"id":256}}"#];
    let trips = calls.map(|call| patterns.iter().any(|pattern| pattern.matches(None, call.as_bytes())));
    assert_eq!(trips, [false, false, true]);
}

#[test]
fn the_rows_of_a_dropped_table_return_only_with_a_rollback_or_after_one() {
    let (without, with, view) = (schema("'tables':[]"), schema(TABLE), view_of(["7"]));
    assert_names(&losses(&without, &with, Switch::Upgrade, &view), "table clear MACHINE t");
    assert_names(&losses(&without, &with, Switch::Upgrade, &MemoryView::default()), "");
    assert_names(&losses(&without, &with, Switch::Rollback, &view), "");
    for (undone, count) in [(schema(&TABLE.replace("'u8'", "'u16'")), 0), (without.clone(), 1)] {
        let mut change = SchemaChange::new(&without, &with, Switch::Upgrade);
        change.allow_values_of(&undone);
        assert_eq!(change.search(&view, &|| false).unwrap().len(), count);
    }
}
