//! Queries with an access function. The host runs the function and the rest of the query in separate
//! instances, and only the JSON of the verdict passes between them.
//!
//! Only the code of such a query calls this module, so no other component imports `access`.

use statehouse_codec::{Mode, Shape, Type, decode, encode};

#[cfg(target_family = "wasm")]
use self::bindings::{current_verdict, grant_access};
use super::View;
use super::runtime::{ACCESS_DENIED, check_refusal, typed_error};
#[cfg(not(target_family = "wasm"))]
use crate::testing::{current_verdict, grant_access};
use crate::{Answer, Refusal};

/// The contract's limit on a verdict.
const VERDICT_BYTES_MAX: usize = 1 << 10;

#[cfg(target_family = "wasm")]
mod bindings {
    wit_bindgen::generate!({
        path: "wit",
        generate_all,
        inline: "package statehouse:rust;
            world access-only { import statehouse:machine/access@0.1.0; }",
        world: "statehouse:rust/access-only",
        // The helper is a static, which would change the bytes of components that do not use this import.
        disable_custom_section_link_helpers: true,
    });

    // These two share their object file with the section that describes the import, so the linker keeps it.
    #[inline(never)]
    pub fn grant_access(verdict: &[u8]) {
        statehouse::machine::access::grant_access(verdict);
    }

    #[inline(never)]
    pub fn current_verdict() -> Option<Vec<u8>> {
        statehouse::machine::access::current_verdict()
    }
}

/// The test host's error for a caller to whom an access function has returned `false` or `None`.
#[cfg(not(target_family = "wasm"))]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AccessDenied;

/// The result of an access function, for a query that takes the verdict `V` and returns `R`.
#[diagnostic::on_unimplemented(
    message = "this access function returns `{Self}`, but its query takes the verdict `{V}`",
    note = "return `{V}` or `Option<{V}>`, or a `Result` of either with the query's type of error",
    note = "the verdict is the query's second parameter"
)]
pub trait Decision<V, R> {
    /// The verdict, if there is one, or the JSON of the query's error.
    fn into_verdict(self) -> Result<Option<V>, String>;
}

impl<V, R> Decision<V, R> for V {
    fn into_verdict(self) -> Result<Option<V>, String> {
        Ok(Some(self))
    }
}

impl<V, R> Decision<V, R> for Option<V> {
    fn into_verdict(self) -> Result<Option<V>, String> {
        Ok(self)
    }
}

impl<V, T, E: Type> Decision<V, Result<T, E>> for Result<V, E> {
    fn into_verdict(self) -> Result<Option<V>, String> {
        self.map(Some).map_err(|error| encode(&error))
    }
}

impl<V, T, E: Type> Decision<V, Result<T, E>> for Result<Option<V>, E> {
    fn into_verdict(self) -> Result<Option<V>, String> {
        self.map_err(|error| encode(&error))
    }
}

/// Fails to compile for a type of verdict that would pass a refusal to the query, or deny every call.
pub const fn check_verdict(shape: Shape) {
    assert!(
        !matches!(shape, Shape::Option(_) | Shape::Result(..)),
        "a verdict cannot be an `Option` or a `Result`: `None` and `Err` refuse the call, so let the query \
         take the value inside"
    );
    assert!(
        !matches!(shape, Shape::Unit),
        "the verdict `()` is `null` in JSON, which denies access: return `true`, and take a `bool`"
    );
}

/// Ends the first part of a query: passes the verdict to the host, or refuses.
pub fn decide<V: Type + PartialEq, R>(view: &View, query: &str, decision: impl Decision<V, R>) -> Answer {
    check_refusal(view)?;
    let verdict = decision.into_verdict().map_err(|json| typed_error(json.into_bytes()))?;
    let json = verdict.as_ref().map_or_else(|| "null".into(), encode);
    if json == "null" || json == "false" {
        return Err(Refusal::new(ACCESS_DENIED, format!("access denied to the query \"{query}\"")));
    }
    assert!(
        json.len() <= VERDICT_BYTES_MAX,
        "the verdict of the query \"{query}\" has {} bytes of JSON, the limit is {VERDICT_BYTES_MAX}: return \
         a role or a key, and read the rest in the query",
        json.len()
    );
    assert!(
        decode(json.as_bytes(), Mode::Strict).ok() == verdict,
        "the verdict of the query \"{query}\" does not come back equal from its JSON: return a value that \
         does, such as a string or an integer"
    );
    grant_access(json.as_bytes());
    Ok(Vec::new())
}

/// The verdict, if this call is the second part of the query.
pub fn verdict<V: Type>(query: &str) -> Option<V> {
    let read = decode(&current_verdict()?, Mode::Strict);
    Some(read.unwrap_or_else(|error| panic!("cannot read the verdict of the query \"{query}\": {error}")))
}
