//! Statehouse's default machine: the data model of etcd v3 as a guest of the world `stored`.
//!
//! Keys have revisions, versions and leases; ranges read the present or the past; transactions compare and
//! write; compactions give up history. Requests and answers are the protobuf messages of etcd's v3 KV
//! service, so a client's bytes pass through unchanged.
//!
//! # The envelope
//! A command or query is one byte, a [`Kind`], and then the bytes of etcd's request:
//!
//! | byte | request, answer | in a command | in a query |
//! | --- | --- | --- | --- |
//! | 1 | `RangeRequest`, `RangeResponse` | yes | yes |
//! | 2 | `PutRequest`, `PutResponse` | yes | |
//! | 3 | `DeleteRangeRequest`, `DeleteRangeResponse` | yes | |
//! | 4 | `TxnRequest`, `TxnResponse` | yes | if no branch writes |
//! | 5 | `CompactionRequest`, `CompactionResponse` | yes | |
//! | 6 | `StatusRequest`, `StatusResponse` | yes: continues a compaction | yes |
//!
//! ```
//! use statehouse_kv::memory::Memory;
//! use statehouse_kv::messages::{PutRequest, RangeRequest};
//! use statehouse_kv::{Call, Input, Moment, apply, query};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let mut host = Memory::default();
//! let put = PutRequest { key: b"colour".into(), value: b"green".into(), ..Default::default() };
//! let moment = |revision| Moment { revision, time_ms: 1_000 };
//! let answer = apply(&mut host, moment(2), Input::Command(&put.to_envelope()))?;
//! assert_eq!(PutRequest::answer(&answer)?.header.unwrap_or_default().revision, 2);
//!
//! let get = RangeRequest { key: b"colour".into(), ..Default::default() };
//! let found = RangeRequest::answer(&query(&host, moment(2), &get.to_envelope())?)?;
//! assert_eq!(found.kvs[0].value, b"green");
//! # Ok(())
//! # }
//! ```
//!
//! # Revisions
//! The host's revision of the machine is etcd's: a fresh store is at 1, and an input that changes a key
//! takes the next one. All changes of a transaction share it; their order is the order of their events. An
//! event is a `put` with the encoded `KeyValue` as its value, or a `delete` with a `KeyValue` of only the
//! key and the revision that deleted it. Headers of answers carry the revision alone: cluster, member and
//! term are for whoever serves etcd's protocol.
//!
//! # Where it differs from etcd
//! - A transaction that deletes to the end of the keys (`range_end` of one zero byte) and puts one of them
//!   is refused as `duplicate key`; etcd overlooks it, and with `ignore_value` crashes. An unknown target
//!   or result of a compare is refused; etcd takes it for true.
//! - Keys that sort as equals come in key order; in etcd their order is undefined.
//! - A put may give its key a time to live of its own ([below](#time-to-live)).
//! - One input changes at most 10,000 keys and writes at most 16 MiB; a request for more is refused with the
//!   limit. The same holds for an answer over 4 MiB. A host can delete and read more in parts.
//! - An ended lease with more keys than that deletes them in several revisions: the machine grants itself
//!   leases of a millisecond, whose ends are the inputs for it. Superseded versions are removed in steps with
//!   later inputs after a compaction.
//! - A range with a limit counts its keys, so it reads all of them. A host that answers queries itself
//!   remembers the count for the pages that follow ([`KeyCounts`]).
//!
//! # Time to live
//! A put with [`ttl_ms`](messages::PutRequest::ttl_ms), a field that etcd does not have, gives its key an end
//! of its own: the machine grants a lease for it and keeps the deadline in the key's row. In answers and
//! events the key is an ordinary `KeyValue` with that lease as its `lease`, and with the deadline in a field
//! that clients of etcd skip.
//!
//! - From its deadline on the key is invisible: to queries by the time of the view, to commands by that of
//!   the input, in reads, comparisons and deletions. A put then finds it absent, so it starts at version 1.
//! - It is removed, and watchers are told by a deletion, when the end of its lease arrives as an input, a
//!   moment later.
//! - A read at a revision that it names shows the store as it was at that revision, expired keys too: so what
//!   was read once can be read again, and watchers can be told what a deletion deleted.
//! - Each put says anew: without `ttl_ms` the time to live is over; `ignore_lease` keeps it as it is.
//! - The lease is the key's own: to tie another key to it is refused, it goes when the key does, and clients
//!   can neither renew nor revoke it at the host.
//! - A key with a *client's* lease stays visible until that lease's end is in the log: a new leader prolongs
//!   clients' leases, and a key must not come back.
//!
//! # Layout
//! - [`protocol`], which the host's crate contains too: etcd's [`messages`]; [`Kind`], [`Call`]: their
//!   envelope; [`Refusal`]: its errors
//! - [`Read`], [`Host`], [`Input`]: what the machine asks of its host; [`memory`]: one for tests
//! - `machine`: what it does. `rows`: the stored layout; `wire`: rows as protobuf; `read`, `write`, `txn`:
//!   what requests do; `past`: earlier versions; `counts`: how many keys ranges have; `upkeep`: cleaning up
//!   in steps
//! - `component`: the bindings and `arena` the memory, in WebAssembly only

#[cfg(any(test, target_arch = "wasm32"))]
mod arena;
#[cfg(target_arch = "wasm32")]
mod component;
mod machine;
pub mod memory;
pub mod protocol;

pub use machine::{
    ANSWER_BYTES_MAX, EVENTS_MAX, EventKind, Host, Input, KeyCounts, LEASE_CHANGES_MAX, Moment, Pair, Read,
    TooManyLeases, UnknownLease, WRITE_BYTES_MAX, apply, query,
};
pub use protocol::{Call, Kind, OPERATIONS_MAX, Refusal, TTL_MS_MAX, VALUE_BYTES_MAX, code, messages};
