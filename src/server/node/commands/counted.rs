//! Counts the commands of strangers against their limits, and their crashes.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::{Command, Commands, Once};
use crate::error::Error;
use crate::machine::outcome::{HostCode, Outcome};
use crate::machine::principal::{CallerKind, Principal};
use crate::messages::Applied;
use crate::node::requester::Requester;
use crate::node::router::stream_order;

/// Anonymous callers share their idempotency keys, so only chance keeps those apart.
const ANONYMOUS_KEY_BYTES_MIN: usize = 20;

impl Commands {
    pub(super) fn send_counted(
        self: &Arc<Self>,
        requester: &Requester,
        machine: &str,
        command: Command,
    ) -> CountedCall<(Applied, Option<String>)> {
        let commands = self.clone();
        let requester = requester.clone();
        let machine = machine.to_owned();

        CountedCall(Some(Box::pin(async move {
            let bytes = command.bytes.clone();
            requester.check_crashes(&machine, &bytes)?;
            requester.count_command()?;
            if let Once::Key(text) = &command.once {
                check_anonymous_key(requester.text(), text)?;
            }

            let (applied, reason) = commands.propose(&requester, &machine, command).await?;
            if matches!(applied.outcome, Outcome::Host(HostCode::Trapped | HostCode::Exhausted)) {
                requester.count_crash(&machine, &bytes);
            }
            Ok((applied, reason))
        })))
    }
}

fn check_anonymous_key(user: &str, key: &str) -> Result<(), Error> {
    if Principal::of(user).kind != CallerKind::Anonymous || key.len() >= ANONYMOUS_KEY_BYTES_MIN {
        return Ok(());
    }
    Err(Error::Invalid(format!(
        "the idempotency key has {} bytes, and needs at least {ANONYMOUS_KEY_BYTES_MIN}, because all \
         anonymous callers share their keys: use a random UUID",
        key.len()
    )))
}

type BoxedCall<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

/// A call that runs to its end even if it is dropped, so that a client cannot hide a crash by leaving.
pub(super) struct CountedCall<T: Send + 'static>(Option<BoxedCall<T>>);

impl<T: Send + 'static> Future for CountedCall<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(self.0.as_mut().expect("the call has not ended").as_mut().poll(context));
        self.0 = None;
        Poll::Ready(result)
    }
}

impl<T: Send + 'static> Drop for CountedCall<T> {
    fn drop(&mut self) {
        if let Some(call) = self.0.take().filter(|_| !std::thread::panicking())
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(stream_order::abandoned(call));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_call_whose_client_has_left_runs_to_its_end() {
        let (sender, receiver) = oneshot::channel();
        drop(CountedCall(Some(Box::pin(async move { Ok(sender.send(())) }))));
        receiver.await.unwrap();
    }
}
