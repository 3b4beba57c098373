//! The disruption gate for pods that their own node wants to stop: for a reboot, a planned drain or
//! a move of their volumes (ADR 051).
//!
//! A request gets the [promises](super::leave) for all of its pods or for none. Pods of a granted
//! request keep running until their node stops them, but no longer promise to stay.

mod voters;

use compact::{BTreeMap, BTreeSet};

use self::voters::Voters;
use super::{Admit, LocalPod, Phase};
use crate::api::{Departure, Permit};
use crate::app::App;
use crate::budget;
use crate::record::ClaimRecord;
use crate::spec::Spec;
use crate::turn::Turn;
use crate::view::AppKey;
use crate::volume::Owner;

type Apps = BTreeMap<AppKey, Box<App>>;

/// A request is checked again after this time and up to half of it more, in milliseconds.
const RETRY_MS: u64 = 400;
/// A request for volumes ends unless it is repeated within this time.
const LEASE_US: u64 = 10_000_000;
/// A node waits this long for pods that can start elsewhere first, even if their apps can spare
/// them.
const MOVE_US: u64 = 30_000_000;

/// What a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Ticket {
    /// All pods but daemons, and the node's votes on replicated volumes.
    Node,
    /// The users of volumes, by the [`Owner::hash`] of the first.
    Volumes(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Waiting,
    AskingPods,
    AskingVoters,
    Granted,
}

#[derive(Debug)]
struct Request {
    /// Unused for [`Ticket::Node`], which takes all.
    claims: BTreeSet<String>,
    stage: Stage,
    /// The pods that may stop so far.
    spared: BTreeSet<String>,
    waits_for: String,
    check_at: u64,
    expires_us: u64,
}

impl Request {
    fn new(now_us: u64) -> Self {
        let (claims, spared, waits_for) = Default::default();
        let (stage, check_at, expires_us) = (Stage::Waiting, now_us, u64::MAX);
        Self { claims, stage, spared, waits_for, check_at, expires_us }
    }

    fn takes(&self, ticket: Ticket, pod: &ClaimRecord) -> bool {
        !pod.daemon && (ticket == Ticket::Node || self.claims.contains(&pod.id))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Gate {
    departure: Departure,
    /// When the node's departure began.
    since_us: u64,
    /// Its pods have been stopped for a planned drain, and none may start.
    is_vacated: bool,
    requests: BTreeMap<Ticket, Request>,
    voters: Voters,
}

impl Gate {
    /// Whether a pod may stop at any time, and so must not promise to stay.
    pub(super) fn has_spared(&self, pod: &ClaimRecord) -> bool {
        self.requests.iter().any(|(ticket, request)| match request.stage {
            Stage::Granted => request.takes(*ticket, pod),
            _ => request.spared.contains(&pod.id),
        })
    }

    /// Whether a pod is to move with its volumes, and so needs all other replicas to stay.
    pub(super) fn takes_turns(&self, spec: &Spec, claim: &str) -> bool {
        let moves = |it: &Request| it.stage == Stage::AskingPods && it.claims.contains(claim);
        spec.keeps_volumes_apart() && self.requests.values().any(moves)
    }

    fn is_cleared(&self) -> bool {
        self.requests.get(&Ticket::Node).is_some_and(|request| request.stage == Stage::Granted)
    }

    pub(crate) fn is_forced(&self) -> bool {
        use Departure::{ForcedDrain, Reboot, Vacate};
        matches!(
            self.departure,
            Reboot { is_forced: true } | Vacate { is_forced: true } | ForcedDrain
        )
    }

    pub(super) fn is_vacated(&self) -> bool {
        self.is_vacated
    }

    /// Fills in the node's record.
    pub(super) fn describe(&self, record: &mut crate::NodeRecord) {
        let request = self.requests.get(&Ticket::Node);
        record.waits_for = request.map(|request| request.waits_for.clone()).unwrap_or_default();
        (record.has_gate, record.is_cleared) = (true, self.is_cleared());
        record.is_vacated = self.is_vacated;
    }

    /// A pod has changed. One that has become ready may be needed, which takes a permit back.
    pub(crate) fn check_again(&mut self, now_us: u64) {
        let granted = self.requests.values_mut().filter(|it| it.stage == Stage::Granted);
        granted.for_each(|request| request.check_at = now_us);
    }

    /// Notes that enough other replicas have promised to outlast a pod.
    pub(super) fn spare(&mut self, pod: &ClaimRecord) {
        for (ticket, request) in &mut self.requests {
            if request.stage == Stage::AskingPods && request.takes(*ticket, pod) {
                request.spared.insert(pod.id.clone());
            }
        }
    }

    /// The answer to a request for the users of volumes.
    pub(crate) fn permit(&self, volume: u64) -> Permit<'_> {
        match self.requests.get(&Ticket::Volumes(volume)) {
            _ if self.is_cleared() || self.is_forced() => Permit::Granted,
            Some(request) if request.stage == Stage::Granted => Permit::Granted,
            Some(request) if !request.waits_for.is_empty() => Permit::Refused(&request.waits_for),
            _ => Permit::Pending,
        }
    }

    pub(super) fn next_deadline(&self) -> Option<u64> {
        let stops = (self.departure == Departure::ForcedDrain).then_some(self.since_us + MOVE_US);
        let checks = self.requests.values().map(|request| request.check_at);
        checks.chain(stops.filter(|_| self.since_us != 0)).min()
    }
}

impl Admit {
    pub(crate) fn set_departure(&mut self, turn: &mut Turn<'_>, departure: Departure) {
        let gate = &mut self.gate;
        if std::mem::replace(&mut gate.departure, departure) == departure {
            return;
        }
        gate.is_vacated = match departure {
            Departure::Vacate { .. } | Departure::SHUTDOWN => gate.is_vacated,
            departure => departure == Departure::Vacated,
        };
        gate.since_us = turn.now_us.max(1);
        if matches!(departure, Departure::Stay | Departure::ForcedDrain) {
            gate.requests.remove(&Ticket::Node);
        } else {
            let request = gate.requests.entry(Ticket::Node);
            request.or_insert_with(|| Request::new(turn.now_us)).check_at = turn.now_us;
        }
        self.write_node(turn);
    }

    /// Asks whether the users of these volumes may stop, or keeps that request alive.
    pub(crate) fn ask_to_move(&mut self, now_us: u64, group: &[Owner]) {
        let Some(first) = group.first() else { return };
        let uses = |pod: &ClaimRecord| group.iter().any(|owner| pod.uses(owner));
        self.ask_for_users(now_us, first.hash(), &uses);
    }

    pub(super) fn ask_for_users(
        &mut self,
        now_us: u64,
        volume: u64,
        uses: &dyn Fn(&ClaimRecord) -> bool,
    ) {
        let users = self.local_pods.values().filter(|pod| uses(&pod.record));
        let claims = users.map(|pod| pod.record.id.clone()).collect();
        let request = self.gate.requests.entry(Ticket::Volumes(volume));
        let request = request.or_insert_with(|| Request::new(now_us));
        if request.claims != claims {
            *request = Request { claims, ..Request::new(now_us) };
        }
        request.expires_us = now_us + LEASE_US;
    }

    /// Takes each request as far as it can go now.
    pub(crate) fn advance_gate(&mut self, turn: &mut Turn<'_>, apps: &mut Apps) {
        if self.gate.requests.is_empty() && self.gate.departure == Departure::Stay {
            return;
        }
        self.gate.requests.retain(|_, request| request.expires_us > turn.now_us);
        let before = (self.gate.is_cleared(), self.gate.is_vacated);
        let mut has_news = false;
        for ticket in Vec::from_iter(self.gate.requests.keys().copied()) {
            let Some((stage, waits_for)) = self.next_stage(turn, apps, ticket) else { continue };
            let Some(request) = self.gate.requests.get_mut(&ticket) else { continue };
            (request.stage, request.check_at) = (stage, turn.after(RETRY_MS));
            if let Some(waits_for) = waits_for {
                request.spared.clear();
                has_news |= ticket == Ticket::Node && request.waits_for != waits_for;
                request.waits_for = waits_for;
            }
        }
        self.stop_for_departure(turn, apps);
        if has_news || before != (self.gate.is_cleared(), self.gate.is_vacated) {
            self.write_node(turn);
        }
    }

    /// A request's next stage, with its reason to wait if that is decided. `None`: no change.
    fn next_stage(
        &mut self,
        turn: &mut Turn<'_>,
        apps: &mut Apps,
        ticket: Ticket,
    ) -> Option<(Stage, Option<String>)> {
        let request = self.gate.requests.get(&ticket)?;
        let (stage, is_due) = (request.stage, request.check_at <= turn.now_us);
        let granted = Some((Stage::Granted, Some(String::new())));
        match stage {
            Stage::Waiting | Stage::Granted if !is_due => return None,
            _ if self.gate.is_forced() || !turn.view.carries_packets(turn.me()) => return granted,
            _ if !self.recovered => return Some((Stage::Waiting, None)),
            Stage::Waiting | Stage::Granted => {
                // A replica that fails before the node has gone down closes the gate again.
                if let Some(obstacle) = self.obstacle(turn, apps, ticket) {
                    return Some((Stage::Waiting, Some(obstacle)));
                }
                if stage == Stage::Granted {
                    return granted;
                }
                self.gate.requests.get_mut(&ticket)?.stage = Stage::AskingPods;
                for (key, id) in self.unspared(turn, apps, ticket) {
                    self.collect_promises(turn, &key, apps.get_mut(&key)?, &id);
                }
            }
            Stage::AskingPods | Stage::AskingVoters => {}
        }
        let unspared = self.unspared(turn, apps, ticket);
        let is_asking = |id: &String| self.local_pods[id].leave.is_some();
        if let Some((key, _)) = unspared.iter().find(|(_, id)| !is_asking(id)) {
            let reason = format!("too few other replicas of app {key} confirm that they stay");
            return Some((Stage::Waiting, Some(reason)));
        }
        let pending = |next| (is_due || next != stage).then_some((next, None));
        if !unspared.is_empty() {
            return pending(Stage::AskingPods);
        }
        if ticket != Ticket::Node {
            return granted;
        }
        if stage != Stage::AskingVoters {
            self.gate.voters.ask(turn);
        }
        match self.gate.voters.poll(turn, is_due) {
            Permit::Granted => granted,
            Permit::Pending => pending(Stage::AskingVoters),
            Permit::Refused(node) => {
                let reason = format!(
                    "node {node}, which votes on the same replicated volume, does not confirm \
                     that it stays"
                );
                Some((Stage::Waiting, Some(reason)))
            }
        }
    }

    /// The ready pods of a request.
    fn serving(&self, ticket: Ticket) -> impl Iterator<Item = &LocalPod> {
        let request = self.gate.requests.get(&ticket);
        let takes = move |pod: &LocalPod| request.is_some_and(|it| it.takes(ticket, &pod.record));
        self.local_pods.values().filter(move |pod| pod.serves() && takes(pod))
    }

    /// Those of them that still need promises.
    fn unspared(&self, turn: &Turn<'_>, apps: &Apps, ticket: Ticket) -> Vec<(AppKey, String)> {
        let spared = self.gate.requests.get(&ticket).map(|request| &request.spared);
        let pods = self.serving(ticket).map(|pod| (AppKey::of(&pod.record), pod.record.id.clone()));
        let needs_promises = |(key, id): &(AppKey, String)| {
            let asks = |app: &App| {
                budget::needed(turn.view, app, turn.me()) > 0
                    || app.wanted().is_some_and(|spec| self.gate.takes_turns(spec, id))
            };
            !spared.is_some_and(|spared| spared.contains(id))
                && apps.get(key).is_some_and(|app| asks(app))
        };
        pods.filter(needs_promises).collect()
    }

    /// Why a request would be refused, as far as this node's view tells.
    fn obstacle(&self, turn: &Turn<'_>, apps: &Apps, ticket: Ticket) -> Option<String> {
        let request = self.gate.requests.get(&ticket)?;
        let goes = |pod: &ClaimRecord| pod.node == turn.me() && request.takes(ticket, pod);
        if ticket == Ticket::Node
            && request.stage != Stage::Granted
            && let Some(pod) = self.serving(ticket).find(|pod| self.is_moving(turn, apps, pod))
        {
            let (namespace, name) = (&pod.record.namespace, pod.record.pod_name());
            return Some(format!("{namespace}/{name} is moving to another node"));
        }
        let keys = BTreeSet::from_iter(self.serving(ticket).map(|pod| AppKey::of(&pod.record)));
        let of_app = |key| budget::obstacle(turn.view, key, apps.get(key)?, turn.me(), &goes);
        let of_volumes = || voters::obstacle(turn.view).filter(|_| ticket == Ticket::Node);
        keys.iter().find_map(of_app).or_else(of_volumes)
    }

    /// Whether it is worth waiting for a pod's coordinator to replace it on another node.
    fn is_moving(&self, turn: &Turn<'_>, apps: &Apps, pod: &LocalPod) -> bool {
        let key = AppKey::of(&pod.record);
        let spec = apps.get(&key).and_then(|app| app.wanted());
        turn.now_us < self.gate.since_us + MOVE_US
            && !turn.is_held
            && spec.is_some_and(|spec| budget::is_replaceable(turn.view, &key, spec, &pod.record))
    }

    /// Stops what a planned or a forced drain has left on the node.
    fn stop_for_departure(&mut self, turn: &mut Turn<'_>, apps: &Apps) {
        let is_planned = matches!(self.gate.departure, Departure::Vacate { .. });
        self.gate.is_vacated |= is_planned && self.gate.is_cleared();
        let is_overdue = self.gate.departure == Departure::ForcedDrain
            && self.gate.since_us != 0
            && turn.now_us >= self.gate.since_us + MOVE_US;
        if !self.gate.is_vacated && !is_overdue {
            return;
        }
        if is_overdue {
            self.gate.since_us = 0;
        }
        let stops = |pod: &&LocalPod| {
            let spec = apps.get(&AppKey::of(&pod.record)).and_then(|app| app.wanted());
            // A forced drain stops those when their volumes have been copied.
            let is_kept = is_overdue && spec.is_some_and(|spec| spec.is_pinned());
            matches!(pod.phase, Phase::Active | Phase::RetryAt(_)) && !pod.record.daemon && !is_kept
        };
        let ids = self.local_pods.values().filter(stops).map(|pod| pod.record.id.clone());
        for id in Vec::from_iter(ids) {
            self.stop(turn, &id);
        }
    }

    /// Answers another voter that wants to go down.
    pub(crate) fn handle_departure(&mut self, turn: &mut Turn<'_>, from: &str, round: u64) {
        let stage = self.gate.requests.get(&Ticket::Node).map(|request| request.stage);
        let goes_first = stage == Some(Stage::AskingVoters) && turn.me() < from;
        let stays = stage != Some(Stage::Granted) && !goes_first;
        self.gate.voters.answer(turn, from, round, stays);
    }

    pub(crate) fn handle_remains(&mut self, from: &str, round: u64, stays: bool) {
        self.gate.voters.answered(from, round, stays);
    }
}
