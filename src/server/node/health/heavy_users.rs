//! Names the strangers that take much of this node's processors or memory.

use indicatif::HumanBytes;

use super::{Health, listed};
use crate::messages::HealthCheck;
use crate::messages::calls::UserLoad;
use crate::node::work::{ANONYMOUS, address_in};

/// A user with more than this causes a warning.
const CORES_MAX: f64 = 0.05;
const MEMORY_BYTES_MAX: u64 = 12 << 20;

impl Health {
    pub fn heavy_users(&self) -> Vec<HealthCheck> {
        let mut heavy = self.context.work.heaviest();
        heavy.retain(|load| load.cores() > CORES_MAX || load.memory_bytes > MEMORY_BYTES_MAX);
        let catalog = self.catalog.load();
        let (mut banned, heavy): (Vec<_>, Vec<_>) =
            heavy.into_iter().partition(|load| catalog.bans.contains_key(&load.user));
        // A ban ends all other work, whose average only has to fade.
        banned.retain(|load| load.timers > CORES_MAX);
        let proxy = match heavy.iter().any(|load| address_in(&load.user).is_some()) {
            true => ". If an address is that of your proxy, add it to `--trusted-proxies`",
            false => "",
        };
        // Anonymous callers cannot be banned.
        let remedy = match heavy.iter().all(|load| load.user.split('@').next() == Some(ANONYMOUS)) {
            true => "lower a limit with `statehouse auth anonymous --limit`",
            false => "run `statehouse user ban`",
        };
        let of_heavy = describe(&heavy).map(|users| {
            format!(
                "heavy users, whose calls wait behind those of others: {users}. See `statehouse user top`; \
                 make their calls cheaper, or {remedy}{proxy}"
            )
        });
        let of_banned = describe(&banned).map(|users| {
            format!(
                "banned users whose timers were heavy lately: {users}. If `statehouse outbox list` still \
                 shows those, repeat the ban with `--drop-timers`"
            )
        });
        let problem =
            of_heavy.into_iter().chain(of_banned).reduce(|first, second| format!("{first}; {second}"));
        Vec::from_iter(problem.map(|problem| HealthCheck {
            name: "heavy_users".into(),
            problem,
            fails: false,
        }))
    }
}

fn describe(loads: &[UserLoad]) -> Option<String> {
    let text = |load: &UserLoad| {
        let (percent, memory) = (100.0 * load.cores(), HumanBytes(load.memory_bytes));
        format!("{:?} ({percent:.0} % of a core, {memory})", load.user)
    };
    listed(loads.iter().map(text).collect())
}
