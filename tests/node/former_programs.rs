//! Code that was written for the first release still compiles and works. These are the cases that additions
//! have broken; `tests/public_paths.rs` uses all public items.

use std::panic::catch_unwind;

use statehouse::api::Server;
use statehouse::config::Listen;
use statehouse::proto::v1;
use statehouse::proto::v1::members_server::Members;
use tonic::{Code, Request, Response, Status};

type Answer<T> = Result<Response<T>, Status>;

/// A mock with the methods that the service had in the first release.
struct FormerMembers;

#[tonic::async_trait]
impl Members for FormerMembers {
    async fn list(&self, _: Request<v1::ListMembersRequest>) -> Answer<v1::ListMembersResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn join(&self, _: Request<v1::JoinRequest>) -> Answer<v1::JoinResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn remove(&self, _: Request<v1::RemoveMemberRequest>) -> Answer<v1::RemoveMemberResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn promote(&self, _: Request<v1::PromoteMemberRequest>) -> Answer<v1::PromoteMemberResponse> {
        Ok(Response::new(Default::default()))
    }

    async fn transfer_leader(
        &self,
        _: Request<v1::TransferLeaderRequest>,
    ) -> Answer<v1::TransferLeaderResponse> {
        Ok(Response::new(Default::default()))
    }
}

#[tokio::test]
async fn a_former_implementation_of_a_service_refuses_newer_methods() {
    let refused = FormerMembers.update(Request::new(Default::default())).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unimplemented);
}

#[tokio::test]
async fn a_server_can_be_used_where_panics_are_caught() {
    let listen = Listen { client: "127.0.0.1:0".into(), peer: None, http: None, ..Listen::default() };
    let server = Server::bind(&listen).await.unwrap();
    let borrowed = catch_unwind(|| server.addresses()).unwrap();
    assert_eq!(catch_unwind(move || server.addresses()).unwrap(), borrowed);
}
