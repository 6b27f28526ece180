//! The checks: at rest, the books of each machine must agree with the customers' orders, the provider's
//! records, the other machines' books, and the announcements of the operator's commands.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use serde_json::Value;

use super::operator::items;
use super::outages::CLOCK_SHIFT_S_MAX;
use super::{BEAT_SECONDS, COINS, MACHINES, System, WAIT};

/// Items of the machines' books, under the names that the guest gives them.
#[derive(Clone, Default)]
pub struct Books(BTreeMap<(String, String), i64>);

impl Books {
    pub fn add(&mut self, machine: &str, item: &str, amount: i64) {
        *self.0.entry((machine.into(), item.into())).or_default() += amount;
    }

    pub fn get(&self, machine: &str, item: &str) -> i64 {
        self.0.get(&(machine.into(), item.into())).copied().unwrap_or(0)
    }

    /// The sum over all machines of the items whose names begin with `prefix`.
    fn sum(&self, prefix: &str) -> i64 {
        self.0.iter().filter(|((_, item), _)| item.starts_with(prefix)).map(|(_, amount)| amount).sum()
    }
}

impl System {
    /// Expects the lost and repeated `messages` that a command has announced. A preview must also separate
    /// them from those of earlier commands.
    pub fn accept_announcement(&mut self, messages: &Value, is_preview: bool) {
        for pair in messages["pairs"].as_array().into_iter().flatten() {
            assert_eq!(pair["exact"], true, "{messages}");
            let [sender, receiver] = ["sender", "receiver"].map(|key| pair[key].as_str().expect("a name"));
            let [lost, repeated] = ["lost", "repeated"].map(|kind| {
                let count = |key: &str| pair[key].as_i64().expect("a count");
                let item = format!("{kind} from {sender}");
                let new =
                    count(kind) + count(&format!("{kind}_before")) - self.announced.get(receiver, &item);
                assert!(!is_preview || new == count(kind), "{new} are newly {kind}, against {pair}");
                self.announced.add(receiver, &item, new);
                self.counts.add(&format!("messages: announced as {kind}"), new);
                new
            });
            self.expected.add(receiver, &format!("received from {sender}"), repeated - lost);
            self.expected.add(receiver, &format!("jumps from {sender}"), ((lost, repeated) != (0, 0)).into());
        }
    }

    /// Brings the system to rest, checks the books, and compares the replicas.
    pub fn audit(&mut self) {
        let mut expected = self.expected.clone();
        for (machine, orders) in MACHINES.into_iter().zip(self.customers.stop()) {
            orders.iter().for_each(|order| expected.add(machine, &order.effect.0, order.effect.1));
        }
        self.drain();
        self.wait_for_schedules();
        for machine in MACHINES {
            expected.add(machine, "paid", self.provider.taken_from(machine));
            for sender in MACHINES {
                let sent = expected.get(sender, &format!("sent to {machine}"));
                expected.add(machine, &format!("received from {sender}"), sent);
            }
        }
        let books = self.read_books();
        let mut faults = differences(&books, &expected);
        let surplus = books.sum("balance") + expected.sum("paid") - COINS * MACHINES.len() as i64;
        let announced = self.expected.sum("received");
        if surplus != announced {
            faults.push(format!("the total is off by {surplus:+}, and {announced:+} was announced"));
        }
        faults.extend(self.provider.faults());
        if self.has_once_only_effects {
            faults.extend(self.provider.repetitions());
        }
        assert!(faults.is_empty(), "the audit has failed:\n{}", faults.join("\n"));
        for machine in MACHINES {
            self.operator.run(&format!("machine verify {machine}"));
        }
        self.counts.add("audits", 1);
    }

    /// Stops the customers, and follows `doctor` until all outboxes are empty.
    pub fn drain(&mut self) {
        self.customers.stop();
        // An outbox that is empty stays so, because a message causes no other.
        let mut waiting = MACHINES.to_vec();
        WAIT.every_ms(500).until_ok("all outboxes are empty, and no check of `doctor` fails", || {
            self.operator.follow_doctor()?;
            while let Some(machine) = waiting.last() {
                let outbox = self.operator.run(&format!("outbox list {machine}"));
                if outbox["paused"] == true || !items(&outbox["entries"]).is_empty() {
                    return Err(format!("{machine}: {outbox}"));
                }
                waiting.pop();
            }
            Ok(())
        });
    }

    /// Waits until the schedules have caught up. The guest books every gap and repetition.
    fn wait_for_schedules(&mut self) {
        let now_s = UNIX_EPOCH.elapsed().expect("it is after 1970").as_secs() as i64;
        for machine in MACHINES {
            WAIT.every_ms(500).until(&format!("the schedule of {machine} catches up"), || {
                let last = self.operator.run(&format!("call {machine} last-beat"))["ok"].as_i64();
                last >= Some(now_s - CLOCK_SHIFT_S_MAX - BEAT_SECONDS)
            });
        }
    }

    fn read_books(&mut self) -> Books {
        let mut books = Books::default();
        for machine in MACHINES {
            let indexed = self.operator.run(&format!("call {machine} books"));
            self.compare_with_scan(machine, items(&indexed["ok"]));
            for row in items(&indexed["ok"]) {
                books.add(machine, row[0].as_str().expect("an item"), row[1].as_i64().expect("an amount"));
            }
        }
        books
    }

    /// Adds the sums of the books to the report.
    pub fn count_totals(&mut self) {
        let books = self.read_books();
        self.counts.add("messages: sent", books.sum("sent"));
        self.counts.add("messages: received", books.sum("received"));
        self.counts.add("payments: ordered", books.sum("payments"));
        self.counts.add("payments: taken by the provider", books.sum("paid"));
    }
}

fn differences(books: &Books, expected: &Books) -> Vec<String> {
    let keys = BTreeSet::from_iter(books.0.keys().chain(expected.0.keys()));
    let compare = |(machine, item): &(String, String)| {
        let (found, expected) = (books.get(machine, item), expected.get(machine, item));
        let is_right = match item.split(' ').next() {
            Some("balance" | "last") => true,
            // A jump in a sender's numbers shows only with its next message.
            Some("jumps") => found <= expected,
            _ => found == expected,
        };
        (!is_right).then(|| format!("{machine}: `{item}` is {found} instead of {expected}"))
    };
    keys.into_iter().filter_map(compare).collect()
}
