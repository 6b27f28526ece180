//! The user, the roles and the claims that a machine sees in a test.

use std::cell::RefCell;

use super::access::current_verdict;
use super::json::Json;
use super::{TestHost, globals};

const CLAIMS_BYTES_MAX: usize = 12 << 10;

#[derive(Clone, Default)]
pub(super) struct Caller {
    pub user: Option<String>,
    pub roles: Vec<String>,
    pub claims: Option<String>,
}

thread_local! {
    /// The caller of the current call.
    pub(super) static CALLER: RefCell<Caller> = RefCell::default();
}

impl Caller {
    pub fn named(user: Option<String>) -> Caller {
        Caller { user, ..Caller::default() }
    }

    /// The caller of an input in a replay file.
    pub fn recorded(input: &Json) -> Result<Caller, String> {
        Ok(Caller {
            user: input.optional("user", Json::text)?.map(str::to_owned),
            roles: input.optional("roles", Json::list_of_texts)?.unwrap_or_default(),
            claims: input.optional("claims", Json::text)?.map(str::to_owned),
        })
    }
}

/// Reads a part of the caller. Panics in the second part of a query, where a node would trap.
fn ask<T>(part: &str, read: impl FnOnce(&Caller) -> T) -> T {
    assert!(
        current_verdict().is_none(),
        "a query asked for the caller's {part} after its access function: return that from the function"
    );
    globals::note(part);
    CALLER.with_borrow(read)
}

pub(crate) fn user() -> Option<String> {
    ask("user", |caller| caller.user.clone())
}

pub(crate) fn roles() -> Vec<String> {
    ask("roles", |caller| caller.roles.clone())
}

pub(crate) fn claims() -> String {
    ask("claims", |caller| caller.claims.as_deref().unwrap_or("{}").to_owned())
}

impl TestHost {
    /// Sends the next commands, queries and upgrades as this user, or without a user.
    pub fn set_user(&mut self, user: Option<&str>) {
        self.caller.user = user.map(str::to_owned);
    }

    /// Sends the next commands, queries and upgrades with these roles.
    pub fn set_roles(&mut self, roles: &[&str]) {
        self.caller.roles = roles.iter().map(|role| (*role).to_owned()).collect();
        self.caller.roles.sort();
        self.caller.roles.dedup();
    }

    /// Sends the next commands, queries and upgrades with these claims.
    ///
    /// # Panics
    /// Unless `json` is a JSON object of at most 12 KiB.
    pub fn set_claims(&mut self, json: &str) {
        assert!(
            json.len() <= CLAIMS_BYTES_MAX && matches!(Json::parse(json.as_bytes()), Some(Json::Object(_))),
            "claims are a JSON object of at most {CLAIMS_BYTES_MAX} bytes, not {json:?}"
        );
        self.caller.claims = Some(json.to_owned());
    }
}
