//! The steps of a backup: describes the cluster, and reads states, components and logs.
//!
//! Must never delay commands: states are read from snapshots, on threads with a low priority.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;

use bytes::Bytes;
use prost::Message;
use tokio::sync::mpsc;

use super::last_good::LastGood;
use super::transfers::{PIECES_MAX, Pipe, interrupted};
use super::{Backups, batch_of};
use crate::access::{ApplicationChange, BindingAction};
use crate::backup::rows::{self, END_OF_ROWS};
use crate::backup::{ExportStep, LAST_GOOD_SNAPSHOT, PIECE_BYTES, SMALL_STATE_BYTES_MAX};
use crate::catalog::{BanChange, GrantJournal, IssuerChange, JournalChange, created_machines};
use crate::error::{Error, Fault};
use crate::id::{GroupId, Index};
use crate::machine::batch::AppliedState;
use crate::machine::view::Table;
use crate::messages::backup::{
    ArchivedEntry, Cursor, LogSegment, Manifest, ReadLog, ReadMachine, SavedMachine, SavedModule, SavedRules,
    StepResponse,
};
use crate::messages::{Consistency, World};
use crate::node::background;
use crate::node::replica::machine::{Machine, QueryExecutor};
use crate::node::rpc::digest_of;
use crate::node::upkeep::resident_snapshots;

/// The most bytes of entries in a segment of the log, unless it has only one.
const SEGMENT_BYTES_MAX: usize = 8 << 20;
const SCRUB_SLICE_BYTES: u64 = 16 << 20;

/// Writes the data of a transfer. Blocks.
pub(super) type Producer = Box<dyn FnOnce(&mut dyn Write) -> Result<(), Error> + Send>;

impl Backups {
    /// Takes a step of a backup on this node.
    pub async fn export_here(self: &Arc<Self>, step: ExportStep) -> Result<StepResponse, Error> {
        self.check_saved_state(&step)?;
        match step {
            ExportStep::Describe(_) => {
                // First, so that the catalog has all changes up to this time, even if the node then stalls.
                let wall_ms = self.context.cluster_clock.wall_ms();
                self.router.confirm_catalog().await?;
                let created = created_machines(&*self.catalog.replica.read_state().view)?;
                let applied = 1 + created.saturating_sub(self.catalog.load().machines.len() as u64);
                let followed = self.catalog.load().followed;
                let manifest = self.manifest(wall_ms)?;
                self.confirm_catalog_state().await?;
                Ok(StepResponse {
                    manifest: Some(manifest),
                    head: followed.map(|cluster| cluster.to_be_bytes().to_vec()).unwrap_or_default().into(),
                    applied,
                    ..StepResponse::default()
                })
            }
            ExportStep::Machine(request) => self.export_machine(request).await,
            ExportStep::Module(digest) => self.export_module(&digest).await,
            ExportStep::Read(cursor) => self.next_piece(cursor).await,
            ExportStep::Log(request) => self.export_log(request).await,
            ExportStep::HoldLogs(request) => Ok(self.hold_logs_here(&request)),
            ExportStep::AwaitArchive(group) => self.await_archive_here(GroupId(group)).await,
        }
    }

    fn manifest(&self, wall_ms: u64) -> Result<Manifest, Error> {
        let catalog = self.catalog.load();
        // Read after the roles, so that no grant of the backup lacks its event.
        let journals = GrantJournal::all(&*self.catalog.replica.read_state().view)?;
        let machines = catalog.machines.values().filter(|record| record.ready).map(|record| SavedMachine {
            name: record.name.clone(),
            group: record.group,
            record: record.encode_to_vec().into(),
            ..SavedMachine::default()
        });
        let modules = catalog.modules.values().map(|record| SavedModule {
            digest: record.digest.clone().into(),
            label: record.label.clone(),
            component: None,
        });
        // In the format of backups, the commands that restore these follow the roles.
        let issuers = catalog.issuers.values().map(|issuer| IssuerChange::Set(issuer.as_ref().clone()));
        // A cluster without users and roles must count as empty, so that a restore can add them.
        let has_rules = !catalog.rules.users.is_empty() || !catalog.rules.roles.is_empty();
        let removed = catalog.removed_issuers.values().filter(|_| has_rules).cloned();
        let issuers = removed.map(IssuerChange::SetRemoved).chain(issuers);
        let anonymous = Some(catalog.anonymous.as_ref().clone())
            .filter(|access| !access.role.is_empty() || !catalog.environment_roles.is_empty());
        let in_environments = catalog.environment_roles.values().cloned().map(IssuerChange::SetAnonymousIn);
        let strangers = issuers.chain(anonymous.map(IssuerChange::SetAnonymous)).chain(in_environments);
        let applications = catalog.applications.values().cloned().map(ApplicationChange::from);
        let reserved = catalog.reserved_functions.values().cloned().map(BindingAction::Reserve);
        let hosts = catalog.environment_hosts.values().cloned().map(BindingAction::Assign);
        let bindings =
            hosts.chain(catalog.bindings.values().map(|it| BindingAction::Set(it.as_ref().clone())));
        let rules = SavedRules {
            enabled: catalog.rules.settings.enabled,
            users: catalog.rules.users.values().map(|user| user.encode_to_vec().into()).collect(),
            roles: catalog
                .rules
                .roles
                .values()
                .map(|role| role.encode_to_vec().into())
                .chain(catalog.bans.values().map(|ban| BanChange::Ban(ban.clone()).command()))
                .chain(strangers.map(IssuerChange::command))
                .chain(applications.map(ApplicationChange::command))
                .chain(reserved.chain(bindings).map(BindingAction::command))
                // Last, because restoring a grant adds an event to a journal.
                .chain(journals.into_iter().map(|journal| JournalChange::Restore(journal).command()))
                .collect(),
        };
        let destinations =
            catalog.destinations.values().map(|record| (record.name.clone(), record.encode_to_vec().into()));
        Ok(Manifest {
            cluster: self.peers.cluster(),
            cluster_version: catalog.version().0,
            machines: machines.collect(),
            modules: modules.collect(),
            rules: Some(rules),
            destinations: destinations.collect(),
            wall_ms,
            ..Manifest::default()
        })
    }

    /// The machine of a group. Its errors make the asking node try another replica.
    pub(super) fn exported_machine(&self, group: GroupId) -> Result<Arc<Machine>, Error> {
        let machine = self.registry.by_group(group);
        let machine =
            machine.ok_or_else(|| Error::Unavailable("the machine is not open on this node".into()))?;
        machine.serving().map_err(|why| Error::Unavailable(why.to_string()))?;
        Ok(machine)
    }

    async fn export_machine(self: &Arc<Self>, request: ReadMachine) -> Result<StepResponse, Error> {
        let (context, machine) = (&self.context, self.exported_machine(GroupId(request.group))?);
        let replica = machine.serving()?.replica.clone();
        self.router.wait_consistent(&replica, Consistency::Linearizable).await?;
        let applied_state = replica.read_state().applied;
        let archiver = request.hold_log.then_some(request.archiver);
        if request.unless_head == LAST_GOOD_SNAPSHOT {
            return self.export_last_good(machine, archiver).await;
        }
        if let Some(archiver) = archiver {
            context.log_holds.begin(replica.group, archiver, applied_state.index);
            self.share_hold(replica.group, archiver);
        }
        if applied_state.encode() == request.unless_head {
            return Ok(StepResponse { head: request.unless_head, ..StepResponse::default() });
        }
        self.refuse_damaged(replica.group).await?;
        let backups = self.clone();
        if request.only_small {
            let response = background::run("backup", move || backups.small_state(&machine)).await??;
            if !response.head.is_empty() {
                self.confirm_state(replica.group, &AppliedState::decode(&response.head)?).await?;
            }
            return Ok(response);
        }
        let (applied_state, producer) =
            background::run("backup", move || backups.pin_state(&machine)).await??;
        self.confirm_state(replica.group, &applied_state).await?;
        Ok(StepResponse { head: applied_state.encode().into(), ..self.begin_export(producer, archiver)? })
    }

    /// Begins the export of the last good snapshot of a resident machine that cannot be saved.
    async fn export_last_good(
        self: &Arc<Self>,
        machine: Arc<Machine>,
        archiver: Option<u64>,
    ) -> Result<StepResponse, Error> {
        let backups = self.clone();
        let group = machine.record.group();
        let LastGood { applied_state, present, producer } =
            background::run("backup", move || backups.last_good(&machine, archiver)).await??;
        self.confirm_state(group, &present).await?;
        if let Some(archiver) = archiver {
            self.share_hold(group, archiver);
        }
        let begun = self.begin_export(producer, archiver)?;
        Ok(StepResponse { head: applied_state.encode().into(), data: present.encode().into(), ..begun })
    }

    /// Keeps an export from reading known damage, which would stop the node with its intact machines.
    async fn refuse_damaged(&self, group: GroupId) -> Result<(), Error> {
        if self.context.damage.lock().state.is_none() {
            return Ok(());
        }
        let mut scrub = self.context.state.scrub(Some(group));
        while !scrub.is_done() {
            let advance = move || scrub.advance(SCRUB_SLICE_BYTES).map(|()| scrub);
            scrub = background::run("backup", advance)
                .await?
                .map_err(|why| Error::Unavailable(why.to_string()))?;
        }
        Ok(())
    }

    /// The whole state of a small stored machine, and an empty response for any other. Blocks.
    fn small_state(&self, machine: &Machine) -> Result<StepResponse, Error> {
        if machine.world == World::Resident {
            return Ok(StepResponse::default());
        }
        let ((applied_state, producer), mut buffer) =
            (self.pin_state(machine)?, vec![0; SMALL_STATE_BYTES_MAX]);
        let mut free = &mut buffer[..];
        let written = producer(&mut free).map(|()| SMALL_STATE_BYTES_MAX - free.len());
        if written.is_err() && free.is_empty() {
            return Ok(StepResponse::default());
        }
        let data = Bytes::copy_from_slice(&buffer[..written?]);
        let checksum = Bytes::copy_from_slice(blake3::hash(&data).as_bytes());
        Ok(StepResponse { head: applied_state.encode().into(), data, checksum, ..StepResponse::default() })
    }

    /// Takes a snapshot of a machine. Blocks while a resident guest saves its state.
    fn pin_state(&self, machine: &Machine) -> Result<(AppliedState, Producer), Error> {
        let (context, open) = (&self.context, machine.serving()?);
        let QueryExecutor::Resident(resident) = &open.queries else {
            let state = context.state.snapshot(open.replica.group);
            let head_row = state.view().get(Table::Head, AppliedState::KEY)?;
            let head_row =
                head_row.ok_or_else(|| Error::Unavailable("the replica is installing a snapshot".into()))?;
            let producer = move |out: &mut dyn Write| {
                state
                    .rows(&mut |table, key, value| rows::write(out, table, key, value).map_err(not_copied))?;
                Ok(out.write_all(&[END_OF_ROWS]).map_err(not_copied)?)
            };
            return Ok((AppliedState::decode(&head_row)?, Box::new(producer)));
        };
        resident_snapshots::save(context, &self.registry, open, resident)?;
        let _no_save_meanwhile = resident.saving();
        self.saved_state(open.replica.group, resident.saved())
    }

    /// Opens the snapshot of a resident machine at an index.
    pub(super) fn saved_state(
        &self,
        group: GroupId,
        index: Index,
    ) -> Result<(AppliedState, Producer), Error> {
        let mut snapshot = self.context.snapshots.read(group, index)?;
        let applied_state = snapshot.header().head;
        let producer = move |out: &mut dyn Write| {
            snapshot
                .rows(&mut |table, key, value| rows::write(out, table, key, value).map_err(not_copied))?;
            out.write_all(&[END_OF_ROWS])
                .and_then(|()| io::copy(&mut snapshot.guest(), out))
                .map_err(not_copied)?;
            Ok(())
        };
        Ok((applied_state, Box::new(producer)))
    }

    async fn export_module(&self, digest: &[u8]) -> Result<StepResponse, Error> {
        let (digest, cache) = (digest_of(digest)?, self.module_cache.clone());
        if !cache.has(digest) {
            self.modules.fetch_module(digest, &self.peers.other_nodes()).await.map_err(|why| match why {
                Error::Unavailable(why) => Error::Unavailable(format!(
                    "cannot get the module {digest} from any node ({why}): start the nodes that are down, or \
                     push the module again, or delete it"
                )),
                why => why,
            })?;
        }
        let producer: Producer =
            Box::new(move |out| Ok(out.write_all(&cache.bytes(digest)?).map_err(not_copied)?));
        self.begin_export(producer, None)
    }

    fn begin_export(&self, producer: Producer, archiver: Option<u64>) -> Result<StepResponse, Error> {
        let (pieces, receiver) = mpsc::channel(PIECES_MAX);
        let begun = self.begin_transfer(Pipe::Export(receiver, archiver), "")?;
        tokio::spawn(background::run("backup", move || {
            let mut out =
                BufWriter::with_capacity(PIECE_BYTES, PieceWriter { pieces, sum: blake3::Hasher::new() });
            let written = producer(&mut out).and_then(|()| Ok(out.flush().map_err(not_copied)?));
            let PieceWriter { pieces, sum } = out.into_parts().0;
            let checksum = Bytes::copy_from_slice(sum.finalize().as_bytes());
            // The client may have gone away.
            let _ =
                pieces.blocking_send(written.map(|()| StepResponse { checksum, ..StepResponse::default() }));
        }));
        Ok(begun)
    }

    async fn next_piece(&self, cursor: Cursor) -> Result<StepResponse, Error> {
        let Pipe::Export(mut pieces, archiver) = self.transfers.take(cursor)? else {
            return Err(interrupted());
        };
        if let Some(archiver) = archiver {
            self.context.log_holds.renew(archiver);
        }
        let piece = pieces.recv().await.ok_or_else(interrupted)??;
        if !piece.data.is_empty() {
            self.transfers.put(cursor, piece.data.len(), Pipe::Export(pieces, archiver));
        }
        Ok(piece)
    }

    async fn export_log(&self, request: ReadLog) -> Result<StepResponse, Error> {
        let (context, group, after) = (self.context.clone(), GroupId(request.group), Index(request.after));
        // The log of a damaged only replica is intact, and has the last commands for its restore.
        let is_lost = |machine: &Arc<Machine>| {
            machine.record.replicas.len() == 1
                && machine.replica().is_some_and(|own| own.is_stopped_by_damage(&self.context))
        };
        if self.registry.by_group(group).as_ref().is_some_and(is_lost) && !request.hold_only {
            return self.read_segment(group, after, self.router.read_point(group, false).await?.index).await;
        }
        let machine = self.exported_machine(group)?;
        let replica = &machine.serving()?.replica;
        context.log_holds.advance(group, request.archiver, after, request.standby);
        if !request.standby {
            self.share_hold(group, request.archiver);
        }
        if !request.standby && !request.hold_only {
            // Each failure lets the caller try another replica; `NotFound` would mean a gap.
            self.router.wait_consistent(replica, Consistency::Linearizable).await.map_err(|why| {
                let name = &machine.record.name;
                Error::Unavailable(format!("cannot confirm the end of the log of {name:?}: {why}"))
            })?;
        }
        let applied_state = replica.read_state().applied;
        let end = if request.hold_only { after } else { applied_state.index };
        let response = self.read_segment(group, after, end).await?;

        // The hash is of use only if it follows the segment's last entry.
        let last = response.log.as_ref().and_then(|segment| segment.entries.last()).map(|entry| entry.index);
        if last != Some(applied_state.index.0) {
            return Ok(response);
        }
        let head = self.confirmed_head(group, &applied_state).await;
        self.check_saved_state(&ExportStep::Log(request))?;
        Ok(StepResponse { head, ..response })
    }

    /// Reads the first of the entries after `after`, up to `applied`.
    async fn read_segment(
        &self,
        group: GroupId,
        after: Index,
        applied: Index,
    ) -> Result<StepResponse, Error> {
        let context = self.context.clone();
        if applied <= after {
            return Ok(StepResponse::default());
        }
        let read = move || context.log_reader.entries(group, after.next(), applied.next(), SEGMENT_BYTES_MAX);
        let entries = background::blocking("reading the log", read).await??;
        if entries.first().is_none_or(|first| first.index != after.next()) {
            return Err(Error::NotFound(format!("the log no longer has the entry after {after}")));
        }
        let entries = entries.iter().map(|entry| ArchivedEntry {
            index: entry.index.0,
            term: entry.term.0,
            batch: batch_of(entry),
        });
        let log = Some(LogSegment { entries: entries.collect() });
        Ok(StepResponse { log, applied: applied.0, ..StepResponse::default() })
    }
}

pub(super) fn not_copied(why: io::Error) -> Fault {
    Fault::new(format!("cannot copy to a backup: {why}"))
}

/// Queues written bytes for the client, and waits while it is behind.
struct PieceWriter {
    pieces: mpsc::Sender<Result<StepResponse, Error>>,
    sum: blake3::Hasher,
}

impl Write for PieceWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(PIECE_BYTES)];
        self.sum.update(bytes);
        let piece = StepResponse { data: Bytes::copy_from_slice(bytes), ..StepResponse::default() };
        self.pieces.blocking_send(Ok(piece)).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
