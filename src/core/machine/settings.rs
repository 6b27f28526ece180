//! The settings of one machine: limits that affect outcomes, and how much history is kept.
//!
//! They are replicated with the machine, because replicas with different settings would diverge.

use std::fmt;

use prost::Message;

use crate::machine::call::limits::WRITE_BYTES_MAX;

/// A machine's settings, or a change to them. In a change `None` keeps a setting, and 0 resets it to its
/// default. In settings `None` stands for the default.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Settings {
    /// The most leases that may be live at the same time.
    #[prost(uint64, optional, tag = "1")]
    pub leases_max: Option<u64>,
    /// The most sessions that may be open at the same time; each is a lease too.
    #[prost(uint64, optional, tag = "2")]
    pub sessions_max: Option<u64>,
    /// How far a session's sequence numbers may run ahead of the last acknowledged one. Up to as many
    /// outcomes are kept.
    #[prost(uint64, optional, tag = "3")]
    pub session_window: Option<u64>,
    /// The number of revisions whose events are kept.
    #[prost(uint64, optional, tag = "4")]
    pub history_revisions: Option<u64>,
    /// How long events are kept, in milliseconds of log time.
    #[prost(uint64, optional, tag = "5")]
    pub history_ms: Option<u64>,
    /// Bytes of events that are kept.
    #[prost(uint64, optional, tag = "6")]
    pub history_bytes: Option<u64>,
    /// The most commands of clients a second.
    #[prost(uint64, optional, tag = "7")]
    pub command_rate: Option<u64>,
    /// The most watches that a node serves of its replica.
    #[prost(uint64, optional, tag = "8")]
    pub watches_max: Option<u64>,
    /// The most bytes of keys and values in the map of a stored machine. Logs before cluster version 5
    /// lack it.
    #[prost(uint64, optional, tag = "9")]
    pub state_bytes_max: Option<u64>,
    /// How long an idempotency key is kept after its first use, in milliseconds of log time. From
    /// cluster version 8 on.
    #[prost(uint64, optional, tag = "10")]
    pub idempotency_ttl_ms: Option<u64>,
    /// The bytes of idempotency keys and their answers from which a user gets no further key. From
    /// cluster version 8 on.
    #[prost(uint64, optional, tag = "11")]
    pub idempotency_bytes: Option<u64>,
    /// The fuel for one input, instead of the fuel that the machine was created with. From cluster version 8
    /// on.
    #[prost(uint64, optional, tag = "12")]
    pub input_fuel: Option<u64>,
    /// The most bytes of keys and values that one input writes. From cluster version 8 on.
    #[prost(uint64, optional, tag = "13")]
    pub input_write_bytes: Option<u64>,
    /// The most bytes of timers, messages and webhooks that wait or have failed. From cluster version 8 on.
    #[prost(uint64, optional, tag = "14")]
    pub outbox_bytes: Option<u64>,
    /// The attempts after which a timer, reply or webhook is kept as failed. From cluster version 8 on.
    #[prost(uint64, optional, tag = "15")]
    pub delivery_attempts: Option<u64>,
    /// The most memory of an instance, if that is more than the machine was created with. From cluster
    /// version 12 on.
    #[prost(uint64, optional, tag = "16")]
    pub memory_bytes: Option<u64>,
}

/// The effective settings of a machine, with defaults for those that are not set. The fuel and the memory are
/// not among them, because each machine has its own defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InForce {
    /// The most leases that may be live at the same time.
    pub leases_max: u64,
    /// The most sessions that may be open at the same time.
    pub sessions_max: u64,
    /// How far sequence numbers may run ahead; at most [`SESSION_WINDOW_MAX`].
    pub session_window: u64,
    /// The number of revisions whose events are kept.
    pub history_revisions: u64,
    /// How long events are kept, in milliseconds.
    pub history_ms: u64,
    /// Bytes of events that are kept.
    pub history_bytes: u64,
    /// The most commands of clients a second.
    pub command_rate: u64,
    /// The most watches that a node serves of its replica.
    pub watches_max: u64,
    /// The most bytes of keys and values in the map of a stored machine.
    pub state_bytes_max: u64,
    /// How long an idempotency key is kept after its first use, in milliseconds.
    pub idempotency_ttl_ms: u64,
    /// The bytes of idempotency keys and their answers from which a user gets no further key.
    pub idempotency_bytes: u64,
    /// The most bytes of keys and values that one input writes.
    pub input_write_bytes: u64,
    /// The most bytes of timers, messages and webhooks that wait or have failed.
    pub outbox_bytes: u64,
    /// The attempts after which a timer, reply or webhook is kept as failed.
    pub delivery_attempts: u64,
}

/// More than any machine reaches: the defaults of limits on clients.
const UNLIMITED: u64 = 1_000_000_000;

/// The largest value of settings in bytes, 1 PiB.
const BYTES_MAX: u64 = 1 << 50;

/// The largest value of settings in milliseconds: a hundred years of 365 days.
const MILLISECONDS_MAX: u64 = 100 * 365 * 24 * 60 * 60 * 1_000;

/// The default settings. History and idempotency keys are kept for a day. From cluster version 9 on, a stored
/// machine has 16 GiB of `idempotency_bytes` for each user of the cluster.
pub const DEFAULTS: InForce = InForce {
    leases_max: 1_000_000,
    sessions_max: 100_000,
    session_window: 256,
    history_revisions: 1_000_000,
    history_ms: 24 * 60 * 60 * 1_000,
    history_bytes: 256 << 20,
    command_rate: UNLIMITED,
    watches_max: UNLIMITED,
    state_bytes_max: BYTES_MAX,
    idempotency_ttl_ms: 24 * 60 * 60 * 1_000,
    idempotency_bytes: 256 << 20,
    input_write_bytes: WRITE_BYTES_MAX as u64,
    outbox_bytes: 256 << 20,
    delivery_attempts: 20,
};

/// The fuel for one input of a machine that was created on a node with default settings.
pub const INPUT_FUEL_DEFAULT: u64 = 1_000_000_000;

/// The memory of such a machine.
pub const MEMORY_BYTES_DEFAULT: u64 = 256 << 20;

/// The largest session window. One acknowledgement deletes up to this many rows.
pub const SESSION_WINDOW_MAX: u64 = 4_096;

impl Settings {
    /// The effective settings, with defaults for those that are not set.
    pub fn in_force(&self) -> InForce {
        InForce {
            leases_max: self.leases_max.unwrap_or(DEFAULTS.leases_max),
            sessions_max: self.sessions_max.unwrap_or(DEFAULTS.sessions_max),
            session_window: self.session_window.unwrap_or(DEFAULTS.session_window).min(SESSION_WINDOW_MAX),
            history_revisions: self.history_revisions.unwrap_or(DEFAULTS.history_revisions),
            history_ms: self.history_ms.unwrap_or(DEFAULTS.history_ms),
            history_bytes: self.history_bytes.unwrap_or(DEFAULTS.history_bytes),
            command_rate: self.command_rate.unwrap_or(DEFAULTS.command_rate),
            watches_max: self.watches_max.unwrap_or(DEFAULTS.watches_max),
            state_bytes_max: self.state_bytes_max.unwrap_or(DEFAULTS.state_bytes_max),
            idempotency_ttl_ms: self.idempotency_ttl_ms.unwrap_or(DEFAULTS.idempotency_ttl_ms),
            idempotency_bytes: self.idempotency_bytes.unwrap_or(DEFAULTS.idempotency_bytes),
            input_write_bytes: self.input_write_bytes.unwrap_or(DEFAULTS.input_write_bytes),
            outbox_bytes: self.outbox_bytes.unwrap_or(DEFAULTS.outbox_bytes),
            delivery_attempts: self.delivery_attempts.unwrap_or(DEFAULTS.delivery_attempts),
        }
    }

    /// Returns the settings after `change`.
    pub fn with(self, change: &Settings) -> Settings {
        let settle = |now: Option<u64>, change: Option<u64>| match change {
            Some(0) => None,
            Some(value) => Some(value),
            None => now,
        };
        Settings {
            leases_max: settle(self.leases_max, change.leases_max),
            sessions_max: settle(self.sessions_max, change.sessions_max),
            session_window: settle(self.session_window, change.session_window),
            history_revisions: settle(self.history_revisions, change.history_revisions),
            history_ms: settle(self.history_ms, change.history_ms),
            history_bytes: settle(self.history_bytes, change.history_bytes),
            command_rate: settle(self.command_rate, change.command_rate),
            watches_max: settle(self.watches_max, change.watches_max),
            state_bytes_max: settle(self.state_bytes_max, change.state_bytes_max),
            idempotency_ttl_ms: settle(self.idempotency_ttl_ms, change.idempotency_ttl_ms),
            idempotency_bytes: settle(self.idempotency_bytes, change.idempotency_bytes),
            input_fuel: settle(self.input_fuel, change.input_fuel),
            input_write_bytes: settle(self.input_write_bytes, change.input_write_bytes),
            outbox_bytes: settle(self.outbox_bytes, change.outbox_bytes),
            delivery_attempts: settle(self.delivery_attempts, change.delivery_attempts),
            memory_bytes: settle(self.memory_bytes, change.memory_bytes),
        }
    }
}

/// `NAME=VALUE` for each setting that is not `None`, in milliseconds and bytes.
impl fmt::Display for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for setting in Setting::all() {
            match setting.settled(*self) {
                None => continue,
                Some(0) => write!(f, "{separator}{}=default", setting.name)?,
                Some(value) => write!(f, "{separator}{}={value}", setting.name)?,
            }
            separator = " ";
        }
        Ok(())
    }
}

/// The unit of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// A plain number.
    Count,
    /// Milliseconds of log time.
    Milliseconds,
    /// Bytes.
    Bytes,
}

/// The name, unit and range of a setting.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The name in commands and messages.
    pub name: &'static str,
    /// The unit.
    pub unit: Unit,
    /// The minimum.
    pub min: u64,
    /// The maximum.
    pub max: u64,
    place: fn(&mut Settings) -> &mut Option<u64>,
    in_force: fn(&Settings) -> u64,
}

impl Setting {
    /// The settings up to `state_bytes_max`. Later ones are not added, because the length is part of the
    /// type: use [`all`](Setting::all).
    pub const ALL: [Setting; 9] = [
        Setting {
            name: "leases_max",
            unit: Unit::Count,
            min: 1,
            max: 1_000_000_000,
            place: |settings| &mut settings.leases_max,
            in_force: |settings| settings.in_force().leases_max,
        },
        Setting {
            name: "sessions_max",
            unit: Unit::Count,
            min: 1,
            max: 1_000_000_000,
            place: |settings| &mut settings.sessions_max,
            in_force: |settings| settings.in_force().sessions_max,
        },
        Setting {
            name: "session_window",
            unit: Unit::Count,
            min: 1,
            max: SESSION_WINDOW_MAX,
            place: |settings| &mut settings.session_window,
            in_force: |settings| settings.in_force().session_window,
        },
        Setting {
            name: "history_revisions",
            unit: Unit::Count,
            min: 1,
            max: 1_000_000_000_000,
            place: |settings| &mut settings.history_revisions,
            in_force: |settings| settings.in_force().history_revisions,
        },
        Setting {
            name: "history_age",
            unit: Unit::Milliseconds,
            min: 1,
            max: MILLISECONDS_MAX,
            place: |settings| &mut settings.history_ms,
            in_force: |settings| settings.in_force().history_ms,
        },
        Setting {
            name: "history_bytes",
            unit: Unit::Bytes,
            min: 1,
            max: BYTES_MAX,
            place: |settings| &mut settings.history_bytes,
            in_force: |settings| settings.in_force().history_bytes,
        },
        Setting {
            name: "command_rate",
            unit: Unit::Count,
            min: 1,
            max: UNLIMITED,
            place: |settings| &mut settings.command_rate,
            in_force: |settings| settings.in_force().command_rate,
        },
        Setting {
            name: "watches_max",
            unit: Unit::Count,
            min: 1,
            max: UNLIMITED,
            place: |settings| &mut settings.watches_max,
            in_force: |settings| settings.in_force().watches_max,
        },
        Setting {
            name: "state_bytes_max",
            unit: Unit::Bytes,
            min: 1,
            max: BYTES_MAX,
            place: |settings| &mut settings.state_bytes_max,
            in_force: |settings| settings.in_force().state_bytes_max,
        },
    ];

    /// The settings that follow those of [`ALL`](Setting::ALL).
    const LATER: [Setting; 7] = [
        Setting {
            name: "idempotency_ttl",
            unit: Unit::Milliseconds,
            min: 1,
            max: MILLISECONDS_MAX,
            place: |settings| &mut settings.idempotency_ttl_ms,
            in_force: |settings| settings.in_force().idempotency_ttl_ms,
        },
        Setting {
            name: "idempotency_bytes",
            unit: Unit::Bytes,
            min: 1,
            max: BYTES_MAX,
            place: |settings| &mut settings.idempotency_bytes,
            in_force: |settings| settings.in_force().idempotency_bytes,
        },
        Setting::INPUT_FUEL,
        Setting::INPUT_WRITE_BYTES,
        Setting {
            name: "outbox_bytes",
            unit: Unit::Bytes,
            min: 1,
            max: BYTES_MAX,
            place: |settings| &mut settings.outbox_bytes,
            in_force: |settings| settings.in_force().outbox_bytes,
        },
        Setting {
            name: "delivery_attempts",
            unit: Unit::Count,
            min: 1,
            max: 1_000_000,
            place: |settings| &mut settings.delivery_attempts,
            in_force: |settings| settings.in_force().delivery_attempts,
        },
        Setting::MEMORY_BYTES,
    ];

    /// The most memory of an instance, in the range of `guests.memory_bytes_max`.
    pub const MEMORY_BYTES: Setting = Setting {
        name: "memory_bytes",
        unit: Unit::Bytes,
        min: 1 << 20,
        max: 4 << 30,
        place: |settings| &mut settings.memory_bytes,
        in_force: |settings| settings.memory_bytes.unwrap_or(MEMORY_BYTES_DEFAULT),
    };

    /// The fuel for one input, in the range of `guests.input_fuel`.
    pub const INPUT_FUEL: Setting = Setting {
        name: "input_fuel",
        unit: Unit::Count,
        min: 1_000_000,
        max: 1_000_000_000_000,
        place: |settings| &mut settings.input_fuel,
        in_force: |settings| settings.input_fuel.unwrap_or(INPUT_FUEL_DEFAULT),
    };

    /// The writes of one input. Guests rely on the contract's limit, so it cannot be lowered. Every replica
    /// holds the writes in memory.
    pub const INPUT_WRITE_BYTES: Setting = Setting {
        name: "input_write_bytes",
        unit: Unit::Bytes,
        min: WRITE_BYTES_MAX as u64,
        max: 1 << 30,
        place: |settings| &mut settings.input_write_bytes,
        in_force: |settings| settings.in_force().input_write_bytes,
    };

    /// All settings.
    pub fn all() -> impl Iterator<Item = Setting> + Clone {
        Setting::ALL.into_iter().chain(Setting::LATER)
    }

    /// The setting with this name.
    pub fn named(name: &str) -> Option<Setting> {
        Setting::all().find(|setting| setting.name == name)
    }

    /// Advice for an input that exceeds the setting's present `value`.
    pub fn remedy(&self, value: u64) -> String {
        let Setting { name, max, .. } = self;
        if value >= *max {
            return format!("the setting `{name}` is at its maximum: split the work");
        }
        format!("raise the limit with `statehouse machine set NAME {name}=VALUE`, up to {max}")
    }

    /// Its value in `settings`, if it is set there.
    pub fn settled(&self, mut settings: Settings) -> Option<u64> {
        *(self.place)(&mut settings)
    }

    /// Sets it in a change; 0 resets it to its default.
    pub fn settle(&self, settings: &mut Settings, value: u64) {
        *(self.place)(settings) = Some(value);
    }

    /// Its effective value with these settings. For an `input_fuel` or `memory_bytes` that is not set, this
    /// is the default of nodes; the description of a machine has the value that it was created with.
    pub fn in_force(&self, settings: &Settings) -> u64 {
        (self.in_force)(settings)
    }
}

impl Settings {
    /// Checks that all values of a change are in range.
    ///
    /// # Errors
    /// Names the setting, the value and the range.
    pub fn check(self) -> Result<(), String> {
        for setting in Setting::all() {
            let Setting { name, min, max, .. } = setting;
            if let Some(value) = setting.settled(self).filter(|value| *value != 0)
                && !(min..=max).contains(&value)
            {
                let range = format!("{min} to {max}, or 0 for the default");
                return Err(format!("{name} cannot be {value}: it may be {range}"));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_has_its_own_place_and_bound() {
        let all = Setting::all().zip(1..);
        let mut settings = Settings::default();
        all.clone().for_each(|(setting, value)| setting.settle(&mut settings, value));
        for (setting, value) in all {
            assert_eq!(setting.settled(settings), Some(value), "{}", setting.name);
            assert_eq!(setting.in_force(&settings), value, "{}", setting.name);
            assert_eq!(Setting::named(setting.name).map(|found| found.max), Some(setting.max));
            let mut most = Settings::default();
            setting.settle(&mut most, setting.max);
            assert!(most.check().is_ok());
            setting.settle(&mut most, setting.max + 1);
            let message = most.check().unwrap_err();
            assert!(
                message.contains(setting.name) && message.contains(&setting.max.to_string()),
                "{message}"
            );
        }
        assert!(Setting::named("leases").is_none());
    }

    #[test]
    fn the_limits_of_an_input_have_a_minimum_and_need_version_8() {
        for setting in [Setting::INPUT_FUEL, Setting::INPUT_WRITE_BYTES] {
            for (value, is_valid) in [(0, true), (setting.min - 1, false), (setting.min, true)] {
                let mut change = Settings::default();
                setting.settle(&mut change, value);
                assert_eq!(change.check().is_ok(), is_valid, "{change}");
            }
        }
    }

    #[test]
    fn a_change_keeps_unnamed_settings_and_zero_resets_a_setting() {
        let settled = Settings { leases_max: Some(7), session_window: Some(9), ..Settings::default() };
        let change = Settings { leases_max: Some(0), history_ms: Some(5), ..Settings::default() };
        let now = settled.with(&change);
        assert_eq!(now, Settings { session_window: Some(9), history_ms: Some(5), ..Settings::default() });
        assert_eq!(now.in_force(), InForce { session_window: 9, history_ms: 5, ..DEFAULTS });
        assert_eq!(change.to_string(), "leases_max=default history_age=5");
    }
}
