//! Withdraws the roles and destinations that have left an application's file, also between two sessions.
//!
//! Promises: those that the user has made with other commands stay, and so do those of other applications.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use anyhow::Context;
use statehouse_internal_client::access::{AnonymousAccess, ApplicationRecord};

use crate::cli::application::AccessSpec;
use crate::cli::{atomic_file, output};
use crate::client::Client;

/// Withdraws those that the file `record` lists and `spec` does not, and then lists those of `spec` there.
pub async fn withdraw_others(
    client: &Client,
    spec: &AccessSpec,
    others: &[ApplicationRecord],
    record: &Path,
) -> anyhow::Result<()> {
    let former = match fs::read_to_string(record) {
        Err(why) if why.kind() == ErrorKind::NotFound => String::new(),
        text => text.with_context(|| format!("cannot read {}", record.display()))?,
    };
    let mut lines = Vec::from_iter(spec.roles.iter().map(|role| format!("role {}", role.name)));
    lines.extend(spec.destinations.iter().map(|(_, it)| format!("destination {}", it.name)));
    for line in former.lines() {
        let other = others.iter().find(|it| it.parts.iter().any(|part| part.to_string() == line));
        if let Some(other) = other.filter(|_| lines.iter().all(|it| it != line)) {
            output::notice(format_args!(
                "warning: the {line} stays as a part of the application {}",
                other.name
            ));
            lines.push(line.into());
        }
    }
    let listed = lines.join("\n");
    if listed == former {
        return Ok(());
    }
    let has_left = |line: String| former.lines().any(|it| it == line) && !lines.contains(&line);
    for (_, destination) in client.destinations().await? {
        if has_left(format!("destination {}", destination.name)) {
            client.remove_destination(&destination.name).await?;
        }
    }
    for role in client.roles().await? {
        if has_left(format!("role {}", role.name)) && !role.grants.is_empty() {
            client.change_grants(&role.name, role.grants, Vec::new()).await?;
        }
    }
    if client.public_access().await?.anonymous.is_some_and(|it| has_left(format!("role {}", it.role))) {
        client.set_anonymous(AnonymousAccess::default()).await?;
    }
    atomic_file::replace(record, listed.as_bytes())?;
    Ok(())
}
