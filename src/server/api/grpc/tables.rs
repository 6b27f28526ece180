//! The gRPC service `Tables`: checks the rights of operators' reads and writes, and audits them.

use tonic::{Request, Response, Status};

use crate::access::Right;
use crate::api::auth::Caller;
use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::node::{TableWrite, TablesAnswer, TablesQuery};
use crate::proto::tables::tables_server::Tables;
use crate::proto::tables::{
    CloseSnapshotRequest, CloseSnapshotResponse, DescribeRequest, DescribeResponse, ListRequest,
    ListResponse, OpenSnapshotRequest, OpenSnapshotResponse, ReadRequest, ReadResponse, WriteRequest,
    WriteResponse,
};

impl GrpcServices {
    async fn read_rows(&self, caller: Caller, query: TablesQuery) -> Result<TablesAnswer, Status> {
        let node = &self.0.node;
        caller.check(node, Right::Manage, query.target().0)?;
        // The answer to a write also tells a manager whether a key has a row.
        let shows_rows = match &query {
            TablesQuery::Read(request) => !request.keys_only || request.keys.is_empty(),
            TablesQuery::Open(request) => !request.keys_only,
            TablesQuery::List(_) | TablesQuery::Close(_) => false,
        };
        if shows_rows {
            caller.check(node, Right::Query, query.target().0)?;
        }
        node.read_tables(query).await.map_err(refused)
    }

    async fn write(&self, kind: TableWrite, request: Request<WriteRequest>) -> GrpcResult<WriteResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let request = request.into_inner();
        audit::note_details(format_args!("the table {}", request.table));
        caller.check(node, Right::Manage, &request.machine)?;
        audit::note_row_keys(request.rows.iter().map(|row| row.key.as_str()));
        caller.count_command(node).map_err(refused)?;
        let response = caller.through(node).write_table(kind, request).await.map_err(refused)?;
        if response.refusal.is_some() {
            audit::note_refusal();
        }
        Ok(Response::new(response))
    }
}

#[tonic::async_trait]
impl Tables for GrpcServices {
    async fn describe(&self, request: Request<DescribeRequest>) -> GrpcResult<DescribeResponse> {
        let (node, machine) = (&self.0.node, &request.get_ref().machine);
        Caller::of(request.extensions()).check_seen(node, machine)?;
        let description = node.table_description(machine).await.map_err(refused)?;
        let description = description.map(|description| description.to_json()).unwrap_or_default();
        Ok(Response::new(DescribeResponse {
            description,
            command_bytes_max: self.0.limits.command_bytes_max,
            cluster_version: node.catalog_version().0,
        }))
    }

    async fn list(&self, request: Request<ListRequest>) -> GrpcResult<ListResponse> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let request = request.into_inner();
        caller.check(node, Right::Manage, &request.machine)?;
        let sees_rows = caller.check(node, Right::Query, &request.machine).is_ok();
        let mut list = node.read_tables(TablesQuery::List(request)).await.map_err(refused)?.list;
        for table in list.tables.iter_mut().filter(|_| !sees_rows) {
            table
                .indexing
                .iter_mut()
                .chain(&mut table.migration)
                .for_each(|progress| progress.failures.clear());
        }
        Ok(Response::new(list))
    }

    async fn read(&self, request: Request<ReadRequest>) -> GrpcResult<ReadResponse> {
        let caller = Caller::of(request.extensions());
        audit::note_details(format_args!("the table {}", request.get_ref().table));
        let query = TablesQuery::Read(Box::new(request.into_inner()));
        Ok(Response::new(self.read_rows(caller, query).await?.page))
    }

    async fn open_snapshot(&self, request: Request<OpenSnapshotRequest>) -> GrpcResult<OpenSnapshotResponse> {
        let caller = Caller::of(request.extensions());
        Ok(Response::new(self.read_rows(caller, TablesQuery::Open(request.into_inner())).await?.opened))
    }

    async fn close_snapshot(
        &self,
        request: Request<CloseSnapshotRequest>,
    ) -> GrpcResult<CloseSnapshotResponse> {
        let caller = Caller::of(request.extensions());
        self.read_rows(caller, TablesQuery::Close(request.into_inner())).await?;
        Ok(Response::new(CloseSnapshotResponse {}))
    }

    async fn put(&self, request: Request<WriteRequest>) -> GrpcResult<WriteResponse> {
        self.write(TableWrite::Put, request).await
    }

    async fn delete(&self, request: Request<WriteRequest>) -> GrpcResult<WriteResponse> {
        self.write(TableWrite::Delete, request).await
    }

    async fn reindex(&self, request: Request<WriteRequest>) -> GrpcResult<WriteResponse> {
        self.write(TableWrite::Reindex, request).await
    }

    async fn purge(&self, request: Request<WriteRequest>) -> GrpcResult<WriteResponse> {
        self.write(TableWrite::Purge, request).await
    }
}
