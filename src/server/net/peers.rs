//! The links to all nodes whose address is known, and the detection of silent nodes.
//!
//! Promises: a link is looked up without waiting, even while nodes are added and removed; the silence of a
//! node is reported once, until data arrives from it again. A pause of this process does not count as the
//! silence of other nodes.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::Context;
use super::link::Link;
use crate::id::NodeId;

/// The links to all nodes whose address is known.
pub(super) struct Peers {
    context: Arc<Context>,
    links: ArcSwap<HashMap<NodeId, Arc<Link>>>,
    /// Locked while the links change.
    changing: Mutex<AddressBook>,
}

#[derive(Default)]
struct AddressBook {
    /// The addresses that [`Peers::locate`] was given last. A link has another one if its node has moved.
    recorded: HashMap<NodeId, String>,
    /// Whether no more links may be created.
    ended: bool,
}

impl Peers {
    pub(super) fn new(context: Arc<Context>) -> Peers {
        Peers { context, links: ArcSwap::default(), changing: Mutex::default() }
    }

    /// The link to a node, if its address is known.
    pub(super) fn get(&self, node: NodeId) -> Option<Arc<Link>> {
        self.links.load().get(&node).cloned()
    }

    pub(super) fn all(&self) -> Vec<Arc<Link>> {
        self.links.load().values().cloned().collect()
    }

    /// Creates the link to a node, replaces it if the address has changed, or closes it.
    pub(super) fn locate(&self, node: NodeId, address: Option<String>) {
        let mut book = self.changing.lock();
        let before = match &address {
            Some(address) => book.recorded.insert(node, address.clone()),
            None => book.recorded.remove(&node),
        };
        // A catalog that is catching up passes through addresses that are older than the announced one.
        let has_moved =
            self.get(node).is_some_and(|link| Some(&link.address) != before.as_ref() && !link.is_silent());
        if address.is_none() || (address != before && !has_moved) {
            self.replace(&book, node, address);
        }
    }

    /// Replaces the link to a node that has moved, unless it is connected.
    pub(super) fn relocate(&self, node: NodeId, address: String) {
        let book = self.changing.lock();
        let is_outdated = |link: Arc<Link>| link.connected_to().is_none() && link.address != address;
        if !address.is_empty() && self.get(node).is_some_and(is_outdated) {
            tracing::info!(%node, address, "peer has a new address");
            self.replace(&book, node, Some(address));
        }
    }

    fn replace(&self, book: &AddressBook, node: NodeId, address: Option<String>) {
        let known = self.get(node);
        let same = known.as_ref().map(|link| &link.address) == address.as_ref();
        if book.ended || same || node == self.context.me.node {
            return;
        }
        let mut links = HashMap::clone(&self.links.load());
        let why = match address {
            Some(address) => {
                let why = format!("the address of node {node} has changed to {address}");
                links.insert(node, Link::start(self.context.clone(), node, address));
                why
            }
            None => {
                links.remove(&node);
                format!("node {node} is no longer a known peer")
            }
        };
        self.links.store(Arc::new(links));
        if let Some(link) = known {
            link.close(&why.into());
        }
    }

    /// Closes all links. No more are created.
    pub(super) fn end(&self, why: &Arc<str>) {
        self.changing.lock().ended = true;
        for link in self.links.swap(Arc::default()).values() {
            link.close(why);
        }
    }

    /// Reports nodes that fall silent to the host.
    pub(super) async fn listen_for_silence(&self) {
        let (clock, config) = (&self.context.clock, &self.context.config);
        let mut ticks = tokio::time::interval(Duration::from_millis(config.beat_ms));
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut last_ms = clock.now().monotonic_ms;
        loop {
            ticks.tick().await;
            let now_ms = clock.now().monotonic_ms;
            let slept = now_ms - last_ms > config.silent_after_ms / 2;
            last_ms = now_ms;
            for link in self.links.load().values() {
                if slept {
                    link.reset_silence();
                } else if link.falls_silent(now_ms, config.silent_after_ms) {
                    tracing::warn!(node = %link.node, "peer has fallen silent");
                    self.context.host.silent(link.node);
                }
            }
        }
    }
}
