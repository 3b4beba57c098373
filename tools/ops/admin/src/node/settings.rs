//! Changes node settings: the nodes check them first, and a change that one cannot apply is undone.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use client::types::{Nodes, SettingsSource, SettingsStatus};
use client::{Endpoint, ErrorCode, routes};
use compact::BTreeMap;
use gossip::Record;
use records::{Key, NodeSettings};
use serde::Serialize;
use setup::settings;
use tokio::signal::unix::{SignalKind, signal};

use ops_context::context::Context;
use ops_context::failure::missing;
use ops_context::gather;
use ops_deploy::list;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Covers a revert, and the node's return after it.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Of the settings of one target, in their record.
const BYTES_MAX: usize = 14_000;

/// One setting, as listed.
#[derive(Serialize)]
pub struct Row {
    /// See [`SettingsSource::target`].
    pub target: String,
    pub key: String,
    /// In TOML.
    pub value: String,
}

fn decode(record: Option<&Record>) -> Result<NodeSettings> {
    let body = record.and_then(|record| record.body.as_deref());
    Ok(body.map(NodeSettings::decode).transpose()?.unwrap_or_default())
}

fn note_problems(context: &Context, node: &str, status: &SettingsStatus) {
    let clamped = status.clamped.iter().flatten();
    for problem in status.missing.iter().chain(clamped).chain([&status.error]) {
        if !problem.is_empty() {
            context.note(format!("{node}: {problem}"));
        }
    }
}

/// All settings, or those that apply to a node in the order in which they do.
pub async fn list(context: &Context, node: Option<&str>) -> Result<Vec<Row>> {
    let mut sources = Vec::new();
    if let Some(node) = node {
        let status: SettingsStatus = context.reach(node).await?.get(&routes::settings()).await?;
        note_problems(context, node, &status);
        sources.extend(status.sources.into_iter().map(|it| (it.target, it.values)));
    } else {
        for record in context.records(&Key::NodeSettings("").to_string()).await? {
            let Some(Key::NodeSettings(target)) = Key::parse(&record.key) else { continue };
            sources.push((target.to_owned(), decode(Some(&record))?.values));
        }
    }
    let rows = sources.into_iter().flat_map(|(target, values)| {
        values.into_iter().map(move |(key, value)| Row { target: target.clone(), key, value })
    });
    Ok(rows.collect())
}

/// The target of an argument, as its record names it.
fn parse_target(text: &str, nodes: &Nodes) -> Result<String> {
    let is_node = nodes.nodes.iter().any(|node| node.name == text);
    match text.split_once('=') {
        None if text == NodeSettings::ALL => Ok(text.into()),
        None if is_node => Ok(format!("node={text}")),
        None => Err(missing(format!("no node {text} in this flock; see `quelea node ls`"))),
        Some((key, _)) if settings::shape(key.trim_end_matches(['+', '-'])).is_ok() => {
            bail!("give a node, a label or `all` before the settings")
        }
        Some(_) => Ok(records::parse_label(text).map(|(key, value)| format!("{key}={value}"))?),
    }
}

/// Applies changes to the settings of a target. Returns the nodes on which they are in effect.
pub async fn set(context: &Context, target: &str, changes: &[String]) -> Result<Vec<String>> {
    let mut nodes = list::nodes(context).await?;
    let target = parse_target(target, &nodes)?;
    nodes.nodes.retain(|node| NodeSettings::targets(&node.labels).contains(&target));
    let key = Key::NodeSettings(&target).to_string();
    let source = SettingsSource { target, rev: 0, values: BTreeMap::new() };
    let mut change = Change { context, arguments: changes, source, nodes, faults: BTreeMap::new() };
    let sign = |settings: &NodeSettings, after: Option<&Record>| {
        let body = (!settings.values.is_empty()).then(|| settings.encode());
        anyhow::Ok(context.operator()?.record(&key, after, body))
    };
    // Ctrl-C must leave no value behind that the nodes have not confirmed.
    let mut interrupts = signal(SignalKind::interrupt())?;
    let (old, record) = loop {
        let last = context.record(&key).await?;
        let old = decode(last.as_ref())?;
        let record = sign(&change.check(old.clone()).await?, last.as_ref())?;
        let Err(error) = context.submit(&record).await else { break (old, record) };
        // It starts again only if another command was faster.
        let code = error.downcast_ref().and_then(client::Error::code);
        if code != Some(ErrorCode::StaleRevision) || context.record(&key).await? == last {
            return Err(error);
        }
    };
    change.source.rev = record.rev;
    let names = Vec::from_iter(change.nodes.nodes.iter().map(|node| node.name.clone()));
    let effect = tokio::select! {
        effect = change.await_effect() => effect,
        _ = interrupts.recv() => Err(anyhow::anyhow!("interrupted")),
    };
    let Err(error) = effect else { return Ok(names) };
    let not_undone = || format!("{error}; see `quelea node settings` for what is saved now");
    ensure!(!change.is_removal(), not_undone());
    context.submit(&sign(&old, Some(&record))?).await.with_context(not_undone)?;
    bail!("{error}; the change is undone")
}

struct Change<'a> {
    context: &'a Context,
    arguments: &'a [String],
    /// The settings of the target with the change.
    source: SettingsSource,
    /// Those that have yet to apply it.
    nodes: Nodes,
    /// What each could not apply before.
    faults: BTreeMap<String, String>,
}

impl Change<'_> {
    fn keys(&self) -> impl Iterator<Item = &str> {
        let left = self.arguments.iter().filter_map(|it| it.split('=').next());
        left.map(|it| it.trim_end_matches(['+', '-']))
    }

    /// What only takes away is never refused or undone.
    fn is_removal(&self) -> bool {
        self.arguments.iter().all(|it| it.split('=').next().is_some_and(|it| it.ends_with('-')))
    }

    /// Whether a node's error may be due to this change.
    fn has_caused(&self, node: &str, error: &str) -> bool {
        // The network's sysctls are reverted together.
        let concerns = |key: &str| {
            key.starts_with("sysctl.net.")
                || key.starts_with("sysfs.")
                || error.contains(key.trim_start_matches("sysctl."))
        };
        let is_old = self.faults.get(node).is_some_and(|old| old.contains(error));
        !error.is_empty() && (!is_old || self.keys().any(concerns))
    }

    /// Returns the changed settings, unless a node could not apply them.
    async fn check(&mut self, mut new: NodeSettings) -> Result<NodeSettings> {
        self.arguments.iter().try_for_each(|change| settings::change(&mut new.values, change))?;
        let bytes: usize = new.values.iter().map(|(key, value)| key.len() + value.len() + 4).sum();
        ensure!(
            bytes <= BYTES_MAX,
            "the settings of {} would have {bytes} bytes, and the limit is {BYTES_MAX}",
            self.source.target
        );
        settings::check(&new.values)?;
        self.source.values.clone_from(&new.values);
        let ask = |node: Endpoint, _: &str| {
            let source = self.source.clone();
            async move {
                let before: SettingsStatus = node.get(&routes::settings()).await?;
                match node.post::<SettingsStatus>(&routes::check_settings(), &source).await {
                    Err(error) if error.code() == Some(ErrorCode::Conflict) => Ok(Err(error)),
                    after => Ok(Ok((before.error, after?.error))),
                }
            }
        };
        let responses = gather::from_each(self.context, &self.nodes, ask).await?;
        for (node, answer) in responses.answers {
            match answer {
                Ok((before, error)) => {
                    self.faults.insert(node.clone(), before);
                    let fits = self.is_removal() || !self.has_caused(&node, &error);
                    ensure!(fits, "nothing was changed: node {node}: {error}");
                }
                Err(error) if self.nodes.nodes.len() > 1 || self.is_removal() => {
                    self.context.note(format!("{node} is left out: {error}"));
                }
                Err(error) => bail!("node {node} takes no settings: {error}"),
            }
        }
        for note in gather::describe(&responses.absent, "it gets the settings when it is back") {
            self.context.note(note);
        }
        let Self { nodes, faults, .. } = self;
        nodes.nodes.retain(|node| faults.contains_key(&node.name) && !super::in_maintenance(node));
        Ok(new)
    }

    async fn await_effect(&mut self) -> Result<()> {
        let start = Instant::now();
        while let Some(node) = self.nodes.nodes.first() {
            ensure!(start.elapsed() < TIMEOUT, "node {} has not confirmed the settings", node.name);
            tokio::time::sleep(POLL_INTERVAL).await;
            let ask = |node: Endpoint, _: &str| async move { node.get(&routes::settings()).await };
            for (node, status) in gather::from_each(self.context, &self.nodes, ask).await?.answers {
                if self.is_applied(&node, &status)? {
                    self.nodes.nodes.retain(|it| it.name != node);
                }
            }
        }
        Ok(())
    }

    fn is_applied(&self, node: &str, status: &SettingsStatus) -> Result<bool> {
        let (SettingsStatus { sources, pending, error, .. }, wanted) = (status, &self.source);
        let mut later = sources.iter().skip_while(|it| it.target != wanted.target);
        let own = later.next();
        if *pending || !own.map_or(wanted.values.is_empty(), |it| it.rev >= wanted.rev) {
            return Ok(false);
        }
        for key in self.keys() {
            let value = own.and_then(|it| it.values.get(key));
            ensure!(value == wanted.values.get(key), "another command has changed {key} meanwhile");
            let adds_up = matches!(settings::shape(key), Ok(settings::Shape::Union));
            if let Some(other) = later.clone().find(|it| !adds_up && it.values.contains_key(key)) {
                self.context.note(format!("{node}: {key} of {} takes precedence", other.target));
            }
        }
        ensure!(!self.has_caused(node, error), "node {node}: {error}");
        note_problems(self.context, node, status);
        Ok(true)
    }
}
