//! The options of `serve` for the audit log.

use std::path::PathBuf;

use clap::Args;

use super::Usage;
use crate::config::{Audit, AuditSettings};

/// Options of `serve` for the audit log of a node.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Audit log options")]
pub struct NodeAudit {
    /// Write one line (JSON) for each request to this file: its user, method, machine and outcome; requests
    /// that change nothing are left out unless they are denied
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// Also write requests that change nothing
    #[arg(long)]
    audit_reads: bool,
    /// Also write the keys in requests; values are never written
    #[arg(long)]
    audit_keys: bool,
}

impl NodeAudit {
    /// Merges the options with the configuration file. They take precedence.
    pub fn merged(&self, file: AuditSettings) -> AuditSettings {
        AuditSettings {
            file: self.audit_log.clone().or(file.file),
            reads: if self.audit_reads { Some(true) } else { file.reads },
            keys: if self.audit_keys { Some(true) } else { file.keys },
            files: file.files,
        }
    }
}

/// The audit log that is configured, if there is one.
///
/// # Errors
/// If only its contents are configured, and no file.
pub fn of_node(settings: &AuditSettings) -> Result<Option<Audit>, Usage> {
    let (reads, keys) = (settings.reads.unwrap_or_default(), settings.keys.unwrap_or_default());
    match settings.file.clone() {
        Some(file) => Ok(Some(Audit { file, reads, keys, files: settings.files })),
        None if reads || keys => {
            let text = "there is no audit log: give --audit-log FILE, or `file` in [audit]";
            Err(Usage(text.into()))
        }
        None => Ok(None),
    }
}
