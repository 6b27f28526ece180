//! Changes to the bans of end users. Part of the format of the log, the state and backups.

use bytes::Bytes;
use prost::Message;

use super::access::row;
use super::command::CatalogCommand;
use super::keys;
use super::record::RefusalCode;
use super::store::{ChangeError, Store, refuse};
use crate::access::v1::UserBan;
use crate::access::{RECORDS_MAX, Settings};

/// A change of the bans, whose values the proposing node has checked. From `ClusterVersion::ERASURE` on.
#[derive(Clone, PartialEq, prost::Oneof)]
pub(crate) enum BanChange {
    /// An existing ban keeps its time, and its reason unless there is a new reason.
    #[prost(message, tag = "170")]
    Ban(UserBan),
    #[prost(string, tag = "171")]
    Lift(String),
}

impl BanChange {
    /// The bytes of the command that makes this change.
    pub fn command(self) -> Bytes {
        CatalogCommand { ban: Some(self), ..CatalogCommand::default() }.to_bytes()
    }

    /// Decodes a command. `None` if the bytes are something else.
    pub fn of_command(bytes: &[u8]) -> Option<BanChange> {
        CatalogCommand::decode(bytes).ok()?.ban
    }

    pub(super) fn apply(self, store: &mut Store) -> Result<Bytes, ChangeError> {
        let (BanChange::Ban(UserBan { user, .. }) | BanChange::Lift(user)) = &self;
        let key = row(keys::BANS, user);
        let count: u64 = store.record(keys::BAN_COUNT)?.unwrap_or_default();
        let (ban, count) = match (self, store.record::<UserBan>(&key)?) {
            (BanChange::Ban(_), None) if count >= RECORDS_MAX => {
                let message = format!(
                    "a cluster has at most {RECORDS_MAX} bans: block some of these users at their provider, \
                     and lift their bans with `statehouse user unban`"
                );
                return refuse(RefusalCode::TooMany, message);
            }
            (BanChange::Ban(ban), None) => (ban, count + 1),
            (BanChange::Ban(ban), Some(present)) if ban.reason.is_empty() => (present, count),
            (BanChange::Ban(ban), Some(present)) => (UserBan { reason: ban.reason, ..present }, count),
            (BanChange::Lift(_), Some(_)) => (UserBan::default(), count - 1),
            (BanChange::Lift(user), None) => {
                let message = format!("the user {user:?} is not banned: see `statehouse user bans`");
                return refuse(RefusalCode::UnknownUser, message);
            }
        };
        store.put_unless_empty(key, &ban)?;
        store.put_unless_empty(keys::BAN_COUNT.to_vec(), &count)?;
        // Open streams check their rights at each new revision.
        let mut settings: Settings = store.record(keys::ACCESS)?.unwrap_or_default();
        settings.revision += 1;
        store.call_state.set(keys::ACCESS.to_vec(), settings.encode_to_vec())?;
        Ok(Bytes::new())
    }
}
