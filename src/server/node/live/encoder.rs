//! Encodes the large answers of streams. Equal answers share their encodings, from whichever run or node.
//!
//! Promises: the base of a patch is an answer that the same user has received, so a guessed hash reveals
//! nothing. The memory has a limit of its own; beyond it, answers are sent as they are.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use prometheus_client::metrics::gauge::Gauge;

use super::LiveServer;
use super::encodings::{AcceptedEncodings, AnswerSyntax, EncodedAnswer, LARGE_BYTES_MIN};
use crate::error::Error;
use crate::limit::{Limit, Permit};
use crate::memory::Share;
use crate::messages::live::{LiveAnswer, LiveUpdate};
use crate::node::work::{WorkAccount, WorkKind, WorkTurn};

/// The memory for answers and their encodings, as a multiple of `limits.watch_queue_bytes_max`.
const MEMORY_FACTOR: usize = 2;
/// An estimate of the memory around an answer or an encoding.
const OVERHEAD_BYTES: usize = 512;
/// The encodings that an answer keeps. Subscribers that have skipped answers need other patches.
const ENCODINGS_MAX: usize = 16;
/// Larger inputs are not encoded on the threads that serve connections.
const INLINE_BYTES_MAX: usize = 32 << 10;

/// An update, with the encoding of each answer that has one.
pub(crate) struct EncodedUpdate {
    pub update: LiveUpdate,
    pub encodings: Vec<Option<Arc<SharedEncoding>>>,
}

pub(crate) struct SharedEncoding {
    pub answer: EncodedAnswer,
    _memory: EncodingMemory,
}

struct EncodingMemory {
    bytes: i64,
    gauge: Gauge,
    _permit: Permit,
}

impl EncodingMemory {
    fn take(server: &LiveServer, bytes: usize) -> Option<EncodingMemory> {
        let (bytes, gauge) = (bytes + OVERHEAD_BYTES, server.context.metrics.live.encoded_bytes.clone());
        let bytes_max = Share::WatchQueues.scaled(server.sent.memory.max());
        let _permit = server.sent.memory.take_up_to(bytes, bytes_max as u64).ok()?;
        gauge.inc_by(bytes as i64);
        Some(EncodingMemory { bytes: bytes as i64, gauge, _permit })
    }
}

impl Drop for EncodingMemory {
    fn drop(&mut self) {
        self.gauge.dec_by(self.bytes);
    }
}

/// The hash of the base, and the form that the client needs.
type EncodingKey = (Option<String>, AcceptedEncodings, AnswerSyntax);
/// Any stream that waits for it drives it, so a stalled one delays no other.
type PendingEncoding = Shared<BoxFuture<'static, Option<Arc<SharedEncoding>>>>;

struct SentAnswer {
    hash: String,
    bytes: Bytes,
    /// The newest first.
    encodings: Mutex<Vec<(EncodingKey, PendingEncoding)>>,
    _memory: EncodingMemory,
}

/// Proves that a user has received an answer.
struct AnswerReceipt(Arc<SentAnswer>);

/// Finds values for as long as others hold them.
struct WeakTable<K, V>(HashMap<K, Weak<V>>);

impl<K: Eq + Hash, V> WeakTable<K, V> {
    fn get(&self, key: &K) -> Option<Arc<V>> {
        self.0.get(key)?.upgrade()
    }

    fn get_or_insert(&mut self, key: K, create: impl FnOnce() -> Option<V>) -> Option<Arc<V>> {
        if let Some(value) = self.get(&key) {
            return Some(value);
        }
        if self.0.len() == self.0.capacity() {
            self.0.retain(|_, value| value.strong_count() > 0);
            // Sweeps stay rare, also if this one has freed little.
            self.0.reserve(self.0.len());
        }
        let value = Arc::new(create()?);
        self.0.insert(key, Arc::downgrade(&value));
        Some(value)
    }
}

/// The large answers that the open streams of a node have sent last.
pub(super) struct SentAnswers {
    by_hash: Mutex<WeakTable<String, SentAnswer>>,
    /// By the hashes of the user and of the answer.
    receipts: Mutex<WeakTable<(blake3::Hash, String), AnswerReceipt>>,
    memory: Limit,
}

impl SentAnswers {
    pub fn new(watch_queue_bytes_max: usize) -> SentAnswers {
        SentAnswers {
            by_hash: Mutex::new(WeakTable(HashMap::new())),
            receipts: Mutex::new(WeakTable(HashMap::new())),
            memory: Limit::new(watch_queue_bytes_max.saturating_mul(MEMORY_FACTOR)),
        }
    }

    pub fn bytes(&self) -> usize {
        self.memory.used()
    }
}

/// Encodes the updates of one stream.
pub(crate) struct UpdateEncoder {
    server: Arc<LiveServer>,
    /// That of a stranger.
    account: Option<Arc<WorkAccount>>,
    user: blake3::Hash,
    accepted: AcceptedEncodings,
    /// For each call: its syntax, and the large answer that the client has.
    calls: Vec<(AnswerSyntax, Option<Arc<AnswerReceipt>>)>,
    /// The answers that the last update has replaced. The client's next request may have crossed that update.
    replaced: Vec<Arc<AnswerReceipt>>,
    has_begun: bool,
}

impl UpdateEncoder {
    pub(in crate::node) fn new(
        server: Arc<LiveServer>,
        account: Option<Arc<WorkAccount>>,
        user: &str,
        accepted: AcceptedEncodings,
    ) -> UpdateEncoder {
        let (user, calls, replaced) = (blake3::hash(user.as_bytes()), Vec::new(), Vec::new());
        UpdateEncoder { server, account, user, accepted, calls, replaced, has_begun: false }
    }

    /// Adds the stream's next call, with the hash of the answer that the client has.
    pub fn add_call(&mut self, syntax: AnswerSyntax, hash: &str) {
        self.calls.push((syntax, self.server.sent.receipts.lock().get(&(self.user, hash.to_owned()))));
    }

    /// Encodes an update, and waits until a stranger may send that many bytes.
    pub async fn encode(&mut self, update: LiveUpdate) -> Result<EncodedUpdate, Error> {
        self.replaced.clear();
        let (mut encodings, mut bytes) = (Vec::with_capacity(update.answers.len()), 0);
        for answer in &update.answers {
            let encoding = self.encode_answer(answer).await;
            bytes += encoding.as_ref().map_or_else(|| answer.size_bytes(), |it| it.answer.size_bytes());
            encodings.push(encoding);
        }
        if !std::mem::replace(&mut self.has_begun, true) {
            // The first message decides the headers of the response.
            self.accepted.gzip_stream &= encodings.iter().any(Option::is_some);
        }
        if let Some(account) = &self.account {
            account.wait_to_send(bytes).await?;
        }
        Ok(EncodedUpdate { update, encodings })
    }

    async fn encode_answer(&mut self, answer: &LiveAnswer) -> Option<Arc<SharedEncoding>> {
        let syntax = self.calls[answer.call].0;
        let base = self.calls[answer.call].1.take().filter(|_| self.accepted.patch);
        self.replaced.extend(base.clone());
        let Ok(Ok(bytes)) = &answer.outcome else { return None };
        let is_ready = syntax == AnswerSyntax::Binary && self.accepted == AcceptedEncodings::default();
        if bytes.len() < LARGE_BYTES_MIN || is_ready {
            return None;
        }
        let receipt = self.keep(&answer.hash, bytes)?;
        let encoding = self.encoding_of(&receipt.0, base.as_ref().map(|base| &*base.0), syntax).await?;
        self.calls[answer.call].1 = Some(receipt);
        Some(encoding)
    }

    fn keep(&self, hash: &str, bytes: &[u8]) -> Option<Arc<AnswerReceipt>> {
        let sent = &self.server.sent;
        let answer = sent.by_hash.lock().get_or_insert(hash.to_owned(), || {
            let _memory = EncodingMemory::take(&self.server, bytes.len())?;
            // A copy, because a relayed answer would keep its whole message.
            let bytes = Bytes::copy_from_slice(bytes);
            Some(SentAnswer { hash: hash.to_owned(), bytes, encodings: Mutex::default(), _memory })
        })?;
        sent.receipts.lock().get_or_insert((self.user, hash.to_owned()), || Some(AnswerReceipt(answer)))
    }

    fn encoding_of(
        &self,
        answer: &SentAnswer,
        base: Option<&SentAnswer>,
        syntax: AnswerSyntax,
    ) -> PendingEncoding {
        let key = (base.map(|base| base.hash.clone()), self.accepted, syntax);
        let mut encodings = answer.encodings.lock();
        if let Some((_, pending)) = encodings.iter().find(|(other, _)| *other == key) {
            return pending.clone();
        }
        let input_bytes = answer.bytes.len() + base.map_or(0, |base| base.bytes.len());
        let (server, accepted, bytes) = (self.server.clone(), self.accepted, answer.bytes.clone());
        let base = base.map(|base| (base.hash.clone(), base.bytes.clone()));
        let encode = move || {
            server.context.metrics.live.encodings.inc();
            let answer = EncodedAnswer::new(bytes, base, accepted, syntax)?;
            let _memory = EncodingMemory::take(&server, answer.size_bytes())?;
            Some(Arc::new(SharedEncoding { answer, _memory }))
        };
        let pending =
            run_encoding(self.account.clone(), WorkKind::Live, input_bytes, encode).boxed().shared();
        encodings.truncate(ENCODINGS_MAX - 1);
        encodings.insert(0, (key, pending.clone()));
        pending
    }
}

/// Runs an encoding on a thread that suits its size, and charges a stranger for it.
pub(in crate::node) async fn run_encoding<T: Send + 'static>(
    account: Option<Arc<WorkAccount>>,
    kind: WorkKind,
    input_bytes: usize,
    encode: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    let charged = move || WorkTurn::measure(account.map(WorkTurn::at_once).as_ref(), kind, encode);
    if input_bytes > INLINE_BYTES_MAX {
        return tokio::task::spawn_blocking(charged).await.ok()?;
    }
    // An update may have hundreds of answers.
    tokio::task::yield_now().await;
    charged()
}
