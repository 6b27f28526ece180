//! The types that occur in the arguments and results of the main calls, and that few programs name.
//!
//! Commands, queries and answers are [`Bytes`], which convert from strings and vectors with `into`.

#[doc(no_inline)]
pub use bytes::Bytes;

pub use crate::access::{Right, RoleGrant, UserLimits};
pub use crate::client::{
    ApplyAnswers, ApplySender, KeepAliveAnswers, KeepAliveSender, QueryAnswers, QuerySender, RemoteStatus,
};
pub use crate::diagnosis::Finding;
pub use crate::error::Fault;
pub use crate::id::{ClusterVersion, GroupId, LogTime, NodeId, NotADigest, ReplicaId, StateHash, Term};
pub use crate::machine::batch::SequenceInfo;
pub use crate::machine::event::EventKind;
pub use crate::machine::outcome::HostCode;
pub use crate::machine::settings::InForce;
pub use crate::messages::{
    Behind, Contact, Difference, DiskUse, Explanation, HealthCheck, JoinRequest, JoinResponse, JoinTarget,
    LeaseInfo, LeasePage, MemberInfo, NodeOverview, NodeReport, NodeStatus, Opened, OperationInfo,
    ReplicaInfo, ReplicaLog, ReplicaReport, Selection, Side, Verified, VerifiedReplica, WatchEvent,
    WatchEvents, World,
};
pub use crate::proto::v1::change_users_request::Change as UsersChange;
pub use crate::proto::v1::{
    ChangeGrants, DisableUsers, EnableUsers, NewPassword, NewUser, Role, Token, User, UserRole,
};
pub use crate::trace::TraceContext;
#[cfg(feature = "server")]
pub use crate::{
    api::Addresses,
    backup::{Repository, SaveOptions, Schedule},
    config::{Audit, AuditFiles, EtcdListen, Guests, Storage},
    node::config::Limits as NodeLimits,
    node::watches::WatchAsker,
};
