//! Logins, leases and sessions. Each request is a call of its gRPC service, within this process.

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};

use super::calls::encode;
use super::exactly_once::{IDEMPOTENCY_KEY, SESSION_HEADERS};
use super::input::{BodyLimit, QueryString, parse_number};
use super::problem::Problem;
use super::route::ResourceAction;
use super::{Admitted, JSON, response};
use crate::api::GrpcServices;
use crate::api::proxies::copy_forwarded_for;
use crate::error::Error;
use crate::interface::{Field, Function, Type};
use crate::proto::v1;
use crate::proto::v1::leases_server::Leases;
use crate::proto::v1::sessions_server::Sessions;
use crate::proto::v1::users_server::Users;

const LIMIT: BodyLimit = BodyLimit { bytes_max: 16 << 10, remedy: "send only the documented fields" };

impl Admitted<'_> {
    /// Exchanges a password for a token.
    pub(super) async fn login(&self, body: &mut Body) -> Result<Response, Problem> {
        let fields = self.read_fields(body, &[("user", Type::String), ("password", Type::String)]).await?;
        let text = |name: &str| fields[name].as_str().unwrap_or_default().to_owned();
        let request =
            self.grpc(v1::LoginRequest { user: text("user"), password: text("password"), ttl_ms: 0 });
        let token = GrpcServices(self.api.context.clone()).login(request).await?.into_inner();
        Ok(json_response(&json!({ "token": token.token, "expires-ms": token.expires_at_ms.to_string() })))
    }

    /// Acts on a lease or a session.
    pub(super) async fn resource(
        &self,
        machine: &str,
        action: ResourceAction,
        body: &mut Body,
    ) -> Result<Response, Problem> {
        let ttl_ms = match action {
            ResourceAction::Grant | ResourceAction::OpenSession => {
                let [_, number, _] = SESSION_HEADERS;
                if self.head.headers.contains_key(number) {
                    let why = "only commands take the header `Statehouse-Number`: leave it out";
                    return Err(Error::Invalid(why.into()).into());
                }
                let fields = self.read_fields(body, &[("ttl-ms", Type::U64)]).await?;
                parse_number("ttl-ms", fields["ttl-ms"].as_str().unwrap_or_default())?
            }
            _ => self.read_fields(body, &[]).await.map(|_| 0)?,
        };
        let _busy = self.begin_call()?;
        let (services, machine) = (GrpcServices(self.api.context.clone()), machine.to_owned());
        match action {
            ResourceAction::Grant => {
                let granted =
                    services.grant(self.grpc(v1::GrantLeaseRequest { machine, ttl_ms, id: 0 })).await?;
                Ok(json_response(&json!({ "id": granted.get_ref().id.to_string() })))
            }
            ResourceAction::Renew(id) => {
                let ended =
                    format!("the machine {machine:?} has no lease {id}: it has ended, or never existed");
                let renewed =
                    services.renew(self.grpc(v1::RenewLeasesRequest { machine, leases: vec![id] })).await?;
                let left_ms = renewed.get_ref().ttls_ms.first().filter(|left_ms| **left_ms > 0);
                Ok(json_response(&json!({ "ttl-ms": left_ms.ok_or(Error::NotFound(ended))?.to_string() })))
            }
            ResourceAction::Revoke(id) => {
                services.revoke(self.grpc(v1::RevokeLeaseRequest { machine, id })).await?;
                Ok(StatusCode::NO_CONTENT.into_response())
            }
            ResourceAction::OpenSession => {
                let opened = services.open(self.grpc(v1::OpenSessionRequest { machine, ttl_ms })).await?;
                let v1::OpenSessionResponse { session, window, .. } = opened.into_inner();
                Ok(json_response(&json!({ "id": session.to_string(), "window": window.to_string() })))
            }
            ResourceAction::CloseSession(session) => {
                services.close(self.grpc(v1::CloseSessionRequest { machine, session })).await?;
                Ok(StatusCode::NO_CONTENT.into_response())
            }
        }
    }

    /// Reads a body with exactly these fields, by the rules and with the messages for arguments.
    async fn read_fields(&self, body: &mut Body, fields: &[(&str, Type)]) -> Result<Value, Problem> {
        QueryString::of(self.head).finish("this path takes none")?;
        if self.head.headers.contains_key(IDEMPOTENCY_KEY) {
            let why = "only commands take the header `Idempotency-Key`: leave it out";
            return Err(Error::Invalid(why.into()).into());
        }
        let field =
            |(name, ty): &(&str, Type)| Field { name: (*name).into(), docs: String::new(), ty: ty.clone() };
        let function = Function {
            name: "request".into(),
            docs: String::new(),
            parameters: fields.iter().map(field).collect(),
            answer: None,
            error: None,
            is_fallible: false,
        };
        let checked = encode(&function, &self.read_body(body, LIMIT).await?)?;
        let mut call: Value = serde_json::from_slice(&checked).expect("arguments are encoded as JSON");
        Ok(call["request"].take())
    }

    /// The request to a service, with the client and its user.
    fn grpc<M>(&self, message: M) -> tonic::Request<M> {
        let mut request = tonic::Request::new(message);
        copy_forwarded_for(&self.head.headers, request.metadata_mut().as_mut());
        request.extensions_mut().insert(self.connection.client.clone());
        request.extensions_mut().insert(self.caller.clone());
        request
    }
}

fn json_response(value: &Value) -> Response {
    response(JSON, value.to_string())
}
