//! The gRPC service `EndUsers`: bans and erases end users.

use tonic::{Request, Response};

use super::issuers::changed;
use crate::access::NAME_BYTES_MAX;
use crate::access::v1::end_users_server::EndUsers;
use crate::access::v1::{
    AccessChanged, BanList, EraseRequest, EraseResponse, ListBansRequest, UnbanRequest, UserBan,
};
use crate::api::{GrpcResult, GrpcServices, audit, refused};

#[tonic::async_trait]
impl EndUsers for GrpcServices {
    async fn ban(&self, request: Request<UserBan>) -> GrpcResult<AccessChanged> {
        let ban = request.into_inner();
        note("ban", &ban.user);
        changed(self.0.node.ban(ban).await)
    }

    async fn unban(&self, request: Request<UnbanRequest>) -> GrpcResult<AccessChanged> {
        let UnbanRequest { user } = request.into_inner();
        note("lift the ban of", &user);
        changed(self.0.node.unban(user).await)
    }

    async fn list_bans(&self, _: Request<ListBansRequest>) -> GrpcResult<BanList> {
        Ok(Response::new(BanList { bans: self.0.node.bans().await.map_err(refused)? }))
    }

    async fn erase(&self, request: Request<EraseRequest>) -> GrpcResult<EraseResponse> {
        let request = request.into_inner();
        let action = match (request.keeps_data, request.drops_timers) {
            (false, false) => "erase",
            (false, true) => "erase, and drop the timers of,",
            (true, false) => "count the outbox entries of",
            (true, true) => "drop the timers of",
        };
        audit::note_machine(&request.machine);
        note(action, &request.user);
        Ok(Response::new(self.0.node.erase(request).await.map_err(refused)?))
    }
}

fn note(action: &str, user: &str) {
    let user = &user[..user.floor_char_boundary(NAME_BYTES_MAX)];
    audit::note_details(format_args!("{action} the end user {user:?}"));
}
