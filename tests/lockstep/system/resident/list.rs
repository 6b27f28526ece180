//! A machine of `guests/fragile` whose every command the test knows.
//!
//! The commands are numbered from 0, and are sent one after another, with the number as idempotency key. Each
//! adds an item, and answers the count. So a command that is lost or repeated shows in the next answer.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use statehouse::{Client, Consistency, Index, Outcome};
use tokio::task::JoinSet;

use super::Fault;
use crate::system::trial::finish;

/// The largest snapshot that does not show the fault.
pub const SOUND_BYTES: usize = 4_096;

/// The number of the command that takes the state beyond [`SOUND_BYTES`]. The others add their numbers.
pub const GROWTH: u64 = 30;

/// One in this many commands is preceded by one that crashes, so that the replicas rebuild their instances.
const CRASH_INTERVAL: u64 = 13;

const PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Default)]
pub struct Progress {
    /// The number of acknowledged commands.
    pub commands: u64,
    /// The index of the last one.
    pub index: Index,
}

pub struct List {
    pub name: String,
    pub fault: Fault,
    addresses: Vec<String>,
    progress: Arc<Mutex<Progress>>,
    writer: JoinSet<()>,
}

impl List {
    pub fn new(fault: Fault, addresses: Vec<String>) -> List {
        let name = fault.name.replace('-', "");
        List { name, fault, addresses, progress: Arc::default(), writer: JoinSet::new() }
    }

    pub fn client(&self) -> Client {
        Client::new(self.addresses.clone()).expect("addresses")
    }

    /// Fails if a command has had a wrong answer.
    pub fn progress(&mut self) -> Progress {
        while let Some(ended) = self.writer.try_join_next() {
            assert!(ended.is_ok(), "a command of {} has failed", self.name);
        }
        *self.progress.lock()
    }

    /// Sends the next commands in the background, up to the number `end`.
    pub fn write_until(&mut self, end: u64) {
        self.stop();
        let client = self.client();
        let name = self.name.clone();
        let progress = self.progress.clone();
        let first = progress.lock().commands;
        self.writer.spawn(async move {
            for number in first..end {
                let index = send(&client, &name, number).await;
                *progress.lock() = Progress { commands: number + 1, index };
                if number >= GROWTH {
                    tokio::time::sleep(PAUSE).await;
                }
            }
        });
    }

    pub fn stop(&mut self) {
        self.progress();
        finish(self.writer.shutdown());
    }

    /// Stops the commands, and returns to an earlier moment. Those after it will be sent again.
    pub fn rewind(&mut self, progress: Progress) {
        self.stop();
        *self.progress.lock() = progress;
    }

    /// Checks that the state has all acknowledged commands, once and in their order. An error means that the
    /// query has had no answer.
    pub fn check(&mut self, client: &Client) -> Result<(), String> {
        let Progress { commands, index } = self.progress();
        let name = &self.name;
        let query = client.query(name, "list", Consistency::Local { min_index: index });
        let answer = finish(query).map_err(|why| why.to_string())?.outcome.expect("the guest has this query");
        let texts = String::from_utf8_lossy(&answer);
        let found = Vec::from_iter(texts.lines().map(|text| text.parse::<u64>().expect("a number")));
        let end = commands.max(found.last().map_or(0, |last| last + 1));
        assert_eq!(found, Vec::from_iter((0..end).filter(|&number| number != GROWTH)), "the items of {name}");
        Ok(())
    }
}

/// Sends a command until it is acknowledged, checks its answer, and returns its index.
async fn send(client: &Client, machine: &str, number: u64) -> Index {
    if number % CRASH_INTERVAL == CRASH_INTERVAL - 1
        && let Ok(applied) = client.apply(machine, "crash").await
    {
        assert!(!matches!(applied.outcome, Outcome::Ok(_)), "{machine} has not crashed: {applied:?}");
    }
    let command = if number == GROWTH { format!("grow {SOUND_BYTES}") } else { format!("add {number}") };
    let applied = loop {
        match client.apply_idempotent(machine, command.clone(), &number.to_string()).await {
            Ok(applied) => break applied,
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    };
    let count = (number + 1).to_string();
    let is_right = matches!(&applied.outcome, Outcome::Ok(answer) if answer[..] == *count.as_bytes());
    assert!(is_right, "{machine} has answered `{command}` with another count than {count}: {applied:?}");
    applied.index
}
