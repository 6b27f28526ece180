//! Keeps a query from waiting for a follower that applies its log late.

use std::future::pending;
use std::time::Duration;

use bytes::Bytes;

use super::Commands;
use crate::catalog::MachineRecord;
use crate::error::Error;
use crate::messages::{Consistency, QueryResponse};
use crate::node::replica::Replica;
use crate::node::requester::Requester;

/// A query also goes to the leader once a committed entry has waited this long here.
const LAG_MS_MAX: u64 = 500;

impl Commands {
    /// Waits for the answer of this node's replica, or for that of the leader if this replica lags. The
    /// leader may be just as late, so the first answer counts.
    pub(super) async fn query_follower(
        &self,
        here: impl Future<Output = Result<QueryResponse, Error>>,
        (record, replica): (&MachineRecord, &Replica),
        (requester, request, consistency): (&Requester, &Bytes, Consistency),
    ) -> Result<QueryResponse, Error> {
        let of_leader = async {
            let leader = loop {
                tokio::time::sleep(Duration::from_millis(LAG_MS_MAX)).await;
                let lags = replica.lag_ms(self.context.clock.elapsed_ns() / 1_000_000) >= LAG_MS_MAX;
                if let Some(leader) = replica.role().and_then(|role| role.leader).filter(|_| lags) {
                    break leader;
                }
            };
            let mut record = record.clone();
            record.replicas.retain(|replica| replica.node() == leader);
            match Box::pin(self.query_elsewhere(requester, &record, request.clone(), consistency)).await {
                Ok(answer) => answer,
                // This replica reports the failure, if it is the query's own.
                Err(_) => pending().await,
            }
        };
        tokio::select! {
            biased;
            answered = here => answered,
            answer = of_leader => Ok(answer),
        }
    }
}
