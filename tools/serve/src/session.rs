//! The session of a person who has signed in through the provider. The role's key signs it, so each
//! copy of the service accepts it, and none stores it.

use std::sync::{Mutex, PoisonError};

use anyhow::Result;
use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use compact::BTreeMap;
use identity::SignedOrder;
use serde::{Deserialize, Serialize};

use super::auth::Member;
use super::problem::{Problem, unauthorized};
use super::random_secret;
use super::role::Role;

pub(super) const PREFIX: &str = "qs_";
const DOMAIN: &[u8] = b"quelea serve session 1\0";
/// Beyond this number, the sign-out is forgotten whose session ends first.
const SIGN_OUTS_MAX: usize = 10_000;

#[derive(Serialize, Deserialize)]
struct Claims {
    id: String,
    person: String,
    other_roles: Vec<String>,
    expires_ms: u64,
}

pub(super) fn issue(role: &Role, member: Member) -> Result<String> {
    let Member { person, other_roles, expires_ms, .. } = member;
    let claims =
        Claims { id: format!("{:.32}", random_secret()?), person, other_roles, expires_ms };
    let signed = role.key.sign_for(DOMAIN, serde_json::to_vec(&claims)?);
    Ok(format!("{PREFIX}{}", BASE64_URL_SAFE_NO_PAD.encode(signed.to_bytes()?)))
}

/// Returns the claims and the role that has signed them.
fn open(token: &str, roles: &BTreeMap<String, Role>) -> Option<(Claims, String)> {
    let bytes = BASE64_URL_SAFE_NO_PAD.decode(token.strip_prefix(PREFIX)?).ok()?;
    let keys = Vec::from_iter(roles.iter().map(|(name, it)| (it.key.public_key(), name.clone())));
    let signed = SignedOrder::from_bytes(&bytes).ok()?;
    let (payload, role) = signed.open_for(DOMAIN, &keys).ok()?;
    Some((serde_json::from_slice(payload).ok()?, role.to_owned()))
}

/// The session may have expired.
pub(super) fn verify(
    token: &str,
    roles: &BTreeMap<String, Role>,
    sign_outs: &SignOuts,
) -> Result<Member, Problem> {
    let found = open(token, roles).filter(|(claims, _)| !sign_outs.contains(claims));
    let (Claims { person, other_roles, expires_ms, .. }, role) =
        found.ok_or_else(|| unauthorized("this session has ended; sign in again"))?;
    Ok(Member { person, role, other_roles, expires_ms, is_job: false })
}

/// The sessions that were ended at this process, each with its end and its id.
#[derive(Default)]
pub(super) struct SignOuts(Mutex<compact::BTreeSet<(u64, String)>>);

impl SignOuts {
    fn contains(&self, claims: &Claims) -> bool {
        let ended = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ended.contains(&(claims.expires_ms, claims.id.clone()))
    }

    /// Returns whether the token is a session's.
    pub(super) fn add(&self, token: &str, roles: &BTreeMap<String, Role>) -> bool {
        let Some((claims, _)) = open(token, roles) else { return false };
        let mut ended = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        ended.insert((claims.expires_ms, claims.id));
        if ended.len() > SIGN_OUTS_MAX {
            ended.pop_first();
        }
        true
    }
}
