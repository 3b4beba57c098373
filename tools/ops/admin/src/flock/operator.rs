//! Operators and their permissions.

mod admins;
mod removal;
mod takeover;

use std::path::Path;

use anyhow::{Context as _, Result, bail, ensure};
use bundle::{Bundle, PublicKey};
use gossip::Record;
use records::{Grants, Key, KeyRecord, Verb};
use serde::Serialize;

pub use self::removal::{Departure, Removal, SERVICE_SECRET, remove};
use self::takeover::take_over;
use ops_context::context::Context;
use ops_context::flocks::Hosts;
use ops_deploy::list;
use ops_objects::values;

/// An operator, as listed.
#[derive(Clone, Debug, Serialize)]
pub struct View {
    pub name: String,
    pub verbs: Vec<String>,
    pub namespaces: Vec<String>,
    /// Whether the operator may also read all other namespaces.
    pub reads_all: bool,
    pub since_ms: u64,
    /// The public key, in hex.
    pub key: String,
    /// Whether the operator manages others and invites nodes without `ca.key`.
    pub admin: bool,
    /// Absent for a key that never expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// `ca`, or the administrator who has added or last changed the operator.
    pub signed_by: String,
    /// The permissions as text.
    #[serde(skip)]
    pub may: String,
}

impl View {
    fn new(record: &Record) -> Option<Self> {
        let Some(Key::OperatorKey(name)) = Key::parse(&record.key) else { return None };
        let key = body(record).filter(|key| key.retired.is_empty())?;
        Some(Self {
            name: name.to_owned(),
            key: identity::hex::encode(&key.public),
            since_ms: record.at_ms,
            may: Grants::of(&key).words() + if key.is_admin() { "; administrator" } else { "" },
            admin: key.is_admin(),
            expires_ms: Some(key.expires_ms).filter(|at_ms| *at_ms > 0),
            signed_by: record.writer.to_string(),
            verbs: key.verbs,
            namespaces: key.namespaces,
            reads_all: key.reads_all,
        })
    }
}

/// What to set in an operator's key record. `None` leaves a part as it is, or at its default.
#[derive(Clone, Debug, Default)]
pub struct Terms {
    /// A key record with the permissions; its other fields are ignored.
    pub rights: Option<KeyRecord>,
    /// It counts only with `rights`, which must then be unlimited.
    pub is_admin: bool,
    /// In Unix milliseconds; 0 for never.
    pub expires_ms: Option<u64>,
}

/// Returns all operators.
pub async fn list(context: &Context) -> Result<Vec<View>> {
    Ok(context.records("k/o/").await?.iter().filter_map(View::new).collect())
}

fn body(record: &Record) -> Option<KeyRecord> {
    KeyRecord::decode(record.body.as_deref()?).ok()
}

/// Returns the bundle, which must be allowed to change this operator, and their current key record.
async fn lookup(context: &Context, name: &str) -> Result<(Bundle, Option<KeyRecord>)> {
    let bundle = context.issuer().await?;
    if !identity::name_is_valid(name) {
        return Err(identity::Error::Name { name: name.into() }.into());
    }
    if bundle.authority().is_err() {
        admins::check_unprotected(context, name).await?;
    }
    let record = context.record(&Key::OperatorKey(name).to_string()).await?;
    let body = record.and_then(|record| record.body);
    Ok((bundle, body.map(|body| KeyRecord::decode(&body)).transpose()?))
}

fn unknown(name: &str) -> String {
    format!("no operator {name} in this flock; see `quelea flock operator ls`")
}

/// Replaces a key record of the flock, or revokes it.
async fn certify(
    context: &Context,
    bundle: &Bundle,
    key: Key<'_>,
    new: Option<&KeyRecord>,
) -> Result<Record> {
    let held = context.record(&key.to_string()).await?;
    let record = bundle.certify_after(key, new, held.as_ref())?;
    context.submit(&record).await?;
    Ok(record)
}

/// Refuses terms that this bundle or this flock cannot give, before anything is changed.
async fn check(context: &Context, bundle: &Bundle, name: &str, terms: &Terms) -> Result<()> {
    let expires = terms.expires_ms.is_some_and(|at_ms| at_ms > 0);
    ensure!(
        !(expires || terms.is_admin) || context.operator()?.name() != name,
        "you are operator {name}, and hold ca.key: give --admin and --expires to other keys"
    );
    if terms.is_admin {
        admins::check_appointment(context, bundle, name, terms).await?;
    }
    if expires || terms.is_admin {
        let outdated = list::outdated_nodes(context, |it| it.contains_key(KeyRecord::FEATURE));
        let outdated = outdated.await?;
        ensure!(
            outdated.is_empty(),
            "these nodes are too old for {}: {}; upgrade them with `quelea node upgrade --all`",
            if terms.is_admin { "administrators" } else { "keys that expire" },
            outdated.join(", ")
        );
    }
    if let Some(KeyRecord { verbs, namespaces, .. }) = &terms.rights
        && !namespaces.is_empty()
        && verbs.iter().any(|it| it == Verb::Node.as_str())
    {
        context
            .note("the verb `node` allows nothing with --namespace; use a second key for machines");
    }
    Ok(())
}

/// Adds an operator with the permissions and the expiry of `granted`, and writes their bundle, with
/// a new private key, to `out`.
pub async fn add(context: &Context, name: &str, out: &Path, granted: &KeyRecord) -> Result<View> {
    let (rights, expires_ms) = (Some(granted.clone()), Some(granted.expires_ms));
    enrol(context, name, None, out, &Terms { rights, is_admin: false, expires_ms }).await
}

/// As [`add`]. With the operator's `public` key, the bundle in `out` holds nothing secret.
pub async fn enrol(
    context: &Context,
    name: &str,
    public: Option<PublicKey>,
    out: &Path,
    terms: &Terms,
) -> Result<View> {
    // Of concurrent commands with one name, each would replace the key of the one before it.
    let authority = context.issuer().await?.dir().join("ca.pem");
    let _lock = std::fs::File::open(authority).inspect(|file| drop(file.lock()));
    let (bundle, current) = lookup(context, name).await?;
    if current.is_some() {
        bail!(
            "the flock has an operator {name} already: replace their permissions with `quelea flock operator grant {name} --verb VERBS`, or revoke their key with `quelea flock operator rm {name}`"
        );
    }
    check(context, &bundle, name, terms).await?;
    let trust = context.trust().await?;
    let is_same = |key: &KeyRecord| public.is_some_and(|it| it.record().public == key.public);
    if let Some((other, _)) = trust.operators().iter().find(|(_, key)| is_same(key)) {
        bail!("operator {other} has this key; make another with `quelea flock operator keygen`");
    }
    let granted = terms.rights.clone().unwrap_or_default();
    let mut key = bundle.write_operator(name, &granted, public, out)?;
    key.expires_ms = terms.expires_ms.unwrap_or(0);
    let added = async {
        if terms.is_admin {
            admins::appoint(context, &bundle, name, &mut key).await?;
        }
        certify(context, &bundle, Key::OperatorKey(name), Some(&key)).await
    };
    let record = added.await.map_err(|error| {
        // Do not leave a bundle behind that the flock does not accept.
        let _ = std::fs::remove_file(out.join("flock.json"));
        error.context(format!("operator {name} was not added; try again"))
    })?;
    let hosts = Hosts::read(bundle.dir())?;
    if !hosts.nodes.is_empty() {
        // With the node addresses, the new operator needs no --node.
        hosts.write(out)?;
    }
    identity::known_nodes::remember(out, &trust)?;
    share_secrets(context, name, &key).await?;
    View::new(&record).with_context(|| unknown(name))
}

async fn share_secrets(context: &Context, name: &str, key: &KeyRecord) -> Result<()> {
    values::operators::seal_for_key(context, name, key).await.with_context(|| {
        format!(
            "operator {name} has their permissions, but cannot read older secrets yet; give the \
             same permissions again with `quelea flock operator grant {name}`"
        )
    })
}

/// Changes an operator's terms. Also returns how many of their records were signed again.
pub async fn grant(context: &Context, name: &str, terms: &Terms) -> Result<(View, usize)> {
    let (bundle, current) = lookup(context, name).await?;
    let current = current.with_context(|| unknown(name))?;
    check(context, &bundle, name, terms).await?;
    let mut new = current.clone();
    new.expires_ms = terms.expires_ms.unwrap_or(current.expires_ms);
    if let Some(rights) = &terms.rights {
        new = KeyRecord { issuer: Vec::new(), protected: Vec::new(), ..new.with_rights_of(rights) };
    }
    if terms.is_admin {
        admins::appoint(context, &bundle, name, &mut new).await?;
    }
    let grants = Grants::of(&new);
    let loses = |verb: Verb, namespace: Option<&str>| !grants.allow(verb, namespace);
    let taken = take_over(context, name, loses).await?;
    let record = match current.is_admin() && !new.is_admin() {
        true => {
            let kept = admins::signed_by(context, name).await?;
            admins::dismiss(context, &bundle, name, Some(&new), &kept).await?
        }
        false => certify(context, &bundle, Key::OperatorKey(name), Some(&new)).await?,
    };
    share_secrets(context, name, &new).await?;
    let view = View::new(&record).with_context(|| unknown(name))?;
    Ok((view, taken))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::routing::get;
    use serde_json::json;

    use super::*;
    use ops_context::context::Target;
    use ops_context::report::Silent;

    /// The node is a stand-in, which knows no records and accepts none.
    #[tokio::test]
    async fn older_nodes_rule_out_administrators_and_expiry() {
        let dir = scratch::temp_dir("old-nodes");
        Bundle::create(&dir.join("flock"), "test", "owner").unwrap();
        let offers = json!({ "nodes": { "n1": { (KeyRecord::FEATURE): 1 }, "n2": { "pods": 3 } } });
        let node = axum::Router::new()
            .route(&client::routes::offers("default"), get(async move || offers.to_string()))
            .route(&client::routes::records(), get(async || r#"{"records":[]}"#));
        let socket = tokio::net::UnixListener::bind(dir.join("api")).unwrap();
        tokio::spawn(async { axum::serve(socket, node).await });
        let context = Context::find(&Target {
            node: Some(format!("unix:{}", dir.join("api").display())),
            flock: Some(dir.join("flock")),
            detailed_exitcode: false,
            reporter: Arc::new(Silent),
            person: None,
        });
        let (context, rights) = (context.unwrap(), Some(KeyRecord::default()));
        for (terms, what) in [
            (Terms { rights, is_admin: true, expires_ms: None }, "administrators: n2;"),
            (Terms { expires_ms: Some(1), ..Terms::default() }, "keys that expire: n2;"),
        ] {
            let error = enrol(&context, "ann", None, &dir.join("ann"), &terms).await.unwrap_err();
            assert!(error.to_string().contains(what), "{error:#}");
            assert!(!dir.join("ann").exists());
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
