//! Constructs the `#[non_exhaustive]` structs of another crate of this workspace.
//!
//! The attribute lets public structs gain fields, but Rust then allows their literals only in their own
//! crate.

/// Takes a struct literal, and assigns its fields to the value after `..`, or else to the default value.
#[macro_export]
macro_rules! construct {
    ($name:ident { $($field:ident $(: $value:expr)?,)+ ..$base:expr }) => {{
        let mut constructed: $name = $base;
        $(constructed.$field = $crate::construct!(@value $field $(: $value)?);)+
        constructed
    }};
    ($name:ident { $($field:ident $(: $value:expr)?),+ $(,)? }) => {
        $crate::construct!($name { $($field $(: $value)?,)+ ..$name::default() })
    };
    (@value $field:ident) => { $field };
    (@value $field:ident: $value:expr) => { $value };
}
