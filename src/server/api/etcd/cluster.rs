//! etcd's service `Cluster`: lists, removes and promotes members, which are the cluster's nodes. Members
//! cannot be added or moved here: a node joins by itself, with its own address.

use tonic::{Request, Response, Status};

use super::context::{EtcdContext, EtcdServices};
use super::status;
use crate::api::{GrpcResult, audit};
use crate::config::is_unspecified;
use crate::id::NodeId;
use crate::messages::MemberInfo;
use crate::proto::etcd::etcdserverpb as pb;
use crate::proto::etcd::etcdserverpb::cluster_server::Cluster;

#[tonic::async_trait]
impl Cluster for EtcdServices {
    async fn member_add(&self, request: Request<pb::MemberAddRequest>) -> GrpcResult<pb::MemberAddResponse> {
        let urls = &request.get_ref().peer_ur_ls;
        if urls.is_empty() || !urls.iter().all(|url| is_peer_url(url)) {
            return Err(status::MEMBER_BAD_URLS.into());
        }
        Err(Status::unimplemented(status::ours(
            "a node becomes a member by itself: start it with `statehouse serve --join ADDRESS`",
        )))
    }

    async fn member_remove(
        &self,
        request: Request<pb::MemberRemoveRequest>,
    ) -> GrpcResult<pb::MemberRemoveResponse> {
        let member = self.0.member(request.get_ref().id)?;
        let removed = self.0.node().remove_member(&member.node.to_string()).await;
        removed.map_err(|why| self.0.unchanged(&why))?;
        let mut members = self.0.members();
        // The node leaves only after its replicas have moved to other nodes.
        members.retain(|other| other.id != member.node.0);
        Ok(Response::new(pb::MemberRemoveResponse { header: self.0.header().await?, members }))
    }

    async fn member_update(
        &self,
        request: Request<pb::MemberUpdateRequest>,
    ) -> GrpcResult<pb::MemberUpdateResponse> {
        self.0.member(request.get_ref().id)?;
        Err(Status::unimplemented(status::ours(
            "a node says itself where it is: start it again with its new address",
        )))
    }

    async fn member_list(
        &self,
        request: Request<pb::MemberListRequest>,
    ) -> GrpcResult<pb::MemberListResponse> {
        let members = match request.get_ref().linearizable {
            true => self.0.node().members_confirmed().await.map_err(|why| self.0.read_error(&why))?,
            false => self.0.node().members(),
        };
        let members = members.into_iter().map(as_etcd_has_it).collect();
        Ok(Response::new(pb::MemberListResponse { header: self.0.header().await?, members }))
    }

    async fn member_promote(
        &self,
        request: Request<pb::MemberPromoteRequest>,
    ) -> GrpcResult<pb::MemberPromoteResponse> {
        let member = self.0.member(request.get_ref().id)?;
        if member.voter {
            return Err(status::MEMBER_NOT_LEARNER.into());
        }
        let promoted = self.0.node().promote_member(&member.node.to_string()).await;
        promoted.map_err(|why| self.0.unchanged(&why))?;
        let header = self.0.header().await?;
        Ok(Response::new(pb::MemberPromoteResponse { header, members: self.0.members() }))
    }
}

impl EtcdContext {
    fn members(&self) -> Vec<pb::Member> {
        self.node().members().into_iter().map(as_etcd_has_it).collect()
    }

    fn member(&self, id: u64) -> Result<MemberInfo, Status> {
        let found = self.node().members().into_iter().find(|member| member.node == NodeId(id));
        let found = found.ok_or(status::MEMBER_NOT_FOUND)?;
        audit::note_details(format_args!("the node {:?}", found.name));
        Ok(found)
    }
}

/// Whether etcd would accept this as the URL of a member: a socket's path, or a host and a port without a
/// path.
fn is_peer_url(url: &str) -> bool {
    let Some((scheme, rest)) = url.trim().split_once("://") else { return false };
    match &*scheme.to_ascii_lowercase() {
        "unix" | "unixs" => true,
        "http" | "https" => {
            let authority = rest.split(['?', '#']).next().unwrap_or_default();
            let address = authority.rsplit_once('@').map_or(authority, |(_, address)| address);
            let Some((host, port)) = address.rsplit_once(':') else { return false };
            let host_is_good = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
                Some(host) => !host.contains(['[', ']', '/']),
                None => host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte)),
            };
            host_is_good && port.bytes().all(|byte| byte.is_ascii_digit())
        }
        _ => false,
    }
}

fn as_etcd_has_it(member: MemberInfo) -> pb::Member {
    // Until a node starts again, its stored record may have an unspecified address, such as 0.0.0.0.
    let is_of_use = |address: &&str| !address.is_empty() && !is_unspecified(address);
    let url = |address: &str| match address.contains("://") {
        true => address.to_owned(),
        false => format!("http://{address}"),
    };
    let urls = |addresses: String| addresses.split(',').filter(is_of_use).map(url).collect();
    pb::Member {
        id: member.node.0,
        name: member.name,
        peer_ur_ls: urls(member.peer_address),
        client_ur_ls: urls(member.etcd_address),
        is_learner: !member.voter,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::LogTime;

    #[test]
    fn clients_learn_only_urls_that_name_a_computer() {
        for (addresses, urls) in [
            ("", &[][..]),
            ("a:2379", &["http://a:2379"]),
            ("a:2379,https://b.example.com:443", &["http://a:2379", "https://b.example.com:443"]),
            ("0.0.0.0:2379", &[]),
            ("[::]:2379", &[]),
        ] {
            let member = as_etcd_has_it(member(addresses));
            assert_eq!(member.client_ur_ls, urls, "{addresses:?}");
        }
    }

    fn member(etcd_address: &str) -> MemberInfo {
        MemberInfo {
            zone: String::new(),
            node: NodeId(1),
            name: "a".into(),
            peer_address: "a:7071".into(),
            client_address: "a:7070".into(),
            etcd_address: etcd_address.into(),
            version: "0.1.0".into(),
            joined: LogTime(0),
            voter: true,
            leaving: false,
            leader: false,
            reachable: true,
        }
    }

    #[test]
    fn a_member_listens_at_a_host_and_a_port_or_at_the_path_of_a_socket() {
        for good in
            ["http://a:1", "https://10.0.0.1:2380", "HTTP://a.b-c:2380", "http://[::1]:1", "unix://a:1"]
        {
            assert!(is_peer_url(good), "{good}");
        }
        for bad in
            ["", "a:1", "http://", "http://a", "http://a:1/x", "http://a:b", "http://::1:1", "ftp://a:1"]
        {
            assert!(!is_peer_url(bad), "{bad}");
        }
    }
}
