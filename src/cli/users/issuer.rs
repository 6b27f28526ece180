//! `statehouse issuer`: lists and changes the OpenID Connect providers of end users.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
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
        statehouse issuer set shop --require hd=example.com\n  \
        statehouse issuer set shop --role customer --role 'staff if groups=admins'\n  \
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
    /// The claim `iss` of its tokens; `{tenantid}` in it admits the tenants of Microsoft Entra
    url: String,
    #[command(flatten)]
    options: IssuerOptions,
}

#[derive(Debug, Args)]
pub struct IssuerEdit {
    /// Name of the issuer
    name: String,
    /// The provider's new address; needs --same-users
    #[arg(long)]
    url: Option<String>,
    /// Forget --keys, --keys-url and --ca-file, and ask the provider for the address of its keys
    #[arg(long, conflicts_with_all = ["keys", "keys_url"])]
    discover: bool,
    /// Show no claims to machines
    #[arg(long, conflicts_with = "claims")]
    no_claims: bool,
    /// Remove the conditions of --require
    #[arg(long, conflicts_with = "requirements")]
    no_requirements: bool,
    #[command(flatten)]
    options: IssuerOptions,
}

#[derive(Debug, Args)]
struct IssuerOptions {
    /// Accept tokens for these audiences, separated by commas: the client id, the identifier of the API, or
    /// `none` for tokens that name no audience
    #[arg(long = "audience", value_name = "AUDIENCE", value_delimiter = ',')]
    audiences: Vec<String>,
    /// Roles of its users, separated by commas; `ROLE if CONDITION` is only for some users (repeatable)
    #[arg(long = "role", value_name = "ROLE")]
    roles: Vec<String>,
    /// Claims that machines see, separated by commas; a dot leads into a nested claim
    #[arg(long = "claim", value_name = "CLAIM", value_delimiter = ',')]
    claims: Vec<String>,
    /// Refuse tokens that do not meet this condition, such as CLAIM=VALUE,... or CLAIM!=VALUE (repeatable)
    #[arg(long = "require", value_name = "CONDITION")]
    requirements: Vec<String>,
    /// The claim that identifies a user, instead of `sub`; `CLAIM per CLAIM` adds the user's tenant
    #[arg(long, value_name = "CLAIM", value_parser = NonEmptyStringValueParser::new())]
    user_claim: Option<String>,
    /// Confirm that each user's id means the same person as before, despite another provider or user claim
    #[arg(long)]
    same_users: bool,
    /// Fetch the keys from this address, for a provider without OpenID Connect Discovery
    #[arg(long, value_name = "URL", conflicts_with = "keys", value_parser = NonEmptyStringValueParser::new())]
    keys_url: Option<String>,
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
        let given = |list: &[String]| {
            (!list.is_empty()).then(|| Vec::from_iter(list.iter().map(|item| item.trim().to_owned())))
        };
        if let Some(audiences) = given(&self.audiences) {
            issuer.set_audiences(audiences);
        }
        if let Some(claims) = given(&self.claims) {
            issuer.claims = claims;
        }
        if let Some(requirements) = given(&self.requirements) {
            issuer.rules_mut().requirements = requirements;
        }
        issuer.retain_roles(|_| self.roles.is_empty());
        for (roles, condition) in self.roles.iter().map(|text| Issuer::split_role(text)) {
            roles.split(',').for_each(|role| issuer.add_role(role.trim(), condition));
        }
        if let Some(claim) = self.user_claim {
            issuer.rules_mut().user_claim = claim;
        }
        if let Some(url) = self.keys_url {
            (issuer.has_fixed_keys, issuer.rules_mut().keys_url) = (false, url);
        }
        if let Some(path) = &self.keys {
            issuer.rules_mut().keys_url.clear();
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
        for warning in oidc::check_deciding_claims(&issuer).map_err(Usage)? {
            output::notice(format_args!("warning: {warning}"));
        }
        Ok(issuer)
    }
}

impl IssuerEdit {
    fn apply(self, mut issuer: Issuer) -> anyhow::Result<Issuer> {
        if let Some(url) = self.url {
            issuer.url = url;
        }
        if self.no_requirements {
            issuer.rules_mut().requirements.clear();
        }
        if self.discover {
            issuer.rules_mut().keys_url.clear();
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
                let same_users = options.same_users;
                let issuer = options.apply(Issuer { name, url, ..Issuer::default() })?;
                let late_nodes = client.add_issuer(issuer, same_users).await?;
                warn_unless_enabled(&client).await;
                late_nodes
            }
            IssuerCommand::Set(edit) => {
                let (present, same_users) = (find(&client, &edit.name).await?, edit.options.same_users);
                let issuer = edit.apply(present.clone())?;
                // The node checks this only after it has fetched the keys, whose error would hide the reason.
                if !same_users {
                    issuer.check_users_of(&present).map_err(Error::FailedPrecondition)?;
                }
                client.set_issuer(issuer, same_users).await?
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
        "audiences": issuer.written_audiences(),
        "roles": issuer.written_roles(),
        "claims": issuer.claims,
        "require": issuer.rules().requirements,
        "user_claim": issuer.user_claim(),
        "keys_url": Some(&issuer.rules().keys_url).filter(|url| !url.is_empty()),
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
        [&issuer.written_audiences(), &issuer.written_roles(), &issuer.claims].map(|list| list.join(", "));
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
    let rules = issuer.rules();
    lines.extend((!rules.keys_url.is_empty()).then(|| format!("keys url: {}", rules.keys_url)));
    lines.push(format!("user claim: {}", issuer.user_claim()));
    lines.extend(rules.requirements.iter().map(|condition| format!("require: {condition}")));
    lines.push(limits::describe(issuer.limits.as_ref(), false).1);
    global.print(as_json(issuer), lines.join("\n"))
}
