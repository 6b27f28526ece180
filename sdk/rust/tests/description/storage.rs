//! Tables that the machine's module never names.

use std::collections::BTreeMap;
use std::time::SystemTime;

use statehouse_guest::typed::{Table, Type};

pub(super) static SETTINGS: Table<(), BTreeMap<u8, Result<(), Change>>> = Table::new("settings");

#[cfg(target_family = "wasm")]
pub const ABSENT: Table<u8, u8> = Table::new("absent");

#[derive(Type)]
pub enum Change {
    Nothing,
    Renamed {
        #[wit(formerly = "first_name", formerly = "second", default)]
        name: String,
    },
}

pub(crate) mod inner {
    type Set = super::Table<super::SystemTime, ()>;

    pub const TIMES: Set = super::Table::new("times").formerly("days");
}
