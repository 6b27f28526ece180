//! Refuses the upgrades and rollbacks that would lose or hide a machine's data.
//!
//! A replica searches the data page by page, while the machine keeps working. A tripwire in the machine
//! notices the writes that the search may have missed, and the change is then checked again.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::{Versions, digest};
use crate::error::Error;
use crate::id::Digest;
use crate::interface::breaking_changes;
use crate::machine::batch::Upgrade;
use crate::machine::outcome::Outcome;
use crate::machine::versions::{Tripwire, VersionAct, WritePattern, progress_row, rolling_back};
use crate::messages::World;
use crate::node::background;
use crate::node::machines::{AppliedUpgrade, UpgradeOptions};
use crate::node::replica::machine::Machine;
use crate::node::requester::Requester;
use crate::node::rpc::{BuildAnswer, BuildQuery, DataAnswer, DataQuery, VersionsQuery};
use crate::node::upgrades::schemas;
use crate::tables::compare::{LOSSES_MAX, SchemaChange, Switch, index_builds};

/// How often a change is checked before it is refused, because writes keep outdating the check.
pub(in crate::node) const CHECKS_MAX: usize = 3;

/// The check of one change of a machine's module.
pub(in crate::node) struct DataCheck {
    machine: Arc<Machine>,
    query: DataQuery,
    pub change: SchemaChange,
    /// Whether the host can build the next module's indexes before the change.
    builds_ahead: bool,
}

/// The effects that a change of module would have on a machine's tables.
pub(crate) struct TableComparison {
    pub change: SchemaChange,
    /// For the module that already runs: the change to it from the previous one, which a rollback undoes.
    pub last_change: Option<SchemaChange>,
    pub losses: Vec<String>,
    pub index_builds: Vec<String>,
    /// Whether indexes keep a guard or a rollback from undoing the change.
    pub is_one_way: bool,
}

impl DataCheck {
    fn refusal(&self, reason: &str) -> Error {
        let verb = if self.change.switch == Switch::Upgrade { "upgraded" } else { "rolled back" };
        let name = &self.machine.record.name;
        Error::FailedPrecondition(format!("the machine {name:?} was not {verb}, because {reason}"))
    }

    fn refusal_for(&self, reason: &str, losses: &[String], remedy: &str) -> Error {
        let lines: String = losses.iter().map(|loss| format!("\n  {loss}")).collect();
        self.refusal(&format!("{reason}:{}\n{remedy}", first_lines(&lines)))
    }

    fn index_obstacle(&self) -> Option<&'static str> {
        self.change.index_obstacle().filter(|_| !self.builds_ahead)
    }

    /// The error after the last check was outdated.
    pub fn outdated(&self) -> Error {
        if self.change.imminent_losses().is_empty() {
            return self.refusal("its data or its leader kept changing at the last moment: try again");
        }
        let reason = format!("it wrote rows or timers that may be lost during each of {CHECKS_MAX} checks");
        self.refusal_for(&reason, &self.change.imminent_losses(), "Stop those writes, and try again")
    }

    fn build_query(&self) -> Option<BuildQuery> {
        let DataQuery { present, next, switch, .. } = self.query.clone();
        let present = present.filter(|present| self.builds_ahead && *present != next)?;
        Some(BuildQuery { present, next, switch, ..BuildQuery::default() })
    }

    /// A command of `statehouse machine` with the next module.
    fn command_line(&self, verb: &str, options: &str) -> String {
        let (name, module) = (&self.machine.record.name, &self.query.next);
        format!("`statehouse machine {verb} {name} --module {module:.12}{options}`")
    }
}

/// Shortens a list for an error, which gRPC sends in a header.
fn first_lines(lines: &str) -> String {
    const BYTES_MAX: usize = 1_600;
    if lines.len() <= BYTES_MAX {
        return lines.to_owned();
    }
    let (first, rest) =
        lines.split_at(lines[..lines.floor_char_boundary(BYTES_MAX)].rfind('\n').unwrap_or(0));
    format!("{first}\n  and {} more, which `statehouse machine rehearse` lists", rest.matches('\n').count())
}

impl Versions {
    /// Upgrades a machine to another module, on every replica from the same log index on.
    pub async fn upgrade(
        &self,
        requester: &Requester,
        name: &str,
        module: Digest,
        argument: Bytes,
        options: UpgradeOptions,
    ) -> Result<AppliedUpgrade, Error> {
        let (found, upgrade) = self.machines.prepare_upgrade(name, module, argument, options).await?;
        let argument = upgrade.argument.clone();
        if !Box::pin(self.prepare_handover(requester, &found, module, argument, options)).await? {
            return self.upgrade_prepared(requester, found, module, upgrade, options).await;
        }
        let options =
            UpgradeOptions { expected_module: options.expected_module.and(Some(module)), ..options };
        self.upgrade_prepared(requester, found, module, upgrade, options).await.map_err(|why| {
            Error::FailedPrecondition(format!(
                "the module {module} has replaced the faulty one of {name:?}, and runs now. But it has not \
                 applied the input `upgraded`, and has no guard: repeat the upgrade. The reason: {why}"
            ))
        })
    }

    async fn upgrade_prepared(
        &self,
        requester: &Requester,
        found: Arc<Machine>,
        module: Digest,
        upgrade: Upgrade,
        options: UpgradeOptions,
    ) -> Result<AppliedUpgrade, Error> {
        let mut check = self.data_check(&found, Some(found.module), module, Switch::Upgrade).await?;
        let mut present = found.module;
        for attempt in 0..CHECKS_MAX {
            if attempt > 0 || check.change.is_described() || options.expected_module.is_some() {
                present = self.present_module(&found).await?;
                check = self.data_check(&found, Some(present), module, Switch::Upgrade).await?;
            }
            if let Some(expected) = options.expected_module.filter(|expected| *expected != present) {
                return Err(check.refusal(&format!("it runs the module {present} now, and not {expected}")));
            }
            let condition = options.expected_module.or((found.world == World::Stored).then_some(present));
            let tripwire = self.run_check(&check, options.accepts_data_loss).await?;
            let build = match options.is_immediate {
                true => 0,
                false => self.build_indexes(&check, options.accepts_data_loss, !options.hides_rows).await?,
            };
            self.revoke_later_grants(&found, module, options).await?;
            let proposed = self.machines.propose_upgrade(
                requester,
                &found,
                upgrade.clone(),
                condition,
                (tripwire, build),
            );
            if let Some(applied) = proposed.await? {
                return Ok(applied);
            }
        }
        match self.present_module(&found).await? == present && check.change.is_described() {
            true => Err(check.outdated()),
            false => Err(check.refusal("other changes of its module came in between: try again")),
        }
    }

    /// Revokes the later grants if the machine first ran this module before it first ran its present one.
    pub(super) async fn revoke_later_grants(
        &self,
        machine: &Machine,
        module: Digest,
        options: UpgradeOptions,
    ) -> Result<(), Error> {
        if !options.revokes_later_grants {
            return Ok(());
        }
        let query = VersionsQuery { with_history: true, ..VersionsQuery::default() };
        let seen = self.read_even_halted(machine, query).await?;
        let first_run = |module: &str| seen.history.iter().position(|entry| entry.module == module);
        let is_earlier = match first_run(&module.to_string()) {
            Some(position) => Some(position) < first_run(&seen.status.module),
            // An imported machine has no history, but may continue the journal of a deleted one.
            None => self.users.journal(&machine.record.name)?.is_some_and(|it| it.has_module(&module.0)),
        };
        if is_earlier { self.revoke_new_grants(machine, module).await } else { Ok(()) }
    }

    /// Describes a change without making it. The data of the module that runs is checked against that module.
    pub async fn compare_tables(
        &self,
        name: &str,
        module: Digest,
        switch: Switch,
        searches_data: bool,
    ) -> Result<TableComparison, Error> {
        self.modules.find_module(module).await?;
        let found = self.router.find_ready(name).await?;
        let mut check = self.data_check(&found, Some(found.module), module, switch).await?;
        let (mut losses, mut index_builds, mut last_change) = (Vec::new(), Vec::new(), None);
        if check.change.is_described() {
            let present = self.present_module(&found).await?;
            check = self.data_check(&found, Some(present), module, switch).await?;
            self.check_indexes(&check).await?;
            if present == module {
                last_change = self.last_change(&found, module).await?;
            }
            if searches_data {
                let other = Some(present).filter(|present| *present != module);
                losses = self.losses(&self.data_check(&found, other, module, switch).await?).await?;
            }
        }
        if searches_data && switch == Switch::Rollback {
            losses.extend(Box::pin(self.rollback_loss(&found, module)).await?);
            losses.extend(match check.change.is_described() {
                true => self.check_rollback_build(&check).await?,
                false => self.losses(&check).await?,
            });
        }
        if check.change.next.has_indexes() && !check.builds_ahead {
            index_builds = self.read_data(&check, None).await?.index_builds;
        }
        let undone = last_change.as_ref().unwrap_or(&check.change);
        let is_one_way = undone.indexes_differ() && !schemas::builds_ahead(&found, &undone.present);
        Ok(TableComparison { change: check.change, last_change, losses, index_builds, is_one_way })
    }

    /// Describes the indexes that an upgrade to a module builds, and the progress of a build.
    pub async fn describe_build(
        &self,
        name: &str,
        module: Digest,
        checks_rows: bool,
    ) -> Result<BuildAnswer, Error> {
        self.modules.find_module(module).await?;
        let found = self.router.find_ready(name).await?;
        let check = self
            .data_check(&found, Some(self.present_module(&found).await?), module, Switch::Upgrade)
            .await?;
        let Some(query) = check.build_query() else { return Ok(BuildAnswer::default()) };
        if checks_rows {
            return Ok(Box::pin(self.survey_build(&found, query)).await?.0);
        }
        Box::pin(self.ask_for_build(&found, BuildQuery { only_describes: true, ..query })).await
    }

    /// Fails if a rollback could not build its indexes. Returns the losses that an operator can accept.
    async fn check_rollback_build(&self, check: &DataCheck) -> Result<Vec<String>, Error> {
        let Some(query) = check.build_query() else { return Ok(Vec::new()) };
        let (answer, has_duplicates) = Box::pin(self.survey_build(&check.machine, query)).await?;
        if has_duplicates {
            return Err(check.refusal(&format!(
                "two rows have the same value in a unique index of the previous module. {} names them: mend \
                 them with `statehouse table put` or `table delete`",
                check.command_line("rehearse", "")
            )));
        }
        if !answer.afterwards.is_empty() {
            let remedy = format!("Return with {}", check.command_line("upgrade", ""));
            return Err(check.refusal_for("only an upgrade can build these", &answer.afterwards, &remedy));
        }
        let loss = |name: &String| format!("table `{name}`: the previous module cannot index a row");
        Ok(answer.survey.unwrap_or_default().failed_tables.iter().map(loss).collect())
    }

    /// Builds the indexes that a change needs. Returns the id of the build that it depends on, or 0.
    pub async fn build_indexes(
        &self,
        check: &DataCheck,
        accepts_data_loss: bool,
        names_rows: bool,
    ) -> Result<u64, Error> {
        let Some(query) = check.build_query() else { return Ok(0) };
        match Box::pin(
            self.ask_for_build(&check.machine, BuildQuery { accepts_data_loss, names_rows, ..query }),
        )
        .await
        {
            Err(Error::FailedPrecondition(why)) => Err(check.refusal(&why)),
            answer => Ok(answer?.id),
        }
    }

    /// `None` without a previous module, or if the cluster no longer has it.
    async fn last_change(&self, machine: &Machine, module: Digest) -> Result<Option<SchemaChange>, Error> {
        let status = self.read(machine, VersionsQuery::default()).await?.status;
        match status.previous_module.parse::<Digest>().ok() {
            Some(previous) if self.modules.module(previous).is_ok() => {
                Ok(Some(schemas::compare(&self.modules, Some(previous), module, Switch::Upgrade).await?))
            }
            _ => Ok(None),
        }
    }

    /// The module after all changes that were acknowledged.
    async fn present_module(&self, machine: &Machine) -> Result<Digest, Error> {
        let status = self.read_even_halted(machine, VersionsQuery::default()).await?.status;
        if status.rolling_back { Err(rolling_back()) } else { digest(&status.module) }
    }

    /// Compares two modules. Without `present`, nothing is assumed about the data.
    pub async fn data_check(
        &self,
        machine: &Arc<Machine>,
        present: Option<Digest>,
        next: Digest,
        switch: Switch,
    ) -> Result<DataCheck, Error> {
        let change = schemas::compare(&self.modules, present, next, switch).await?;
        let (present, next) = (present.map(|present| present.to_string()), next.to_string());
        let query = DataQuery { present, next, switch: switch as i32, cursor: None };
        let builds_ahead = schemas::builds_ahead(machine, &change.next);
        Ok(DataCheck { machine: machine.clone(), query, change, builds_ahead })
    }

    /// Fails if a change would lose data. Returns the index of the tripwire that it depends on, or 0.
    pub async fn run_check(&self, check: &DataCheck, accepts_data_loss: bool) -> Result<u64, Error> {
        self.check_indexes(check).await?;
        if accepts_data_loss || !check.change.is_described() {
            return Ok(0);
        }
        let patterns = check.change.write_patterns();
        let mut tripwire = 0;
        if !patterns.is_empty() && check.machine.world == World::Stored {
            tripwire = self.set_tripwire(&check.machine, patterns).await?;
        }
        let losses = self.losses(check).await?;
        if losses.is_empty() {
            return Ok(tripwire);
        }
        if tripwire > 0 {
            // Spares further writes their tests. If this fails, the tripwire expires.
            drop(self.set_tripwire(&check.machine, Vec::new()).await);
        }
        Err(self.refuse_losses(check, &losses).await)
    }

    /// Whether a change would be refused now. Unlike a check, this adds nothing to the log.
    pub async fn is_obstructed(&self, check: &DataCheck) -> Result<bool, Error> {
        Ok(check.index_obstacle().is_some()
            || check.change.is_described() && !self.losses(check).await?.is_empty())
    }

    /// Returns the index of the new tripwire.
    async fn set_tripwire(&self, machine: &Machine, patterns: Vec<WritePattern>) -> Result<u64, Error> {
        let operation = VersionAct::Tripwire(Tripwire { patterns, ..Tripwire::default() }).into();
        let proposed = self.router.propose(Requester::NONE, machine.record.group(), operation);
        let applied = proposed.await.map_err(|why| match why {
            Error::Unknown(why) => Error::Unavailable(format!("the data was not checked: {why}")),
            why => why,
        })?;
        if let Outcome::Ok(_) = applied.outcome { Ok(applied.index.0) } else { Err(rolling_back()) }
    }

    /// Fails if a change would leave indexes wrong. Recommends an upgrade only if that passes its checks.
    async fn check_indexes(&self, check: &DataCheck) -> Result<(), Error> {
        let SchemaChange { present, next, switch, .. } = &check.change;
        let Some(obstacle) = check.index_obstacle() else { return Ok(()) };
        if *switch == Switch::Upgrade {
            return Err(check.refusal(obstacle));
        }
        let upgrade = DataCheck {
            builds_ahead: check.builds_ahead,
            machine: check.machine.clone(),
            query: DataQuery { switch: Switch::Upgrade as i32, ..check.query.clone() },
            change: SchemaChange::new(present, next, Switch::Upgrade),
        };
        for way_back in [check, &upgrade] {
            let losses = self.losses(way_back).await?;
            if !losses.is_empty() {
                return Err(self.refuse_losses(check, &losses).await);
            }
        }
        let breaks_clients = present
            .interface
            .as_ref()
            .is_some_and(|own| !breaking_changes(own, next.interface.as_deref()).is_empty());
        let command = check.command_line("upgrade", if breaks_clients { " --force" } else { "" });
        let order = if next.description.is_some() { "Run" } else { "Then run" };
        Err(check.refusal(&format!("{obstacle}. {order} {command}{}", self.state_remedy(check).await)))
    }

    /// Names the losses, with those remedies that the machine's indexes and its kept state allow.
    async fn refuse_losses(&self, check: &DataCheck, losses: &[String]) -> Error {
        let mut remedy = format!("{} names the first rows. ", check.command_line("rehearse", ""));
        if check.change.switch == Switch::Upgrade {
            remedy += "`--accept-data-loss` upgrades nevertheless";
        } else {
            remedy += "Upgrade to a corrected module that reads this data, or change or delete the data";
            remedy += &self.state_remedy(check).await;
        }
        if check.change.switch == Switch::Rollback && check.index_obstacle().is_none() {
            remedy += ". `--accept-data-loss` rolls back anyway";
        }
        check.refusal_for("that would lose or hide data", losses, &remedy)
    }

    /// A further sentence about the kept state; empty unless one is known to exist.
    async fn state_remedy(&self, check: &DataCheck) -> String {
        let (name, answer) =
            (&check.machine.record.name, self.read(&check.machine, VersionsQuery::default()).await);
        match answer.is_ok_and(|answer| answer.status.kept_state.is_some()) {
            true => format!(
                ". `statehouse machine rollback {name} --state` returns too, but loses the commands since"
            ),
            false => String::new(),
        }
    }

    async fn losses(&self, check: &DataCheck) -> Result<Vec<String>, Error> {
        let (mut losses, mut cursor) = (BTreeSet::new(), Some(Vec::new()));
        if check.machine.world != World::Stored {
            losses.extend(check.change.imminent_losses());
        }
        while cursor.is_some() && losses.len() < LOSSES_MAX {
            let page = self.read_data(check, cursor).await?;
            losses.extend(page.losses);
            cursor = page.next;
        }
        Ok(losses.into_iter().take(LOSSES_MAX).collect())
    }

    async fn read_data(&self, check: &DataCheck, cursor: Option<Vec<u8>>) -> Result<DataAnswer, Error> {
        let data = Some(Box::new(DataQuery { cursor, ..check.query.clone() }));
        let answer = self.read(&check.machine, VersionsQuery { data, ..VersionsQuery::default() }).await?;
        answer
            .data
            .map(|data| *data)
            .ok_or_else(|| Error::Unknown("a replica has not checked the data".into()))
    }

    /// Answers a query from the replica on this node.
    pub(super) async fn read_data_here(
        &self,
        machine: Arc<Machine>,
        query: DataQuery,
    ) -> Result<DataAnswer, Error> {
        let (present, next) = (query.present.as_deref().map(digest).transpose()?, digest(&query.next)?);
        let mut change = schemas::compare(&self.modules, present, next, query.switch()).await?;
        schemas::allow_undone_values(&self.modules, &machine, next, &mut change).await?;
        // A module without a description must run to report its versions.
        let asks_module = query.cursor.as_ref().is_some_and(Vec::is_empty)
            && change.next.description.is_none()
            && self.modules.find_module(next).await?.world == machine.world
            && progress_row(&*machine.serving()?.replica.read_state().view)?.is_some();
        if asks_module {
            self.modules.compile_module(self.router.id(), next).await?;
        }
        let read = move || -> Result<DataAnswer, Error> {
            let (open, mut answer, mut losses) = (machine.serving()?, DataAnswer::default(), BTreeSet::new());
            let view = open.replica.read_state().view.clone();
            if asks_module && let Some(rows) = open.rows_lost_with(next)? {
                losses.insert(format!("the module cannot read {rows}"));
            }
            match (&query.cursor, &change.next.description) {
                (Some(cursor), _) => answer.next = change.search_page(&*view, cursor, &mut losses)?,
                (None, Some(description)) => answer.index_builds = index_builds(&*view, description)?,
                (None, None) => {}
            }
            Ok(DataAnswer { losses: losses.into_iter().collect(), ..answer })
        };
        background::blocking("checking a machine's data", read).await?
    }
}
