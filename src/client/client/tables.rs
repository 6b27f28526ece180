//! Calls about the tables of typed machines. They outlast an election, and each write is applied once.

use tonic::{Request, Response, Status};

use super::credentials::Connection;
use super::session::retry::Retry;
use super::{ANSWER_BYTES_MAX, Client, RetryPolicy};
use crate::error::Error;
use crate::messages::tables::tables_client::TablesClient;
use crate::messages::tables::{
    CloseSnapshotRequest, DescribeRequest, DescribeResponse, ListRequest, OpenSnapshotRequest,
    OpenSnapshotResponse, ReadRequest, ReadResponse, SnapshotId, TableStatus, WriteRequest, WriteResponse,
};
use crate::time;

fn stub(channel: Connection) -> TablesClient<Connection> {
    TablesClient::new(channel).max_decoding_message_size(2 * ANSWER_BYTES_MAX)
}

impl Client {
    /// The JSON that describes a machine's tables; `None` if it has none, or the user may not see it.
    #[doc(hidden)]
    pub async fn table_description(&self, machine: &str) -> Result<Option<String>, Error> {
        match self.describe_tables(machine).await {
            Err(Error::Denied(_)) => Ok(None),
            described => Ok(Some(described?.description).filter(|json| !json.is_empty())),
        }
    }

    #[doc(hidden)]
    pub async fn describe_tables(&self, machine: &str) -> Result<DescribeResponse, Error> {
        let call = |channel, message| async move { stub(channel).describe(message).await };
        self.call(RetryPolicy::Always, DescribeRequest { machine: machine.into() }, call).await
    }

    #[doc(hidden)]
    pub async fn list_tables(&self, machine: &str, scan: bool) -> Result<Vec<TableStatus>, Error> {
        let call = |channel, message| async move { stub(channel).list(message).await };
        Ok(self.read_tables(ListRequest { machine: machine.into(), scan }, call).await?.tables)
    }

    #[doc(hidden)]
    pub async fn read_rows(&self, message: ReadRequest) -> Result<ReadResponse, Error> {
        self.read_tables(message, |channel, message| async move { stub(channel).read(message).await }).await
    }

    #[doc(hidden)]
    pub async fn open_table_snapshot(
        &self,
        machine: &str,
        keys_only: bool,
    ) -> Result<OpenSnapshotResponse, Error> {
        let call = |channel, message| async move { stub(channel).open_snapshot(message).await };
        self.read_tables(OpenSnapshotRequest { machine: machine.into(), keys_only }, call).await
    }

    #[doc(hidden)]
    pub async fn close_table_snapshot(&self, machine: &str, snapshot: SnapshotId) -> Result<(), Error> {
        let call = |channel, message| async move { stub(channel).close_snapshot(message).await };
        let message = CloseSnapshotRequest { machine: machine.into(), snapshot: Some(snapshot) };
        self.call(RetryPolicy::Always, message, call).await.map(|_| ())
    }

    #[doc(hidden)]
    pub async fn put_rows(&self, message: WriteRequest) -> Result<WriteResponse, Error> {
        self.write_table(message, |channel, message| async move { stub(channel).put(message).await }).await
    }

    #[doc(hidden)]
    pub async fn delete_rows(&self, message: WriteRequest) -> Result<WriteResponse, Error> {
        self.write_table(message, |channel, message| async move { stub(channel).delete(message).await }).await
    }

    #[doc(hidden)]
    pub async fn reindex_table(&self, message: WriteRequest) -> Result<WriteResponse, Error> {
        let call = |channel, message| async move { stub(channel).reindex(message).await };
        self.write_table(message, call).await
    }

    #[doc(hidden)]
    pub async fn purge_table(&self, message: WriteRequest) -> Result<WriteResponse, Error> {
        self.write_table(message, |channel, message| async move { stub(channel).purge(message).await }).await
    }

    async fn read_tables<M: Clone, A, F>(
        &self,
        message: M,
        call: impl Fn(Connection, Request<M>) -> F + Copy,
    ) -> Result<A, Error>
    where
        F: Future<Output = Result<Response<A>, Status>>,
    {
        let attempt = |client: Client| {
            let message = message.clone();
            async move { client.call(RetryPolicy::Always, message, call).await }
        };
        self.with_retries("a read of tables", attempt).await
    }

    /// All attempts have one idempotency key, so that a late one cannot undo the write of another client.
    async fn write_table<F>(
        &self,
        mut message: WriteRequest,
        call: impl Fn(Connection, Request<WriteRequest>) -> F + Copy,
    ) -> Result<WriteResponse, Error>
    where
        F: Future<Output = Result<Response<WriteResponse>, Status>>,
    {
        message.idempotency_key = format!("{:016x}{:016x}", time::seed(), time::seed());
        let (request, mut tries) = ("the write to the table", Retry::within(self.timeout));
        loop {
            let client = self.clone().with_timeout(tries.next());
            let attempt = client.call(RetryPolicy::IfNotDone, message.clone(), call);
            let why = match tokio::time::timeout(tries.left(), attempt).await {
                Ok(Ok(answer)) => return Ok(answer),
                Ok(Err(why)) if why.is_rate_limit() => Error::Overloaded(why.to_string()),
                Ok(Err(why)) => why,
                Err(_) => return Err(tries.late_under_way(request)),
            };
            tries.again(request, why).await?;
        }
    }
}
