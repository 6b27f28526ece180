//! Channels between threads. A receiver sleeps until the channel has items, then takes all of them at once.
//!
//! Promises: each item is received once, in the order of sending. When the last receiver is dropped, so are
//! the queued items, so that callers who wait for a response are notified. Must never spin before it sleeps,
//! as general-purpose channels do: each command passes three times between the log, raft and apply threads,
//! and on few cores a spinning thread takes processor time from the thread it waits for.

use std::collections::VecDeque;
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

/// Creates a channel.
pub fn new<T>() -> (Sender<T>, Receiver<T>) {
    let contents = Contents { items: VecDeque::new(), receivers: 1, sleepers: Vec::new() };
    let queue = Arc::new(Queue { contents: Mutex::new(contents), filled: Condvar::new() });
    (Sender { queue: queue.clone() }, Receiver { queue })
}

/// The sending end. Clones send to the same channel.
pub struct Sender<T> {
    queue: Arc<Queue<T>>,
}

/// The receiving end. Clones share the channel: each item goes to one of them.
pub struct Receiver<T> {
    queue: Arc<Queue<T>>,
}

/// The error of sending without a receiver. Returns the item.
#[derive(Debug)]
pub struct Closed<T>(pub T);

struct Queue<T> {
    contents: Mutex<Contents<T>>,
    /// Wakes the threads that wait in [`Receiver::take`].
    filled: Condvar,
}

struct Contents<T> {
    items: VecDeque<T>,
    receivers: usize,
    /// The threads that wait in [`Receiver::next`], the latest last.
    sleepers: Vec<Thread>,
}

impl<T> Sender<T> {
    /// Queues `item`, and wakes a receiver if one sleeps.
    pub fn send(&self, item: T) -> Result<(), Closed<T>> {
        let mut contents = self.queue.contents.lock();
        if contents.receivers == 0 {
            return Err(Closed(item));
        }
        contents.items.push_back(item);
        if let Some(sleeper) = contents.sleepers.pop() {
            drop(contents);
            sleeper.unpark();
        } else {
            // Costs one atomic load if no receiver sleeps.
            self.queue.filled.notify_one();
        }
        Ok(())
    }

    /// Queues `item` without waking a receiver.
    pub fn send_quietly(&self, item: T) -> Result<(), Closed<T>> {
        let mut contents = self.queue.contents.lock();
        if contents.receivers == 0 {
            return Err(Closed(item));
        }
        contents.items.push_back(item);
        Ok(())
    }
}

impl<T> Receiver<T> {
    /// Number of queued items, so that a supervisor can see whether the receivers keep up.
    pub fn len(&self) -> usize {
        self.queue.contents.lock().items.len()
    }

    /// Whether the channel is empty.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Waits for items, at most for `timeout`. Then appends up to `count_max` of them to `taken`.
    pub fn take(&self, taken: &mut Vec<T>, count_max: usize, timeout: Duration) {
        let mut contents = self.queue.contents.lock();
        if contents.items.is_empty() {
            self.queue.filled.wait_for(&mut contents, timeout);
        }
        let count = contents.items.len().min(count_max);
        taken.extend(contents.items.drain(..count));
    }

    /// Waits for items, at most for `timeout`, and leaves them queued.
    pub fn wait(&self, timeout: Duration) {
        self.take(&mut Vec::new(), 0, timeout);
    }

    /// Appends all queued items to `taken`, without waiting.
    pub fn take_ready(&self, taken: &mut Vec<T>) {
        taken.extend(self.queue.contents.lock().items.drain(..));
    }

    /// Waits for an item and takes it. Of several threads, the last to wait wakes first: its stack and its
    /// allocator's lists are still in the processor's caches.
    pub fn next(&self) -> T {
        let mut contents = self.queue.contents.lock();
        loop {
            if let Some(item) = contents.items.pop_front() {
                return item;
            }
            let own = thread::current();
            contents.sleepers.push(own.clone());
            MutexGuard::unlocked(&mut contents, thread::park);
            // `park` may also return without a send.
            contents.sleepers.retain(|sleeper| sleeper.id() != own.id());
        }
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        Sender { queue: self.queue.clone() }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        self.queue.contents.lock().receivers += 1;
        Receiver { queue: self.queue.clone() }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        let mut contents = self.queue.contents.lock();
        contents.receivers -= 1;
        if contents.receivers == 0 {
            let orphans = std::mem::take(&mut contents.items);
            // Dropping an item may send on this channel, so the lock is released first.
            drop(contents);
            drop(orphans);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Duration = Duration::from_secs(60);
    const SHORT: Duration = Duration::from_millis(5);

    #[test]
    fn everything_is_taken_at_once_in_order_up_to_the_count() {
        let (sender, receiver) = new();
        (0..5).for_each(|item| sender.send(item).unwrap());
        let mut taken = Vec::new();
        receiver.take(&mut taken, 3, LONG);
        assert_eq!(taken, [0, 1, 2]);
        receiver.take(&mut taken, 3, LONG);
        assert_eq!(taken, [0, 1, 2, 3, 4]);
        receiver.take(&mut taken, 3, SHORT);
        assert_eq!(taken.len(), 5);
    }

    #[test]
    fn a_send_wakes_a_sleeping_receiver() {
        let (sender, receiver) = new();
        let thread = std::thread::spawn(move || {
            let mut taken = Vec::new();
            while taken.len() < 2 {
                receiver.take(&mut taken, 9, LONG);
            }
            taken
        });
        std::thread::sleep(SHORT);
        sender.send("first").unwrap();
        std::thread::sleep(SHORT);
        sender.send("second").unwrap();
        assert_eq!(thread.join().unwrap(), ["first", "second"]);
    }

    #[test]
    fn each_thing_goes_to_one_of_many_receivers() {
        const COUNT: usize = 10_000;
        let (sender, receiver) = new();
        let work = |receiver: Receiver<Option<usize>>| {
            std::thread::spawn(move || std::iter::from_fn(|| receiver.next()).collect::<Vec<_>>())
        };
        let threads: Vec<_> = (0..4).map(|_| work(receiver.clone())).collect();
        (0..COUNT).for_each(|item| sender.send(Some(item)).unwrap());
        (0..4).for_each(|_| sender.send(None).unwrap());
        let mut all: Vec<_> = threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect();
        all.sort_unstable();
        assert!(all.into_iter().eq(0..COUNT));
    }

    #[test]
    fn the_last_receiver_to_wait_gets_the_next_item() {
        let (sender, receiver) = new();
        let threads = [1, 2, 3].map(|count| {
            let receiver = receiver.clone();
            let thread = thread::spawn(move || receiver.next());
            while sender.queue.contents.lock().sleepers.len() < count {
                thread::sleep(SHORT);
            }
            thread
        });
        for (item, thread) in threads.into_iter().rev().enumerate() {
            sender.send(item).unwrap();
            assert!(sender.queue.contents.lock().sleepers.iter().all(|it| it.id() != thread.thread().id()));
            assert_eq!(thread.join().unwrap(), item);
        }
    }

    #[test]
    fn a_send_at_the_moment_of_a_timeout_does_not_cost_the_next_send_its_wake_up() {
        const ROUNDS: usize = 500;
        let (sender, receiver) = new();
        let (acknowledge, acknowledged) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            for timeout in [Duration::ZERO, 2 * LONG].repeat(ROUNDS) {
                let mut taken = Vec::new();
                while taken.is_empty() {
                    receiver.take(&mut taken, 9, timeout);
                }
                acknowledge.send(()).unwrap();
            }
        });
        for item in 0..2 * ROUNDS {
            std::thread::sleep(Duration::from_micros(100));
            sender.send(item).unwrap();
            acknowledged.recv_timeout(LONG).expect("the receiver wakes");
        }
    }

    #[test]
    fn without_receivers_queued_items_are_dropped_and_later_sends_fail() {
        let (sender, receiver) = new();
        let copy = receiver.clone();
        let answer = Arc::new(());
        sender.send(answer.clone()).unwrap();
        drop(receiver);
        assert_eq!(Arc::strong_count(&answer), 2);
        drop(copy);
        assert_eq!(Arc::strong_count(&answer), 1);
        assert!(sender.send(answer).is_err());
    }
}
