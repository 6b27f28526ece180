//! What each method of the API needs. A test fails for a method without an entry.

use std::collections::HashMap;
use std::sync::LazyLock;

use crate::access::Right;

/// What a method needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// Nothing: for clients that are about to log in, and for checks of the node's health.
    Nothing,
    /// Any user of the cluster.
    Account,
    /// Any user of the cluster, except one whose only right is `call`.
    User,
    /// Like `OfMachine`, but end users and anonymous callers reach the service too.
    OfCalls,
    /// A right on a machine or its keys, which the service checks.
    OfMachine,
    /// The right to manage a machine that may not exist yet, which the service checks.
    NewMachine,
    /// This right.
    Right(Right),
}

/// What is known of a method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Method {
    /// What it needs.
    pub need: Need,
    /// Whether it changes nothing. Renewals of leases count as such, because there are many.
    pub reads: bool,
}

impl Method {
    /// Whether it only tells how the node is. Such calls are not in the audit log.
    pub fn is_probe(self) -> bool {
        self.need == Need::Nothing && self.reads
    }
}

impl Need {
    /// Whether such methods can change the catalog, also on a node whose machines are not open yet.
    pub fn is_for_changes(self) -> bool {
        matches!(self, Need::NewMachine | Need::Right(Right::Administer | Right::Upload))
    }
}

/// The methods of a service, by what they need: those that change something, and those that only read.
type ServiceNeeds = &'static [(Need, &'static [&'static str], &'static [&'static str])];

/// The methods of all services.
const METHODS: &[(&str, ServiceNeeds)] = &[
    ("statehouse.v1.Commands", &[(Need::OfCalls, &["Apply", "ApplyStream"], &["Query", "QueryStream"])]),
    (
        "statehouse.v1.Leases",
        &[
            (Need::OfMachine, &["Grant", "Revoke"], &["Get", "List"]),
            (Need::OfCalls, &[], &["Renew", "KeepAlive"]),
        ],
    ),
    ("statehouse.v1.Sessions", &[(Need::OfCalls, &["Open", "Close"], &[])]),
    ("statehouse.live.v1.LiveQueries", &[(Need::OfCalls, &[], &["Subscribe"])]),
    ("statehouse.v1.Watches", &[(Need::OfCalls, &[], &["Watch"])]),
    (
        "statehouse.v1.Machines",
        &[
            (
                Need::OfMachine,
                &[
                    "Configure",
                    "SeedRandom",
                    "SkipRevisions",
                    "ShareInstances",
                    "Upgrade",
                    "UpgradeFrom",
                    "Delete",
                ],
                &["List", "Get", "Verify", "Replicas"],
            ),
            // A preview lists keys, so the audit log has it as it has a change.
            (Need::OfMachine, &["PreviewRollback", "Rollback", "Confirm"], &["History"]),
            (Need::OfMachine, &[], &["DescribeRollback", "PreviewDelete"]),
            (Need::OfMachine, &["UpgradeWithDataLoss", "RollbackWithDataLoss"], &["CompareTables"]),
            (Need::OfMachine, &["UpgradeAtOnce"], &["DescribeIndexBuild"]),
            (Need::OfCalls, &[], &["Describe"]),
            (Need::NewMachine, &["Create"], &[]),
            (Need::OfMachine, &["Rewind"], &["Scrub"]),
            (ADMINISTER, &["Reseed", "BreakTie"], &["Explain"]),
        ],
    ),
    (
        "statehouse.v1.Modules",
        &[
            (Need::Right(Right::Upload), &["Push"], &[]),
            (ADMINISTER, &["Delete"], &[]),
            (Need::User, &[], &["List", "Get"]),
        ],
    ),
    (
        "statehouse.v1.Members",
        &[
            (Need::User, &[], &["List"]),
            (MONITOR, &[], &["DescribeUpgrade", "DescribeStandby"]),
            // The authority is a secret, so the audit log has its reading as it has a change.
            (ADMINISTER, &["GetAuthority", "PromoteStandby"], &[]),
            (ADMINISTER, &["Join", "Remove", "Update", "Promote", "TransferLeader", "FinalizeUpgrade"], &[]),
        ],
    ),
    (
        "statehouse.v1.Balancing",
        &[
            (MONITOR, &[], &["Get", "ListPreferences"]),
            (ADMINISTER, &["Configure", "Unpin", "PreferZones"], &[]),
            (Need::OfMachine, &["SetReplicas"], &[]),
        ],
    ),
    ("statehouse.v1.Outboxes", &[(Need::OfMachine, &["Retry", "Drop", "Pause", "Resume"], &["List"])]),
    // It only reads, but the audit log must always have it.
    ("statehouse.v1.Replays", &[(Need::OfMachine, &["Record"], &[])]),
    // A rehearsal shows a machine's data, so the audit log has its start as it has a change.
    ("statehouse.v1.Rehearsals", &[(Need::OfMachine, &["Start", "StartWithInvariants"], &["Poll", "Stop"])]),
    // An export shows all of a table, so the audit log has its snapshot as it has a change.
    (
        "statehouse.tables.v1.Tables",
        &[(
            Need::OfMachine,
            &["Put", "Delete", "Reindex", "Purge", "OpenSnapshot"],
            &["Describe", "List", "Read", "CloseSnapshot"],
        )],
    ),
    (
        "statehouse.calls.v1.Calls",
        &[(Need::OfMachine, &[], &["ReadLog", "GetFigures"]), (MONITOR, &[], &["ListHeaviestUsers"])],
    ),
    ("statehouse.v1.Destinations", &[(ADMINISTER, &["Rotate", "Remove"], &[])]),
    ("statehouse.destinations.v1.DestinationSetup", &[(ADMINISTER, &["Set"], &["Compare", "List"])]),
    (
        "statehouse.v1.Backups",
        &[(ADMINISTER, &["Import", "ChangeFence"], &["Export", "ReadAccounts", "DescribeFence"])],
    ),
    ("statehouse.v1.Nodes", &[(Need::OfCalls, &[], &["Status"]), (MONITOR, &[], &["Survey"])]),
    (
        "statehouse.v1.Users",
        &[
            (Need::Nothing, &["Login"], &["WhoAmI"]),
            (ADMINISTER, &["IssueToken", "Change"], &["List", "ListRoles"]),
        ],
    ),
    ("statehouse.access.v1.EndUsers", &[(ADMINISTER, &["Ban", "Unban", "Erase"], &["ListBans"])]),
    ("statehouse.access.v1.Account", &[(Need::Account, &["ChangePassword", "RevokeTokens"], &[])]),
    (
        "statehouse.access.v1.Issuers",
        &[(ADMINISTER, &["Set", "Refresh", "Remove", "SetAnonymous"], &["List"])],
    ),
    (
        "statehouse.access.v1.Applications",
        &[
            (Need::User, &[], &["List"]),
            (Need::NewMachine, &["Change", "Bind"], &[]),
            (ADMINISTER, &["SetAnonymous"], &[]),
        ],
    ),
    ("grpc.health.v1.Health", &[(Need::Nothing, &[], &["Check", "Watch"])]),
    ("grpc.reflection.v1.ServerReflection", &[(Need::User, &[], &["ServerReflectionInfo"])]),
    ("grpc.reflection.v1alpha.ServerReflection", &[(Need::User, &[], &["ServerReflectionInfo"])]),
    (
        "etcdserverpb.KV",
        &[(Need::OfMachine, &["Put", "DeleteRange", "Txn", "Compact"], &["Range", "RangeStream"])],
    ),
    ("etcdserverpb.Watch", &[(Need::OfMachine, &[], &["Watch"])]),
    (
        "etcdserverpb.Lease",
        &[(
            Need::OfMachine,
            &["LeaseGrant", "LeaseRevoke"],
            &["LeaseKeepAlive", "LeaseTimeToLive", "LeaseLeases"],
        )],
    ),
    ("v3lockpb.Lock", &[(Need::OfMachine, &["Lock", "Unlock"], &[])]),
    (
        "v3electionpb.Election",
        &[(Need::OfMachine, &["Campaign", "Proclaim", "Resign"], &["Leader", "Observe"])],
    ),
    (
        "etcdserverpb.Cluster",
        &[
            (Need::User, &[], &["MemberList"]),
            (ADMINISTER, &["MemberAdd", "MemberRemove", "MemberUpdate", "MemberPromote"], &[]),
        ],
    ),
    (
        "etcdserverpb.Maintenance",
        &[
            // Alarms can only be listed.
            (Need::User, &[], &["Alarm"]),
            // As in etcd. Clients check their connection with it.
            (Need::User, &[], &["Status"]),
            (MONITOR, &[], &["Hash", "HashKV"]),
            (ADMINISTER, &["Defragment", "MoveLeader", "Downgrade"], &[]),
            (Need::OfMachine, &[], &["Snapshot"]),
        ],
    ),
    (
        "etcdserverpb.Auth",
        &[
            (Need::Nothing, &["Authenticate"], &["AuthStatus"]),
            // Users may look at themselves and at their roles, which the service checks.
            (Need::User, &[], &["UserGet", "RoleGet"]),
            (ADMINISTER, &["AuthEnable", "AuthDisable", "UserAdd", "UserDelete"], &["UserList", "RoleList"]),
            (ADMINISTER, &["UserChangePassword", "UserGrantRole", "UserRevokeRole"], &[]),
            (ADMINISTER, &["RoleAdd", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission"], &[]),
        ],
    ),
];

const ADMINISTER: Need = Need::Right(Right::Administer);
const MONITOR: Need = Need::Right(Right::Monitor);

/// What is known of the method of a path `/SERVICE/METHOD`. An unknown one is for administrators.
pub fn of(path: &str) -> Method {
    static KNOWN: LazyLock<HashMap<String, Method>> = LazyLock::new(|| all().collect());
    KNOWN.get(path).copied().unwrap_or(Method { need: ADMINISTER, reads: false })
}

/// Whether a path is that of a change which operators make, and an application's clients do not.
pub fn is_administrative(path: &str) -> bool {
    is_for_operators(path) && !of(path).reads
}

/// Whether a standby must refuse a path, because it may change what the standby copies from another cluster.
/// A fenced cluster refuses the same paths.
pub fn is_refused_by_standby(path: &str) -> bool {
    let method = of(path);
    const OWN: [&str; 4] =
        ["Backups/ChangeFence", "Members/PromoteStandby", "Members/FinalizeUpgrade", "Users/IssueToken"];
    let is_own = path.strip_prefix("/statehouse.v1.").is_some_and(|name| OWN.contains(&name));
    !is_own && (is_administrative(path) || !method.reads && method.need.is_for_changes())
}

/// Whether a path is that of an operator's read, which a node may answer from its own copy of the catalog.
pub fn is_listing(path: &str) -> bool {
    is_for_operators(path) && (path.contains("/List") || path.ends_with("/Get"))
}

fn is_for_operators(path: &str) -> bool {
    const OF_CLIENTS: [&str; 4] = ["v1.Commands/", "v1.Leases/", "v1.Sessions/", "v1.Users/Login"];
    let Some(name) = path.strip_prefix("/statehouse.") else { return false };
    !OF_CLIENTS.iter().any(|prefix| name.starts_with(prefix))
}

/// All methods by their paths.
fn all() -> impl Iterator<Item = (String, Method)> {
    METHODS.iter().flat_map(|(service, needs)| {
        needs.iter().flat_map(move |(need, changes, reads)| {
            let methods =
                changes.iter().map(|name| (name, false)).chain(reads.iter().map(|name| (name, true)));
            methods.map(move |(name, reads)| (format!("/{service}/{name}"), Method { need: *need, reads }))
        })
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost_reflect::DescriptorPool;

    use super::*;

    #[test]
    fn the_table_has_every_method_once() {
        let mut served = BTreeSet::new();
        for descriptors in [
            crate::proto::DESCRIPTORS,
            crate::proto::etcd::DESCRIPTORS,
            tonic_health::pb::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
            tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
        ] {
            let pool = DescriptorPool::decode(descriptors).unwrap();
            let methods = pool.services().flat_map(|service| service.methods().collect::<Vec<_>>());
            let path = |method: prost_reflect::MethodDescriptor| {
                format!("/{}/{}", method.parent_service().full_name(), method.name())
            };
            served.extend(methods.map(path));
        }
        let listed: Vec<String> = all().map(|(path, _)| path).collect();
        assert_eq!(listed.iter().cloned().collect::<BTreeSet<_>>(), served);
        assert_eq!(listed.len(), served.len(), "a method is listed twice");
    }
}
