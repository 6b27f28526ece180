//! Writes tokens of an administrator to private files: `admin-token` in the data directory, and the file of
//! `--rescue-token`.
//!
//! They give nothing away, because the data directory contains the secret that signs tokens.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;

use crate::access::{self, ROOT};
use crate::cli::output;
use crate::node::Node;
use crate::time::Clock;

const FILE: &str = "admin-token";
/// How long a copy of that file's token is valid at most.
const TTL: Duration = Duration::from_hours(25);
/// The file is renewed this often, so a copy lasts at least a day.
const RENEWAL_INTERVAL: Duration = Duration::from_hours(1);
/// How long the token of `serve --rescue-token` is valid.
const RESCUE_TTL: Duration = Duration::from_hours(1);

/// Keeps a valid token in the node's data directory while the cluster has users. The token carries
/// `authority`. Returns the file's path if the cluster has users now.
pub fn keep_current(node: &Node, authority: Option<Vec<u8>>) -> Option<PathBuf> {
    let node = node.clone();
    let path = node.status().data_dir.join(FILE);
    let mut changes = node.rules_changes();
    let renew = {
        let path = path.clone();
        // A node with a full disk must still start.
        move || match write(&node, &path, TTL, authority.as_deref()) {
            Ok(user) => user.is_some(),
            Err(why) => {
                tracing::warn!(why = format!("{why:#}"), "the administrator's token is not renewed");
                false
            }
        }
    };

    let is_written = renew();
    tokio::spawn(async move {
        // A change of the rules may have revoked the token.
        while !matches!(tokio::time::timeout(RENEWAL_INTERVAL, changes.changed()).await, Ok(Err(_))) {
            tokio::task::block_in_place(&renew);
        }
    });
    is_written.then_some(path)
}

/// Writes a token for an hour: the way back after a lock-out.
pub fn write_rescue_token(node: &Node, path: &Path, authority: Option<&[u8]>) -> anyhow::Result<()> {
    let path = std::path::absolute(path)?;
    match write(node, &path, RESCUE_TTL, authority).context("cannot write the file of --rescue-token")? {
        None => output::notice("warning: --rescue-token writes no token, because users are not enabled"),
        Some(user) => output::notice(format_args!(
            "warning: {} has a token of the administrator {user:?}, valid for an hour: set a password with \
             it, and start the node without --rescue-token the next time",
            path.display()
        )),
    }
    Ok(())
}

/// Returns the token's user, or `None` if users are not enabled.
fn write(
    node: &Node,
    path: &Path,
    ttl: Duration,
    authority: Option<&[u8]>,
) -> anyhow::Result<Option<String>> {
    let rules = node.rules();
    let administrators = rules.users.values().filter(|user| user.roles.iter().any(|role| role == ROOT));
    let Some(user) = administrators.min_by_key(|user| user.name != ROOT) else { return Ok(None) };
    if !rules.settings.enabled {
        return Ok(None);
    }

    let expires_ms = Clock::start().now().wall_ms + ttl.as_millis() as u64;
    let mut token = rules.issue_token(&user.name, expires_ms, node.cluster()).map_err(anyhow::Error::msg)?;
    if let Some(authority) = authority {
        token = access::with_authority(&token, authority);
    }

    let replace = || {
        // A temporary file has the mode 0600, and renaming it follows no link.
        let mut file = tempfile::NamedTempFile::new_in(path.parent().unwrap_or(path))?;
        writeln!(file, "{token}")?;
        file.persist(path)?;
        std::io::Result::Ok(())
    };
    replace().with_context(|| path.display().to_string())?;
    Ok(Some(user.name.clone()))
}
