//! The state machine of the catalog: executes its commands.

use bytes::Bytes;
use prost::Message;

use super::command::CatalogCommand;
use super::record::{Change, ModuleRecord, RefusalCode};
use super::store::{ChangeError, Store, refuse};
use super::{RemoveModule, access, applications, bindings, keys, machines, modules, nodes, succession};
use crate::error::Fault;
use crate::id::{ClusterVersion, Digest, GroupId};
use crate::machine::call::{CallError, CallState};
use crate::machine::guest::{Components, Ending, Guest, Input, Instance, QueryView, Unready};
use crate::machine::outcome::{Context, Refusal};
use crate::messages::backup::ChangeFenceRequest;

/// The state machine of the catalog.
pub struct CatalogGuest;

impl Components for CatalogGuest {
    fn component(&mut self, _: Digest) -> Result<Box<dyn Guest>, Unready> {
        Ok(Box::new(CatalogGuest))
    }
}

impl Guest for CatalogGuest {
    fn instance(&mut self) -> Result<Box<dyn Instance>, Fault> {
        Ok(Box::new(CatalogInstance))
    }
}

struct CatalogInstance;

impl Instance for CatalogInstance {
    fn apply(&mut self, mut call_state: CallState, context: Context, input: &Input) -> (CallState, Ending) {
        let result = match input {
            Input::Command(bytes) => execute(&mut call_state, context, bytes),
            Input::Created(_) | Input::LeaseEnded { .. } | Input::Upgraded { .. } => Ok(Bytes::new()),
        };
        let ending = match result {
            Ok(answer) => Ending::Answer(answer),
            Err(ChangeError::Refused(code, message)) => {
                Ending::Refused(Refusal { code: code as u32, message })
            }
            Err(ChangeError::Call(CallError::Limit(reason))) => Ending::Trapped(reason),
            Err(ChangeError::Call(CallError::Fault(fault))) => Ending::Fault(fault),
        };
        (call_state, ending)
    }

    fn scale_budget(&mut self, _factor: u32) {
        // Native code has no fuel.
    }

    fn query(&mut self, call_state: CallState, _view: QueryView, _request: &[u8]) -> (CallState, Ending) {
        (call_state, Ending::Trapped("the catalog is read from the node's copy".into()))
    }

    fn save(&mut self, call_state: CallState) -> (CallState, Ending) {
        (call_state, Ending::Trapped("the catalog keeps its state in the store".into()))
    }

    fn restore(&mut self, call_state: CallState) -> (CallState, Ending) {
        (call_state, Ending::Trapped("the catalog keeps its state in the store".into()))
    }
}

fn execute(call_state: &mut CallState, context: Context, bytes: &Bytes) -> Result<Bytes, ChangeError> {
    let store = &mut Store { call_state };
    store.migrate_index()?;

    let unknown = || refuse(RefusalCode::Malformed, "not a command of the catalog");
    let Ok(command) = CatalogCommand::decode(bytes.clone()) else { return unknown() };
    if store.version()? < command.first_version() {
        return unknown();
    }

    match command {
        CatalogCommand { change: Some(it), .. } => change(store, context, it),
        CatalogCommand { destination: Some(it), .. } => it.apply(store),
        CatalogCommand { ban: Some(it), .. } => it.apply(store),
        CatalogCommand { balance: Some(it), .. } => it.apply(store),
        CatalogCommand { binding: Some(it), .. } => bindings::change(store, context, it),
        CatalogCommand { issuer: Some(it), .. } => it.apply(store),
        CatalogCommand { application: Some(it), .. } => applications::change(store, it),
        CatalogCommand { mirror: Some(it), .. } => it.apply(store),
        CatalogCommand { fence: Some(ChangeFenceRequest { change: Some(it) }), .. } => {
            succession::change(store, it)
        }
        CatalogCommand { journal: Some(it), .. } => it.apply(store),
        other => RemoveModule::of(other).map_or_else(unknown, |it| it.apply(store, context.index)),
    }
}

fn change(store: &mut Store, context: Context, change: Change) -> Result<Bytes, ChangeError> {
    match change {
        Change::RegisterModule(record) => register_module(store, context, record)?,
        Change::CreateMachine(record) => return machines::create(store, context, record),
        Change::MachineReady(group) => machines::ready(store, group)?,
        Change::MachineUpgraded(upgraded) => machines::upgraded(store, &upgraded)?,
        Change::RemoveMachine(group) => machines::remove(store, group)?,
        Change::AddNode(record) => return nodes::add(store, context, record),
        Change::MoveNode(moved) => nodes::set_address(store, moved)?,
        Change::Recover(survivor) => nodes::recover(store, &survivor)?,
        Change::RemoveNode(node) => nodes::remove(store, node)?,
        Change::PromoteNode(node) => nodes::promote(store, node)?,
        Change::ReplicaGone(gone) if gone.group == GroupId::CATALOG.0 => {
            nodes::replica_gone(store, gone.replica)?
        }
        Change::ReplicaGone(gone) => machines::replica_gone(store, gone.group, gone.replica)?,
        Change::RaiseVersion(version) => store.raise_version(ClusterVersion(version))?,
        Change::Access(change) => access::change(store, context, change)?,
    }
    Ok(Bytes::new())
}

fn register_module(store: &mut Store, context: Context, mut record: ModuleRecord) -> Result<(), ChangeError> {
    if record.digest.len() != 32 {
        let message = format!("a digest of {} bytes; 32 are needed", record.digest.len());
        return refuse(RefusalCode::Malformed, message);
    }
    modules::unmark(store, &record.digest)?;
    if !store.has_module(&record.digest)? {
        record.pushed_ms = context.time;
        store.call_state.set(keys::key(keys::MODULES, &record.digest), record.encode_to_vec())?;
    }
    Ok(())
}
