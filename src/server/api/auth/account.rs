//! The gRPC service `Account`: users change their own passwords, and revoke their own tokens.

use tonic::Request;

use super::issuers::changed;
use super::{Caller, Refusal, users};
use crate::access::v1::account_server::Account;
use crate::access::v1::{AccessChanged, ChangePasswordRequest, RevokeTokensRequest};
use crate::access::{self, RulesChange, UserRecord};
use crate::api::{GrpcResult, GrpcServices, refused};
use crate::error::Error;

impl GrpcServices {
    fn user<M>(&self, request: &Request<M>) -> Result<String, Error> {
        users::check_enabled(&self.0.node.rules())?;
        let caller = Caller::of(request.extensions());
        // The token may have ended while the message arrived.
        caller.check_user(&self.0.node)?;
        Ok(caller.name().ok_or(Refusal::Anonymous)?.to_owned())
    }

    /// Needs the present password, because a token must not be enough to get further tokens.
    async fn set_password(&self, request: Request<ChangePasswordRequest>) -> Result<Vec<String>, Error> {
        let (node, name) = (&self.0.node, self.user(&request)?);
        let address = self.0.proxies.sender_of(&request);
        let ChangePasswordRequest { present_password, new_password } = request.into_inner();
        node.confirm_rules().await;
        if node.rules().users.get(&name).is_none_or(|user| user.password.is_empty()) {
            return Err(Error::Denied(format!(
                "the user {name:?} has no password: only an administrator can set one"
            )));
        }
        access::check_password(&name, &new_password).map_err(Error::Invalid)?;
        self.0.passwords.check(node, &name, &present_password, address).await.map_err(|why| match why {
            Error::Unauthenticated(_) => Error::Denied(format!("the present password of {name:?} is wrong")),
            other => other,
        })?;
        let user = UserRecord { password: users::hash(new_password).await?, name, ..UserRecord::default() };
        users::change(&self.0, RulesChange::SetPassword(user)).await
    }
}

#[tonic::async_trait]
impl Account for GrpcServices {
    async fn change_password(&self, request: Request<ChangePasswordRequest>) -> GrpcResult<AccessChanged> {
        changed(self.set_password(request).await)
    }

    async fn revoke_tokens(&self, request: Request<RevokeTokensRequest>) -> GrpcResult<AccessChanged> {
        let name = self.user(&request).map_err(refused)?;
        changed(users::change(&self.0, RulesChange::RevokeTokens(name)).await)
    }
}
