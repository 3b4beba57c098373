//! Tokens of the service. The flock stores their hashes, as configs in a namespace that the role
//! reads, so every copy of the service knows them.
//!
//! Others can write configs there too. So a token counts only while the key that has signed it has
//! all rights of its role. That signature is inside the config, because `operator rm` signs a
//! revoked key's records again.

use anyhow::{Context as _, Result, bail, ensure};
use gossip::Record;
use identity::SignedOrder;
use imagefs::Digest;
use records::{ConfigObject, Grants, Key, KeyRecord, Keyring, Right, Verb};
use serde::{Deserialize, Serialize};

use super::problem::{Problem, unauthorized};
use super::random_secret;
use ops_context::context::Context;
use ops_context::failure::{Code, failure, missing};
use ops_objects::values;

const PREFIX: &str = records::Internal::Token.name();

/// A token is `qt_ROLE_NAME_SECRET`. Names have no underscore.
const TEXT_PREFIX: &str = "qt_";
const DOMAIN: &[u8] = b"quelea serve token 1\0";
const NAME_BYTES_MAX: usize = identity::NAME_BYTES_MAX - PREFIX.len();

/// A token as it is stored.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Token {
    pub(super) name: String,
    pub(super) role: String,
    pub(super) expires_ms: u64,
    /// The role's public key, in hex. Replacing the key ends its tokens.
    role_key: String,
    /// Of the whole text.
    digest: String,
}

/// Whether a token works.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    Valid,
    Expired,
    /// The key of its role or of its issuer is gone, or the issuer has expired or lacks a right.
    Void,
}

/// A token as it is listed.
#[derive(Clone, Debug, Serialize)]
pub struct View {
    pub name: String,
    /// Empty if its signature cannot be verified any more.
    pub role: String,
    pub state: State,
    pub expires_ms: u64,
    pub since_ms: u64,
    pub by: String,
}

impl Token {
    pub(super) fn is(&self, text: &str) -> bool {
        // Only hashes are compared, so the time tells nothing about the secret.
        self.digest == Digest::of(text.as_bytes()).to_string()
    }

    /// `None` unless the record's writer has also signed its content.
    fn decode(record: &Record, ring: &Keyring) -> Option<Self> {
        let text = ConfigObject::from_body(record.body.as_deref()?).ok()?.bytes;
        let bytes = identity::hex::decode(std::str::from_utf8(&text).ok()?)?;
        let writer = [(ring.operator(&record.writer)?.public.try_into().ok()?, String::new())];
        let signed = SignedOrder::from_bytes(&bytes).ok()?;
        serde_json::from_slice(signed.open_for(DOMAIN, &writer).ok()?.0).ok()
    }

    /// Whether it counts in this record, apart from its own expiry.
    fn is_in_force(&self, record: &Record, ring: &Keyring) -> bool {
        let keys = ring.operator(&self.role).zip(ring.operator(&record.writer));
        keys.is_some_and(|(role, issuer)| {
            identity::hex::encode(&role.public) == self.role_key
                && !role.is_admin()
                && is_home(&role, &self.name, &record.key)
                && !issuer.has_expired(setup::host::wall_ms())
                && lacking(&issuer, &role).is_none()
        })
    }
}

pub(super) fn unknown() -> Problem {
    unauthorized("the token is unknown or revoked; see `quelea serve token ls`")
}

/// The role that a token's text names; `None` for another kind of token.
pub(super) fn role_of(text: &str) -> Option<&str> {
    Some(text.strip_prefix(TEXT_PREFIX)?.split_once('_')?.0)
}

fn key(role: &KeyRecord, name: &str) -> String {
    let namespace = role.namespaces.iter().min().map_or(records::backup::NAMESPACE, String::as_str);
    Key::Config(namespace, &format!("{PREFIX}{name}")).to_string()
}

/// Whether a token may be stored under this key. Its role may have gained namespaces since.
fn is_home(role: &KeyRecord, name: &str, key: &str) -> bool {
    matches!(Key::parse(key), Some(Key::Config(namespace, config))
        if config.strip_prefix(PREFIX) == Some(name)
            && (role.namespaces.is_empty() || role.namespaces.iter().any(|it| it == namespace)))
}

/// A right of the role that the issuer does not have.
fn lacking<'a>(issuer: &KeyRecord, role: &'a KeyRecord) -> Option<Right<'a>> {
    let (own, wanted) = (Grants::of(issuer), Grants::of(role));
    let places = role.namespaces.iter().map(|it| Some(it.as_str())).chain([None]);
    let rights = |place| {
        let verbs = Verb::ALL.into_iter().map(move |verb| Right::Verb(verb, place));
        verbs.chain([Right::Read(place), Right::Logs(place)])
    };
    places.flat_map(rights).find(|right| wanted.have(*right) && !own.have(*right))
}

/// The tokens of the role whose key the context has.
pub(super) async fn of_role(context: &Context) -> Result<Vec<Token>> {
    let (ring, operator) = (context.trust().await?, context.operator()?);
    let Some(role) = ring.operator(operator.name()) else { return Ok(Vec::new()) };
    let own = |record: &Record| {
        let token = Token::decode(record, &ring).filter(|token| token.role == operator.name());
        token.filter(|token| token.is_in_force(record, &ring))
    };
    let mut all = Vec::new();
    for namespace in &role.namespaces {
        all.extend(context.records(&Key::Config(namespace, PREFIX).to_string()).await?);
    }
    if role.namespaces.is_empty() {
        all.extend(stored(context).await?.into_iter().map(|(_, record)| record));
    }
    Ok(all.iter().filter_map(own).collect())
}

/// The configs of all tokens that this operator can see, each with its token's name.
async fn stored(context: &Context) -> Result<Vec<(String, Record)>> {
    let named = |record: Record| {
        let Key::Config(_, config) = Key::parse(&record.key)? else { return None };
        let name = config.strip_prefix(PREFIX).filter(|_| !record.is_tombstone())?.to_owned();
        Some((name, record))
    };
    Ok(context.records("c/").await?.into_iter().filter_map(named).collect())
}

/// Lists the tokens by name.
pub async fn list(context: &Context) -> Result<Vec<View>> {
    let (ring, now_ms) = (context.trust().await?, setup::host::wall_ms());
    let view = |(name, record): (String, Record)| {
        let token = Token::decode(&record, &ring).unwrap_or_default();
        let state = match token.is_in_force(&record, &ring) {
            false => State::Void,
            true if token.expires_ms <= now_ms => State::Expired,
            true => State::Valid,
        };
        let Token { role, expires_ms, .. } = token;
        let (since_ms, by) = (record.at_ms, record.writer.to_string());
        View { name, role, state, expires_ms, since_ms, by }
    };
    let mut views = Vec::from_iter(stored(context).await?.into_iter().map(view));
    views.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(views)
}

/// Makes a token. Returns its text, which is stored nowhere.
pub async fn add(context: &Context, name: &str, role: &str, expires_ms: u64) -> Result<String> {
    ensure!(
        identity::name_is_valid(name) && name.len() <= NAME_BYTES_MAX,
        "{name:?} is not a valid name for a token: use at most {NAME_BYTES_MAX} of a-z, 0-9 and -"
    );
    let (ring, operator) = (context.trust().await?, context.operator()?);
    let role_key = ring.operator(role).ok_or_else(|| {
        missing(format!(
            "no operator {role} in this flock; a role is an operator whose key the service has. \
             See `quelea flock operator ls`"
        ))
    })?;
    super::connection::check_is_limited(role, &role_key)?;
    let issuer = ring.operator(operator.name()).context("the flock does not know your key")?;
    if let Some(right) = lacking(&issuer, &role_key) {
        let message = format!("the role {role} has {right}, which you lack and so cannot pass on");
        return Err(failure(Code::Forbidden, message));
    }
    if stored(context).await?.iter().any(|(other, _)| other == name) {
        bail!(
            "there is a token {name} already; choose another name, or revoke it with `quelea \
             serve token rm {name}`"
        );
    }
    let text = format!("{TEXT_PREFIX}{role}_{name}_{}", random_secret()?);
    let token = Token {
        name: name.into(),
        role: role.into(),
        expires_ms,
        role_key: identity::hex::encode(&role_key.public),
        digest: Digest::of(text.as_bytes()).to_string(),
    };
    let signed = operator.sign_for(DOMAIN, serde_json::to_vec(&token)?).to_bytes()?;
    let body = ConfigObject { bytes: identity::hex::encode(&signed).into_bytes() }.to_body();
    let key = key(&role_key, name);
    let last = context.record(&key).await?;
    context.submit(&operator.record(&key, last.as_ref(), Some(body))).await?;
    Ok(text)
}

/// Revokes a token.
pub async fn remove(context: &Context, name: &str) -> Result<()> {
    let mut own = stored(context).await?;
    own.retain(|(other, _)| other == name);
    if own.is_empty() {
        return Err(missing(format!("no token {name} in this flock; see `quelea serve token ls`")));
    }
    if own.len() > 1 {
        context.note(format!("{} tokens have that name, and all are revoked", own.len()));
    }
    for (_, record) in own {
        values::delete(context, &record).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rights(verbs: &[&str], namespaces: &[&str]) -> KeyRecord {
        let list = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        let granted =
            KeyRecord { verbs: list(verbs), namespaces: list(namespaces), ..KeyRecord::default() };
        KeyRecord::default().with_rights_of(&granted)
    }

    #[test]
    fn an_issuer_needs_every_right_of_the_role() {
        let (all, shop) = (rights(&[], &[]), rights(&["deploy"], &["shop"]));
        let reads_all = KeyRecord { reads_all: true, ..shop.clone() };
        let no_logs = KeyRecord { hides_logs: true, ..shop.clone() };
        for (issuer, role, is_allowed) in [
            (&all, &all, true),
            (&all, &reads_all, true),
            (&shop, &shop, true),
            (&shop, &no_logs, true),
            (&shop, &rights(&["read"], &["shop"]), true),
            (&shop, &rights(&["deploy", "secret"], &["shop"]), false),
            (&shop, &rights(&["deploy"], &["shop", "blog"]), false),
            (&shop, &rights(&["deploy"], &[]), false),
            (&shop, &reads_all, false),
            (&no_logs, &shop, false),
            (&rights(&["deploy"], &[]), &all, false),
        ] {
            assert_eq!(lacking(issuer, role).is_none(), is_allowed, "{issuer:?} for {role:?}");
        }
    }
}
