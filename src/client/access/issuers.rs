//! Compares and spells issuers: the OpenID Connect providers whose users may call machines.

use super::Issuer;
use super::v1::{ConditionalRole, TokenRules};

/// The name of the issuer that stands for the login for development. No catalog has it.
pub const DEVELOPMENT_ISSUER: &str = "dev";
/// The header in which a login for development has further claims, as JSON.
pub const DEVELOPMENT_CLAIMS_HEADER: &str = "statehouse-claims-bin";
/// Stands for a token's claim `tid` in the URL of an issuer, as in the documents of Microsoft Entra.
pub const TENANT: &str = "{tenantid}";

/// The word among an issuer's audiences that admits tokens without one.
const NO_AUDIENCE: &str = "none";
/// Separates roles from their condition.
const IF: &str = " if ";
const SUBJECT: &str = "sub";

static NO_RULES: TokenRules = TokenRules {
    keys_url: String::new(),
    admits_no_audience: false,
    user_claim: String::new(),
    requirements: Vec::new(),
    roles: Vec::new(),
};

/// Google's tokens may lack the scheme in `iss`.
const GOOGLE: (&str, &str) = ("accounts.google.com", "https://accounts.google.com");

fn canonical(url: &str) -> &str {
    if url == GOOGLE.0 { GOOGLE.1 } else { url.strip_suffix('/').unwrap_or(url) }
}

impl Issuer {
    /// Whether `url` names this issuer's provider.
    pub fn has_url(&self, url: &str) -> bool {
        canonical(&self.url) == canonical(url)
    }

    /// Whether the URL stands for many tenants.
    pub fn has_tenants(&self) -> bool {
        self.url.contains(TENANT)
    }

    /// The tenant that `url` names, if this issuer has tenants and `url` is one of theirs.
    pub fn tenant_in<'u>(&self, url: &'u str) -> Option<&'u str> {
        let (before, after) = canonical(&self.url).split_once(TENANT)?;
        let tenant = canonical(url).strip_prefix(before)?.strip_suffix(after)?;
        (!tenant.is_empty() && tenant.chars().all(|c| c.is_ascii_hexdigit() || c == '-')).then_some(tenant)
    }

    pub fn rules(&self) -> &TokenRules {
        self.rules.as_ref().unwrap_or(&NO_RULES)
    }

    pub fn rules_mut(&mut self) -> &mut TokenRules {
        self.rules.get_or_insert_default()
    }

    /// The claim that identifies a user.
    pub fn user_claim(&self) -> &str {
        Some(self.rules().user_claim.as_str()).filter(|claim| !claim.is_empty()).unwrap_or(SUBJECT)
    }

    /// Whether a token with one audience, or with none, could belong to both.
    pub fn shares_tokens_with(&self, other: &Issuer) -> bool {
        let is_tenant = self.tenant_in(&other.url).or(other.tenant_in(&self.url)).is_some();
        (self.has_url(&other.url) || is_tenant)
            && (self.audiences.iter().any(|audience| other.audiences.contains(audience))
                || self.rules().admits_no_audience && other.rules().admits_no_audience)
    }

    /// The fields that decide which person a user's name means. All customers of WorkOS have the same URL,
    /// and differ only in the address of their keys.
    pub fn identity(&self) -> Issuer {
        let TokenRules { keys_url, user_claim, .. } = self.rules().clone();
        let rules = Some(TokenRules { keys_url, user_claim, ..TokenRules::default() });
        Issuer { name: self.name.clone(), url: self.url.clone(), rules, ..Issuer::default() }
    }

    /// Checks that the names of users mean the same people as under the `former` issuer of this name.
    pub fn check_users_of(&self, former: &Issuer) -> Result<(), String> {
        let parts = [
            ("URL", canonical(&former.url), canonical(&self.url)),
            ("URL of the keys", &former.rules().keys_url, &self.rules().keys_url),
            ("user claim", former.user_claim(), self.user_claim()),
        ];
        let Some((part, old, new)) = parts.into_iter().find(|(_, old, new)| old != new) else {
            return Ok(());
        };
        Err(format!(
            "the issuer {name} has had the {part} {old:?}. With {new:?}, other people could become the users \
             `{name}:ID`, and get their data. Choose another name for the issuer or, if each ID still means \
             the same person, give --same-users",
            name = self.name
        ))
    }

    /// Whether the nodes fetch the keys of both in the same way.
    pub fn has_key_source_of(&self, other: &Issuer) -> bool {
        !self.has_fixed_keys
            && !other.has_fixed_keys
            && self.has_url(&other.url)
            && self.rules().keys_url == other.rules().keys_url
            && self.authorities == other.authorities
    }

    /// The part that an operator sets: with sorted lists, and without fetched keys.
    pub fn settings(&self) -> Issuer {
        let mut settings = self.clone();
        for list in [&mut settings.audiences, &mut settings.roles, &mut settings.claims] {
            list.sort();
            list.dedup();
        }
        settings.limits.get_or_insert_default();
        if !settings.has_fixed_keys {
            settings.keys.clear();
        }
        settings.drop_idle_key_scopes();
        let rules = settings.rules_mut();
        rules.requirements.sort();
        rules.requirements.dedup();
        rules.roles.sort_by(|a, b| (&a.role, &a.condition).cmp(&(&b.role, &b.condition)));
        rules.roles.dedup();
        if rules.user_claim == SUBJECT {
            rules.user_claim.clear();
        }
        // Replicas of release 0.4.0 would store the record without the field, and diverge.
        settings.rules.take_if(|rules| *rules == NO_RULES);
        settings
    }

    /// Clears the field `issuer` of the keys, unless there are tenants. Release 0.4.0 does not know it.
    pub fn drop_idle_key_scopes(&mut self) {
        if !self.has_tenants() {
            self.keys.iter_mut().for_each(|key| key.issuer.clear());
        }
    }

    /// Whether both have the same [settings](Issuer::settings).
    pub fn has_settings_of(&self, other: &Issuer) -> bool {
        self.settings() == other.settings()
    }
}

/// Roles and audiences.
impl Issuer {
    /// The roles that any of its users can have.
    pub fn all_roles(&self) -> impl Iterator<Item = &String> {
        self.roles.iter().chain(self.rules().roles.iter().map(|it| &it.role))
    }

    pub fn has_roles(&self) -> bool {
        self.all_roles().next().is_some()
    }

    /// Whether any of its users can have this role.
    pub fn gives(&self, role: &str) -> bool {
        self.all_roles().any(|own| own == role)
    }

    pub fn retain_roles(&mut self, keep: impl Fn(&str) -> bool) {
        self.roles.retain(|role| keep(role));
        if let Some(rules) = &mut self.rules {
            rules.roles.retain(|it| keep(&it.role));
        }
    }

    /// Adds the roles of another issuer, with their conditions.
    pub fn add_roles_of(&mut self, other: &Issuer) {
        self.roles.extend_from_slice(&other.roles);
        self.rules_mut().roles.extend_from_slice(&other.rules().roles);
    }

    /// Adds the roles and the listed claims of other issuers, for the login for development.
    pub fn standing_in_for<'i>(mut self, others: impl IntoIterator<Item = &'i Issuer>) -> Issuer {
        for other in others {
            self.add_roles_of(other);
            self.claims.extend_from_slice(&other.claims);
        }
        self.settings()
    }

    /// Splits `ROLE` or `ROLE if CONDITION`.
    pub fn split_role(text: &str) -> (&str, Option<&str>) {
        text.split_once(IF).map_or((text, None), |(role, condition)| (role.trim(), Some(condition.trim())))
    }

    pub fn add_role(&mut self, role: &str, condition: Option<&str>) {
        match condition.map(str::to_owned) {
            Some(condition) => self.rules_mut().roles.push(ConditionalRole { role: role.into(), condition }),
            None => self.roles.push(role.into()),
        }
    }

    /// The roles as an operator writes them.
    pub fn written_roles(&self) -> Vec<String> {
        let conditional = self.rules().roles.iter().map(|it| format!("{}{IF}{}", it.role, it.condition));
        self.roles.iter().cloned().chain(conditional).collect()
    }

    /// Sets the audiences as an operator writes them.
    pub fn set_audiences(&mut self, mut written: Vec<String>) {
        self.rules_mut().admits_no_audience = written.extract_if(.., |it| it == NO_AUDIENCE).count() > 0;
        self.audiences = written;
    }

    /// The audiences as an operator writes them.
    pub fn written_audiences(&self) -> Vec<String> {
        let none = self.rules().admits_no_audience.then(|| NO_AUDIENCE.to_owned());
        self.audiences.iter().cloned().chain(none).collect()
    }
}
