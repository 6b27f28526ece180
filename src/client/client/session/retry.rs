//! Decides when a request is retried, and which error it ends with if it has no answer.

use std::time::Duration;

use crate::error::Error;
use crate::machine::indexing::INDEX_NOT_READY_CODE;
use crate::machine::outcome::Refusal;
use crate::time::{self, Clock};

/// Time limit of the first attempt, after which another node is tried. It doubles with each attempt, so that
/// retries do not overload a slow cluster.
const FIRST_TRY: Duration = Duration::from_secs(2);
/// Maximum time limit of an attempt.
const TRY_MAX: Duration = Duration::from_secs(30);
/// The slowest upload that an attempt waits for. No client sees how much of a request has arrived.
const UPLOAD_BYTES_PER_SECOND: u64 = 8_000;
/// Pause after the first failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
/// Maximum pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The least pause after a limit on the rate or an unfinished index, as in a node's `retry-after`.
const RETRY_AFTER_MS: u64 = 1_000;
/// The time that must remain after that pause. An attempt that is cut short would leave its command in doubt.
const LAST_TRY: Duration = Duration::from_millis(500);

/// Whether an attempt that ended with an error may have been carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Certainty {
    /// It was not carried out; a later attempt may be, perhaps at another node.
    NotDone,
    /// It may have been carried out.
    Unknown,
    /// A retry would end in the same way.
    Final,
}

fn fate(error: &Error) -> Certainty {
    match error {
        Error::Unavailable(_) | Error::NotLeader { .. } | Error::Overloaded(_) | Error::NumberAhead(_) => {
            Certainty::NotDone
        }
        Error::Unknown(_) | Error::DeadlineExceeded(_) | Error::Fault(_) | Error::Damaged(_) => {
            Certainty::Unknown
        }
        _ => Certainty::Final,
    }
}

/// The attempts at one request, until one is answered or the time is over.
pub struct Retry {
    clock: Clock,
    timeout: Duration,
    failed: u32,
    /// The time that the request may take on a slow link.
    upload: Duration,
    /// The error of an attempt that may have been carried out.
    doubt: Option<Error>,
    /// The last error of an attempt that was not carried out. It may explain why others had no answer.
    rejection: Option<Error>,
}

impl Retry {
    /// Begins a request that may take up to `timeout`.
    pub fn within(timeout: Duration) -> Retry {
        Retry {
            clock: Clock::start(),
            timeout,
            failed: 0,
            upload: Duration::ZERO,
            doubt: None,
            rejection: None,
        }
    }

    /// Gives the attempts after the first the time to send `request` over a slow link.
    pub fn await_upload(&mut self, request: &[u8]) {
        self.upload = Duration::from_secs(request.len() as u64 / UPLOAD_BYTES_PER_SECOND);
    }

    /// The time limit of all attempts together.
    pub fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Whether a failed attempt may have been carried out.
    pub fn is_in_doubt(&self) -> bool {
        self.doubt.is_some()
    }

    /// The remaining time.
    pub fn left(&self) -> Duration {
        self.timeout.saturating_sub(Duration::from_nanos(self.clock.elapsed_ns()))
    }

    /// Time limit of the next attempt.
    pub fn next(&self) -> Duration {
        // Silence may be a frozen node or a slow upload. The first attempt leaves time for another node.
        (doubled(FIRST_TRY, self.failed, TRY_MAX) + self.upload * self.failed.min(1)).min(self.left())
    }

    pub fn failed(&self) -> u32 {
        self.failed
    }

    /// Waits until the next attempt, after one that ended with `why`.
    ///
    /// # Errors
    /// The final error, if there is no next attempt. `request` names the request in it.
    pub async fn again(&mut self, request: &str, why: Error) -> Result<(), Error> {
        if why.is_rate_limit() && self.wait_if_time_remains().await {
            return Ok(());
        }
        match fate(&why) {
            Certainty::Final => return Err(self.final_error(request, why)),
            // The first doubt usually names the cause, and later ones only its effects.
            Certainty::Unknown => drop(self.doubt.get_or_insert_with(|| why.clone())),
            Certainty::NotDone => self.rejection = Some(why.clone()),
        }
        let pause = doubled(FIRST_PAUSE, self.failed, PAUSE_MAX);
        self.failed += 1;
        // Half of it is random, so that clients that failed together do not retry together.
        let half_ms = pause.as_millis() as u64 / 2;
        let pause = Duration::from_millis(half_ms + time::seed() % (half_ms + 1));
        if pause >= self.left() {
            return Err(self.late(request, &why));
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }

    /// Waits until the next attempt, if a refusal is for an unfinished index or count. Returns whether there
    /// is one.
    pub async fn wait_for_index(&self, Refusal { code, message }: &Refusal) -> bool {
        // Machines without tables have their own uses for the code.
        *code == INDEX_NOT_READY_CODE
            && [" of the table ", " is not ready"].iter().all(|words| message.contains(words))
            && self.wait_if_time_remains().await
    }

    /// Notes that no earlier attempt was carried out, or ever will be.
    pub fn clear_doubt(&mut self) {
        self.doubt = None;
    }

    async fn wait_if_time_remains(&self) -> bool {
        let pause = Duration::from_millis(RETRY_AFTER_MS + time::seed() % (RETRY_AFTER_MS / 4));
        let has_time = pause + LAST_TRY <= self.left();
        if has_time {
            tokio::time::sleep(pause).await;
        }
        has_time
    }

    /// The error if the time runs out during an attempt.
    pub fn late_under_way(&self, request: &str) -> Error {
        let timeout_ms = self.timeout.as_millis();
        let doubt = self.doubt.as_ref().map(|doubt| format!(": {doubt}")).unwrap_or_default();
        Error::DeadlineExceeded(format!(
            "{request} had no answer within {timeout_ms} ms: whether it was done is unknown{doubt}{}",
            self.rejection()
        ))
    }

    fn rejection(&self) -> String {
        self.rejection.as_ref().map(|why| format!("; one attempt was rejected: {why}")).unwrap_or_default()
    }

    fn late(&self, request: &str, why: &Error) -> Error {
        let timeout_ms = self.timeout.as_millis();
        match &self.doubt {
            None => Error::Unavailable(format!("{request} was not done within {timeout_ms} ms: {why}")),
            Some(doubt) => Error::DeadlineExceeded(format!(
                "{request} had no answer within {timeout_ms} ms: whether it was done is unknown: {doubt}{}",
                self.rejection()
            )),
        }
    }

    /// Returns the final error. If an earlier attempt may have been carried out, it says so.
    fn final_error(&self, request: &str, why: Error) -> Error {
        match (&self.doubt, why) {
            (Some(doubt), why) if !speaks_for_all(&why) => Error::Unknown(format!(
                "whether {request} was done is unknown: {doubt}; it was sent again, and failed: {why}"
            )),
            (_, why) => why,
        }
    }
}

/// Whether an error is about all attempts at a command, not only about the last.
fn speaks_for_all(error: &Error) -> bool {
    matches!(error, Error::SessionExpired(_) | Error::NumberPassed(_) | Error::KeyReused(_))
}

fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2_u32.saturating_pow(times)).min(max)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unknown() -> Error {
        Error::Unknown("the connection broke".into())
    }

    #[tokio::test]
    async fn only_requests_that_were_not_done_or_have_an_unknown_outcome_are_retried() {
        let again = [unknown(), Error::Unavailable("x".into()), Error::NotLeader { leader: None }];
        let mut tries = Retry::within(Duration::from_secs(60));
        for why in again {
            assert!(tries.again("it", why).await.is_ok());
        }
        assert_eq!(tries.failed(), 3);
        for why in [Error::TooLarge("x".into()), Error::NotFound("x".into())] {
            let ended = Retry::within(Duration::from_secs(60)).again("it", why.clone()).await.unwrap_err();
            assert_eq!(format!("{ended:?}"), format!("{why:?}"));
        }
    }

    #[tokio::test]
    async fn a_later_refusal_does_not_say_that_an_earlier_sending_was_not_done() {
        let mut tries = Retry::within(Duration::from_secs(60));
        tries.again("it", unknown()).await.unwrap();
        let ended = tries.again("it", Error::NotFound("no machine".into())).await.unwrap_err();
        assert!(matches!(&ended, Error::Unknown(text) if text.contains("no machine")), "{ended:?}");
        let expired = tries.again("it", Error::SessionExpired("ended".into())).await.unwrap_err();
        assert!(matches!(expired, Error::SessionExpired(_)));
    }

    #[tokio::test]
    async fn at_the_end_of_its_time_the_error_says_whether_the_fate_is_known() {
        let late = async |whys: Vec<Error>| {
            let mut tries = Retry::within(Duration::from_millis(20));
            for why in whys.iter().cycle() {
                if let Err(ended) = tries.again("it", why.clone()).await {
                    return ended;
                }
            }
            unreachable!("the time is over at some point")
        };
        let not_done = late(vec![Error::Unavailable("no leader".into())]).await;
        assert!(matches!(&not_done, Error::Unavailable(text) if text.contains("not done")), "{not_done:?}");
        let open = late(vec![unknown(), Error::Unavailable("no leader".into())]).await;
        assert!(matches!(&open, Error::DeadlineExceeded(text) if text.contains("unknown")), "{open:?}");
    }

    #[test]
    fn waits_grow_up_to_their_bound() {
        assert_eq!(doubled(FIRST_PAUSE, 0, PAUSE_MAX), FIRST_PAUSE);
        assert_eq!(doubled(FIRST_PAUSE, 3, PAUSE_MAX), FIRST_PAUSE * 8);
        assert_eq!(doubled(FIRST_PAUSE, u32::MAX, PAUSE_MAX), PAUSE_MAX);
    }
}
