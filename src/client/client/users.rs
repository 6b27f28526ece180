//! Calls about users, roles and tokens.

use std::time::Duration;

use super::{ANSWER_BYTES_MAX, Client, RetryPolicy, all_pages};
use crate::access::RoleGrant;
use crate::access::v1::account_client::AccountClient;
use crate::access::v1::{ChangePasswordRequest, RevokeTokensRequest};
use crate::error::Error;
use crate::proto::v1::change_users_request::Change;
use crate::proto::v1::users_client::UsersClient;
use crate::proto::v1::{self, Role, Token, User, UserRole};

impl Client {
    /// Exchanges a password for a token, which is valid for `ttl`, or for a day.
    ///
    /// # Errors
    /// `Unauthenticated` if the user or the password is wrong; `Overloaded` after too many wrong ones.
    pub async fn login(&self, user: &str, password: &str, ttl: Option<Duration>) -> Result<Token, Error> {
        let message = v1::LoginRequest { user: user.into(), password: password.into(), ttl_ms: ttl_ms(ttl) };
        let call = |channel, message| async move { UsersClient::new(channel).login(message).await };
        self.call(RetryPolicy::Always, message, call).await
    }

    /// Issues a token for any user, which is valid for `ttl`, or for a day. Only for administrators.
    ///
    /// # Errors
    /// `NotFound` for an unknown user.
    pub async fn issue_token(&self, user: &str, ttl: Option<Duration>) -> Result<Token, Error> {
        let message = v1::IssueTokenRequest { user: user.into(), ttl_ms: ttl_ms(ttl) };
        let call = |channel, message| async move { UsersClient::new(channel).issue_token(message).await };
        self.call(RetryPolicy::Always, message, call).await
    }

    /// Whether the cluster has users, and the name of the one that this client is.
    ///
    /// # Errors
    /// `Unauthenticated` if the client's token is not valid.
    pub async fn who_am_i(&self) -> Result<(bool, Option<String>), Error> {
        let call = |channel, message| async move { UsersClient::new(channel).who_am_i(message).await };
        let v1::WhoAmIResponse { enabled, user } =
            self.call(RetryPolicy::Always, v1::WhoAmIRequest {}, call).await?;
        Ok((enabled, Some(user).filter(|user| !user.is_empty())))
    }

    /// All users, by name.
    ///
    /// # Errors
    /// `Denied` for others than administrators.
    pub async fn users(&self) -> Result<Vec<User>, Error> {
        let read_page = |after| async move {
            let call = |channel, message| async move { UsersClient::new(channel).list(message).await };
            let page = self.call(RetryPolicy::Always, v1::ListUsersRequest { limit: 0, after }, call).await?;
            Ok((page.users, page.more))
        };
        all_pages(read_page, |user: &User| user.name.clone()).await
    }

    /// All roles, by name, without `root`.
    ///
    /// # Errors
    /// `Denied` for others than administrators.
    pub async fn roles(&self) -> Result<Vec<Role>, Error> {
        let read_page = |after| async move {
            let call = |channel, message| async move {
                UsersClient::new(channel)
                    .max_decoding_message_size(ANSWER_BYTES_MAX)
                    .list_roles(message)
                    .await
            };
            let page = self.call(RetryPolicy::Always, v1::ListRolesRequest { limit: 0, after }, call).await?;
            Ok((page.roles, page.more))
        };
        all_pages(read_page, |role: &Role| role.name.clone()).await
    }

    /// Changes users or roles. Returns the names of nodes that cannot be reached: they decide by the former
    /// rules until they have caught up.
    ///
    /// # Errors
    /// `NotFound`, `AlreadyExists`; `Invalid` for a weak password or a grant that means nothing;
    /// `FailedPrecondition` if nobody could change the rules afterwards.
    pub async fn change_users(&self, change: Change) -> Result<Vec<String>, Error> {
        let message = v1::ChangeUsersRequest { change: Some(change) };
        let call = |channel, message| async move { UsersClient::new(channel).change(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, message, call).await?.late_nodes)
    }

    /// Adds a role unless it exists.
    #[doc(hidden)]
    pub async fn ensure_role(&self, name: &str) -> Result<Vec<String>, Error> {
        match self.change_users(Change::AddRole(name.into())).await {
            Err(Error::AlreadyExists(_)) => Ok(Vec::new()),
            added => added,
        }
    }

    /// Changes the password of this client's user, and revokes that user's tokens. Needs no right. Returns
    /// the names of nodes that cannot be reached.
    ///
    /// # Errors
    /// `Denied` if the present password is wrong, or the user has none; `Invalid` for a weak new one.
    pub async fn change_own_password(&self, present: &str, new: &str) -> Result<Vec<String>, Error> {
        let message = ChangePasswordRequest { present_password: present.into(), new_password: new.into() };
        let call =
            |channel, message| async move { AccountClient::new(channel).change_password(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, message, call).await?.late_nodes)
    }

    /// Revokes all tokens of this client's user. Needs no right. Returns the names of nodes that cannot be
    /// reached.
    ///
    /// # Errors
    /// `Denied` for an end user; `FailedPrecondition` if users are not enabled.
    pub async fn revoke_own_tokens(&self) -> Result<Vec<String>, Error> {
        let call = |channel, message| async move { AccountClient::new(channel).revoke_tokens(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, RevokeTokensRequest {}, call).await?.late_nodes)
    }

    /// Changes what a role grants: first removes grants, then adds others.
    ///
    /// # Errors
    /// Those of [`change_users`](Client::change_users).
    pub async fn change_grants(
        &self,
        role: &str,
        remove: Vec<RoleGrant>,
        add: Vec<RoleGrant>,
    ) -> Result<Vec<String>, Error> {
        self.change_users(Change::ChangeGrants(v1::ChangeGrants { role: role.into(), remove, add })).await
    }

    /// Gives a role to a user.
    ///
    /// # Errors
    /// Those of [`change_users`](Client::change_users).
    pub async fn grant_role(&self, user: &str, role: &str) -> Result<Vec<String>, Error> {
        self.change_users(Change::GrantRole(UserRole { user: user.into(), role: role.into() })).await
    }
}

fn ttl_ms(ttl: Option<Duration>) -> u64 {
    ttl.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1))
}
