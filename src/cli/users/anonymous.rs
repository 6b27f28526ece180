//! `statehouse auth anonymous`: shows and sets the role of callers without a token.

use clap::Args;
use serde_json::json;

use super::auth::{changed, warn_unless_enabled};
use super::limits::{self, LimitOptions};
use crate::access::{AnonymousAccess, EnvironmentRole, check_name};
use crate::cli::{Global, Usage, output};
use crate::client::Client;
use crate::machine::environment;

#[derive(Debug, Args)]
pub struct Anonymous {
    /// Their role, which may grant only `call`
    role: Option<String>,
    /// Take their role away: outside the environments, or in that of --env
    #[arg(long, conflicts_with_all = ["role", "limit"])]
    none: bool,
    /// Show or set their role in this environment; all environments share the limits
    #[arg(long, value_name = "NAME", conflicts_with = "limit")]
    env: Option<String>,
    #[command(flatten)]
    limits: LimitOptions,
}

impl Anonymous {
    pub async fn run(self, global: &Global, client: &Client) -> anyhow::Result<()> {
        let in_environments = client.applications().await?.anonymous;
        if let Some(environment) = self.env {
            if self.role.is_none() && !self.none {
                let role = in_environments
                    .into_iter()
                    .find(|it| it.environment == environment)
                    .unwrap_or_default()
                    .role;
                let shared = client.public_access().await?.anonymous.unwrap_or_default();
                return show(global, &AnonymousAccess { role, ..shared });
            }
            let anonymous = EnvironmentRole { environment, role: self.role.unwrap_or_default() };
            return changed(global, &client.set_anonymous_in(anonymous).await?);
        }
        if let Some(own) =
            self.role.as_deref().and_then(environment::of).filter(|it| environment::check_name(it).is_ok())
        {
            return Err(Usage(format!(
                "this role of the environment {own} would replace the role outside it: give --env {own}"
            ))
            .into());
        }
        for EnvironmentRole { environment, role } in in_environments.iter().filter(|_| !global.json) {
            output::notice(format_args!(
                "in the environment {environment}, they have the role {role}: see --env"
            ));
        }
        let mut access = client.public_access().await?.anonymous.unwrap_or_default();
        match self.role {
            Some(role) => {
                check_name("role", &role).map_err(Usage)?;
                access.role = role;
            }
            None if self.none => access = AnonymousAccess::default(),
            None if self.limits.changes.is_empty() => return show(global, &access),
            None if access.role.is_empty() && in_environments.is_empty() => {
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
