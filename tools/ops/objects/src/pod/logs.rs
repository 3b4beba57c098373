//! Reads the container output of one replica or of a whole app.
//!
//! With several logs, each line is prefixed with its source. Without `--follow`, lines are merged
//! by time. With it, they are passed on as they arrive, and new replicas are followed too.

mod streams;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use client::routes;
use client::types::{Nodes, Pod, PodDetail, TerminatedPod};
use client::{Endpoint, Error, empty, escape};
use compact::BTreeSet;
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Incoming;
use regex_lite::Regex;
use tokio::sync::mpsc;

pub use self::streams::Streams;
use ops_context::context::{Context, split_namespace};
use ops_context::failure::missing;
use ops_context::text;

/// A line longer than this is passed on in parts.
const LINE_BYTES_MAX: usize = 1 << 20;
/// The number of logs read at once; for a larger app the user must name one replica.
const SOURCES_MAX: usize = 256;
/// How often `--follow` looks for new replicas.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of lines queued for the caller.
const QUEUE_MAX: usize = 64;
/// The reader is told when logs have waited for room in [`Streams`] for this many polls.
const QUIET_POLLS: u32 = 10;
const TOO_MANY: &str = "quelea: the logs of some containers are delayed, because the service has \
                        reached its limit of log streams; close other streams, or follow one app\n";

/// Which logs to read.
#[derive(Clone, Debug, Default)]
pub struct Query {
    /// `[NAMESPACE/]APP.SLOT`, or an app for all of its replicas.
    pub pod: String,
    /// Further apps, for a project.
    pub more: Vec<String>,
    /// One container, or all.
    pub container: Option<String>,
    pub follow: bool,
    /// The number of lines from the end of each log.
    pub tail: Option<usize>,
    /// The earliest time, in RFC 3339.
    pub since: Option<String>,
    pub grep: Option<Regex>,
    /// Whether lines keep their timestamps.
    pub timestamps: bool,
    /// Read the logs of the pod that the replica replaced.
    pub previous: bool,
    /// What this reader shares with others in its process.
    pub streams: Option<Arc<Streams>>,
}

/// Receives each line, with its newline unless the program wrote none.
pub type Sink<'a> = dyn FnMut(Vec<u8>) -> io::Result<()> + 'a;

struct Source {
    endpoint: Endpoint,
    pod: Pod,
    container: String,
}

/// Keeps the surviving pod of each slot; a second one is terminating or not started yet. Returns
/// the others.
fn one_each(pods: &mut Vec<Pod>) -> Vec<Pod> {
    let mut seen = BTreeSet::new();
    pods.extract_if(.., |pod| !seen.insert((pod.namespace.clone(), pod.name.clone()))).collect()
}

async fn find_pods(context: &Context, args: &Query) -> Result<Vec<Pod>> {
    let mut pods = context.find_pods(&args.pod).await?;
    for app in &args.more {
        pods.extend(context.find_pods(app).await?);
    }
    Ok(pods)
}

/// Reads logs as their nodes send them.
pub async fn logs(context: &Context, args: &Query, sink: &mut Sink<'_>) -> Result<()> {
    let mut pods = find_pods(context, args).await?;
    let mut stopping = Vec::new();
    if !args.follow || args.previous || args.pod.contains('.') {
        stopping = one_each(&mut pods);
        stopping.retain(|pod| args.previous && pod.state == "stopping");
    }
    if !stopping.is_empty() {
        pods = stopping;
    } else if args.previous || pods.is_empty() {
        // The logs of a terminated pod are wanted, not those of the running one.
        let running: Vec<String> = pods.iter().map(|pod| pod.claim.clone()).collect();
        let mut left = Vec::new();
        for name in
            [&args.pod].into_iter().chain(&args.more).filter(|it| args.previous || it.contains('.'))
        {
            left.extend(ended(context, name, &running).await?);
        }
        left.retain(|it| args.container.as_ref().is_none_or(|only| *only == it.container));
        if !left.is_empty() {
            return read(context, args, left, sink).await;
        }
        if args.previous {
            return Err(missing(format!(
                "no logs of a previous pod of {} were found; nodes keep the last few per replica, and diskless nodes lose them on reboot",
                args.pod
            )));
        }
    }
    if pods.is_empty() {
        return Err(context.no_replica(&args.pod).await);
    }
    let (mut sources, mut unreachable) = (Vec::new(), Ok(()));
    for pod in &pods {
        match containers(context, pod, args).await {
            // One app that cannot start must not hide the logs of its project.
            Err(error) if !args.more.is_empty() => context.note(format!("{}: {error:#}", pod.name)),
            Err(error) if matches!(error.downcast_ref(), Some(Error::Unreachable { .. })) => {
                unreachable = Err(error.context(format!("cannot read the log of {}", pod.name)));
            }
            found => sources.extend(found?),
        }
    }
    match &unreachable {
        Err(_) if sources.is_empty() => return unreachable,
        Err(error) if args.follow => context.note(format!("{error:#}")),
        _ => {}
    }
    read(context, args, sources, sink).await.and(unreachable)
}

/// Returns the logs of the last terminated pod of a replica, or of each replica of an app.
async fn ended(context: &Context, pod: &str, running: &[String]) -> Result<Vec<Source>> {
    let (namespace, name) = split_namespace(pod);

    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let mut all = Vec::new();
    for node in nodes.nodes.iter().filter(|node| node.state == "alive") {
        let Ok(endpoint) = context.way_to(&nodes.answered_by, &node.name) else { continue };
        // Unreachable nodes, and those too old for this route, are skipped.
        let path = routes::ended_pods(namespace, name);
        let found: Vec<TerminatedPod> = endpoint.get(&path).await.unwrap_or_default();
        let found = found.into_iter().filter(|ended| !running.contains(&ended.claim));
        all.extend(found.map(|ended| (ended, &node.name, endpoint.clone())));
    }
    all.sort_by_key(|(ended, ..)| std::cmp::Reverse(ended.ended_ms));
    let (mut sources, mut seen) = (Vec::new(), BTreeSet::new());
    for (ended, node, endpoint) in all {
        let name = if ended.name.is_empty() { name.to_owned() } else { ended.name };
        if !seen.insert(name.clone()) {
            continue;
        }
        context.note(format!(
            "showing the logs of the pod {namespace}/{name} that terminated at {} on {node}",
            text::time(ended.ended_ms)
        ));
        let (namespace, node, claim) = (namespace.to_owned(), node.clone(), ended.claim);
        let pod = Pod { namespace, name, node, claim, over: true, ..Pod::default() };
        let source = |container| Source { endpoint: endpoint.clone(), pod: pod.clone(), container };
        sources.extend(ended.containers.into_iter().map(source));
    }
    Ok(sources)
}

async fn read(
    context: &Context,
    args: &Query,
    sources: Vec<Source>,
    sink: &mut Sink<'_>,
) -> Result<()> {
    if sources.len() > SOURCES_MAX {
        bail!(
            "cannot read {} log streams at once: name one replica, such as {}.0",
            sources.len(),
            args.pod
        );
    }
    if args.follow {
        return follow(context, args, sources, sink).await;
    }
    let several = sources.len() > 1;
    let mut lines = Vec::new();
    for source in sources {
        let prefix = prefix(&source, several);
        match Lines::open(&source, (args.follow, args.tail), args.since.as_deref(), prefix).await {
            Err(error) if !args.more.is_empty() => {
                context.note(format!("{}: {error:#}", source.pod.name))
            }
            log => lines.push(Lines { grep: args.grep.clone(), ..log? }),
        }
    }
    in_order(lines, args.timestamps, sink).await
}

fn prefix(source: &Source, several: bool) -> String {
    if several { format!("{}/{} ", source.pod.name, source.container) } else { String::new() }
}

/// Returns the output of a replica's containers: all of it, or the last `tail` lines of each.
pub async fn output(context: &Context, pod: &Pod, tail: Option<usize>) -> Result<Vec<u8>> {
    let sources = containers(context, pod, &Query::default()).await?;
    let several = sources.len() > 1;
    let mut text = Vec::new();
    for source in sources {
        let prefix = prefix(&source, several);
        let mut log = Lines::open(&source, (false, tail), None, prefix).await?;
        while let Some(line) = log.next().await? {
            text.extend_from_slice(log.prefix.as_bytes());
            text.extend(payload(&line, false));
        }
    }
    Ok(text)
}

/// Returns the last lines as text for an error message.
pub async fn last_lines(context: &Context, pod: &Pod, lines: usize) -> Result<String> {
    let text = output(context, pod, Some(lines)).await?;
    let text = String::from_utf8_lossy(&text);
    // The program may have written terminal control characters.
    let plain = |c: char| if c.is_control() && !matches!(c, '\n' | '\t') { ' ' } else { c };
    Ok(text.trim_end().chars().map(plain).collect())
}

/// Returns a replica's logs: that of the named container, or all.
async fn containers(context: &Context, pod: &Pod, args: &Query) -> Result<Vec<Source>> {
    let endpoint = match &args.streams {
        Some(streams) => streams.reach(context, &pod.node).await?,
        None => context.reach(&pod.node).await?,
    };
    let names: Vec<String> = match args.container.as_deref() {
        Some(name) => vec![name.to_owned()],
        // The pod is gone, but its logs are retained.
        None if pod.over || pod.state == "failed" => {
            let path = routes::ended_pods(&pod.namespace, &pod.name);
            let left: Vec<TerminatedPod> = endpoint.get(&path).await?;
            let own = left.into_iter().find(|ended| ended.claim == pod.claim);
            own.map(|ended| ended.containers).unwrap_or_default()
        }
        None => {
            let path = routes::pod(&pod.namespace, &pod.name);
            let detail: PodDetail = endpoint.get(&path).await?;
            detail.containers.into_iter().map(|c| c.name).collect()
        }
    };
    let source = |container| Source { endpoint: endpoint.clone(), pod: pod.clone(), container };
    Ok(names.into_iter().map(source).collect())
}

/// Splits one log stream into lines.
struct Lines {
    name: String,
    prefix: String,
    body: Incoming,
    pending: Vec<u8>,
    ready: VecDeque<Vec<u8>>,
    grep: Option<Regex>,
}

impl Lines {
    async fn open(
        source: &Source,
        (follow, tail): (bool, Option<usize>),
        since: Option<&str>,
        prefix: String,
    ) -> Result<Self> {
        let Source { endpoint, pod, container } = source;
        let mut path = format!(
            "{}?follow={}&container={}&claim={}",
            routes::logs(&pod.namespace, &pod.name),
            follow,
            escape(container),
            escape(&pod.claim)
        );
        // `usize::MAX` means all lines.
        if let Some(tail) = tail.filter(|tail| *tail < usize::MAX) {
            path.push_str(&format!("&tail={tail}"));
        }
        if let Some(since) = since {
            path.push_str(&format!("&since={}", escape(since)));
        }
        let response = endpoint.send(Method::GET, &path, empty()).await?;
        Ok(Self {
            name: format!("{}/{container}", pod.name),
            prefix,
            body: response.into_body(),
            pending: Vec::new(),
            ready: VecDeque::new(),
            grep: None,
        })
    }

    /// Returns the next line with its newline; `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            if let Some(line) = self.ready.pop_front() {
                if self.grep.as_ref().is_some_and(|grep| {
                    !grep.is_match(
                        String::from_utf8_lossy(&payload(&line, false))
                            .trim_end_matches(['\r', '\n']),
                    )
                }) {
                    continue;
                }
                return Ok(Some(line));
            }
            let Some(frame) = self.body.frame().await else {
                let rest = std::mem::take(&mut self.pending);
                return Ok(Some(rest).filter(|rest| !rest.is_empty()));
            };
            let frame = frame
                .with_context(|| format!("the log stream of {} was interrupted", self.name))?;
            if let Some(bytes) = frame.data_ref() {
                self.pending.extend_from_slice(bytes);
            }
            while let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                self.ready.push_back(self.pending.drain(..=end).collect());
            }
            if self.pending.len() > LINE_BYTES_MAX {
                self.ready.push_back(std::mem::take(&mut self.pending));
            }
        }
    }
}

/// Merges several logs by time.
async fn in_order(mut logs: Vec<Lines>, timestamps: bool, sink: &mut Sink<'_>) -> Result<()> {
    let mut heads = Vec::new();
    for log in &mut logs {
        heads.push(log.next().await?);
    }
    // Lines start with their timestamps, which sort as text.
    while let Some(at) = (0..heads.len())
        .filter(|at| heads.get(*at).is_some_and(Option::is_some))
        .min_by(|a, b| heads.get(*a).cmp(&heads.get(*b)))
    {
        let (Some(log), Some(head)) = (logs.get_mut(at), heads.get_mut(at)) else { break };
        let next = log.next().await?;
        if let Some(line) = std::mem::replace(head, next) {
            sink([log.prefix.as_bytes(), &payload(&line, timestamps)].concat())?;
        }
    }
    Ok(())
}

/// Passes lines on as they arrive, until interrupted or the single followed log ends.
async fn follow(
    context: &Context,
    args: &Query,
    sources: Vec<Source>,
    sink: &mut Sink<'_>,
) -> Result<()> {
    let one = sources.len() == 1 && args.pod.contains('.');
    let (sender, mut lines) = mpsc::channel::<Result<Vec<u8>>>(QUEUE_MAX);
    let mut seen = BTreeSet::new();
    let timestamps = args.timestamps;
    let mut start = sources;
    let mut poll = tokio::time::interval(POLL_INTERVAL);
    poll.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    // The number of open streams; a running replica's stream does not end.
    let mut open_streams = 0_usize;
    let (mut waiting, mut polls_waited) = (Vec::new(), 0);
    loop {
        for source in start.drain(..) {
            let permit = args.streams.as_ref().map(|streams| streams.admit(&source.endpoint));
            seen.insert(source.pod.claim.clone());
            if matches!(permit, Some(None)) {
                waiting.push(source);
                continue;
            }
            let prefix = prefix(&source, !one);
            let opened =
                Lines::open(&source, (args.follow, args.tail), args.since.as_deref(), prefix).await;
            let mut log = match opened {
                Ok(log) => Lines { grep: args.grep.clone(), ..log },
                // The pod may have terminated since it was listed.
                Err(error) if seen.len() > 1 || open_streams > 0 || !args.more.is_empty() => {
                    context.note(format!("{}: {error:#}", source.pod.name));
                    continue;
                }
                Err(error) => return Err(error),
            };
            open_streams += 1;
            let sender = sender.clone();
            tokio::spawn(async move {
                let _permit = permit;
                loop {
                    let line = match log.next().await {
                        Ok(Some(line)) => {
                            Ok([log.prefix.as_bytes(), &payload(&line, timestamps)].concat())
                        }
                        Ok(None) => Ok(Vec::new()),
                        Err(error) => Err(error),
                    };
                    let last = !matches!(&line, Ok(line) if !line.is_empty());
                    if sender.send(line).await.is_err() || last {
                        return;
                    }
                }
            });
        }
        tokio::select! {
            line = lines.recv() => match line {
                Some(Ok(line)) if !line.is_empty() => sink(line)?,
                Some(Ok(_)) => open_streams -= 1,
                Some(Err(error)) => {
                    context.note(format!("{error:#}"));
                    open_streams -= 1;
                }
                None => return Ok(()),
            },
            _ = poll.tick(), if !one => {
                polls_waited = if waiting.is_empty() { 0 } else { polls_waited + 1 };
                if polls_waited == QUIET_POLLS {
                    sink(TOO_MANY.into())?;
                }
                start.append(&mut waiting);
                for pod in find_pods(context, args).await? {
                    // A pod has a log only once it has started.
                    if !seen.contains(&pod.claim) && pod.started_ms > 0 {
                        let found = containers(context, &pod, args).await;
                        start.extend(found.unwrap_or_default());
                    }
                }
            }
        }
        if open_streams == 0 && one {
            return Ok(());
        }
    }
}

/// Extracts the text of a CRI log line, `TIME STREAM F|P TEXT`. A partial line gets no newline.
fn payload(line: &[u8], timestamps: bool) -> Vec<u8> {
    let mut fields = line.splitn(4, |byte| *byte == b' ');
    let (Some(time), Some(_stream), Some(tag), Some(text)) =
        (fields.next(), fields.next(), fields.next(), fields.next())
    else {
        return line.to_vec();
    };
    let text = if tag == b"P" { text.strip_suffix(b"\n").unwrap_or(text) } else { text };
    if timestamps { [time, b" ", text].concat() } else { text.to_vec() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_lose_their_prefix_and_parts_are_joined() {
        let time = b"2026-11-20T17:00:00.000000001Z";
        let line = [time.as_slice(), b" stdout F a b\n"].concat();
        assert_eq!(payload(&line, false), b"a b\n");
        assert_eq!(payload(&line, true), [time.as_slice(), b" a b\n"].concat());
        assert_eq!(payload(b"t stdout P part\n", false), b"part");
        assert_eq!(payload(b"odd\n", false), b"odd\n");
    }
}
