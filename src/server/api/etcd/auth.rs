//! etcd's service `Auth`: the users and roles of the cluster, as etcd's clients see them. A role's
//! permissions are its rights on keys of the machine behind this API.

use std::sync::Arc;
use std::time::Duration;

use tonic::{Request, Response, Status};

use super::context::EtcdServices;
use super::status::{self, EtcdError};
use crate::access::{
    self, GrantChange, Membership, ROOT, Right, RoleGrant, RoleRecord, RulesChange, UserRecord,
};
use crate::api::auth::{Caller, users};
use crate::api::{GrpcResult, audit};
use crate::error::Error;
use crate::kv::messages::ResponseHeader;
use crate::proto::etcd::authpb::Permission;
use crate::proto::etcd::authpb::permission::Type;
use crate::proto::etcd::etcdserverpb as pb;
use crate::proto::etcd::etcdserverpb::auth_server::Auth;

/// How long a token is valid. Not all clients log in again, so this is long.
const TOKEN_TTL: Duration = Duration::from_secs(30 * 24 * 3_600);
/// etcd's revision of users and roles before the first change.
const FIRST_REVISION: u64 = 1;
/// The end of a range that goes to the last key.
const LAST: &[u8] = &[0];

/// etcd's errors for the outcomes that a change can have.
struct Errors {
    missing: EtcdError,
    exists: EtcdError,
}

const OF_USERS: Errors = Errors { missing: status::USER_NOT_FOUND, exists: status::USER_EXISTS };
const OF_ROLES: Errors = Errors { missing: status::ROLE_NOT_FOUND, exists: status::ROLE_EXISTS };

impl EtcdServices {
    /// Changes the rules, and returns the header of the answer.
    async fn change(&self, action: RulesChange, errors: &Errors) -> Result<Option<ResponseHeader>, Status> {
        let changed = users::change(&self.0.context, action).await;
        changed.map_err(|why| match why {
            Error::NotFound(_) => errors.missing.into(),
            Error::AlreadyExists(_) => errors.exists.into(),
            Error::FailedPrecondition(_) if self.0.node().has_rules() => {
                status::INVALID_AUTH_MANAGEMENT.into()
            }
            why => status::of(&why),
        })?;
        self.0.header().await
    }

    fn user(&self, name: &str) -> Result<Arc<UserRecord>, Status> {
        let user = self.0.node().rules().users.get(name).cloned();
        user.ok_or_else(|| status::USER_NOT_FOUND.into())
    }

    fn role(&self, name: &str) -> Result<Arc<RoleRecord>, Status> {
        let role = self.0.node().rules().roles.get(name).cloned();
        role.ok_or_else(|| status::ROLE_NOT_FOUND.into())
    }

    /// Checks that the client administers the cluster, unless it asks about itself.
    fn check_own(&self, caller: &Caller, is_own: bool) -> Result<(), Status> {
        match caller.check(self.0.node(), Right::Administer, "") {
            Err(refusal) if !is_own => Err(status::of_refusal(&refusal).into()),
            _ => Ok(()),
        }
    }

    /// The grants for a permission on the machine behind this API.
    fn grants(&self, key: &[u8], range_end: &[u8], rights: &[Right]) -> Vec<RoleGrant> {
        let grant = |right: &Right| RoleGrant {
            right: (*right).into(),
            machine: self.0.machine.to_string(),
            key: key.into(),
            range_end: range_end.into(),
        };
        rights.iter().map(grant).collect()
    }

    /// The permissions that grants on the machine amount to, by their keys.
    fn permissions(&self, role: &RoleRecord) -> Vec<Permission> {
        let mut permissions: Vec<Permission> = Vec::new();
        for grant in role.grants.iter().filter(|grant| grant.is_on(&self.0.machine)) {
            let (kind, key, range_end) = match Right::try_from(grant.right) {
                Ok(Right::Read) => (Type::Read, &*grant.key, &*grant.range_end),
                Ok(Right::Write) => (Type::Write, &*grant.key, &*grant.range_end),
                Ok(Right::Query) => (Type::Read, LAST, LAST),
                Ok(Right::Command) => (Type::Readwrite, LAST, LAST),
                _ => continue,
            };
            let same = |known: &&mut Permission| known.key == key && known.range_end == range_end;
            match permissions.iter_mut().find(same) {
                Some(known) if known.perm_type != kind as i32 => known.perm_type = Type::Readwrite.into(),
                Some(_) => {}
                None => permissions.push(Permission {
                    perm_type: kind.into(),
                    key: key.to_vec().into(),
                    range_end: range_end.to_vec().into(),
                }),
            }
        }
        permissions.sort_by(|a, b| a.key.cmp(&b.key));
        permissions
    }
}

/// Hashes the password of a new user, or a new password. etcd accepts short ones, and so does this API.
async fn hash(password: String) -> Result<String, Status> {
    if password.is_empty() {
        return Err(Status::invalid_argument(status::ours("the password is empty")));
    }
    users::hash(password).await.map_err(|why| status::of(&why))
}

/// Whether a permission names a key, or a range of keys that is not empty.
fn is_range(permission: &Permission) -> bool {
    let Permission { key, range_end, .. } = permission;
    let ends_after = range_end.is_empty() || range_end == LAST || key < range_end;
    !key.is_empty() && ends_after
}

#[tonic::async_trait]
impl Auth for EtcdServices {
    async fn auth_enable(&self, _: Request<pb::AuthEnableRequest>) -> GrpcResult<pb::AuthEnableResponse> {
        let rules = self.0.node().rules();
        let Some(root) = rules.users.get(ROOT) else { return Err(status::ROOT_USER_NOT_THERE.into()) };
        if !root.roles.iter().any(|role| role == ROOT) {
            return Err(status::ROOT_ROLE_NOT_THERE.into());
        }
        let header = self.change(access::enable(None), &OF_USERS).await?;
        Ok(Response::new(pb::AuthEnableResponse { header }))
    }

    async fn auth_disable(&self, _: Request<pb::AuthDisableRequest>) -> GrpcResult<pb::AuthDisableResponse> {
        let header = match self.0.node().has_rules() {
            true => self.change(RulesChange::Disable(()), &OF_USERS).await?,
            false => self.0.header().await?,
        };
        Ok(Response::new(pb::AuthDisableResponse { header }))
    }

    async fn auth_status(&self, _: Request<pb::AuthStatusRequest>) -> GrpcResult<pb::AuthStatusResponse> {
        let (header, rules) = (self.0.header().await?, self.0.node().rules());
        let auth_revision = FIRST_REVISION + rules.settings.revision;
        Ok(Response::new(pb::AuthStatusResponse { header, enabled: rules.settings.enabled, auth_revision }))
    }

    async fn authenticate(
        &self,
        request: Request<pb::AuthenticateRequest>,
    ) -> GrpcResult<pb::AuthenticateResponse> {
        let node = self.0.node();
        let address = self.0.context.proxies.sender_of(&request);
        let pb::AuthenticateRequest { name, password } = request.into_inner();
        audit::note_user(&name);
        let is_confirmed = node.confirm_rules().await;
        // Clients give up after a refusal, so it must not come from outdated rules.
        let refuse = |error: EtcdError| match is_confirmed {
            true => error.into(),
            false => status::retry_login("this node cannot confirm the users of its cluster at present"),
        };
        if !node.has_rules() {
            return Err(refuse(status::AUTH_NOT_ENABLED));
        }
        let checked = self.0.context.passwords.check(node, &name, &password, address).await;
        let issued = checked.and_then(|rules| users::issue_token(node, &rules, &name, TOKEN_TTL));
        let issued = issued.map_err(|why| match why {
            Error::Unauthenticated(_) => refuse(status::AUTH_FAILED),
            Error::FailedPrecondition(_) => refuse(status::AUTH_NOT_ENABLED),
            Error::Overloaded(why) | Error::Unavailable(why) => status::retry_login(why),
            why => status::retry_login(why),
        })?;
        let header = self.0.header().await.map_err(|why| status::retry_login(why.message()))?;
        Ok(Response::new(pb::AuthenticateResponse { header, token: issued.token }))
    }

    async fn user_add(
        &self,
        request: Request<pb::AuthUserAddRequest>,
    ) -> GrpcResult<pb::AuthUserAddResponse> {
        let pb::AuthUserAddRequest { name, password, options, .. } = request.into_inner();
        if name.is_empty() {
            return Err(status::USER_EMPTY.into());
        }
        let password = match options.is_some_and(|options| options.no_password) {
            true => String::new(),
            false => hash(password).await?,
        };
        let user = UserRecord { name, password, ..UserRecord::default() };
        let header = self.change(RulesChange::AddUser(user), &OF_USERS).await?;
        Ok(Response::new(pb::AuthUserAddResponse { header }))
    }

    async fn user_get(
        &self,
        request: Request<pb::AuthUserGetRequest>,
    ) -> GrpcResult<pb::AuthUserGetResponse> {
        let caller = Caller::of(request.extensions());
        let pb::AuthUserGetRequest { name } = request.into_inner();
        self.check_own(&caller, caller.name() == Some(&name))?;
        let roles = self.user(&name)?.roles.clone();
        Ok(Response::new(pb::AuthUserGetResponse { header: self.0.header().await?, roles }))
    }

    async fn user_list(&self, _: Request<pb::AuthUserListRequest>) -> GrpcResult<pb::AuthUserListResponse> {
        let users = self.0.node().rules().users.keys().cloned().collect();
        Ok(Response::new(pb::AuthUserListResponse { header: self.0.header().await?, users }))
    }

    async fn user_delete(
        &self,
        request: Request<pb::AuthUserDeleteRequest>,
    ) -> GrpcResult<pb::AuthUserDeleteResponse> {
        let header = self.change(RulesChange::RemoveUser(request.into_inner().name), &OF_USERS).await?;
        Ok(Response::new(pb::AuthUserDeleteResponse { header }))
    }

    async fn user_change_password(
        &self,
        request: Request<pb::AuthUserChangePasswordRequest>,
    ) -> GrpcResult<pb::AuthUserChangePasswordResponse> {
        let pb::AuthUserChangePasswordRequest { name, password, .. } = request.into_inner();
        self.user(&name)?;
        let user = UserRecord { name, password: hash(password).await?, ..UserRecord::default() };
        let header = self.change(RulesChange::SetPassword(user), &OF_USERS).await?;
        Ok(Response::new(pb::AuthUserChangePasswordResponse { header }))
    }

    async fn user_grant_role(
        &self,
        request: Request<pb::AuthUserGrantRoleRequest>,
    ) -> GrpcResult<pb::AuthUserGrantRoleResponse> {
        let pb::AuthUserGrantRoleRequest { user, role } = request.into_inner();
        self.user(&user)?;
        let header = self.change(RulesChange::GrantRole(Membership { user, role }), &OF_ROLES).await?;
        Ok(Response::new(pb::AuthUserGrantRoleResponse { header }))
    }

    async fn user_revoke_role(
        &self,
        request: Request<pb::AuthUserRevokeRoleRequest>,
    ) -> GrpcResult<pb::AuthUserRevokeRoleResponse> {
        let pb::AuthUserRevokeRoleRequest { name, role } = request.into_inner();
        self.user(&name)?;
        let errors = Errors { missing: status::ROLE_NOT_GRANTED, ..OF_ROLES };
        let header = self.change(RulesChange::RevokeRole(Membership { user: name, role }), &errors).await?;
        Ok(Response::new(pb::AuthUserRevokeRoleResponse { header }))
    }

    async fn role_add(
        &self,
        request: Request<pb::AuthRoleAddRequest>,
    ) -> GrpcResult<pb::AuthRoleAddResponse> {
        let pb::AuthRoleAddRequest { name } = request.into_inner();
        if name.is_empty() {
            return Err(status::ROLE_EMPTY.into());
        }
        let header = self.change(RulesChange::AddRole(name), &OF_ROLES).await?;
        Ok(Response::new(pb::AuthRoleAddResponse { header }))
    }

    async fn role_get(
        &self,
        request: Request<pb::AuthRoleGetRequest>,
    ) -> GrpcResult<pb::AuthRoleGetResponse> {
        let caller = Caller::of(request.extensions());
        let pb::AuthRoleGetRequest { role } = request.into_inner();
        let own = caller.name().and_then(|name| self.user(name).ok());
        self.check_own(&caller, own.is_some_and(|user| user.roles.contains(&role)))?;
        let record = self.role(&role)?;
        let perm = match role.as_str() {
            ROOT => {
                let everything = Permission {
                    perm_type: Type::Readwrite.into(),
                    range_end: LAST.into(),
                    ..Default::default()
                };
                vec![everything]
            }
            _ => self.permissions(&record),
        };
        Ok(Response::new(pb::AuthRoleGetResponse { header: self.0.header().await?, perm }))
    }

    async fn role_list(&self, _: Request<pb::AuthRoleListRequest>) -> GrpcResult<pb::AuthRoleListResponse> {
        let roles = self.0.node().rules().roles.keys().cloned().collect();
        Ok(Response::new(pb::AuthRoleListResponse { header: self.0.header().await?, roles }))
    }

    async fn role_delete(
        &self,
        request: Request<pb::AuthRoleDeleteRequest>,
    ) -> GrpcResult<pb::AuthRoleDeleteResponse> {
        let header = self.change(RulesChange::RemoveRole(request.into_inner().role), &OF_ROLES).await?;
        Ok(Response::new(pb::AuthRoleDeleteResponse { header }))
    }

    async fn role_grant_permission(
        &self,
        request: Request<pb::AuthRoleGrantPermissionRequest>,
    ) -> GrpcResult<pb::AuthRoleGrantPermissionResponse> {
        let pb::AuthRoleGrantPermissionRequest { name, perm } = request.into_inner();
        let permission = perm.ok_or(status::PERMISSION_NOT_GIVEN)?;
        if !is_range(&permission) {
            return Err(status::INVALID_AUTH_MANAGEMENT.into());
        }
        let rights: &[Right] = match permission.perm_type() {
            Type::Read => &[Right::Read],
            Type::Write => &[Right::Write],
            Type::Readwrite => &[Right::Read, Right::Write],
        };
        let Permission { key, range_end, .. } = permission;
        // As in etcd, it replaces a permission on the same keys.
        let change = GrantChange {
            role: name,
            remove: self.grants(&key, &range_end, &[Right::Read, Right::Write]),
            add: self.grants(&key, &range_end, rights),
        };
        let header = self.change(RulesChange::ChangeGrants(change), &OF_ROLES).await?;
        Ok(Response::new(pb::AuthRoleGrantPermissionResponse { header }))
    }

    async fn role_revoke_permission(
        &self,
        request: Request<pb::AuthRoleRevokePermissionRequest>,
    ) -> GrpcResult<pb::AuthRoleRevokePermissionResponse> {
        let pb::AuthRoleRevokePermissionRequest { role, key, range_end } = request.into_inner();
        let known = self.role(&role)?;
        let remove = self.grants(&key, &range_end, &[Right::Read, Right::Write]);
        if !remove.iter().any(|grant| known.grants.contains(grant)) {
            return Err(status::PERMISSION_NOT_GRANTED.into());
        }
        let change = GrantChange { role, remove, add: Vec::new() };
        let header = self.change(RulesChange::ChangeGrants(change), &OF_ROLES).await?;
        Ok(Response::new(pb::AuthRoleRevokePermissionResponse { header }))
    }
}
