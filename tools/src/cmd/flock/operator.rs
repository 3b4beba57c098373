//! `quelea operator`: operators and their permissions.

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use gossip::Record;
use records::{Grants, Key, KeyRecord, Verb, Writer};
use serde::Serialize;

use crate::cli::{Format, GrantArgs, Operator};
use crate::cmd::node::print_result;
use crate::context::Context;
use crate::flocks::Hosts;
use crate::output::{self, Column, column, wide};

/// An operator, as listed.
#[derive(Clone, Debug, Serialize)]
struct View {
    name: String,
    verbs: Vec<String>,
    namespaces: Vec<String>,
    /// Whether the operator may also read all other namespaces.
    reads_all: bool,
    since_ms: u64,
    /// The public key, in hex.
    key: String,
    /// The permissions as text.
    #[serde(skip)]
    may: String,
}

impl View {
    fn new(record: &Record) -> Option<Self> {
        let Some(Key::OperatorKey(name)) = Key::parse(&record.key) else { return None };
        let key = KeyRecord::decode(record.body.as_deref()?).ok()?;
        Some(Self {
            name: name.to_owned(),
            key: identity::hex::encode(&key.public),
            since_ms: record.at_ms,
            may: Grants::of(&key).words(),
            verbs: key.verbs,
            namespaces: key.namespaces,
            reads_all: key.reads_all,
        })
    }
}

const COLUMNS: &[Column<View>] = &[
    column("OPERATOR", |o| o.name.clone()),
    column("MAY", |o| o.may.clone()),
    column("SINCE", |o| output::time(o.since_ms)),
    wide("KEY", |o| o.key.clone()),
];

/// `quelea operator`.
pub(crate) async fn run(context: &Context, format: Format, action: &Operator) -> Result<()> {
    match action {
        Operator::Ls => {
            let operators: Vec<View> =
                context.records("k/o/").await?.iter().filter_map(View::new).collect();
            output::list(format, &operators, COLUMNS, |o| o.name.clone())
        }
        Operator::Add { name, out, granted } => add(context, format, name, out, granted).await,
        Operator::Grant { name, granted } => grant(context, format, name, granted).await,
        Operator::Rm { name } => remove(context, format, name).await,
    }
}

/// Returns the bundle, which must hold the CA key, and the operator's current key record.
async fn lookup(context: &Context, name: &str) -> Result<(Bundle, Option<KeyRecord>)> {
    let bundle = context.bundle()?;
    bundle.authority()?;
    let record = context.record(&Key::OperatorKey(name).to_string()).await?;
    let body = record.and_then(|record| record.body);
    Ok((bundle, body.map(|body| KeyRecord::decode(&body)).transpose()?))
}

fn unknown(name: &str) -> String {
    format!("no operator {name} in this flock; see `quelea operator ls`")
}

async fn add(
    context: &Context,
    format: Format,
    name: &str,
    out: &std::path::Path,
    granted: &GrantArgs,
) -> Result<()> {
    let (bundle, current) = lookup(context, name).await?;
    if current.is_some() {
        bail!(
            "the flock has an operator {name} already: replace their permissions with `quelea operator grant {name} --verb VERBS`, or revoke their key with `quelea operator rm {name}`"
        );
    }
    let record = bundle.issue_operator(name, &granted.record(), out)?;
    if let Err(error) = context.submit(&record).await {
        // Do not leave a bundle behind that the flock does not accept.
        let _ = std::fs::remove_file(out.join("flock.json"));
        return Err(error.context(format!("{name} was not added; try again")));
    }
    let hosts = Hosts::read(bundle.dir())?;
    if !hosts.nodes.is_empty() {
        // With the node addresses, the new operator needs no --node.
        hosts.write(out)?;
    }
    let view = View::new(&record).with_context(|| unknown(name))?;
    let message = format!("is now an operator ({}); their bundle is {}", view.may, out.display());
    print_result(format, name, &message, &view)
}

async fn grant(context: &Context, format: Format, name: &str, granted: &GrantArgs) -> Result<()> {
    let (bundle, current) = lookup(context, name).await?;
    let current = current.with_context(|| unknown(name))?;
    let new = current.with_rights_of(&granted.record());
    let grants = Grants::of(&new);
    let loses = |verb: Verb, namespace: Option<&str>| !grants.allow(verb, namespace);
    let taken = take_over(context, name, loses).await?;
    let record = bundle.certify(Key::OperatorKey(name), Some(&new))?;
    context.submit(&record).await?;
    let view = View::new(&record).with_context(|| unknown(name))?;
    print_result(
        format,
        name,
        &format!("may now do: {}{}", view.may, resigned_suffix(taken)),
        &view,
    )
}

async fn remove(context: &Context, format: Format, name: &str) -> Result<()> {
    let (bundle, current) = lookup(context, name).await?;
    current.with_context(|| unknown(name))?;
    if context.operator()?.name() == name {
        bail!("you cannot remove yourself ({name}): use another operator whose bundle has ca.key");
    }
    let taken = take_over(context, name, |_, _| true).await?;
    let record = bundle.certify(Key::OperatorKey(name), None)?;
    context.submit(&record).await?;
    let message = format!("is no longer an operator{}", resigned_suffix(taken));
    print_result(format, name, &message, &serde_json::json!({ "name": name, "signed_anew": taken }))
}

fn resigned_suffix(records: usize) -> String {
    match records {
        0 => String::new(),
        1 => "; 1 record of theirs is now signed by you".into(),
        _ => format!("; {records} records of theirs are now signed by you"),
    }
}

/// Signs again, with the same content, the records that would become void when an operator loses a
/// permission. Tombstones are included, or a returning node could bring deleted records back.
/// Running it again after an interruption continues the work.
async fn take_over(
    context: &Context,
    name: &str,
    loses: impl Fn(Verb, Option<&str>) -> bool,
) -> Result<usize> {
    let me = context.operator()?;
    let mut taken = 0;
    for kind in records::OPERATOR_KINDS.iter().filter(|kind| **kind != "k/") {
        for last in context.all_records(kind).await? {
            let lost = match Key::parse(&last.key).map(|key| key.writer()) {
                Some(Writer::Operator(verb, namespace)) => loses(verb, namespace),
                _ => false,
            };
            if &*last.writer != name || !lost {
                continue;
            }
            if me.name() == name {
                bail!(
                    "{name} is you, and {} would become void: use another operator whose bundle has ca.key",
                    last.key
                );
            }
            // A secret is bound to its revision, so it is sealed again, together with its pages.
            let sealed =
                matches!(Key::parse(&last.key), Some(Key::Sealed(_, name)) if !name.contains('/'));
            if last.key.starts_with("x/") && !sealed && last.body.is_some() {
                continue;
            }
            let record = if sealed && last.body.is_some() {
                crate::cmd::data::value::reseal(context, &last).await?
            } else {
                me.record(&last.key, Some(&last), last.body.as_deref().map(<[u8]>::to_vec))
            };
            context.submit(&record).await.with_context(|| {
                format!(
                    "{name} is unchanged; {taken} records are signed again so far, run the command again to continue"
                )
            })?;
            taken += 1;
        }
    }
    Ok(taken)
}
