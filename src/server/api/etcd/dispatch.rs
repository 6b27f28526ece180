//! Dispatches requests to etcd's services. Reads, writes and watches are the most frequent, so their services
//! are found by name alone; everything else passes through a router, which costs as much as a read.

use std::convert::Infallible;
use std::future::ready;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::Router;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

use super::context::EtcdContext;
use super::kv::KvService;
use super::message_size::Bounded;
use super::methods::{Methods, split};
use super::raw::RawServer;
use super::watch::WatchService;
use super::{require_leader, status};
use crate::api::origins::is_grpc;
use crate::api::{audit, auth};

/// All services of the etcd API, with fast paths to the most frequent ones.
#[derive(Clone)]
pub struct Dispatcher {
    pub etcd: Arc<EtcdContext>,
    pub kv: RawServer<KvService>,
    pub watch: RawServer<WatchService>,
    /// All services, and the gateway.
    pub router: Router,
    pub methods: Arc<Methods>,
}

impl Service<http::Request<Body>> for Dispatcher {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<http::Response<Body>, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        // Services are always ready.
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let wants_leader = require_leader::is_wanted(request.headers());
        let service = service(request.uri().path());
        let is_kv = service == RawServer::<KvService>::NAME;
        if !is_kv && service != RawServer::<WatchService>::NAME {
            return self.call_other(request);
        }
        let entry = match auth::admit(&self.etcd.context, &mut request) {
            Ok(entry) => entry,
            Err(refusal) => {
                return Box::pin(ready(Ok(Status::from(status::of_refusal(&refusal)).into_http())));
            }
        };
        let request = request.map(Bounded::new);
        let mut answer = if is_kv { self.kv.call(request) } else { self.watch.call(request) };
        if let Some(entry) = entry {
            answer = Box::pin(audit::follow(entry, answer, audit::code_of_call));
        }
        if !wants_leader {
            return answer;
        }
        let etcd = self.etcd.clone();
        Box::pin(async move {
            Ok(require_leader::respond_with_leader(&etcd, answer.map(|Ok(answer)| answer)).await)
        })
    }
}

impl Dispatcher {
    /// Calls another service or a page through the router, or refuses an unknown method.
    fn call_other(
        &mut self,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, Infallible>> {
        if !is_grpc(&request) {
            return Box::pin(self.router.call(request).map(|answer| Ok(answer?.map(Body::new))));
        }
        match self.methods.find(request.uri().path()) {
            Ok(form) => Box::pin(
                self.router
                    .call(request)
                    .map(move |answer| Ok(form.answer_in_etcds_words(answer?.map(Body::new)))),
            ),
            Err(unknown) => Box::pin(ready(Ok(unknown.into_http()))),
        }
    }
}

/// The service of a path `/SERVICE/METHOD`.
fn service(path: &str) -> &str {
    split(path).map_or("", |(service, _)| service)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_named_by_the_first_part_of_a_path() {
        assert_eq!(service("/etcdserverpb.KV/Range"), "etcdserverpb.KV");
        for other in ["", "/", "/health", "etcdserverpb.KV/Range", "/etcdserverpb.KV/x/Range"] {
            assert_ne!(service(other), "etcdserverpb.KV", "{other:?}");
        }
    }
}
