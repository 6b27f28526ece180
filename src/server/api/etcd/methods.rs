//! Looks up methods, and returns the errors of etcd's gRPC library for unknown methods and malformed
//! messages.
//!
//! Clients distinguish a missing method from a failure by these texts. Must never interpret a message.

use std::collections::HashMap;

use prost_reflect::DescriptorPool;
use tonic::body::Body;
use tonic::codegen::http;
use tonic::{Code, Status};

use crate::proto::etcd::DESCRIPTORS;

/// Beginning of prost's error for a malformed message.
const UNREADABLE: &str = "failed to decode Protobuf message";

/// Whether a method has streams of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One request, one answer.
    Single,
    /// A stream in one direction, or in both.
    Stream,
}

impl Form {
    /// The status for a malformed request.
    pub fn unreadable(self, why: impl std::fmt::Display) -> Status {
        let words = match self {
            Form::Single => "grpc: error unmarshalling request",
            Form::Stream => "grpc: failed to unmarshal the received message",
        };
        Status::internal(format!("{words}: {why}"))
    }

    /// Returns `status` unchanged, unless it is prost's for a malformed request: then returns etcd's.
    pub fn to_etcd_status(self, status: Status) -> Status {
        match status.code() == Code::Internal && status.message().starts_with(UNREADABLE) {
            true => self.unreadable(status.message()),
            false => status,
        }
    }

    /// Replaces prost's status for a malformed request in an answer that has no messages.
    pub fn answer_in_etcds_words(self, answer: http::Response<Body>) -> http::Response<Body> {
        match Status::from_header_map(answer.headers()) {
            Some(status) if status.code() == Code::Internal => self.to_etcd_status(status).into_http(),
            _ => answer,
        }
    }
}

/// The status for a method that its service does not have.
pub fn unknown_method(service: &str, method: &str) -> Status {
    Status::unimplemented(format!("unknown method {method} for service {service}"))
}

/// The methods of all services.
pub struct Methods(HashMap<String, HashMap<String, Form>>);

impl Methods {
    /// The methods of etcd, and of the health service.
    pub fn of_etcd() -> Methods {
        let mut pool =
            DescriptorPool::decode(DESCRIPTORS).expect("the build has just encoded these descriptors");
        let health = pool.decode_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET);
        health.expect("the library has tested its descriptors");
        let form = |streams| if streams { Form::Stream } else { Form::Single };
        let services = pool.services().map(|service| {
            let methods = service.methods().map(|method| {
                let streams = method.is_client_streaming() || method.is_server_streaming();
                (method.name().to_owned(), form(streams))
            });
            (service.full_name().to_owned(), methods.collect())
        });
        Methods(services.collect())
    }

    /// Finds the method of a path `/SERVICE/METHOD`.
    ///
    /// # Errors
    /// The status of etcd's library for an unknown path.
    pub fn find(&self, path: &str) -> Result<Form, Status> {
        let Some((service, method)) = split(path) else {
            return Err(Status::unimplemented(format!("malformed method name: {path:?}")));
        };
        let Some(methods) = self.0.get(service) else {
            return Err(Status::unimplemented(format!("unknown service {service}")));
        };
        methods.get(method).copied().ok_or_else(|| unknown_method(service, method))
    }
}

/// Splits a path into its service and its method, at the last slash: a method's name has none.
pub fn split(path: &str) -> Option<(&str, &str)> {
    path.strip_prefix('/')?.rsplit_once('/')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_method_is_found_and_unknown_ones_are_named() {
        let methods = Methods::of_etcd();
        for (path, form) in [
            ("/etcdserverpb.KV/Range", Form::Single),
            ("/etcdserverpb.KV/RangeStream", Form::Stream),
            ("/etcdserverpb.Lease/LeaseKeepAlive", Form::Stream),
            ("/etcdserverpb.Maintenance/Snapshot", Form::Stream),
            ("/v3electionpb.Election/Observe", Form::Stream),
            ("/v3lockpb.Lock/Lock", Form::Single),
            ("/grpc.health.v1.Health/Check", Form::Single),
            ("/grpc.health.v1.Health/Watch", Form::Stream),
        ] {
            assert_eq!(methods.find(path).expect("known"), form, "{path}");
        }
        for (path, text) in [
            ("/etcdserverpb.KV/Rage", "unknown method Rage for service etcdserverpb.KV"),
            ("/etcdserverpb.KV/", "unknown method  for service etcdserverpb.KV"),
            ("/etcdserverpb.KV/x/Range", "unknown service etcdserverpb.KV/x"),
            ("/nobody.Service/Range", "unknown service nobody.Service"),
            ("/etcdserverpb.KV", "malformed method name: \"/etcdserverpb.KV\""),
        ] {
            let status = methods.find(path).expect_err("a path of nobody");
            assert_eq!((status.code(), status.message()), (Code::Unimplemented, text));
        }
    }

    #[test]
    fn only_decoding_errors_are_reworded() {
        let unread = <() as prost::Message>::decode(&b"\xff"[..]).expect_err("half a number");
        let status = Form::Single.to_etcd_status(Status::internal(unread.to_string()));
        assert!(status.message().starts_with("grpc: error unmarshalling request: "), "{status:?}");
        let other = Form::Stream.to_etcd_status(Status::internal("statehouse: the machine failed"));
        assert_eq!(other.message(), "statehouse: the machine failed");
    }
}
