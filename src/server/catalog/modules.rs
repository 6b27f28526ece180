//! The commands that remove modules from the catalog.
//!
//! A module is marked first, and removed once no replica needs it. Whatever begins to use it in between takes
//! the mark away, and the removal then leaves the module alone.

use bytes::Bytes;
use prost::{Enumeration, Message};

use super::command::CatalogCommand;
use super::keys;
use super::store::{ChangeError, Store};
use crate::id::{ClusterVersion, Digest, Index};

/// Takes a step in the removal of modules, except for those that a machine runs. Its answer is the digests
/// of the modules that it has removed, one after the other.
pub(crate) struct RemoveModule {
    digests: Vec<Vec<u8>>,
    step: RemovalStep,
    /// The index of the command that has set the marks; 0 for any.
    marked_at: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Enumeration)]
#[repr(i32)]
pub(crate) enum RemovalStep {
    /// Removes the modules without marks. The sender must know that nothing can begin to use them.
    AtOnce = 0,
    Mark = 1,
    Unmark = 2,
    /// Removes the modules that still have their marks.
    Finish = 3,
}

/// The mark of a module that is about to be removed.
#[derive(Clone, PartialEq, Eq, Message)]
struct RemovalMark {
    #[prost(bytes = "vec", tag = "1")]
    digest: Vec<u8>,
    #[prost(uint64, tag = "2")]
    index: u64,
}

impl RemoveModule {
    /// The first version of a cluster whose nodes know this command.
    pub(crate) const VERSION: ClusterVersion = ClusterVersion::ROLLBACKS;

    /// The bytes of the command that removes `module` at once.
    pub fn command(module: Digest) -> Bytes {
        RemoveModule::step_command(RemovalStep::AtOnce, [module], Index(0))
    }

    /// The bytes of a command for at least one module.
    pub(crate) fn step_command(
        step: RemovalStep,
        modules: impl IntoIterator<Item = Digest>,
        marked_at: Index,
    ) -> Bytes {
        CatalogCommand {
            removed_modules: modules.into_iter().map(|module| module.0.to_vec()).collect(),
            removal_step: step as i32,
            removal_marked_at: marked_at.0,
            ..CatalogCommand::default()
        }
        .to_bytes()
    }

    /// The removal in a command, if it has a valid one.
    pub(super) fn of(command: CatalogCommand) -> Option<RemoveModule> {
        let step = RemovalStep::try_from(command.removal_step).ok()?;
        let removal =
            RemoveModule { digests: command.removed_modules, step, marked_at: command.removal_marked_at };
        (!removal.digests.is_empty()).then_some(removal)
    }

    pub(super) fn apply(&self, store: &mut Store, index: u64) -> Result<Bytes, ChangeError> {
        let step = self.step;
        let machines = if step == RemovalStep::Unmark { Vec::new() } else { store.machines()? };
        let mut removed = Vec::new();
        for digest in &self.digests {
            let key = keys::key(keys::REMOVAL_MARKS, digest);
            let mark = |index| RemovalMark { digest: digest.clone(), index }.encode_to_vec();
            let has_mark = store.call_state.get(&key)?.is_some_and(|row| row[..] == mark(self.marked_at));
            let is_unused = store.has_module(digest)? && machines.iter().all(|it| it.module != *digest);
            match step {
                RemovalStep::Mark if is_unused => store.call_state.set(key, mark(index))?,
                RemovalStep::Unmark if has_mark || self.marked_at == 0 => unmark(store, digest)?,
                RemovalStep::AtOnce | RemovalStep::Finish
                    if is_unused && (has_mark || step == RemovalStep::AtOnce) =>
                {
                    unmark(store, digest)?;
                    store.call_state.delete(keys::key(keys::MODULES, digest))?;
                    removed.extend_from_slice(digest);
                }
                _ => {}
            }
        }
        Ok(removed.into())
    }
}

/// Keeps a module from being removed. Writes nothing if it has no mark, as earlier releases do.
pub(super) fn unmark(store: &mut Store, digest: &[u8]) -> Result<(), ChangeError> {
    let key = keys::key(keys::REMOVAL_MARKS, digest);
    if store.call_state.get(&key)?.is_some() {
        store.call_state.delete(key)?;
    }
    Ok(())
}

/// Keeps all modules from being removed.
pub(super) fn unmark_all(store: &mut Store) -> Result<(), ChangeError> {
    let marks: Vec<RemovalMark> = store.all(keys::REMOVAL_MARKS)?;
    marks.iter().try_for_each(|mark| unmark(store, &mark.digest))
}
