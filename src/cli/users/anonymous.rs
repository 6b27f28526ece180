//! `statehouse auth anonymous`: shows and sets the role of callers without a token.

use clap::Args;
use serde_json::json;

use super::auth::{changed, warn_unless_enabled};
use super::limits::{self, LimitOptions};
use crate::access::{AnonymousAccess, check_name};
use crate::cli::{Global, Usage};
use crate::client::Client;

#[derive(Debug, Args)]
pub struct Anonymous {
    /// Their role, which may grant only `call`
    role: Option<String>,
    /// Refuse all callers without a token
    #[arg(long, conflicts_with_all = ["role", "limit"])]
    none: bool,
    #[command(flatten)]
    limits: LimitOptions,
}

impl Anonymous {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let mut access = client.public_access().await?.anonymous.unwrap_or_default();
        match self.role {
            Some(role) => {
                check_name("role", &role).map_err(Usage)?;
                access.role = role;
            }
            None if self.none => access = AnonymousAccess::default(),
            None if self.limits.changes.is_empty() => return show(global, &access),
            None if access.role.is_empty() => {
                return Err(Usage("callers without a token have no role to limit: name one".into()).into());
            }
            None => {}
        }
        self.limits.apply(&mut access.limits, true)?;
        changed(global, &client.set_anonymous(access).await?)?;
        warn_unless_enabled(client).await;
        Ok(())
    }
}

fn show(global: &Global, access: &AnonymousAccess) -> anyhow::Result<()> {
    if access.role.is_empty() {
        return global.print(json!({ "role": null }), "callers without a token have no role");
    }
    let (limits, lines) = limits::describe(access.limits.as_ref(), true);
    global.print(json!({ "role": access.role, "limits": limits }), format!("role: {}\n{lines}", access.role))
}
