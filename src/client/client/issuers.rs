//! Calls about issuers and anonymous callers. Each change returns the nodes that cannot be reached.

use super::{ANSWER_BYTES_MAX, Client, RetryPolicy};
use crate::access::v1::issuers_client::IssuersClient;
use crate::access::v1::{IssuerName, ListIssuersRequest, SetIssuerRequest};
use crate::access::{AnonymousAccess, Issuer, PublicAccess};
use crate::error::Error;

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
    pub async fn add_issuer(&self, issuer: Issuer) -> Result<Vec<String>, Error> {
        self.send_issuer(SetIssuerRequest { issuer: Some(issuer), only_new: true }).await
    }

    /// Adds an issuer, or replaces the one with its name.
    #[doc(hidden)]
    pub async fn set_issuer(&self, issuer: Issuer) -> Result<Vec<String>, Error> {
        self.send_issuer(SetIssuerRequest { issuer: Some(issuer), only_new: false }).await
    }

    async fn send_issuer(&self, message: SetIssuerRequest) -> Result<Vec<String>, Error> {
        let call = |channel, message| async move { IssuersClient::new(channel).set(message).await };
        Ok(self.call(RetryPolicy::IfNotDone, message, call).await?.late_nodes)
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
