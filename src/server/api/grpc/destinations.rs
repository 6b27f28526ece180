//! The gRPC service `Destinations`: sets, rotates, removes and lists the destinations of webhooks.
//!
//! Promises: no response or audit line has a secret, the value of a header, or the path or query of a URL.

use std::sync::Arc;

use tonic::{Request, Response};

use crate::api::{GrpcResult, ServiceContext, audit, page, refused};
use crate::catalog::{self, Destination, Header};
use crate::error::Error;
use crate::node::origin;
use crate::proto::v1;
use crate::proto::v1::destinations_server::Destinations;

/// The time limit of an attempt if the client gives none.
const TIMEOUT_MS: u64 = 30_000;
/// The most destinations in one response. Their patterns and headers can be large.
const PAGE_MAX: usize = 100;

type Changed = GrpcResult<v1::ChangeDestinationResponse>;

/// Implements the gRPC service `Destinations`.
pub struct DestinationsService(pub Arc<ServiceContext>);

#[tonic::async_trait]
impl Destinations for DestinationsService {
    async fn set(&self, request: Request<v1::SetDestinationRequest>) -> Changed {
        let v1::SetDestinationRequest { name, url, machines, headers, secret, keep_secrets, timeout_ms } =
            request.into_inner();
        note_action("set", &name);
        let header = |v1::DestinationHeader { name, value }| Header { name, value };
        let destination = Destination {
            name,
            url,
            secrets: vec![secret.into()],
            headers: headers.into_iter().map(header).collect(),
            machines,
            timeout_ms: if timeout_ms == 0 { TIMEOUT_MS } else { timeout_ms },
        };
        let v1::Destination { name, origin, machines, .. } = describe(&destination);
        let (created, late_nodes) =
            self.0.node.set_destination(destination, keep_secrets).await.map_err(refused)?;
        let secret = if created || !keep_secrets { ", with a new secret" } else { "" };
        audit::note_details(format_args!(
            "set the destination {name:?} to {origin}{secret}, for {machines:?}"
        ));
        Ok(Response::new(v1::ChangeDestinationResponse { created, late_nodes }))
    }

    async fn rotate(&self, request: Request<v1::RotateDestinationRequest>) -> Changed {
        let v1::RotateDestinationRequest { name, secret, finish } = request.into_inner();
        note_action(if finish { "remove the older secret of" } else { "add a secret to" }, &name);
        if finish && !secret.is_empty() {
            return Err(refused(Error::Invalid("the request needs either `secret` or `finish`".into())));
        }
        changed(self.0.node.rotate_destination(&name, (!finish).then(|| secret.into())).await)
    }

    async fn remove(&self, request: Request<v1::RemoveDestinationRequest>) -> Changed {
        let v1::RemoveDestinationRequest { name } = request.into_inner();
        note_action("remove", &name);
        changed(self.0.node.remove_destination(&name).await)
    }

    async fn list(
        &self,
        request: Request<v1::ListDestinationsRequest>,
    ) -> GrpcResult<v1::ListDestinationsResponse> {
        let v1::ListDestinationsRequest { limit, after } = request.into_inner();
        let all = self.0.node.destinations().await.map_err(refused)?;
        let (listed, more) = page(all, Some(&after), limit, PAGE_MAX, |destination| &destination.name);
        let destinations = listed.iter().map(|destination| describe(destination)).collect();
        Ok(Response::new(v1::ListDestinationsResponse { destinations, more }))
    }
}

/// Notes a request in the audit log. An invalid name is left out, because it may be a URL in the wrong place.
fn note_action(action: &str, name: &str) {
    if catalog::check_name(name).is_ok() {
        audit::note_details(format_args!("{action} the destination {name:?}"));
    }
}

fn changed(late_nodes: Result<Vec<String>, Error>) -> Changed {
    Ok(Response::new(v1::ChangeDestinationResponse {
        created: false,
        late_nodes: late_nodes.map_err(refused)?,
    }))
}

fn describe(destination: &Destination) -> v1::Destination {
    v1::Destination {
        name: destination.name.clone(),
        origin: origin(destination),
        machines: destination.machines.clone(),
        header_names: destination.headers.iter().map(|header| header.name.clone()).collect(),
        secrets: destination.secrets.len() as u32,
        timeout_ms: destination.timeout_ms,
    }
}
