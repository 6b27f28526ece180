//! `statehouse watch`: prints the events of a machine, one per line.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

use crate::json::bytes_json;
use crate::kv::messages::KeyValue;
use bytes::Bytes;
use clap::{ArgGroup, Args};
use prost::Message;
use serde_json::{Value, json};

use super::{Global, output};
use crate::client::Client;
use crate::id::Revision;
use crate::machine::event::EventKind;
use crate::messages::{KeySpan, Selection, WatchEvent, WatchEvents, WatchSpec, Watched};

/// The module whose values are decoded.
const KV: &str = "builtin:kv";

/// Print the events of a machine as they happen, or from an earlier revision that is still stored
#[derive(Debug, Args)]
#[command(group = ArgGroup::new("keys"))]
#[command(after_help = "Each line has the revision, `put` or `delete`, the key and the value. Without \
        --key, --prefix or --span, all keys are watched. If a node fails, the watch continues at another one \
        of the --endpoints, without losing an event.\n\n\
        Examples:\n  \
        statehouse watch kv\n  \
        statehouse watch kv --prefix user/ --from 2 --json\n  \
        statehouse watch kv --key colour --prev --limit 1\n  \
        statehouse watch notes --span a m --no-deletes")]
pub struct Watch {
    /// Name of the machine
    #[arg(value_name = "NAME")]
    machine: String,
    /// Watch only this key
    #[arg(long, group = "keys")]
    key: Option<OsString>,
    /// Watch only keys with this prefix
    #[arg(long, group = "keys")]
    prefix: Option<OsString>,
    /// Watch only keys from START up to, but not including, END
    #[arg(long, group = "keys", num_args = 2, value_names = ["START", "END"])]
    span: Option<Vec<OsString>>,
    /// Start at this revision instead of the next one
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    from: Option<u64>,
    /// When there are no events for a while, print the revision up to which the watch is complete
    #[arg(long)]
    progress: bool,
    /// Omit puts
    #[arg(long)]
    no_puts: bool,
    /// Omit deletions
    #[arg(long)]
    no_deletes: bool,
    /// Print the previous value too; only for machines that run builtin:kv
    #[arg(long)]
    prev: bool,
    /// Exit after this many events
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
}

impl Watch {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        let mut watch = client.watch(&self.machine, self.spec()?).await?;
        let kv = runs_kv(&client, &self.machine).await?;
        let is_typed =
            !kv && !global.json && super::typed::interface(&client, &self.machine, true).await.is_ok();
        let shown_as = Shape { kv, is_typed, json: global.json };
        let mut left = self.limit.unwrap_or(u64::MAX);
        while left > 0 {
            match watch.next().await? {
                Watched::Events(batch) => left -= shown_as.show(&batch, left)?,
                Watched::Progress(revision) => {
                    global.print(json!({ "progress": revision.0 }), format_args!("{revision}\tprogress"))?;
                }
            }
        }
        Ok(())
    }

    fn spec(&self) -> anyhow::Result<WatchSpec> {
        let bytes = |text: &OsString| Bytes::from(text.clone().into_vec());
        let span = match (&self.key, &self.prefix, self.span.as_deref()) {
            (Some(key), ..) => KeySpan::key(bytes(key))?,
            (_, Some(prefix), _) => KeySpan::prefix(bytes(prefix))?,
            (.., Some([start, end])) => KeySpan::range(bytes(start), Some(bytes(end)))?,
            _ => KeySpan::all(),
        };
        Ok(WatchSpec {
            selection: Selection::new(span, !self.no_puts, !self.no_deletes)?,
            from: self.from.map(Revision),
            progress: self.progress,
            previous: self.prev,
        })
    }
}

async fn runs_kv(client: &Client, machine: &str) -> anyhow::Result<bool> {
    let module = client.machine(machine).await?.module;
    Ok(client.module(module).await?.label == KV)
}

/// The format of the output.
struct Shape {
    /// Whether values are encoded `KeyValue`s.
    kv: bool,
    /// Whether values are JSON.
    is_typed: bool,
    json: bool,
}

impl Shape {
    /// Prints at most `limit` events of a revision, and returns how many it printed.
    fn show(&self, batch: &WatchEvents, limit: u64) -> anyhow::Result<u64> {
        let events = batch.events.iter().take(usize::try_from(limit).unwrap_or(usize::MAX));
        let mut shown = 0;
        for event in events {
            if self.json {
                output::json(&self.event_json(batch, event)?)?;
            } else {
                output::line(self.event_line(batch.revision, event)?)?;
            }
            shown += 1;
        }
        Ok(shown)
    }

    fn event_line(&self, revision: Revision, event: &WatchEvent) -> anyhow::Result<String> {
        let mut cells = vec![revision.to_string(), kind(event.kind).into(), output::printable(&event.key)];
        if event.kind == EventKind::Put {
            let printable = if self.is_typed { output::printable_json } else { output::printable };
            cells.push(printable(&self.value(&event.value)?));
        }
        if let Some(previous) = &event.previous {
            cells.push(format!("before: {}", output::printable(&self.value(previous)?)));
        }
        Ok(cells.join("\t"))
    }

    fn value(&self, value: &Bytes) -> anyhow::Result<Bytes> {
        match self.kv {
            true => Ok(KeyValue::decode(value.clone())?.value.into()),
            false => Ok(value.clone()),
        }
    }

    fn event_json(&self, batch: &WatchEvents, event: &WatchEvent) -> anyhow::Result<Value> {
        let mut value = json!({
            "revision": batch.revision.0,
            "index": batch.index.0,
            "time_ms": batch.time.0,
            "type": kind(event.kind),
            "key": bytes_json(&event.key),
        });
        if event.kind == EventKind::Put || !self.kv {
            self.add_value(&mut value, &event.value)?;
        }
        if let Some(previous) = &event.previous {
            let mut before = json!({});
            self.add_value(&mut before, previous)?;
            value["previous"] = before;
        }
        Ok(value)
    }

    fn add_value(&self, to: &mut Value, value: &Bytes) -> anyhow::Result<()> {
        if !self.kv {
            to["value"] = bytes_json(value);
            return Ok(());
        }
        let pair = KeyValue::decode(value.clone())?;
        to["value"] = bytes_json(&pair.value);
        to["create_revision"] = json!(pair.create_revision);
        to["mod_revision"] = json!(pair.mod_revision);
        to["version"] = json!(pair.version);
        to["lease"] = json!(pair.lease);
        Ok(())
    }
}

fn kind(kind: EventKind) -> &'static str {
    match kind {
        EventKind::Put => "put",
        EventKind::Delete => "delete",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{Index, LogTime};

    fn watch_events(kind: EventKind, value: &[u8], previous: Option<&[u8]>) -> WatchEvents {
        let (key, value) = (Bytes::from_static(b"a\tb"), Bytes::copy_from_slice(value));
        let previous = previous.map(Bytes::copy_from_slice);
        let events = vec![WatchEvent { kind, key, value, previous }];
        WatchEvents { revision: Revision(4), index: Index(9), time: LogTime(11), events }
    }

    #[test]
    fn events_of_any_machine_are_a_line_or_an_object() {
        let batch = watch_events(EventKind::Put, b"x\xff", None);
        let shape = Shape { kv: false, is_typed: false, json: false };
        assert_eq!(shape.event_line(batch.revision, &batch.events[0]).unwrap(), "4\tput\ta\\tb\tx\\xff");
        let due = json!({
            "revision": 4, "index": 9, "time_ms": 11, "type": "put", "key": "a\tb", "value": {"hex": "78ff"},
        });
        assert_eq!(shape.event_json(&batch, &batch.events[0]).unwrap(), due);
    }

    #[test]
    fn events_of_the_kv_machine_show_the_stored_value() {
        let pair = KeyValue { key: b"k".into(), value: b"new".into(), version: 2, ..KeyValue::default() };
        let before = KeyValue { value: b"old".into(), version: 1, ..pair.clone() };
        let batch = watch_events(EventKind::Put, &pair.encode_to_vec(), Some(&before.encode_to_vec()));
        let shape = Shape { kv: true, is_typed: false, json: false };
        let line = shape.event_line(batch.revision, &batch.events[0]).unwrap();
        assert_eq!(line, "4\tput\ta\\tb\tnew\tbefore: old");
        let shown = shape.event_json(&batch, &batch.events[0]).unwrap();
        assert_eq!((&shown["value"], &shown["version"]), (&json!("new"), &json!(2)));
        assert_eq!((&shown["previous"]["value"], &shown["previous"]["version"]), (&json!("old"), &json!(1)));
        let garbage = watch_events(EventKind::Put, b"\xff", None);
        assert!(shape.event_line(garbage.revision, &garbage.events[0]).is_err());
    }
}
