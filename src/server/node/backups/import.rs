//! The steps of a restore.
//!
//! The catalog gives a restored machine a new group with one replica, on this node, and no node opens it.
//! This node installs the state, writes the archived entries to the log, and marks the machine as ready. The
//! other replicas are then added as for a node that joins, and receive a snapshot.
//!
//! Promises: a machine becomes ready only when its checksum matched and all of it is durable; one whose
//! restore fails is deleted, at the latest when the node starts again.

use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use prost::Message;
use tokio::sync::{mpsc, oneshot};

use super::resident_import::replay_failure;
use super::transfers::{ANY_OFFSET, PIECES_MAX, Pipe, interrupted};
use super::{Backups, UNFINISHED_RESTORE, append_gap, batch_of, take_over, with_accounts};
use crate::access::{
    self, ApplicationChange, BindingAction, Enable, GrantChange, RoleRecord, RulesChange, SECRET_BYTES,
};
use crate::backup::rows::END_OF_ROWS;
use crate::backup::{ImportStep, ResidentOptions, SeenIds};
use crate::catalog::{
    BanChange, Change, Destination, IssuerChange, JournalChange, MachineRecord, ReplicaRecord,
};
use crate::entry::{Entry, EntryKind, GroupLog, HardState, LogWrite, Membership};
use crate::error::Error;
use crate::id::{ClusterVersion, Digest, GroupId, Index, ReplicaId, Term};
use crate::machine::batch::{AppliedState, Batch};
use crate::machine::outbox::{self, Step};
use crate::machine::view::Table;
use crate::messages::backup::{
    Content, Cursor, LogSegment, Piece, RestoreMachine, SavedModule, SavedRules, StepResponse,
};
use crate::messages::{Push, World};
use crate::node::background;
use crate::node::module_cache::builtin::kv_modules;
use crate::node::outbox::operator::destinations;
use crate::node::replica::machine::{NotOpen, memory_bytes_max};
use crate::node::replica::registry::Registry;
use crate::node::requester::Requester;
use crate::storage::snapshot::{self, Header, Kind};
use crate::time;
use crate::wasm::validate;

/// The term of a restored state. No entry has a lower one.
const FIRST_TERM: Term = Term(1);
/// The most archived log that one restore replays. It is held in memory.
const LOG_BYTES_MAX: usize = 4 << 30;
/// The longest key, value or segment of the log.
const PART_BYTES_MAX: usize = 64 << 20;
/// The archived log is written in parts of this many entries, so that other groups can write in between.
const WRITE_ENTRIES: usize = 256;

impl Backups {
    /// Takes a step of a restore on this node.
    pub async fn import_here(
        self: &Arc<Self>,
        requester: &Requester,
        step: ImportStep,
    ) -> Result<StepResponse, Error> {
        match step {
            ImportStep::Machine(request) => {
                let name = request.machine.as_ref().map(|machine| machine.name.clone()).unwrap_or_default();
                self.end_earlier_restore(&name).await?;
                return self.begin_import(&name, |backups, data| {
                    backups.import_machine(requester.clone(), request, data)
                });
            }
            ImportStep::Module(module) => {
                return self.begin_import("", |backups, data| {
                    backups.import_module(requester.clone(), module, data)
                });
            }
            ImportStep::Write(piece) => self.take_piece(piece).await?,
            ImportStep::Finish(cursor) => return self.end_import(cursor, true).await,
            ImportStep::Cancel(cursor) if cursor.offset == ANY_OFFSET => self.transfers.end_any(cursor),
            ImportStep::Cancel(cursor) => drop(self.end_import(cursor, false).await),
            ImportStep::Rules(rules) => {
                // It goes on without the client: a repetition would take half of the users for the cluster's
                // own, and leave authentication off.
                let (backups, requester, (done, result)) =
                    (self.clone(), requester.clone(), oneshot::channel());
                self.lifecycle
                    .spawn(async move { drop(done.send(backups.import_rules(&requester, rules).await)) });
                result.await.map_err(|_| interrupted())??
            }
            ImportStep::Destination(record) => self.import_destination(requester, record).await?,
        }
        Ok(StepResponse::default())
    }

    fn begin_import<F>(
        self: &Arc<Self>,
        machine: &str,
        work: impl FnOnce(Arc<Backups>, PieceReader) -> F,
    ) -> Result<StepResponse, Error>
    where
        F: Future<Output = Result<StepResponse, Error>> + Send + 'static,
    {
        self.router.check_disks()?;
        let ((sender, pieces), (done, result)) = (mpsc::channel(PIECES_MAX), oneshot::channel());
        let begun = self.begin_transfer(Pipe::Import(sender, result), machine)?;
        let work = Box::pin(work(self.clone(), PieceReader { pieces, rest: Bytes::new(), has_ended: false }));
        // The client may have gone away.
        self.lifecycle.spawn(async move { drop(done.send(work.await)) });
        Ok(begun)
    }

    async fn take_piece(&self, piece: Piece) -> Result<(), Error> {
        self.router.check_disks()?;
        let (cursor, bytes) = (piece.cursor.unwrap_or_default(), piece.data.len());
        let Pipe::Import(pieces, result) = self.transfers.take(cursor)? else {
            return Err(interrupted());
        };
        if bytes > 0 && pieces.send(piece.data).await.is_err() {
            return Err(result.await.ok().and_then(Result::err).unwrap_or_else(interrupted));
        }
        self.transfers.put(cursor, bytes, Pipe::Import(pieces, result));
        Ok(())
    }

    /// Ends the data of a transfer, and waits for the result.
    async fn end_import(&self, cursor: Cursor, is_complete: bool) -> Result<StepResponse, Error> {
        let Pipe::Import(pieces, result) = self.transfers.take(cursor)? else {
            return Err(interrupted());
        };
        if is_complete {
            // If the work has ended, its result says why.
            let _ = pieces.send(Bytes::new()).await;
        }
        drop(pieces);
        result.await.map_err(|_| interrupted())?
    }

    async fn import_module(
        self: Arc<Self>,
        requester: Requester,
        module: SavedModule,
        data: PieceReader,
    ) -> Result<StepResponse, Error> {
        let digest = module.digest[..].try_into().map(Digest).map_err(malformed)?;
        let (bytes, bytes_max) =
            (module.component.unwrap_or_default().bytes, self.config.limits.module_bytes_max);
        if bytes > bytes_max {
            return Err(Error::TooLarge(format!(
                "the module {digest} has {bytes} bytes, the limit is {bytes_max}: raise \
                 `limits.module_bytes_max`"
            )));
        }
        let read = move || {
            let mut component = Vec::new();
            data.take(bytes + 1).read_to_end(&mut component).map(|_| component)
        };
        let component = background::run("restore", read).await?.map_err(malformed)?;
        self.modules
            .add_module(&requester, Push { digest, label: module.label, bytes: component.into() })
            .await
            .map(|_| StepResponse::default())
    }

    async fn import_machine(
        self: Arc<Self>,
        requester: Requester,
        request: RestoreMachine,
        mut data: PieceReader,
    ) -> Result<StepResponse, Error> {
        let saved = request.machine.unwrap_or_default();
        let seen = SeenIds::decode(saved.record.clone()).map_err(malformed)?;
        let options = ResidentOptions::decode(saved.record.clone()).map_err(malformed)?;
        let (applied_state, former) =
            (saved.head()?, MachineRecord::decode(saved.record).map_err(malformed)?);
        let module = applied_state
            .module
            .filter(|_| applied_state.index > Index(0))
            .ok_or_else(|| malformed("it has no module"))?;
        let world = self.modules.find_module(module).await?.world;
        self.check_correction(&saved.name, world, &options).await?;
        let kind = if world == World::Resident { Kind::Resident } else { Kind::Stored };
        let record = MachineRecord {
            name: saved.name,
            module: module.0.to_vec(),
            memory_bytes_max: memory_bytes_max(&former)? as u64,
            engine: String::new(),
            original_group: former.seed_group().0,
            replicas: vec![ReplicaRecord { node: self.id.0, ..ReplicaRecord::default() }],
            restoring: true,
            ..former
        };
        let answer = self.router.change_catalog(&requester, Change::CreateMachine(record)).await?;
        let record = MachineRecord::decode(answer).map_err(malformed)?;
        let (backups, group, replica) =
            (self.clone(), record.group(), record.replica_on(self.id).unwrap_or_default());
        let header = Header {
            group,
            kind,
            head: applied_state,
            term: FIRST_TERM,
            membership: Membership::default(),
            engine: String::new(),
        };
        let restoring = record.clone();
        let install = move || {
            backups.receive_state(&header, &saved.state.unwrap_or_default(), &mut data)?;
            let mut log = receive_log(applied_state.index, &mut data)?;
            backups.install_state(&header)?;
            // Only `machine import` names no group. Its file may name any module.
            if let Some(module) = applied_state.module.filter(|_| saved.group == 0) {
                backups.check_indexes(group, module)?;
            }
            if kind == Kind::Resident {
                backups.prepare_resident(&record, &applied_state, &mut log, &options)?;
            }
            backups.store_log(&header, &mut log, replica, request.keep_history, seen)?;
            Ok::<_, Error>(log)
        };
        let restored = async {
            let log = background::run("restore", install).await??;
            self.revoke_later_grants(&restoring, module, &log).await?;
            self.open_restored(&requester, group, applied_state, log).await
        };
        let restored = restored.await;
        if restored.is_err() {
            self.discard_restore(&requester, group).await;
        }
        restored
    }

    /// Revokes the grants that a deleted machine of this name gained after the restored module.
    async fn revoke_later_grants(
        &self,
        record: &MachineRecord,
        saved_module: Digest,
        log: &GroupLog,
    ) -> Result<(), Error> {
        // A standby's roles are those of its source.
        if self.context.following.is_standby() {
            return Ok(());
        }
        let Some(journal) = self.users.journal(&record.name)? else { return Ok(()) };
        // The journal lacks the modules of refused upgrades, and a corrected one.
        let module = next_modules(log).rfind(|module| journal.has_module(&module.0));
        self.users.revoke_new_grants(record, module.unwrap_or(saved_module)).await
    }

    /// Completes the log of a restored machine, and writes it. Blocks.
    fn store_log(
        &self,
        header: &Header,
        log: &mut GroupLog,
        replica: ReplicaId,
        keep_history: bool,
        seen: SeenIds,
    ) -> Result<(), Error> {
        if self.context.following.is_standby() {
            // So small a write is durable before the catalog's later entry that makes the machine ready.
            return Ok(self.context.log.write(vec![begin_copy(header.group, log, replica)])?);
        }
        let mark = self.mark(self.may_use_outbox(header.group, header.head.module, log)?, keep_history, seen);
        self.write_log(self.end_history(header.group, log, replica, mark))
    }

    /// The batch that marks the fork of a restored machine.
    fn fork(&self) -> Batch {
        let (catalog, now_ms) = (self.catalog.load(), self.context.cluster_clock.wall_ms());
        Batch::compacting_fork(now_ms, kv_modules(&catalog))
    }

    /// The batch that follows the history of a restored machine: it marks the fork, and pauses the outbox.
    pub(super) fn mark(&self, has_outbox: bool, keep_history: bool, seen: SeenIds) -> Option<Batch> {
        let fork = (!keep_history).then(|| self.fork());
        if !has_outbox {
            return fork;
        }
        let (time_ms, version) = (self.context.cluster_clock.wall_ms(), ClusterVersion::MESSAGES.0);
        let mut batch = fork.unwrap_or(Batch { time_ms, operations: Vec::new(), begins_term: true, version });
        // The pause creates a missing outbox. Its ids must then skip those that imported rows may contain.
        batch.operations.push(Step::Pause(true).into());
        batch.operations.extend(keep_history.then(|| Step::Fork(()).into()));
        if seen.last > 0 {
            batch.operations.push(Step::SkipIds(seen.last).into());
        }
        Some(batch)
    }

    /// Appends the mark to a log, and [takes the log over](take_over).
    pub(super) fn end_history(
        &self,
        group: GroupId,
        log: &mut GroupLog,
        replica: ReplicaId,
        mark: Option<Batch>,
    ) -> LogWrite {
        let version = self.catalog.load().version();
        let mark = mark.map(|mark| with_accounts(mark, version));
        mark.iter().for_each(|mark| append_gap(log, mark, version));
        take_over(group, log, replica, mark)
    }

    /// Whether a restored machine has an outbox, or may use one with a module of its state or archived log.
    /// Blocks.
    pub(super) fn may_use_outbox(
        &self,
        group: GroupId,
        module: Option<Digest>,
        log: &GroupLog,
    ) -> Result<bool, Error> {
        for module in module.into_iter().chain(next_modules(log)) {
            // The module of an upgrade that failed may be gone.
            if self.module_cache.has(module) && self.imports_messages(module)? {
                return Ok(true);
            }
        }
        Ok(outbox::summary(&*self.context.state.view(group))?.is_some())
    }

    /// Fails unless imported rows have the indexes and counts of their module. Blocks.
    fn check_indexes(&self, group: GroupId, module: Digest) -> Result<(), Error> {
        let (view, description) = (self.context.state.view(group), self.module_cache.description(module)?);
        crate::tables::compare::check_imported_indexes(&*view, description.as_deref())
    }

    /// Whether a module can use an outbox. Blocks the first time.
    fn imports_messages(&self, module: Digest) -> Result<bool, Error> {
        let mut known = self.message_importers.lock();
        if let Some(imports) = known.get(&module) {
            return Ok(*imports);
        }
        let imports = validate::imports(&self.module_cache.bytes(module)?, "messages");
        known.insert(module, imports);
        Ok(imports)
    }

    /// Writes a received state to a snapshot file. Blocks.
    fn receive_state(&self, header: &Header, content: &Content, data: &mut PieceReader) -> Result<(), Error> {
        let mut data =
            io::BufReader::with_capacity(256 << 10, Hashing(data.take(content.bytes), blake3::Hasher::new()));
        // The restore fails unless a resident guest gets its state from the file.
        let mut snapshot = self.context.snapshots.create_proved(header)?;
        while let [number] = read_array(&mut data)?
            && number != END_OF_ROWS
        {
            let table =
                *Table::ALL.get(usize::from(number)).ok_or_else(|| malformed("a row has no table"))?;
            let (key_bytes, value_bytes) = (read_array(&mut data)?, read_array(&mut data)?);
            snapshot.put(table, &read_part(&mut data, key_bytes)?, &read_part(&mut data, value_bytes)?)?;
        }
        io::copy(&mut data, &mut snapshot.guest()).map_err(malformed)?;
        if data.get_ref().1.finalize() != *content.checksum {
            return Err(malformed("the checksum of the state does not match"));
        }
        Ok(snapshot.finish()?)
    }

    /// Moves the rows of a received state into the database. Blocks.
    fn install_state(&self, header: &Header) -> Result<(), Error> {
        let (context, group, index) = (&self.context, header.group, header.head.index);
        // The database compresses less well than the snapshot, and stops if a write fails.
        let needed = 2 * context.snapshots.file_bytes(group, index);
        if let Some(free) = context.state.free_bytes().filter(|free| *free < needed) {
            let text = format!(
                "the machine needs {needed} more bytes on the node's disk, and {free} are free: enlarge it"
            );
            return Err(Error::LimitReached(text));
        }
        snapshot::install(&context.state, context.snapshots.read(group, index)?)?;
        if header.kind == Kind::Stored {
            context.snapshots.remove_all(group)?;
        }
        Ok(())
    }

    /// Writes the log of a group that is not open, and waits until it is durable. Blocks.
    fn write_log(&self, mut write: LogWrite) -> Result<(), Error> {
        let context = &self.context;
        for part in std::mem::take(&mut write.entries).chunks(WRITE_ENTRIES) {
            self.router.check_disks()?;
            context.log.write(vec![LogWrite { entries: part.to_vec(), ..write.clone() }])?;
            // RocksDB shows a synced write to readers only after the sync.
            while context.log_reader.entries(write.group, part[0].index, part[0].index.next(), 0)?.is_empty()
            {
                if *self.lifecycle.stopping.borrow() {
                    return Err(interrupted());
                }
                std::thread::sleep(Duration::from_millis(1));
            }
        }
        Ok(())
    }

    /// Has an installed machine opened, and waits until it has applied its log.
    async fn open_restored(
        &self,
        requester: &Requester,
        group: GroupId,
        applied_state: AppliedState,
        log: GroupLog,
    ) -> Result<StepResponse, Error> {
        let last = log.hard_state.commit;
        self.reconciler.add_restored(group, log, applied_state);
        self.router.change_catalog(requester, Change::MachineReady(group.0)).await?;
        self.router.confirm_catalog().await?;
        let opened = |registry: &Registry| match registry.by_group(group) {
            _ if self.catalog.load().machine_of(group).is_none() => Some(None),
            Some(machine) if !matches!(machine.open, Err(NotOpen::Waiting)) => Some(Some(machine)),
            _ => None,
        };
        let machine = self.registry.wait(opened).await;
        let machine =
            machine.ok_or_else(|| Error::NotFound("the machine was deleted during its restore".into()))?;
        let replayed = async { machine.serving()?.replica.wait_applied(last).await }.await;
        // A halt that ends with another attempt is the fault of this computer, not of the guest.
        let halted = machine.replica().filter(|own| !own.awaits_retry()).and_then(|own| own.halted());
        let is_deleted = self.catalog.load().machine_of(group).is_none();
        if let Some(why) = halted.filter(|_| machine.world == World::Resident && !is_deleted) {
            return Err(replay_failure(&machine.record.name, &why));
        }
        replayed?;
        let replica = &machine.serving()?.replica;
        let summary = outbox::summary(&*replica.read_state().view)?;
        Ok(StepResponse {
            outbox_paused: summary.is_some_and(|summary| summary.is_paused),
            ..StepResponse::default()
        })
    }

    /// Runs a restore into this new node, whose data directory cannot be served unless it succeeds.
    pub async fn all_or_nothing<T>(
        &self,
        restore: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.directory.mark_unfinished(UNFINISHED_RESTORE)?;
        self.leases.pause_expiry();
        let restored = restore.await?;
        self.directory.mark_finished()?;
        Ok(restored)
    }

    /// Deletes a machine whose restore has failed.
    async fn discard_restore(&self, requester: &Requester, group: GroupId) {
        match self.machines.remove(requester, group).await {
            // It may have left the catalog before its state was installed.
            Ok(()) => self.reconciler.drop_group(group),
            Err(why) => tracing::warn!(%group, %why, "cannot delete a machine whose restore failed"),
        }
    }

    /// Returns a task that deletes the machines that this node was restoring when it stopped.
    pub fn discard_interrupted_restores(self: Arc<Self>) -> impl Future<Output = ()> {
        let catalog = self.catalog.load_full();
        async move {
            for record in catalog.machines.values() {
                if record.restoring && record.replica_on(self.id).is_some() {
                    tracing::warn!(machine = record.name, "deleting a machine whose restore was interrupted");
                    self.discard_restore(Requester::NONE, record.group()).await;
                }
            }
        }
    }

    /// Adds a destination with its secrets, unless the cluster has one of that name.
    async fn import_destination(&self, requester: &Requester, record: Bytes) -> Result<(), Error> {
        let destination = Destination::decode(record).map_err(malformed)?;
        self.router.confirm_catalog().await?;
        if self.catalog.load().destinations.contains_key(destination.name.as_str()) {
            let text =
                format!("the destination {:?} was not restored: the cluster has its own", destination.name);
            return Err(Error::AlreadyExists(text));
        }
        self.router.command_catalog(requester, destinations::setting(destination)?.command()).await.map(drop)
    }

    /// Adds users, roles, issuers and applications. No former token is valid: backups lack the secret.
    async fn import_rules(&self, requester: &Requester, rules: SavedRules) -> Result<(), Error> {
        let mut changes = Vec::new();
        let (commands, roles): (Vec<Bytes>, Vec<Bytes>) = rules.roles.into_iter().partition(|record| {
            IssuerChange::of_command(record).is_some()
                || ApplicationChange::of_command(record).is_some()
                || BanChange::of_command(record).is_some()
                || BindingAction::of_command(record).is_some()
                || JournalChange::of_command(record).is_some()
        });
        for role in roles {
            let RoleRecord { name, grants } = RoleRecord::decode(role).map_err(malformed)?;
            changes.push(RulesChange::AddRole(name.clone()));
            if !grants.is_empty() {
                changes.push(RulesChange::ChangeGrants(GrantChange {
                    role: name,
                    remove: Vec::new(),
                    add: grants,
                }));
            }
        }
        for user in rules.users {
            changes.push(RulesChange::AddUser(Message::decode(user).map_err(malformed)?));
        }
        for change in changes {
            self.router
                .change_catalog(requester, Change::Access(access::Change { action: Some(change) }))
                .await?;
        }
        for command in commands {
            if let Some(BindingAction::Set(binding)) = BindingAction::of_command(&command)
                && let Some((version, feature)) = binding.needed_version()
            {
                self.catalog.check_version(version, feature).await?;
            }
            self.router.command_catalog(requester, command).await?;
        }
        if rules.enabled {
            let secret = token_secret();
            self.users.change_rules(requester, RulesChange::Enable(Enable { secret, first: None })).await?;
        }
        Ok(())
    }
}

/// The modules that the upgrades and rollbacks of a log name, in its order.
fn next_modules(log: &GroupLog) -> impl DoubleEndedIterator<Item = Digest> {
    log.entries.iter().filter_map(|entry| Batch::read(batch_of(entry)).ok()?.upgrade())
}

/// Turns an empty log into that of a standby's machine, which must get no entry of its own.
fn begin_copy(group: GroupId, log: &mut GroupLog, replica: ReplicaId) -> LogWrite {
    log.hard_state = HardState { term: log.start.1, vote: 0, commit: log.start.0 };
    log.membership = (Index(0), Membership { voters: vec![replica.0], ..Membership::default() });
    LogWrite {
        group,
        hard_state: Some(log.hard_state),
        membership: Some(log.membership.clone()),
        truncate: Some(log.start),
        ..LogWrite::default()
    }
}

/// Reads the archived entries that follow a state at `index`. Blocks.
fn receive_log(index: Index, data: &mut PieceReader) -> Result<GroupLog, Error> {
    let mut log = GroupLog { start: (index, FIRST_TERM), ..GroupLog::default() };
    let (mut last, mut bytes) = (log.start, 0);
    while data.has_more().map_err(malformed)? {
        let length = read_array(data)?;
        let segment = Bytes::from(read_part(data, length)?);
        bytes += segment.len();
        if bytes > LOG_BYTES_MAX {
            return Err(Error::TooLarge(format!(
                "the archived log after the backup has more than {LOG_BYTES_MAX} bytes: restore to index {} \
                 at most",
                last.0
            )));
        }
        for entry in LogSegment::decode(segment).map_err(malformed)?.entries {
            let (index, term) = (Index(entry.index), Term(entry.term));
            if index != last.0.next() || term < last.1 {
                return Err(malformed(format_args!("entry {index} of its log is out of order")));
            }
            last = (index, term);
            log.entries.push(Entry { index, term, kind: EntryKind::Batch, data: entry.batch });
        }
    }
    Ok(log)
}

/// A new secret for the tokens of users.
pub(super) fn token_secret() -> Vec<u8> {
    std::iter::repeat_with(|| time::seed().to_be_bytes()).flatten().take(SECRET_BYTES).collect()
}

fn read_array<const N: usize>(data: &mut impl Read) -> Result<[u8; N], Error> {
    let mut array = [0; N];
    data.read_exact(&mut array).map_err(malformed)?;
    Ok(array)
}

fn read_part(data: &mut impl Read, length: [u8; 4]) -> Result<Vec<u8>, Error> {
    let length = u32::from_le_bytes(length) as usize;
    if length > PART_BYTES_MAX {
        return Err(malformed(format_args!("a part has {length} bytes, the limit is {PART_BYTES_MAX}")));
    }
    let mut part = vec![0; length];
    data.read_exact(&mut part).map_err(malformed)?;
    Ok(part)
}

fn malformed(why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("the backup cannot be restored: {why}"))
}

/// Reads the pieces that a client sends. Fails if they stop without the mark of their end.
struct PieceReader {
    pieces: mpsc::Receiver<Bytes>,
    rest: Bytes,
    has_ended: bool,
}

impl PieceReader {
    fn has_more(&mut self) -> io::Result<bool> {
        if self.rest.is_empty() && !self.has_ended {
            self.rest = self.pieces.blocking_recv().ok_or(io::ErrorKind::ConnectionAborted)?;
            self.has_ended = self.rest.is_empty();
        }
        Ok(!self.has_ended)
    }
}

impl Read for PieceReader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.has_more()?;
        (&mut self.rest).reader().read(into)
    }
}

/// Hashes the bytes that are read through it.
struct Hashing<R>(R, blake3::Hasher);

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(into)?;
        self.1.update(&into[..read]);
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Node, NodeConfig};

    #[tokio::test(flavor = "multi_thread")]
    async fn leases_expire_only_after_the_restore_into_a_new_directory() {
        let directory = tempfile::tempdir().unwrap();
        let config = || NodeConfig { bootstrap: true, ..NodeConfig::new(directory.path(), "test") };
        let node = Node::open(config()).await.unwrap();
        let restore = async {
            node.create_machine("kv", node.builtin("kv").await?, Bytes::new()).await?;
            let lease = node.grant_lease("kv", 1, 0).await?;
            // Later machines load: long enough for many checks for expiry.
            tokio::time::sleep(Duration::from_secs(2)).await;
            Ok(lease)
        };
        let lease = node.all_or_nothing(restore).await.unwrap();
        node.lease("kv", lease).await.expect("the lease is kept");
        node.shutdown().await;
        drop(node);

        let node = Node::open(config()).await.unwrap();
        let expiry = async {
            while !matches!(node.lease("kv", lease).await, Err(Error::NotFound(_))) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(60), expiry).await.expect("the lease expires");
        node.shutdown().await;
    }
}
