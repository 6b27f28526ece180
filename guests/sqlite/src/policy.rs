//! SQLite's authorizer. It refuses statements whose effect would outlive their command in the connection, and
//! notes those that need further work.

use std::cell::{Cell, RefCell};

use rusqlite::hooks::{AuthAction, AuthContext, Authorization, TransactionOperation};

/// Pragmas that only read, whatever their argument.
const REPORTS: [&str; 10] = [
    "foreign_key_check",
    "foreign_key_list",
    "index_info",
    "index_list",
    "index_xinfo",
    "integrity_check",
    "quick_check",
    "table_info",
    "table_list",
    "table_xinfo",
];
/// Pragmas that may be read but not set.
const CONSTANTS: [&str; 10] = [
    "auto_vacuum",
    "compile_options",
    "data_version",
    "encoding",
    "foreign_keys",
    "freelist_count",
    "function_list",
    "page_count",
    "page_size",
    "schema_version",
];
/// Pragmas whose effect is in the file, or ends with the transaction.
const WRITABLE: [&str; 4] = ["application_id", "defer_foreign_keys", "incremental_vacuum", "user_version"];

/// The authorizer's findings about a statement.
#[derive(Default)]
pub struct Findings {
    /// The reason why the statement is refused.
    pub denial: Option<String>,
    /// Whether it changes the schema or the planner's statistics.
    pub changes_schema: bool,
    /// Whether that change concerns more than temporary tables.
    pub changes_main_schema: bool,
    /// Whether it drops a table, which can delete rows through foreign keys.
    pub drops_table: bool,
    /// Whether it sets a pragma.
    pub sets_pragma: bool,
    pub savepoint: Option<(TransactionOperation, String)>,
}

thread_local! {
    static FINDINGS: RefCell<Findings> = RefCell::default();
    static IS_TRUSTED: Cell<bool> = const { Cell::new(false) };
}

impl Findings {
    /// Returns the findings since the last call.
    pub fn take() -> Findings {
        FINDINGS.take()
    }

    /// Whether the statement may be cached, which bypasses the authorizer.
    pub fn allow_caching(&self) -> bool {
        !self.changes_schema && !self.sets_pragma && self.savepoint.is_none()
    }

    fn note(&mut self, context: AuthContext) {
        use AuthAction::*;
        match context.action {
            Select | Recursive | Read { .. } => {}
            Insert { table_name } | Update { table_name, .. } | Delete { table_name } => {
                if table_name.starts_with("sqlite_stat") {
                    self.note_schema_change(context.database_name);
                }
            }
            // Its result contains an address in memory.
            Function { function_name: "fts5_locale" } => self.deny("fts5_locale() is not available".into()),
            Function { .. } => {}
            Pragma { pragma_name, pragma_value } => {
                self.note_pragma(&pragma_name.to_ascii_lowercase(), pragma_value.is_some());
            }
            Savepoint { operation, savepoint_name } => {
                self.savepoint = Some((operation, savepoint_name.into()));
            }
            Transaction { .. } => self.deny(
                "each command is one transaction: leave out BEGIN, COMMIT and ROLLBACK, and send the \
                 statements in one `execute` or `transaction`"
                    .into(),
            ),
            Attach { .. } | Detach { .. } | Unknown { .. } => {
                self.deny("a machine has one database: ATTACH and DETACH are not available".into());
            }
            AlterTable { database_name, .. } => self.note_schema_change(Some(database_name)),
            other => {
                self.drops_table |= matches!(other, DropTable { .. });
                self.note_schema_change(context.database_name);
            }
        }
    }

    fn note_schema_change(&mut self, database: Option<&str>) {
        self.changes_schema = true;
        self.changes_main_schema |= database != Some("temp");
    }

    fn note_pragma(&mut self, name: &str, has_value: bool) {
        if WRITABLE.contains(&name) {
            self.sets_pragma |= has_value;
        } else if name == "foreign_keys" && has_value {
            self.deny("PRAGMA foreign_keys cannot be set: call `configure` with foreign-keys instead".into());
        } else if CONSTANTS.contains(&name) && has_value {
            self.deny(format!("PRAGMA {name} can be read, but not set"));
        } else if !CONSTANTS.contains(&name) && !REPORTS.contains(&name) {
            let available = [&REPORTS[..], &CONSTANTS, &WRITABLE].concat().join(", ");
            self.deny(format!("PRAGMA {name} is not available. These are: {available}"));
        }
    }

    fn deny(&mut self, reason: String) {
        self.denial = Some(reason);
    }
}

/// The callback for SQLite.
pub fn authorize(context: AuthContext) -> Authorization {
    if IS_TRUSTED.get() {
        return Authorization::Allow;
    }
    FINDINGS.with_borrow_mut(|findings| {
        findings.note(context);
        if findings.denial.is_some() { Authorization::Deny } else { Authorization::Allow }
    })
}

/// Runs the machine's own statements, which may do anything.
pub fn trusted<T>(run: impl FnOnce() -> T) -> T {
    let before = IS_TRUSTED.replace(true);
    let result = run();
    IS_TRUSTED.set(before);
    result
}
