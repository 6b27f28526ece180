//! Builds the requests of the key-value machine, and reads its answers.
//!
//! These methods are here and not beside the messages, because the machine's component is compiled from those
//! files.

use std::time::Duration;

use crate::kv::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, KeyValue, PutRequest, RangeRequest,
    RangeResponse, Request, RequestOp, Response, ResponseHeader, TargetUnion, TxnRequest, TxnResponse,
};

impl PutRequest {
    /// Writes `value` to `key`.
    pub fn new(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> PutRequest {
        PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
    }

    /// Attaches the key to a lease.
    pub fn with_lease(self, lease: u64) -> PutRequest {
        PutRequest { lease: lease.cast_signed(), ..self }
    }

    /// Gives the key its own time to live, in whole milliseconds.
    pub fn with_ttl(self, ttl: Duration) -> PutRequest {
        PutRequest { ttl_ms: Some(u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)), ..self }
    }
}

impl Compare {
    /// Holds if the key does not exist.
    pub fn absent(key: impl Into<Vec<u8>>) -> Compare {
        Compare::new(key, CompareResult::Equal, TargetUnion::CreateRevision(0))
    }

    /// Holds if the key has this value.
    pub fn value_is(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> Compare {
        Compare::new(key, CompareResult::Equal, TargetUnion::Value(value.into()))
    }

    /// Holds if the key was last written at this revision.
    pub fn mod_revision_is(key: impl Into<Vec<u8>>, revision: i64) -> Compare {
        Compare::new(key, CompareResult::Equal, TargetUnion::ModRevision(revision))
    }

    /// Holds if the property of the key that `operand` names has this relation to the operand.
    pub fn new(key: impl Into<Vec<u8>>, relation: CompareResult, operand: TargetUnion) -> Compare {
        let target = match operand {
            TargetUnion::Version(_) => CompareTarget::Version,
            TargetUnion::CreateRevision(_) => CompareTarget::Create,
            TargetUnion::ModRevision(_) => CompareTarget::Mod,
            TargetUnion::Value(_) => CompareTarget::Value,
            TargetUnion::Lease(_) => CompareTarget::Lease,
        };
        let (result, target) = (relation.into(), target.into());
        Compare { result, target, key: key.into(), target_union: Some(operand), range_end: Vec::new() }
    }
}

impl RequestOp {
    /// Reads a key.
    pub fn get(key: impl Into<Vec<u8>>) -> RequestOp {
        let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
        RequestOp { request: Some(Request::RequestRange(range)) }
    }

    /// Writes a key. For a lease or a time to live, convert a [`PutRequest`] with `into`.
    pub fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) -> RequestOp {
        PutRequest::new(key, value).into()
    }

    /// Deletes a key.
    pub fn delete(key: impl Into<Vec<u8>>) -> RequestOp {
        let delete = DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() };
        RequestOp { request: Some(Request::RequestDeleteRange(delete)) }
    }
}

impl From<PutRequest> for RequestOp {
    fn from(put: PutRequest) -> RequestOp {
        RequestOp { request: Some(Request::RequestPut(put)) }
    }
}

impl TxnRequest {
    /// Begins a transaction with its conditions.
    pub fn when(conditions: impl IntoIterator<Item = Compare>) -> TxnRequest {
        TxnRequest { compare: conditions.into_iter().collect(), ..TxnRequest::default() }
    }

    /// Adds steps for the case that all conditions hold.
    pub fn then(mut self, steps: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
        self.success.extend(steps);
        self
    }

    /// Adds steps for the case that a condition does not hold.
    pub fn otherwise(mut self, steps: impl IntoIterator<Item = RequestOp>) -> TxnRequest {
        self.failure.extend(steps);
        self
    }
}

impl TxnResponse {
    /// The store's revision after the transaction.
    pub fn revision(&self) -> i64 {
        revision_of(self.header.as_ref())
    }

    /// The keys that its reading steps found, in the order of the steps, without nested transactions.
    pub fn found(&self) -> impl Iterator<Item = &KeyValue> {
        self.responses.iter().flat_map(|step| match &step.response {
            Some(Response::ResponseRange(range)) => range.kvs.as_slice(),
            _ => &[],
        })
    }
}

impl RangeResponse {
    /// The store's revision when the keys were read.
    pub fn revision(&self) -> i64 {
        revision_of(self.header.as_ref())
    }
}

/// Decodes a request as the machine does.
pub fn decode<M: prost::Message + Default>(bytes: &[u8]) -> Result<M, crate::kv::Refusal> {
    crate::kv::decode(bytes)
}

/// The revision in the header of an answer.
pub fn revision_of(header: Option<&ResponseHeader>) -> i64 {
    header.map(|header| header.revision).unwrap_or_default()
}

/// Returns the key and the end of a range: a single key with an empty end, or all keys with a prefix.
pub fn span(key: impl Into<Vec<u8>>, prefix: bool) -> (Vec<u8>, Vec<u8>) {
    let key = key.into();
    if !prefix {
        return (key, Vec::new());
    }
    let mut end = key.clone();
    while let Some(last) = end.pop() {
        if last < u8::MAX {
            end.push(last + 1);
            break;
        }
    }
    // Two empty values would be a missing key. In etcd, one zero byte is the first key, or no end.
    let or_zero = |bytes: Vec<u8>| if bytes.is_empty() { vec![0] } else { bytes };
    (or_zero(key), or_zero(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_first_key_without_it() {
        assert_eq!(span("ab", false), (b"ab".to_vec(), vec![]));
        assert_eq!(span("ab", true), (b"ab".to_vec(), b"ac".to_vec()));
        assert_eq!(span([b'a', 0xff], true), (vec![b'a', 0xff], b"b".to_vec()));
        assert_eq!(span([0xff, 0xff], true), (vec![0xff, 0xff], vec![0]));
        assert_eq!(span("", true), (vec![0], vec![0]));
    }
}
