//! Watches of a key-value machine, with decoded events.

use std::fmt;

use bytes::Bytes;
use prost::Message;

use super::Kv;
use crate::client::ClientWatch;
use crate::error::Error;
use crate::id::Revision;
use crate::kv::messages::{Event, EventType, KeyValue};
use crate::machine::event::EventKind;
use crate::messages::{KeySpan, WatchEvent, WatchSpec, Watched};

/// A watch of a key-value machine. When its node fails, it resumes at another one: no event is lost or
/// repeated.
///
/// ```no_run
/// # use statehouse_internal_client as statehouse;
/// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
/// use statehouse::KeySpan;
///
/// // The present keys, and then every change to them.
/// let present = kv.get_prefix("service/").await?;
/// let mut watch = kv.watch_after(KeySpan::prefix("service/")?, present.revision()).await?;
/// loop {
///     for event in watch.next().await? {
///         println!("{:?} {:?}", event.r#type(), event.kv);
///     }
/// }
/// # }
/// ```
pub struct KvWatch {
    kv: Kv,
    watch: ClientWatch,
}

impl Kv {
    /// Watches keys from now on.
    ///
    /// ```no_run
    /// # use statehouse_internal_client as statehouse;
    /// # async fn example(kv: statehouse::Kv) -> Result<(), statehouse::Error> {
    /// let mut watch = kv.watch(statehouse::KeySpan::key("colour")?).await?;
    /// println!("the next change: {:?}", watch.next().await?);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`Client::watch`](crate::Client::watch).
    pub async fn watch(&self, span: KeySpan) -> Result<KvWatch, Error> {
        self.watch_with(WatchSpec::of(span)).await
    }

    /// Watches the changes to keys after a revision, such as that of a read.
    ///
    /// # Errors
    /// `Invalid` for a negative revision, and those of [`Client::watch`](crate::Client::watch).
    pub async fn watch_after(&self, span: KeySpan, revision: i64) -> Result<KvWatch, Error> {
        let negative = |_| Error::Invalid(format!("cannot watch after revision {revision}: use 0 or more"));
        let from = Revision(u64::try_from(revision).map_err(negative)?).next();
        self.watch_with(WatchSpec { from: Some(from), ..WatchSpec::of(span) }).await
    }

    /// Watches keys with all options: previous values, only puts or only deletes, progress marks.
    ///
    /// # Errors
    /// Those of [`Client::watch`](crate::Client::watch).
    pub async fn watch_with(&self, spec: WatchSpec) -> Result<KvWatch, Error> {
        Ok(KvWatch { kv: self.clone(), watch: self.client.watch(&self.machine, spec).await? })
    }
}

impl KvWatch {
    /// Waits for the events of the next revision that has any. The list is empty only for a progress mark, if
    /// those were requested. May be dropped while it waits, without loss.
    ///
    /// # Errors
    /// Those of [`ClientWatch::next`].
    pub async fn next(&mut self) -> Result<Vec<Event>, Error> {
        match self.watch.next().await? {
            Watched::Events(events) => events.events.into_iter().map(|event| self.decode(event)).collect(),
            Watched::Progress(_) => Ok(Vec::new()),
        }
    }

    /// The revision up to which all events were returned. A restarted program continues from it with
    /// [`Kv::watch_after`].
    pub fn revision(&self) -> i64 {
        self.watch.next_revision().0.saturating_sub(1).cast_signed()
    }

    fn decode(&self, event: WatchEvent) -> Result<Event, Error> {
        let pair = |row: Bytes| KeyValue::decode(row).map_err(|why| Error::Invalid(self.kv.undecodable(why)));
        let kind = match event.kind {
            EventKind::Put => EventType::Put,
            EventKind::Delete => EventType::Delete,
        };
        let (kv, prev_kv) = (Some(pair(event.value)?), event.previous.map(pair).transpose()?);
        Ok(Event { r#type: kind.into(), kv, prev_kv })
    }
}

impl fmt::Debug for KvWatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (machine, revision) = (&self.kv.machine, &self.revision());
        f.debug_struct("KvWatch").field("machine", machine).field("revision", revision).finish()
    }
}
