//! Proves once that a large type is `Send` and `Sync`.
//!
//! The compiler otherwise walks all types behind it again for each async function that holds one, which would
//! double the time to check this crate.

/// Implements `Send` and `Sync` for a struct. Does not compile unless all its fields are listed, and are
/// both.
#[macro_export]
macro_rules! thread_safe {
    ($name:ident: $($field:ident),+) => {
        const _: fn(&$name) = |$name { $($field),+ }| {
            fn check(_: &(impl Send + Sync)) {}
            $(check($field);)+
        };
        // SAFETY: every field is `Send`, as checked above. The compiler's own rule asks no more.
        unsafe impl Send for $name {}
        // SAFETY: likewise for `Sync`.
        unsafe impl Sync for $name {}
    };
}

pub use thread_safe;
