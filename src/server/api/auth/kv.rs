//! What requests to the key-value machine read and write. With a right on the whole machine, only the leases
//! that a request attaches keys to are checked.

use crate::access::{Keys, Right};
use crate::api::audit;
use crate::error::Error;
use crate::kv::messages::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, Request, RequestOp, TxnRequest,
};
use crate::kv::{self, Kind};
use crate::node::Node;
use prost::Message;

use super::{Caller, Refusal};

/// The keys that a request names, and the leases that it attaches keys to.
#[derive(Default)]
struct Needs<'a> {
    reads: Vec<Keys<'a>>,
    writes: Vec<Keys<'a>>,
    leases: Vec<u64>,
}

/// A request that names keys.
trait NamesKeys: Message + Default {
    /// Adds what it needs.
    fn add_to<'a>(&'a self, needs: &mut Needs<'a>);
}

impl NamesKeys for RangeRequest {
    fn add_to<'a>(&'a self, needs: &mut Needs<'a>) {
        needs.reads.push(Keys::named(&self.key, &self.range_end));
    }
}

impl NamesKeys for PutRequest {
    fn add_to<'a>(&'a self, needs: &mut Needs<'a>) {
        let key = Keys::named(&self.key, b"");
        needs.writes.push(key);
        if self.prev_kv {
            needs.reads.push(key);
        }
        if self.lease != 0 {
            needs.leases.push(self.lease as u64);
        }
    }
}

impl NamesKeys for DeleteRangeRequest {
    fn add_to<'a>(&'a self, needs: &mut Needs<'a>) {
        let keys = Keys::named(&self.key, &self.range_end);
        needs.writes.push(keys);
        if self.prev_kv {
            needs.reads.push(keys);
        }
    }
}

impl NamesKeys for TxnRequest {
    /// Both branches count, and those of nested transactions: the user chooses which is taken.
    fn add_to<'a>(&'a self, needs: &mut Needs<'a>) {
        let compared = |compare: &'a Compare| Keys::named(&compare.key, &compare.range_end);
        needs.reads.extend(self.compare.iter().map(compared));
        for RequestOp { request } in self.success.iter().chain(&self.failure) {
            match request {
                Some(Request::RequestRange(range)) => range.add_to(needs),
                Some(Request::RequestPut(put)) => put.add_to(needs),
                Some(Request::RequestDeleteRange(delete)) => delete.add_to(needs),
                Some(Request::RequestTxn(txn)) => txn.add_to(needs),
                None => {}
            }
        }
    }
}

/// Returns what a request needs.
fn needs_of<M: NamesKeys>(message: &M) -> Needs<'_> {
    let mut needs = Needs::default();
    message.add_to(&mut needs);
    needs
}

/// The leases that a request attaches keys to. A malformed request has none: the machine refuses it.
fn leases_of(kind: Kind, request: &[u8]) -> Vec<u64> {
    let leases = match kind {
        Kind::Put => PutRequest::decode(request).map(|put| needs_of(&put).leases),
        Kind::Txn => TxnRequest::decode(request).map(|txn| needs_of(&txn).leases),
        Kind::Range | Kind::DeleteRange | Kind::Status | Kind::Compaction => return Vec::new(),
    };
    leases.unwrap_or_default()
}

/// Notes the keys of a request for the audit log, if it has them.
fn note_keys(kind: Kind, request: &[u8]) {
    fn of<M: NamesKeys>(request: &[u8]) {
        // The machine refuses a malformed request.
        if let Ok(message) = M::decode(request) {
            let Needs { writes, reads, .. } = needs_of(&message);
            audit::note_keys(writes.into_iter().chain(reads));
        }
    }
    match kind {
        _ if !audit::wants_keys() => {}
        Kind::Range => of::<RangeRequest>(request),
        Kind::Put => of::<PutRequest>(request),
        Kind::DeleteRange => of::<DeleteRangeRequest>(request),
        Kind::Txn => of::<TxnRequest>(request),
        Kind::Status | Kind::Compaction => {}
    }
}

impl Caller {
    /// Checks that the user may send a command to a machine.
    pub async fn check_command(&self, node: &Node, machine: &str, command: &[u8]) -> Result<(), Error> {
        self.check_whole_or_parts(node, Right::Command, machine, command).await
    }

    /// Checks that the user may send a query to a machine.
    pub async fn check_query(&self, node: &Node, machine: &str, query: &[u8]) -> Result<(), Error> {
        self.check_whole_or_parts(node, Right::Query, machine, query).await
    }

    /// Checks for a right on the whole machine, or on every key that a request to `builtin:kv` names.
    async fn check_whole_or_parts(
        &self,
        node: &Node,
        right: Right,
        machine: &str,
        request: &[u8],
    ) -> Result<(), Error> {
        if audit::wants_keys()
            && node.is_kv(machine)
            && let Ok((kind, request)) = Kind::split(request)
        {
            note_keys(kind, request);
        }
        match self.check(node, right, machine) {
            Err(Refusal::Denied(why)) if node.is_kv(machine) => match Kind::split(request) {
                Ok((kind, request)) => Box::pin(self.check_parts(node, machine, kind, request)).await,
                Err(_) => Err(Error::Denied(why)),
            },
            Ok(())
                if right == Right::Command
                    && !self.has(node, Right::Lease, machine)
                    && node.is_kv(machine) =>
            {
                let Ok((kind, request)) = Kind::split(request) else { return Ok(()) };
                self.check_attachments(node, machine, leases_of(kind, request)).await
            }
            decided => Ok(decided?),
        }
    }

    /// Checks that the user may send a request to a machine of `builtin:kv`, as a command or as a query.
    pub async fn check_request(
        &self,
        node: &Node,
        machine: &str,
        kind: Kind,
        request: &[u8],
    ) -> Result<(), Error> {
        note_keys(kind, request);
        if self.check(node, Right::Command, machine).is_ok() {
            return match self.has(node, Right::Lease, machine) {
                true => Ok(()),
                false => self.check_attachments(node, machine, leases_of(kind, request)).await,
            };
        }
        Box::pin(self.check_parts(node, machine, kind, request)).await
    }

    /// Checks every key that a request names. Callers box it, so that the futures of all requests stay small.
    async fn check_parts(&self, node: &Node, machine: &str, kind: Kind, request: &[u8]) -> Result<(), Error> {
        // A request without keys tells the revision.
        self.check_seen(node, machine)?;
        let leases = match kind {
            Kind::Status => return Ok(()),
            // It removes the history of all keys.
            Kind::Compaction => return Ok(self.check(node, Right::Command, machine)?),
            Kind::Range => self.check_message::<RangeRequest>(node, machine, request)?,
            Kind::Put => self.check_message::<PutRequest>(node, machine, request)?,
            Kind::DeleteRange => self.check_message::<DeleteRangeRequest>(node, machine, request)?,
            Kind::Txn => self.check_message::<TxnRequest>(node, machine, request)?,
        };
        self.check_attachments(node, machine, leases).await
    }

    /// Checks that the user may attach keys to these leases.
    async fn check_attachments(&self, node: &Node, machine: &str, leases: Vec<u64>) -> Result<(), Error> {
        for lease in leases {
            // As in etcd, attaching a key needs the right to revoke the lease.
            Box::pin(self.check_lease(node, Right::Write, machine, lease)).await?;
        }
        Ok(())
    }

    /// Checks the keys of a decoded request, and returns the leases that it attaches keys to.
    fn check_message<M: NamesKeys>(
        &self,
        node: &Node,
        machine: &str,
        request: &[u8],
    ) -> Result<Vec<u64>, Error> {
        let message = M::decode(request).map_err(|why| {
            let refusal = kv::Refusal::malformed(why);
            Error::Invalid(refusal.message.into_owned())
        })?;
        let Needs { reads, writes, leases } = needs_of(&message);
        self.check_keys(node, Right::Write, machine, writes)?;
        self.check_keys(node, Right::Read, machine, reads)?;
        Ok(leases)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn step(request: Request) -> RequestOp {
        RequestOp { request: Some(request) }
    }

    /// Where etcd overlooked rights: CVE-2026-33343 and what followed it.
    #[test]
    fn nested_transactions_need_the_rights_of_their_steps() {
        let put = PutRequest { key: b"put".into(), prev_kv: true, lease: 7, ..PutRequest::default() };
        let delete = DeleteRangeRequest { key: b"d".into(), range_end: b"e".into(), prev_kv: true };
        let compare = Compare { key: b"compared".into(), ..Compare::default() };
        let inner = TxnRequest {
            compare: vec![compare],
            failure: vec![step(Request::RequestPut(put)), step(Request::RequestDeleteRange(delete))],
            ..TxnRequest::default()
        };
        let range = RangeRequest { key: b"read".into(), ..RangeRequest::default() };
        let outer = TxnRequest {
            success: vec![step(Request::RequestTxn(inner)), step(Request::RequestRange(range))],
            ..TxnRequest::default()
        };
        let needs = needs_of(&outer);
        let (put, deleted) = (Keys::named(b"put", b""), Keys::named(b"d", b"e"));
        assert_eq!(needs.writes, [put, deleted]);
        let [compared, read] = [&b"compared"[..], b"read"].map(|key| Keys::named(key, b""));
        assert_eq!(needs.reads, [compared, put, deleted, read]);
        assert_eq!(needs.leases, [7]);
    }
}
