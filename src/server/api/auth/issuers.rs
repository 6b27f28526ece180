//! The gRPC service `Issuers`: lists and changes the providers of end users, and the anonymous role.

use tonic::{Request, Response};

use crate::access::v1::issuers_server::Issuers;
use crate::access::v1::{AccessChanged, IssuerName, ListIssuersRequest, SetIssuerRequest};
use crate::access::{AnonymousAccess, Issuer, PublicAccess};
use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::error::Error;
use crate::oidc;

/// The response to a change, given the nodes that have not applied it yet.
pub(super) fn changed(late_nodes: Result<Vec<String>, Error>) -> GrpcResult<AccessChanged> {
    Ok(Response::new(AccessChanged { late_nodes: late_nodes.map_err(refused)? }))
}

/// Describes an issuer for the audit log. A URL that is not valid may contain a password.
fn note_issuer(issuer: &Issuer, same_users: bool) {
    if oidc::check_issuer(issuer).is_err() {
        return;
    }
    let Issuer { name, url, audiences, roles, claims, keys, limits, rules, .. } = issuer.settings();
    let (keys, limits) = (Vec::from_iter(keys.iter().map(|key| &key.id)), limits.unwrap_or_default().changed);
    audit::note_details(format_args!(
        "set the issuer {name:?} at {url:?}: audiences {audiences:?}, roles {roles:?}, claims {claims:?}, \
         fixed keys {keys:?}, limits {limits:?}, rules {rules:?}, same users {same_users}"
    ));
}

#[tonic::async_trait]
impl Issuers for GrpcServices {
    async fn list(&self, _: Request<ListIssuersRequest>) -> GrpcResult<PublicAccess> {
        self.0.node.confirm_rules().await;
        Ok(Response::new(self.0.node.public_access()))
    }

    async fn set(&self, request: Request<SetIssuerRequest>) -> GrpcResult<AccessChanged> {
        let SetIssuerRequest { issuer, only_new, same_users } = request.into_inner();
        let issuer = issuer.unwrap_or_default();
        note_issuer(&issuer, same_users);
        changed(self.0.node.set_issuer(&issuer, only_new, same_users).await)
    }

    async fn refresh(&self, request: Request<IssuerName>) -> GrpcResult<AccessChanged> {
        let IssuerName { name } = request.into_inner();
        audit::note_details(format_args!("fetch the keys of the issuer {name:?}"));
        changed(self.0.node.refresh_issuer(&name).await)
    }

    async fn remove(&self, request: Request<IssuerName>) -> GrpcResult<AccessChanged> {
        let IssuerName { name } = request.into_inner();
        audit::note_details(format_args!("remove the issuer {name:?}"));
        changed(self.0.node.remove_issuer(name).await)
    }

    async fn set_anonymous(&self, request: Request<AnonymousAccess>) -> GrpcResult<AccessChanged> {
        let anonymous = request.into_inner();
        let (role, limits) = (&anonymous.role, anonymous.limits.clone().unwrap_or_default().changed);
        audit::note_details(format_args!(
            "set the role of callers without a token to {role:?}, limits {limits:?}"
        ));
        changed(self.0.node.set_anonymous(anonymous).await)
    }
}
