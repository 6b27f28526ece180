//! Compares the claims of a user's tokens, without verifying them.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::Value;

use super::Claims;

/// The claims that providers change when they renew a token. All four clients have this list.
const RENEWED_CLAIMS: &str = "\
    exp iat nbf jti nonce auth_time at_hash c_hash s_hash rt_hash acr amr updated_at \
    sid session_id session_state aio rh uti ipaddr pwd_exp xms_ftd xms_idrel xms_act_fct xms_sub_fct \
    origin_jti event_id fva rat uid oi_tkn_id authGrantId auditTrackingId";

/// The claims of a token that stay when it is renewed. A token of an unknown format has none.
#[derive(Debug)]
pub struct LastingClaims(BTreeMap<String, Value>);

impl LastingClaims {
    pub fn of(token: &str) -> LastingClaims {
        if let Some(claims) = Claims::unverified(token) {
            return LastingClaims([("sub".into(), claims.user.into())].into());
        }
        let json = token.split('.').nth(1).and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
        LastingClaims::from_json(&json.unwrap_or_default())
    }

    pub fn from_json(json: &[u8]) -> LastingClaims {
        let mut claims: BTreeMap<String, Value> = serde_json::from_slice(json).unwrap_or_default();
        claims.retain(|name, _| !RENEWED_CLAIMS.split(' ').any(|renewed| renewed == name));
        claims.values_mut().for_each(sort);
        LastingClaims(claims)
    }

    /// The same JSON for all renewals of a token.
    pub fn to_json(&self) -> String {
        serde_json::to_string(&self.0).expect("its keys are strings")
    }

    /// The name of a claim that differs, such as the subject or the active organization.
    pub fn difference<'a>(&'a self, other: &'a LastingClaims) -> Option<&'a String> {
        self.0.keys().chain(other.0.keys()).find(|name| self.0.get(*name) != other.0.get(*name))
    }
}

/// Sorts all lists, whose order providers do not keep.
fn sort(value: &mut Value) {
    match value {
        Value::Array(items) => {
            items.iter_mut().for_each(sort);
            items.sort_by_cached_key(Value::to_string);
        }
        Value::Object(members) => {
            members.values_mut().for_each(sort);
            members.sort_keys();
        }
        _ => {}
    }
}
