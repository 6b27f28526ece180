//! The workload: accounts, transfers between them, and one interface to the servers that keep them.

use anyhow::{Result, ensure};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::cluster::{self, Cluster};
use crate::postgres::{self, Postgres};
use crate::valkey::{self, Valkey};

pub const ACCOUNTS: usize = 10_000;
/// Hot transfers are all between this many accounts.
const HOT_ACCOUNTS: usize = 10;
/// High enough that no transfer is refused.
pub const OPENING_BALANCE: i64 = 1_000_000_000;
/// Requests in flight while accounts are opened and checked.
const SETUP_REQUESTS: usize = 64;

/// The kind of requests in a load.
#[derive(Clone, Copy)]
pub enum Operation {
    Transfer,
    HotTransfer,
    Balance,
}

#[derive(Clone, Copy)]
pub enum Request {
    Open(usize),
    Transfer { source: usize, target: usize, amount: i64 },
    Balance(usize),
}

/// The name of an account.
pub fn account(number: usize) -> String {
    format!("user{number:05}")
}

/// A running server.
#[derive(Clone)]
pub enum Server {
    Statehouse(Cluster),
    Valkey(Valkey),
    Postgres(Postgres),
}

impl From<Cluster> for Server {
    fn from(cluster: Cluster) -> Server {
        Server::Statehouse(cluster)
    }
}

impl From<Valkey> for Server {
    fn from(valkey: Valkey) -> Server {
        Server::Valkey(valkey)
    }
}

impl From<Postgres> for Server {
    fn from(postgres: Postgres) -> Server {
        Server::Postgres(postgres)
    }
}

/// One client of a server, made with the server's usual library.
pub enum Connection {
    Statehouse(Box<cluster::Connection>),
    Valkey(valkey::Connection),
    Postgres(postgres::Connection),
}

impl Server {
    pub async fn connect(&self) -> Result<Connection> {
        Ok(match self {
            Server::Statehouse(cluster) => Connection::Statehouse(Box::new(cluster.connect().await?)),
            Server::Valkey(valkey) => Connection::Valkey(valkey.connect().await?),
            Server::Postgres(postgres) => Connection::Postgres(postgres.connect().await?),
        })
    }

    /// A random request. Both accounts of a transfer are in the same machine.
    pub fn request(&self, operation: Operation, random: &mut fastrand::Rng) -> Request {
        let accounts = match operation {
            Operation::Balance => return Request::Balance(random.usize(..ACCOUNTS)),
            Operation::Transfer => ACCOUNTS,
            Operation::HotTransfer => HOT_ACCOUNTS,
        };
        let machines = if let Server::Statehouse(cluster) = self { cluster.machines } else { 1 };
        let source = random.usize(..accounts);
        let target = random.usize(..(accounts / machines).max(1)) * machines + source % machines;
        Request::Transfer { source, target, amount: random.i64(1..=100) }
    }
}

impl Connection {
    /// Sends a request, and returns the balance of its (source) account. A refusal is an error.
    pub async fn call(&self, request: Request) -> Result<i64> {
        match self {
            Connection::Statehouse(connection) => connection.call(request).await,
            Connection::Valkey(connection) => connection.call(request).await,
            Connection::Postgres(connection) => connection.call(request).await,
        }
    }

    /// Sends requests of one kind without waiting for each answer, and then waits for all.
    pub async fn pipeline(&mut self, requests: &[Request]) -> Result<()> {
        match self {
            Connection::Statehouse(connection) => connection.pipeline(requests).await,
            Connection::Valkey(connection) => connection.pipeline(requests).await,
            Connection::Postgres(connection) => connection.pipeline(requests).await,
        }
    }
}

/// A server, and the balances that it must have.
pub struct Bank {
    pub server: Server,
    pub process_ids: Vec<u32>,
    pub balances: Vec<i64>,
}

impl Bank {
    pub fn new(server: Server, process_ids: Vec<u32>) -> Bank {
        Bank { server, process_ids, balances: vec![OPENING_BALANCE; ACCOUNTS] }
    }

    pub fn is_statehouse(&self) -> bool {
        matches!(self.server, Server::Statehouse(_))
    }

    pub fn has_keys(&self) -> bool {
        matches!(&self.server, Server::Statehouse(cluster) if cluster.has_keys)
    }

    pub async fn open_accounts(&self) -> Result<()> {
        self.for_all_accounts(Request::Open).await.map(drop)
    }

    /// Checks that each acknowledged transfer was applied exactly once, so that the total is unchanged too.
    pub async fn check_balances(&self) -> Result<()> {
        let found = self.for_all_accounts(Request::Balance).await?;
        for (number, (found, expected)) in found.iter().zip(&self.balances).enumerate() {
            ensure!(found == expected, "{} has {found} instead of {expected}", account(number));
        }
        Ok(())
    }

    async fn for_all_accounts(&self, request: fn(usize) -> Request) -> Result<Vec<i64>> {
        let connection = self.server.connect().await?;
        let calls = stream::iter(0..ACCOUNTS).map(|number| connection.call(request(number)));
        calls.buffered(SETUP_REQUESTS).try_collect().await
    }
}
