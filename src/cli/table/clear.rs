//! `statehouse table clear`: deletes a range of keys in batches, or the data of a removed table.
//!
//! Promises: rows that get new ids meanwhile stay. It holds no snapshot, which would keep a full disk from
//! getting its space back.

use std::io::{self, IsTerminal};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use serde_json::json;

use super::TableName;
use super::batch_size::BatchSize;
use super::meter::ProgressMeter;
use super::remote::{RemoteTable, id_of};
use crate::cli::input::confirmation::confirm;
use crate::cli::signals::{self, Signals};
use crate::cli::{Global, output};
use crate::error::Error;
use crate::messages::tables::{KeyValue, ReadRequest, WriteRequest, WriteResponse};
use crate::tables::RowType;
use crate::time::Clock;

const FULL_DISK_PAUSE: Duration = Duration::from_millis(500);

/// Delete all rows of a table, or of a range of its keys
#[derive(Debug, Args)]
#[command(allow_negative_numbers = true)]
#[command(after_help = "Deletes in batches while the machine goes on. After an interruption, run it again. \
        Used ids stay used.\nIt also deletes the data of a table that the module no longer declares.\n\n\
        Examples:\n  statehouse table clear shop lots\n  statehouse table clear shop lots --to 5000 --yes\n  \
        statehouse table clear shop notes ann --yes")]
pub struct ClearTable {
    #[command(flatten)]
    name: TableName,
    /// Only the keys with these first parts
    #[arg(value_name = "KEY")]
    values: Vec<String>,
    /// Least value of the key, or of its next part
    #[arg(long, value_name = "VALUE")]
    from: Option<String>,
    /// Its greatest value
    #[arg(long, value_name = "VALUE")]
    to: Option<String>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

struct Clearing<'a> {
    global: &'a Global,
    deleted: u64,
    meter: ProgressMeter,
}

impl ClearTable {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let TableName { machine, table } = &self.name;
        let is_whole = self.values.is_empty() && self.from.is_none() && self.to.is_none();
        let declared = match self.name.open_if_declared(global).await? {
            Ok(remote) => Ok((remote.range(None, &self.values, [&self.from, &self.to])?, remote)),
            Err(unknown) if is_whole => Err(unknown),
            Err(unknown) => return Err(unknown.into()),
        };
        if let Ok((range, remote)) = &declared {
            check_order(range, &remote.table.key)?;
        }
        let rows = if is_whole { "all rows" } else { "this range" };
        let question = format!("Delete {rows} of the table {table} of {machine:?}?");
        let is_confirmed = self.yes || (io::stdin().is_terminal() && confirm(&question)?);
        ensure!(is_confirmed, "nothing was deleted: confirm on a terminal, or give --yes");
        let mut clearing = Clearing { global, deleted: 0, meter: ProgressMeter::start() };
        let work = async {
            match declared {
                Ok((range, remote)) => clearing.delete_range(&remote, range).await,
                Err(unknown) => clearing.purge(&self.name, unknown).await,
            }
        };
        let mut caught = Signals::catch()?;
        let cleared = tokio::select! {
            cleared = work => cleared,
            signal = caught.next() => Err(anyhow!("interrupted by {}", signals::name(signal))),
        };
        let Clearing { deleted, meter, .. } = clearing;
        drop(meter);
        cleared.with_context(|| format!("the clearing stopped after {deleted} rows"))?;
        global.print(json!({ "deleted": deleted }), format_args!("rows deleted: {deleted}"))
    }
}

fn check_order(range: &ReadRequest, key: &RowType) -> anyhow::Result<()> {
    let (Some(from), Some(to)) = (&range.from, &range.to) else { return Ok(()) };
    let part = if let RowType::Tuple(parts) = key { &parts[range.equal.len()] } else { key };
    ensure!(part.encode_key(from) <= part.encode_key(to), "--from {from} comes after --to {to}: swap them");
    Ok(())
}

impl Clearing<'_> {
    /// Goes from the last key to the first, and so never meets a row with a newer id.
    async fn delete_range(&mut self, remote: &RemoteTable, range: ReadRequest) -> anyhow::Result<()> {
        let mut request = ReadRequest { reverse: true, keys_only: true, ..range };
        let (mut size, mut misfits) = (BatchSize::new(), 0);
        loop {
            request.limit = size.rows as u32;
            let page = remote.client.read_rows(request.clone()).await?;
            let (odd, rows): (Vec<_>, Vec<_>) =
                page.rows.into_iter().partition(|row| row.key.starts_with("0x"));
            misfits += odd.len();
            let keys =
                Vec::from_iter(rows.into_iter().map(|row| KeyValue { key: row.key, value: String::new() }));
            let mut rest = &keys[..];
            while let Some(greatest) = rest.first() {
                let batch = &rest[..rest.len().min(size.rows)];
                // Otherwise a key that the machine's code chose would be generated again.
                let last_id = id_of(&remote.table, &greatest.key);
                let write = WriteRequest { last_id, ..remote.name.write_request(batch.to_vec(), None) };
                let deletion = self.with_room(async || remote.client.delete_rows(write.clone()).await);
                if let Some(response) = size.measure(batch.len(), deletion).await? {
                    self.count(&response)?;
                    rest = &rest[batch.len()..];
                }
            }
            if page.next.is_empty() {
                break;
            }
            request.cursor = page.next;
        }
        ensure!(
            misfits == 0,
            "{misfits} rows are left, whose keys are not of the type {}: upgrade to a module without the \
             table, with --accept-data-loss, and clear it then",
            remote.table.key
        );
        Ok(())
    }

    /// Deletes the data of a table that is not declared. Fails with `unknown` if there is none.
    async fn purge(&mut self, name: &TableName, unknown: Error) -> anyhow::Result<()> {
        let (client, mut result) = (self.global.client()?, Err(unknown.into()));
        let mut request = name.write_request(Vec::new(), None);
        loop {
            let response = self.with_room(async || client.purge_table(request.clone()).await).await?;
            self.count(&response)?;
            if response.purged == 0 {
                return result;
            }
            (request.cursor, result) = (response.next, Ok(()));
        }
    }

    /// Repeats a deletion while a disk has no room even for that. Earlier deletions give room within seconds.
    async fn with_room(
        &self,
        delete: impl AsyncFn() -> Result<WriteResponse, Error>,
    ) -> Result<WriteResponse, Error> {
        let clock = Clock::start();
        loop {
            let may_wait = Duration::from_nanos(clock.elapsed_ns()) < self.global.timeout;
            match delete().await {
                Err(Error::LimitReached(why)) if may_wait && why.contains("disk_free_bytes_min") => {
                    tokio::time::sleep(FULL_DISK_PAUSE).await;
                }
                response => return response,
            }
        }
    }

    fn count(&mut self, response: &WriteResponse) -> anyhow::Result<()> {
        if let Some(refusal) = &response.refusal {
            bail!("{}", output::printable_lines(&refusal.message));
        }
        self.deleted += response.deleted;
        self.meter.show(format!("{} rows deleted", self.deleted));
        Ok(())
    }
}
