//! Reads a hook of an application's file, with its scheme: a name, or a description.

use bytes::Bytes;
use statehouse_internal_client::access::v1::{
    HeaderPart, Hook, HookCondition, HookResponse, KeyEncoding, ResponseOccasion, SignatureAlgorithm,
    SignatureRule, SignatureScheme, TimeFormat,
};
use statehouse_internal_server::bindings::schemes::{TOLERANCE_SECONDS, rules_of};

use super::FileUse;
use super::item::{ApplicationFile, FileItem};
use crate::cli::{Usage, destination, duration};

/// The schemes that nodes know by name, since release 0.5.0.
const BUILT_IN: [(&str, SignatureScheme); 3] = [
    ("standard", SignatureScheme::Standard),
    ("stripe", SignatureScheme::Stripe),
    ("hmac", SignatureScheme::Hmac),
];
const PRESETS: &str = include_str!("schemes.toml");
/// GitHub's header.
const SIGNATURE_HEADER_DEFAULT: &str = "x-hub-signature-256";

const ALGORITHMS: [(&str, SignatureAlgorithm); 5] = [
    ("hmac-sha256", SignatureAlgorithm::HmacSha256),
    ("hmac-sha1", SignatureAlgorithm::HmacSha1),
    ("hmac-sha512", SignatureAlgorithm::HmacSha512),
    ("ed25519", SignatureAlgorithm::Ed25519),
    ("token", SignatureAlgorithm::Token),
];
const KEY_ENCODINGS: [(&str, KeyEncoding); 3] =
    [("text", KeyEncoding::Text), ("base64", KeyEncoding::Base64), ("hex", KeyEncoding::Hex)];
const TIME_FORMATS: [(&str, TimeFormat); 3] = [
    ("seconds", TimeFormat::Seconds),
    ("milliseconds", TimeFormat::Milliseconds),
    ("rfc3339", TimeFormat::Rfc3339),
];

pub(super) fn read(item: &FileItem) -> Result<Hook, Usage> {
    item.allow_keys(&[
        "machine",
        "command",
        "scheme",
        "secret",
        "headers",
        "signature_header",
        "id",
        "challenges",
        "responses",
    ])?;
    let mut hook = read_scheme(item)?;
    hook.signature_header = match (hook.scheme(), item.get("signature_header")) {
        (SignatureScheme::Hmac, Some(name)) => header_name(&name)?,
        (SignatureScheme::Hmac, None) => SIGNATURE_HEADER_DEFAULT.into(),
        (_, Some(name)) => return Err(name.error("this is only for the scheme `hmac`")),
        (_, None) => String::new(),
    };
    hook.headers = item.list("headers", header_name)?;
    item.require("secret")?;
    hook.secrets = match (item.file.purpose, hook.scheme()) {
        (FileUse::MachinesOnly, _) => Vec::new(),
        (_, SignatureScheme::Standard) => {
            item.list("secret", |it| destination::decode_secret(&it.secret()?, &it.place()))?
        }
        // Stripe's secrets also begin with `whsec_`, but their text itself is the key.
        _ => item.list("secret", |it| it.secret().map(Bytes::from))?,
    };
    let mut id = item.list("id", FileItem::text)?;
    if id.is_empty() && hook.scheme() == SignatureScheme::Hmac {
        return Err(item.error(
            "the scheme `hmac` needs the `id` that tells events apart, as in id = \
             \"{header.X-Delivery-Id}\". Only if equal bodies are one event, write id = \"{body_sha256}\"",
        ));
    }
    if rules_of(&hook).iter().all(|rule| rule.id == id) {
        id.clear();
    }

    // The hook's own responses come before those of its scheme.
    hook.responses.splice(0..0, read_responses(item)?);
    if !id.is_empty() || !hook.responses.is_empty() {
        hook.rules = rules_of(&hook).into_owned();
        hook.signature_header.clear();
        hook.set_scheme(SignatureScheme::Described);
    }
    for rule in hook.rules.iter_mut().filter(|_| !id.is_empty()) {
        rule.id.clone_from(&id);
    }
    Ok(hook)
}

/// A hook that has only its scheme.
fn read_scheme(item: &FileItem) -> Result<Hook, Usage> {
    let described = |rules, responses| Hook {
        scheme: SignatureScheme::Described.into(),
        rules,
        responses,
        ..Hook::default()
    };
    let scheme = item.require("scheme")?;
    if scheme.is_list() || scheme.is_table() && scheme.get("env").or(scheme.get("file")).is_none() {
        return Ok(described(item.list("scheme", read_rule)?, Vec::new()));
    }
    let file = ApplicationFile::built_in(PRESETS);
    let tree = file.parse()?;
    let presets = FileItem::root(&file, &tree).entries()?;
    let names =
        Vec::from_iter(BUILT_IN.iter().map(|(name, _)| *name).chain(presets.iter().map(|(name, _)| *name)));
    let position = scheme.choice("scheme", &names)?;
    if let Some((_, scheme)) = BUILT_IN.get(position) {
        return Ok(Hook { scheme: (*scheme).into(), ..Hook::default() });
    }
    let (_, preset) = &presets[position - BUILT_IN.len()];
    Ok(described(preset.list("scheme", read_rule)?, read_responses(preset)?))
}

fn read_rule(item: &FileItem) -> Result<SignatureRule, Usage> {
    item.allow_keys(&["algorithm", "key", "signature", "time", "signed", "when", "id"])?;
    let time = item.get("time");
    let tolerance_ms =
        time.as_ref().and_then(|it| it.get("tolerance")).map(|it| it.parsed(duration::milliseconds));
    let format = time.as_ref().and_then(|it| it.get("format")).map(|it| it.one_of("format", &TIME_FORMATS));
    Ok(SignatureRule {
        algorithm: item
            .optional("algorithm", |it| it.one_of("algorithm", &ALGORITHMS))?
            .unwrap_or_default()
            .into(),
        key: item.optional("key", |it| it.one_of("encoding", &KEY_ENCODINGS))?.unwrap_or_default().into(),
        signature: Some(read_part(&item.require("signature")?, &[])?),
        time: time.map(|it| read_part(&it, &["format", "tolerance"])).transpose()?,
        time_format: format.transpose()?.unwrap_or_default().into(),
        tolerance_seconds: tolerance_ms.transpose()?.map_or(TOLERANCE_SECONDS, |ms| ms.div_ceil(1_000)),
        signed: item.optional("signed", FileItem::text)?.unwrap_or_default(),
        when: read_conditions(item)?,
        id: item.list("id", FileItem::text)?,
    })
}

/// Reads the name of a header, or a table with it.
fn read_part(item: &FileItem, further_keys: &[&str]) -> Result<HeaderPart, Usage> {
    if !item.is_table() {
        return Ok(HeaderPart { header: header_name(item)?, prefix: String::new() });
    }
    item.allow_keys(&[&["header", "prefix"], further_keys].concat())?;
    let prefix = item.optional("prefix", FileItem::text)?.unwrap_or_default();
    Ok(HeaderPart { header: header_name(&item.require("header")?)?, prefix })
}

fn header_name(item: &FileItem) -> Result<String, Usage> {
    item.text().map(|name| name.to_ascii_lowercase())
}

fn read_conditions(item: &FileItem) -> Result<Vec<HookCondition>, Usage> {
    let conditions = item.table("when")?.into_iter();
    conditions.map(|(left, right)| Ok(HookCondition { left: left.into(), right: right.text()? })).collect()
}

fn read_responses(hook: &FileItem) -> Result<Vec<HookResponse>, Usage> {
    let challenges = hook.list("challenges", |item| {
        let is_signed = item.optional("signed", FileItem::flag)?.unwrap_or(true);
        let occasion =
            if is_signed { ResponseOccasion::Challenge } else { ResponseOccasion::UnsignedChallenge };
        read_response(item, occasion, &["signed"])
    })?;
    let responses = hook.list("responses", |item| read_response(item, ResponseOccasion::Event, &[]))?;
    Ok([challenges, responses].concat())
}

fn read_response(
    item: &FileItem,
    occasion: ResponseOccasion,
    further_keys: &[&str],
) -> Result<HookResponse, Usage> {
    item.allow_keys(&[&["when", "status", "content_type", "body"], further_keys].concat())?;
    let content_type = item.optional("content_type", FileItem::text)?;
    Ok(HookResponse {
        occasion: occasion.into(),
        when: read_conditions(item)?,
        status: item.optional("status", FileItem::status)?.unwrap_or(200),
        content_type: content_type.unwrap_or_else(|| "text/plain; charset=utf-8".into()),
        body: item.optional("body", FileItem::text)?.unwrap_or_default(),
    })
}
