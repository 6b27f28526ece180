//! `statehouse destination`: sets, rotates, lists and removes the destinations of webhooks.
//!
//! Promises: no error repeats a URL, a header or a secret.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use bytes::Bytes;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{Global, Usage, duration, output, settings};
use crate::access::v1::{DestinationOptions, Masking, OauthClient};
use crate::client::Client;
use crate::machine::outbox::RequestRules;
use crate::machine::settings::Unit;
use crate::proto::v1::{self, ChangeDestinationResponse, DestinationHeader};
use crate::time;
use crate::toolchain::terminal::text;

/// Begins the text of a secret, by the Standard Webhooks convention.
pub const SECRET_PREFIX: &str = "whsec_";
/// The size of a generated secret.
const SECRET_BYTES: usize = 32;

/// Set, list and remove the addresses to which machines may send webhooks and requests
#[derive(Debug, Subcommand)]
#[command(after_help = "Only for administrators.\n\nExamples:\n  \
        statehouse destination set payments https://pay.example.com/charges --machine orders\n  \
        statehouse destination list")]
#[expect(clippy::large_enum_variant, reason = "a process parses one command")]
pub enum DestinationCommand {
    Set(SetDestination),
    /// List the destinations, without their secrets, paths and header values
    #[command(after_help = "Examples:\n  statehouse destination list")]
    List,
    /// Remove a destination; its webhooks and requests end at their next attempt
    #[command(after_help = "Examples:\n  statehouse destination remove payments")]
    Remove {
        /// Name of the destination
        name: String,
    },
    /// Change the secret of a destination without losing a webhook
    #[command(
        after_help = "Each request is signed with both secrets until --finish. Without --secret-file, \
            the new secret is random, and is printed once.\n\nExamples:\n  \
            statehouse destination rotate payments\n  statehouse destination rotate payments --finish"
    )]
    Rotate {
        /// Name of the destination
        name: String,
        /// Read the new secret from this file: `whsec_` and the base64 of 24 to 64 bytes
        #[arg(long, value_name = "FILE|-")]
        secret_file: Option<PathBuf>,
        /// Remove the older secret, once the receiver has the new one
        #[arg(long, conflicts_with = "secret_file")]
        finish: bool,
    },
}

/// Add a destination, or replace the one with this name
#[derive(Debug, Args)]
#[command(after_help = "Without --secret-file, an existing destination keeps its secret. A new one gets a \
        random secret, which is printed once, or none with --allow. All else is replaced.\n\nExamples:\n  \
        statehouse destination set billing https://api.example.com/v1 --machine orders \\\n    \
        --headers-file billing.headers --allow 'POST /charges' --allow 'DELETE /subscriptions/*'\n  \
        statehouse destination set payments https://pay.example.com/charges --machine orders\n  \
        statehouse destination set mail https://mail.example.com/send --machine 'shop-*' \\\n    \
        --headers-file mail.headers --secret-file mail.secret --timeout 10s")]
pub struct SetDestination {
    /// Name of the destination, by which machines use it
    name: String,
    /// The URL: http or https, without a user or password
    url: String,
    /// The machines that may use it: a name, or the beginning of names followed by `*`
    #[arg(long, value_name = "PATTERN", required = true, num_args = 1..)]
    machine: Vec<String>,
    /// A header for each request. Other users of this computer can see arguments: put keys in --headers-file
    #[arg(long, value_name = "NAME: VALUE")]
    header: Vec<String>,
    /// Read headers from this file, one on each line
    #[arg(long, value_name = "FILE|-")]
    headers_file: Option<PathBuf>,
    /// Read the secret that signs requests from this file: `whsec_` and the base64 of 24 to 64 bytes
    #[arg(long, value_name = "FILE|-")]
    secret_file: Option<PathBuf>,
    /// Sign nothing, and remove the present secret
    #[arg(long, conflicts_with = "secret_file")]
    no_secret: bool,
    /// Allow requests with this method and path below the URL; `*` is any segment, a final `**` any number
    #[arg(long, value_name = "METHOD /PATH")]
    allow: Vec<String>,
    /// A header that requests may set, besides accept, content-type and idempotency-key
    #[arg(long, value_name = "NAME", requires = "allow")]
    allow_header: Vec<String>,
    /// Cut responses to requests at this size instead of 64KiB, at most 1MiB
    #[arg(long, value_name = "BYTES", requires = "allow", value_parser = response_bytes)]
    response_bytes: Option<u64>,
    /// Try requests again after these statuses, instead of 408, 425, 429 and 500 to 599
    #[arg(long, value_name = "STATUS,...", requires = "allow", value_delimiter = ',')]
    retry: Vec<u32>,
    /// Whether the service heeds the header Idempotency-Key; only with true are POST and PATCH repeated
    #[arg(long, value_name = "true|false", requires = "allow")]
    idempotency_keys: Option<bool>,
    /// Let a segment of a request's path contain slashes, which are sent as %2F
    #[arg(long, requires = "allow")]
    encoded_slashes: bool,
    /// Mask these secrets in responses: a header's name, ?PARAMETER, or / for the URL's path; '' for none
    /// [default: the headers of --headers-file]
    #[arg(long, value_name = "PART,...", value_delimiter = ',')]
    mask: Option<Vec<String>>,
    #[command(flatten)]
    oauth: OauthOptions,
    /// Time limit of one attempt, 100ms to 1h; with --idempotency-keys false the default is 10m
    #[arg(long = "timeout", value_name = "TIME", value_parser = duration::timeout)]
    #[arg(default_value = "30s", default_value_if("idempotency_keys", "false", "10m"))]
    attempt_timeout: Duration,
    /// Timeout of this command's request to the cluster
    // It has the id of the global `--timeout`, and so takes its place.
    #[arg(long = "request-timeout", value_name = "TIME", default_value = "30s")]
    #[arg(value_parser = duration::timeout)]
    timeout: Duration,
}

// The client with which nodes fetch tokens for a destination.
#[derive(Debug, Args)]
struct OauthOptions {
    /// Fetch a token for the requests at this URL, with OAuth's client credentials
    #[arg(long, value_name = "URL", requires_all = ["oauth_client_id", "oauth_secret_file"])]
    oauth_token_url: Option<String>,
    /// The client's id
    #[arg(long, value_name = "ID", requires = "oauth_token_url")]
    oauth_client_id: Option<String>,
    /// Read the client's secret from this file
    #[arg(long, value_name = "FILE|-", requires = "oauth_token_url")]
    oauth_secret_file: Option<PathBuf>,
    /// A further parameter of the token's request, such as scope or audience
    #[arg(long, value_name = "NAME=VALUE", requires = "oauth_token_url")]
    oauth_parameter: Vec<String>,
    /// Send the id and the secret in the body, instead of the header Authorization
    #[arg(long, requires = "oauth_token_url")]
    oauth_secret_in_body: bool,
}

impl OauthOptions {
    fn read(self) -> anyhow::Result<Option<OauthClient>> {
        let (Some(token_url), Some(client_id), Some(file)) =
            (self.oauth_token_url, self.oauth_client_id, self.oauth_secret_file)
        else {
            return Ok(None);
        };
        Ok(Some(OauthClient {
            token_url,
            client_id,
            client_secret: read(&file)?.0.trim_end_matches(['\r', '\n']).into(),
            parameters: self.oauth_parameter,
            secret_in_body: self.oauth_secret_in_body,
        }))
    }
}

impl DestinationCommand {
    pub async fn run(self, global: &Global) -> anyhow::Result<()> {
        let client = global.client()?;
        match self {
            DestinationCommand::Set(command) => command.run(global, client).await,
            DestinationCommand::List => list(global, &client.destinations().await?),
            DestinationCommand::Remove { name } => {
                print(global, &client.remove_destination(&name).await?, None)
            }
            DestinationCommand::Rotate { name, secret_file, finish } => {
                let secret = if finish { Bytes::new() } else { secret(secret_file.as_deref())? };
                let request = v1::RotateDestinationRequest { name, secret: secret.clone(), finish };
                let changed = client.rotate_destination(request).await?;
                print(global, &changed, (!finish && secret_file.is_none()).then_some(secret))
            }
        }
    }
}

impl SetDestination {
    async fn run(self, global: &Global, client: Client) -> anyhow::Result<()> {
        let (headers, keep_secrets) = (self.headers()?, self.secret_file.is_none() && !self.no_secret);
        let is_generated = keep_secrets && self.allow.is_empty();
        let has_secret = is_generated || self.secret_file.is_some();
        let secret = if has_secret { secret(self.secret_file.as_deref())? } else { Bytes::new() };
        let rules = (!self.allow.is_empty()).then_some(RequestRules {
            allow: self.allow,
            allow_headers: self.allow_header,
            response_bytes: self.response_bytes.unwrap_or(0),
            retry: self.retry,
            idempotency_keys: self.idempotency_keys,
            encoded_slashes: self.encoded_slashes,
        });
        let masking = match self.mask {
            Some(parts) => Masking::stated(parts.into_iter().filter(|part| !part.is_empty())),
            None => Masking::implied(headers[self.header.len()..].iter().map(|it| it.name.as_str())),
        };
        let notes = Vec::from_iter(masking_note(&masking, "--mask"));
        let options = DestinationOptions { rules, masking: Some(masking), oauth: self.oauth.read()? };
        let request = v1::SetDestinationRequest {
            name: self.name,
            url: self.url,
            machines: self.machine,
            headers,
            secret: secret.clone(),
            keep_secrets,
            timeout_ms: self.attempt_timeout.as_millis() as u64,
        };
        let changed = client.with_timeout(self.timeout).set_destination(request, options).await?;
        notes.into_iter().filter(|_| !global.json).for_each(output::notice);
        if is_generated && !changed.created && !global.json {
            output::notice(
                "The destination keeps its secret, if any. For a new one, run `statehouse destination \
                 rotate`.",
            );
        }
        print(global, &changed, (is_generated && changed.created).then_some(secret))
    }

    fn headers(&self) -> anyhow::Result<Vec<DestinationHeader>> {
        let mut headers = Vec::new();
        for (number, line) in (1..).zip(&self.header) {
            headers.push(header(line, &format!("--header number {number}"))?);
        }
        if let Some(path) = &self.headers_file {
            let (content, file) = read(path)?;
            text::check_line_ends(content.as_bytes(), &file)?;
            for (number, line) in (1..).zip(content.lines()).filter(|(_, line)| !line.trim().is_empty()) {
                headers.push(header(line, &format!("line {number} of {file}"))?);
            }
        }
        Ok(headers)
    }
}

/// Says which headers are masked although the operator has not listed them in `setting`.
pub fn masking_note(Masking { parts, is_stated }: &Masking, setting: &str) -> Option<String> {
    (!is_stated && !parts.is_empty())
        .then(|| format!("responses lose the value of {}; {setting} changes that", parts.join(", ")))
}

/// Parses the limit on responses.
pub fn response_bytes(text: &str) -> Result<u64, String> {
    let bytes = settings::read(Unit::Bytes, text).filter(|bytes| *bytes > 0);
    bytes.ok_or_else(|| format!("{text:?} is not a size: write it as 256KiB"))
}

fn header(line: &str, place: &str) -> Result<DestinationHeader, Usage> {
    let no_header = || Usage(format!("{place} has no colon: write a header as `Name: value`"));
    let (name, value) = line.split_once(':').ok_or_else(no_header)?;
    Ok(DestinationHeader { name: name.trim().into(), value: value.trim().into() })
}

/// Reads a file, or standard input for `-`. Also returns its name for errors.
fn read(path: &Path) -> anyhow::Result<(String, String)> {
    if path == Path::new("-") {
        return Ok((text::decode(text::read_stdin()?, "standard input")?, "standard input".into()));
    }
    let name = path.display().to_string();
    if !path.exists() && (name.starts_with(SECRET_PREFIX) || name.contains(": ")) {
        let text = "--secret-file and --headers-file take the name of a file, not its content";
        return Err(Usage(text.into()).into());
    }
    Ok((text::file(path)?, name))
}

/// The secret in a file, or else a random one.
fn secret(file: Option<&Path>) -> anyhow::Result<Bytes> {
    let Some(path) = file else {
        return Ok(std::iter::repeat_with(|| time::seed().to_be_bytes())
            .flatten()
            .take(SECRET_BYTES)
            .collect());
    };
    let (content, name) = read(path)?;
    Ok(decode_secret(&content, &name)?)
}

/// Decodes the text of a secret. `name` is its origin, for errors.
pub fn decode_secret(content: &str, name: &str) -> Result<Bytes, Usage> {
    // `base64` wraps its output after 76 characters.
    let content: String = content.split_whitespace().collect();
    // Supabase shows its secrets with the version of the signature.
    let content = content.strip_prefix("v1,").unwrap_or(&content);
    let encoded = content.strip_prefix(SECRET_PREFIX).unwrap_or(content).trim_end_matches('=');
    let secret = STANDARD_NO_PAD.decode(encoded).ok().filter(|secret| !secret.is_empty());
    let no_secret =
        || Usage(format!("{name} has no secret: write `{SECRET_PREFIX}` and the base64 of 24 to 64 bytes"));
    Ok(secret.ok_or_else(no_secret)?.into())
}

/// Reports a change, with the secret that was generated for it.
fn print(global: &Global, changed: &ChangeDestinationResponse, secret: Option<Bytes>) -> anyhow::Result<()> {
    let ChangeDestinationResponse { created, late_nodes } = changed;
    let secret = secret.map(|secret| format!("{SECRET_PREFIX}{}", STANDARD.encode(secret)));
    if global.json {
        let done = json!({ "done": true, "created": created, "secret": secret, "late_nodes": late_nodes });
        return Ok(output::json(&done)?);
    }
    if let Some(secret) = secret {
        output::line(secret)?;
        output::notice("Give this secret to the receiver. It is not shown again.");
    }
    if !late_nodes.is_empty() {
        let nodes = late_nodes.join(", ");
        output::notice(format_args!(
            "warning: cannot reach {nodes}; the change applies there once they catch up"
        ));
    }
    Ok(())
}

type ListedDestination = (DestinationOptions, v1::Destination);

fn list(global: &Global, destinations: &[ListedDestination]) -> anyhow::Result<()> {
    if global.json {
        let object = |(DestinationOptions { rules, masking, oauth }, destination): &ListedDestination| {
            let mut object = json!({
                "name": destination.name,
                "origin": destination.origin,
                "machines": destination.machines,
                "headers": destination.header_names,
                "secrets": destination.secrets,
                "timeout_ms": destination.timeout_ms,
            });
            if let Some(rules) = rules {
                object["allow"] = json!(rules.allow);
                object["allow_headers"] = json!(rules.allow_headers);
                object["response_bytes"] = json!(rules.response_bytes_max());
                object["retry"] = json!(rules.retry);
                object["idempotency_keys"] = json!(rules.idempotency_keys);
                object["encoded_slashes"] = json!(rules.encoded_slashes);
            }
            if let Some(masking) = masking.as_ref().filter(|it| **it != Masking::default()) {
                object["mask"] = json!(masking.parts);
            }
            if let Some(oauth) = oauth {
                object["oauth_origin"] = json!(oauth.token_url);
            }
            object
        };
        return Ok(output::json(&destinations.iter().map(object).collect::<Value>())?);
    }
    let allowed = |rules: &RequestRules| {
        let note = if rules.idempotency_keys == Some(true) { " (heeds idempotency keys)" } else { "" };
        rules.allow.join(", ") + note
    };
    let row = |(DestinationOptions { rules, .. }, destination): &ListedDestination| {
        vec![
            destination.name.clone(),
            destination.origin.clone(),
            destination.machines.join(","),
            duration::shown(destination.timeout_ms),
            destination.secrets.to_string(),
            destination.header_names.join(","),
            rules.as_ref().map(allowed).unwrap_or_default(),
        ]
    };
    output::table_of(
        &["NAME", "ORIGIN", "MACHINES", "TIMEOUT", "SECRETS", "HEADERS", "ALLOW"],
        destinations,
        row,
    )
}
