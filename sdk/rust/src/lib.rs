//! Write a machine for Statehouse in Rust, and test it without a cluster.
//!
//! Most machines use the module `typed`, behind the feature of that name: their commands and queries are
//! plain functions. The rest of this page is about machines that handle bytes themselves.
//!
//! Such a machine implements one of two traits: [`Stored`] keeps its state in the host's ordered map, the
//! usual choice; [`Resident`] keeps it in its own memory and writes its own snapshots. The macros [`stored!`]
//! and [`resident!`] export it as a component. [`Change`] and [`View`] provide the time, the user, events,
//! leases, timers and messages; [`Store`] and [`Table`] provide the map.
//!
//! ```
//! use statehouse_guest::{Answer, Change, Refusal, Store, Stored, TestHost, View};
//!
//! /// Stores notes by name.
//! struct Notes;
//!
//! impl Stored for Notes {
//!     fn command(change: &Change, store: &mut Store, command: &[u8]) -> Answer {
//!         let equals = command.iter().position(|byte| *byte == b'=').filter(|at| *at > 0);
//!         let at = equals.ok_or_else(|| Refusal::new(1, "NAME=TEXT is expected"))?;
//!         store.set(&command[..at], &command[at + 1..]);
//!         change.put(&command[..at], &command[at + 1..]);
//!         Ok(Vec::new())
//!     }
//!
//!     fn query(_: &View, store: &Store, name: &[u8]) -> Answer {
//!         store.get(name).ok_or_else(|| Refusal::new(2, "there is no such note"))
//!     }
//! }
//!
//! statehouse_guest::stored!(Notes);
//!
//! let mut host = TestHost::stored::<Notes>(b"").unwrap();
//! host.apply(b"milk=two pints").unwrap();
//! assert_eq!(host.query(b"milk").unwrap(), b"two pints");
//! assert_eq!(host.apply(b"what?").unwrap_err().code, 1);
//! ```
//!
//! # Promises
//! Everything that a machine gets from this crate is the same on every replica, including the time and random
//! numbers. On other targets than WebAssembly, machines run in a [`TestHost`], which follows the contract: it
//! undoes refused inputs, ends leases and fires timers in order, and enforces the limits.
//!
//! # Layout
//! - `machine`: the traits, with their inputs and answers
//! - `place`: the context of an input or a query; `store`: the map; `table`: rows in a binary encoding
//! - `messages`: timers, messages to other machines and webhooks; `profile`: the caller's roles and claims
//! - `requests`: HTTP requests below a destination
//! - `host`: the host's services; `testing` implements them for tests, and `component` with imports
//! - `json`: JSON with serde; `typed`: typed machines; each needs the feature of its name

#[cfg(target_family = "wasm")]
#[doc(hidden)]
pub mod component;
#[cfg(any(test, all(feature = "heap", target_family = "wasm")))]
mod heap;
mod host;
#[cfg(feature = "json")]
pub mod json;
mod machine;
mod messages;
mod place;
mod profile;
mod requests;
mod store;
mod table;
#[cfg(not(target_family = "wasm"))]
mod testing;
#[cfg(feature = "typed")]
pub mod typed;

pub use self::host::{EventKind, LeaseFailure, LogLevel};
pub use self::machine::{Answer, LeaseEnd, Refusal, Resident, Stored, Upgrade};
pub use self::messages::{Outcome, SendFailure, Status};
pub use self::place::{Change, View};
pub use self::requests::{Request, Response};
pub use self::store::{Pair, Store, after_prefix};
pub use self::table::{Key, Rows, Table, Value};
#[cfg(not(target_family = "wasm"))]
pub use self::testing::{Ended, Entry, EntryKind, Event, Replay, Snapshot, TestHost};

/// Exports a stored machine as the component: `stored!(Type);`, once in a crate. Only affects WebAssembly.
#[macro_export]
macro_rules! stored {
    ($machine:ty) => {
        #[cfg(target_family = "wasm")]
        const _: () = {
            type Exported = $crate::component::StoredComponent<$machine>;
    $crate::component::both::export_behavior!(Exported with_types_in $crate::component::both);
        };
        #[cfg(not(target_family = "wasm"))]
        const _: () = {
            fn is_a_machine<M: $crate::Stored>() {}
            let _ = is_a_machine::<$machine>;
        };
    };
}

/// Exports a resident machine as the component: `resident!(Type);`, once in a crate. Only affects
/// WebAssembly.
#[macro_export]
macro_rules! resident {
    ($machine:ty) => {
        #[cfg(target_family = "wasm")]
        const _: () = {
            ::std::thread_local! {
                // A component has one thread.
                static STATE: ::std::cell::RefCell<Option<$machine>> =
                    const { ::std::cell::RefCell::new(None) };
            }
            struct Slot;
            impl $crate::component::ResidentSlot for Slot {
                type Machine = $machine;
                fn with<T>(use_it: impl FnOnce(&mut Option<$machine>) -> T) -> T {
                    STATE.with_borrow_mut(use_it)
                }
            }
            type Exported = $crate::component::ResidentComponent<Slot>;
    $crate::component::both::export_behavior!(Exported with_types_in $crate::component::both);
    $crate::component::resident::export_snapshot!(Exported with_types_in $crate::component::resident);
        };
        #[cfg(not(target_family = "wasm"))]
        const _: () = {
            fn is_a_machine<M: $crate::Resident>() {}
            let _ = is_a_machine::<$machine>;
        };
    };
}
