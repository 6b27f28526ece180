//! The machine itself: what inputs and queries do to the rows of its host.
//!
//! The host's program compiles these files too, to run the machine without an instance of the component. So
//! they must not use the rest of this crate, except `protocol` beside them.

mod counts;
mod deletions;
mod host;
mod past;
mod read;
mod rows;
mod txn;
mod upkeep;
mod wire;
mod write;

pub use counts::KeyCounts;
pub use host::{EventKind, Host, Input, Moment, Pair, Read, TooManyLeases, UnknownLease};

use self::read::Reader;
use self::rows::Meta;
use self::write::Writer;
use super::protocol::{self, Kind, Refusal, VALUE_BYTES_MAX, check, decode, messages};
use messages::{
    CompactionRequest, DeleteManyRequest, DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest,
};

/// Changes of keys in one input: the contract's limit on events.
pub const EVENTS_MAX: usize = 10_000;
/// The contract's limit on attachments changed in one input.
pub const LEASE_CHANGES_MAX: usize = 10_000;
/// The contract's limit on keys and values written in one input.
pub const WRITE_BYTES_MAX: usize = 16 << 20;
/// The contract's limit on an answer.
pub const ANSWER_BYTES_MAX: usize = 4 << 20;
/// The memory that sorting may take before the limit of a range has thinned it out.
const SORT_BYTES_MAX: usize = 32 << 20;

/// Changes the machine by one input.
///
/// # Errors
/// A refusal; the host then undoes what was written.
pub fn apply<H: Host>(host: &mut H, moment: Moment, input: Input<'_>) -> Result<Vec<u8>, Refusal> {
    let mut writer = Writer::new(host, i64::try_from(moment.revision).unwrap_or(i64::MAX), moment.time_ms);
    match input {
        Input::Created(configuration) => {
            if !configuration.is_empty() {
                return Err(Refusal::unknown_configuration());
            }
            let fresh = Meta { format: Meta::FORMAT, ..Meta::default() };
            writer.set_meta(&fresh)?;
            Ok(Vec::new())
        }
        Input::Command(bytes) => {
            let answer = command(&mut writer, bytes)?;
            upkeep::step(&mut writer)?;
            Ok(answer)
        }
        Input::LeaseEnded { lease, keys } => {
            upkeep::lease_ended(&mut writer, lease, keys)?;
            Ok(Vec::new())
        }
        Input::Upgraded => {
            let mut meta = Meta::read(writer.host)?;
            if meta.format > Meta::FORMAT {
                return Err(Refusal::newer_format(meta.format, Meta::FORMAT));
            }
            if meta.format < Meta::FORMAT {
                // Every row of an older format is one of this; a component of the older must not come back.
                meta.format = Meta::FORMAT;
                writer.set_meta(&meta)?;
            }
            Ok(Vec::new())
        }
    }
}

fn command<H: Host>(writer: &mut Writer<'_, H>, bytes: &[u8]) -> Result<Vec<u8>, Refusal> {
    let (kind, request) = Kind::split(bytes)?;
    match kind {
        Kind::Put => {
            let put: PutRequest = decode(request)?;
            check::put(&put)?;
            writer.put(&put)
        }
        Kind::DeleteRange => {
            let delete: DeleteRangeRequest = decode(request)?;
            check::delete(&delete)?;
            match decode::<DeleteManyRequest>(request) {
                Ok(many)
                    if many.is_unlimited
                        && !many.range_end.is_empty()
                        && Meta::read(writer.host)?.format >= deletions::SINCE_FORMAT =>
                {
                    deletions::begin(writer, many)
                }
                _ => writer.delete_range(&delete),
            }
        }
        Kind::Txn => {
            let transaction: TxnRequest = decode(request)?;
            check::txn(&transaction)?;
            txn::execute(writer, &transaction)
        }
        Kind::Compaction => upkeep::compact(writer, &decode::<CompactionRequest>(request)?),
        Kind::Range => range(&writer.reader(), request),
        Kind::Status => {
            upkeep::continue_compaction(writer)?;
            status(&writer.reader())
        }
    }
}

/// Answers from the machine's state.
///
/// # Errors
/// A refusal.
pub fn query<R: Read>(host: &R, moment: Moment, request: &[u8]) -> Result<Vec<u8>, Refusal> {
    let revision = i64::try_from(moment.revision).unwrap_or(i64::MAX);
    let reader = Reader { host, begin: revision, now: revision, time_ms: moment.time_ms };
    let (kind, request) = Kind::split(request)?;
    match kind {
        Kind::Range => range(&reader, request),
        Kind::Txn => {
            let transaction: TxnRequest = decode(request)?;
            check::txn(&transaction)?;
            txn::read_only(&reader, &transaction)
        }
        Kind::Status => status(&reader),
        Kind::Put | Kind::DeleteRange | Kind::Compaction => Err(Refusal::WRITE_IN_QUERY),
    }
}

fn range<R: Read>(reader: &Reader<'_, R>, request: &[u8]) -> Result<Vec<u8>, Refusal> {
    let range: RangeRequest = decode(request)?;
    check::range(&range)?;
    reader.range(&range)
}

fn status<R: Read>(reader: &Reader<'_, R>) -> Result<Vec<u8>, Refusal> {
    let meta = Meta::read(reader.host)?;
    let mut answer = Vec::new();
    wire::header(&mut answer, reader.now);
    wire::int_field(&mut answer, 2, meta.compact_revision());
    wire::bool_field(&mut answer, 3, meta.removing.is_some());
    wire::bool_field(&mut answer, 4, meta.has_rows_to_delete());
    Ok(answer)
}
