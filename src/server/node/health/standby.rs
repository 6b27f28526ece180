//! Reports a standby that does not keep up or could not take over, and a cluster that is fenced.

use super::{Health, Problem};
use crate::messages::HealthCheck;
use crate::messages::backup_steps::timestamp;
use crate::node::following::LocationUse;

/// A greater lag causes a warning.
const LAG_MS_MAX: u64 = 60_000;

impl Health {
    pub(super) fn fence_problem(&self) -> Option<Problem> {
        if let Err(why) = self.catalog.check_unfenced() {
            return Some(Problem::Failure(why.to_string()));
        }
        let problem = |location_use| self.context.following.location_problem(location_use);
        problem(LocationUse::Returning).or_else(|| problem(LocationUse::Watching)).map(Problem::Warning)
    }

    pub fn standby_problems(&self) -> Vec<HealthCheck> {
        let uses = [LocationUse::Fencing, LocationUse::Backups].into_iter();
        let problems = uses.filter_map(|it| self.context.following.location_problem(it));
        let checks = problems.map(|problem| HealthCheck { name: "standby".into(), problem, fails: true });
        self.following_problem().into_iter().chain(checks).collect()
    }

    fn following_problem(&self) -> Option<HealthCheck> {
        let following = &self.context.following;
        let report =
            following.report(self.context.cluster_clock.wall_ms()).filter(|_| following.is_standby());
        let report = report?;
        let (location, until) = (&report.record.location, report.complete_ms.map(timestamp));
        let (problem, fails) = match (&report.problem, until) {
            (Some(why), _) => (format!("the standby stays at its last cut, because {why}"), true),
            (None, None) => {
                (format!("the standby has yet to restore {location} and its archived log"), false)
            }
            (None, Some(until)) if report.lag_ms > Some(LAG_MS_MAX) => {
                let problem = format!(
                    "the standby may lack the commands since {until}: see whether the first cluster still \
                     archives its log to {location}"
                );
                (problem, false)
            }
            (None, Some(_)) => return None,
        };
        Some(HealthCheck { name: "standby".into(), problem, fails })
    }
}
