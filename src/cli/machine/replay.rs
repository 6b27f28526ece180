//! `statehouse machine replay`: writes recent inputs of a machine to a file, with the rows that they need.

use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::Args;
use indicatif::HumanBytes;
use serde_json::json;
use tempfile::NamedTempFile;

use crate::cli::{Global, Usage, machine};
use crate::client::Client;
use crate::proto::v1::{RecordReplayRequest, RecordReplayResponse};
use crate::toolchain::terminal::progress::Progress;

const HELP: &str = "\
`statehouse module run MODULE --replay FILE` plays the file without a cluster, and so do the tests of the \
guest libraries. The file has the machine's data: only its owner can read it. Its limit is 16 MiB.

Without --from, the range begins after the last change of the module, and has at most 1,000 batches. A range \
may begin with an upgrade, but cannot contain a later one.

Examples:
  statehouse machine replay bank --crash --output crash.jsonl
  statehouse machine replay bank --from 4100 --to 4200 --module bank2.component.wasm";

/// Write recent inputs of a machine to a file, with the rows that they need
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ReplayCommand {
    /// Name of the machine
    name: String,
    /// The first index of the log
    #[arg(long, value_name = "INDEX", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// The last index of the log [default: its end]
    #[arg(long, value_name = "INDEX", value_parser = clap::value_parser!(u64).range(1..))]
    to: Option<u64>,
    /// Take the batch of the last input that crashed
    #[arg(long, conflicts_with_all = ["from", "to"])]
    crash: bool,
    /// Also include the rows that this module reads: its digest, a file to push first, or `builtin:kv`
    #[arg(long, value_name = "DIGEST|FILE|builtin:kv")]
    module: Option<String>,
    /// Include all rows of the machine, so that any module can play the file
    #[arg(long)]
    all_rows: bool,
    /// The file to write or replace, or - for standard output [default: NAME-FROM-TO.replay.jsonl]
    #[arg(long, short, value_name = "FILE|-")]
    output: Option<PathBuf>,
}

impl ReplayCommand {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let ReplayCommand { name, from, to, crash, module, all_rows, output: path } = self;
        let is_piped = path.as_deref() == Some(Path::new("-"));
        let unfinished = if is_piped { None } else { Some(begin_file(path.as_deref())?) };
        let module = match module {
            Some(module) => machine::resolve(client, &module).await?,
            None => String::new(),
        };
        let progress = Progress::start("recording the replay");
        let request = RecordReplayRequest { machine: name.clone(), from, to, crash, module, all_rows };
        let replay = client.record_replay(request).await?;
        drop(progress);
        let Some(unfinished) = unfinished else {
            return Ok(std::io::stdout().lock().write_all(&replay.file)?);
        };
        let path =
            path.unwrap_or_else(|| format!("{name}-{}-{}.replay.jsonl", replay.from, replay.to).into());
        finish_file(unfinished, &replay.file, &path)
            .with_context(|| format!("cannot write {}", path.display()))?;
        report(global, &path, &replay)
    }
}

/// Creates a temporary file beside `path` that only its owner can read.
fn begin_file(path: Option<&Path>) -> anyhow::Result<NamedTempFile> {
    // Renaming would replace a device or a pipe, such as /dev/stdout, instead of writing to it.
    if let Some(path) = path.filter(|path| path.exists() && !path.is_file()) {
        let text =
            format!("--output {} is not a regular file: name one, or - for standard output", path.display());
        return Err(Usage(text).into());
    }
    let folder = path.and_then(Path::parent).filter(|folder| !folder.as_os_str().is_empty());
    let folder = folder.unwrap_or(Path::new("."));
    NamedTempFile::new_in(folder).with_context(|| format!("cannot write a file in {}", folder.display()))
}

fn finish_file(mut file: NamedTempFile, bytes: &[u8], path: &Path) -> std::io::Result<()> {
    file.write_all(bytes)?;
    file.as_file().sync_all()?;
    // Replaces the target of a symbolic link, not the link.
    let target = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    file.persist(&target)?;
    std::fs::File::open(target.parent().unwrap_or(&target))?.sync_all()
}

fn report(global: &Global, path: &Path, replay: &RecordReplayResponse) -> anyhow::Result<()> {
    let RecordReplayResponse { file, from, to, inputs, crashes, rows } = replay;
    let path = path.display().to_string();
    let result = json!({
        "file": path, "bytes": file.len(), "from": from, "to": to,
        "inputs": inputs, "crashes": crashes, "rows": rows,
    });
    let (range, size) = (range_text(*from, *to), HumanBytes(file.len() as u64));
    let (inputs, rows) = (counted(*inputs, "input"), counted(*rows, "row"));
    global.print(result, format_args!("wrote {path}: {range}, {inputs} ({crashes} crashed), {rows}, {size}"))
}

pub(in crate::cli) fn range_text(from: u64, to: u64) -> String {
    if from == to { format!("index {from}") } else { format!("index {from} to {to}") }
}

/// A number with its noun, in the plural if necessary.
pub(in crate::cli) fn counted(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}
