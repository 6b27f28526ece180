//! `statehouse machine export` and `import`: the map and the outbox of a stored machine as JSON lines. Both
//! use the steps of backups, so the machine's own code takes no part.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Read, Seek, Write};
use std::path::Path;

use anyhow::Context;
use bytes::{Bytes, BytesMut};
use prost::Message;
use serde_json::json;

use crate::backup::{BackupEndpoint, ExportStep, ImportStep, PIECE_BYTES, rows};
use crate::catalog::MachineRecord;
use crate::cli::input::export_lines::{ExportLines, HEADER_FIELD, trailer};
use crate::cli::input::json_lines::JsonLines;
use crate::cli::input::object::Found;
use crate::cli::users::lost_grants::RolesBefore;
use crate::cli::{Usage, output};
use crate::client::Client;
use crate::id::{ClusterVersion, Digest, Index, Revision};
use crate::json::bytes_json;
use crate::machine::batch::AppliedState;
use crate::machine::call::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use crate::machine::lease::LeaseCounts;
use crate::machine::outbox::{self, Entry};
use crate::machine::random::SEED_ROW;
use crate::machine::settings::{Setting, Settings};
use crate::machine::view::Table;
use crate::messages::World;
use crate::messages::backup::{Content, Piece, ReadMachine, RestoreMachine, SavedMachine};
use crate::time;

/// The field that marks the line of a timer, message or webhook. Its value is the encoded [`Entry`].
const ENTRY_FIELD: &str = "outbox";

/// Fails unless the state of the module's machines is a map that makes sense without their leases.
async fn check_module(client: &Client, module: Digest) -> anyhow::Result<()> {
    let module = client.module(module).await?;
    anyhow::ensure!(
        module.world == World::Stored,
        "a resident machine has no rows: use `statehouse backup --machine`"
    );
    anyhow::ensure!(
        module.label != "builtin:kv",
        "for builtin:kv, use `statehouse kv export` and `kv import`"
    );
    Ok(())
}

/// Prints a line that describes the machine, then one for each row and each entry of the outbox, all as of
/// one index, then the trailer.
pub async fn export(client: &Client, name: &str, has_trailer: bool) -> anyhow::Result<()> {
    let machine = client.machine(name).await?;
    check_module(client, machine.module).await?;
    let request = ReadMachine { group: machine.group.0, ..ReadMachine::default() };
    let opened = client.export(ExportStep::Machine(request)).await?;
    let (head, mut cursor) = (AppliedState::decode(&opened.head)?, opened.cursor.unwrap_or_default());
    anyhow::ensure!(!head.is_rolling_back, "the state of {name} is being rolled back: export it afterwards");
    let mut header = json!({
        "module": head.module.unwrap_or(machine.module).to_string(),
        "index": head.index.0,
        "revision": head.revision.0,
        "last_lease": head.leases.last,
        "replicas": machine.replicas_wanted,
        "input_fuel": machine.input_fuel,
        "memory_bytes_max": machine.memory_bytes_max,
    });
    if has_trailer {
        header[HEADER_FIELD] = json!("machine");
        if let Some(bytes) = head.settings.input_write_bytes {
            header["input_write_bytes"] = json!(bytes);
        }
    }
    let (mut out, mut received, mut exported) = (BufWriter::new(std::io::stdout()), BytesMut::new(), 0);
    writeln!(out, "{header}")?;
    loop {
        let data = client.export(ExportStep::Read(cursor)).await.context("the export is incomplete")?.data;
        if data.is_empty() {
            if has_trailer {
                writeln!(out, "{}", trailer(exported, head.revision.0))?;
            }
            return Ok(out.flush()?);
        }
        cursor.offset += data.len() as u64;
        received.extend_from_slice(&data);
        while let Some((table, key, value)) = rows::take(&mut received) {
            if table == Table::Store as u8 {
                writeln!(out, "{}", json!({ "key": bytes_json(&key), "value": bytes_json(&value) }))?;
                exported += 1;
            } else if table == Table::Leases as u8
                && let Some(entry) = outbox::entry_in(&key, value.clone().freeze())?
            {
                let line =
                    json!({ ENTRY_FIELD: bytes_json(&value), "kind": entry.kind_name(), "id": entry.id });
                writeln!(out, "{line}")?;
                exported += 1;
            }
        }
    }
}

/// Creates a machine from the lines of an export. Sends nothing unless all lines are valid.
pub async fn import(
    client: &Client,
    name: &str,
    file: &Path,
    other_module: Option<&str>,
    as_json: bool,
) -> anyhow::Result<()> {
    let shown = file.display().to_string();
    let lines = match &*shown {
        "-" => JsonLines::new(std::io::stdin(), "standard input"),
        _ => JsonLines::new(File::open(file).with_context(|| format!("cannot read {shown}"))?, &shown),
    };
    let mut lines = ExportLines::new(lines, "machine");
    let header = lines.header_with(header)?;
    let (mut module, mut head, record) =
        header.ok_or_else(|| Usage("the input is empty: give the output of `machine export`".into()))?;
    if let Some(other) = other_module {
        module = super::resolve(client, other).await?.parse().map_err(|_| {
            Usage(format!("--module {other} cannot take the rows of an export: give a file or a digest"))
        })?;
        head.module = Some(module);
    }
    check_module(client, module).await?;
    // An export has no seed. It goes with the rows, so that no interruption leaves the machine without one.
    let status = client.status().await?;
    crate::cli::status::check_served(&status)?;
    let version = status.cluster_version.max(ClusterVersion::OLDEST);
    let (mut spooled, state) = spool(&mut lines, version)?;
    lines.warn(as_json);
    let machine = SavedMachine {
        name: name.into(),
        group: 0,
        record: record.encode_to_vec().into(),
        head: head.encode().into(),
        state: Some(state),
    };
    let request = RestoreMachine { machine: Some(machine), keep_history: true };
    let roles = RolesBefore::read(client).await;
    let mut cursor = client.import(ImportStep::Machine(request)).await?.cursor.unwrap_or_default();
    loop {
        let mut data = Vec::new();
        let bytes = (&mut spooled).take(PIECE_BYTES as u64).read_to_end(&mut data)?;
        if bytes == 0 {
            let finished = client.import(ImportStep::Finish(cursor)).await;
            roles.lost_grants(client, &[name]).await.into_iter().for_each(output::notice);
            if finished?.outbox_paused && !as_json {
                output::notice(format_args!(
                    "the timers, messages and webhooks of {name} are paused, so that a copy repeats none: \
                     start them with `statehouse outbox resume {name}`"
                ));
            }
            return Ok(());
        }
        client.import(ImportStep::Write(Piece { cursor: Some(cursor), data: data.into() })).await?;
        cursor.offset += bytes as u64;
    }
}

fn header(line: Found) -> Result<(Digest, AppliedState, MachineRecord), Usage> {
    let fields = line.object(&[
        HEADER_FIELD,
        "module",
        "index",
        "revision",
        "last_lease",
        "replicas",
        "input_fuel",
        "input_write_bytes",
        "memory_bytes_max",
    ])?;
    let number = |name: &str, min: i64, max: i64| match fields.need(name)?.integer()? {
        number if (min..=max).contains(&number) => Ok(number.unsigned_abs()),
        _ => fields.need(name)?.expected(&format!("from {min} to {max}")),
    };
    let module = fields.need("module")?.text()?.parse::<Digest>().map_err(|why| Usage(why.to_string()))?;
    let revision = Revision(number("revision", 1, 1 << 62)?);
    let Setting { name, min, max, .. } = Setting::INPUT_WRITE_BYTES;
    let input_write_bytes = fields.get(name).map(|_| number(name, min as i64, max as i64));
    let head = AppliedState {
        settings: Settings { input_write_bytes: input_write_bytes.transpose()?, ..Settings::default() },
        module: Some(module),
        index: Index(number("index", 1, 1 << 62)?),
        revision,
        history_first: revision.next(),
        leases: LeaseCounts { last: number("last_lease", 0, 1 << 62)?, ..LeaseCounts::default() },
        ..AppliedState::default()
    };
    let record = MachineRecord {
        replicas_wanted: number("replicas", 1, crate::catalog::REPLICAS_MAX.into())? as u32,
        input_fuel: number("input_fuel", 1_000_000, 1_000_000_000_000)?,
        memory_bytes_max: number("memory_bytes_max", 1 << 20, 4 << 30)?,
        ..MachineRecord::default()
    };
    Ok((module, head, record))
}

/// Writes the rows to a temporary file, because a restore begins with their size and checksum.
fn spool(lines: &mut ExportLines, version: ClusterVersion) -> anyhow::Result<(File, Content)> {
    let mut out = BufWriter::new(tempfile::tempfile().context("cannot create a temporary file")?);
    let mut last = None;
    let mut entries = BTreeMap::new();
    while let Some(row) = lines.next_with(|_, line| match line.field(ENTRY_FIELD) {
        Some(encoded) => add_entry(&mut entries, &encoded).map(|()| None),
        None => row(line, last.as_ref()).map(Some),
    })? {
        let Some((key, value)) = row else { continue };
        rows::write(&mut out, Table::Store, &key, &value)
            .context("cannot write a temporary file in TMPDIR")?;
        last = Some(key);
    }
    let since_ms = time::Clock::start().now().wall_ms;
    let writes = outbox::rows_for(entries.into_values().collect(), since_ms, version)?;
    let mut of_host =
        BTreeMap::from_iter(writes.into_iter().filter_map(|write| Some((write.key, write.value?))));
    of_host.insert(SEED_ROW.to_vec(), Bytes::copy_from_slice(&time::secret()));
    for (key, value) in of_host {
        rows::write(&mut out, Table::Leases, &key, &value)?;
    }
    out.write_all(&[rows::END_OF_ROWS])?;
    let (mut file, mut sum) = (out.into_inner()?, blake3::Hasher::new());
    file.rewind()?;
    let checksum = Bytes::copy_from_slice(sum.update_reader(&file)?.finalize().as_bytes());
    file.rewind()?;
    Ok((file, Content { bytes: sum.count(), checksum, chunks: Vec::new() }))
}

fn add_entry(entries: &mut BTreeMap<u64, Entry>, encoded: &Found) -> Result<(), Usage> {
    match Entry::decode(&*encoded.bytes()?) {
        Ok(entry) if (1..1 << 62).contains(&entry.id) && !entries.contains_key(&entry.id) => {
            entries.insert(entry.id, entry);
            Ok(())
        }
        _ => encoded.expected("an entry of an outbox as `machine export` writes it, with an id of its own"),
    }
}

fn row(line: Found, last: Option<&Vec<u8>>) -> Result<(Vec<u8>, Vec<u8>), Usage> {
    let fields = line.object(&["key", "value"])?;
    let bytes = |name: &str, bytes_max: usize| match fields.need(name)?.bytes()? {
        bytes if bytes.len() <= bytes_max => Ok(bytes),
        bytes => Err(Usage(format!("the {name} has {} bytes; the limit is {bytes_max}", bytes.len()))),
    };
    let key = bytes("key", KEY_BYTES_MAX)?;
    if last >= Some(&key) {
        return Err(Usage(
            "the key is not greater than the one before: sort the rows by their keys' bytes".into(),
        ));
    }
    Ok((key, bytes("value", VALUE_BYTES_MAX)?))
}
