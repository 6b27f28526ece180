//! Reads `site.login`: the settings that a page needs to sign its users in.
//!
//! They come from the issuer of the deployed environment, so no build of the page contains them.

use serde_json::json;

use super::item::{FileItem, unknown};
use crate::access::Issuer;
use crate::cli::Usage;
use crate::machine::environment;

/// The path at which a site serves the settings.
pub const LOGIN_PATH: &str = ".well-known/statehouse/login.json";
/// The keys that replace the issuer's values. An environment does not inherit them.
pub(super) const LOGIN_OVERRIDES: [&str; 2] = ["authority", "client_id"];

/// Returns the settings as JSON, with the names of OpenID Connect libraries. `item` is the name of one of the
/// `issuers`, or a table.
pub(super) fn read(item: &FileItem, issuers: &[Issuer]) -> Result<String, Usage> {
    let name = match item.is_table() {
        true => {
            item.allow_keys(&[&["issuer"][..], &LOGIN_OVERRIDES].concat())?;
            item.require("issuer")?
        }
        false => item.clone(),
    };
    let names = Vec::from_iter(issuers.iter().map(|issuer| environment::local(&issuer.name)));
    let issuer = name.parsed(|name| {
        let found = issuers.iter().find(|issuer| environment::local(&issuer.name) == name);
        found.ok_or_else(|| format!("{}. `login = false` leaves it out", unknown("issuer", name, &names)))
    })?;
    let missing = |finding: &str, key: &str| {
        let name = environment::local(&issuer.name);
        item.error(format_args!(
            "the issuer {name} {finding}, so name the page's `{key}`: write `login = {{ issuer = {name:?}, \
             {key} = \"...\" }}`"
        ))
    };
    let authority = match item.optional("authority", FileItem::text)? {
        Some(authority) => authority,
        None if issuer.has_tenants() => return Err(missing("has a URL for each tenant", "authority")),
        None => issuer.url.clone(),
    };
    let client_id = match (item.optional("client_id", FileItem::text)?, &issuer.audiences[..]) {
        (Some(client_id), _) => client_id,
        (None, [only]) => only.clone(),
        (None, all) => return Err(missing(&format!("has {} audiences", all.len()), "client_id")),
    };
    Ok(format!(
        "{}\n",
        json!({ "authority": authority, "client_id": client_id, "audiences": issuer.audiences })
    ))
}
