//! The error of all functions. The host undoes a command that returns one.

use rusqlite::{Error, ErrorCode};
use statehouse_guest::typed::Type;

use crate::script;

/// A refusal has at most 4 KiB, and JSON needs up to six bytes for one of a message.
const MESSAGE_BYTES_MAX: usize = 640;

/// The reason why a call failed. A command that fails changes nothing.
#[derive(Type)]
pub struct Failure {
    pub kind: FailureKind,
    pub message: String,
    /// SQLite's extended result code, if the error comes from SQLite.
    pub code: Option<i32>,
    /// The position, from 0, of the statement or the list of parameters that failed.
    pub position: Option<u32>,
    /// The line in the SQL, from 1, of the token that SQLite names, or else of a script's failing statement.
    pub line: Option<u32>,
    /// The column in that line, in characters from 1.
    pub column: Option<u32>,
}

#[derive(Clone, Copy, Type)]
pub enum FailureKind {
    /// A constraint is violated.
    Constraint,
    /// Any other error of SQLite.
    Sql,
    /// The parameters do not fit the statement.
    Parameters,
    /// The statement is not available here, or a query would write.
    NotAllowed,
    /// The call exceeds a limit on answers, events or memory.
    TooLarge,
    /// The file is no intact SQLite database.
    BadFile,
    /// The load or save has ended, or the call does not fit its progress.
    Transfer,
}

impl Failure {
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Failure {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            message.push_str("...");
        }
        Failure { kind, message, code: None, position: None, line: None, column: None }
    }

    /// Adds the position of the statement that failed.
    pub fn at(self, position: u32) -> Failure {
        Failure { position: Some(position), ..self }
    }

    /// Adds the line and the column of an offset in the SQL.
    pub fn at_offset(self, sql: &str, offset: Option<usize>) -> Failure {
        let (line, column) = offset.map(|offset| script::line_and_column(sql, offset)).unzip();
        Failure { line, column, ..self }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let (error, message) = match error {
            Error::SqliteFailure(error, Some(message)) | Error::SqlInputError { error, msg: message, .. } => {
                (error, message)
            }
            Error::SqliteFailure(error, None) => (error, error.to_string()),
            Error::Empty => return Failure::new(FailureKind::Sql, "the SQL has no statement"),
            other => return Failure::new(FailureKind::Sql, other.to_string()),
        };
        let failure = match error.code {
            ErrorCode::ConstraintViolation => Failure::new(FailureKind::Constraint, message),
            ErrorCode::OutOfMemory => Failure::new(
                FailureKind::TooLarge,
                "out of memory: changed pages, sorted rows and temporary tables must fit in the machine's \
                 memory (guests.memory_bytes_max at its creation). Handle fewer rows at once, or sort by an \
                 index",
            ),
            _ => Failure::new(FailureKind::Sql, message),
        };
        Failure { code: Some(error.extended_code.get()), ..failure }
    }
}
