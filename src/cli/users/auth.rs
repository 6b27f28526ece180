//! `statehouse auth`, `statehouse login` and `statehouse token`: begins to check who sends requests, and
//! gives out tokens.

use std::time::Duration;

use anyhow::Context;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::{Args, Subcommand};
use serde_json::json;

use super::anonymous::Anonymous;
use crate::access::{self, ROOT};
use crate::cli::input::password;
use crate::cli::{Global, dev, duration, output};
use crate::client::Client;
use crate::error::Error;
use crate::id::LogTime;
use crate::proto::v1::change_users_request::Change;
use crate::proto::v1::{DisableUsers, EnableUsers, Token};

/// Begin or end to check who sends requests
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
        statehouse auth enable\n  \
        statehouse auth status")]
pub enum Auth {
    /// Refuse requests of clients that are not users with the right to send them
    #[command(
        after_help = "The first user gets the role `root`, which allows everything. The password is read \
        from STATEHOUSE_PASSWORD, the terminal or standard input.\n\n\
        Examples:\n  \
        statehouse auth enable\n  \
        statehouse auth enable ann < password.txt\n  \
        statehouse auth enable ann --certificate   # connected with a certificate of ann"
    )]
    Enable {
        /// The first user; an existing one gets the new password
        #[arg(value_name = "USER", default_value = ROOT)]
        name: String,
        /// Ask for no password, because the user has a certificate
        #[arg(long)]
        certificate: bool,
    },
    /// Accept requests of all clients again; users and roles are kept
    #[command(after_help = "Examples:\n  statehouse auth disable")]
    Disable,
    /// Print whether requests are checked, and which user this client is
    #[command(after_help = "Examples:\n  statehouse auth status --json")]
    Status,
    /// Print the authority in the token as PEM, for clients that need a file, such as curl and etcdctl
    #[command(after_help = "Examples:\n  statehouse auth ca > ca.pem")]
    Ca,
    /// Print or set the role and the limits of callers without a token
    #[command(after_help = "Examples:\n  \
        statehouse auth anonymous visitor\n  \
        statehouse auth anonymous visitor --limit query-rate=500\n  \
        statehouse auth anonymous --none")]
    Anonymous(Anonymous),
}

impl Auth {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        match self {
            Auth::Enable { name: user, certificate } => {
                let password = match &global.user {
                    _ if certificate => String::new(),
                    // The variable has the password of that other user.
                    Some(other) if *other != user => password::new(&user)?,
                    _ => password::of_first_user(&user)?,
                };
                let enable = EnableUsers { user, password };
                changed(global, &client.change_users(Change::Enable(enable)).await?)
            }
            Auth::Disable => changed(global, &client.change_users(Change::Disable(DisableUsers {})).await?),
            Auth::Ca => print_authority(global),
            Auth::Anonymous(anonymous) => anonymous.run(global, &client).await,
            Auth::Status => {
                let (enabled, user) = client.who_am_i().await?;
                let identity =
                    user.as_ref().map_or_else(|| "no user".into(), |user| format!("the user {user}"));
                let text = match enabled {
                    true => format!("requests are checked; this client is {identity}"),
                    false if user.is_some() => {
                        format!("only end users are checked; this client is {identity}")
                    }
                    false => "requests are not checked: every client may do everything".into(),
                };
                global.print(json!({ "enabled": enabled, "user": user }), text)
            }
        }
    }
}

fn print_authority(global: &Global) -> anyhow::Result<()> {
    let authority = global.token_authority()?.context(
        "the token carries no authority: set STATEHOUSE_TOKEN to a token of a cluster that makes its own \
         certificates",
    )?;
    // 48 bytes make a line of 64 characters.
    let lines = Vec::from_iter(authority.chunks(48).map(|bytes| BASE64_STANDARD.encode(bytes))).join("\n");
    let pem = format!("-----BEGIN CERTIFICATE-----\n{lines}\n-----END CERTIFICATE-----");
    global.print(json!({ "certificate": pem }), &pem)
}

/// Reports a change of users or roles, and the nodes that do not know it yet.
pub fn changed(global: &Global, late_nodes: &[String]) -> anyhow::Result<()> {
    if global.json {
        output::json(&json!({ "done": true, "late_nodes": late_nodes }))?;
    } else if !late_nodes.is_empty() {
        let nodes = late_nodes.join(", ");
        output::notice(format_args!(
            "warning: cannot reach {nodes}; until then the former rules apply there"
        ));
    }
    Ok(())
}

/// Warns that roles restrict nobody who leaves out the token.
pub(super) async fn warn_unless_enabled(client: &Client) {
    if let Ok((false, _)) = client.who_am_i().await {
        output::notice("warning: callers without a token may do everything until `statehouse auth enable`");
    }
}

/// Makes a change to the account `name` as an administrator. `None` if the client is that user, and may not.
pub(super) async fn change_unless_own(
    client: &Client,
    name: &str,
    change: Change,
) -> Result<Option<Vec<String>>, Error> {
    match client.change_users(change).await {
        Err(Error::Denied(_)) if client.who_am_i().await?.1.as_deref() == Some(name) => Ok(None),
        done => done.map(Some),
    }
}

/// Print a token for a user with a password
#[derive(Debug, Args)]
#[command(
    after_help = "The password is read from STATEHOUSE_PASSWORD, the terminal or standard input. Other \
        commands send the token in STATEHOUSE_TOKEN.\n\n\
        Examples:\n  \
        export STATEHOUSE_TOKEN=$(statehouse login ann)\n  \
        statehouse login ann --dev\n  \
        statehouse login ann --expires 8h < password.txt"
)]
pub struct Login {
    /// The user
    #[arg(value_name = "USER")]
    name: String,
    /// How long the token is valid
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration::ttl_ms)]
    expires: u64,
    /// Log in without a password as the end user `dev:USER` of `statehouse dev` or `module dev`, for an hour
    #[arg(long, conflicts_with = "expires")]
    dev: bool,
}

impl Login {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        if self.dev {
            return print(global, &dev::token_for(&global.anonymous()?, "--dev", &self.name, "").await?);
        }
        let password = password::of_login(&self.name)?;
        let ttl = Duration::from_millis(self.expires);
        let token = global.anonymous()?.login(&self.name, &password, Some(ttl)).await?;
        print(global, &token)
    }
}

/// Issue and revoke tokens, for programs
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  \
        statehouse token create prometheus --expires 365d > token\n  \
        statehouse token revoke prometheus")]
pub enum TokenCommand {
    /// Print a token for a user
    #[command(after_help = "Examples:\n  statehouse token create prometheus --expires 365d > token")]
    Create {
        /// The user
        #[arg(value_name = "USER")]
        name: String,
        /// How long the token is valid
        #[arg(long, value_name = "TIME", default_value = "1d", value_parser = duration::ttl_ms)]
        expires: u64,
    },
    /// Revoke all tokens of a user
    #[command(after_help = "Examples:\n  statehouse token revoke prometheus\n  statehouse token revoke")]
    Revoke {
        /// The user [default: yourself, which needs no right]
        #[arg(value_name = "USER")]
        name: Option<String>,
    },
}

impl TokenCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        match self {
            TokenCommand::Create { name, expires } => {
                print(global, &client.issue_token(&name, Some(Duration::from_millis(expires))).await?)
            }
            TokenCommand::Revoke { name } => {
                if let Some(name) = name
                    && let Some(late_nodes) =
                        change_unless_own(&client, &name, Change::RevokeTokens(name.clone())).await?
                {
                    return changed(global, &late_nodes);
                }
                changed(global, &client.revoke_own_tokens().await?)
            }
        }
    }
}

/// Prints a token, which carries the same authority as the caller's.
fn print(global: &Global, token: &Token) -> anyhow::Result<()> {
    let text = match global.token_authority()? {
        Some(authority) => access::with_authority(&token.token, &authority),
        None => token.token.clone(),
    };
    let expires = output::time(LogTime(token.expires_at_ms));
    global.print(json!({ "token": text, "expires_at": expires }), &text)
}
