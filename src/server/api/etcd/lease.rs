//! etcd's service `Lease`, in seconds where the machine counts milliseconds. Deadlines are in the log's time.

use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt};
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::context::{EtcdContext, EtcdServices, revision_of};
use super::methods::Form;
use super::status;
use crate::access::Right;
use crate::api::GrpcResult;
use crate::api::audit::StreamEntries;
use crate::api::auth::Caller;
use crate::error::Error;
use crate::machine::lease::TTL_MS_MAX;
use crate::messages::LeaseInfo;
use crate::node::leases::recent_renewals::cache_ttl_ms;
use crate::proto::etcd::etcdserverpb::lease_server::Lease;
use crate::proto::etcd::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};

/// Shortest time to live that etcd grants, with its default election timeout.
const TTL_S_MIN: i64 = 2;
/// Longest time to live that etcd accepts.
const TTL_S_MAX: i64 = 9_000_000_000;
/// Remaining time that etcd reports for a lease that does not exist.
const NO_TTL: i64 = -1;
/// Maximum number of renewals on a stream that are sent as one operation.
const RENEWALS_MAX: usize = 1_000;

/// Converts a time to live to milliseconds, and adds a little: soon after a renewal, the node answers another
/// one with the remaining time, which must still be all the seconds.
pub fn lifetime_ms(seconds: u64) -> u64 {
    let ms = seconds * 1_000;
    // Twice, because `moment_ms` grows with the time to live.
    TTL_MS_MAX.min(ms + 2 * cache_ttl_ms(ms))
}

#[tonic::async_trait]
impl Lease for EtcdServices {
    type LeaseKeepAliveStream = BoxStream<LeaseKeepAliveResponse>;

    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> GrpcResult<LeaseGrantResponse> {
        let caller = Caller::of(request.extensions());
        let LeaseGrantRequest { ttl, id } = request.into_inner();
        caller.check_grant(self.0.node(), &self.0.machine).map_err(|refusal| status::of_refusal(&refusal))?;
        if ttl > TTL_S_MAX {
            return Err(status::TTL_TOO_LARGE.into());
        }
        let ttl = ttl.clamp(TTL_S_MIN, (TTL_MS_MAX / 1_000) as i64);
        let node = caller.through(self.0.node());
        // An id is the same 64 bits on both sides.
        let granted = node.grant_lease_at(&self.0.machine, lifetime_ms(ttl as u64), id as u64).await;
        let (id, revision) = granted.map_err(|why| match why {
            Error::AlreadyExists(_) => status::LEASE_EXISTS.into(),
            why => self.0.unchanged(&why),
        })?;
        let header = Some(self.0.header_at(revision_of(revision)));
        Ok(Response::new(LeaseGrantResponse { header, id: id as i64, ttl, error: String::new() }))
    }

    async fn lease_revoke(&self, request: Request<LeaseRevokeRequest>) -> GrpcResult<LeaseRevokeResponse> {
        let caller = Caller::of(request.extensions());
        let id = request.into_inner().id as u64;
        caller.check_revoke(self.0.node(), &self.0.machine, id).await.map_err(|why| match why {
            Error::NotFound(_) => status::LEASE_NOT_FOUND.into(),
            why => status::of(&why),
        })?;
        let revoked = self.0.node().revoke_lease_at(&self.0.machine, id).await;
        let revision = revoked.map_err(|why| match why {
            Error::NotFound(_) => status::LEASE_NOT_FOUND.into(),
            why => self.0.unchanged(&why),
        })?;
        Ok(Response::new(LeaseRevokeResponse { header: Some(self.0.header_at(revision_of(revision))) }))
    }

    async fn lease_keep_alive(
        &self,
        requests: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> GrpcResult<Self::LeaseKeepAliveStream> {
        let etcd = self.0.called_by(requests.extensions());
        // Renewals that arrived while others were in flight are sent together.
        let arrived = requests.into_inner().ready_chunks(RENEWALS_MAX);
        let entries = StreamEntries::of_call();
        let answers = arrived.then(move |arrived| {
            let etcd = etcd.clone();
            let renewing = async move { etcd.renew(arrived).await };
            entries.follow(renewing, |answers| code_of_renewals(answers)).map(stream::iter)
        });
        Ok(Response::new(Box::pin(answers.flatten())))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> GrpcResult<LeaseTimeToLiveResponse> {
        let caller = Caller::of(request.extensions());
        let LeaseTimeToLiveRequest { id, keys } = request.into_inner();
        let (node, machine) = (self.0.node(), &self.0.machine);
        let checked = match keys {
            true => caller.check_lease(node, Right::Read, machine, id as u64).await,
            false => caller.check_seen(node, machine).map_err(Error::from),
        };
        checked.map_err(|why| status::of(&why))?;
        let found = match keys {
            true => node.lease_with_all_keys(machine, id as u64).await,
            false => node.lease(machine, id as u64).await,
        };
        let header = self.0.header().await?;
        let answer = match found {
            Ok(lease) => LeaseTimeToLiveResponse {
                header,
                id,
                ttl: (lease.remaining_ms / 1_000) as i64,
                granted_ttl: (lease.ttl_ms / 1_000) as i64,
                keys: if keys { lease.keys } else { Vec::new() },
            },
            Err(Error::NotFound(_)) => {
                LeaseTimeToLiveResponse { header, id, ttl: NO_TTL, ..LeaseTimeToLiveResponse::default() }
            }
            Err(why) => return Err(self.0.leader_error(&why)),
        };
        Ok(Response::new(answer))
    }

    async fn lease_leases(&self, request: Request<LeaseLeasesRequest>) -> GrpcResult<LeaseLeasesResponse> {
        Caller::of(request.extensions())
            .check_all_leases(self.0.node(), &self.0.machine)
            .map_err(|refusal| status::of_refusal(&refusal))?;
        let leases = self.0.all_leases().await?;
        let leases = leases.iter().map(|lease| LeaseStatus { id: lease.id as i64 }).collect();
        Ok(Response::new(LeaseLeasesResponse { header: self.0.header().await?, leases }))
    }
}

fn code_of_renewals<T>(answers: &[Result<T, Status>]) -> Code {
    answers.iter().find_map(|answer| answer.as_ref().err()).map_or(Code::Ok, Status::code)
}

impl EtcdContext {
    /// All leases of the machine, by id.
    pub(super) async fn all_leases(&self) -> Result<Vec<LeaseInfo>, Status> {
        let mut leases: Vec<LeaseInfo> = Vec::new();
        loop {
            let after = leases.last().map_or(0, |lease| lease.id);
            let page = self.node().leases(&self.machine, after, 0).await;
            let page = page.map_err(|why| self.read_error(&why))?;
            leases.extend(page.leases);
            if !page.more {
                return Ok(leases);
            }
        }
    }

    /// Renews leases, and answers the requests in order.
    async fn renew(
        &self,
        requests: Vec<Result<LeaseKeepAliveRequest, Status>>,
    ) -> Vec<Result<LeaseKeepAliveResponse, Status>> {
        let leases: Vec<u64> = requests.iter().flatten().map(|request| request.id as u64).collect();
        let checked = self.caller.check_leases(self.node(), Right::Write, &self.machine, &leases).await;
        if let Err(why) = checked {
            return vec![Err(status::of(&why))];
        }
        // Read before renewing: a client that sees a lease renewed must not see a revision at which it is
        // gone.
        let header = match self.header().await {
            Ok(header) => header,
            Err(why) => return vec![Err(why)],
        };
        let mut lives = match self.node().renew_leases(&self.machine, &leases).await {
            Ok(lives) => lives.into_iter(),
            Err(why) => return vec![Err(self.leader_error(&why))],
        };
        let mut answer = |request: LeaseKeepAliveRequest| LeaseKeepAliveResponse {
            header,
            id: request.id,
            ttl: (lives.next().unwrap_or_default() / 1_000) as i64,
        };
        let unread = |why| Form::Stream.to_etcd_status(why);
        requests.into_iter().map(|request| request.map(&mut answer).map_err(unread)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_has_its_full_ttl_just_after_a_renewal() {
        for seconds in (2..200).chain([100_000, 1_000_000_000]) {
            let ms = lifetime_ms(seconds);
            let left_ms = ms - cache_ttl_ms(ms);
            assert!((seconds * 1_000..seconds * 1_000 + 1_000).contains(&left_ms), "{seconds}: {left_ms}");
            assert_eq!(ms / 1_000, seconds);
        }
    }
}
