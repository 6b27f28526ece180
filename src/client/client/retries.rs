//! Retries requests that are safe to repeat, so that they outlast an election.

use bytes::Bytes;

use super::Client;
use super::session::retry::Retry;
use crate::error::Error;
use crate::messages::{Consistency, QueryResponse};

impl Client {
    /// Sends a query until a node answers it, for at most the client's time limit.
    /// [`query`](Client::query) tries each node only once.
    ///
    /// # Errors
    /// `Unavailable` if no node answered in time; `Guest` if the guest failed; `NotFound`.
    pub async fn query_with_retries(
        &self,
        machine: &str,
        request: impl Into<Bytes>,
        consistency: Consistency,
    ) -> Result<QueryResponse, Error> {
        let request = &request.into();
        let query = |client: Client| async move { client.query(machine, request.clone(), consistency).await };
        self.with_retries(&format!("a query of {machine:?}"), query).await
    }

    /// Repeats `attempt` after temporary errors, for at most the client's time limit. Each attempt receives a
    /// client with a shorter limit. `request` names the request in errors.
    pub(super) async fn with_retries<T, F>(
        &self,
        request: &str,
        attempt: impl Fn(Client) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let mut tries = Retry::within(self.timeout);
        loop {
            let client = self.clone().with_timeout(tries.next());
            let why = match tokio::time::timeout(tries.left(), attempt(client)).await {
                Ok(Ok(answer)) => return Ok(answer),
                // The caller does not care whether such a request was carried out.
                Ok(Err(why)) if why.may_have_been_applied() => Error::Unavailable(why.to_string()),
                Ok(Err(why)) => why,
                Err(_) => Error::Unavailable("no node answered".into()),
            };
            tries.again(request, why).await?;
        }
    }
}
