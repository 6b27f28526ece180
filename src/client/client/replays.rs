//! The call that records a replay.

use std::time::Duration;

use super::{ANSWER_BYTES_MAX, Client, RetryPolicy};
use crate::error::Error;
use crate::proto::v1::replays_client::ReplaysClient;
use crate::proto::v1::{RecordReplayRequest, RecordReplayResponse};

/// The least timeout. A node may have to compile a module and to ask several replicas.
const RECORD_TIMEOUT: Duration = Duration::from_secs(600);

impl Client {
    /// A replay file of a machine.
    #[doc(hidden)]
    pub async fn record_replay(&self, message: RecordReplayRequest) -> Result<RecordReplayResponse, Error> {
        let call = |channel, message| async move {
            ReplaysClient::new(channel).max_decoding_message_size(2 * ANSWER_BYTES_MAX).record(message).await
        };
        let client = self.clone().with_timeout(self.timeout.max(RECORD_TIMEOUT));
        client.call(RetryPolicy::IfNotDone, message, call).await
    }
}
