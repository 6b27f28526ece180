//! The gRPC services `Destinations` and `DestinationSetup`: set, compare, rotate, remove and list
//! destinations.
//!
//! Promises: no response or audit line has a secret, the value of a header, or the path or query of a URL.

use prost::Message;
use tonic::{Request, Response, Status};

use crate::access::v1::{DestinationOptions, OauthClient};
use crate::api::{GrpcResult, GrpcServices, audit, page, refused};
use crate::catalog::{self, Destination, Header};
use crate::error::Error;
use crate::id::Digest;
use crate::node::origin;
use crate::proto::destinations::v1::destination_setup_server::DestinationSetup;
use crate::proto::destinations::v1::{DestinationPage, DestinationWithOptions};
use crate::proto::v1;
use crate::proto::v1::destinations_server::Destinations;

/// The time limit of an attempt if the client gives none.
const TIMEOUT_MS: u64 = 30_000;
/// The same for a service that ignores idempotency keys, where a request may have no second attempt.
const SINGLE_TIMEOUT_MS: u64 = 600_000;
/// The most destinations in one response. Their patterns and headers can be large.
const PAGE_MAX: usize = 100;

type Changed = GrpcResult<v1::ChangeDestinationResponse>;
type Compared = GrpcResult<v1::CompareDestinationResponse>;

impl GrpcServices {
    async fn store(&self, (destination, keep_secrets): (Destination, bool)) -> Changed {
        note_action("set", &destination.name);
        let v1::Destination { name, origin, machines, secrets, .. } = describe(&destination);
        let allowed =
            destination.rules.as_ref().map(|it| format!(", allowing {:?}", it.allow)).unwrap_or_default();
        let (created, late_nodes) =
            self.0.node.set_destination(destination, keep_secrets).await.map_err(refused)?;
        let secret = match (created || !keep_secrets, secrets) {
            (false, _) => "",
            (true, 0) => ", without a secret",
            (true, _) => ", with a new secret",
        };
        audit::note_details(format_args!(
            "set the destination {name:?} to {origin}{secret}, for {machines:?}{allowed}"
        ));
        Ok(Response::new(v1::ChangeDestinationResponse { created, late_nodes }))
    }

    async fn differences(&self, (mut new, keep_secrets): (Destination, bool)) -> Compared {
        let Some(stored) = self.0.node.replaced_destination(&mut new).await.map_err(refused)? else {
            return Ok(Response::new(v1::CompareDestinationResponse::default()));
        };
        let is_same_secret =
            new.secrets.first().map_or(stored.secrets.is_empty(), |secret| stored.secrets.contains(secret));
        // A destination of an earlier release stays as it is until there is something to declare.
        let is_same_mask =
            new.masking.as_ref().is_none_or(|it| *it == stored.masking.clone().unwrap_or_default());
        let parts = [
            ("url", stored.url == new.url),
            ("machines", stored.machines == new.machines),
            ("headers", stored.headers == new.headers),
            ("secret", keep_secrets || is_same_secret),
            ("timeout", stored.timeout_ms == new.timeout_ms),
            ("rules", stored.rules == new.rules),
            ("mask", is_same_mask),
            ("oauth", stored.oauth == new.oauth),
        ];
        let differences = parts.iter().filter(|(_, is_equal)| !is_equal).map(|(part, _)| part.to_string());
        // The record has a secret or a salt, so its digest gives nothing away.
        let version = Digest::of(&stored.encode_to_vec()).to_string();
        Ok(Response::new(v1::CompareDestinationResponse { version, differences: differences.collect() }))
    }

    /// A page of the destinations, and their options without secrets.
    async fn destination_page(
        &self,
        request: v1::ListDestinationsRequest,
    ) -> Result<DestinationPage, Status> {
        let v1::ListDestinationsRequest { limit, after } = request;
        let all = self.0.node.destinations().await.map_err(refused)?;
        let (listed, more) = page(all, Some(&after), limit, PAGE_MAX, |destination| &destination.name);
        let destinations = listed.iter().map(|destination| describe(destination)).collect();
        let options = listed.iter().map(|destination| {
            let redacted =
                |it: &OauthClient| OauthClient { token_url: origin(&it.token_url), ..OauthClient::default() };
            DestinationOptions { oauth: destination.oauth.as_ref().map(redacted), ..destination.options() }
        });
        let page = Some(v1::ListDestinationsResponse { destinations, more });
        Ok(DestinationPage { page, options: options.collect() })
    }
}

#[tonic::async_trait]
impl DestinationSetup for GrpcServices {
    async fn set(&self, request: Request<DestinationWithOptions>) -> Changed {
        self.store(requested(request.into_inner())).await
    }

    async fn compare(&self, request: Request<DestinationWithOptions>) -> Compared {
        self.differences(requested(request.into_inner())).await
    }

    async fn list(&self, request: Request<v1::ListDestinationsRequest>) -> GrpcResult<DestinationPage> {
        self.destination_page(request.into_inner()).await.map(Response::new)
    }
}

#[tonic::async_trait]
impl Destinations for GrpcServices {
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
}

/// The destination of a request, and whether an existing one keeps its secrets.
fn requested(request: DestinationWithOptions) -> (Destination, bool) {
    let DestinationOptions { rules, masking, oauth } = request.options.unwrap_or_default();
    let v1::SetDestinationRequest { name, url, machines, headers, secret, keep_secrets, timeout_ms } =
        request.destination.unwrap_or_default();
    let ignores_keys = rules.as_ref().is_some_and(|rules| rules.idempotency_keys == Some(false));
    let timeout_ms = match timeout_ms {
        0 if ignores_keys => SINGLE_TIMEOUT_MS,
        0 => TIMEOUT_MS,
        given => given,
    };

    let header = |v1::DestinationHeader { name, value }| Header { name, value };
    let destination = Destination {
        name,
        url,
        secrets: if secret.is_empty() { Vec::new() } else { vec![secret.into()] },
        headers: headers.into_iter().map(header).collect(),
        machines,
        timeout_ms,
        rules,
        masking: Some(masking.unwrap_or_default()),
        oauth,
        ..Destination::default()
    };
    (destination, keep_secrets)
}

/// Notes a request in the audit log. An invalid name is left out, because it may be a URL in the wrong place.
fn note_action(action: &str, name: &str) {
    if catalog::check_full_name(name).is_ok() {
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
        origin: origin(&destination.url),
        machines: destination.machines.clone(),
        header_names: destination.headers.iter().map(|header| header.name.clone()).collect(),
        secrets: destination.secrets.len() as u32,
        timeout_ms: destination.timeout_ms,
    }
}
