//! The messages by which a node reads the accounts that machines keep of their messages.

use prost::Message;

use crate::machine::outbox::Accounts;

/// The parameters of [`RpcMethod::Accounts`](super::RpcMethod::Accounts).
#[derive(Clone, PartialEq, Message)]
pub struct AccountsQuery {
    /// The machine to read, linearizably. Without it, the node searches its replicas, and wakes none.
    #[prost(uint64, optional, tag = "1")]
    pub group: Option<u64>,
    /// Only the accounts with these machines, in ascending order; empty: all.
    #[prost(string, repeated, tag = "2")]
    pub peers: Vec<String>,
}

/// The answer to an [`AccountsQuery`].
#[derive(Clone, PartialEq, Message)]
pub struct AccountsAnswer {
    #[prost(message, required, tag = "1")]
    pub accounts: Accounts,
    /// After a search: the machines that have such accounts.
    #[prost(string, repeated, tag = "2")]
    pub found: Vec<String>,
    /// After a search: the groups that it has covered.
    #[prost(uint64, repeated, tag = "3")]
    pub searched: Vec<u64>,
}
