//! Decides which inputs of a stored machine share an instance, and with it the guest's globals.
//!
//! From cluster version 12 on, none do, unless an operator has chosen [`InstanceRule::Shared`]. The rule is
//! the row `Vi` of `Table::Leases`, which a rollback of the state keeps.
//!
//! All else here serves the batches of earlier versions, and must not change. In version 11, an instance that
//! has served a stranger serves nobody else, and an input that no client has sent has an instance of its own.
//! Earlier batches follow `leak_check`.

use bytes::Bytes;

use super::apply::{Abort, BatchRun, done};
use super::batch::{Act, Operation};
use super::guest::{Ending, Input};
use super::outcome::{Context, HostCode, Outcome};
use super::prefixes;
use super::principal::{CallerKind, Principal};
use super::view::{Table, View};
use crate::error::Fault;
use crate::id::ClusterVersion;

/// The key of the row.
pub const ISOLATION_ROW: &[u8] = prefixes::ISOLATION;

/// The calls of a machine that may share an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum InstanceRule {
    /// None. Before cluster version 12: those of one end user, or those of the cluster's users.
    #[default]
    SeparateStrangers,
    /// None, in any version. Only earlier releases set it.
    Isolated,
    /// All. From cluster version 11 on.
    Shared,
}

impl InstanceRule {
    pub fn read(view: &dyn View) -> Result<InstanceRule, Fault> {
        Ok(InstanceRule::from_row(view.get(Table::Leases, ISOLATION_ROW)?.as_deref()))
    }

    pub(super) fn from_row(row: Option<&[u8]>) -> InstanceRule {
        match row {
            None => InstanceRule::SeparateStrangers,
            Some([2]) => InstanceRule::Shared,
            Some(_) => InstanceRule::Isolated,
        }
    }

    /// The value of the row.
    pub fn row(self) -> Option<Bytes> {
        match self {
            InstanceRule::SeparateStrangers => None,
            InstanceRule::Isolated => Some(Bytes::from_static(&[1])),
            InstanceRule::Shared => Some(Bytes::from_static(&[2])),
        }
    }
}

/// The caller for whom an input runs.
#[derive(Clone, Default)]
enum InputCaller {
    /// A user of the cluster, or a schedule.
    #[default]
    Trusted,
    /// With the roles and claims.
    EndUser(String),
    /// A caller that cannot be told from others, and so equals none.
    Unknown,
}

impl InputCaller {
    fn of(user: &str) -> InputCaller {
        match Principal::of(user).kind {
            CallerKind::Trusted => InputCaller::Trusted,
            CallerKind::EndUser => InputCaller::EndUser(user.to_owned()),
            CallerKind::Anonymous => InputCaller::Unknown,
        }
    }

    fn is_same(&self, other: &InputCaller) -> bool {
        match (self, other) {
            (InputCaller::Trusted, InputCaller::Trusted) => true,
            (InputCaller::EndUser(user), InputCaller::EndUser(other)) => user == other,
            _ => false,
        }
    }
}

/// The state of the isolation within one batch.
#[derive(Default)]
pub(super) struct Isolation {
    /// The machine's rule, once its row has been read.
    rule: Option<InstanceRule>,
    /// The caller of the next input.
    next: InputCaller,
    /// The caller of all inputs of the present instance.
    served: InputCaller,
}

impl BatchRun<'_> {
    /// Turns a rule on, in place of the present one, or returns from it to the default.
    pub(super) fn switch_rule(&mut self, rule: InstanceRule, is_on: bool) -> Result<Outcome, Fault> {
        if self.is_resident() {
            return Ok(Outcome::Host(HostCode::Invalid));
        }
        let former = self.instance_rule()?;
        let rule = match former {
            _ if is_on => rule,
            present if present == rule => InstanceRule::default(),
            present => present,
        };
        self.host_rows().0.put(Table::Leases, ISOLATION_ROW.to_vec(), rule.row());
        self.isolation.rule = Some(rule);
        if self.version >= ClusterVersion::PRISTINE {
            if rule != former {
                self.safeguards.is_sharing_new = rule == InstanceRule::Shared;
            }
            self.drop_instance();
        }
        Ok(done())
    }

    /// Whether the next input begins pristine, by the rule of cluster version 12.
    pub(super) fn begins_pristine(&mut self) -> Result<bool, Fault> {
        let has_rule = self.version >= ClusterVersion::PRISTINE && !self.is_resident();
        Ok(has_rule && self.instance_rule()? != InstanceRule::Shared)
    }

    /// Whether every input gets a fresh instance.
    pub(super) fn is_isolated(&mut self) -> Result<bool, Fault> {
        Ok(self.instance_rule()? == InstanceRule::Isolated)
    }

    /// Reads the row once in a batch.
    fn instance_rule(&mut self) -> Result<InstanceRule, Fault> {
        let rule = self.isolation.rule.map_or_else(|| self.call_state().instance_rule(), Ok)?;
        Ok(*self.isolation.rule.insert(rule))
    }

    /// Sets the caller of an operation's inputs. Only a command has a known one: a timer, a reply, a message
    /// or the end of a lease may carry the data of any user, through other machines too.
    pub(super) fn run_for_caller_of(&mut self, operation: &Operation) {
        if self.version >= ClusterVersion::PRISTINE {
            return;
        }
        self.isolation.next = match operation.act {
            Some(Act::Command(_)) => InputCaller::of(&operation.user),
            _ => InputCaller::Unknown,
        };
    }

    /// Runs each further input of the operation apart from all others.
    pub(super) fn run_for_unknown_caller(&mut self) {
        self.isolation.next = InputCaller::Unknown;
    }

    fn separates_strangers(&self) -> bool {
        self.version >= ClusterVersion::SEPARATION && !self.is_resident()
    }

    /// Calls the guest like [`call`](Self::call), in an instance that holds no data of another caller.
    pub(super) fn separated_call(
        &mut self,
        context: Context,
        input: &Input,
    ) -> Result<(Ending, bool), Abort> {
        if self.version >= ClusterVersion::PRISTINE {
            return self.call(context, input);
        }
        if !self.separates_strangers() {
            return self.checked_call(context, input);
        }
        if !self.isolation.served.is_same(&self.isolation.next) {
            if self.instance_rule()? == InstanceRule::Shared {
                // The rule may end within this batch.
                self.isolation.served = InputCaller::Unknown;
            } else {
                self.drop_instance();
                self.isolation.served = self.isolation.next.clone();
            }
        }
        self.call(context, input)
    }
}
