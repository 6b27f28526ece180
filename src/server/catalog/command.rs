//! The command of the catalog. Part of the format of the log and of backups.
//!
//! Each kind of change has a field, and a command sets one of them. A new kind takes a free tag. Never reuse
//! a tag, because old logs may contain it.

use bytes::Bytes;
use prost::Message;

use super::modules::RemovalStep;
use super::{BalanceChange, BanChange, Change, DestinationChange, IssuerChange, JournalChange, Mirror};
use crate::access::{ApplicationChange, BindingAction};
use crate::id::ClusterVersion;
use crate::messages::backup::ChangeFenceRequest;

#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(super) struct CatalogCommand {
    #[prost(oneof = "Change", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    pub change: Option<Change>,
    /// This field and the next two are a [`RemoveModule`](super::RemoveModule).
    #[prost(bytes = "vec", repeated, tag = "100")]
    pub removed_modules: Vec<Vec<u8>>,
    #[prost(enumeration = "RemovalStep", tag = "110")]
    pub removal_step: i32,
    #[prost(uint64, tag = "111")]
    pub removal_marked_at: u64,
    #[prost(oneof = "DestinationChange", tags = "101, 102")]
    pub destination: Option<DestinationChange>,
    #[prost(oneof = "BalanceChange", tags = "120, 121, 122, 123, 124, 125, 126, 127, 128")]
    pub balance: Option<BalanceChange>,
    #[prost(oneof = "IssuerChange", tags = "140, 141, 142, 143, 144, 145, 149")]
    pub issuer: Option<IssuerChange>,
    #[prost(message, optional, tag = "160")]
    pub application: Option<ApplicationChange>,
    #[prost(oneof = "BanChange", tags = "170, 171")]
    pub ban: Option<BanChange>,
    /// These tags are also those of an RPC.
    #[prost(oneof = "BindingAction", tags = "180, 181, 182, 183, 184")]
    pub binding: Option<BindingAction>,
    #[prost(message, optional, tag = "190")]
    pub mirror: Option<Mirror>,
    #[prost(message, optional, tag = "200")]
    pub fence: Option<ChangeFenceRequest>,
    #[prost(oneof = "JournalChange", tags = "210, 211")]
    pub journal: Option<JournalChange>,
}

impl CatalogCommand {
    pub fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }

    /// The first cluster version that applies the command. Earlier releases refuse it as unknown, so a replay
    /// of their logs must refuse it too.
    pub fn first_version(&self) -> ClusterVersion {
        match self {
            CatalogCommand { change: Some(_), .. } => ClusterVersion::FIRST,
            CatalogCommand { destination: Some(_), .. } => ClusterVersion::MESSAGES,
            CatalogCommand { ban: Some(_), .. } => ClusterVersion::ERASURE,
            CatalogCommand { balance: Some(BalanceChange::Departed(_)), .. } => ClusterVersion::SAFE_MOVES,
            CatalogCommand { balance: Some(BalanceChange::Prefer(_)), .. } => ClusterVersion::PREFERRED_ZONES,
            CatalogCommand { balance: Some(_), .. } => ClusterVersion::BALANCING,
            CatalogCommand { binding: Some(BindingAction::Assign(_)), .. } => ClusterVersion::SAFE_DEFAULTS,
            CatalogCommand { binding: Some(_), .. } => ClusterVersion::BINDINGS,
            CatalogCommand { issuer: Some(IssuerChange::SetAnonymousIn(_)), .. } => {
                ClusterVersion::ENVIRONMENTS
            }
            CatalogCommand { issuer: Some(IssuerChange::SetRemoved(_)), .. } => ClusterVersion::TOKEN_RULES,
            CatalogCommand { issuer: Some(_), .. } => ClusterVersion::END_USERS,
            CatalogCommand { application: Some(_), .. } => ClusterVersion::ENVIRONMENTS,
            CatalogCommand { mirror: Some(_), .. } => ClusterVersion::STANDBYS,
            CatalogCommand { fence: Some(_), .. } => ClusterVersion::FENCES,
            CatalogCommand { journal: Some(_), .. } => ClusterVersion::SAFE_DEFAULTS,
            // The removal of modules.
            _ => ClusterVersion::ROLLBACKS,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{RemoveModule, Succession};
    use crate::id::{Digest, Index};
    use crate::messages::backup::change_fence_request;

    /// A key is the tag times 8, plus 2 for a message or a text, as a varint.
    #[test]
    fn each_kind_has_the_bytes_and_the_version_of_the_releases() {
        let removal = RemoveModule::step_command(RemovalStep::Mark, [Digest([7; 32])], Index(5));
        let removal_bytes = format!("a20620{}f00601f80605", "07".repeat(32));
        let application = ApplicationChange::default().command();
        for (command, bytes, version) in [
            (Change::MachineReady(3).command(), "1803", 1),
            (removal, &removal_bytes, 8),
            (DestinationChange::Remove("a".into()).command(), "b2060161", 8),
            (BalanceChange::Configure(Default::default()).command(), "c20700", 8),
            (IssuerChange::Add(Default::default()).command(), "e20800", 9),
            (application, "820a00", 10),
            (BanChange::Lift("a".into()).command(), "da0a0161", 10),
            (BindingAction::Set(Default::default()).command(), "a20b00", 10),
            (Mirror::default().command(), "f20b00", 11),
            (JournalChange::Revoke(Default::default()).command(), "920d00", 12),
        ] {
            assert_eq!(hex::encode(&command), bytes);
            let decoded = CatalogCommand::decode(command.clone()).unwrap();
            assert_eq!((decoded.to_bytes(), decoded.first_version()), (command, ClusterVersion(version)));
        }
        assert!(Succession::command(change_fence_request::Change::History(1)).starts_with(&[0xc2, 0x0c]));
    }
}
