//! The checks for the right `call`.
//!
//! Promises: by this right, a machine receives only bytes that the node has written itself, so the guest
//! cannot take them for another function; its holder sees no stack and no node.

use bytes::Bytes;

use super::{Caller, Refusal};
use crate::access::{NAME_BYTES_MAX, Right, User};
use crate::api::audit;
use crate::error::{Error, Fault};
use crate::interface::{FunctionKind, Interface, json_members};
use crate::node::{FULL_DISK, Node};

/// The most sessions in one renewal by the right `call`. Each may cost a linearizable read.
const RENEWED_SESSIONS_MAX: usize = 16;

impl Caller {
    /// Checks that the caller has any right on a machine, be it only `call`.
    pub fn check_known(&self, node: &Node, machine: &str) -> Result<(), Refusal> {
        let is_allowed = |user: User<'_>| user.knows(machine) || user.has_calls(machine);
        self.demand(node, machine, is_allowed, format_args!("use the machine {machine:?}"))
    }

    /// Checks that the caller may call a function: by the right `call`, or that on all functions of its kind.
    pub fn check_call(
        &self,
        node: &Node,
        machine: &str,
        kind: FunctionKind,
        function: &str,
    ) -> Result<(), Refusal> {
        if self.is_stranger() && node.is_reserved(machine, function) {
            self.check_known(node, machine)?;
            return Err(Refusal::Denied(format!(
                "{function:?} of the machine {machine:?} is reserved for a hook, a schedule or an invariant: \
                 end users cannot call it"
            )));
        }
        let right = if kind == FunctionKind::Command { Right::Command } else { Right::Query };
        match self.check(node, right, machine) {
            Err(_) if self.has_calls(node, machine) => {
                let shown = &function[..function.floor_char_boundary(NAME_BYTES_MAX)];
                let is_allowed = |user: User<'_>| user.may_call(machine, function);
                self.demand(
                    node,
                    machine,
                    is_allowed,
                    format_args!("call {shown:?} of the machine {machine:?}"),
                )
            }
            decided => decided,
        }
    }

    /// Whether the right on a whole machine lets the caller send only calls, because some are reserved.
    fn is_confined(&self, node: &Node, machine: &str) -> bool {
        self.is_stranger() && node.has_reserved_functions(machine)
    }

    fn check_unconfined(&self, node: &Node, machine: &str) -> Result<(), Error> {
        match self.is_confined(node, machine) {
            true => Err(Error::Denied(format!("end users can only call the functions of {machine:?}"))),
            false => Ok(()),
        }
    }

    fn has_calls(&self, node: &Node, machine: &str) -> bool {
        self.decide(node, |user| user.has_calls(machine)) == Ok(true)
    }

    /// Checks a command, and returns the bytes for the machine.
    pub async fn admit_command(&self, node: &Node, machine: &str, command: Bytes) -> Result<Bytes, Error> {
        match self
            .check_command(node, machine, &command)
            .await
            .and_then(|()| self.check_unconfined(node, machine))
        {
            Ok(()) => Ok(command),
            Err(why) => {
                Box::pin(self.admit_as_call(node, machine, FunctionKind::Command, &command, why)).await
            }
        }
    }

    /// Checks a query, and returns the bytes for the machine.
    pub async fn admit_query(&self, node: &Node, machine: &str, request: Bytes) -> Result<Bytes, Error> {
        match self
            .check_query(node, machine, &request)
            .await
            .and_then(|()| self.check_unconfined(node, machine))
        {
            Ok(()) => Ok(request),
            Err(why) => Box::pin(self.admit_as_call(node, machine, FunctionKind::Query, &request, why)).await,
        }
    }

    /// Checks an input that was admitted before the rules changed.
    pub async fn check_again(
        &self,
        node: &Node,
        machine: &str,
        kind: FunctionKind,
        input: &[u8],
    ) -> Result<(), Error> {
        let members = str::from_utf8(input).ok().and_then(|text| json_members(text).ok());
        match (members.as_deref(), kind) {
            (Some([(name, _)]), _) if !node.is_kv(machine) => Ok(self.check_call(node, machine, kind, name)?),
            (_, FunctionKind::Command) => self.check_command(node, machine, input).await,
            (_, FunctionKind::Query) => self.check_query(node, machine, input).await,
        }
    }

    /// Admits by the right `call` an input that the other rights have refused with `refusal`.
    async fn admit_as_call(
        &self,
        node: &Node,
        machine: &str,
        kind: FunctionKind,
        input: &[u8],
        refusal: Error,
    ) -> Result<Bytes, Error> {
        if !(self.has_calls(node, machine) || self.is_confined(node, machine)) || node.is_kv(machine) {
            return Err(refusal);
        }
        let members = str::from_utf8(input).ok().and_then(|text| json_members(text).ok());
        let Some([(name, arguments)]) = members.as_deref() else { return Err(refusal) };
        audit::note_details(format_args!(
            "the function {}",
            &name[..name.floor_char_boundary(NAME_BYTES_MAX)]
        ));
        self.check_call(node, machine, kind, name)?;
        let encode = |interface: &Interface| match interface.function(name)? {
            (found, function) if found == kind => function.encode_arguments(arguments.as_bytes()),
            (FunctionKind::Command, _) => Err(format!("`{name}` is a command, not a query")),
            (FunctionKind::Query, _) => Err(format!("`{name}` is a query, not a command")),
        };
        if let Some(Ok(call)) = node.interface(machine).await?.as_deref().map(encode) {
            return Ok(call.into());
        }
        self.through(node).count_stranger_read()?;
        // The client may know of an upgrade before this node does.
        let latest = node.confirmed_interface(machine).await?.ok_or(refusal)?;
        encode(&latest).map(Bytes::from).map_err(Error::Invalid)
    }

    /// The refusal of a method that is not for calls.
    pub(super) fn beyond_calls(&self) -> Refusal {
        let user = self.name().unwrap_or_default();
        Refusal::Denied(format!("the user {user:?} may only call the functions of machines"))
    }

    /// Checks that the caller may see the cluster's nodes and modules. A user without any right may, as in
    /// etcd.
    pub fn check_colleague(&self, node: &Node) -> Result<(), Refusal> {
        if self.decide(node, |user| !user.has_only_calls())? && !self.is_stranger() {
            Ok(())
        } else {
            Err(self.beyond_calls())
        }
    }

    /// Whether this is a stranger, or a user with `call` on a machine and none of `rights`.
    fn relies_on_calls(&self, node: &Node, machine: &str, rights: &[Right]) -> bool {
        let has_more =
            |user: User<'_>| !user.has_calls(machine) || rights.iter().any(|right| user.has(*right, machine));
        self.is_stranger() || self.decide(node, has_more) == Ok(false)
    }

    /// Whether the caller may see the stacks of a machine, and the nodes that run it.
    pub fn sees_internals(&self, node: &Node, machine: &str) -> bool {
        let rights = [Right::Command, Right::Query, Right::Manage, Right::Read, Right::Write];
        // A token may end while its command runs.
        self.check_user(node).is_ok() && !self.relies_on_calls(node, machine, &rights)
    }

    /// Removes stacks, files and nodes from an error, unless the caller may see them. Its kind stays.
    pub fn redact(&self, node: &Node, machine: &str, error: Error) -> Error {
        if self.sees_internals(node, machine) { error } else { without_internals(error) }
    }

    /// Whether the caller may use no leases of a machine, except for own sessions.
    pub(in crate::api) fn has_only_own_sessions(&self, node: &Node, machine: &str) -> bool {
        self.relies_on_calls(node, machine, &[Right::Lease, Right::Command, Right::Write])
    }

    /// Checks that each lease is a session of the caller, or has ended.
    pub(super) async fn check_own_sessions(
        &self,
        node: &Node,
        machine: &str,
        ids: &[u64],
    ) -> Result<(), Error> {
        self.check_session(node, machine)?;
        if ids.len() > RENEWED_SESSIONS_MAX {
            return Err(Error::TooLarge(format!(
                "the request renews {} sessions, the limit is {RENEWED_SESSIONS_MAX}: use fewer",
                ids.len()
            )));
        }
        for id in ids {
            match self.check_own_session(node, machine, *id).await {
                Ok(()) | Err(Error::NotFound(_)) => {}
                Err(why) => return Err(why),
            }
        }
        Ok(())
    }

    /// Checks that a lease is a session of the caller. `NotFound` if it has ended.
    pub(in crate::api) async fn check_own_session(
        &self,
        node: &Node,
        machine: &str,
        id: u64,
    ) -> Result<(), Error> {
        self.through(node).count_stranger_read()?;
        let owner = node.session_owner(machine, id).await?;
        if self.name() == Some(owner.as_str()) {
            return Ok(());
        }
        if owner.is_empty() {
            node.lease(machine, id).await?;
        }
        Err(Error::Denied(format!("lease {id} of {machine:?} is not a session of this user")))
    }
}

/// Removes stacks, files, nodes and advice for operators from an error. Its kind stays.
pub fn without_internals(error: Error) -> Error {
    let failed = "the node cannot serve the machine: try again";
    match error {
        Error::Guest(_) => {
            Error::Guest("the call failed, and changed nothing: the machine's log has the cause".into())
        }
        Error::Unavailable(_) => {
            Error::Unavailable("the machine is not available at the moment: try again".into())
        }
        Error::Overloaded(_) => Error::Overloaded("the machine is overloaded: try again later".into()),
        Error::Unknown(_) => Error::Unknown("it is unknown whether the request was carried out".into()),
        Error::DeadlineExceeded(_) => Error::DeadlineExceeded("the request was not answered in time".into()),
        Error::LimitReached(why) if why.starts_with(FULL_DISK) => {
            Error::LimitReached("the cluster has no disk space left: try again later".into())
        }
        Error::NotFound(mut why) => {
            why.truncate(why.find(": `statehouse ").unwrap_or(why.len()));
            Error::NotFound(why)
        }
        Error::NotLeader { .. } => Error::NotLeader { leader: None },
        Error::Damaged(_) => Error::Damaged(failed.into()),
        Error::Fault(_) => Fault::new(failed).into(),
        other => other,
    }
}
