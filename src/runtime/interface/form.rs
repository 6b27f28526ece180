//! The view of a type that `encode` needs, which the types of interfaces and those of tables share.

use super::{Case, DefinitionKind, Field, Type};

/// A type whose values have a canonical JSON.
pub(crate) trait JsonType: Sized {
    type Field: JsonField<Type = Self>;

    /// Whether the entries of maps stay in the given order, instead of being sorted.
    const KEEPS_ORDER: bool;

    fn form(&self) -> JsonForm<'_, Self>;

    /// The name in messages.
    fn name(&self) -> String;
}

/// The outermost level of a type.
pub(crate) enum JsonForm<'a, T: JsonType> {
    Scalar(&'a Type),
    Any,
    List(&'a T),
    Set(&'a T),
    Option(&'a T),
    Tuple(&'a [T]),
    Map(&'a Type, &'a T),
    Result(Option<&'a T>, Option<&'a T>),
    Record(&'a [T::Field]),
    /// A variant or an enum.
    Cases(&'a [Case<T>]),
    Flags(&'a [Case<T>]),
}

/// A field of a record, or a parameter.
pub(crate) trait JsonField {
    type Type: JsonType;

    fn name(&self) -> &str;

    fn ty(&self) -> &Self::Type;

    fn former_names(&self) -> &[String] {
        &[]
    }

    /// The canonical JSON that stands in for a missing value.
    fn default_json(&self) -> Option<&str> {
        None
    }
}

impl JsonType for Type {
    type Field = Field;

    const KEEPS_ORDER: bool = false;

    fn form(&self) -> JsonForm<'_, Type> {
        match self {
            Type::List(item) => JsonForm::List(item.as_ref()),
            Type::Option(inner) => JsonForm::Option(inner.as_ref()),
            Type::Tuple(types) => JsonForm::Tuple(types.as_slice()),
            Type::Map(key, value) => JsonForm::Map(key.as_ref(), value.as_ref()),
            Type::Result(ok, err) => JsonForm::Result(ok.as_deref(), err.as_deref()),
            Type::Named(definition) => match &definition.kind {
                DefinitionKind::Record(fields) => JsonForm::Record(fields.as_slice()),
                DefinitionKind::Variant(cases) | DefinitionKind::Enum(cases) => JsonForm::Cases(cases),
                DefinitionKind::Flags(flags) => JsonForm::Flags(flags),
            },
            _ => JsonForm::Scalar(self),
        }
    }

    fn name(&self) -> String {
        self.to_string()
    }
}

impl JsonField for Field {
    type Type = Type;

    fn name(&self) -> &str {
        &self.name
    }

    fn ty(&self) -> &Type {
        &self.ty
    }
}
