//! Describes types as constants, for error messages and for a machine's interface.
//!
//! A recursive type would need an infinite constant, so the compiler refuses it, as WIT does.

use std::fmt;

/// A type of WIT. `Display` writes it as WIT does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// No value: `()`.
    Unit,
    /// A built-in type, such as `u32`, `string` or `timestamp`.
    Primitive(&'static str),
    /// A list of this element.
    List(&'static Shape),
    /// An option of this value.
    Option(&'static Shape),
    /// A tuple of these elements.
    Tuple(&'static [Shape]),
    /// A map with this key and value.
    Map(&'static Shape, &'static Shape),
    /// A result with this `ok` and `err` type.
    Result(&'static Shape, &'static Shape),
    /// A record, variant, enum or flags.
    Named(&'static Definition),
}

/// A named type.
#[derive(Debug, PartialEq, Eq)]
pub struct Definition {
    /// The name in WIT.
    pub name: &'static str,
    /// The doc comment.
    pub docs: &'static str,
    /// The keyword that defines it.
    pub kind: Kind,
    /// The fields, cases or flags, in declared order.
    pub members: &'static [Member],
}

/// The kinds of named type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "these are WIT's keywords")]
pub enum Kind {
    Record,
    Variant,
    Enum,
    Flags,
}

impl Kind {
    /// The keyword in WIT.
    pub fn keyword(self) -> &'static str {
        match self {
            Kind::Record => "record",
            Kind::Variant => "variant",
            Kind::Enum => "enum",
            Kind::Flags => "flags",
        }
    }
}

/// A field, parameter, case or flag.
#[derive(Debug, PartialEq, Eq)]
pub struct Member {
    /// The name in WIT.
    pub name: &'static str,
    /// The doc comment.
    pub docs: &'static str,
    /// The type of its value; `Unit` if it has none.
    pub shape: Shape,
}

impl Shape {
    /// Returns the shape for a place that needs a value. Fails to compile for `()`.
    pub const fn of_value(self) -> Shape {
        assert!(!matches!(self, Shape::Unit), "`()` is allowed only as an answer or inside a `Result`");
        self
    }

    /// Returns the shape for the inside of an option. Fails to compile for another option.
    pub(crate) const fn of_optional(self) -> Shape {
        assert!(
            !matches!(self, Shape::Option(_)),
            "`Option<Option<T>>` has two values that are both `null` in JSON: use an enum"
        );
        self.of_value()
    }

    /// Returns the shape for a field with a default. Fails to compile for an option.
    #[doc(hidden)]
    pub const fn of_defaulted(self) -> Shape {
        assert!(
            !matches!(self, Shape::Option(_)),
            "an `Option` cannot have a default, because `None` is stored by leaving the field out"
        );
        self
    }

    /// The fields, cases or flags of a named type.
    pub const fn members(&self) -> &'static [Member] {
        match self {
            Shape::Named(definition) => definition.members,
            _ => &[],
        }
    }

    /// Writes the type as WIT, with `name` for each named type in it.
    pub fn to_wit(&self, name: &mut dyn FnMut(&'static Definition) -> String) -> String {
        self.to_wit_with(&mut |keyword, definition| definition.map_or_else(|| keyword.into(), &mut *name))
    }

    /// Like [`to_wit`](Shape::to_wit), but also calls `name` for built-in types, which have no definition.
    #[doc(hidden)]
    pub fn to_wit_with(
        &self,
        name: &mut dyn FnMut(&'static str, Option<&'static Definition>) -> String,
    ) -> String {
        match *self {
            Shape::Unit => "_".into(),
            Shape::Primitive(keyword) => name(keyword, None),
            Shape::List(element) => format!("list<{}>", element.to_wit_with(name)),
            Shape::Option(value) => format!("option<{}>", value.to_wit_with(name)),
            Shape::Tuple(elements) => {
                let elements: Vec<String> =
                    elements.iter().map(|element| element.to_wit_with(name)).collect();
                format!("tuple<{}>", elements.join(", "))
            }
            Shape::Map(key, value) => format!("map<{}, {}>", key.to_wit_with(name), value.to_wit_with(name)),
            Shape::Result(Shape::Unit, Shape::Unit) => "result".into(),
            Shape::Result(ok, Shape::Unit) => format!("result<{}>", ok.to_wit_with(name)),
            Shape::Result(ok, err) => format!("result<{}, {}>", ok.to_wit_with(name), err.to_wit_with(name)),
            Shape::Named(definition) => name(definition.name, Some(definition)),
        }
    }
}

impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_wit(&mut |definition| definition.name.into()))
    }
}
