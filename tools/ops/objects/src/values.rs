//! Secrets and configs: values for containers that do not belong in an image.

pub mod operators;
mod provenance;
pub mod source;
pub mod staged;
pub mod succession;
pub mod versions;

use std::fmt;

use anyhow::{Context as _, Result, bail, ensure};
use gossip::Record;
use records::registry::{LOGIN, login_prefix};
use records::sealed::{Bind, Circle, Rule, SealedValue, SealingSecret, WrappedKeys};
use records::{ConfigObject, Internal, Key, Keyring};
use sched::Spec;
use sched::spec::bounds::is_value_name;
use sched::spec::{Allow, ValueMount};
use serde::Serialize;
use zeroize::Zeroizing;

pub use self::provenance::{Provenance, planned, set_ms};
use self::source::is_ended_line;
use ops_context::context::{Context, split_namespace};
use ops_context::cosign;

/// A secret or config as listed, without its value.
#[derive(Clone, Debug, Serialize)]
pub struct View {
    pub name: String,
    pub bytes: usize,
    pub since_ms: u64,
    pub by: String,
    /// The nodes that can read a secret; `None` for a config, which all can read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub readers: Option<Vec<String>>,
}

/// The two kinds of value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Encrypted for the nodes that may read it.
    Secret,
    /// Readable by every node.
    Config,
}

impl Kind {
    fn key<'a>(self, namespace: &'a str, name: &'a str) -> Key<'a> {
        match self {
            Self::Secret => Key::Sealed(namespace, name),
            Self::Config => Key::Config(namespace, name),
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Secret => "secret",
            Self::Config => "config",
        })
    }
}

/// Lists the secrets, without registry logins.
pub async fn secrets(context: &Context) -> Result<Vec<View>> {
    let ring = context.trust().await?;
    let records = context.records("x/").await?;
    let secrets = records.iter().filter(|record| login(&record.key).is_none());
    let listed = |record| Some(View { readers: Some(readers(record, &ring)), ..view(record)? });
    Ok(secrets.filter_map(listed).collect())
}

/// Lists the configs, without their [`versions`] and the private [`Internal`] ones.
pub async fn configs(context: &Context) -> Result<Vec<View>> {
    let records = context.records("c/").await?;
    let is_internal = |name: &str| {
        let (_, name) = split_namespace(name);
        versions::is_version(name) || private_content(name).is_some()
    };
    Ok(records.iter().filter_map(view).filter(|view| !is_internal(&view.name)).collect())
}

fn private_content(config: &str) -> Option<&'static str> {
    Internal::of_name(config)?.private_content()
}

/// Encrypts a secret for the nodes that `to` selects (see [`circle`]), and returns their names.
pub async fn set_secret(
    context: &Context,
    name: &str,
    value: &[u8],
    to: &[String],
) -> Result<Vec<String>> {
    let (namespace, object) = split_namespace(name);
    let key = named(Key::Sealed(namespace, object), object)?;
    let nodes = seal_as(context, &key, value, circle(to), Provenance::now(true)).await?;
    if is_ended_line(value) {
        context.note(format!(
            "the secret {name} ends with a newline, which is kept, also in environment variables: to omit it, use `printf %s` or --from-command"
        ));
    }
    report_restarts(context, namespace, Kind::Secret, object).await?;
    Ok(nodes)
}

/// Stores a config. Those that the flock itself reads are validated first.
pub async fn set_config(context: &Context, name: &str, value: &[u8]) -> Result<()> {
    let (namespace, object) = split_namespace(name);
    let key = named(Key::Config(namespace, object), object)?;
    if let Some(content) = private_content(object) {
        bail!("{name}: this name is reserved for {content}; choose another");
    }
    if object == cosign::POLICY {
        cosign::keys(value)?;
    }
    if object == Allow::DEFAULTS {
        check_rules(name, value)?;
    }
    let last = context.record(&key).await?;
    let body = ConfigObject { bytes: value.to_vec() }.to_body();
    context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await?;
    report_restarts(context, namespace, Kind::Config, object).await
}

/// Whether the flock has this value.
pub async fn exists(context: &Context, kind: Kind, name: &str) -> Result<bool> {
    let (namespace, name) = split_namespace(name);
    let record = context.record(&kind.key(namespace, name).to_string()).await?;
    Ok(record.is_some_and(|record| record.body.is_some()))
}

/// The words of [`circle`] that select a secret's present readers.
pub async fn chosen_nodes(context: &Context, name: &str) -> Result<Vec<String>> {
    let (namespace, name) = split_namespace(name);
    let last = context.record(&Key::Sealed(namespace, name).to_string()).await?;
    let word = |rule: Rule| match rule {
        Rule::Node(node) => Some(node),
        Rule::Labels(labels) => {
            labels.into_iter().next().map(|(key, value)| format!("{key}={value}"))
        }
    };
    Ok(staged::circle_of(last.as_ref()).0.into_iter().filter_map(word).collect())
}

/// Returns the bytes of a config, or of a decrypted secret.
pub async fn get(context: &Context, kind: Kind, name: &str) -> Result<Zeroizing<Vec<u8>>> {
    let (namespace, name) = split_namespace(name);
    let record = existing(context, kind, namespace, name).await?;
    if kind == Kind::Secret {
        return open(context, &record, &context.records(&format!("{}/", record.key)).await?);
    }
    let object = ConfigObject::from_body(record.body.as_deref().unwrap_or_default())?;
    Ok(Zeroizing::new(object.bytes))
}

/// Validates a namespace's network policy, because an invalid one would block all traffic.
fn check_rules(name: &str, value: &[u8]) -> Result<()> {
    let mistakes: Vec<String> = match std::str::from_utf8(value).map(Allow::parse) {
        Ok(Ok(_)) => return Ok(()),
        Ok(Err(mistakes)) => mistakes.iter().map(ToString::to_string).collect(),
        Err(_) => vec!["error: not valid UTF-8".to_owned()],
    };
    bail!(
        "the name `{}` is reserved for the network rules of a namespace (`from`, `to`). For a program's settings, choose another name, as in `quelea config set {name}-settings`\n{}\nnothing was changed",
        Allow::DEFAULTS,
        mistakes.join("\n")
    )
}

/// Returns the namespace and registry prefix of a login's key.
pub fn login(key: &str) -> Option<(String, String)> {
    match Key::parse(key)? {
        Key::Sealed(namespace, name) => Some((namespace.to_owned(), login_prefix(name)?)),
        _ => None,
    }
}

fn view(record: &Record) -> Option<View> {
    let (namespace, name) = match Key::parse(&record.key)? {
        Key::Sealed(namespace, name) if !name.contains('/') => (namespace, name),
        Key::Config(namespace, name) => (namespace, name),
        _ => return None,
    };
    let bytes = record.body.as_deref()?.len();
    let name = if namespace == "default" { name.into() } else { format!("{namespace}/{name}") };
    let (since_ms, by) = (record.at_ms, record.writer.to_string());
    Some(View { name, bytes, since_ms, by, readers: None })
}

/// Returns the nodes that a secret's signed reader list admits.
pub fn readers(record: &Record, ring: &Keyring) -> Vec<String> {
    let sealed = record.body.as_deref().and_then(|body| SealedValue::decode(body).ok());
    let circle = sealed.map(|sealed| sealed.circle()).unwrap_or_default();
    let nodes = ring.nodes().into_iter().filter(|(name, key)| circle.admits(name, &key.labels));
    nodes.map(|(name, _)| name.to_string()).collect()
}

/// The secrets that a node or a key could read, which must be rotated if it is lost.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
pub struct Readable {
    pub secrets: Vec<String>,
    /// Registry prefixes.
    pub logins: Vec<String>,
}

impl Readable {
    fn of(records: &[Record]) -> Self {
        let mut readable = Self::default();
        for record in records {
            let Some(view) = view(record) else { continue };
            match login(&record.key) {
                Some((_, prefix)) => readable.logins.push(prefix),
                None => readable.secrets.push(view.name),
            }
        }
        readable
    }
}

/// Returns the secrets and logins that a node can decrypt.
pub async fn readable_by(context: &Context, node: &str) -> Result<Readable> {
    let ring = context.trust().await?;
    let mut secrets = context.all_records("x/").await?;
    secrets.retain(|record| readers(record, &ring).iter().any(|reader| reader == node));
    Ok(Readable::of(&secrets))
}

/// Warns about the secrets of a lost machine.
pub fn warn_of(context: &Context, node: &str, Readable { secrets, logins }: &Readable) {
    if !secrets.is_empty() {
        context.note(format!(
            "{node} could read these secrets: {}. If someone else has its disk, rotate them at their source, then run `quelea secret set`.",
            secrets.join(", ")
        ));
    }
    if !logins.is_empty() {
        context.note(format!(
            "{node} could read the logins for {}. If someone else has its disk, change those passwords, then run `quelea image registry login`.",
            logins.join(", ")
        ));
    }
}

/// Validates a namespace name.
fn check_namespace(namespace: &str) -> Result<()> {
    ensure!(
        identity::name_is_valid(namespace),
        "{namespace:?} is not a valid namespace: use at most 63 of a-z, 0-9 and -"
    );
    Ok(())
}

fn named(key: Key<'_>, name: &str) -> Result<String> {
    ensure!(
        is_value_name(name),
        "{name:?} is not a valid name: use at most 63 letters, digits, `-`, `_` and `.`, optionally prefixed with NAMESPACE/"
    );
    if let Key::Sealed(namespace, _) | Key::Config(namespace, _) = key {
        check_namespace(namespace)?;
    }
    ensure!(
        !name.starts_with(LOGIN) || matches!(key, Key::Config(..)),
        "{name:?}: names that begin with `{LOGIN}` are reserved for registry logins; see `quelea image registry login --help`"
    );
    Ok(key.to_string())
}

/// Converts node names and `KEY=VALUE` labels into a reader list; none means all nodes.
pub fn circle(nodes: &[String]) -> Circle {
    match nodes {
        [] => Circle(vec![Rule::Labels(Default::default())]),
        nodes => {
            let rule = |who: &String| match who.split_once('=') {
                Some((key, value)) => Rule::Labels([(key.to_owned(), value.to_owned())].into()),
                None => Rule::Node(who.clone()),
            };
            Circle(nodes.iter().map(rule).collect())
        }
    }
}

/// Seals a value for its readers and submits it. Returns the nodes that can read it.
pub async fn seal_for(
    context: &Context,
    key: &str,
    value: &[u8],
    circle: Circle,
) -> Result<Vec<String>> {
    seal_as(context, key, value, circle, Provenance::default()).await
}

async fn seal_as(
    context: &Context,
    key: &str,
    value: &[u8],
    circle: Circle,
    from: Provenance,
) -> Result<Vec<String>> {
    if let Some(Key::Sealed(namespace, _)) = Key::parse(key) {
        check_namespace(namespace)?;
    }
    let ring = context.trust().await?;
    let last = context.record(key).await?;
    let record = sealed(context, &ring, key, last.as_ref(), value, circle, from).await?;
    let nodes = readers(&record, &ring);
    context.submit(&record).await?;
    Ok(nodes)
}

/// Seals the next version of a secret for its current readers. Overflow pages of wrapped keys are
/// submitted first.
async fn sealed(
    context: &Context,
    ring: &Keyring,
    key: &str,
    last: Option<&Record>,
    value: &[u8],
    circle: Circle,
    from: Provenance,
) -> Result<Record> {
    let operator = context.operator()?;
    let generation = operator.next_rev(last);
    let mut pages = staged::sealed(ring, (key, generation), value, circle, from)?;
    let body = pages.pop().map(|(_, body)| body);
    for (key, page) in pages {
        let last = context.record(&key).await?;
        context.submit(&operator.record(&key, last.as_ref(), Some(page))).await?;
    }
    Ok(operator.record_at(generation, key, last, body))
}

/// Decrypts a secret with the operator's key. `pages` are its overflow pages of wrapped keys.
pub fn open(context: &Context, record: &Record, pages: &[Record]) -> Result<Zeroizing<Vec<u8>>> {
    let Some(Key::Sealed(namespace, name)) = Key::parse(&record.key) else {
        bail!("{} is not a secret", record.key)
    };
    let me: SealingSecret = context.operator()?.sealing_secret()?;
    let pages = pages.iter().filter_map(|page| WrappedKeys::decode(page.body.as_deref()?).ok());
    let sealed = SealedValue::decode(record.body.as_deref().unwrap_or_default())?;
    let bind = Bind { namespace, name, generation: record.rev };
    let opened = sealed.open(&pages.collect::<Vec<_>>(), &me, &bind)?;
    Ok(Zeroizing::new(opened.as_bytes().to_vec()))
}

/// Seals a secret again for its current readers: after a restore, or under another operator's key.
pub async fn reseal(context: &Context, last: &Record) -> Result<Record> {
    let ring = context.trust().await?;
    let pages = context.records(&format!("{}/", last.key)).await?;
    let value = open(context, last, &pages)?;
    let circle = SealedValue::decode(last.body.as_deref().unwrap_or_default())?.circle();
    sealed(context, &ring, &last.key, Some(last), &value, circle, Provenance::of(last)).await
}

async fn existing(context: &Context, kind: Kind, namespace: &str, name: &str) -> Result<Record> {
    let record = context.record(&kind.key(namespace, name).to_string()).await?;
    let record = record.filter(|record| record.body.is_some());
    record.with_context(|| {
        format!("no {kind} {namespace}/{name} in this flock; see `quelea {kind} ls`")
    })
}

/// Deletes a value and its pages of wrapped keys.
pub async fn delete(context: &Context, last: &Record) -> Result<()> {
    let operator = context.operator()?;
    context.submit(&operator.record(&last.key, Some(last), None)).await?;
    let pages = context.records(&format!("{}/", last.key)).await?;
    for page in pages.iter().filter(|page| page.body.is_some()) {
        context.submit(&operator.record(&page.key, Some(page), None)).await?;
    }
    Ok(())
}

/// Deletes a secret or config that no app uses.
pub async fn remove(context: &Context, kind: Kind, name: &str) -> Result<()> {
    let (namespace, object) = split_namespace(name);
    let last = existing(context, kind, namespace, object).await?;
    if let Some(content) = private_content(object).filter(|_| kind == Kind::Config) {
        bail!("{name} belongs to {content}, and cannot be deleted with `quelea config rm`");
    }
    let users =
        users(context, namespace, kind, |given| versions::belongs_to(&given.name, object)).await?;
    ensure!(
        users.is_empty(),
        "{name} is used by {}, whose new pods could not start without it; change or delete these apps first",
        users.join(", ")
    );
    delete(context, &last).await?;
    if kind == Kind::Config { versions::prune(context, namespace).await } else { Ok(()) }
}

/// Lists the apps that keep the old value until their containers restart.
async fn report_restarts(context: &Context, namespace: &str, kind: Kind, name: &str) -> Result<()> {
    let at_start =
        |given: &ValueMount| versions::belongs_to(&given.name, name) && given.is_read_at_start();
    for app in users(context, namespace, kind, at_start).await? {
        context.note(format!(
            "{app} reads this {kind} from an environment variable or a custom path, so its containers get the new value only when they restart. `quelea restart {app}` does that now"
        ));
    }
    Ok(())
}

/// Returns the apps whose newest spec mounts a matching secret or config.
async fn users(
    context: &Context,
    namespace: &str,
    kind: Kind,
    is_match: impl Fn(&ValueMount) -> bool,
) -> Result<Vec<String>> {
    let mut users = Vec::new();
    for record in context.records(&format!("s/{namespace}/")).await? {
        let Some(body) = record.body.as_deref() else { continue };
        let Ok(submission) = records::Submission::from_body(body) else { continue };
        let Ok(spec) = submission.spec() else { continue };
        let given = spec.containers.iter().flat_map(|c| match kind {
            Kind::Secret => &c.secrets,
            Kind::Config => &c.configs,
        });
        if given.into_iter().any(&is_match) {
            users.push(format!("{namespace}/{}", submission.app));
        }
    }
    Ok(users)
}

/// Returns the `place.require` constraints that a spec's secrets imply. A missing secret or config
/// is an error, because the pods would wait for it silently.
pub async fn requirements(context: &Context, spec: &Spec) -> Result<Vec<String>> {
    let mut conditions = Vec::new();
    let namespace = spec.namespace.as_str();
    for container in &spec.containers {
        for given in &container.configs {
            existing(context, Kind::Config, namespace, &given.name).await?;
        }
        for given in &container.secrets {
            let record = existing(context, Kind::Secret, namespace, &given.name).await?;
            let sealed = SealedValue::decode(record.body.as_deref().unwrap_or_default())?;
            let everywhere = |rule: &Rule| matches!(rule, Rule::Labels(l) if l.is_empty());
            if !sealed.circle().0.iter().any(everywhere) {
                let nodes = readers(&record, &context.trust().await?);
                conditions.push(format!("node in [{}]", nodes.join(", ")));
            }
        }
    }
    conditions.sort();
    conditions.dedup();
    Ok(conditions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_for_a_namespace_that_no_app_can_have_is_refused() {
        for namespace in ["..", "Shop", ""] {
            let error = named(Key::Sealed(namespace, "db"), "db").unwrap_err().to_string();
            assert!(error.contains("not a valid namespace"), "{namespace}: {error}");
        }
        assert_eq!(named(Key::Config("shop", "db.pw"), "db.pw").unwrap(), "c/shop/db.pw");
    }

    #[test]
    fn settings_named_network_are_refused_with_a_hint() {
        for settings in [&b"mtu = 1500\n"[..], b"mtu: 1500\n", b"[allow]\nmtu = 1\n", b"\xff"] {
            let error = format!("{:#}", check_rules("shop/network", settings).unwrap_err());
            let reserved = error.starts_with("the name `network` is reserved");
            assert!(reserved && error.contains(" set shop/network-settings`"), "{error}");
        }
        check_rules("network", b"from = []\nto = []").unwrap();
    }
}
