//! Nodes whose records replicate at once, and one webhook.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::*;

const TICK_S: u64 = 10;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Fault {
    Dead,
    Maintenance,
    Stuck,
    /// It gossips, but reaches neither the webhook nor the API of a peer.
    CutOff,
}

struct Node {
    alerts: Alerts,
    uptime_s: u64,
    is_live: bool,
    records: Vec<Vec<u8>>,
    fault: Option<Fault>,
    /// Consecutive steps with a failed delivery.
    failures: u32,
    /// As in release 0.4, it fires an alert only as the first live node, and only if none is open.
    is_legacy: bool,
}

impl Node {
    fn new(name: &str) -> Self {
        let (uptime_s, records, fault, failures, is_legacy) = Default::default();
        let alerts = Alerts::new(name);
        Self { alerts, uptime_s, is_live: true, records, fault, failures, is_legacy }
    }

    fn runs(&self) -> bool {
        let is_off = self.is_legacy && self.fault == Some(Fault::Maintenance);
        self.is_live && !is_off && self.fault != Some(Fault::Stuck)
    }
}

struct Flock {
    nodes: BTreeMap<String, Node>,
    is_broken: bool,
    /// The only node that sees the problem.
    observer: Option<&'static str>,
    webhook_works: bool,
    is_silenced: bool,
    /// This node sends nothing, and keeps its records.
    thief: &'static str,
}

impl Flock {
    fn new() -> Self {
        Self::of(3)
    }

    fn of(count: u8) -> Self {
        let names = (1..=count).map(|number| format!("n{number}"));
        let nodes = names.map(|name| (name.clone(), Node::new(&name))).collect();
        Self {
            nodes,
            is_broken: true,
            observer: None,
            webhook_works: true,
            is_silenced: false,
            thief: "",
        }
    }

    fn kill(&mut self, name: &str) {
        self.nodes.get_mut(name).unwrap().is_live = false;
    }

    fn start(&mut self, name: &str) {
        let node = self.nodes.get_mut(name).unwrap();
        (node.alerts, node.uptime_s, node.is_live) = (Alerts::new(name), 0, true);
    }

    fn view(&self, name: &str) -> View {
        let id = || Id { name: "A".into(), subject: "a".into() };
        let is_seen = self.is_broken && self.observer.is_none_or(|observer| observer == name);
        let published = self.nodes.iter().flat_map(|(name, node)| {
            node.records.iter().map(|body| (name.clone(), Notification::decode(body).unwrap()))
        });
        let those = |test: fn(&Node) -> bool| {
            let known = self.nodes.iter().filter(|_| !self.nodes[name].is_legacy);
            known.filter(|(_, node)| test(node)).map(|(name, _)| name.clone()).collect()
        };
        View {
            impaired: those(|node| matches!(node.fault, Some(Fault::Maintenance | Fault::Stuck))),
            failing: those(|node| node.failures >= 6 && !node.is_legacy),
            legacy: those(|node| node.is_legacy),
            members: self.nodes.iter().map(|(name, node)| (name.clone(), node.is_live)).collect(),
            published: published.collect(),
            problems: is_seen.then(|| (id(), String::new())).into_iter().collect(),
            silenced: self.is_silenced.then(id).into_iter().collect(),
            observers: self.observer.map(|node| (id(), node.to_owned())).into_iter().collect(),
        }
    }

    /// Returns what the webhook gets. The hold is 30 s.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let (mut got, names) = (Vec::new(), Vec::from_iter(self.nodes.keys().cloned()));
        for name in (0..seconds / TICK_S).flat_map(|_| &names).filter(|name| *name != self.thief) {
            let view = self.view(name);
            let Some(node) = self.nodes.get_mut(name).filter(|node| node.runs()) else { continue };
            node.uptime_s += TICK_S;
            let mut due = node.alerts.step(node.uptime_s, 30, &view);
            if node.is_legacy {
                let is_first = view.members.keys().find(|it| view.members[*it]) == Some(name);
                due.retain(|it| !it.is_firing || (is_first && node.alerts.open().count() == 0));
            }
            let works = self.webhook_works && node.fault != Some(Fault::CutOff);
            node.failures = if works || due.is_empty() { 0 } else { node.failures + 1 };
            for due in due {
                if works {
                    got.push(format!(
                        "{name} {}",
                        if due.is_firing { "fires" } else { "resolves" }
                    ));
                    node.alerts.delivered(node.uptime_s, due);
                }
            }
            node.records = node.alerts.records().into_values().collect();
        }
        got
    }

    /// The problem ends. Only this node says so, once, and no record remains.
    #[track_caller]
    fn assert_resolved_by(mut self, sender: &str) {
        self.is_broken = false;
        assert_eq!(self.run(300), [format!("{sender} resolves")]);
        let dead =
            self.nodes.iter().filter(|(_, node)| !node.is_live).map(|(name, _)| name.clone());
        Vec::from_iter(dead).iter().for_each(|name| self.start(name));
        assert_eq!(self.run(300), [""; 0]);
        assert!(self.nodes.values().all(|n| n.records.is_empty() && n.alerts.latest.is_empty()));
    }
}

#[test]
fn an_alert_fires_after_its_hold_is_retried_and_resolves_once() {
    let mut flock = Flock::new();
    for (is_broken, webhook_works, seconds, expected) in [
        (true, true, 30, &[][..]),
        (false, true, 10, &[]),
        (true, true, 30, &[]),
        (true, false, 30, &[]),
        (true, true, 100, &["n1 fires"]),
        (false, false, 100, &[]),
        (false, true, 10, &["n1 resolves"]),
        (true, true, 40, &["n1 fires"]),
    ] {
        (flock.is_broken, flock.webhook_works) = (is_broken, webhook_works);
        assert_eq!(flock.run(seconds), expected);
    }
    flock.assert_resolved_by("n1");
}

#[test]
fn an_alert_resolves_when_an_earlier_node_has_returned() {
    let mut flock = Flock::new();
    flock.kill("n1");
    assert_eq!(flock.run(100), ["n2 fires"]);
    flock.start("n1");
    assert_eq!(flock.run(100), [""; 0]);
    flock.assert_resolved_by("n2");
}

#[test]
fn an_alert_outlives_its_sender() {
    type Fate = fn(&mut Flock);
    let fates: [(Fate, &str); 4] = [
        (|flock| flock.kill("n1"), "n2"),
        (|flock| flock.start("n1"), "n1"),
        (|flock| drop(flock.nodes.remove("n1")), "n2"),
        (|flock| ["n1", "n2", "n3"].into_iter().for_each(|name| flock.start(name)), "n1"),
    ];
    for (fate, sender) in fates {
        let mut flock = Flock::new();
        assert_eq!(flock.run(100), ["n1 fires"]);
        fate(&mut flock);
        assert_eq!(flock.run(100), [""; 0]);
        flock.start("n2");
        flock.assert_resolved_by(sender);
    }
}

#[test]
fn a_successor_sends_what_could_not_be_delivered() {
    let mut flock = Flock { webhook_works: false, ..Flock::new() };
    flock.run(100);
    flock.kill("n1");
    flock.webhook_works = true;
    assert_eq!(flock.run(10), ["n2 fires"]);
}

#[test]
fn a_dead_observers_alert_stays_open_until_it_or_the_subject_is_gone() {
    let ends: [fn(&mut Flock); 2] =
        [|flock| flock.observer = None, |flock| drop(flock.nodes.remove("n3"))];
    for end in ends {
        let mut flock = Flock { observer: Some("n3"), ..Flock::new() };
        assert_eq!(flock.run(100), ["n3 fires"]);
        flock.kill("n3");
        assert_eq!(flock.run(100), [""; 0]);
        end(&mut flock);
        flock.assert_resolved_by("n1");
    }
}

#[test]
fn steady_growth_is_a_trend_and_one_step_is_not() {
    let (mut steady, mut step) = (DiskTrend::default(), DiskTrend::default());
    for at_s in (0..=7200).step_by(600) {
        assert_eq!(
            steady.hours_left(at_s, (36_000 - at_s) << 20),
            (at_s >= 3600).then_some((36_000 - at_s) / 3600)
        );
        assert_eq!(step.hours_left(at_s, if at_s < 3000 { 9 << 30 } else { 1 << 30 }), None);
    }
}

#[test]
fn a_silence_delays_firing_but_not_resolving() {
    let mut flock = Flock { is_silenced: true, ..Flock::new() };
    assert!(flock.run(600).is_empty());
    flock.is_silenced = false;
    assert_eq!(flock.run(TICK_S), ["n1 fires"]);
    (flock.is_silenced, flock.is_broken) = (true, false);
    assert_eq!(flock.run(TICK_S), ["n1 resolves"]);
}

#[test]
fn a_stolen_node_cannot_suppress_an_alert() {
    for (thief, lie, observer, within_s, sender) in [
        ("n3", Some(1), None, 40, "n1"),
        ("n3", Some(u64::MAX), None, 40, "n1"),
        ("n1", Some(u64::MAX), Some("n2"), 40, "n2"),
        ("n1", None, None, 70, "n2"),
        ("n1", Some(1), None, 640, "n2"),
        ("n2", Some(u64::MAX), None, 640, "n1"),
    ] {
        let mut flock = Flock { observer, thief, ..Flock::new() };
        let record = lie.map(|sequence| {
            let (name, subject) = ("A".into(), "a".into());
            Notification { name, subject, sequence, is_firing: true, summary: String::new() }
        });
        flock.nodes.get_mut(thief).unwrap().records.extend(record.map(|it| it.encode()));
        for _ in 0..2 {
            flock.is_broken = true;
            assert_eq!(flock.run(within_s), [format!("{sender} fires")], "{thief} {lie:?}");
            assert!(flock.run(3600).len() <= 1, "{thief} {lie:?}");
            flock.is_broken = false;
            flock.run(300);
        }
    }
}

#[test]
fn a_lasting_alert_is_repeated_once_also_across_restarts() {
    let mut flock = Flock::new();
    assert_eq!(flock.run(600), ["n1 fires"]);
    assert_eq!(flock.run(3600), ["n2 fires"]);
    ["n1", "n2", "n3"].into_iter().for_each(|name| flock.start(name));
    assert_eq!(flock.run(3600), [""; 0]);
    flock.assert_resolved_by("n2");
}

#[test]
fn alerts_fire_and_resolve_once_whichever_node_has_a_fault() {
    for seed in 0..500 {
        let mut rng = StdRng::seed_from_u64(seed);
        let count: u8 = rng.random_range(2..=6);
        let mut flock = Flock::of(count);
        let victim = rng.random_range(1..=count.min(3));
        let faults = [Fault::Dead, Fault::Maintenance, Fault::Stuck, Fault::CutOff];
        let fault = faults[rng.random_range(0..faults.len())];
        let upgraded = (victim - 1 + rng.random_range(1..count)) % count + 1;
        for (number, node) in (1..).zip(flock.nodes.values_mut()) {
            // An older build does not report the health of its tasks.
            let must_report = number == victim && matches!(fault, Fault::Stuck | Fault::CutOff);
            node.is_legacy = number != upgraded && !must_report && rng.random_bool(0.4);
        }
        let fault_phase = rng.random_range(0..4);
        for (phase, word) in ["fires", "resolves", "fires", "resolves"].into_iter().enumerate() {
            flock.is_broken = word == "fires";
            let mut got = flock.run(TICK_S * rng.random_range(0..6));
            if phase == fault_phase {
                let node = flock.nodes.get_mut(&format!("n{victim}")).unwrap();
                (node.fault, node.is_live) = (Some(fault), fault != Fault::Dead);
            }
            got.extend(flock.run(80));
            let is_right = got.len() == 1 && got[0].ends_with(word);
            assert!(is_right, "seed {seed}: n{victim} {fault:?}, phase {phase}: {got:?}");
        }
    }
}

#[test]
fn a_flock_that_is_all_in_maintenance_still_sends_alerts() {
    let mut flock = Flock::new();
    flock.nodes.values_mut().for_each(|node| node.fault = Some(Fault::Maintenance));
    assert_eq!(flock.run(100), ["n1 fires"]);
    flock.assert_resolved_by("n1");
}
