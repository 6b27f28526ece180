//! Judges the invariants in the rehearsal of an upgrade.
//!
//! A violation that the present module reports too is only a warning, so that its mend can be deployed.

use crate::cli::application::Application;
use crate::cli::output;
use crate::trial::shadow::rehearsal::invariants::InvariantReport;
use crate::trial::shadow::rehearsal::report::RehearsalReport;

/// The invariants that a machine's rehearsal is to run.
pub fn to_rehearse(application: &Application, machine: &str) -> Vec<String> {
    application.invariants_of(machine).filter(|it| it.suits_rehearsals()).map(|it| it.query.clone()).collect()
}

/// Returns the reasons to refuse the upgrade, and adds all other results to `details`.
pub fn judge(
    application: &Application,
    report: &RehearsalReport,
    accepts_violations: bool,
    details: &mut Vec<String>,
) -> Vec<String> {
    let mut refusals = Vec::new();
    // Such a rehearsal is refused anyway.
    if report.interruption.is_some() || report.migration.as_ref().is_none_or(|it| it.has_failed()) {
        return refusals;
    }
    for spec in application.invariants_of(&report.machine) {
        let results = Vec::from_iter(report.invariants.iter().filter(|it| it.query == spec.query));
        let name = format!("the invariant `{}`", spec.query);
        let problem = match results[..] {
            [] => Some("was not checked by the rehearsal".into()),
            _ => results.iter().copied().find_map(problem_of),
        };
        match problem {
            _ if !spec.suits_rehearsals() => details.push(format!("{name} is checked only by `simulate`")),
            Some(why) if accepts_violations => details.push(format!("warning: {name} {why}")),
            Some(why) => refusals.push(format!("{name} {why}. Correct that, or give --accept-violations")),
            None if results[0].after == 0 => details.push(format!("{name} holds")),
            None => {
                details.push(format!("warning: {name} is violated already; violations: {}", results[0].after))
            }
        }
    }
    refusals
}

fn problem_of(result: &InvariantReport) -> Option<String> {
    let moment = if result.is_after_commands { "after the recent commands" } else { "after the upgrade" };
    if let Some(why) = &result.failure {
        return Some(format!("gives no answer {moment}: {}", output::printable(why.as_bytes())));
    }
    let before =
        result.before.map_or("the present module cannot check it".into(), |it| format!("before: {it}"));
    let violations = output::printable(result.added.join("; ").as_bytes());
    (!result.added.is_empty())
        .then(|| format!("is violated {moment} (violations: {}; {before}): {violations}", result.after))
}
