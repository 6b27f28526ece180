//! The preview of a rewind.

use prost::Message;

/// The effects of setting a machine's time back. `RewindMachineResponse` in `machines.proto` explains them.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct RewindEffects {
    #[prost(uint64, tag = "1")]
    pub cluster_time_ms: u64,
    #[prost(uint64, tag = "2")]
    pub ahead_ms: u64,
    #[prost(uint64, tag = "3")]
    pub moved_timers: u64,
    #[prost(uint64, tag = "4")]
    pub kept_timers: u64,
    #[prost(uint64, tag = "5")]
    pub leases: u64,
}
