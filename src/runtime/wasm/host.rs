//! The host functions of the contract: each charges fuel for the call and its bytes, then calls the function
//! of the call state.
//!
//! Promises: decides nothing, because limits and meaning belong to the call state. A function that fails
//! traps, and the input is rolled back.

use wasmtime::Result;
use wasmtime::component::{Linker, WasmList};

use super::bindings::stored::statehouse::machine::types::Refusal;
use super::bindings::{
    Level, Pair, WitEventKind, WitLeaseFailure, WitOutcome, WitRequest, WitResponse, WitSendFailure,
    WitStatus,
};
use super::cursors;
use super::limits::{BYTE_FUEL, CIPHER_FUEL, ITEM_FUEL};
use super::store_data::{Caller, Data, Returned, charge, charge_call};
use crate::id::ClusterVersion;
use crate::machine::call::{CallError, CallState, LeaseFailure, LogLevel};
use crate::machine::event::EventKind;
use crate::machine::outbox::{Field, HttpRequest, Kind, Origin, Receipt, SendFailure, Status};
use crate::machine::principal::Principal;
use crate::machine::view::Direction;

/// An interface that was added to the contract after the first release. Only the extended worlds import it.
pub struct OptionalImport {
    /// Its name in `wit/machine.wit`.
    pub name: &'static str,
    /// Its functions, by which the build recognizes a use in source files.
    pub functions: &'static [&'static str],
    /// The first version of a cluster whose nodes all provide it.
    pub since: ClusterVersion,
}

/// All optional imports. The check of uploads and the builds of Python and JavaScript read this table.
pub const OPTIONAL_IMPORTS: &[OptionalImport] = &[
    OptionalImport {
        name: "access",
        functions: &["grant-access", "current-verdict"],
        since: ClusterVersion::SEPARATION,
    },
    OptionalImport {
        name: "cursors",
        functions: &["seal-cursor", "open-cursor"],
        since: ClusterVersion::SEALED_CURSORS,
    },
    OptionalImport { name: "identity", functions: &["user"], since: ClusterVersion::IDENTITY },
    OptionalImport {
        name: "messages",
        functions: &[
            "schedule",
            "cancel",
            "send",
            "post",
            "current-timer",
            "current-sender",
            "current-outcome",
        ],
        since: ClusterVersion::MESSAGES,
    },
    OptionalImport { name: "profile", functions: &["roles", "claims"], since: ClusterVersion::END_USERS },
    OptionalImport {
        name: "requests",
        functions: &["start", "current-response"],
        since: ClusterVersion::REQUESTS,
    },
];

/// Links the imports that both worlds have.
pub fn link_host(linker: &mut Linker<Data>) -> Result<()> {
    link_events(linker)?;
    link_identity(linker)?;
    link_profile(linker)?;
    link_leases(linker)?;
    link_messages(linker)?;
    link_requests(linker)?;
    link_log(linker)
}

/// Links the imports that only the world `stored` has.
pub fn link_store(linker: &mut Linker<Data>) -> Result<()> {
    link_access(linker)?;
    link_cursors(linker)?;
    link_process(linker)?;
    let mut store = linker.instance("statehouse:machine/store@0.1.0")?;
    store.func_wrap("get", |caller: Caller, (key,): (WasmList<u8>,)| get(caller, &key))?;
    store.func_wrap("get-many", |caller: Caller, (keys,): (Vec<Vec<u8>>,)| get_many(caller, &keys))?;
    store.func_wrap("set", |mut caller: Caller, (key, value): (Vec<u8>, Vec<u8>)| {
        call(&mut caller, key.len() + value.len(), |state| state.set(key, value))
    })?;
    store.func_wrap("delete", |mut caller: Caller, (key,): (Vec<u8>,)| {
        call(&mut caller, key.len(), |state| state.delete(key))
    })?;
    store.func_wrap("delete-span", |caller: Caller, (start, end): (Vec<u8>, Option<Vec<u8>>)| {
        delete_span(caller, &start, end.as_deref())
    })?;
    type Scan = (Vec<u8>, Option<Vec<u8>>, u32, bool);
    store.func_wrap("scan", |caller: Caller, (start, end, limit, backward): Scan| {
        let direction = if backward { Direction::Backward } else { Direction::Forward };
        scan(caller, &start, end.as_deref(), limit, direction)
    })
}

fn link_process(linker: &mut Linker<Data>) -> Result<()> {
    fn exit(mut caller: Caller, bytes: usize, returned: Returned) -> Result<()> {
        call(&mut caller, bytes, |_| Ok(()))?;
        caller.data_mut().exit = Some(returned);
        wasmtime::bail!("the guest has exited")
    }
    let mut process = linker.instance("statehouse:machine/process@0.1.0")?;
    process.func_wrap("answer", |caller: Caller, (answer,): (Vec<u8>,)| {
        exit(caller, answer.len(), Ok(answer))
    })?;
    process.func_wrap("write-error", |mut caller: Caller, (bytes,): (Vec<u8>,)| {
        charge_call(&mut caller, bytes.len())?;
        let Data { call_state, wasi, .. } = caller.data_mut();
        wasi.print_error(call_state.as_mut(), &bytes);
        Ok(())
    })?;
    process.func_wrap("refuse", |caller: Caller, (code, message): (u32, String)| {
        exit(caller, message.len(), Err(Refusal { code, message }))
    })
}

/// Links the imports that only the world `resident` has.
pub fn link_snapshot_stream(linker: &mut Linker<Data>) -> Result<()> {
    let mut stream = linker.instance("statehouse:machine/snapshot-stream@0.1.0")?;
    stream.func_wrap("write", |mut caller: Caller, (chunk,): (Vec<u8>,)| {
        call(&mut caller, chunk.len(), |state| state.write_chunk(&chunk))
    })?;
    stream.func_wrap("read", |mut caller: Caller, (limit,): (u32,)| {
        let chunk = call(&mut caller, 0, |state| state.read_chunk(limit))?;
        charge(&mut caller, chunk.len() as u64 * BYTE_FUEL)?;
        Ok((chunk,))
    })
}

/// Charges fuel for a call with `bytes` of arguments, then makes it. An error of the call state is a trap.
fn call<R: Clone + Send + 'static>(
    caller: &mut Caller,
    bytes: usize,
    function: impl FnOnce(&mut CallState) -> Result<R, CallError>,
) -> Result<R> {
    charge_call(caller, bytes)?;
    caller.data_mut().ask(function)
}

fn get(mut caller: Caller, key: &WasmList<u8>) -> Result<(Option<Vec<u8>>,)> {
    charge_call(&mut caller, key.len())?;
    // The key is read in place, in the guest's memory; a value from disk is moved without a copy.
    let found = match &caller.data().call_state {
        Some(call_state) => call_state.get(key.as_le_slice(&caller)),
        None => return caller.data_mut().call_state().map(|_| (None,)),
    };
    let value = caller.data_mut().trap(found)?.map(Vec::from);
    charge(&mut caller, value.as_ref().map_or(0, Vec::len) as u64 * BYTE_FUEL)?;
    Ok((value,))
}

fn get_many(mut caller: Caller, keys: &[Vec<u8>]) -> Result<(Vec<Option<Vec<u8>>>,)> {
    charge_call(&mut caller, keys.iter().map(Vec::len).sum())?;
    charge(&mut caller, keys.len() as u64 * ITEM_FUEL)?;
    let data = caller.data_mut();
    let found = data.call_state()?.get_many(keys);
    let found = data.trap(found)?;
    let values: Vec<Option<Vec<u8>>> = found.into_iter().map(|value| value.map(Vec::from)).collect();
    let bytes: usize = values.iter().flatten().map(Vec::len).sum();
    charge(&mut caller, bytes as u64 * BYTE_FUEL)?;
    Ok((values,))
}

fn delete_span(mut caller: Caller, start: &[u8], end: Option<&[u8]>) -> Result<()> {
    let bounds = start.len() + end.map_or(0, <[u8]>::len);
    let deleted = call(&mut caller, bounds, |state| state.delete_span(start, end))?;
    charge(&mut caller, deleted * ITEM_FUEL)
}

fn scan(
    mut caller: Caller,
    start: &[u8],
    end: Option<&[u8]>,
    limit: u32,
    direction: Direction,
) -> Result<(Vec<Pair>,)> {
    let bounds = start.len() + end.map_or(0, <[u8]>::len);
    let found = call(&mut caller, bounds, |state| state.scan(start, end, limit, direction))?;
    let bytes: usize = found.iter().map(|(key, value)| key.len() + value.len()).sum();
    charge(&mut caller, found.len() as u64 * ITEM_FUEL + bytes as u64 * BYTE_FUEL)?;
    Ok((found.into_iter().map(|(key, value)| Pair { key, value }).collect(),))
}

fn link_events(linker: &mut Linker<Data>) -> Result<()> {
    let mut events = linker.instance("statehouse:machine/events@0.1.0")?;
    type Emit = (WitEventKind, WasmList<u8>, WasmList<u8>);
    events.func_wrap("emit", |mut caller: Caller, (kind, key, value): Emit| {
        let kind = match kind {
            WitEventKind::Put => EventKind::Put,
            WitEventKind::Delete => EventKind::Delete,
        };
        charge_call(&mut caller, key.len() + value.len())?;
        if caller.data().tape.is_playing() {
            return Ok(());
        }
        // The call state leaves the store, so that the event can be read in place, in the guest's memory.
        let Some(mut state) = caller.data_mut().call_state.take() else {
            return caller.data_mut().call_state().map(|_| ());
        };
        let emitted = state.emit_borrowed(kind, key.as_le_slice(&caller), value.as_le_slice(&caller));
        caller.data_mut().call_state = Some(state);
        caller.data_mut().trap(emitted)
    })
}

fn link_access(linker: &mut Linker<Data>) -> Result<()> {
    let mut access = linker.instance("statehouse:machine/access@0.1.0")?;
    access.func_wrap("grant-access", |mut caller: Caller, (verdict,): (Vec<u8>,)| {
        call(&mut caller, verdict.len(), |state| state.grant_access(verdict))
    })?;
    access.func_wrap("current-verdict", |mut caller: Caller, ()| {
        let verdict = caller.data_mut().call_state()?.verdict().map(|verdict| verdict.to_vec());
        charge_call(&mut caller, verdict.as_ref().map_or(0, Vec::len))?;
        Ok((verdict,))
    })
}

fn link_cursors(linker: &mut Linker<Data>) -> Result<()> {
    /// Charges for a call, and returns the machine's key.
    fn key(caller: &mut Caller, bytes: usize) -> Result<[u8; 32]> {
        let key = call(caller, bytes, |state| Ok(state.cursor_key()?))?;
        charge(caller, CIPHER_FUEL)?;
        Ok(key.unwrap_or(caller.data().wasi.seed()))
    }
    let mut instance = linker.instance("statehouse:machine/cursors@0.1.0")?;
    instance.func_wrap("seal-cursor", |mut caller: Caller, (scope, position): (Vec<u8>, Vec<u8>)| {
        let key = key(&mut caller, scope.len() + position.len())?;
        Ok((cursors::seal(&key, &scope, position),))
    })?;
    instance.func_wrap("open-cursor", |mut caller: Caller, (scope, cursor): (Vec<u8>, String)| {
        let key = key(&mut caller, scope.len() + cursor.len())?;
        Ok((cursors::open(&key, &scope, &cursor),))
    })
}

fn link_identity(linker: &mut Linker<Data>) -> Result<()> {
    let mut identity = linker.instance("statehouse:machine/identity@0.1.0")?;
    identity.func_wrap("user", |mut caller: Caller, ()| {
        let user =
            Some(of_principal(caller.data_mut(), |it| it.name.to_owned())?).filter(|name| !name.is_empty());
        charge_call(&mut caller, user.as_ref().map_or(0, String::len))?;
        Ok((user,))
    })
}

fn link_profile(linker: &mut Linker<Data>) -> Result<()> {
    let mut profile = linker.instance("statehouse:machine/profile@0.1.0")?;
    profile.func_wrap("roles", |mut caller: Caller, ()| {
        let roles = of_principal(caller.data_mut(), |it| it.roles())?;
        charge_call(&mut caller, roles.iter().map(String::len).sum())?;
        charge(&mut caller, roles.len() as u64 * ITEM_FUEL)?;
        Ok((roles,))
    })?;
    profile.func_wrap("claims", |mut caller: Caller, ()| {
        let claims = of_principal(caller.data_mut(), |it| it.claims().to_owned())?;
        charge_call(&mut caller, claims.len())?;
        Ok((claims,))
    })
}

/// Reads a part of the call's sender.
fn of_principal<R: Clone + Send + 'static>(data: &mut Data, read: impl FnOnce(Principal) -> R) -> Result<R> {
    data.ask(|state| state.ask_for_user().map(read))
}

/// Reads a part of the input's origin.
fn of_origin<R: Clone + Send + 'static>(caller: &mut Caller, read: impl FnOnce(&Origin) -> R) -> Result<R> {
    caller.data_mut().ask(|state| Ok(read(state.origin())))
}

fn link_leases(linker: &mut Linker<Data>) -> Result<()> {
    let mut leases = linker.instance("statehouse:machine/leases@0.1.0")?;
    leases.func_wrap("grant", |mut caller: Caller, (ttl_ms,): (u64,)| {
        let granted = call(&mut caller, 0, |state| state.grant(ttl_ms))?;
        Ok((granted.map_err(WitLeaseFailure::from),))
    })?;
    leases.func_wrap("revoke", |mut caller: Caller, (lease,): (u64,)| {
        let revoked = call(&mut caller, 0, |state| state.revoke(lease))?;
        Ok((revoked.map_err(WitLeaseFailure::from),))
    })?;
    leases.func_wrap("attach", |mut caller: Caller, (lease, key): (u64, Vec<u8>)| {
        let attached = call(&mut caller, key.len(), |state| state.attach(lease, &key))?;
        Ok((attached.map_err(WitLeaseFailure::from),))
    })?;
    leases.func_wrap("detach", |mut caller: Caller, (key,): (Vec<u8>,)| {
        call(&mut caller, key.len(), |state| state.detach(&key))
    })?;
    leases.func_wrap("remaining", |mut caller: Caller, (lease,): (u64,)| {
        let remaining = call(&mut caller, 0, |state| state.remaining(lease))?;
        Ok((remaining.map_err(WitLeaseFailure::from),))
    })
}

fn link_messages(linker: &mut Linker<Data>) -> Result<()> {
    let mut messages = linker.instance("statehouse:machine/messages@0.1.0")?;
    type Schedule = (Vec<u8>, u64, u64);
    messages.func_wrap("schedule", |mut caller: Caller, (command, at_ms, interval_ms): Schedule| {
        let scheduled =
            call(&mut caller, command.len(), |state| state.schedule(command.into(), at_ms, interval_ms))?;
        Ok((scheduled.map_err(WitSendFailure::from),))
    })?;
    messages.func_wrap("cancel", |mut caller: Caller, (timer,): (u64,)| {
        Ok((call(&mut caller, 0, |state| state.cancel(timer))?,))
    })?;
    for (name, kind) in [("send", Kind::Message), ("post", Kind::Webhook)] {
        type Send = (String, Vec<u8>, Option<Vec<u8>>);
        messages.func_wrap(name, move |mut caller: Caller, (target, payload, reply): Send| {
            let bytes = target.len() + payload.len() + reply.as_ref().map_or(0, Vec::len);
            let sent = call(&mut caller, bytes, |state| {
                state.send(kind, target, payload.into(), reply.map(Into::into))
            })?;
            Ok((sent.map_err(WitSendFailure::from),))
        })?;
    }
    messages.func_wrap("current-timer", |mut caller: Caller, ()| {
        charge_call(&mut caller, 0)?;
        of_origin(&mut caller, |origin| match origin {
            Origin::Timer(id) => (Some(*id),),
            _ => (None,),
        })
    })?;
    messages.func_wrap("current-sender", |mut caller: Caller, ()| {
        charge_call(&mut caller, 0)?;
        of_origin(&mut caller, |origin| match origin {
            Origin::Machine(name) => (Some(name.clone()),),
            _ => (None,),
        })
    })?;
    messages.func_wrap("current-outcome", |mut caller: Caller, ()| {
        let outcome = of_origin(&mut caller, |origin| match origin {
            Origin::Reply(receipt) => Some(WitOutcome::from(receipt)),
            _ => None,
        })?;
        charge_call(&mut caller, outcome.as_ref().map_or(0, |outcome| outcome.body.len()))?;
        Ok((outcome,))
    })
}

fn link_requests(linker: &mut Linker<Data>) -> Result<()> {
    let mut requests = linker.instance("statehouse:machine/requests@0.1.0")?;
    type Start = (String, WitRequest, Vec<u8>);
    requests.func_wrap("start", |mut caller: Caller, (target, request, reply): Start| {
        let WitRequest { method, path, query, headers, body, deadline_ms } = request;
        charge(&mut caller, (path.len() + query.len() + headers.len()) as u64 * ITEM_FUEL)?;
        let (query, headers) = (Field::list(query), Field::list(headers));
        let request = HttpRequest { method, path, query, headers, deadline_ms, ..HttpRequest::default() };
        let bytes = target.len() + request.bytes() + body.len() + reply.len();
        let sent = call(&mut caller, bytes, |state| {
            state.start_request(target, request, body.into(), reply.into())
        })?;
        Ok((sent.map_err(WitSendFailure::from),))
    })?;
    requests.func_wrap("current-response", |mut caller: Caller, ()| {
        let response = of_origin(&mut caller, |origin| match origin {
            Origin::Reply(receipt) => receipt.response.clone(),
            _ => None,
        })?;
        charge_call(&mut caller, response.as_ref().map_or(0, |it| it.bytes()))?;
        charge(&mut caller, response.as_ref().map_or(0, |it| it.headers.len()) as u64 * ITEM_FUEL)?;
        Ok((response.map(|it| WitResponse { headers: Field::pairs(&it.headers), is_cut: it.is_cut }),))
    })
}

/// Begins a line with which an interpreter reports its position, for the case that its fuel runs out.
const POSITION_MARK: &str = "statehouse: still running";

fn link_log(linker: &mut Linker<Data>) -> Result<()> {
    let mut log = linker.instance("statehouse:machine/log@0.1.0")?;
    log.func_wrap("write", |mut caller: Caller, (level, message): (Level, String)| {
        charge_call(&mut caller, message.len())?;
        let data = caller.data_mut();
        if let (Level::Debug, Some(position)) = (level, message.strip_prefix(POSITION_MARK)) {
            data.position = format!("{position:.1000}");
            return Ok(());
        }
        if matches!(level, Level::Error) {
            data.wasi.note_error(message.as_bytes());
            data.wasi.note_error(b"\n");
        }
        data.ask(|state| state.log(level.into(), message))
    })
}

impl From<LeaseFailure> for WitLeaseFailure {
    fn from(failure: LeaseFailure) -> WitLeaseFailure {
        match failure {
            LeaseFailure::UnknownLease => WitLeaseFailure::UnknownLease,
            LeaseFailure::TooMany => WitLeaseFailure::TooMany,
        }
    }
}

impl From<SendFailure> for WitSendFailure {
    fn from(failure: SendFailure) -> WitSendFailure {
        match failure {
            SendFailure::OutboxFull => WitSendFailure::OutboxFull,
            SendFailure::TooLarge => WitSendFailure::TooLarge,
            SendFailure::TooFar => WitSendFailure::TooFar,
            SendFailure::BadName => WitSendFailure::BadName,
        }
    }
}

impl From<&Receipt> for WitOutcome {
    fn from(receipt: &Receipt) -> WitOutcome {
        let status = match receipt.status() {
            Status::Answered => WitStatus::Answered,
            Status::Refused => WitStatus::Refused,
            Status::Failed => WitStatus::Failed,
            Status::UnknownReceiver => WitStatus::UnknownReceiver,
            Status::Denied => WitStatus::Denied,
            Status::Unknown => WitStatus::Unknown,
        };
        WitOutcome { id: receipt.id, status, code: receipt.code, body: receipt.body.to_vec() }
    }
}

impl From<Level> for LogLevel {
    fn from(level: Level) -> LogLevel {
        match level {
            Level::Debug => LogLevel::Debug,
            Level::Info => LogLevel::Info,
            Level::Warn => LogLevel::Warn,
            Level::Error => LogLevel::Error,
        }
    }
}
