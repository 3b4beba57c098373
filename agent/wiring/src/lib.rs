//! One node without IO: routes the outputs of gossip, the scheduler and address management to each
//! other's inputs, and interprets the records of the map.
//!
//! ```text
//!  datagrams, disk ◀── gossip ──▶ gossip_event ──▶ sched ──▶ sched_output ──▶ start, stop pods
//!                        ▲                                        │
//!                        └─────── records, messages, probes ──────┘
//! ```
//!
//! This is the only wiring. The agent is a [`Shell`] around it on a real machine (`agent::node`),
//! the simulator one on virtual time. A shell owns the cores and does their IO; it
//! decides nothing.

pub mod addresses;
mod app;
pub mod availability;
pub mod floating;
pub mod hosts;
pub mod images;
pub mod lease;
pub mod ports;
pub mod routes;
pub mod shutdown;

use std::sync::Arc;

use gossip::{Event, Expect, Gossip, Record, State};
use netshim::ipam;
use records::{Key, chunks};
use releases::Stage;
use sched::paths::{Port, Signal};
use sched::quota::Quota;
use sched::volume::VolumeRecord;
use sched::{MemberState, Owner};
use shutdown::Shutdown;

pub use app::{App, AppError, pinned, read};

/// After a stall this long, other nodes may have replaced this node's pods. A merely busy machine
/// stalls for less; a node that was declared dead sooner learns that from its peers.
pub const AWAY_US: u64 = 3_000_000;

/// The IO and the state around the cores.
pub trait Shell {
    fn gossip(&self) -> &Gossip;
    /// A node's record, as the scheduler has decoded it.
    fn node_record(&self, name: &str) -> Option<Arc<sched::NodeRecord>>;
    /// Steps the gossip core. Its events go to [`gossip_event`] in order, after this call has
    /// returned.
    fn feed_gossip(&mut self, input: gossip::Input<'_>);
    /// Steps the scheduler. Its outputs come to [`sched_output`] in the same way.
    fn feed_sched(&mut self, input: sched::Input<'_>);
    /// Observes a gossip event before the scheduler gets it.
    fn heard(&mut self, event: &Event);
    /// A record other than an app has changed or was deleted.
    fn record(&mut self, record: &Record);
    /// An app has a new version, was deleted (`None`), or cannot be read (`Err`).
    fn app(&mut self, record: &Record, app: Result<Option<App>, AppError>);
    /// A record became void or expired. Unlike a deletion, this stops no pod.
    fn dropped(&mut self, key: &str);
    /// The scheduler wants this pod to run here.
    fn start(&mut self, claim: sched::Claim);
    /// The scheduler wants this pod to stop.
    fn stop(&mut self, claim: String, grace_ms: u64);
    /// A scheduler event for operators.
    fn decided(&mut self, event: sched::Event);
    /// Steps address management. Its outputs go to [`ipam_output`] in the same way.
    fn feed_ipam(&mut self, input: ipam::Input<'_>);
    /// This node's pod addresses were assigned or have changed.
    fn addresses(&mut self, output: ipam::Output);
    fn now_us(&self) -> u64;
    /// The coordinator of releases, with the cores that it reads; `None` if the shell has none.
    fn releases(&mut self) -> Option<(&mut releases::Coordinator, releases::Cores<'_>)> {
        None
    }
    /// Admits and merges a record of a release. Returns the reason for a refusal.
    fn admit(&mut self, record: Record, _is_confirmation: bool) -> Option<String> {
        self.feed_gossip(gossip::Input::PutSigned(record));
        None
    }
    /// A release that this node leads has entered another phase.
    fn release_changed(&mut self, _report: &releases::Report) {}
    /// The shutdown state machine.
    fn shutdown(&mut self) -> &mut Shutdown;
    /// How many pods are here, in whatever state, and how many of them another node may take over.
    fn pods(&self) -> (usize, usize);
    /// Stops all local pods, with at most this grace period.
    fn stop_all(&mut self, grace_ms: u64);
    /// Publishes the node record.
    fn publish(&mut self);
    /// The shutdown is complete.
    fn over(&mut self, purpose: shutdown::Purpose);
    /// Pings the tiebreaker addresses; a reply is [`sched::Input::TiebreakerReplied`].
    fn probe_tiebreaker(&mut self) {}
    /// Probes the overlay's or the API's port of a node; an answer is [`sched::Input::Path`].
    fn probe_path(&mut self, _name: &str, _port: Port) {}
    /// Whether this node runs pods; `false` in maintenance.
    fn serves(&self) -> bool {
        true
    }
}

/// Routes a gossip event.
pub fn gossip_event(shell: &mut impl Shell, event: Event) {
    shell.heard(&event);
    shell.feed_sched(sched::Input::Delay(shell.gossip().stats().delay_us));
    match event {
        // A peer has sent the existing prefix claims.
        Event::Joined { .. } if shell.serves() => shell.feed_ipam(ipam::Input::Synced),
        Event::Member(member) => {
            let state = member_state(member.state);
            shell.feed_sched(sched::Input::Member { name: &member.name, state });
        }
        Event::Forgotten { name } => {
            let state = MemberState::Forgotten;
            shell.feed_sched(sched::Input::Member { name: &name, state });
        }
        Event::Changed(record) => record_changed(shell, &record),
        Event::Dropped { key } => record_dropped(shell, &key),
        Event::Unicast { from, payload } => {
            shell.feed_sched(sched::Input::Message { from: &from, bytes: &payload });
        }
        Event::Unreachable { name } => shell.feed_sched(sched::Input::Unreachable { name: &name }),
        Event::Reachable { name } => gossip_path(shell, &name, Signal::Answered),
        Event::Probed { name } => gossip_path(shell, &name, Signal::Probed),
        Event::IndirectAck { name } => gossip_path(shell, &name, Signal::Stalled),
        Event::Flapping { member, .. } => {
            shell.feed_sched(sched::Input::Flapping { name: &member.name });
        }
        Event::Synced { ticket } => shell.feed_sched(sched::Input::LogSynced { ticket }),
        Event::DeclaredDead => away(shell),
        Event::Left => shutdown_step(shell, shutdown::Input::Left),
        Event::Stalled { stall_us } if stall_us >= AWAY_US => away(shell),
        // The scheduler is told, so that it writes the record again.
        Event::Refused(error) => {
            if let Some(key) = own_record(&error) {
                shell.feed_sched(sched::Input::Unwritten { key, reason: &error.to_string() });
            }
        }
        _ => {}
    }
}

fn gossip_path(shell: &mut impl Shell, name: &str, signal: Signal) {
    shell.feed_sched(sched::Input::Path { name, port: Port::Gossip, signal });
}

fn away(shell: &mut impl Shell) {
    if shell.serves() {
        shell.feed_sched(sched::Input::Away);
    }
}

/// The key of a scheduler's own record that the map refused.
#[must_use]
pub fn own_record(error: &gossip::Error) -> Option<&str> {
    use gossip::Error;

    let (Error::Quota { key, .. } | Error::Exhausted { key } | Error::Body { key, .. }) = error
    else {
        return None;
    };
    let own = matches!(Key::parse(key), Some(Key::Node(_) | Key::Claim(..) | Key::Rollout(..)));
    own.then_some(key)
}

/// Routes a scheduler output.
pub fn sched_output(shell: &mut impl Shell, output: sched::Output) {
    use sched::Output;

    match output {
        Output::Put { key, body } => {
            shell.feed_gossip(gossip::Input::Put { key: &key, body, expect: Expect::Any });
        }
        Output::Delete { key } => shell.feed_gossip(gossip::Input::Delete { key: &key }),
        Output::Send { to, bytes } => {
            let input = gossip::Input::Unicast { to: &to, payload: bytes, relayed: false };
            shell.feed_gossip(input);
        }
        Output::Probe { name } | Output::ProbePath { name, port: Port::Gossip } => {
            shell.feed_gossip(gossip::Input::Probe { name: &name });
        }
        Output::ProbePath { name, port } => shell.probe_path(&name, port),
        Output::SyncLog { ticket } => shell.feed_gossip(gossip::Input::Sync { ticket }),
        Output::ProbeTiebreaker => shell.probe_tiebreaker(),
        // A pod started this late in a shutdown would never be stopped.
        Output::Start(_) if shell.shutdown().is_closed() => {}
        Output::Start(claim) => shell.start(claim),
        Output::Stop { claim, grace_ms } => shell.stop(claim, grace_ms),
        Output::Event(event) => shell.decided(event),
    }
}

/// Steps the shutdown and routes its actions.
pub fn shutdown_step(shell: &mut impl Shell, input: shutdown::Input) {
    use shutdown::Action;

    let now_us = shell.now_us();
    let mut out = Vec::new();
    shell.shutdown().step(now_us, input, &mut out);
    for action in out {
        match action {
            Action::Move => {
                shell.feed_sched(sched::Input::Depart(sched::Departure::SHUTDOWN));
                shell.feed_sched(sched::Input::Drain(true));
                watch_shutdown(shell);
            }
            Action::Stop { grace_ms } => shell.stop_all(grace_ms),
            // Published first, because the leave may follow at once.
            Action::Stay => shell.publish(),
            Action::Leave => shell.feed_gossip(gossip::Input::Leave),
            Action::Over(purpose) => shell.over(purpose),
        }
    }
}

/// Reports the remaining pods to the shutdown. Call it on every turn.
pub fn watch_shutdown(shell: &mut impl Shell) {
    if shell.shutdown().serves() {
        return;
    }
    let gossip = shell.gossip();
    let me = &gossip.me().name;
    let others = gossip.members().filter(|m| m.state.is_live() && m.name != *me).count();
    let (pods, movable) = shell.pods();
    shutdown_step(shell, shutdown::Input::Seen { pods, movable, others });
}

/// Takes the steps of releases that are due. Call it on every turn.
pub fn advance_releases(shell: &mut impl Shell) {
    let now_ms = shell.now_us() / 1000;
    let Some((coordinator, cores)) = shell.releases() else { return };
    for output in coordinator.poll(now_ms, cores) {
        match output {
            releases::Output::Changed(report) => shell.release_changed(&report),
            releases::Output::Publish { commit, hash, records, is_confirmation } => {
                let refusal = records.into_iter().find_map(|it| shell.admit(it, is_confirmation));
                if let Some((reason, (coordinator, _))) = refusal.zip(shell.releases()) {
                    coordinator.refused(now_ms, &commit, hash, reason);
                }
            }
        }
    }
}

fn notify_releases(shell: &mut impl Shell, key: &str) {
    let now_ms = shell.now_us() / 1000;
    if let Some((coordinator, cores)) = shell.releases() {
        coordinator.record_changed(now_ms, key, cores.gossip);
    }
}

/// Routes an output of address management.
pub fn ipam_output(shell: &mut impl Shell, output: ipam::Output) {
    match output {
        ipam::Output::Put { key, body } => {
            shell.feed_gossip(gossip::Input::Put { key: &key, body, expect: Expect::Any });
        }
        output => shell.addresses(output),
    }
}

/// Replays the persisted records, tombstones and members into the scheduler. The caller then
/// reports the node's capacity and surviving pods, and sends [`sched::Input::Recovered`].
pub fn remember(shell: &mut impl Shell) {
    shell.feed_sched(sched::Input::Replaying(true));
    // One by one: unpacked all at once, a large flock's claims would double the agent's memory.
    let mut key = Arc::from("");
    while let Some(record) = shell.gossip().record_after(&key) {
        if !record.is_tombstone() {
            record_changed(shell, &record);
        }
        key = record.key;
    }
    // Pods of deleted apps may have been left here when the agent ended.
    let deleted = shell.gossip().versions("s/").filter(|record| record.is_tombstone());
    let deleted: Vec<Record> = deleted.collect();
    for record in &deleted {
        if let Some(Key::App(namespace, app)) = Key::parse(&record.key) {
            spec(shell, (namespace, app), record.rev, None);
        }
    }
    // Known members count toward the majority even before they answer.
    let me = shell.gossip().me().name.clone();
    let roster = shell.gossip().members().filter(|member| member.name != me);
    let roster: Vec<gossip::Member> = roster.cloned().collect();
    for member in &roster {
        let state = member_state(member.state);
        shell.feed_sched(sched::Input::Member { name: &member.name, state });
    }
    shell.feed_sched(sched::Input::Replaying(false));
}

/// Submits the key records from this node's credentials. Peers reject its records until they have
/// them.
pub fn introduce(shell: &mut impl Shell, keys: impl IntoIterator<Item = Record>) {
    for record in keys {
        let known = shell.gossip().version(&record.key);
        if known.is_none_or(|known| known.rev < record.rev) {
            shell.feed_gossip(gossip::Input::PutSigned(record));
        }
    }
}

/// A record with its chunks joined.
#[must_use]
pub fn whole(gossip: &Gossip, record: &Record) -> Option<Record> {
    chunks::whole(record, |key| gossip.record(key)).map(std::borrow::Cow::into_owned)
}

fn record_changed(shell: &mut impl Shell, record: &Record) {
    notify_releases(shell, &record.key);
    if chunks::parse(&record.key).is_some() {
        // The record that it belongs to follows.
        return;
    }
    let Some(record) = &whole(shell.gossip(), record) else { return };
    let (key, body) = (record.key.as_ref(), record.body.as_deref());
    match Key::parse(key) {
        Some(Key::App(namespace, app)) => app_changed(shell, (namespace, app), record),
        Some(kind @ (Key::Node(_) | Key::Claim(..) | Key::Rollout(..) | Key::Binding(..))) => {
            // The scheduler comes first, so that the shell can share what it has decoded.
            shell.feed_sched(sched::Input::Record { key, body, writer: &record.writer });
            shell.record(record);
            if let Key::Node(name) = kind {
                routes::node_changed(shell, name);
            }
        }
        Some(Key::Quota(namespace)) => {
            let quota = body.and_then(|body| Some((record.rev, Quota::decode(body).ok()?)));
            shell.feed_sched(sched::Input::Quota { namespace, quota });
        }
        Some(Key::Volume(namespace, name)) => {
            // Older builds let a node write keys of unknown kinds under its own name, and the log
            // is not verified again after an upgrade.
            let has_key = |key: Key<'_>| shell.gossip().get(&key.to_string()).is_some();
            let is_forged =
                has_key(Key::NodeKey(&record.writer)) && !has_key(Key::OperatorKey(&record.writer));
            let body = body.filter(|_| !is_forged);
            // Without a record no pod starts and none stops, and the data still blocks the name.
            let volume = body.and_then(|body| VolumeRecord::decode(body).ok());
            let owner = &Owner::named(namespace, name);
            shell.feed_sched(sched::Input::Volume { owner, record: volume });
            shell.record(record);
        }
        Some(Key::Prefix(_)) if shell.serves() => {
            shell.record(record);
            shell.feed_ipam(ipam::Input::Record { key, body });
        }
        _ => shell.record(record),
    }
}

fn record_dropped(shell: &mut impl Shell, key: &str) {
    notify_releases(shell, key);
    if chunks::parse(key).is_some() {
        return;
    }
    shell.dropped(key);
    match Key::parse(key) {
        Some(Key::App(namespace, app)) => shell.feed_sched(sched::Input::Void { namespace, app }),
        Some(Key::Node(_) | Key::Claim(..) | Key::Rollout(..) | Key::Binding(..)) => {
            shell.feed_sched(sched::Input::Record { key, body: None, writer: "" });
        }
        Some(Key::Quota(namespace)) => {
            shell.feed_sched(sched::Input::Quota { namespace, quota: None })
        }
        Some(Key::Volume(namespace, name)) => {
            let owner = &Owner::named(namespace, name);
            shell.feed_sched(sched::Input::Volume { owner, record: None });
        }
        Some(Key::Prefix(_)) if shell.serves() => {
            shell.feed_ipam(ipam::Input::Record { key, body: None });
        }
        _ => {}
    }
}

/// An operator submitted, stopped or deleted an app.
fn app_changed(shell: &mut impl Shell, place: (&str, &str), record: &Record) {
    let app = record.body.as_deref().map(|body| read(place.0, place.1, body)).transpose();
    if let Ok(app) = &app {
        spec(shell, place, record.rev, app.as_ref());
    }
    shell.app(record, app);
}

fn spec(
    shell: &mut impl Shell,
    (namespace, app): (&str, &str),
    generation: u64,
    submitted: Option<&App>,
) {
    // A release confirms all of its apps at once, which ends their own trials.
    let is_open = |app: &&App| Stage::of(&app.submission, generation) != Some(Stage::Confirm);
    shell.feed_sched(sched::Input::Spec {
        namespace,
        app,
        generation,
        spec: submitted.map(|app| app.spec.clone()),
        fallback: submitted.filter(is_open).and_then(|app| Some(app.fallback.as_ref()?.0.clone())),
        stopped: submitted.is_none_or(|app| app.submission.stopped),
    });
}

fn member_state(state: State) -> MemberState {
    match state {
        State::Alive => MemberState::Alive,
        State::Suspect => MemberState::Suspect,
        State::Dead => MemberState::Dead,
        State::Left => MemberState::Left,
    }
}
