//! The command that removes a module from the catalog.

use bytes::Bytes;
use prost::Message;

use super::keys;
use super::store::{ChangeError, Store};
use crate::id::{ClusterVersion, Digest};

/// Removes a module, unless a machine runs it. The sender must know that no replay needs the module.
///
/// It is encoded as a further field of the catalog's command, because [`Change`](super::Change) is public and
/// cannot gain a case.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct RemoveModule {
    #[prost(bytes = "vec", tag = "100")]
    digest: Vec<u8>,
}

impl RemoveModule {
    /// The first version of a cluster whose nodes know this command.
    pub(crate) const VERSION: ClusterVersion = ClusterVersion(8);

    /// The bytes of the command that removes `module`.
    pub(crate) fn command(module: Digest) -> Bytes {
        RemoveModule { digest: module.0.to_vec() }.encode_to_vec().into()
    }

    /// Decodes the command. `None` if the bytes are another command, or the cluster's version is too low.
    pub(super) fn read(store: &Store, bytes: &[u8]) -> Result<Option<RemoveModule>, ChangeError> {
        match RemoveModule::decode(bytes) {
            Ok(removal) if !removal.digest.is_empty() && store.version()? >= Self::VERSION => {
                Ok(Some(removal))
            }
            _ => Ok(None),
        }
    }

    pub(super) fn apply(&self, store: &mut Store) -> Result<Bytes, ChangeError> {
        if store.machines()?.iter().all(|machine| machine.module != self.digest) {
            store.call_state.delete(keys::key(keys::MODULES, &self.digest))?;
        }
        Ok(Bytes::new())
    }
}
