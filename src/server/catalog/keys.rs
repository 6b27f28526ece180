//! The keys of the catalog's rows: one prefix for each kind. Part of the stored format.

/// Modules. The digest follows.
pub(super) const MODULES: u8 = b'm';
/// Marks of modules that are about to be removed. The digest follows.
pub(super) const REMOVAL_MARKS: u8 = b'k';
/// Machines. The name follows.
pub(super) const MACHINES: u8 = b'n';
/// Nodes. The id follows, big-endian.
pub(super) const NODES: u8 = b'o';
/// Removed nodes. The id follows, big-endian; the value is the node's name.
pub(super) const REMOVED_NODES: u8 = b'x';
/// Number of replicas on a node, without those that are being removed. The node's id follows, big-endian; the
/// value is big-endian too. A missing row means 0.
pub(super) const REPLICA_COUNTS: u8 = b'c';
/// Names of machines by group. The group's id follows, big-endian; the value is the name.
pub(super) const NAMES: u8 = b'd';
/// Bans of end users. The user's name follows.
pub(super) const BANS: u8 = b'j';
/// The number of bans.
pub(super) const BAN_COUNT: &[u8] = b"J";
/// Users. The name follows.
pub(super) const USERS: u8 = b'u';
/// Roles. The name follows.
pub(super) const ROLES: u8 = b'w';
/// Issuers of end users. The name follows.
pub(super) const ISSUERS: u8 = b'e';
/// The providers of removed issuers, whose users may still have data. The name follows.
pub(super) const REMOVED_ISSUERS: u8 = b'E';
/// The role and the limits of callers without a token.
pub(super) const ANONYMOUS: &[u8] = b"p";
/// Their roles in environments. The environment's name follows.
pub(super) const ENVIRONMENT_ROLES: u8 = b'q';
/// Records of applications. The name follows.
pub(super) const APPLICATIONS: u8 = b'y';
/// Hooks, schedules and sites. The kind, a space and the name follow.
pub(super) const BINDINGS: u8 = b'B';
/// Reserved functions. The machine's name follows.
pub(super) const RESERVED_FUNCTIONS: u8 = b'F';
/// The environments to which hosts belong. The host follows.
pub(super) const ENVIRONMENT_HOSTS: u8 = b'H';
/// The changes of machines' modules, and the grants since. The name, a zero and a big-endian number follow.
pub(super) const GRANT_JOURNALS: u8 = b'G';
/// Destinations of webhooks. The name follows.
pub(super) const DESTINATIONS: u8 = b'h';
/// Zones and losses of nodes. The id follows, big-endian.
pub(super) const NODE_PLACEMENTS: u8 = b'z';
/// Pinned leaders, preferred zones, leftovers and reasons of moves. The group's id follows, big-endian.
pub(super) const MACHINE_PLACEMENTS: u8 = b'l';
/// The balancer's settings.
pub(super) const BALANCE: &[u8] = b"b";
/// Whether requests are checked by users and roles, and what those records share.
pub(super) const ACCESS: &[u8] = b"a";
/// Exists once [`REPLICA_COUNTS`] and [`NAMES`] are maintained: earlier versions did not have them.
pub(super) const INDEXED: &[u8] = b"i";
/// The cluster's version, big-endian. A missing row means the first.
pub(super) const VERSION: &[u8] = b"v";
/// The id of the cluster that this one has followed as its standby, big-endian.
pub(super) const FOLLOWED: &[u8] = b"f";
/// The history that the cluster continues, and its fence.
pub(super) const SUCCESSION: &[u8] = b"S";
/// The last group id assigned.
pub(super) const LAST_GROUP: &[u8] = b"g";
/// The last replica id assigned.
pub(super) const LAST_REPLICA: &[u8] = b"r";

/// The key of a row.
pub(super) fn key(prefix: u8, name: &[u8]) -> Vec<u8> {
    [&[prefix], name].concat()
}
