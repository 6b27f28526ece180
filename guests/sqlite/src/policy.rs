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
const CONSTANTS: [&str; 9] = [
    "auto_vacuum",
    "compile_options",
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

/// The pragma's value belongs to a connection, so equal values in two calls would prove nothing.
pub const NO_DATA_VERSION: &str =
    "PRAGMA data_version cannot show changes, because calls do not share a connection: watch events instead";

/// The authorizer's findings about a statement.
#[derive(Default)]
pub struct Findings {
    /// The reason why the statement is refused.
    pub denial: Option<String>,
    /// Whether it changes the schema or the planner's statistics.
    pub changes_schema: bool,
    /// Whether that change concerns more than temporary tables.
    pub changes_main_schema: bool,
    /// The table that it drops, which can delete rows through foreign keys.
    pub dropped_table: Option<String>,
    /// Whether it drops anything.
    drops: bool,
    /// Whether the authorizer was asked at all. `DROP TABLE IF EXISTS` may have nothing to do.
    has_actions: bool,
    /// Whether it sets a pragma.
    pub sets_pragma: bool,
    /// The value that it gives to `PRAGMA foreign_keys`.
    pub foreign_keys: Option<bool>,
    /// Whether it reads `PRAGMA data_version`, as FTS5 also does for its own caches.
    pub reads_data_version: bool,
    pub savepoint: Option<(TransactionOperation, String)>,
    /// BEGIN, ROLLBACK, or `Unknown` for COMMIT. Such a statement must not be run.
    pub transaction: Option<TransactionOperation>,
}

thread_local! {
    static FINDINGS: RefCell<Findings> = RefCell::default();
    static IS_TRUSTED: Cell<bool> = const { Cell::new(false) };
    static PRAGMA_WAS_SET: Cell<bool> = const { Cell::new(false) };
}

impl Findings {
    /// Returns the findings since the last call.
    pub fn take() -> Findings {
        FINDINGS.take()
    }

    /// Whether the statement may be cached, which bypasses the authorizer.
    pub fn allow_caching(&self) -> bool {
        !self.changes_schema
            && !self.sets_pragma
            && self.savepoint.is_none()
            && self.transaction.is_none()
            && !self.reads_data_version
    }

    /// Whether a newly prepared statement is a DROP, or does nothing.
    pub fn only_drops(&self) -> bool {
        self.drops || !self.has_actions
    }

    fn note(&mut self, context: AuthContext) {
        use AuthAction::*;
        self.has_actions = true;
        match context.action {
            Read { table_name: "pragma_data_version", .. } => self.deny(NO_DATA_VERSION.into()),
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
                self.note_pragma(&pragma_name.to_ascii_lowercase(), pragma_value);
            }
            Savepoint { operation, savepoint_name } => {
                self.savepoint = Some((operation, savepoint_name.into()));
            }
            Transaction { operation } => self.transaction = Some(operation),
            Attach { .. } | Detach { .. } | Unknown { .. } => {
                self.deny("a machine has one database: ATTACH and DETACH are not available".into());
            }
            AlterTable { database_name, .. } => self.note_schema_change(Some(database_name)),
            other => {
                if let DropTable { table_name } = other {
                    self.dropped_table = Some(table_name.into());
                }
                self.drops |= matches!(
                    other,
                    DropTable { .. }
                        | DropIndex { .. }
                        | DropTrigger { .. }
                        | DropView { .. }
                        | DropVtable { .. }
                );
                self.note_schema_change(context.database_name);
            }
        }
    }

    fn note_schema_change(&mut self, database: Option<&str>) {
        self.changes_schema = true;
        self.changes_main_schema |= database != Some("temp");
    }

    fn note_pragma(&mut self, name: &str, value: Option<&str>) {
        let has_value = value.is_some();
        if WRITABLE.contains(&name) {
            self.sets_pragma |= has_value;
        } else if let ("foreign_keys", Some(value)) = (name, value) {
            self.sets_pragma = true;
            match value.to_ascii_lowercase().as_str() {
                "1" | "on" | "true" | "yes" => self.foreign_keys = Some(true),
                "0" | "off" | "false" | "no" => self.foreign_keys = Some(false),
                _ => self.deny(format!("PRAGMA foreign_keys takes ON or OFF, not {value}")),
            }
        } else if name == "data_version" {
            self.reads_data_version = true;
        } else if name == "writable_schema" {
            self.deny("PRAGMA writable_schema is not available: load a dump with `sqlite-file load`".into());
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
        PRAGMA_WAS_SET.set(PRAGMA_WAS_SET.get() || findings.sets_pragma);
        if findings.denial.is_some() { Authorization::Deny } else { Authorization::Allow }
    })
}

/// Whether a statement that sets a pragma was prepared since the last call of this function.
pub fn take_pragma_was_set() -> bool {
    PRAGMA_WAS_SET.take()
}

/// Runs the machine's own statements, which may do anything.
pub fn trusted<T>(run: impl FnOnce() -> T) -> T {
    let before = IS_TRUSTED.replace(true);
    let result = run();
    IS_TRUSTED.set(before);
    result
}
