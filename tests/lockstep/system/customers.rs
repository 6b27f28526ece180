//! The load: each machine has a customer, which sends one order after another over HTTP. It repeats an order
//! at any node until it has an answer: with its idempotency key, or as a signed event of a hook.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Weak};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use aws_lc_rs::hmac;
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::{Counts, HOOK_SECRET, MACHINES, WAIT};
use crate::harness::random::Random;

/// The pause between a customer's orders, unless the test waits for them.
const PAUSE: Duration = Duration::from_secs(2);
const PAUSE_IN_RUSH: Duration = Duration::from_millis(40);
/// The time limit of an order's first attempt. Each attempt that reaches its limit adds as much.
const TIMEOUT: Duration = Duration::from_millis(500);
/// The command of each machine's hook.
const RECEIVE: &str = "receive";

#[derive(Clone)]
pub struct Order {
    key: String,
    function: &'static str,
    arguments: Value,
    /// The item of the machine's books that the order raises in the end, and the amount.
    pub effect: (String, i64),
}

impl Order {
    fn random(machine: &str, number: usize, random: &mut Random) -> Order {
        let key = format!("{machine}-{number}");
        let to = random.pick(&Vec::from_iter(MACHINES.into_iter().filter(|&other| other != machine)));
        let (ms, sent) = (1 + random.below(300), format!("sent to {to}"));
        let (function, arguments, effect) = match random.below(8) {
            0 => ("pay", json!({ "order": key }), ("payments".into(), 1)),
            1 => ("postpone", json!({ "to": to, "ms": 3 * ms }), (sent, 1)),
            2 => ("spread", json!({ "order": key, "to": to, "coins": 3, "ms": ms }), (sent, 3)),
            3 => {
                let [deadline, cancel] = random.pick(&[[2_500, 2_500], [2_500, ms], [ms, 1_000], [2_500, 0]]);
                let arguments = json!({ "order": key, "deadline-ms": deadline, "cancel-ms": cancel });
                ("charge", arguments, ("payments".into(), 1))
            }
            4 | 5 => (RECEIVE, json!(format!("{to} {key}")), (sent, 1)),
            _ => ("transfer", json!({ "to": to }), (sent, 1)),
        };
        Order { key, function, arguments, effect }
    }
}

#[derive(Default)]
struct Customer {
    orders: Vec<Order>,
    /// The orders before this one are acknowledged.
    next: usize,
    is_ordering: bool,
    /// The customer hurries until it has made this many orders.
    rush_until: usize,
    last_error: String,
}

/// The number of acknowledged orders of each customer at some moment.
pub struct Mark(Vec<usize>);

/// The customers, in the order of the machines. Their threads end when this is dropped.
pub struct Customers {
    customers: Vec<Arc<Mutex<Customer>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Customers {
    /// The customers order nothing before [`resume`](Customers::resume).
    pub fn new(addresses: Vec<String>, random: &mut Random, counts: &Counts) -> Customers {
        let start = |machine| {
            let customer = Arc::default();
            let (weak, random) = (Arc::downgrade(&customer), random.fork());
            let (addresses, counts) = (addresses.clone(), counts.clone());
            (customer, thread::spawn(move || keep_ordering(machine, &weak, &addresses, random, &counts)))
        };
        let (customers, threads) = MACHINES.into_iter().map(start).unzip();
        Customers { customers, threads }
    }

    pub fn resume(&self) {
        self.customers.iter().for_each(|customer| customer.lock().is_ordering = true);
    }

    /// Makes no new orders, and waits until all are acknowledged. Returns those of each customer.
    pub fn stop(&self) -> Vec<Vec<Order>> {
        self.customers.iter().for_each(|customer| customer.lock().is_ordering = false);
        self.wait_until(|customer| customer.next == customer.orders.len());
        self.customers.iter().map(|customer| customer.lock().orders.clone()).collect()
    }

    /// Lets each customer make its next orders in quick succession.
    pub fn rush(&self, orders: usize) {
        for mut customer in self.customers.iter().map(|customer| customer.lock()) {
            (customer.is_ordering, customer.rush_until) = (true, customer.orders.len() + orders);
        }
    }

    /// Waits until each machine has acknowledged this many new orders.
    pub fn wait_for_orders(&self, orders: usize) {
        self.rush(orders);
        self.wait_until(|customer| customer.next >= customer.rush_until);
    }

    pub fn mark(&self) -> Mark {
        Mark(self.customers.iter().map(|customer| customer.lock().next).collect())
    }

    /// Repeats the orders that a machine may have lost, because it has returned to a moment after `mark`, and
    /// one that it must still know.
    pub fn repeat_since(&self, mark: &Mark, machine: &str) {
        let position = MACHINES.iter().position(|&name| name == machine).expect("a machine");
        self.customers[position].lock().next = mark.0[position].saturating_sub(1);
    }

    fn wait_until(&self, holds: impl Fn(&Customer) -> bool) {
        for (machine, customer) in MACHINES.iter().zip(&self.customers) {
            WAIT.every_ms(20).until_ok(&format!("{machine} serves its customer"), || {
                assert!(!self.threads.iter().any(JoinHandle::is_finished), "a customer has failed");
                let customer = customer.lock();
                if holds(&customer) { Ok(()) } else { Err(customer.last_error.clone()) }
            });
        }
    }
}

fn keep_ordering(
    machine: &str,
    customer: &Weak<Mutex<Customer>>,
    addresses: &[String],
    mut random: Random,
    counts: &Counts,
) {
    let (mut ordered, mut timeout) = (Instant::now(), TIMEOUT);
    let mut nodes = addresses.iter().cycle();
    while let Some(shared) = customer.upgrade() {
        thread::sleep(PAUSE_IN_RUSH);
        let mut customer = shared.lock();
        let number = customer.next;
        let is_due = number < customer.rush_until || ordered.elapsed() >= PAUSE;
        if number == customer.orders.len() && customer.is_ordering && is_due {
            customer.orders.push(Order::random(machine, number, &mut random));
        }
        let Some(order) = customer.orders.get(number).cloned() else { continue };
        drop(customer);
        let connected = nodes.by_ref().take(addresses.len()).find_map(|node| TcpStream::connect(node).ok());
        let Some(stream) = connected else { continue };
        let response = post(stream, machine, &order, timeout).unwrap_or_else(|why| {
            timeout += TIMEOUT * u32::from(why.kind() == io::ErrorKind::WouldBlock);
            why.to_string()
        });
        assert!(!response.contains(r#""retry":false"#), "{} has failed for good: {response}", order.key);
        let mut customer = shared.lock();
        if !response.starts_with("HTTP/1.1 200") {
            counts.add("orders: attempts that failed", 1);
            customer.last_error = response;
        } else if customer.next == number {
            counts.add("orders: acknowledged, with repetitions", 1);
            counts.add("orders: of those, events of hooks", (order.function == RECEIVE).into());
            (customer.next, ordered, timeout) = (number + 1, Instant::now(), TIMEOUT);
        }
    }
}

/// Returns the response with its head.
fn post(mut stream: TcpStream, machine: &str, order: &Order, timeout: Duration) -> io::Result<String> {
    let Order { key, function, arguments, .. } = order;
    let body = arguments.as_str().map_or_else(|| arguments.to_string(), String::from);
    let (path, header) = if *function == RECEIVE {
        let signature =
            hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, HOOK_SECRET.as_bytes()), body.as_bytes());
        (format!("hooks/{machine}"), format!("X-Hub-Signature-256: sha256={}", hex::encode(signature)))
    } else {
        (format!("machines/{machine}/{function}"), format!("Idempotency-Key: {key}"))
    };
    let request = format!(
        "POST /v1/{path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
         {header}\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
