//! `quelea secret` and `quelea config`: values for containers that do not belong in an image.

use std::io::{self, Write as _};
use std::process::{Command, Stdio};

use abi::file::read_whole;
use anyhow::{Context as _, Result, bail, ensure};
use gossip::Record;
use records::registry::{LOGIN, login_prefix};
use records::sealed::{
    Bind, Circle, Rule, SealedValue, SealingSecret, VALUE_BYTES_MAX, WrappedKeys, seal,
};
use records::{CONFIG_BYTES_MAX, ConfigObject, Key, Keyring};
use sched::Spec;
use sched::spec::bounds::is_value_name;
use sched::spec::{Allow, ValueMount};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::cli::{Config, Format, Secret, Source};
use crate::cmd::node::print_result;
use crate::context::{Context, split_namespace};
use crate::output::{self, Column, column};
use crate::terminal;

/// A secret or config as listed, without its value.
#[derive(Clone, Debug, Serialize)]
struct View {
    name: String,
    bytes: usize,
    since_ms: u64,
    by: String,
    /// The nodes that can read a secret; `None` for a config, which all can read.
    #[serde(skip_serializing_if = "Option::is_none")]
    readers: Option<Vec<String>>,
}

const CONFIGS: &[Column<View>] = &[
    column("NAME", |v| v.name.clone()),
    column("BYTES", |v| v.bytes.to_string()),
    column("SINCE", |v| output::time(v.since_ms)),
    column("BY", |v| v.by.clone()),
];
const SECRETS: &[Column<View>] = &[
    column("NAME", |v| v.name.clone()),
    column("SINCE", |v| output::time(v.since_ms)),
    column("BY", |v| v.by.clone()),
    column("READABLE ON", |v| match v.readers.as_deref().unwrap_or_default() {
        readers if readers.len() > 5 => format!("{} nodes", readers.len()),
        readers => readers.join(" "),
    }),
];

/// `quelea secret`.
pub(crate) async fn secret(context: &Context, format: Format, action: &Secret) -> Result<()> {
    match action {
        Secret::Ls => {
            let ring = context.trust().await?;
            let mut views = Vec::new();
            for record in context.records("x/").await? {
                // Logins of registries are listed by `quelea registry ls`.
                let Some(mut view) = view(&record).filter(|_| login(&record.key).is_none()) else {
                    continue;
                };
                view.readers = Some(readers(&record, &ring));
                views.push(view);
            }
            output::list(format, &views, SECRETS, |v| v.name.clone())
        }
        Secret::Set { name, source, to } => {
            let value = read(source, VALUE_BYTES_MAX)?;
            let (namespace, object) = split_namespace(name);
            let key = named(Key::Sealed(namespace, object), object)?;
            let nodes = seal_for(context, &key, &value, circle(to)).await?;
            if is_ended_line(&value) {
                eprintln!(
                    "{name} ends with a newline, which stays part of the value, also in a variable: to omit it, use `printf %s` or --from-command"
                );
            }
            print_restart_hints(context, namespace, "secret", object).await?;
            let answer = serde_json::json!({ "name": name, "readers": nodes });
            print_result(format, name, &format!("is sealed for {}", nodes.join(", ")), &answer)
        }
        Secret::Get { name } => {
            let (namespace, name) = split_namespace(name);
            let key = Key::Sealed(namespace, name).to_string();
            let record = existing(context, "secret", &key).await?;
            let pages = context.records(&format!("{key}/")).await?;
            let opened = open(context, &record, &pages)?;
            io::stdout().write_all(&opened).context("cannot write the value")
        }
        Secret::Rm { name } => remove(context, format, "secret", name).await,
    }
}

/// `quelea config`.
pub(crate) async fn config(context: &Context, format: Format, action: &Config) -> Result<()> {
    match action {
        Config::Ls => {
            let views: Vec<View> = context.records("c/").await?.iter().filter_map(view).collect();
            output::list(format, &views, CONFIGS, |v| v.name.clone())
        }
        Config::Set { name, source } => {
            let value = read(source, CONFIG_BYTES_MAX)?;
            let (namespace, object) = split_namespace(name);
            let key = named(Key::Config(namespace, object), object)?;
            if object == crate::cmd::image::signature::POLICY {
                crate::cmd::image::signature::keys(&value)?;
            }
            if object == Allow::DEFAULTS {
                check_rules(name, &value)?;
            }
            let last = context.record(&key).await?;
            let body = ConfigObject { bytes: value.to_vec() }.to_body();
            let record = context.operator()?.record(&key, last.as_ref(), Some(body));
            context.submit(&record).await?;
            print_restart_hints(context, namespace, "config", object).await?;
            let answer = serde_json::json!({ "name": name, "bytes": value.len() });
            print_result(
                format,
                name,
                &format!("has a new version of {} bytes", value.len()),
                &answer,
            )
        }
        Config::Get { name } => {
            let (namespace, name) = split_namespace(name);
            let key = Key::Config(namespace, name).to_string();
            let record = existing(context, "config", &key).await?;
            let object = ConfigObject::from_body(record.body.as_deref().unwrap_or_default())?;
            io::stdout().write_all(&object.bytes).context("cannot write the value")
        }
        Config::Rm { name } => remove(context, format, "config", name).await,
    }
}

/// Validates a namespace's network policy, because an invalid one would block all traffic.
fn check_rules(name: &str, value: &[u8]) -> Result<()> {
    let text = std::str::from_utf8(value).map_err(|_| "error: not valid UTF-8".to_owned());
    let rules = text.and_then(|text| {
        Allow::parse(text).map_err(|mistakes| {
            let mistakes: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
            mistakes.join("\n")
        })
    });
    if let Err(mistakes) = rules {
        bail!(
            "the name `{reserved}` is reserved for the network rules of a namespace (`from`, `to`). For a program's settings, choose another name, as in `quelea config set {name}-settings`\n{mistakes}\nnothing was changed",
            reserved = Allow::DEFAULTS
        );
    }
    Ok(())
}

/// Returns the namespace and registry prefix of a login's key.
pub(crate) fn login(key: &str) -> Option<(String, String)> {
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
pub(crate) fn readers(record: &Record, ring: &Keyring) -> Vec<String> {
    let sealed = record.body.as_deref().and_then(|body| SealedValue::decode(body).ok());
    let circle = sealed.map(|sealed| sealed.circle()).unwrap_or_default();
    let nodes = ring.nodes().into_iter().filter(|(name, key)| circle.admits(name, &key.labels));
    nodes.map(|(name, _)| name.to_string()).collect()
}

/// The secrets that a node could read, which must be rotated if the machine is lost.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Readable {
    secrets: Vec<String>,
    /// Registry prefixes.
    logins: Vec<String>,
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

pub(crate) async fn readable_by(context: &Context, node: &str) -> Result<Readable> {
    let ring = context.trust().await?;
    let mut secrets = context.all_records("x/").await?;
    secrets.retain(|record| readers(record, &ring).iter().any(|reader| reader == node));
    Ok(Readable::of(&secrets))
}

/// Warns about the secrets of a lost machine.
pub(crate) fn warn_of(node: &str, Readable { secrets, logins }: &Readable) {
    if !secrets.is_empty() {
        eprintln!(
            "{node} could read these secrets: {}. If someone else has its disk, rotate them at their source, then run `quelea secret set`.",
            secrets.join(", ")
        );
    }
    if !logins.is_empty() {
        eprintln!(
            "{node} could read the logins for {}. If someone else has its disk, change those passwords, then run `quelea registry login`.",
            logins.join(", ")
        );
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
        "{name:?}: names that begin with `{LOGIN}` are reserved for registry logins; see `quelea registry login --help`"
    );
    Ok(key.to_string())
}

/// Whether the value is one line of text with a newline, as `echo` writes. Keys and certificates
/// have several lines, and a binary key may end with that byte by chance.
fn is_ended_line(value: &[u8]) -> bool {
    ended_line(value).is_some()
}

/// The text of such a line.
fn ended_line(value: &[u8]) -> Option<&str> {
    let line = std::str::from_utf8(value).ok()?.strip_suffix('\n')?;
    let line = line.strip_suffix('\r').unwrap_or(line);
    (!line.contains(|c: char| c.is_control() && c != '\t')).then_some(line)
}

/// Reads a value of at most `bytes_max` bytes. It is unchanged, except that a command's single line
/// loses its newline: password managers print one that is not part of the password.
pub(crate) fn read(source: &Source, bytes_max: usize) -> Result<Zeroizing<Vec<u8>>> {
    let whole = |what: &dyn std::fmt::Display, read: io::Result<Vec<u8>>| match read {
        Err(error) if error.kind() == io::ErrorKind::FileTooLarge => bail!(
            "{what} is larger than {bytes_max} bytes, and every node would keep it in memory: put it in an image or a volume"
        ),
        read => read.map(Zeroizing::new).with_context(|| format!("cannot read {what}")),
    };
    if let Some(path) = &source.from_file {
        let read = std::fs::File::open(path).and_then(|file| read_whole(file, bytes_max));
        return whole(&path.display(), read);
    }
    let Some(command) = &source.from_command else {
        let value = whole(&"standard input", read_whole(io::stdin(), bytes_max))?;
        if terminal::is_interactive() {
            terminal::check_typed(&value)?;
        }
        return Ok(value);
    };
    let shell = Command::new("sh").arg("-c").arg(command).stdout(Stdio::piped()).spawn();
    let mut shell = shell.with_context(|| format!("cannot run {command:?}"))?;
    // Closing the pipe ends a command that prints too much.
    let read = read_whole(shell.stdout.take().context("`sh` has no output")?, bytes_max);
    let status = shell.wait().with_context(|| format!("cannot run {command:?}"))?;
    let mut value = whole(&format!("the output of {command:?}"), read)?;
    ensure!(status.success(), "{command:?} failed: {status}; nothing was changed");
    if let Some(length) = ended_line(&value).map(str::len) {
        value.truncate(length);
    }
    Ok(value)
}

/// Converts `--to` into a reader list.
pub(crate) fn circle(nodes: &[String]) -> Circle {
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
pub(crate) async fn seal_for(
    context: &Context,
    key: &str,
    value: &[u8],
    circle: Circle,
) -> Result<Vec<String>> {
    if let Some(Key::Sealed(namespace, _)) = Key::parse(key) {
        check_namespace(namespace)?;
    }
    let ring = context.trust().await?;
    let last = context.record(key).await?;
    let record = sealed(context, &ring, key, last.as_ref(), value, circle).await?;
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
) -> Result<Record> {
    let Some(Key::Sealed(namespace, name)) = Key::parse(key) else {
        bail!("{key} is not a secret")
    };
    let operator = context.operator()?;
    let readers = circle.readers(namespace, ring)?;
    let generation = operator.next_rev(last);
    let bind = Bind { namespace, name, generation };
    let (body, pages) = seal(value, circle, &readers, &bind)?;
    for (number, page) in pages.iter().enumerate() {
        let key = format!("{key}/{}", number + 1);
        let last = context.record(&key).await?;
        context.submit(&operator.record(&key, last.as_ref(), Some(page.encode()))).await?;
    }
    Ok(operator.record_at(generation, key, last, Some(body.encode())))
}

pub(crate) fn open(
    context: &Context,
    record: &Record,
    pages: &[Record],
) -> Result<Zeroizing<Vec<u8>>> {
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
pub(crate) async fn reseal(context: &Context, last: &Record) -> Result<Record> {
    let ring = context.trust().await?;
    let pages = context.records(&format!("{}/", last.key)).await?;
    let value = open(context, last, &pages)?;
    let circle = SealedValue::decode(last.body.as_deref().unwrap_or_default())?.circle();
    sealed(context, &ring, &last.key, Some(last), &value, circle).await
}

async fn existing(context: &Context, kind: &str, key: &str) -> Result<Record> {
    let record = context.record(key).await?.filter(|record| record.body.is_some());
    let name = key.split_once('/').map_or(key, |(_, name)| name);
    record.with_context(|| format!("no {kind} {name} in this flock; see `quelea {kind} ls`"))
}

/// Deletes a value and its pages of wrapped keys.
pub(crate) async fn delete(context: &Context, last: &Record) -> Result<()> {
    let operator = context.operator()?;
    context.submit(&operator.record(&last.key, Some(last), None)).await?;
    let pages = context.records(&format!("{}/", last.key)).await?;
    for page in pages.iter().filter(|page| page.body.is_some()) {
        context.submit(&operator.record(&page.key, Some(page), None)).await?;
    }
    Ok(())
}

async fn remove(context: &Context, format: Format, kind: &str, name: &str) -> Result<()> {
    let (namespace, object) = split_namespace(name);
    let key = match kind {
        "secret" => Key::Sealed(namespace, object).to_string(),
        _ => Key::Config(namespace, object).to_string(),
    };
    let last = existing(context, kind, &key).await?;
    let users = users(context, namespace, kind, |given| given.name == object).await?;
    ensure!(
        users.is_empty(),
        "{name} is used by {}, whose new pods could not start without it; change or delete these apps first",
        users.join(", ")
    );
    delete(context, &last).await?;
    print_result(format, name, "is deleted", &serde_json::json!({ "name": name }))
}

/// Lists the apps that keep the old value until their containers restart.
async fn print_restart_hints(
    context: &Context,
    namespace: &str,
    kind: &str,
    name: &str,
) -> Result<()> {
    let at_start = |given: &ValueMount| given.name == name && given.is_read_at_start();
    for app in users(context, namespace, kind, at_start).await? {
        eprintln!(
            "{app} reads it from a variable or a custom path, so its containers get the new value only when they restart. `quelea restart {app}` does that now"
        );
    }
    Ok(())
}

/// Returns the apps whose newest spec mounts a matching secret or config.
async fn users(
    context: &Context,
    namespace: &str,
    kind: &str,
    is_match: impl Fn(&ValueMount) -> bool,
) -> Result<Vec<String>> {
    let mut users = Vec::new();
    for record in context.records(&format!("s/{namespace}/")).await? {
        let Some(body) = record.body.as_deref() else { continue };
        let Ok(submission) = records::Submission::from_body(body) else { continue };
        let Ok(spec) = submission.spec() else { continue };
        let given = spec.containers.iter().flat_map(|c| match kind {
            "secret" => &c.secrets,
            _ => &c.configs,
        });
        if given.into_iter().any(&is_match) {
            users.push(format!("{namespace}/{}", submission.app));
        }
    }
    Ok(users)
}

/// Returns the `place.require` constraints that a spec's secrets imply. A missing secret or config
/// is an error, because the pods would wait for it silently.
pub(crate) async fn requirements(context: &Context, spec: &Spec) -> Result<Vec<String>> {
    let mut conditions = Vec::new();
    let namespace = spec.namespace.as_str();
    for container in &spec.containers {
        for given in &container.configs {
            existing(context, "config", &Key::Config(namespace, &given.name).to_string()).await?;
        }
        for given in &container.secrets {
            let key = Key::Sealed(namespace, &given.name).to_string();
            let record = existing(context, "secret", &key).await?;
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
    fn a_value_that_cannot_be_read_is_named() {
        let folder = std::env::temp_dir();
        let source = Source { from_file: Some(folder.clone()), from_command: None };
        let error = format!("{:#}", read(&source, 9).unwrap_err());
        assert!(error.starts_with(&format!("cannot read {}", folder.display())), "{error}");
    }

    #[test]
    fn a_value_for_a_namespace_that_no_app_can_have_is_refused() {
        for namespace in ["..", "Shop", ""] {
            let error = named(Key::Sealed(namespace, "db"), "db").unwrap_err().to_string();
            assert!(error.contains("not a valid namespace"), "{namespace}: {error}");
        }
        assert_eq!(named(Key::Config("shop", "db.pw"), "db.pw").unwrap(), "c/shop/db.pw");
    }

    #[test]
    fn password_with_a_newline_differs_from_a_key_file() {
        assert!(is_ended_line(b"pw\n") && is_ended_line(b"pw\r\n"));
        for fine in [&b"pw"[..], b"", b"-----BEGIN-----\nAA\n-----END-----\n"] {
            assert!(!is_ended_line(fine));
        }
    }

    fn output_of(command: &str) -> Result<Zeroizing<Vec<u8>>> {
        read(&Source { from_file: None, from_command: Some(command.into()) }, 16)
    }

    #[test]
    fn only_a_single_line_of_a_command_loses_its_newline() {
        for (printed, value) in [
            (r"pw\n", &b"pw"[..]),
            (r"pw\r\n", b"pw"),
            ("pw", b"pw"),
            (r" p\tw \n", b" p\tw "),
            (r"BEGIN\nEND\n", b"BEGIN\nEND\n"),
            (r"a\r\nb\r\n", b"a\r\nb\r\n"),
            (r"\377key\n", b"\xffkey\n"),
            (r"\000key\n", b"\0key\n"),
        ] {
            assert_eq!(&output_of(&format!("printf '{printed}'")).unwrap()[..], value, "{printed}");
        }
    }

    #[test]
    fn a_command_that_fails_or_prints_too_much_is_refused() {
        let error = |command| output_of(command).unwrap_err().to_string();
        assert!(error("yes").starts_with("the output of \"yes\" is larger than 16 bytes"));
        assert!(error("echo half; false").contains("failed"));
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
