//! Cache of the leaders of machines, learned from answers: a client sends commands directly to the leader,
//! instead of through another node.
//!
//! Entries are only hints: a leader may have changed, and its address may not be reachable from here. An
//! address that gave no answer is avoided for a while, and the client uses the nodes that it was given
//! instead.

use std::collections::HashMap;
use std::sync::Arc;

use parking_lot::Mutex;

use super::Peer;
use crate::address;
use crate::time::Clock;
use crate::tls::TlsClient;

/// How long an address that gave no answer is avoided.
const LEFT_ALONE_MS: u64 = 10_000;

/// Maximum number of machines in the cache. One more clears it: losing a hint costs little.
const MACHINES_MAX: usize = 10_000;

pub struct Leaders {
    /// For connections to leaders, as for those to other nodes.
    tls: Option<Arc<TlsClient>>,
    clock: Clock,
    known: Mutex<Known>,
}

#[derive(Default)]
struct Known {
    by_machine: HashMap<String, Arc<Peer>>,
    /// Addresses that gave no answer, and until when they are avoided.
    left_alone: HashMap<String, u64>,
}

impl Leaders {
    pub fn new(tls: Option<Arc<TlsClient>>) -> Leaders {
        Leaders { tls, clock: Clock::start(), known: Mutex::default() }
    }

    /// The leader of a machine, if one is known.
    pub fn of(&self, machine: &str) -> Option<Arc<Peer>> {
        self.known.lock().by_machine.get(machine).cloned()
    }

    /// Stores the address of a machine's leader, which an answer contained.
    pub fn set_leader(&self, machine: &str, address: &str) {
        let now_ms = self.clock.now().monotonic_ms;
        let mut known = self.known.lock();
        known.left_alone.retain(|_, until_ms| *until_ms > now_ms);
        if known.left_alone.contains_key(address) {
            return;
        }
        let connected = known.by_machine.values().find(|peer| peer.address == address).cloned();
        // A node may be configured with an invalid address, to which no client can connect.
        let connect =
            || Peer::new(address::host_and_port(address).ok()?, self.tls.clone()).ok().map(Arc::new);
        let Some(peer) = connected.or_else(connect) else { return };
        if known.by_machine.len() >= MACHINES_MAX {
            known.by_machine.clear();
        }
        known.by_machine.insert(machine.to_owned(), peer);
    }

    /// Removes a leader that gave no answer, and avoids its address for a while.
    pub fn mark_unreachable(&self, address: &str) {
        let until_ms = self.clock.now().monotonic_ms + LEFT_ALONE_MS;
        let mut known = self.known.lock();
        known.by_machine.retain(|_, peer| peer.address != address);
        known.left_alone.insert(address.to_owned(), until_ms);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_last_word_counts_and_machines_of_a_node_share_its_connection() {
        let leaders = Leaders::new(None);
        assert!(leaders.of("a").is_none());
        leaders.set_leader("a", "127.0.0.1:1");
        leaders.set_leader("b", "127.0.0.1:1");
        assert!(Arc::ptr_eq(&leaders.of("a").unwrap(), &leaders.of("b").unwrap()));
        leaders.set_leader("a", "127.0.0.1:2");
        assert_eq!(leaders.of("a").unwrap().address, "127.0.0.1:2");
        leaders.set_leader("b", "nowhere");
        assert_eq!(leaders.of("b").unwrap().address, "127.0.0.1:1");
    }

    #[tokio::test]
    async fn an_unresponsive_node_is_avoided() {
        let leaders = Leaders::new(None);
        leaders.set_leader("a", "127.0.0.1:1");
        leaders.set_leader("b", "127.0.0.1:2");
        leaders.mark_unreachable("127.0.0.1:1");
        leaders.set_leader("a", "127.0.0.1:1");
        assert!(leaders.of("a").is_none());
        assert!(leaders.of("b").is_some());
    }

    #[tokio::test]
    async fn hints_are_bounded_in_number() {
        let leaders = Leaders::new(None);
        for machine in 0..=MACHINES_MAX {
            leaders.set_leader(&machine.to_string(), "127.0.0.1:1");
        }
        assert!(leaders.of("0").is_none() && leaders.of(&MACHINES_MAX.to_string()).is_some());
    }
}
