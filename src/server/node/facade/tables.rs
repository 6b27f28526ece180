//! The methods of [`Node`] for the rows of tables.

use super::Node;
use crate::error::Error;
use crate::messages::tables::{WriteRequest, WriteResponse};
use crate::node::rpc::{TablesAnswer, TablesQuery};
use crate::node::tables::TableWrite;

impl Node {
    /// Reads tables, on a node that has a replica.
    pub(crate) async fn read_tables(&self, query: TablesQuery) -> Result<TablesAnswer, Error> {
        self.parts.tables.read(query).await
    }

    /// Writes to a table through the guest's library. The caller has checked the right `manage`.
    pub(crate) async fn write_table(
        &self,
        kind: TableWrite,
        request: WriteRequest,
    ) -> Result<WriteResponse, Error> {
        self.parts.tables.write(&self.requester, kind, request).await
    }
}
