//! Chooses the user of each command and query of a check.

/// The users that take turns unless others are named. The empty name stands for none.
const DEFAULT: [&str; 3] = ["", "ann", "bob"];

/// The number of consecutive actions that have the same user.
const ACTIONS_PER_USER: usize = 8;

/// The users of a check, each as the text of its principal.
#[derive(Clone, Debug, Default)]
pub struct TestUsers {
    /// The users of the first actions.
    pub fixed: Vec<String>,
    /// The users that take turns in the others.
    pub named: Vec<String>,
}

impl TestUsers {
    pub(super) fn of_action(&self, position: usize) -> &str {
        self.fixed.get(position).map_or_else(|| self.in_turn(position / ACTIONS_PER_USER), String::as_str)
    }

    fn in_turn(&self, turn: usize) -> &str {
        match self.named.len() {
            0 => DEFAULT[turn % DEFAULT.len()],
            count => &self.named[turn % count],
        }
    }

    /// The users of the search for caches, which needs several.
    pub(super) fn for_caches(&self) -> Vec<String> {
        let others = DEFAULT.into_iter().skip(self.named.len()).map(str::to_owned);
        self.named.iter().cloned().chain(others).collect()
    }
}
