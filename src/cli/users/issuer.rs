//! `statehouse issuer`: lists and changes the OpenID Connect providers of end users.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};
use statehouse_internal_server::oidc;

use super::auth::{changed, warn_unless_enabled};
use super::limits::{self, LimitOptions};
use crate::access::Issuer;
use crate::cli::{Global, Usage, output};
use crate::client::Client;
use crate::error::Error;
use crate::toolchain::terminal::text;

/// Let the users of an OpenID Connect provider call machines
#[derive(Debug, Subcommand)]
#[command(after_help = "Machines see such a user as ISSUER:SUBJECT.\n\n\
        Examples:\n  \
        statehouse issuer add shop https://login.example.com --audience shop --role customer\n  \
        statehouse issuer list")]
pub enum IssuerCommand {
    /// List all issuers
    #[command(after_help = "Examples:\n  statehouse issuer list --json")]
    List,
    /// Print an issuer with its keys and limits
    #[command(after_help = "Examples:\n  statehouse issuer show shop")]
    Show(Named),
    /// Add an issuer, and fetch its keys
    #[command(after_help = "Examples:\n  \
        statehouse issuer add shop https://login.example.com --audience shop --role customer\n  \
        statehouse issuer add own https://example.com --audience shop --role customer --keys jwks.json")]
    Add(NewIssuer),
    /// Change an issuer; each option replaces its former value, and the others stay
    #[command(after_help = "Examples:\n  \
        statehouse issuer set shop --claim email,name\n  \
        statehouse issuer set shop --limit command-rate=10")]
    Set(IssuerEdit),
    /// Fetch an issuer's keys now, as after the provider has withdrawn one
    #[command(after_help = "Examples:\n  statehouse issuer refresh shop")]
    Refresh(Named),
    /// Remove an issuer, whose tokens are refused from then on
    #[command(after_help = "Examples:\n  statehouse issuer remove shop")]
    Remove(Named),
}

#[derive(Debug, Args)]
pub struct Named {
    /// Name of the issuer
    name: String,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("some_audience").arg("audiences").required(true))]
#[command(group = ArgGroup::new("some_role").arg("roles").required(true))]
pub struct NewIssuer {
    /// Name of the issuer, with which the names of its users begin
    name: String,
    /// The claim `iss` of its tokens
    url: String,
    #[command(flatten)]
    options: IssuerOptions,
}

#[derive(Debug, Args)]
pub struct IssuerEdit {
    /// Name of the issuer
    name: String,
    /// The provider's new address; its subjects must still mean the same people
    #[arg(long)]
    url: Option<String>,
    /// Forget the files of --keys and --ca-file, and fetch the keys from the provider
    #[arg(long, conflicts_with = "keys")]
    discover: bool,
    /// Show no claims to machines
    #[arg(long, conflicts_with = "claims")]
    no_claims: bool,
    #[command(flatten)]
    options: IssuerOptions,
}

#[derive(Debug, Args)]
struct IssuerOptions {
    /// Accept tokens for these audiences, separated by commas: the client id, or the identifier of the API
    #[arg(long = "audience", value_name = "AUDIENCE", value_delimiter = ',')]
    audiences: Vec<String>,
    /// Roles of all its users, separated by commas
    #[arg(long = "role", value_name = "ROLE", value_delimiter = ',')]
    roles: Vec<String>,
    /// Claims that machines see, separated by commas
    #[arg(long = "claim", value_name = "CLAIM", value_delimiter = ',')]
    claims: Vec<String>,
    /// Use the JSON Web Key Set in this file, and never contact the provider
    #[arg(long, value_name = "FILE", conflicts_with = "ca_file")]
    keys: Option<PathBuf>,
    /// Trust only these certificate authorities (PEM) for the provider's server
    #[arg(long, value_name = "FILE")]
    ca_file: Option<PathBuf>,
    #[command(flatten)]
    limits: LimitOptions,
}

impl IssuerOptions {
    /// Returns the issuer with these options, if it is valid.
    fn apply(self, mut issuer: Issuer) -> anyhow::Result<Issuer> {
        let lists = [&mut issuer.audiences, &mut issuer.roles, &mut issuer.claims];
        for (list, given) in lists.into_iter().zip([self.audiences, self.roles, self.claims]) {
            if !given.is_empty() {
                *list = given.iter().map(|item| item.trim().to_owned()).collect();
            }
        }
        if let Some(path) = &self.keys {
            let keys = oidc::parse_key_set(&text::file(path)?);
            issuer.keys = keys.map_err(|why| Usage(format!("{}: {why}", path.display())))?;
            (issuer.has_fixed_keys, issuer.authorities) = (true, String::new());
        }
        if let Some(path) = &self.ca_file {
            issuer.authorities = text::file(path)?;
            if issuer.authorities.is_empty() {
                return Err(Usage(format!("the CA file {} is empty", path.display())).into());
            }
        }
        self.limits.apply(&mut issuer.limits, false)?;
        oidc::check_issuer(&issuer).map_err(Usage)?;
        Ok(issuer)
    }
}

impl IssuerEdit {
    fn apply(self, mut issuer: Issuer) -> anyhow::Result<Issuer> {
        if let Some(url) = self.url {
            if !issuer.has_url(&url) {
                output::notice(format_args!(
                    "warning: the subjects at the new URL become the users `{}:SUBJECT`, with their data. \
                     Another provider needs an issuer of its own",
                    issuer.name
                ));
            }
            issuer.url = url;
        }
        if self.discover {
            (issuer.has_fixed_keys, issuer.authorities) = (false, String::new());
        }
        if self.no_claims {
            issuer.claims.clear();
        }
        self.options.apply(issuer)
    }
}

impl IssuerCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        let late_nodes = match self {
            IssuerCommand::List => return list(global, &client.public_access().await?.issuers),
            IssuerCommand::Show(Named { name }) => return show(global, &find(&client, &name).await?),
            IssuerCommand::Add(NewIssuer { name, url, options }) => {
                let late_nodes =
                    client.add_issuer(options.apply(Issuer { name, url, ..Issuer::default() })?).await?;
                warn_unless_enabled(&client).await;
                late_nodes
            }
            IssuerCommand::Set(edit) => {
                let present = find(&client, &edit.name).await?;
                client.set_issuer(edit.apply(present)?).await?
            }
            IssuerCommand::Refresh(Named { name }) => client.refresh_issuer(&name).await?,
            IssuerCommand::Remove(Named { name }) => client.remove_issuer(&name).await?,
        };
        changed(global, &late_nodes)
    }
}

async fn find(client: &Client, name: &str) -> Result<Issuer, Error> {
    let found = client.public_access().await?.issuers.into_iter().find(|issuer| issuer.name == name);
    found.ok_or_else(|| Error::NotFound(format!("there is no issuer {name:?}: see `statehouse issuer list`")))
}

fn as_json(issuer: &Issuer) -> Value {
    let keys = issuer.keys.iter().map(|key| json!({ "id": key.id, "algorithm": key.algorithm }));
    json!({
        "name": issuer.name,
        "url": issuer.url,
        "audiences": issuer.audiences,
        "roles": issuer.roles,
        "claims": issuer.claims,
        "fixed_keys": issuer.has_fixed_keys,
        "own_authorities": !issuer.authorities.is_empty(),
        "keys": Vec::from_iter(keys),
        "limits": limits::describe(issuer.limits.as_ref(), false).0,
    })
}

const HEADING: [&str; 6] = ["NAME", "URL", "AUDIENCES", "ROLES", "CLAIMS", "KEYS"];

fn row(issuer: &Issuer) -> Vec<String> {
    let keys = format!("{} {}", issuer.keys.len(), if issuer.has_fixed_keys { "fixed" } else { "fetched" });
    let [audiences, roles, claims] =
        [&issuer.audiences, &issuer.roles, &issuer.claims].map(|list| list.join(", "));
    [&issuer.name, &issuer.url, &audiences, &roles, &claims, &keys]
        .map(|cell| output::printable(cell.as_bytes()))
        .into()
}

fn list(global: &Global, issuers: &[Issuer]) -> anyhow::Result<()> {
    if global.json {
        return Ok(output::json(&issuers.iter().map(as_json).collect())?);
    }
    output::table_of(&HEADING, issuers, row)
}

fn show(global: &Global, issuer: &Issuer) -> anyhow::Result<()> {
    let cells = HEADING.iter().zip(row(issuer));
    let mut lines = Vec::from_iter(cells.map(|(name, cell)| format!("{}: {cell}", name.to_lowercase())));
    lines.extend(issuer.keys.iter().map(|key| format!("  {} {:?}", key.algorithm, key.id)));
    lines.push(limits::describe(issuer.limits.as_ref(), false).1);
    global.print(as_json(issuer), lines.join("\n"))
}
