//! The messages by which a node reads tables from the replica of another.

use prost::Message;

use crate::messages::tables::{
    CloseSnapshotRequest, ListRequest, ListResponse, OpenSnapshotRequest, OpenSnapshotResponse, ReadRequest,
    ReadResponse, SnapshotId,
};

#[derive(Clone, PartialEq, Message)]
pub struct TablesCall {
    #[prost(oneof = "TablesQuery", tags = "1,2,3,4")]
    pub query: Option<TablesQuery>,
}

/// A request that a replica answers.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum TablesQuery {
    #[prost(message, tag = "1")]
    List(ListRequest),
    #[prost(message, tag = "2")]
    Read(Box<ReadRequest>),
    #[prost(message, tag = "3")]
    Open(OpenSnapshotRequest),
    #[prost(message, tag = "4")]
    Close(CloseSnapshotRequest),
}

impl TablesQuery {
    /// The machine's name, and the snapshot that the request is about.
    pub fn target(&self) -> (&str, Option<SnapshotId>) {
        match self {
            TablesQuery::List(request) => (&request.machine, None),
            TablesQuery::Read(request) => (&request.machine, request.snapshot),
            TablesQuery::Open(request) => (&request.machine, None),
            TablesQuery::Close(request) => (&request.machine, request.snapshot),
        }
    }
}

/// The answer to a [`TablesQuery`]. The fields for other kinds of request are empty.
#[derive(Clone, PartialEq, Message)]
pub struct TablesAnswer {
    #[prost(message, required, tag = "1")]
    pub list: ListResponse,
    #[prost(message, required, tag = "2")]
    pub page: ReadResponse,
    #[prost(message, required, tag = "3")]
    pub opened: OpenSnapshotResponse,
}
