//! Changes to the records of applications. Part of the format of the log and the state.

use bytes::Bytes;
use prost::Message;

use super::access::row;
use super::keys;
use super::record::RefusalCode;
use super::store::{ChangeError, Store, refuse};
use crate::access::{ApplicationChange, ApplicationRecord, PartKind, check_name};
use crate::id::ClusterVersion;

/// The most bytes of one record or change, and of all records, which one response must hold.
pub const RECORD_BYTES_MAX: usize = 64 << 10;
pub const RECORDS_BYTES_MAX: usize = 2 << 20;

pub(super) fn change(store: &mut Store, change: ApplicationChange) -> Result<Bytes, ChangeError> {
    check_size(change.encoded_len())?;
    check(&change, store.version()?).or_else(|why| refuse(RefusalCode::Malformed, why))?;
    let ApplicationChange { name, project, add, remove } = change;
    let key = row(keys::APPLICATIONS, &name);
    let former: ApplicationRecord = store.record(&key)?.unwrap_or_default();
    let former_bytes = former.encoded_len();
    let mut parts = Vec::from_iter(former.parts.into_iter().filter(|part| !remove.contains(part)).chain(add));
    parts.sort_by(|a, b| (a.kind, &a.name).cmp(&(b.kind, &b.name)));
    parts.dedup();
    let record = if parts.is_empty() {
        ApplicationRecord::default()
    } else {
        ApplicationRecord { name, project, parts }
    };
    check_size(record.encoded_len())?;
    let all = store.all::<ApplicationRecord>(keys::APPLICATIONS)?;
    let bytes = all.iter().map(Message::encoded_len).sum::<usize>() + record.encoded_len() - former_bytes;
    if bytes > RECORDS_BYTES_MAX {
        let message = format!(
            "the records of applications would have {bytes} bytes, the limit is {RECORDS_BYTES_MAX}: remove \
             some with `statehouse application forget`"
        );
        return refuse(RefusalCode::TooMany, message);
    }
    store.put_unless_empty(key, &record)?;
    Ok(Bytes::new())
}

fn check(change: &ApplicationChange, version: ClusterVersion) -> Result<(), String> {
    check_name("record", &change.name)?;
    change.add.iter().try_for_each(|part| match PartKind::try_from(part.kind) {
        Ok(kind) if kind != PartKind::Routes || version >= ClusterVersion::ROUTES => {
            check_name("part", &part.name)
        }
        _ => Err(format!("there is no kind of part {}", part.kind)),
    })
}

fn check_size(bytes: usize) -> Result<(), ChangeError> {
    if bytes <= RECORD_BYTES_MAX {
        return Ok(());
    }
    let message =
        format!("the application's names have {bytes} bytes, the limit is {RECORD_BYTES_MAX}: split it");
    refuse(RefusalCode::TooMany, message)
}
