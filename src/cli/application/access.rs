//! Reads the roles, issuers and destinations of an application's file.

use std::collections::BTreeMap;

use statehouse_internal_client::access::v1::{DestinationOptions, Masking, OauthClient};
use statehouse_internal_client::access::{
    self, AnonymousAccess, Issuer, Right, RoleGrant, RoleRecord, StrangerLimits,
};
use statehouse_internal_server::oidc;
use tonic::transport::Uri;

use super::FileUse;
use super::item::{FileItem, unknown};
use crate::cli::{Usage, client_urls, destination, duration, output, users};
use crate::client::span;
use crate::interface::{FunctionKind, Interface};
use crate::machine::environment;
use crate::machine::outbox::{DestinationBounds, Entry, RequestRules};
use crate::proto::v1::{DestinationHeader, SetDestinationRequest};

/// The parts of an application that only an administrator can read and change.
#[derive(Default)]
pub struct AccessSpec {
    pub roles: Vec<RoleRecord>,
    pub anonymous: Option<AnonymousAccess>,
    /// Only a deployment has their addresses and keys.
    pub issuers: Vec<Issuer>,
    /// Each with its place in the file.
    pub destinations: Vec<(String, SetDestinationRequest)>,
    /// For the destinations that allow requests, by their names without an environment: the rules, and
    /// whether the file gives a secret.
    rules: BTreeMap<String, (RequestRules, bool)>,
    /// By the same names, for each destination whose values were read.
    secrets: BTreeMap<String, (Masking, Option<OauthClient>)>,
    /// The places of the destinations that have no URL for development.
    pub left_out: Vec<String>,
    /// The grants of `call`, each with its place in the file.
    calls: Vec<(String, RoleGrant)>,
}

/// Whether a grant on a machine opens one of its functions, unless that is reserved.
pub fn allows_call(grant: &RoleGrant, kind: FunctionKind, function: &str) -> bool {
    let right = if kind == FunctionKind::Command { Right::Command } else { Right::Query };
    grant.function().map_or(grant.right == right as i32, |own| own == "*" || own == function)
}

impl AccessSpec {
    pub(super) fn read(
        root: &FileItem,
        machines: &[&str],
        suffix: Option<&str>,
    ) -> Result<AccessSpec, Usage> {
        for (name, item) in [root.table("issuers")?, root.table("destinations")?].concat() {
            if environment::of(name).is_some() {
                return Err(item.error("leave out `@` and the environment: `deploy --env` adds them"));
            }
        }
        let mut spec = AccessSpec::default();
        for (name, item) in root.table("roles")? {
            spec.read_role(name, &item, machines)?;
            let mut grants = spec.roles.last().into_iter().flat_map(|role| &role.grants);
            if let Some(suffix) = suffix
                && let Some(grant) =
                    grants.find(|it| it.machine.is_empty() && it.right != Right::Upload as i32)
            {
                return Err(item.error(format_args!(
                    "`{grant}` would reach beyond the environment: set other `grants` in \
                     `[env.{suffix}.roles.{name}]`"
                )));
            }
        }
        for (name, item) in root.table("issuers")? {
            spec.issuers.push(issuer(name, &item, &spec.roles)?);
        }
        for (name, item) in root.table("destinations")? {
            let destination = read_destination(name, &item, machines)?;
            if let Some(rules) = read_rules(&item)? {
                spec.rules.insert(name.into(), (rules, item.get("secret").is_some()));
            }
            if destination.is_some() && root.file.purpose != FileUse::MachinesOnly {
                spec.secrets.insert(name.into(), (read_masking(&item)?, item.optional("oauth", read_oauth)?));
            }
            match destination {
                Some(request) => spec.destinations.push((item.place(), request)),
                None => spec.left_out.push(item.place()),
            }
        }
        spec.add_suffix(suffix);
        Ok(spec)
    }

    /// Moves all names and patterns into an environment.
    fn add_suffix(&mut self, suffix: Option<&str>) {
        let mut names = Vec::from_iter(self.calls.iter_mut().map(|(_, grant)| &mut grant.machine));
        names.extend(self.anonymous.as_mut().map(|anonymous| &mut anonymous.role));
        for RoleRecord { name, grants } in &mut self.roles {
            names.extend(grants.iter_mut().map(|grant| &mut grant.machine).chain([name]));
        }
        for Issuer { name, roles, rules, .. } in &mut self.issuers {
            names.extend(rules.iter_mut().flat_map(|rules| &mut rules.roles).map(|it| &mut it.role));
            names.extend(roles.iter_mut().chain([name]));
        }
        for (_, SetDestinationRequest { name, machines, .. }) in &mut self.destinations {
            names.extend(machines.iter_mut().chain([name]));
        }
        for name in names.into_iter().filter(|name| !name.is_empty()) {
            *name = environment::join(name, suffix).into_owned();
        }
    }

    /// The rules of a destination that allows requests.
    pub fn rules_of(&self, destination: &str) -> Option<RequestRules> {
        self.rules.get(environment::local(destination)).map(|(rules, _)| rules.clone())
    }

    pub fn options_of(&self, destination: &str) -> DestinationOptions {
        let (masking, oauth) = self.secrets.get(environment::local(destination)).cloned().unwrap_or_default();
        DestinationOptions { rules: self.rules_of(destination), masking: Some(masking), oauth }
    }

    /// Checks a webhook or request as a node would, as far as the file describes its destination.
    pub fn check_request(&self, entry: &Entry) -> Result<(), String> {
        let found = self.destinations.iter().find(|(_, it)| environment::local(&it.name) == entry.target);
        let Some((_, destination)) = found else {
            return entry.request.as_ref().map_or(Ok(()), |request| request.check());
        };
        let ruled = self.rules.get(&entry.target);
        let bounds = DestinationBounds {
            rules: ruled.map(|(rules, _)| rules),
            is_signed: ruled.is_some_and(|(_, is_signed)| *is_signed),
            url: &destination.url,
            headers: destination.headers.iter().map(|it| (it.name.as_str(), it.value.as_str())).collect(),
        };
        bounds.check(entry.request.as_deref())
    }

    pub fn is_empty(&self) -> bool {
        self.roles.is_empty() && self.destinations.is_empty()
    }

    /// The grants of its issuers' roles and of its anonymous role.
    pub fn public_grants(&self) -> impl Iterator<Item = &RoleGrant> {
        let names =
            self.issuers.iter().flat_map(Issuer::all_roles).chain(self.anonymous.iter().map(|it| &it.role));
        names
            .filter_map(|name| self.roles.iter().find(|role| role.name == *name))
            .flat_map(|role| &role.grants)
    }

    /// Checks that the functions of all grants exist. Each machine comes with its interface.
    pub fn check_functions(&self, machines: &[(&str, Option<&Interface>)]) -> Result<(), Usage> {
        for (place, grant) in &self.calls {
            let interfaces = machines.iter().filter(|(name, _)| grant.is_on(name)).filter_map(|(_, it)| *it);
            let names =
                Vec::from_iter(interfaces.flat_map(|it| it.functions()).map(|(_, it)| it.name.as_str()));
            let function = grant.function().unwrap_or_default();
            if names.is_empty() || (function != "*" && !names.contains(&function)) {
                return Err(Usage(format!("{place}: {}", unknown("function", function, &names))));
            }
        }
        Ok(())
    }

    fn read_role(&mut self, name: &str, item: &FileItem, machines: &[&str]) -> Result<(), Usage> {
        item.allow_keys(&["grants", "anonymous", "limits"])?;
        access::check_name("role", name).map_err(|why| item.error(why))?;
        if name == access::ROOT {
            return Err(item.error("this role is built in: choose another name"));
        }
        let mut role = RoleRecord { name: name.into(), grants: Vec::new() };
        for grant in item.list("grants", |grant| self.read_grants(grant, machines))?.concat() {
            if !role.grants.contains(&grant) {
                role.grants.push(grant);
            }
        }
        role.check().map_err(|why| item.error(why))?;
        if item.optional("anonymous", FileItem::flag)? == Some(true) {
            if let Some(grant) = role.grants.iter().find(|grant| grant.function().is_none()) {
                return Err(item.error(format_args!("an anonymous role can only grant `call`, not {grant}")));
            }
            let anonymous = AnonymousAccess { role: name.into(), limits: limits(item, true)? };
            if let Some(other) = self.anonymous.replace(anonymous) {
                return Err(
                    item.error(format_args!("only one role can be anonymous, and {:?} is", other.role))
                );
            }
        } else if let Some(limits) = item.get("limits") {
            return Err(limits.error("only issuers and the anonymous role have limits"));
        }
        self.roles.push(role);
        Ok(())
    }

    /// Reads one entry of `grants`. The right `call` gives a grant for each function.
    fn read_grants(&mut self, item: &FileItem, machines: &[&str]) -> Result<Vec<RoleGrant>, Usage> {
        item.allow_keys(&["right", "machine", "functions", "prefix"])?;
        let names = Vec::from_iter(Right::ALL.iter().map(|right| right.name()).chain(["call"]));
        let right = Right::ALL.get(item.require("right")?.choice("right", &names)?).copied();
        let machine = item.optional("machine", |it| machine_pattern(it, machines))?.unwrap_or_default();
        let has_keys = right.is_some_and(Right::is_of_keys);
        for (key, applies, rights) in
            [("functions", right.is_none(), "`call`"), ("prefix", has_keys, "`read` and `write`")]
        {
            if let Some(surplus) = item.get(key).filter(|_| !applies) {
                return Err(surplus.error(format_args!("this is only for {rights}")));
            }
        }
        let Some(right) = right else {
            item.require("machine")?;
            item.require("functions")?;
            return item.list("functions", |function| {
                let grant = RoleGrant::call(&machine, &function.text()?);
                self.calls.push((function.place(), grant.clone()));
                Ok(grant)
            });
        };
        let prefix = item.optional("prefix", FileItem::text)?.unwrap_or_default();
        let (key, range_end) = if has_keys { span(prefix.into_bytes(), true) } else { Default::default() };
        let grant = RoleGrant { right: right.into(), machine, key, range_end };
        grant.check().map_err(|why| item.error(why))?;
        Ok(vec![grant])
    }
}

/// Reads the name of a machine of the application, or the beginning of some followed by `*`.
fn machine_pattern(item: &FileItem, machines: &[&str]) -> Result<String, Usage> {
    let pattern = RoleGrant { machine: item.text()?, ..RoleGrant::default() };
    match machines.iter().any(|machine| pattern.is_on(machine)) {
        true => Ok(pattern.machine),
        false => Err(item.error(unknown("machine", &pattern.machine, machines))),
    }
}

fn limits(owner: &FileItem, is_anonymous: bool) -> Result<Option<StrangerLimits>, Usage> {
    let mut limits = StrangerLimits::default();
    let names = Vec::from_iter(limits.in_force(is_anonymous).into_iter().map(|(name, _)| name));
    owner.optional("limits", |table| table.allow_keys(&names))?;
    for (name, item) in owner.table("limits")? {
        item.parsed(|text| {
            limits.set(name, users::limits::assignment(&format!("{name}={text}"))?.1, is_anonymous)
        })?;
    }
    Ok(Some(limits))
}

fn issuer(name: &str, item: &FileItem, roles: &[RoleRecord]) -> Result<Issuer, Usage> {
    item.allow_keys(&[
        "url",
        "audience",
        "roles",
        "claims",
        "require",
        "user_claim",
        "keys",
        "keys_url",
        "ca",
        "limits",
    ])?;
    let names = Vec::from_iter(roles.iter().map(|role| role.name.as_str()));
    let (claims, limits) = (item.list("claims", FileItem::text)?, limits(item, false)?);
    let mut issuer = Issuer { name: name.into(), claims, limits, ..Issuer::default() };
    item.list("roles", |entry| {
        entry.parsed(|text| {
            let (name, condition) = Issuer::split_role(text);
            let role =
                roles.iter().find(|it| it.name == name).ok_or_else(|| unknown("role", name, &names))?;
            if let Some(grant) = role.grants.iter().find(|grant| !grant.suits_end_users()) {
                return Err(format!("end users cannot have {grant}: move it to another role"));
            }
            condition.map(oidc::ClaimCondition::parse).transpose()?;
            issuer.add_role(name, condition);
            Ok(())
        })
    })?;
    if !issuer.has_roles() {
        return Err(item.error("its users could do nothing: list their `roles`"));
    }
    let (url, _) = (item.require("url")?, item.require("audience")?);
    if item.file.purpose == FileUse::Deployment {
        issuer.url = url.text()?;
        issuer.set_audiences(item.list("audience", FileItem::text)?);
        let rules = issuer.rules_mut();
        rules.requirements = item.list("require", |entry| {
            entry.parsed(|text| oidc::ClaimCondition::parse(text).map(|_| text.to_owned()))
        })?;
        rules.user_claim = item.optional("user_claim", FileItem::text)?.unwrap_or_default();
        rules.keys_url = item.optional("keys_url", FileItem::text)?.unwrap_or_default();
        issuer.authorities = item.optional("ca", FileItem::text)?.unwrap_or_default();
        let keys = item.optional("keys", |keys| keys.parsed(oidc::parse_key_set))?;
        (issuer.has_fixed_keys, issuer.keys) = (keys.is_some(), keys.unwrap_or_default());
        oidc::check_issuer(&issuer).map_err(|why| item.error(why))?;
    } else if item.file.is_simulated() {
        // A simulation does not depend on the environment.
        let requirements =
            item.list("require", |entry| match entry.get("env").is_some() && entry.get("dev").is_none() {
                true => Ok(None),
                false => {
                    entry.parsed(|text| oidc::ClaimCondition::parse(text).map(|_| Some(text.to_owned())))
                }
            })?;
        issuer.rules_mut().requirements = requirements.into_iter().flatten().collect();
    }
    let warnings = oidc::check_deciding_claims(&issuer).map_err(|why| item.error(why))?;
    if item.file.purpose == FileUse::Deployment {
        warnings.iter().for_each(|warning| output::notice(format_args!("warning: {warning}")));
    }
    Ok(issuer)
}

/// Whether a URL has a `dev` value, or is a loopback address in the file itself.
fn suits_development(url: &FileItem) -> Result<bool, Usage> {
    if url.get("env").is_some() || url.get("file").is_some() {
        url.allow_keys(&["env", "file", "dev"])?;
        return Ok(url.get("dev").is_some());
    }
    Ok(url.text()?.parse::<Uri>().is_ok_and(|uri| uri.host().is_some_and(client_urls::is_loopback)))
}

/// `None` if a node for development must not post to it.
fn read_destination(
    name: &str,
    item: &FileItem,
    machines: &[&str],
) -> Result<Option<SetDestinationRequest>, Usage> {
    item.allow_keys(&[
        "url",
        "secret",
        "machines",
        "headers",
        "timeout",
        "allow",
        "allow_headers",
        "response_bytes",
        "retry",
        "idempotency_keys",
        "encoded_slashes",
        "mask",
        "oauth",
    ])?;
    let (url, _) = (item.require("url")?, item.require("machines")?);
    let machines = item.list("machines", |machine| machine_pattern(machine, machines))?;
    let token_url = item.get("oauth").and_then(|oauth| oauth.get("token_url"));
    for url in [&url].into_iter().chain(&token_url).filter(|_| item.file.purpose == FileUse::Development) {
        if !suits_development(url)? {
            return Ok(None);
        }
    }
    let mut request =
        SetDestinationRequest { name: name.into(), machines, ..SetDestinationRequest::default() };
    if item.file.purpose != FileUse::MachinesOnly {
        request.url = url.text()?;
        if let Some(secret) = item.get("secret") {
            request.secret = destination::decode_secret(&secret.secret()?, &secret.place())?;
        }
        for (name, value) in item.table("headers")? {
            request.headers.push(DestinationHeader { name: name.into(), value: value.text()? });
        }
        let timeout = item.optional("timeout", |timeout| timeout.parsed(duration::timeout))?;
        request.timeout_ms = timeout.unwrap_or_default().as_millis() as u64;
    }
    Ok(Some(request))
}

fn read_masking(item: &FileItem) -> Result<Masking, Usage> {
    if item.get("mask").is_some() {
        return Ok(Masking::stated(item.list("mask", FileItem::text)?));
    }
    let headers = item.table("headers")?.into_iter();
    let mut masking = Masking::implied(headers.filter(|(_, value)| value.is_table()).map(|(name, _)| name));
    // `read_destination` has reported a URL that cannot be read.
    let hidden = item.get("url").filter(FileItem::is_table).and_then(|url| url.secret().ok());
    if let Some(url) = hidden.and_then(|text| url::Url::parse(&text).ok()) {
        masking.parts.extend(url.query_pairs().map(|(name, _)| format!("?{name}")));
        masking.parts.extend((url.path() != "/").then(|| Masking::PATH.into()));
    }
    Ok(masking)
}

fn read_oauth(item: &FileItem) -> Result<OauthClient, Usage> {
    item.allow_keys(&["token_url", "client_id", "client_secret", "scope", "parameters", "secret_in_body"])?;
    let given = item.table("parameters")?.into_iter().chain(item.get("scope").map(|scope| ("scope", scope)));
    let parameters = given.map(|(name, value)| Ok(format!("{name}={}", value.text()?)));
    Ok(OauthClient {
        token_url: item.require("token_url")?.text()?,
        client_id: item.require("client_id")?.text()?,
        client_secret: item.require("client_secret")?.secret()?,
        parameters: parameters.collect::<Result<_, Usage>>()?,
        secret_in_body: item.optional("secret_in_body", FileItem::flag)?.unwrap_or(false),
    })
}

/// `None` if the destination allows no requests.
fn read_rules(item: &FileItem) -> Result<Option<RequestRules>, Usage> {
    let response_bytes = item.optional("response_bytes", |it| it.parsed(destination::response_bytes))?;
    let rules = RequestRules {
        allow: item.list("allow", FileItem::text)?,
        allow_headers: item.list("allow_headers", FileItem::text)?,
        response_bytes: response_bytes.unwrap_or(0),
        retry: item.list("retry", FileItem::status)?,
        idempotency_keys: item.optional("idempotency_keys", FileItem::flag)?,
        encoded_slashes: item.optional("encoded_slashes", FileItem::flag)?.unwrap_or(false),
    };
    if let Some(retry) = item.get("retry").filter(|_| rules.retry.is_empty()) {
        return Err(retry.error("list at least one status, such as 429, or leave `retry` out"));
    }
    if rules == RequestRules::default() && item.get("allow").is_none() {
        return Ok(None);
    }
    rules.check().map_err(|why| item.error(why))?;
    Ok(Some(rules))
}
