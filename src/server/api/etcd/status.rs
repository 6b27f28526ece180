//! etcd's error codes and messages, which clients compare.

use tonic::{Code, Status};

use super::methods::Form;
use crate::api::auth::Refusal as Refused;
use crate::error::Error;
use crate::machine::outcome::Refusal;

/// An error of etcd.
#[derive(Clone, Copy)]
pub struct EtcdError(Code, &'static str);

impl EtcdError {
    /// Its message.
    pub fn text(self) -> &'static str {
        self.1
    }

    /// Whether `status` is this error.
    pub fn is(self, status: &Status) -> bool {
        (status.code(), status.message()) == (self.0, self.1)
    }
}

impl From<EtcdError> for Status {
    fn from(EtcdError(code, text): EtcdError) -> Status {
        Status::new(code, text)
    }
}

pub const REQUEST_TOO_LARGE: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: request is too large");
pub const COMPACTED: EtcdError =
    EtcdError(Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");
pub const TOO_MANY_REQUESTS: EtcdError = EtcdError(Code::ResourceExhausted, "etcdserver: too many requests");
pub const NO_LEADER: EtcdError = EtcdError(Code::Unavailable, "etcdserver: no leader");
pub const NOT_LEADER: EtcdError = EtcdError(Code::FailedPrecondition, "etcdserver: not leader");
pub const BAD_TRANSFEREE: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: bad leader transferee");
pub const TIMED_OUT: EtcdError = EtcdError(Code::Unavailable, "etcdserver: request timed out");
/// For a change that found no leader: etcd passes on the error of its own timeout.
pub const NOT_PROPOSED: EtcdError = EtcdError(Code::DeadlineExceeded, "context deadline exceeded");
pub const LEADER_FAILED: EtcdError =
    EtcdError(Code::Unavailable, "etcdserver: request timed out, possibly due to previous leader failure");
pub const STOPPED: EtcdError = EtcdError(Code::Unavailable, "etcdserver: server stopped");
pub const LEASE_NOT_FOUND: EtcdError = EtcdError(Code::NotFound, "etcdserver: requested lease not found");
pub const LEASE_EXISTS: EtcdError = EtcdError(Code::FailedPrecondition, "etcdserver: lease already exists");
pub const TTL_TOO_LARGE: EtcdError = EtcdError(Code::OutOfRange, "etcdserver: too large lease TTL");
pub const MEMBER_NOT_FOUND: EtcdError = EtcdError(Code::NotFound, "etcdserver: member not found");
pub const MEMBER_BAD_URLS: EtcdError =
    EtcdError(Code::InvalidArgument, "etcdserver: given member URLs are invalid");
pub const MEMBER_NOT_LEARNER: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: can only promote a learner member");
pub const ROOT_USER_NOT_THERE: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: root user does not exist");
pub const USER_EMPTY: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: user name is empty");
pub const USER_NOT_FOUND: EtcdError = EtcdError(Code::FailedPrecondition, "etcdserver: user name not found");
pub const ROLE_EMPTY: EtcdError = EtcdError(Code::InvalidArgument, "etcdserver: role name is empty");
pub const ROLE_NOT_FOUND: EtcdError = EtcdError(Code::FailedPrecondition, "etcdserver: role name not found");
pub const AUTH_NOT_ENABLED: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: authentication is not enabled");
pub const PERMISSION_NOT_GIVEN: EtcdError =
    EtcdError(Code::InvalidArgument, "etcdserver: permission not given");
pub const ROOT_ROLE_NOT_THERE: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: root user does not have root role");
pub const USER_EXISTS: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: user name already exists");
pub const ROLE_EXISTS: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: role name already exists");
pub const ROLE_NOT_GRANTED: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: role is not granted to the user");
pub const PERMISSION_NOT_GRANTED: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: permission is not granted to the role");
pub const AUTH_FAILED: EtcdError =
    EtcdError(Code::InvalidArgument, "etcdserver: authentication failed, invalid user ID or password");
pub const PERMISSION_DENIED: EtcdError = EtcdError(Code::PermissionDenied, "etcdserver: permission denied");
pub const INVALID_AUTH_TOKEN: EtcdError = EtcdError(Code::Unauthenticated, "etcdserver: invalid auth token");
pub const INVALID_AUTH_MANAGEMENT: EtcdError =
    EtcdError(Code::InvalidArgument, "etcdserver: invalid auth management");
/// Not `NO_LEADER`, after which etcd's Go client ends its watches.
pub const STARTING: EtcdError = EtcdError(Code::Unavailable, "statehouse: the node is starting");
pub const NO_DOWNGRADE: EtcdError =
    EtcdError(Code::FailedPrecondition, "etcdserver: no inflight downgrade job");

/// etcd's reasons for not beginning a watch. They are sent in an answer, not as a status.
pub mod watch {
    /// The range of keys is empty.
    pub const EMPTY_RANGE: &str = "mvcc: watcher range is empty";
    /// Another watch has the id.
    pub const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";

    /// The client may not watch these keys. etcd sends the text of its library's error.
    pub fn not_allowed(refusal: &super::Refused) -> String {
        if let super::Refused::OverLimit(why) = refusal {
            return super::ours(why);
        }
        let super::EtcdError(code, text) = super::of_refusal(refusal);
        format!("rpc error: code = {code:?} desc = {text}")
    }
}

/// Converts an error to etcd's status for it. Errors that etcd does not know keep our message.
pub fn of(error: &Error) -> Status {
    match error {
        Error::TooLarge(_) => REQUEST_TOO_LARGE.into(),
        Error::Overloaded(_) => TOO_MANY_REQUESTS.into(),
        Error::NotLeader { .. } => NO_LEADER.into(),
        Error::DeadlineExceeded(_) => TIMED_OUT.into(),
        // etcd's clients know that such a request may have been applied.
        Error::Unknown(_) => LEADER_FAILED.into(),
        Error::Fault(_) => STOPPED.into(),
        Error::Compacted { .. } => COMPACTED.into(),
        Error::Unauthenticated(_) => INVALID_AUTH_TOKEN.into(),
        Error::Denied(_) => PERMISSION_DENIED.into(),
        Error::Unavailable(why) => Status::unavailable(ours(why)),
        Error::Invalid(why) => Status::invalid_argument(ours(why)),
        Error::NotFound(why) | Error::FailedPrecondition(why) | Error::AlreadyExists(why) => {
            Status::failed_precondition(ours(why))
        }
        Error::LimitReached(why) => Status::resource_exhausted(ours(why)),
        other => Status::internal(ours(other)),
    }
}

/// Returns etcd's error for a client that may not send a request.
pub fn of_refusal(refusal: &Refused) -> EtcdError {
    match refusal {
        Refused::Anonymous => USER_EMPTY,
        Refused::Invalid(_) => INVALID_AUTH_TOKEN,
        Refused::Denied(_) | Refused::UnknownUser(_) => PERMISSION_DENIED,
        Refused::Starting(_) => STARTING,
        Refused::OverLimit(_) => TOO_MANY_REQUESTS,
    }
}

/// The status after which a client logs in again and resumes its watches.
///
/// etcd's Go client logs in whenever it opens a stream. It ends its watches if the stream or that login fails
/// with another code than `Unavailable` or `Internal` (`isHaltErr`). It also ends them if the login fails
/// with one of etcd's own messages, because `Authenticate` converts those to errors without a gRPC code.
pub fn retry_login(why: impl std::fmt::Display) -> Status {
    Status::unavailable(ours(why))
}

/// Converts a refusal of the machine, whose codes are those of gRPC. A malformed request gets the error of
/// etcd's gRPC library, which refuses it before etcd sees it.
pub fn refused(refusal: &Refusal) -> Status {
    let unread = crate::kv::Refusal::malformed("");
    if refusal.code == unread.code
        && let Some(why) = refusal.message.strip_prefix(&*unread.message)
    {
        return Form::Single.unreadable(why);
    }
    let code = i32::try_from(refusal.code).map_or(Code::Unknown, Code::from_i32);
    Status::new(code, refusal.message.clone())
}

/// Converts an error of the services for locks and elections. etcd's own use a client inside the server and
/// pass on its errors without their codes, so a refusal is `Unknown` there. Errors after which a client may
/// retry stay unchanged.
pub fn of_client_inside(status: Status) -> Status {
    match status.code() {
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::OutOfRange
        | Code::ResourceExhausted => Status::unknown(status.message()),
        _ => status,
    }
}

/// Marks a message as ours, to distinguish it from etcd's.
pub fn ours(why: impl std::fmt::Display) -> String {
    format!("statehouse: {why}")
}
