//! The tags of the catalog's command. Part of the format of the log and of backups.
//!
//! A command is one protobuf message, but each kind of command declares its fields in a type of its own,
//! because the public [`Change`](super::Change) cannot gain a case. If two kinds shared a tag, one would take
//! the other's commands. So the catalog offers a command only to the kinds that [`TAGS`] lists for its
//! fields.
//!
//! For a new command, add a free tag here and to its type. Never reuse a tag: old logs may contain it.

use prost::encoding::{DecodeContext, decode_key, skip_field};

/// A kind of command, with the type that declares its fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandKind {
    /// [`Change`](super::Change).
    Change,
    /// [`RemoveModule`](super::RemoveModule).
    RemoveModule,
    /// [`DestinationChange`](super::DestinationChange).
    Destination,
    /// [`BanChange`](super::BanChange).
    Ban,
    /// [`BalanceChange`](super::BalanceChange).
    Balance,
    /// [`BindingAction`](crate::access::BindingAction), whose tags are also those of an RPC.
    Binding,
    /// [`IssuerChange`](super::IssuerChange).
    Issuer,
    /// [`ApplicationChange`](crate::access::ApplicationChange).
    Application,
    /// [`Mirror`](super::Mirror).
    Mirror,
    /// A change of the [`Succession`](super::Succession).
    Succession,
    /// [`JournalChange`](super::JournalChange).
    NewGrants,
}

/// The tags of each kind. The order is a replicated rule: if a command has fields of several kinds, the first
/// kind that can read it counts.
const TAGS: [(CommandKind, &[u32]); 11] = [
    (CommandKind::Change, &[1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13]),
    (CommandKind::RemoveModule, &[100, 110, 111]),
    (CommandKind::Destination, &[101, 102]),
    (CommandKind::Ban, &[170, 171]),
    (CommandKind::Balance, &[120, 121, 122, 123, 124, 125, 126, 127, 128]),
    (CommandKind::Binding, &[180, 181, 182, 183, 184]),
    (CommandKind::Issuer, &[140, 141, 142, 143, 144, 145, 149]),
    (CommandKind::Application, &[160]),
    (CommandKind::Mirror, &[190]),
    (CommandKind::Succession, &[200]),
    (CommandKind::NewGrants, &[210, 211]),
];

/// The kinds of which a command has fields, in the order of [`TAGS`]. Empty if the bytes are no message.
pub(super) fn kinds_of(command: &[u8]) -> impl Iterator<Item = CommandKind> {
    let present = tags_of(command).unwrap_or_default();
    let kinds = TAGS.into_iter().filter(move |(_, tags)| tags.iter().any(|tag| present.contains(tag)));
    kinds.map(|(kind, _)| kind)
}

fn tags_of(mut message: &[u8]) -> Option<Vec<u32>> {
    let mut tags = Vec::new();
    while !message.is_empty() {
        let (tag, wire_type) = decode_key(&mut message).ok()?;
        skip_field(wire_type, tag, &mut message, DecodeContext::default()).ok()?;
        tags.push(tag);
    }
    Some(tags)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use prost::{Message, encoding};

    use super::*;
    use crate::access::{ApplicationChange, BindingAction};
    use crate::catalog::record::Command;
    use crate::catalog::{
        BalanceChange, BanChange, DestinationChange, IssuerChange, JournalChange, Mirror, RemoveModule,
        succession,
    };

    /// The highest tag whose key has two bytes.
    const TAG_MAX: u32 = 2_047;

    fn empty_field(tag: u32) -> Vec<u8> {
        let mut field = Vec::new();
        encoding::message::encode(tag, &(), &mut field);
        field
    }

    fn decodes(kind: CommandKind, command: &[u8]) -> bool {
        match kind {
            CommandKind::Change => Command::decode(command).is_ok(),
            CommandKind::RemoveModule => RemoveModule::decode(command).is_ok(),
            CommandKind::Destination => DestinationChange::of_command(command).is_some(),
            CommandKind::Ban => BanChange::of_command(command).is_some(),
            CommandKind::Balance => BalanceChange::of_command(command).is_some(),
            CommandKind::Binding => BindingAction::of_command(command).is_some(),
            CommandKind::Issuer => IssuerChange::of_command(command).is_some(),
            CommandKind::Application => ApplicationChange::of_command(command).is_some(),
            CommandKind::Mirror => Mirror::of_command(command).is_some(),
            CommandKind::NewGrants => JournalChange::of_command(command).is_some(),
            CommandKind::Succession => succession::of_command(command).is_some(),
        }
    }

    #[test]
    fn no_two_kinds_share_a_tag() {
        let mut owners = BTreeMap::new();
        for (kind, tags) in TAGS {
            for tag in tags {
                assert_eq!(
                    owners.insert(tag, kind),
                    None,
                    "{kind:?} also has the tag {tag}: take a free one"
                );
            }
        }
    }

    #[test]
    fn each_type_declares_exactly_the_listed_tags() {
        for (kind, tags) in TAGS {
            // A type skips an unknown field, but fails on a known one of the wrong type. None is a `fixed32`.
            let is_declared = |tag: &u32| {
                let mut command = empty_field(tags[0]);
                encoding::fixed32::encode(*tag, &0, &mut command);
                !decodes(kind, &command)
            };
            assert_eq!(Vec::from_iter((1..=TAG_MAX).filter(is_declared)), tags, "{kind:?}");
        }
    }

    #[test]
    fn a_command_is_offered_only_to_the_kinds_of_its_fields() {
        let kinds = |command: &[u8]| Vec::from_iter(kinds_of(command));
        assert_eq!(kinds(&BanChange::Lift("ann".into()).command()), [CommandKind::Ban]);
        let mixed = [120, 999, 170, 121].map(empty_field).concat();
        assert_eq!(kinds(&mixed), [CommandKind::Ban, CommandKind::Balance]);
        for other in [&[][..], &empty_field(999), &mixed[..mixed.len() - 1]] {
            assert_eq!(kinds(other), []);
        }
    }
}
