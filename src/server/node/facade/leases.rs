//! The methods of [`Node`] for leases.

use super::Node;
use crate::error::Error;
use crate::id::Revision;
use crate::messages::{LeaseInfo, LeasePage};

/// Leases.
impl Node {
    /// Grants a lease for `ttl_ms` milliseconds and returns its id. The client may choose any id that no
    /// lease has; 0 leaves the choice to the node.
    ///
    /// # Errors
    /// `Invalid` for a time out of range, `AlreadyExists` for the id of a live lease, `LimitReached` if the
    /// machine has as many leases as it may, and those of [`apply`](Node::apply).
    ///
    /// # Examples
    /// ```no_run
    /// # use statehouse_internal_server as statehouse;
    /// # async fn example(node: statehouse::Node) -> Result<(), statehouse::Error> {
    /// let lease = node.grant_lease("kv", 10_000, 0).await?;
    /// let left_ms = node.renew_leases("kv", &[lease]).await?;
    /// println!("{} ms are left", left_ms[0]);
    /// node.revoke_lease("kv", lease).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn grant_lease(&self, machine: &str, ttl_ms: u64, id: u64) -> Result<u64, Error> {
        self.grant_lease_at(machine, ttl_ms, id).await.map(|(id, _)| id)
    }

    /// Renews leases. Returns for each, in order, the milliseconds that it has left; 0 if it does not exist
    /// or belongs to the machine itself. Renewals of many clients share one operation. For a
    /// lease that was renewed a moment ago, only the remaining time is returned.
    ///
    /// # Errors
    /// `TooLarge` for more than 100,000 leases, and those of [`apply`](Node::apply). Renewing twice
    /// does no harm.
    pub async fn renew_leases(&self, machine: &str, leases: &[u64]) -> Result<Vec<u64>, Error> {
        self.requester.count_query()?;
        self.parts.leases.renew_leases(&self.requester, machine, leases).await
    }

    /// Ends a lease. The machine gets the end as an input and decides what it means.
    ///
    /// # Errors
    /// `NotFound` if the lease does not exist or belongs to the machine itself, and those of
    /// [`apply`](Node::apply).
    pub async fn revoke_lease(&self, machine: &str, id: u64) -> Result<(), Error> {
        self.revoke_lease_at(machine, id).await.map(drop)
    }

    /// A lease, with the first thousand of its attached keys.
    ///
    /// # Errors
    /// `NotFound` if the lease does not exist, and those of [`query`](Node::query).
    pub async fn lease(&self, machine: &str, id: u64) -> Result<LeaseInfo, Error> {
        self.parts.leases.lease(machine, id).await
    }

    /// A lease, with all its attached keys. They are read page by page, so keys that are attached or detached
    /// meanwhile may be missing or included.
    ///
    /// # Errors
    /// See [`lease`](Node::lease). `NotFound` also if the lease ends meanwhile.
    #[doc(hidden)]
    pub async fn lease_with_all_keys(&self, machine: &str, id: u64) -> Result<LeaseInfo, Error> {
        self.parts.leases.lease_with_all_keys(machine, id).await
    }

    /// A machine's leases after the id `after`, in order, at most `limit` (0: a full page).
    ///
    /// # Errors
    /// See [`query`](Node::query).
    pub async fn leases(&self, machine: &str, after: u64, limit: u32) -> Result<LeasePage, Error> {
        self.parts.leases.leases(machine, after, limit).await
    }

    /// Grants a lease. Returns its id and the machine's revision.
    ///
    /// # Errors
    /// See [`grant_lease`](Node::grant_lease).
    #[doc(hidden)]
    pub async fn grant_lease_at(
        &self,
        machine: &str,
        ttl_ms: u64,
        id: u64,
    ) -> Result<(u64, Revision), Error> {
        self.parts.leases.grant_lease_at(&self.requester, machine, ttl_ms, id).await
    }

    /// Ends a lease and returns the machine's revision after it.
    ///
    /// # Errors
    /// See [`revoke_lease`](Node::revoke_lease).
    #[doc(hidden)]
    pub async fn revoke_lease_at(&self, machine: &str, id: u64) -> Result<Revision, Error> {
        self.parts.leases.revoke_lease_at(&self.requester, machine, id).await
    }
}
