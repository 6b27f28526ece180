//! The vault: a machine of `guests/plain-bank` whose every write the test knows.
//!
//! A deposit reads and rewrites the row of its account, and shows in the balance each time that it applies.
//! The accounts have long random names, so they fill many blocks, and can be found in table files.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use statehouse::{Client, Consistency, Error, Index, KeySpan, Outcome, Revision, WatchSpec, Watched};
use tokio::task::JoinSet;

use crate::harness::random::Random;
use crate::system::trial::finish;

pub const VAULT: &str = "vault";

const ACCOUNTS: usize = 128;
const NAME_BYTES: usize = 1_200;

/// Accounts in three different blocks, which nothing reads unless a step does.
pub const COLD: [usize; 3] = [20, 55, 90];
/// The account into which the teller pays.
const TILL: usize = ACCOUNTS - 1;

const TELLER_PAUSE: Duration = Duration::from_millis(300);
const AT_A_TIME: usize = 8;

/// A deposit of one coin. Its position in the ledger is its idempotency key.
#[derive(Clone, Copy)]
struct Deposit {
    account: usize,
    is_acknowledged: bool,
}

#[derive(Default)]
struct Ledger {
    deposits: Vec<Deposit>,
    /// The highest index that an answer has named.
    index: Index,
    /// The time since which the teller waits for an answer, and the longest wait that has ended.
    waiting_since: Option<Instant>,
    longest_pause: Duration,
}

#[derive(Clone)]
pub struct Vault {
    client: Client,
    names: Arc<Vec<Vec<u8>>>,
    ledger: Arc<Mutex<Ledger>>,
}

/// The command that pays `amount` into an account.
pub fn deposit_command(amount: i64, account: &[u8]) -> Vec<u8> {
    [&amount.to_be_bytes()[..], &[0], account].concat()
}

pub fn random_bytes(count: usize, random: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(count);
    while bytes.len() < count {
        bytes.extend_from_slice(&random.below(u64::MAX).to_le_bytes());
    }
    bytes
}

fn balance_in(bytes: &[u8]) -> i64 {
    bytes.first_chunk().map_or(0, |number| i64::from_be_bytes(*number))
}

impl Vault {
    /// Opens the accounts of a new machine, with a coin in each.
    pub fn open(client: Client, random: &mut Random) -> Vault {
        let name = |account| [vec![account as u8], random_bytes(NAME_BYTES, random)].concat();
        let names = Arc::new((0..ACCOUNTS).map(name).collect());
        let vault = Vault { client, names, ledger: Arc::default() };
        (0..ACCOUNTS).for_each(|account| _ = vault.note(account));
        vault.repeat_all();
        vault
    }

    pub fn name(&self, account: usize) -> &[u8] {
        &self.names[account]
    }

    /// Adds a deposit to the ledger, and returns its key.
    fn note(&self, account: usize) -> usize {
        let deposits = &mut self.ledger.lock().deposits;
        deposits.push(Deposit { account, is_acknowledged: false });
        deposits.len() - 1
    }

    /// Sends a deposit until it is acknowledged.
    async fn send(&self, key: usize) {
        let account = self.ledger.lock().deposits[key].account;
        let command = deposit_command(1, self.name(account));
        let applied = loop {
            match self.client.apply_idempotent(VAULT, command.clone(), &key.to_string()).await {
                Ok(applied) => break applied,
                Err(_) => tokio::time::sleep(TELLER_PAUSE).await,
            }
        };
        assert!(matches!(applied.outcome, Outcome::Ok(_)), "deposit {key}: {applied:?}");
        let mut ledger = self.ledger.lock();
        ledger.deposits[key].is_acknowledged = true;
        ledger.index = ledger.index.max(applied.index);
    }

    /// Pays into an account, and waits for the answer.
    pub fn deposit(&self, account: usize) {
        finish(self.send(self.note(account)));
    }

    /// Pays into an account in the background.
    pub fn begin_deposit(&self, account: usize, tasks: &mut JoinSet<()>) {
        let (vault, key) = (self.clone(), self.note(account));
        tasks.spawn(async move { vault.send(key).await });
    }

    /// Pays into the till until it is dropped, and measures the pauses.
    pub async fn run_teller(self) {
        loop {
            let begun = Instant::now();
            self.ledger.lock().waiting_since = Some(begun);
            self.send(self.note(TILL)).await;
            {
                let mut ledger = self.ledger.lock();
                ledger.waiting_since = None;
                ledger.longest_pause = ledger.longest_pause.max(begun.elapsed());
            }
            tokio::time::sleep(TELLER_PAUSE).await;
        }
    }

    pub fn longest_pause(&self) -> Duration {
        let ledger = self.ledger.lock();
        ledger.longest_pause.max(ledger.waiting_since.map_or(Duration::ZERO, |since| since.elapsed()))
    }

    /// The machine's time at the teller's next deposit.
    pub fn time_ms(&self) -> Result<u64, Error> {
        finish(async {
            let mut watch = self.client.watch(VAULT, WatchSpec::of(KeySpan::all())).await?;
            loop {
                if let Watched::Events(events) = watch.next().await? {
                    return Ok(events.time.0);
                }
            }
        })
    }

    /// Sends all deposits again, each with its key.
    pub fn repeat_all(&self) {
        let keys = stream::iter(0..self.ledger.lock().deposits.len());
        finish(keys.for_each_concurrent(AT_A_TIME, |key| self.send(key)));
    }

    /// The least and the most coins that each account may have.
    fn bounds(&self) -> Vec<(i64, i64)> {
        let mut bounds = vec![(0, 0); ACCOUNTS];
        for deposit in &self.ledger.lock().deposits {
            bounds[deposit.account].0 += i64::from(deposit.is_acknowledged);
            bounds[deposit.account].1 += 1;
        }
        bounds
    }

    fn read_balances(&self, client: &Client, consistency: Consistency) -> Result<Vec<i64>, String> {
        let read = async |name: &Vec<u8>| {
            let response = client.query_with_retries(VAULT, name.clone(), consistency).await?;
            Ok::<_, Error>(balance_in(&response.outcome.expect("the guest refuses no query")))
        };
        let reads = stream::iter(self.names.iter()).map(read).buffered(AT_A_TIME);
        finish(futures_util::TryStreamExt::try_collect(reads)).map_err(|why| why.to_string())
    }

    /// Compares the balances on the client's node with the ledger.
    pub fn check_balances(&self, client: &Client) -> Result<(), String> {
        let min_index = self.ledger.lock().index;
        let balances = self.read_balances(client, Consistency::Local { min_index })?;
        let compare = |(account, (balance, (least, most))): (usize, (i64, (i64, i64)))| {
            let is_right = (least..=most).contains(&balance);
            (!is_right).then(|| format!("account {account} has {balance} coins instead of {least}"))
        };
        let wrong = Vec::from_iter(balances.into_iter().zip(self.bounds()).enumerate().filter_map(compare));
        wrong.first().map_or(Ok(()), |first| Err(format!("{first} (wrong accounts: {})", wrong.len())))
    }

    /// Checks that the history on the client's node has an event for each acknowledged deposit.
    pub fn check_history(&self, client: &Client) -> Result<(), String> {
        let mut missing = BTreeMap::new();
        for (account, (least, _)) in self.bounds().into_iter().enumerate() {
            missing.extend((1..=least).map(|balance| ((self.name(account).to_vec(), balance), account)));
        }
        let spec = WatchSpec { from: Some(Revision(1)), ..WatchSpec::of(KeySpan::all()) };
        let read = async {
            let mut watch = client.watch(VAULT, spec).await?;
            while !missing.is_empty() {
                let Watched::Events(events) = watch.next().await? else { continue };
                for event in events.events {
                    missing.remove(&(event.key.to_vec(), balance_in(&event.value)));
                }
            }
            Ok::<_, Error>(())
        };
        match finish(async { tokio::time::timeout(Duration::from_secs(30), read).await }) {
            Ok(read) => read.map_err(|why| why.to_string()),
            Err(_) => Err(format!(
                "{} events are missing, as of account {:?}",
                missing.len(),
                missing.values().next()
            )),
        }
    }

    /// Checks that each account has only its first coin.
    pub fn check_first_coins(&self) -> Result<(), String> {
        let balances = self.read_balances(&self.client, Consistency::Linearizable)?;
        if balances == [1; ACCOUNTS] { Ok(()) } else { Err(format!("the balances are {balances:?}")) }
    }
}
