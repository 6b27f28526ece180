//! Calls about issuers and anonymous callers. Each change returns the nodes that cannot be reached.

use tonic::Request;
use tonic::metadata::MetadataValue;

use super::{ANSWER_BYTES_MAX, Client, RetryPolicy};
use crate::access::v1::issuers_client::IssuersClient;
use crate::access::v1::{IssuerName, ListIssuersRequest, SetIssuerRequest};
use crate::access::{AnonymousAccess, DEVELOPMENT_CLAIMS_HEADER, Issuer, PublicAccess};
use crate::error::Error;
use crate::proto::v1::users_client::UsersClient;
use crate::proto::v1::{LoginRequest, Token};

impl Client {
    /// All issuers, and the role of callers without a token.
    #[doc(hidden)]
    pub async fn public_access(&self) -> Result<PublicAccess, Error> {
        let call = |channel, message| async move {
            IssuersClient::new(channel).max_decoding_message_size(ANSWER_BYTES_MAX).list(message).await
        };
        self.call(RetryPolicy::Always, ListIssuersRequest {}, call).await
    }

    /// Adds an issuer whose name is free.
    #[doc(hidden)]
    pub async fn add_issuer(&self, issuer: Issuer, same_users: bool) -> Result<Vec<String>, Error> {
        self.send_issuer(issuer, true, same_users).await
    }

    /// Adds an issuer, or replaces the one with its name.
    #[doc(hidden)]
    pub async fn set_issuer(&self, issuer: Issuer, same_users: bool) -> Result<Vec<String>, Error> {
        self.send_issuer(issuer, false, same_users).await
    }

    async fn send_issuer(
        &self,
        mut issuer: Issuer,
        only_new: bool,
        same_users: bool,
    ) -> Result<Vec<String>, Error> {
        // Without the field, a node of release 0.6.0 would keep the present rules.
        issuer.rules.get_or_insert_default();
        let message = SetIssuerRequest { issuer: Some(issuer), only_new, same_users };
        let call = |channel, message| async move { IssuersClient::new(channel).set(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, message, call).await?.late_nodes)
    }

    /// Gets a token from the login for development. `claims` is a JSON object, or empty.
    #[doc(hidden)]
    pub async fn development_login(&self, user: &str, claims: &str) -> Result<Token, Error> {
        let call = |channel, mut request: Request<LoginRequest>| async move {
            let claims = MetadataValue::from_bytes(claims.as_bytes());
            request.metadata_mut().insert_bin(DEVELOPMENT_CLAIMS_HEADER, claims);
            UsersClient::new(channel).login(request).await
        };
        self.call(RetryPolicy::Always, LoginRequest { user: user.into(), ..LoginRequest::default() }, call)
            .await
    }

    /// Makes a node fetch the keys of an issuer.
    #[doc(hidden)]
    pub async fn refresh_issuer(&self, name: &str) -> Result<Vec<String>, Error> {
        let call = |channel, message| async move { IssuersClient::new(channel).refresh(message).await };
        Ok(self.call(RetryPolicy::Always, IssuerName { name: name.into() }, call).await?.late_nodes)
    }

    /// Removes an issuer.
    #[doc(hidden)]
    pub async fn remove_issuer(&self, name: &str) -> Result<Vec<String>, Error> {
        let call = |channel, message| async move { IssuersClient::new(channel).remove(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, IssuerName { name: name.into() }, call).await?.late_nodes)
    }

    /// Sets the role and the limits of callers without a token.
    #[doc(hidden)]
    pub async fn set_anonymous(&self, access: AnonymousAccess) -> Result<Vec<String>, Error> {
        let call = |channel, message| async move { IssuersClient::new(channel).set_anonymous(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, access, call).await?.late_nodes)
    }
}
