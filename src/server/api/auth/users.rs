//! The gRPC service `Users`: logs in, lists and changes users and roles.

use std::time::Duration;

use tonic::{Request, Response};

use super::{Caller, grants, identify, strangers};
use crate::access::{self, GrantChange, Membership, ROOT, Rules, RulesChange, UserRecord, enable};
use crate::api::http::dev_login;
use crate::api::socket::ClientInfo;
use crate::api::{GrpcResult, GrpcServices, PAGE_MAX, ServiceContext, audit, page, refused};
use crate::error::{Error, Fault};
use crate::node::Node;
use crate::proto::v1::change_users_request::Change;
use crate::proto::v1::users_server::Users;
use crate::proto::v1::{self, EnableUsers, NewPassword, NewUser, UserRole};

/// How long a token is valid if the client does not say.
const TOKEN_TTL: Duration = Duration::from_secs(24 * 3_600);
/// Longest time that a token can be valid: ten years of 365 days.
const TOKEN_TTL_MAX: Duration = Duration::from_secs(10 * 365 * 24 * 3_600);
/// Maximum number of roles in one response. Their grants can be large.
const ROLES_PAGE_MAX: usize = 100;

/// Issues a token for `user` under `rules` that is valid for `ttl`.
///
/// # Errors
/// `NotFound` for an unknown user, `Invalid` for a time over the limit.
pub fn issue_token(node: &Node, rules: &Rules, user: &str, ttl: Duration) -> Result<v1::Token, Error> {
    if ttl > TOKEN_TTL_MAX {
        let (days, days_max) = (ttl.as_secs() / 86_400, TOKEN_TTL_MAX.as_secs() / 86_400);
        return Err(Error::Invalid(format!("a token cannot be valid for {days} days: at most {days_max}")));
    }
    check_enabled(rules)?;
    if !rules.users.contains_key(user) {
        return Err(Error::NotFound(format!("there is no user {user:?}")));
    }
    let expires_at_ms = node.cluster_clock().token_ms() + ttl.as_millis() as u64;
    let token = rules.issue_token(user, expires_at_ms, node.cluster()).map_err(Error::FailedPrecondition)?;
    Ok(v1::Token { token, expires_at_ms })
}

/// Changes users or roles. Returns the names of the nodes that have not applied the change yet.
///
/// # Errors
/// Those of [`Node::change_rules`]; `FailedPrecondition` if no administrator could log in afterwards.
pub async fn change(context: &ServiceContext, action: RulesChange) -> Result<Vec<String>, Error> {
    audit::note_details(&action);
    let is_closed_by_users = context.is_exposed && !context.is_insecure && !context.requires_certificates;
    if is_closed_by_users && matches!(action, RulesChange::Disable(())) {
        let why = "a node that listens beyond loopback needs users: to open the cluster to everybody, first \
            start its nodes with --insecure";
        return Err(Error::FailedPrecondition(why.into()));
    }

    let rules = context.node.rules();
    if rules.settings.enabled
        && !context.requires_certificates
        && let Some(user) = rules.last_administrator_with_password(&action)
    {
        return Err(Error::FailedPrecondition(format!(
            "{user:?} is the last administrator who can log in: first give another one a password, with \
             `statehouse user password`"
        )));
    }
    if let RulesChange::ChangeGrants(change) = &action {
        grants::check(&context.node, change).await?;
    }
    context.node.change_rules(action).await
}

pub(super) fn check_enabled(rules: &Rules) -> Result<(), Error> {
    if rules.settings.enabled {
        return Ok(());
    }
    let text = "this cluster has no users: `statehouse auth enable` begins to check who sends requests";
    Err(Error::FailedPrecondition(text.into()))
}

fn ttl(ttl_ms: u64) -> Duration {
    if ttl_ms == 0 { TOKEN_TTL } else { Duration::from_millis(ttl_ms) }
}

/// Hashes a password on a thread where that holds nobody up. An empty one stays empty.
pub async fn hash(password: String) -> Result<String, Error> {
    if password.is_empty() {
        return Ok(password);
    }
    let hashed = tokio::task::spawn_blocking(move || access::hash_password(&password)).await;
    hashed.map_err(|_| Fault::new("hashing a password panicked"))?.map_err(Error::Invalid)
}

async fn new_user(name: String, password: String, roles: Vec<String>) -> Result<UserRecord, Error> {
    if !password.is_empty() {
        access::check_password(&name, &password).map_err(Error::Invalid)?;
    }
    Ok(UserRecord { password: hash(password).await?, name, roles, ..UserRecord::default() })
}

impl GrpcServices {
    /// Converts a change that a client asks for. Passwords do not get further than this.
    async fn action(&self, change: Change, caller: &Caller) -> Result<RulesChange, Error> {
        let membership = |UserRole { user, role }: UserRole| Membership { user, role };
        Ok(match change {
            Change::Enable(EnableUsers { user, password }) => {
                self.check_way_in(&user, &password, caller)?;
                enable(Some(new_user(user, password, Vec::new()).await?))
            }
            Change::Disable(v1::DisableUsers {}) => RulesChange::Disable(()),
            Change::AddUser(NewUser { name, password, roles }) => {
                RulesChange::AddUser(new_user(name, password, roles).await?)
            }
            Change::RemoveUser(name) => RulesChange::RemoveUser(name),
            Change::SetPassword(NewPassword { user, password }) if password.is_empty() => {
                return Err(Error::Invalid(format!("the new password of {user:?} is empty")));
            }
            Change::SetPassword(NewPassword { user, password }) => {
                RulesChange::SetPassword(new_user(user, password, Vec::new()).await?)
            }
            Change::RevokeTokens(name) => RulesChange::RevokeTokens(name),
            Change::GrantRole(role) => RulesChange::GrantRole(membership(role)),
            Change::RevokeRole(role) => RulesChange::RevokeRole(membership(role)),
            Change::LimitUser(limits) => RulesChange::LimitUser(limits),
            Change::AddRole(name) if name == ROOT => {
                return Err(Error::AlreadyExists("the role `root` always exists".into()));
            }
            Change::AddRole(name) => RulesChange::AddRole(name),
            Change::RemoveRole(name) => RulesChange::RemoveRole(name),
            Change::ChangeGrants(v1::ChangeGrants { role, remove, add }) => {
                RulesChange::ChangeGrants(GrantChange { role, remove, add })
            }
        })
    }

    /// Checks that the first administrator can prove to be that user.
    fn check_way_in(&self, user: &str, password: &str, caller: &Caller) -> Result<(), Error> {
        let rules = self.0.node.rules();
        let has_password = rules.users.get(user).is_some_and(|user| !user.password.is_empty());
        if !password.is_empty() || has_password || caller.name() == Some(user) {
            return Ok(());
        }
        Err(Error::FailedPrecondition(format!(
            "nobody could log in as {user:?}: give a password, or connect with a certificate of {user:?}"
        )))
    }
}

#[tonic::async_trait]
impl Users for GrpcServices {
    async fn login(&self, request: Request<v1::LoginRequest>) -> GrpcResult<v1::Token> {
        if let Some(token) = dev_login::log_in(&self.0, &request).map_err(refused)? {
            return Ok(Response::new(token));
        }
        let address = self.0.proxies.sender_of(&request);
        let v1::LoginRequest { user, password, ttl_ms } = request.into_inner();
        let node = &self.0.node;
        audit::note_user(&user);
        // Without a confirmation, this node decides by the rules that it has, as for other requests.
        node.confirm_rules().await;
        check_enabled(&node.rules()).map_err(refused)?;
        let rules = self.0.passwords.check(node, &user, &password, address).await.map_err(refused)?;
        Ok(Response::new(issue_token(node, &rules, &user, ttl(ttl_ms)).map_err(refused)?))
    }

    async fn issue_token(&self, request: Request<v1::IssueTokenRequest>) -> GrpcResult<v1::Token> {
        let v1::IssueTokenRequest { user, ttl_ms } = request.into_inner();
        audit::note_details(format_args!("a token for the user {user:?}"));
        let node = &self.0.node;
        Ok(Response::new(issue_token(node, &node.rules(), &user, ttl(ttl_ms)).map_err(refused)?))
    }

    async fn who_am_i(&self, request: Request<v1::WhoAmIRequest>) -> GrpcResult<v1::WhoAmIResponse> {
        let node = &self.0.node;
        let enabled = node.has_rules();
        let (metadata, extensions, _) = request.into_parts();
        let headers = metadata.into_headers();
        let caller = match enabled || strangers::is_checked_without_users(node, &headers) {
            true => identify(node, &headers, extensions.get())?,
            false => Caller::Anonymous,
        };
        if caller.name().is_some() {
            caller.check_user(node)?;
        }
        let user = caller.name().unwrap_or_default().to_owned();
        Ok(Response::new(v1::WhoAmIResponse { enabled, user }))
    }

    async fn list(&self, request: Request<v1::ListUsersRequest>) -> GrpcResult<v1::ListUsersResponse> {
        let v1::ListUsersRequest { limit, after } = request.into_inner();
        let rules = self.0.node.rules();
        let all: Vec<&UserRecord> = rules.users.values().map(AsRef::as_ref).collect();
        let (users, more) = page(all, Some(&after), limit, PAGE_MAX, |user| &user.name);
        let users = users.into_iter().map(|user| v1::User {
            name: user.name.clone(),
            roles: user.roles.clone(),
            has_password: !user.password.is_empty(),
            created_at_ms: user.created_ms,
            command_rate: user.command_rate,
            watches_max: user.watches_max,
            leases_max: user.leases_max,
            state_bytes_max: user.state_bytes_max,
        });
        Ok(Response::new(v1::ListUsersResponse { users: users.collect(), more }))
    }

    async fn list_roles(&self, request: Request<v1::ListRolesRequest>) -> GrpcResult<v1::ListRolesResponse> {
        let v1::ListRolesRequest { limit, after } = request.into_inner();
        let rules = self.0.node.rules();
        let all: Vec<_> = rules.roles.values().filter(|role| role.name != ROOT).collect();
        let (roles, more) = page(all, Some(&after), limit, ROLES_PAGE_MAX, |role| &role.name);
        let roles =
            roles.into_iter().map(|role| v1::Role { name: role.name.clone(), grants: role.grants.clone() });
        Ok(Response::new(v1::ListRolesResponse { roles: roles.collect(), more }))
    }

    async fn change(&self, request: Request<v1::ChangeUsersRequest>) -> GrpcResult<v1::ChangeUsersResponse> {
        // Before users are enabled, a certificate shows whether its user could log in afterwards.
        let certificate = request.extensions().get::<ClientInfo>().and_then(ClientInfo::user);
        let caller = certificate.map_or(Caller::Anonymous, Caller::with_certificate);
        let change = request.into_inner().change.ok_or_else(|| {
            let text = "a change that this node does not know: the client may be newer than the node";
            refused(Error::Invalid(text.into()))
        })?;
        let action = self.action(change, &caller).await.map_err(refused)?;
        let late_nodes = self::change(&self.0, action).await.map_err(refused)?;
        Ok(Response::new(v1::ChangeUsersResponse { late_nodes }))
    }
}
