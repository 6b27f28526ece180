//! The right `call`, which allows single functions of a typed machine.
//!
//! [`Right`] has no case for it in stored roles. So such a grant has a number of its own, which earlier
//! releases refuse, and the function's name as its key.

use super::{NAME_BYTES_MAX, Right, RoleGrant};

/// The number of the right `call`.
pub const CALL: i32 = 11;
/// Stands for all functions of a machine, also those that an upgrade adds.
pub const ALL_FUNCTIONS: &str = "*";

impl RoleGrant {
    /// The right to call one function of a typed machine, or with `*` all of them.
    pub fn call(machine: &str, function: &str) -> RoleGrant {
        RoleGrant { right: CALL, machine: machine.into(), key: function.into(), range_end: Vec::new() }
    }

    /// The function, if this grants the right `call`.
    pub fn function(&self) -> Option<&str> {
        (self.right == CALL).then(|| str::from_utf8(&self.key).unwrap_or_default())
    }

    /// Whether the role of an issuer may have this grant.
    #[doc(hidden)]
    pub fn suits_end_users(&self) -> bool {
        self.right == CALL
            || matches!(Right::try_from(self.right), Ok(Right::Command | Right::Query | Right::Watch))
    }

    pub(super) fn check_call(&self, function: &str) -> Result<(), String> {
        if self.machine.is_empty() {
            return Err("the right `call` needs the name of a machine, or `*` for all".into());
        }
        self.check_pattern()?;
        if !self.range_end.is_empty() {
            return Err("the right `call` is for functions, not for keys".into());
        }
        let is_name = function.len() <= NAME_BYTES_MAX
            && function.starts_with(|c: char| c.is_ascii_alphabetic())
            && function.split('-').all(|word| {
                let has_case = |is_letter: fn(&u8) -> bool| {
                    word.bytes().all(|byte| is_letter(&byte) || byte.is_ascii_digit())
                };
                !word.is_empty() && (has_case(u8::is_ascii_lowercase) || has_case(u8::is_ascii_uppercase))
            });
        if is_name || function == ALL_FUNCTIONS {
            return Ok(());
        }
        Err(format!(
            "{:?} cannot name a function: write it as `statehouse machine describe` does, such as \
             `my-orders`, or `*` for all",
            &function[..function.floor_char_boundary(NAME_BYTES_MAX)]
        ))
    }
}
