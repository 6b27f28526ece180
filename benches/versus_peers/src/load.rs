//! The load generator: a thread with a single-threaded runtime for each core, which share the clients.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures_util::future::try_join_all;
use tokio::runtime::Runtime;
use tokio::task::{JoinSet, LocalSet};

use crate::bank::{ACCOUNTS, Bank, Connection, Operation, Request, Server};
use crate::process::cpu_us;
use crate::report::Figures;

/// Time after a run in which PostgreSQL's processes for its connections end, so that their time is counted.
const SETTLE_TIME: Duration = Duration::from_millis(200);

/// How requests are sent.
#[derive(Clone, Copy)]
pub enum Shape {
    /// Each client has its own connection, and tasks that each wait for an answer before the next request.
    Calls { clients: usize, tasks: usize },
    /// Each client sends `depth` requests at a time.
    Pipelined { clients: usize, depth: usize },
}

#[derive(Clone, Copy)]
pub struct Load {
    pub operation: Operation,
    pub shape: Shape,
    pub time: Duration,
}

/// The acknowledged requests of one thread.
struct Tally {
    requests: usize,
    latencies: Vec<Duration>,
    /// The change of each account's balance.
    changes: Vec<i64>,
}

impl Tally {
    fn count(&mut self, requests: &[Request], sent: Instant) {
        self.requests += requests.len();
        self.latencies.push(sent.elapsed());
        for request in requests {
            if let Request::Transfer { source, target, amount } = *request {
                self.changes[source] -= amount;
                self.changes[target] += amount;
            }
        }
    }
}

impl Load {
    /// Runs the load, and adds its transfers to the bank's expected balances. Connecting is not measured.
    pub fn run(self, bank: &mut Bank) -> Result<Figures> {
        let (Shape::Calls { clients, .. } | Shape::Pipelined { clients, .. }) = self.shape;
        let threads = std::thread::available_parallelism()?.get().min(clients);
        let mut shares = Vec::new();
        for thread in 0..threads {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            let connecting = (thread..clients).step_by(threads).map(|_| bank.server.connect());
            let connections = runtime.block_on(try_join_all(connecting))?;
            shares.push((runtime, connections));
        }
        let cpu = || anyhow::Ok([cpu_us(&bank.process_ids, true)?, cpu_us(&[std::process::id()], false)?]);
        let (before, begun) = (cpu()?, Instant::now());
        let tallies = std::thread::scope(|scope| {
            let server = &bank.server;
            let running = Vec::from_iter(shares.iter_mut().map(|(runtime, connections)| {
                scope.spawn(move || self.send(server, runtime, std::mem::take(connections)))
            }));
            running.into_iter().map(|thread| thread.join().expect("no panic")).collect::<Result<Vec<_>>>()
        })?;
        let seconds = begun.elapsed().as_secs_f64();
        std::thread::sleep(SETTLE_TIME);
        let after = cpu()?;
        let (mut requests, mut latencies) = (0.0, Vec::new());
        for tally in tallies {
            requests += tally.requests as f64;
            latencies.extend(tally.latencies);
            bank.balances.iter_mut().zip(tally.changes).for_each(|(balance, change)| *balance += change);
        }
        latencies.sort();
        let ms = |percent: usize| latencies[latencies.len() * percent / 100].as_secs_f64() * 1e3;
        let [servers_us, generator_us] = [0, 1].map(|at| (after[at] - before[at]) / requests);
        Ok(Figures {
            requests: requests as usize,
            per_second: requests / seconds,
            p50_ms: ms(50),
            p99_ms: ms(99),
            servers_us,
            generator_us,
        })
    }

    /// Sends requests on the connections of one thread until the time is over.
    fn send(self, server: &Server, runtime: &Runtime, connections: Vec<Connection>) -> Result<Tally> {
        let tally =
            Rc::new(RefCell::new(Tally { requests: 0, latencies: vec![], changes: vec![0; ACCOUNTS] }));
        let sender = Sender { load: self, end: Instant::now() + self.time, server: server.clone(), tally };
        LocalSet::new().block_on(runtime, async {
            let mut running = JoinSet::new();
            for connection in connections {
                match self.shape {
                    Shape::Calls { tasks, .. } => {
                        for connection in std::iter::repeat_n(Rc::new(connection), tasks) {
                            running.spawn_local(sender.clone().call(connection));
                        }
                    }
                    Shape::Pipelined { depth, .. } => {
                        running.spawn_local(sender.clone().pipeline(connection, depth));
                    }
                }
            }
            running.join_all().await.into_iter().collect::<Result<()>>()
        })?;
        Ok(Rc::into_inner(sender.tally).expect("all tasks have ended").into_inner())
    }
}

/// One task of a load.
#[derive(Clone)]
struct Sender {
    load: Load,
    end: Instant,
    server: Server,
    tally: Rc<RefCell<Tally>>,
}

impl Sender {
    async fn call(self, connection: Rc<Connection>) -> Result<()> {
        let mut random = fastrand::Rng::new();
        loop {
            let (request, sent) = (self.server.request(self.load.operation, &mut random), Instant::now());
            if sent >= self.end {
                return Ok(());
            }
            connection.call(request).await?;
            self.tally.borrow_mut().count(&[request], sent);
        }
    }

    async fn pipeline(self, mut connection: Connection, depth: usize) -> Result<()> {
        let mut random = fastrand::Rng::new();
        while Instant::now() < self.end {
            let requests = (0..depth).map(|_| self.server.request(self.load.operation, &mut random));
            let (requests, sent) = (Vec::from_iter(requests), Instant::now());
            connection.pipeline(&requests).await?;
            self.tally.borrow_mut().count(&requests, sent);
        }
        Ok(())
    }
}
