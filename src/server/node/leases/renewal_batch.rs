//! Collects the lease renewals that wait for the next operation in the log.

use std::collections::HashMap;

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::error::Error;
use crate::id::GroupId;

/// Maximum number of leases in one operation: bounds how long commands wait behind it.
pub(super) const LEASES_MAX: usize = 2_000;

/// For each lease of a request, its new time to live in milliseconds; 0 if there is no such lease.
pub(super) type RenewalResult = Result<Vec<u64>, Error>;

/// A client's leases that wait to be renewed.
pub(super) struct Request {
    pub(super) leases: Vec<u64>,
    pub(super) reply: oneshot::Sender<RenewalResult>,
}

/// Renewals that wait to be sent, by group. A group that is in the map has a task that sends them.
#[derive(Default)]
pub struct RenewalBatcher {
    waiting: Mutex<HashMap<GroupId, Vec<Request>>>,
}

impl RenewalBatcher {
    /// Adds a request. Returns true if the group has no sending task: the caller must start it.
    pub(super) fn add(&self, group: GroupId, request: Request) -> bool {
        let mut waiting = self.waiting.lock();
        let first = !waiting.contains_key(&group);
        waiting.entry(group).or_default().push(request);
        first
    }

    /// Takes the requests for the next operation. If none waits, removes the group and returns `None`.
    pub(super) fn take(&self, group: GroupId) -> Option<Vec<Request>> {
        let mut waiting = self.waiting.lock();
        let requests = waiting.get_mut(&group)?;
        let mut leases = 0;
        let fits = |request: &Request| {
            leases += request.leases.len();
            leases <= LEASES_MAX
        };
        // No request has more leases than an operation may have, so the first one always fits.
        let count = requests.iter().map(fits).take_while(|fits| *fits).count();
        if count == 0 {
            waiting.remove(&group);
            return None;
        }
        Some(requests.drain(..count).collect())
    }

    /// Drops the waiting requests of a group, whose callers then get an error.
    pub(super) fn drop_waiting(&self, group: GroupId) {
        self.waiting.lock().remove(&group);
    }

    /// The number of leases that wait.
    pub(super) fn count(&self, group: GroupId) -> usize {
        let waiting = self.waiting.lock();
        waiting.get(&group).map_or(0, |requests| requests.iter().map(|request| request.leases.len()).sum())
    }
}

/// Sends each request the result for its own leases.
pub(super) fn send_results(requests: Vec<Request>, answer: RenewalResult) {
    let mut from = 0;
    for Request { leases, reply } in requests {
        let to = from + leases.len();
        // Fails if the caller is gone.
        let _ = reply.send(answer.as_ref().map(|ttls_ms| ttls_ms[from..to].to_vec()).map_err(Error::clone));
        from = to;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn request(leases: usize) -> (Request, oneshot::Receiver<RenewalResult>) {
        let (reply, answer) = oneshot::channel();
        (Request { leases: vec![1; leases], reply }, answer)
    }

    #[test]
    fn the_first_one_sees_to_the_others_until_none_waits() {
        let renewals = RenewalBatcher::default();
        assert!(renewals.add(GROUP, request(3).0));
        assert!(!renewals.add(GROUP, request(2).0));
        assert!(renewals.add(GroupId(8), request(1).0));
        assert_eq!(renewals.count(GROUP), 5);
        assert_eq!(renewals.take(GROUP).map(|requests| requests.len()), Some(2));
        assert!(!renewals.add(GROUP, request(1).0), "the task is still running");
        assert_eq!(renewals.take(GROUP).map(|requests| requests.len()), Some(1));
        assert!(renewals.take(GROUP).is_none());
        assert!(renewals.add(GROUP, request(1).0));
    }

    #[test]
    fn an_operation_has_a_bounded_number_of_leases_and_requests_stay_whole() {
        let renewals = RenewalBatcher::default();
        for leases in [LEASES_MAX, 1, LEASES_MAX - 1, 1] {
            renewals.add(GROUP, request(leases).0);
        }
        let mut taken = Vec::new();
        while let Some(requests) = renewals.take(GROUP) {
            taken.push(requests.iter().map(|request| request.leases.len()).sum::<usize>());
        }
        assert_eq!(taken, [LEASES_MAX, LEASES_MAX, 1]);
    }

    #[tokio::test]
    async fn each_request_gets_the_results_of_its_own_leases() {
        let ((one, reply_one), (two, reply_two)) = (request(2), request(1));
        send_results(vec![one, two], Ok(vec![5, 0, 9]));
        assert_eq!(reply_one.await.unwrap().unwrap(), [5, 0]);
        assert_eq!(reply_two.await.unwrap().unwrap(), [9]);
        let ((one, reply_one), (two, reply_two)) = (request(2), request(1));
        send_results(vec![one, two], Err(Error::Unavailable("no leader".into())));
        assert!(matches!(reply_one.await.unwrap(), Err(Error::Unavailable(_))));
        assert!(matches!(reply_two.await.unwrap(), Err(Error::Unavailable(_))));
    }
}
