//! `quelea why`: rejection counts by reason, the nearest miss, and the change that would help.
//!
//! Any node can answer: it filters against its own view, with the code that the coordinator places
//! with.

use std::fmt;

use compact::{BTreeMap, BTreeSet, Sort as _};
use serde::{Deserialize, Serialize};

use crate::app::App;
use crate::coordinator::is_done;
use crate::place::{Misfit, Placement, Reject, Rejections, Tally, fits};
use crate::record::{ClaimRecord, ClaimState};
use crate::sched::Sched;
use crate::spec::units::{show_cpu, show_size};
use crate::spec::{Container, Kind, MEMORY_AT_FIRST, Order, Spec};
use crate::status::{counts, reject_text};
use crate::view::{AppKey, ClaimView};
use crate::volume::Owner;

mod maintenance;
mod volumes;

/// The answer to `quelea why`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Why {
    pub namespace: String,
    pub app: String,
    /// False: no spec of that name is known here.
    pub known: bool,
    pub stopped: bool,
    pub generation: u64,
    pub desired: u32,
    /// Slots with a ready pod of the newest template.
    pub ready: u32,
    /// Slots with a ready pod of any template.
    #[serde(default)]
    pub available: u32,
    /// The node that coordinates it, as seen from here.
    pub coordinator: String,
    /// Why all starts are held; empty when they are not.
    pub held: String,
    /// Slots that are not ready, at most [`SLOTS_MAX`] of them.
    pub slots: Vec<SlotWhy>,
    /// Slots left out of `slots`.
    pub more: u32,
    /// The last failure of this generation whose pod is gone; empty if none.
    #[serde(default)]
    pub past: String,
    /// Why the update to the newest generation failed; empty if it did not.
    #[serde(default)]
    pub fault: String,
    /// It was rolled back because of that.
    #[serde(default)]
    pub undone: bool,
    /// Notes on pods that are ready or still stopping: one line each, at most [`SLOTS_MAX`].
    #[serde(default)]
    pub notes: Vec<String>,
}

/// Slots explained one by one.
pub const SLOTS_MAX: usize = 16;

/// Why one slot is not ready.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct SlotWhy {
    pub slot: u32,
    /// The claim's state, or `pending`.
    pub state: String,
    /// Its node, when it has one.
    pub node: String,
    /// Its last failure, when there was one.
    pub reason: String,
    /// Nodes on the roster.
    pub nodes: u32,
    /// Those among them that would accept it.
    pub feasible: u32,
    /// Why the others were rejected, most common first. Each node counts once, for its first
    /// reason.
    pub rejected: Vec<Rejection>,
    /// The change that would place it; empty if no single one would.
    pub fix: String,
    /// No live node has its current volumes.
    #[serde(default)]
    pub awaits_volumes: bool,
    /// A named volume of it, `[NAMESPACE/]NAME`, whose current copy is on no live node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub awaits_named_volume: Option<String>,
}

/// Nodes rejected for one reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejection {
    /// `memory`, `cpu`, `rack skew`, `unique host`, `require arch == amd64`, ...
    pub reason: String,
    pub nodes: u32,
    /// What was needed and the nearest miss: `need 256Mi; best node r12-n04 has 190Mi free`.
    pub detail: String,
}

impl fmt::Display for SlotWhy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {} {}", self.slot, self.state)?;
        if !self.node.is_empty() {
            write!(f, " on {}", self.node)?;
        }
        if self.nodes > 0 {
            write!(f, ": {} of {} nodes", self.feasible, self.nodes)?;
        }
        if !self.reason.is_empty() {
            write!(f, "\n  last failure: {}", self.reason)?;
        }
        for r in &self.rejected {
            write!(f, "\n  {:>4} rejected {}", r.nodes, r.reason)?;
            if !r.detail.is_empty() {
                write!(f, " ({})", r.detail)?;
            }
        }
        if !self.fix.is_empty() {
            write!(f, "\n  fix: {}", self.fix)?;
        }
        Ok(())
    }
}

impl fmt::Display for Why {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = format!("{}/{}", self.namespace, self.app);
        if !self.known {
            return write!(f, "{name}: no such app");
        }
        if self.stopped {
            write!(f, "{name}: stopped (generation {})", self.generation)?;
            return self.notes.iter().try_for_each(|note| write!(f, "\n  {note}"));
        }
        write!(
            f,
            "{name} generation {}: {} of {} ready",
            self.generation, self.ready, self.desired
        )?;
        if self.available > self.ready {
            write!(f, ", {} more in an earlier version", self.available - self.ready)?;
        }
        if !self.coordinator.is_empty() {
            write!(f, ", coordinated by {}", self.coordinator)?;
        }
        if !self.held.is_empty() {
            write!(f, "\npod starts are on hold: {}", self.held)?;
        }
        if !self.fault.is_empty() {
            write!(f, "\nthe update failed: {}", self.fault)?;
            f.write_str(match self.undone {
                true => {
                    "\n  rolled back to the previous version; fix the spec or the image and \
                     submit it again"
                }
                false => {
                    "\n  the rollout is paused (`on_failure = \"pause\"`); submit a fixed spec to \
                     continue"
                }
            })?;
        }
        for slot in &self.slots {
            write!(f, "\n{name} {slot}")?;
        }
        if self.more > 0 {
            write!(f, "\n… and {} more replicas that need attention", self.more)?;
        }
        if !self.past.is_empty() {
            write!(f, "\n  last failure of this generation: {}", self.past)?;
        }
        for note in &self.notes {
            write!(f, "\n  {note}")?;
        }
        Ok(())
    }
}

/// The next step for a rejection, when no single change to the spec would place the pod.
fn general_advice(reject: &Reject) -> &'static str {
    match reject {
        Reject::Dead => "bring the dead nodes back (`quelea node ls` lists them), or add nodes",
        Reject::Suspect | Reject::NoRecord => {
            "wait for the nodes to respond; the scheduler retries by itself, and `quelea node ls` \
             shows their state"
        }
        Reject::Draining | Reject::Cordoned => "run `quelea node uncordon NODE`, or add nodes",
        Reject::Tiebreaker => "add a node, or run `quelea node set NODE capacity.pods=250`",
        Reject::Architecture => {
            "use an image that also has this architecture, or add a node of the image's own"
        }
        Reject::Require(_) => "change `require` in [place], or add a node whose labels match it",
        Reject::Taint => "add the taint to `tolerate` in [place], or add an untainted node",
        Reject::Lacks(_) => "add a node that has the missing feature",
        Reject::Data => "make the volume's node available; `quelea volume ls` shows which it is",
        Reject::Disk => "free disk space, or lower the volume's `size`",
        Reject::Unique => "add nodes, lower `replicas`, or remove `unique` from [place]",
        Reject::Affinity(_) => "relax `place.with` or `place.apart`, or add nodes",
        Reject::Devices(_) => "stop a pod that uses the device, or add a node that has one",
        Reject::Cpu => "lower the containers' `cpu`, stop other apps, or add nodes",
        Reject::Memory => "lower the containers' `memory`, stop other apps, or add nodes",
        Reject::Pods => {
            "stop other apps, or add nodes; a node's `capacity.pods` can be raised to 250 at most"
        }
        Reject::Unlabelled(_) => "give the nodes the label of the hard spread: `quelea node label`",
        Reject::Skew(_) => "raise `max_skew` in `place.spread`, or make that spread `soft`",
        Reject::Avoided => {
            "the scheduler retries by itself; `quelea events --reason ReplicaRefused` on the \
             coordinator shows each refusal"
        }
    }
}

impl Sched {
    /// Why an app is not as wanted, as seen from this node.
    #[must_use]
    pub fn why(&self, namespace: &str, app: &str) -> Why {
        let key = AppKey::new(namespace, app);
        let mut why = Why { namespace: namespace.into(), app: app.into(), ..Why::default() };
        let Some(app) = self.apps.get(&key).filter(|a| a.generation > 0) else { return why };
        let counts = counts(&self.view, &key, app);
        why.known = true;
        why.stopped = app.stopped;
        (why.fault, why.undone) = (app.fault.clone(), app.undone);
        why.generation = app.generation;
        why.desired = counts.desired;
        (why.ready, why.available) = (counts.ready, counts.available);
        why.coordinator = app.winner.as_ref().map(|(_, w)| w.clone()).unwrap_or_default();
        why.held = self.held().map_or_else(|| Sched::trouble(app), str::to_owned);
        // Unready pods are listed by slot below.
        let tells = |r: &ClaimRecord| r.holds() && (app.stopped || r.ready) && !r.said().is_empty();
        let claims = self.view.claims_of(&key).map(|claim| claim.record);
        let line = |r: &ClaimRecord| {
            let (pod, state, times) = (r.pod_name(), r.state.as_str(), r.restarts);
            let again = if times > 0 { format!(", {times} restarts") } else { String::new() };
            format!("{pod} {state} on {}{again}: {}", r.node, r.said())
        };
        why.notes = claims.filter(|r| tells(r)).take(SLOTS_MAX).map(|r| line(&r)).collect();
        why.notes.extend(
            self.idle_losses(app)
                .iter()
                .take(SLOTS_MAX)
                .map(|loss| self.offline_pool(&loss.owner).unwrap_or_else(|| loss.to_string())),
        );
        let Some(spec) = app.wanted() else { return why };
        if let Some(held) = self.outdated_coordinator(spec, &why.coordinator) {
            why.held = held;
        }
        let spread = self.broken_spread(namespace, key.app());
        why.notes.extend(spread.map(|it| format!("{}; {}", it.summary, it.advice)));
        let missing = if spec.kind == Kind::Daemon {
            self.missing_daemons(&key, app, spec)
        } else {
            self.missing_slots(&key, app, spec)
        };
        why.more = missing.len().saturating_sub(SLOTS_MAX) as u32;
        why.slots = missing.into_iter().take(SLOTS_MAX).collect();
        let failure = app.rollout().map(|r| r.last_failure).unwrap_or_default();
        if !why.slots.iter().any(|slot| slot.reason == failure) {
            why.past = failure;
        }
        why
    }

    fn missing_slots(&self, key: &AppKey, app: &App, spec: &Spec) -> Vec<SlotWhy> {
        let mut best: BTreeMap<u32, ClaimView<'_>> = BTreeMap::new();
        let order = |c: &ClaimView<'_>| {
            let r = &c.record;
            (r.holds(), r.template == app.template, r.ready, r.created_ms)
        };
        let mut completed = BTreeSet::new();
        for claim in self.view.claims_of(key) {
            let r = &claim.record;
            if r.state == ClaimState::Completed && is_done(&self.view, app, r) {
                completed.insert(r.slot);
            }
            if !self.view.is_live(r) {
                continue;
            }
            if best.get(&claim.record.slot).is_none_or(|kept| order(&claim) > order(kept)) {
                best.insert(claim.record.slot, claim);
            }
        }
        let tally = Tally::new(&self.view, key, spec, &|_| false);
        let mut pending: Option<SlotWhy> = None;
        let last_failure = app.rollout().map(|r| r.last_failure).unwrap_or_default();
        let mut list = Vec::new();
        let is_unready = |slot: &u32| best.get(slot).is_none_or(|it| !it.record.ready);
        let first_unready = app.slots().find(is_unready).filter(|_| spec.ordered == Order::Always);
        for slot in app.slots().filter(|slot| !completed.contains(slot)) {
            match best.get(&slot).map(|c| &c.record) {
                None if let Some(first) = first_unready.filter(|first| *first < slot)
                    && self.view.claims_of(key).all(|claim| claim.record.slot != slot) =>
                {
                    let state = format!("waits for {}.{first} to be ready", spec.app);
                    list.push(SlotWhy { slot, state, ..SlotWhy::default() });
                }
                Some(r) if r.holds() && self.is_in_maintenance(&r.node) => {
                    let (node, state) = (r.node.clone(), r.state.as_str().to_owned());
                    let reason =
                        "the pod is unreachable because its node is in maintenance".to_owned();
                    let fix = format!("`quelea node inspect {node}` shows the cause");
                    list.push(SlotWhy { slot, state, node, reason, fix, ..SlotWhy::default() });
                }
                Some(r) if self.is_drained(&r.node) && r.holds() && spec.is_pinned() => {
                    list.push(self.drained_with_volumes(spec, r));
                }
                Some(r) if self.is_drained(&r.node) && r.holds() && !spec.kind.is_work() => {
                    let state = format!("{}, blocks the drain", r.state.as_str());
                    let mut answer = self.pending(key, spec, slot, &tally);
                    if let Some(wait) =
                        self.drain_wait(key, app, r).filter(|_| !answer.can_surge(spec))
                    {
                        answer.fix = wait;
                    }
                    let may_move = app.permitted(r.template).is_some();
                    if spec.update.paused && r.template != app.template && !may_move {
                        answer.fix = format!(
                            "the rollout is paused, and this pod's old version can no longer be \
                             started: run `quelea app resume {key}` or `quelea rollback {key}`"
                        );
                    }
                    list.push(SlotWhy { state, node: r.node.clone(), ..answer });
                }
                Some(r) if self.view.is_ready(r) && r.template == app.template => {}
                Some(r) if r.awaits_address => {
                    let (node, state) = (r.node.clone(), "is waiting for a pod address".to_owned());
                    let fix =
                        "wait a minute: the free ones are in quarantine after other apps' pods";
                    list.push(SlotWhy { slot, state, node, fix: fix.into(), ..SlotWhy::default() });
                }
                Some(r) if r.holds() => {
                    let old = r.template != app.template;
                    let state =
                        if old { "runs an older version".into() } else { r.state.as_str().into() };
                    let reason = if old { r.reason.clone() } else { r.said() };
                    let node = r.node.clone();
                    // The old pod stays while the new version's volumes are lost or apart.
                    let waits = old
                        && spec.attachments(slot).next().is_none()
                        && self.volume_wait(spec, slot).is_some();
                    let misfits = self
                        .record_of(&node)
                        .is_some_and(|it| crate::place::fits(spec, it).is_err());
                    let answer =
                        (waits || (old && misfits)).then(|| self.pending(key, spec, slot, &tally));
                    list.push(SlotWhy { slot, state, node, reason, ..answer.unwrap_or_default() });
                }
                failed => {
                    // All empty slots of an app have the same answer, unless each waits for its own
                    // files.
                    if spec.has_data_per_slot() {
                        pending = None;
                    }
                    let answer =
                        pending.get_or_insert_with(|| self.pending(key, spec, slot, &tally));
                    let reason = failed
                        .map_or(last_failure.clone(), |r| format!("{}: {}", r.node, r.reason));
                    let mut why = SlotWhy { slot, reason, ..answer.clone() };
                    let wait_s = spec.partition.replace_after_ms / 1000;
                    let mut lost =
                        self.dead_nodes().flat_map(|node| self.view.claims_at(key, node));
                    if wait_s > 0 && why.feasible > 0 && lost.any(|pod| pod.slot == slot) {
                        why.fix = format!(
                            "its pod may still run on a dead node; wait until that has been away \
                             for {wait_s} s, or lower `replace_after` in [partition]"
                        );
                    }
                    if let Some(wait) = self.planned_wait(app, spec, slot) {
                        (why.fix, why.awaits_volumes, why.awaits_named_volume) =
                            (wait, false, None);
                    }
                    list.push(why);
                }
            }
        }
        list
    }

    fn is_in_maintenance(&self, node: &str) -> bool {
        self.view.nodes.get(node).is_some_and(crate::view::Node::in_maintenance)
    }

    fn is_drained(&self, node: &str) -> bool {
        self.view.nodes.get(node).is_some_and(|node| node.draining())
    }

    pub(crate) fn pending(&self, key: &AppKey, spec: &Spec, slot: u32, tally: &Tally) -> SlotWhy {
        let avoid = |_: &str| false;
        let placement =
            Placement { view: &self.view, key, spec, slot, tally, avoid: &avoid, moves: false };
        let (feasible, rejected) = placement.filter();
        let mut list: Vec<Rejection> = rejected
            .iter()
            .map(|(reject, nodes)| Rejection {
                reason: reject_text(reject, spec, tally),
                nodes: nodes.len() as u32,
                detail: self.detail(reject, nodes, spec, tally),
            })
            .collect();
        list.stable_sort_by_key(|r| std::cmp::Reverse(r.nodes));
        let (fix, lost) = match self.volume_wait(spec, slot) {
            _ if !feasible.is_empty() => (String::new(), None),
            // Without its files it starts on no node, whatever else they lack.
            Some(wait) => (wait.fix, wait.lost),
            None => {
                let fix = self.move_advice(spec, slot);
                (fix.unwrap_or_else(|| self.fix(&placement, &rejected)), None)
            }
        };
        SlotWhy {
            slot,
            state: "pending".into(),
            nodes: self.roster() as u32,
            feasible: feasible.len() as u32,
            rejected: list,
            fix,
            awaits_volumes: lost.as_ref().is_some_and(|owner| !owner.is_named()),
            awaits_named_volume: lost.filter(Owner::is_named).map(|owner| owner.to_string()),
            ..SlotWhy::default()
        }
    }

    /// The need and the nearest miss among the nodes rejected for one reason.
    fn detail(&self, reject: &Reject, nodes: &[&str], spec: &Spec, tally: &Tally) -> String {
        let free = |name: &&&str| self.view.nodes.get(**name).map(|n| n.free()).unwrap_or_default();
        match reject {
            Reject::Cpu => {
                let Some(best) = nodes.iter().max_by_key(|n| free(n).cpu_milli) else {
                    return String::new();
                };
                let have = show_cpu(free(&best).cpu_milli);
                format!("need {}; best node {best} has {have} free", show_cpu(spec.cpu_milli()))
            }
            Reject::Memory => {
                let Some(best) = nodes.iter().max_by_key(|n| free(n).memory_bytes) else {
                    return String::new();
                };
                let have = show_size(free(&best).memory_bytes);
                format!("need {}; best node {best} has {have} free", show_size(spec.memory_bytes()))
            }
            Reject::Disk => {
                let free = |name: &&str| {
                    self.view.nodes.get(*name)?.record.as_ref()?.room_for(spec.local_class())
                };
                let best = nodes.iter().filter_map(|n| Some((free(n)?, n))).max();
                let need = show_size(spec.volume_bytes());
                best.map_or_else(String::new, |(have, best)| {
                    let record = self.view.nodes.get(*best).and_then(|it| it.record.as_ref());
                    if record.is_some_and(|it| it.disk_failing) {
                        return format!("the disk of {best} is failing, and gets no new volumes");
                    }
                    format!(
                        "need {need} for volumes; best node {best} has {} free",
                        show_size(have)
                    )
                })
            }
            Reject::Devices(at) => {
                let Some((kind, need)) = spec.devices().into_iter().nth(*at) else {
                    return String::new();
                };
                let free = |name: &&str| Some(self.view.nodes.get(*name)?.free_devices(&kind));
                let best = nodes.iter().filter_map(|name| Some((free(name)?, *name))).max();
                let (have, best) = best.unwrap_or_default();
                format!("need {need}; best node {best} has {have} free")
            }
            Reject::Taint => {
                let labels = nodes.iter().filter_map(|n| self.view.nodes.get(*n)?.record.as_ref());
                let taints = labels.filter_map(|record| spec.place.untolerated(&record.labels));
                Vec::from_iter(taints.collect::<BTreeSet<_>>()).join(", ")
            }
            Reject::Skew(level) => {
                let Some(spread) = spec.place.spread.get(*level) else { return String::new() };
                let domain = |name: &&str| {
                    let domain = self.view.nodes.get(*name).map_or("", |n| n.label(&spread.by));
                    (tally.domain(*level, domain), domain.to_owned())
                };
                let Some((count, domain)) = nodes.iter().map(domain).min() else {
                    return String::new();
                };
                format!("max_skew {}; {domain} has the fewest pods: {count}", spread.max_skew)
            }
            Reject::Dead | Reject::Suspect | Reject::Draining | Reject::Cordoned
                if nodes.len() <= 3 =>
            {
                nodes.join(", ")
            }
            _ => String::new(),
        }
    }

    /// The one change that would place it on the most nodes.
    fn fix(&self, placement: &Placement<'_>, rejected: &Rejections<'_>) -> String {
        let spec = placement.spec;
        let mut best = (0, String::new());
        let mut advice = String::new();
        let mut attempt = |changed: &Spec, text: String| {
            let tally = Tally::new(placement.view, placement.key, changed, &|_| false);
            let nodes = Placement { spec: changed, tally: &tally, ..*placement }.filter().0.len();
            if nodes > best.0 {
                best = (nodes, text);
            }
        };
        for reject in rejected.keys() {
            let mut changed = spec.clone();
            match reject {
                Reject::Require(at) => {
                    let expr = changed.place.require.remove(*at);
                    attempt(&changed, format!("remove `{expr}` from `place.require`"));
                }
                Reject::Lacks(at) => {
                    let demand = spec.demands().into_iter().nth(*at);
                    let mut text =
                        demand.map_or_else(String::new, |d| d.fix(Some(&spec.namespace)));
                    // A setting helps only on a node that has the replica's volumes.
                    if let Some(homes) = self.view.homes(spec, placement.slot) {
                        let Some(home) = rejected[reject].iter().find(|it| homes.contains(*it))
                        else {
                            continue;
                        };
                        text = text.replace("node set NODE ", &format!("node set {home} "));
                    }
                    advice = text;
                }
                Reject::Disk => {
                    advice = "free disk space (`quelea volume ls` lists volumes, `quelea volume \
                              rm` deletes one), or lower the volume's `size`"
                        .into();
                }
                Reject::Taint => {
                    changed.place.tolerate.push("*".into());
                    attempt(&changed, "add the taint to `tolerate` in [place]".into());
                }
                Reject::Devices(_) => {
                    advice = "free a device or add one: `quelea node ls -o wide` shows the CDI \
                              devices (such as GPUs) that each node found in /etc/cdi and \
                              /var/run/cdi"
                        .into();
                }
                Reject::Affinity(_) => {
                    advice = "start the apps that `place.with` names, or add a node or rack that \
                              `place.apart` allows"
                        .into();
                }
                Reject::Unique => {
                    changed.place.unique_host = false;
                    attempt(&changed, "without `unique = \"host\"`".into());
                }
                Reject::Skew(at) => {
                    changed.place.spread[*at].max_skew += 1;
                    let (by, skew) =
                        (&spec.place.spread[*at].by, changed.place.spread[*at].max_skew);
                    attempt(&changed, format!("`max_skew = {skew}` for {by}"));
                }
                Reject::Memory => {
                    let most = rejected[reject].iter().filter_map(|n| self.view.nodes.get(*n));
                    let most = most.map(|n| n.free().memory_bytes).max().unwrap_or(0);
                    let others = spec.containers.iter().skip(1);
                    let held = |c: &Container| c.memory_bytes.unwrap_or(MEMORY_AT_FIRST);
                    let first = most.saturating_sub(others.map(held).sum());
                    if first > 0
                        && let Some(c) = changed.containers.first_mut()
                    {
                        c.memory_bytes = Some(first);
                        let text = format!(
                            "set `memory = \"{}\"` in container {}",
                            show_size(first),
                            c.name
                        );
                        attempt(&changed, text);
                    }
                }
                Reject::Cpu => {
                    let most = rejected[reject].iter().filter_map(|n| self.view.nodes.get(*n));
                    let most = most.map(|n| n.free().cpu_milli).max().unwrap_or(0);
                    let others: u64 = spec.containers.iter().skip(1).map(|c| c.cpu_milli).sum();
                    let first = most.saturating_sub(others);
                    if first > 0
                        && let Some(c) = changed.containers.first_mut()
                    {
                        c.cpu_milli = first;
                        let text =
                            format!("set `cpu = {}` in container {}", show_cpu(first), c.name);
                        attempt(&changed, text);
                    }
                }
                _ => {}
            }
        }
        match best {
            (0, _) if rejected.contains_key(&Reject::Draining) => {
                "uncordon a drained node with `quelea node uncordon NODE`, or add nodes".into()
            }
            (0, _) if rejected.contains_key(&Reject::Cordoned) => {
                "uncordon a node with `quelea node uncordon NODE`, or add nodes".into()
            }
            (0, _) if advice.is_empty() => {
                // The last reason is that of the nodes which passed the most checks.
                let on_home = rejected.keys().rfind(|reject| **reject != Reject::Data);
                on_home.or(rejected.keys().next_back()).map_or("", general_advice).to_owned()
            }
            (0, _) => advice,
            (1, text) => format!("{text} → 1 node"),
            (n, text) => format!("{text} → {n} nodes"),
        }
    }

    fn missing_daemons(&self, key: &AppKey, app: &App, spec: &Spec) -> Vec<SlotWhy> {
        let mut list = Vec::new();
        for (name, node) in &self.view.nodes {
            // A node that lacks a feature is listed, with the fix.
            let meant = match node.record.as_ref().map(|r| fits(spec, r)) {
                Some(Ok(()) | Err(Misfit::Lacks(_))) => true,
                None | Some(Err(_)) => false,
            };
            if !node.live() || !meant {
                continue;
            }
            let claim = self.view.claims_of(key).find(|c| c.record.node == *name);
            let (state, reason) = match claim.as_ref().map(|c| &c.record) {
                Some(r) if self.view.is_ready(r) && r.template == app.template => continue,
                Some(r) if r.state == ClaimState::Failed => ("failed".to_owned(), r.reason.clone()),
                Some(r) => (r.state.as_str().to_owned(), r.reason.clone()),
                None if node.draining() => {
                    ("pending".to_owned(), "the node is draining".to_owned())
                }
                None => ("pending".to_owned(), self.daemon_miss(node, spec)),
            };
            list.push(SlotWhy { state, node: name.clone(), reason, ..SlotWhy::default() });
        }
        list
    }

    fn daemon_miss(&self, node: &crate::view::Node, spec: &Spec) -> String {
        let free = node.free();
        let features = node.record.as_ref().map(|r| &r.features);
        if let Some((_, demand)) = features.and_then(|f| spec.lacking(f)) {
            return format!("the node lacks {demand}: {}", demand.fix(Some(&spec.namespace)));
        }
        let short = spec.devices().into_iter().find(|(kind, need)| node.free_devices(kind) < *need);
        if let Some((kind, need)) = short {
            format!("need {need} {kind} devices; the node has {} free", node.free_devices(&kind))
        } else if free.cpu_milli < spec.cpu_milli() {
            format!(
                "need cpu {}; the node has {} free",
                show_cpu(spec.cpu_milli()),
                show_cpu(free.cpu_milli)
            )
        } else if free.memory_bytes < spec.memory_bytes() {
            let (need, have) = (show_size(spec.memory_bytes()), show_size(free.memory_bytes));
            format!("need memory {need}; the node has {have} free")
        } else {
            String::new()
        }
    }
}
