//! The gRPC service `Applications`: lists and changes the records of `deploy`.

use tonic::{Request, Response};

use super::Caller;
use super::issuers::changed;
use crate::access::v1::applications_server::Applications;
use crate::access::v1::{AccessChanged, ApplicationChanged, BindingChange, ListApplicationsRequest};
use crate::access::{
    ApplicationChange, ApplicationList, ApplicationPart, BindingAction, EnvironmentRole, PartKind, Right,
};
use crate::api::{GrpcResult, GrpcServices, audit, refused};
use crate::error::Error;
use crate::node::Node;

#[tonic::async_trait]
impl Applications for GrpcServices {
    async fn list(&self, request: Request<ListApplicationsRequest>) -> GrpcResult<ApplicationList> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let mut list = node.applications().await.map_err(refused)?;
        if !caller.has(node, Right::Administer, "") {
            list.applications.retain(|it| it.names(PartKind::Machine).any(|name| caller.sees(node, name)));
            list.anonymous.clear();
            list.bindings.clear();
            list.reserved.retain(|it| caller.sees(node, &it.machine));
        }
        Ok(Response::new(list))
    }

    async fn change(&self, request: Request<ApplicationChange>) -> GrpcResult<ApplicationChanged> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let mut change = request.into_inner();
        if !caller.has(node, Right::Administer, "") {
            admit_deployer(node, &caller, &mut change).await.map_err(refused)?;
        }
        let (name, added, removed) = (change.name.clone(), change.add.len(), change.remove.len());
        node.change_application(change).await.map_err(refused)?;
        audit::note_details(format_args!(
            "record the application {name:?}: {added} parts added, {removed} removed"
        ));
        Ok(Response::new(ApplicationChanged {}))
    }

    async fn bind(&self, request: Request<BindingChange>) -> GrpcResult<AccessChanged> {
        let (node, caller) = (&self.0.node, Caller::of(request.extensions()));
        let action = request.into_inner().action;
        match &action {
            Some(BindingAction::Reserve(it) | BindingAction::Release(it)) => {
                caller.check(node, Right::Manage, &it.machine)?
            }
            _ => caller.check(node, Right::Administer, "")?,
        }
        let action = action.ok_or_else(|| refused(Error::Invalid("the request has no action".into())))?;
        audit::note_details(&action);
        changed(node.bind(action).await)
    }

    async fn set_anonymous(&self, request: Request<EnvironmentRole>) -> GrpcResult<AccessChanged> {
        let anonymous = request.into_inner();
        let EnvironmentRole { environment, role } = &anonymous;
        audit::note_details(format_args!(
            "set the role of callers without a token in {environment:?} to {role:?}"
        ));
        changed(self.0.node.set_anonymous_in(anonymous).await)
    }
}

/// Lets users add and remove only machines that they manage, in a record that is new or has such a machine.
async fn admit_deployer(node: &Node, caller: &Caller, change: &mut ApplicationChange) -> Result<(), Error> {
    let check = |part: &ApplicationPart| {
        let right = if part.kind() == PartKind::Machine { Right::Manage } else { Right::Administer };
        caller.check(node, right, &part.name)
    };
    if change.add.is_empty() && change.remove.is_empty() {
        caller.check(node, Right::Administer, "")?;
    }
    change.add.iter().chain(&change.remove).try_for_each(check)?;
    let records = node.applications().await?.applications;
    let Some(record) = records.into_iter().find(|record| record.name == change.name) else { return Ok(()) };
    if !record.names(PartKind::Machine).any(|machine| caller.has(node, Right::Manage, machine)) {
        return Err(Error::Denied(format!(
            "the user manages no machine of the application {:?}: choose another name with `application` in \
             the file",
            record.name
        )));
    }
    change.project = record.project;
    Ok(())
}
