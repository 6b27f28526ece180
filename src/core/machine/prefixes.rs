//! The prefixes of the host's rows. Several features share each table, so every kind of row is listed here.
//!
//! No prefix of a table may begin with another one, or a scan for one kind would find rows of the other. The
//! modules that own the rows describe the rest of their keys.

use super::view::Span;

/// Declares the prefixes of one table, and their list for the tests.
macro_rules! prefixes {
    ($list:ident: $($(#[$doc:meta])* $name:ident = $bytes:literal;)*) => {
        $($(#[$doc])* pub const $name: &[u8] = $bytes;)*

        #[cfg(test)]
        const $list: &[(&str, &[u8])] = &[$((stringify!($name), $name)),*];
    };
}

prefixes! { IN_LEASES:
    LEASE = b"l";
    LEASE_DUE = b"d";
    ATTACHMENT = b"a";
    ATTACHMENT_HOLDER = b"k";

    SESSION = b"s";
    SESSION_OUTCOME = b"o";
    SESSION_BYTES = b"As";

    QUOTA_TOTAL = b"t";
    QUOTA_USER = b"u";
    LEASE_OWNER = b"g";
    ROW_OWNER = b"r";

    KEY_RECORD = b"i";
    KEY_ENTRY = b"q";
    KEY_QUEUE = b"c";
    KEY_BYTES = b"b";
    ANSWER_LIST = b"Ah";
    ANSWER_PLACE = b"Aq";

    OUTBOX_SUMMARY = b"Oh";
    OUTBOX_WAITING = b"Oe";
    OUTBOX_FAILED = b"Of";
    OUTBOX_PLACE = b"Oq";
    OUTBOX_SENT = b"On";
    OUTBOX_CONFIRMED = b"Oa";
    INBOX = b"Oi";
    CRASHES = b"Oc";

    HOOK_EVENT = b"Te";
    HOOK_PLACE = b"Tq";
    HOOK_FRONT = b"Tf";
    HOOK_END = b"Tn";
    HOOK_SHIFT = b"To";
    SCHEDULE = b"Ts";

    MODULE_HISTORY = b"Vh";
    SAFEGUARDS = b"Vs";
    LAST_UPGRADE = b"Va";
    ROLLBACK_EFFECTS = b"Vt";
    UNDO = b"Vu";
    BUILD_CHANGE = b"Vb";
    KEPT_MEMORY = b"Vm";
    HISTORY_SHIFTS = b"Vc";
    SEED = b"Vr";
    ISOLATION = b"Vi";
    LEAK = b"Vg";
}

prefixes! { IN_HEAD:
    APPLIED_STATE = b"head";
    STATE_SIZE = b"size";
    FAILED_INPUT = b"settled/";
    STAND_IN = b"stand-in/";
    REPLACING = b"replacing";
    HALTED = b"halted";
    HOLES = b"holes";
    /// Only in snapshots.
    IMAGE = b"image/";
}

/// The rows of `Table::Leases` that begin with this byte are those that no rollback of the state changes.
pub const KEPT_BY_ROLLBACKS: &[u8] = b"V";

/// The span of the rows that begin with a constant prefix, or with any prefix from one to another.
macro_rules! rows_of {
    ($prefix:expr) => {
        $crate::machine::prefixes::rows_of!($prefix, $prefix)
    };
    ($first:expr, $last:expr) => {
        $crate::machine::view::Span {
            start: $first,
            end: Some(&const { $crate::machine::prefixes::after::<{ $last.len() }>($last) }),
        }
    };
}
pub(super) use rows_of;

/// The rows with the prefix [`KEPT_BY_ROLLBACKS`].
pub const ROWS_KEPT_BY_ROLLBACKS: Span = rows_of!(KEPT_BY_ROLLBACKS);
/// The rows with the prefix [`FAILED_INPUT`].
pub const FAILED_INPUT_ROWS: Span = rows_of!(FAILED_INPUT);

/// The first key after all that begin with a prefix of `N` bytes.
pub(super) const fn after<const N: usize>(prefix: &[u8]) -> [u8; N] {
    let mut end = *prefix.first_chunk::<N>().expect("the prefix has N bytes");
    end[N - 1] += 1;
    end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlap<'a>(prefixes: &[(&'a str, &[u8])]) -> Option<[&'a str; 2]> {
        let mut sorted = prefixes.to_vec();
        sorted.sort_by_key(|(_, bytes)| *bytes);
        sorted.windows(2).find(|pair| pair[1].1.starts_with(pair[0].1)).map(|pair| [pair[0].0, pair[1].0])
    }

    #[test]
    fn no_two_prefixes_of_a_table_overlap() {
        assert_eq!(overlap(IN_LEASES), None);
        assert_eq!(overlap(IN_HEAD), None);
    }

    #[test]
    fn an_equal_a_longer_and_a_shorter_prefix_are_found() {
        for bytes in [&b"Vs"[..], b"lx", b"T"] {
            let found = overlap(&[IN_LEASES, &[("NEW", bytes)]].concat());
            assert!(found.is_some_and(|names| names.contains(&"NEW")), "{bytes:?}: {found:?}");
        }
    }
}
