//! `quelea operator`: who may change the flock, and what.

use anyhow::{Context as _, Result, bail};
use bundle::Bundle;
use gossip::Record;
use records::{Grants, Key, KeyRecord, Verb, Writer};
use serde::Serialize;

use crate::cli::{Format, GrantArgs, Operator};
use crate::cmd::node::said;
use crate::context::Context;
use crate::flocks::Hosts;
use crate::output::{self, Column, column, wide};

/// An operator, as listed.
#[derive(Clone, Debug, Serialize)]
struct View {
    name: String,
    verbs: Vec<String>,
    namespaces: Vec<String>,
    /// It reads other namespaces than these, too.
    reads_all: bool,
    since_ms: u64,
    /// Its public key, hex.
    key: String,
    /// What it may do, for people.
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

/// The flock's bundle, if it can issue keys, and an operator's present key.
async fn known(context: &Context, name: &str) -> Result<(Bundle, Option<KeyRecord>)> {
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
    let (bundle, held) = known(context, name).await?;
    if held.is_some() {
        bail!(
            "the flock has an operator {name} already: change what it may do by `quelea operator grant {name}`, or end its key by `quelea operator rm {name}`"
        );
    }
    let record = bundle.issue_operator(name, &granted.record(), out)?;
    if let Err(error) = context.submit(&record).await {
        // A bundle that opens nothing would only mislead.
        let _ = std::fs::remove_file(out.join("flock.json"));
        return Err(error.context(format!("{name} is no operator yet; do this again")));
    }
    let hosts = Hosts::read(bundle.dir())?;
    if !hosts.nodes.is_empty() {
        // With it the new operator needs no --node.
        hosts.write(out)?;
    }
    let view = View::new(&record).with_context(|| unknown(name))?;
    let words = format!("is an operator ({}); its bundle is {}", view.may, out.display());
    said(format, name, &words, &view)
}

async fn grant(context: &Context, format: Format, name: &str, granted: &GrantArgs) -> Result<()> {
    let (bundle, held) = known(context, name).await?;
    let held = held.with_context(|| unknown(name))?;
    let new = held.with_rights_of(&granted.record());
    let grants = Grants::of(&new);
    let loses = |verb: Verb, namespace: Option<&str>| !grants.allow(verb, namespace);
    let taken = take_over(context, name, loses).await?;
    let record = bundle.certify(Key::OperatorKey(name), Some(&new))?;
    context.submit(&record).await?;
    let view = View::new(&record).with_context(|| unknown(name))?;
    said(format, name, &format!("may do: {}{}", view.may, anew(taken)), &view)
}

async fn remove(context: &Context, format: Format, name: &str) -> Result<()> {
    let (bundle, held) = known(context, name).await?;
    held.with_context(|| unknown(name))?;
    if context.operator()?.name() == name {
        bail!("{name} is you: do this as another operator, whose bundle also holds ca.key");
    }
    let taken = take_over(context, name, |_, _| true).await?;
    let record = bundle.certify(Key::OperatorKey(name), None)?;
    context.submit(&record).await?;
    let words = format!("is no operator any more{}", anew(taken));
    said(format, name, &words, &serde_json::json!({ "name": name, "signed_anew": taken }))
}

fn anew(records: usize) -> String {
    match records {
        0 => String::new(),
        1 => "; what it had signed is signed by you now: 1 record".into(),
        _ => format!("; what it had signed is signed by you now: {records} records"),
    }
}

/// Signs anew, with the same content, what would be void once an operator may no longer stand for it: deletions too, else what they
/// deleted could come back from a machine that was away. Broken off, it goes on where it was.
async fn take_over(
    context: &Context,
    name: &str,
    loses: impl Fn(Verb, Option<&str>) -> bool,
) -> Result<usize> {
    let me = context.operator()?;
    let mut taken = 0;
    for kind in records::LASTING.iter().filter(|kind| **kind != "k/") {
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
                    "{name} is you, and {} would be void: do this as another operator, whose bundle also holds ca.key",
                    last.key
                );
            }
            // A sealed value opens only as the version that it was sealed as, and has its pages made anew with it.
            let sealed =
                matches!(Key::parse(&last.key), Some(Key::Sealed(_, name)) if !name.contains('/'));
            if last.key.starts_with("x/") && !sealed && last.body.is_some() {
                continue;
            }
            let record = if sealed && last.body.is_some() {
                crate::cmd::data::value::seal_anew(context, &last).await?
            } else {
                me.record(&last.key, Some(&last), last.body.as_deref().map(<[u8]>::to_vec))
            };
            context.submit(&record).await.with_context(|| {
                format!(
                    "{name} stays as it is; {taken} records are signed anew, do this again to go on"
                )
            })?;
            taken += 1;
        }
    }
    Ok(taken)
}
