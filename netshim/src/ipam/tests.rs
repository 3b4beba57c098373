use std::sync::LazyLock;

use compact::BTreeMap;
use proptest::prelude::*;

use super::*;
use crate::Error;

/// A node that is fed its own writes, as the map does.
struct Rig {
    ipam: Ipam,
    now_us: u64,
}

impl Rig {
    fn new(node: &str) -> Self {
        Self { ipam: Ipam::new(node, b"flock", OVERLAY4), now_us: 0 }
    }

    fn step(&mut self, input: Input<'_>) -> Vec<Output> {
        let mut out = Vec::new();
        self.ipam.step(self.now_us, input, &mut out);
        for at in 0.. {
            let Some(output) = out.get(at).cloned() else { break };
            if let Output::Put { key, body } = output {
                let input = Input::Record { key: &key, body: Some(&body) };
                self.ipam.step(self.now_us, input, &mut out);
            }
        }
        out
    }

    fn claims(&mut self, node: &str, index: u16) -> Vec<Output> {
        let body = Claim { index }.encode();
        self.step(Input::Record { key: &key(node), body: Some(&body) })
    }

    fn goes(&mut self, node: &str) -> Vec<Output> {
        self.step(Input::Record { key: &key(node), body: None })
    }

    fn after(&mut self, wait_us: u64) -> Vec<Output> {
        self.now_us += wait_us;
        self.step(Input::Timer)
    }

    /// A node that holds the first prefix of its order.
    fn holding(node: &str) -> (Self, u16) {
        let mut rig = Self::new(node);
        rig.step(Input::Synced);
        rig.after(SETTLE_US);
        let index =
            rig.ipam.prefix4().and_then(|prefix| OVERLAY4.index_of(prefix)).expect("a prefix");
        (rig, index)
    }
}

fn put(index: u16, node: &str) -> Output {
    Output::Put { key: key(node), body: Claim { index }.encode() }
}

/// A name whose claim to this index is stronger, or weaker, than that of `than`.
fn rival(index: u16, than: &str, stronger: bool) -> String {
    let rank = |name: &str| (claims::Probes::of(name).place(index), name.to_owned());
    let names = (0..).map(|n| format!("r{n}"));
    names.into_iter().find(|name| (rank(name) < rank(than)) == stronger).expect("a name")
}

#[test]
fn a_lone_node_gets_its_prefix_after_the_settle_time() {
    let mut rig = Rig::new("n1");
    assert!(rig.after(10).is_empty(), "no claim before the map is there");
    let first = claims::Probes::of("n1").index(0);
    assert_eq!(rig.step(Input::Synced), [put(first, "n1")]);
    assert_eq!(rig.ipam.prefix4(), None);
    assert_eq!(rig.ipam.next_deadline(), Some(10 + SETTLE_US));
    assert!(rig.after(SETTLE_US - 1).is_empty());
    let prefix = OVERLAY4.node(first).unwrap();
    assert_eq!(rig.after(1), [Output::Usable(prefix)]);
    assert_eq!(rig.ipam.prefix4(), Some(prefix));
    assert_eq!(rig.ipam.prefixes_of("n1"), (Some(prefix), rig.ipam.prefix6()));
    assert_eq!(rig.ipam.next_deadline(), None);
}

#[test]
fn claimed_prefixes_are_skipped_even_if_they_could_be_won() {
    let mut rig = Rig::new("n1");
    let order = claims::Probes::of("n1");
    rig.claims(&rival(order.index(0), "n1", false), order.index(0));
    assert_eq!(rig.step(Input::Synced), [put(order.index(1), "n1")]);
}

#[test]
fn a_contested_prefix_stays_with_the_node_that_tries_it_earlier() {
    let (mut rig, index) = Rig::holding("n1");
    let prefix = OVERLAY4.node(index).unwrap();
    let weaker = rival(index, "n1", false);
    assert!(rig.claims(&weaker, index).is_empty(), "everybody sees that it is ours");
    assert_eq!(rig.ipam.prefixes_of(&weaker).0, None);
    assert_eq!(rig.ipam.prefixes_of("n1").0, Some(prefix));

    // Where it holds only the second of its order, another node may come first.
    let mut rig = Rig::new("n1");
    let second = claims::Probes::of("n1").index(1);
    rig.claims(&weaker, index);
    let stronger = rival(second, "n1", true);
    rig.step(Input::Synced);
    rig.after(SETTLE_US);
    let prefix = OVERLAY4.node(second).unwrap();
    assert_eq!(rig.ipam.prefix4(), Some(prefix));
    let out = rig.claims(&stronger, second);
    assert_eq!(out[0], Output::Lost { prefix, to: stronger.clone() });
    assert_eq!(out[1], put(claims::Probes::of("n1").index(2), "n1"));
    assert_eq!(rig.ipam.prefix4(), None);
    assert_eq!(rig.ipam.prefixes_of(&stronger).0, Some(prefix));
}

#[test]
fn the_prefix_of_a_node_that_goes_is_free() {
    let (_, index) = Rig::holding("n1");
    let mut rig = Rig::new("n1");
    rig.claims("old", index);
    rig.goes("old");
    assert_eq!(rig.step(Input::Synced), [put(index, "n1")]);
}

#[test]
fn a_lost_or_altered_claim_is_written_again_but_not_without_pause() {
    let (mut rig, index) = Rig::holding("n1");
    rig.after(SETTLE_US);
    assert_eq!(rig.goes("n1"), [put(index, "n1")]);
    assert!(rig.claims("n1", index ^ 1).is_empty(), "written a moment ago");
    assert_eq!(rig.ipam.next_deadline(), Some(rig.now_us + SETTLE_US));
    assert_eq!(rig.after(SETTLE_US), [put(index, "n1")]);
    assert_eq!(rig.ipam.next_deadline(), None);
    assert_eq!(rig.ipam.prefix4(), OVERLAY4.node(index), "it had it all the time");
}

#[test]
fn a_prefix_is_used_only_once_its_claim_is_in_the_map() {
    let mut ipam = Ipam::new("n1", b"flock", OVERLAY4);
    let mut out = Vec::new();
    ipam.step(0, Input::Synced, &mut out);
    // The map has refused it: it is tried again.
    for turn in 1..4 {
        out.clear();
        ipam.step(turn * SETTLE_US, Input::Timer, &mut out);
        assert!(matches!(out[..], [Output::Put { .. }]), "{out:?}");
    }
}

#[test]
fn a_restarted_node_finds_its_prefix_in_the_map_or_on_its_disk() {
    let mut rig = Rig::new("n1");
    assert_eq!(rig.claims("n1", 77), [Output::Usable(OVERLAY4.node(77).unwrap())]);
    assert!(rig.step(Input::Synced).is_empty());

    let mut rig = Rig::new("n1");
    rig.ipam.restore(OVERLAY4.node(78).unwrap(), &mut Vec::new());
    assert_eq!(rig.ipam.prefix4(), OVERLAY4.node(78));
    assert_eq!(rig.step(Input::Synced), [put(78, "n1")]);
}

/// While it was forgotten, another node took the free prefix. The current user keeps it, regardless
/// of rank.
#[test]
fn a_forgotten_node_that_returns_gives_way() {
    let mut rig = Rig::new("n1");
    let index = claims::Probes::of("n1").index(0);
    let prefix = OVERLAY4.node(index).unwrap();
    rig.ipam.restore(prefix, &mut Vec::new());
    let weaker = rival(index, "n1", false);
    assert!(rig.claims(&weaker, index).is_empty());
    let out = rig.step(Input::Synced);
    assert_eq!(out[0], Output::Lost { prefix, to: weaker });
    assert_eq!(out[1], put(claims::Probes::of("n1").index(1), "n1"));

    // With its claim still in the map it keeps its rank, so a weaker claim made meanwhile loses.
    let mut rig = Rig::new("n1");
    rig.ipam.restore(prefix, &mut Vec::new());
    rig.claims(&rival(index, "n1", false), index);
    rig.claims("n1", index);
    assert!(rig.step(Input::Synced).is_empty());
    assert_eq!(rig.ipam.prefix4(), Some(prefix));
}

#[test]
fn exhaustion_is_reported_once_and_ends_when_a_prefix_is_free() {
    let mut rig = Rig::new("n1");
    for index in 0..PREFIX4_COUNT {
        rig.claims(&format!("o{index}"), index);
    }
    assert_eq!(rig.step(Input::Synced), [Output::Exhausted]);
    assert!(rig.claims("o7", 8).contains(&put(7, "n1")));
}

#[test]
fn invalid_records_change_nothing() {
    let mut rig = Rig::new("n1");
    let body = Claim { index: 1 }.encode();
    let long = key(&"n".repeat(NODE_NAME_MAX_BYTES + 1));
    for key in ["p/", "p/n1/2", "n/n1", "p", "", &long] {
        assert!(rig.step(Input::Record { key, body: Some(&body) }).is_empty(), "{key}");
    }
    let beyond = Claim { index: PREFIX4_COUNT }.encode();
    for body in [&beyond[..], &[0xff; 40], &[]] {
        assert!(rig.step(Input::Record { key: "p/n1", body: Some(body) }).is_empty());
    }
    let later = [&Claim { index: 77 }.encode()[..], b"fields of a later build"].concat();
    assert_eq!(Claim::decode(&later), Some(Claim { index: 77 }));
}

#[test]
fn ipv6_prefixes_differ_by_flock_and_node() {
    let a = prefix6(b"flock", "n1");
    assert_eq!(a, prefix6(b"flock", "n1"));
    assert_ne!(a, prefix6(b"flock", "n2"));
    assert_ne!(a, prefix6(b"other", "n1"));
    assert_eq!(a.len(), 96);
    let ipam = Ipam::new("n2", b"flock", OVERLAY4);
    assert!(ipam.overlay6().contains(a.network()));
    assert_eq!(a.network().octets()[0], 0xfd);
}

#[test]
fn pod_addresses_are_quarantined_before_reuse() {
    let mut pods = PodAddresses::new(OVERLAY4.node(5).unwrap(), prefix6(b"f", "n"));
    let first = pods.allocate(0).unwrap();
    assert_eq!(first.ip4.to_string(), "100.64.5.2");
    assert!(pods.release(0, first, "a"));
    assert!(!pods.release(0, first, "a"), "twice");
    let all: Vec<_> = (0..PODS_MAX - 1).map(|_| pods.allocate(1).unwrap()).collect();
    assert!(all.iter().all(|a| *a != first));
    match pods.allocate(1) {
        Err(Error::AddressesExhausted { free_at_us }) => {
            assert_eq!(free_at_us, Some(REUSE_AFTER_US))
        }
        other => panic!("{other:?}"),
    }
    let again = pods.allocate(REUSE_AFTER_US).unwrap();
    assert_eq!(again.ip4, first.ip4);
    assert_ne!(again.ip6, first.ip6, "an IPv6 address is not used twice");
    assert!(matches!(pods.allocate(u64::MAX), Err(Error::AddressesExhausted { free_at_us: None })));
    assert_eq!(pods.in_use().count(), PODS_MAX);
}

fn subnet() -> PodAddresses {
    PodAddresses::new(OVERLAY4.node(5).unwrap(), prefix6(b"f", "n"))
}

fn start(pods: &mut PodAddresses, now_us: u64, app: &str, count: usize) -> Vec<PodAddr> {
    (0..count).map(|_| pods.allocate_for(now_us, app).unwrap()).collect()
}

fn stop(pods: &mut PodAddresses, now_us: u64, app: &str, addresses: &[PodAddr]) {
    assert!(addresses.iter().all(|addr| pods.release(now_us, *addr, app)));
}

#[test]
fn a_full_node_restarts_its_app_without_waiting() {
    let mut pods = subnet();
    let mut running = start(&mut pods, 0, "web", 250);
    for wave in 0..40 {
        stop(&mut pods, wave, "web", &running.drain(..62).collect::<Vec<_>>());
        running.extend(start(&mut pods, wave, "web", 62));
    }
    stop(&mut pods, 40, "web", &running);
    let others = std::iter::from_fn(|| pods.allocate_for(41, "other").ok());
    assert_eq!(others.count(), 3, "another app gets only the addresses that were never used");
    assert_eq!(pods.available_at_us("other"), Some(40 + REUSE_AFTER_US));
    assert_eq!(pods.available_at_us("web"), Some(0));
}

#[test]
fn a_replacement_gets_another_address_while_there_are_plenty() {
    for (others, is_reused) in [(0, false), (200, true)] {
        let mut pods = subnet();
        start(&mut pods, 0, "other", others);
        let old = start(&mut pods, 0, "db", 1);
        stop(&mut pods, 1, "db", &old);
        let new = start(&mut pods, 2, "db", 1);
        assert_eq!(new[0].ip4 == old[0].ip4, is_reused);
        assert_ne!(new[0].ip6, old[0].ip6);
    }
}

#[test]
fn churn_leaves_addresses_for_all_other_pods() {
    // The addresses of an earlier peak have to leave quarantine although the churn goes on.
    for peak in [0, 200] {
        let mut pods = subnet();
        let earlier = start(&mut pods, 0, "job", peak);
        stop(&mut pods, 0, "job", &earlier);
        let end_us = 2 * REUSE_AFTER_US;
        for now_us in (0..end_us).step_by(50_000) {
            let run = start(&mut pods, now_us, "job", 1);
            stop(&mut pods, now_us, "job", &run);
        }
        start(&mut pods, end_us, "web", 250);
    }
}

proptest::proptest! {
    #[test]
    fn no_app_gets_an_address_that_another_has_just_had(
        steps in proptest::collection::vec((0..3_usize, 0..150_usize, 0..40_000_000_u64), 1..30),
    ) {
        let (mut pods, mut now_us) = (subnet(), 0);
        let mut running: [Vec<PodAddr>; 3] = Default::default();
        let mut released = std::collections::BTreeMap::new();
        for (number, replicas, pause_us) in steps {
            let (app, own) = (["a", "b", "c"][number], &mut running[number]);
            now_us += pause_us;
            let ended = own.split_off(replicas.min(own.len()));
            stop(&mut pods, now_us, app, &ended);
            released.extend(ended.iter().map(|addr| (addr.ip4, (app, now_us))));
            while own.len() < replicas {
                let is_available = pods.available_at_us(app).is_some_and(|at| at <= now_us);
                let given = pods.allocate_for(now_us, app);
                assert_eq!(given.is_ok(), is_available);
                let Ok(addr) = given else { break };
                if let Some((before, at_us)) = released.get(&addr.ip4) {
                    assert!(*before == app || at_us + REUSE_AFTER_US <= now_us);
                }
                own.push(addr);
            }
        }
    }
}

#[test]
fn a_kept_address_goes_to_others_only_when_nothing_else_is_left() {
    let ipam = Rig::new("n1").ipam;
    let mut all = PodAddresses::new("10.1.2.0/24".parse().unwrap(), ipam.prefix6());
    let first = all.allocate_for(0, "a/db").unwrap();
    assert!(all.keep(first.ip4, "a/db.0") && !all.keep(first.ip4, "a/db.0"));
    assert!(!all.keep([10, 9, 9, 9].into(), "a/db.0"), "of another subnet");
    assert_eq!(all.allocate_kept("a/db.0"), None, "it is in use");
    all.release(0, first, "a/db");
    assert_eq!(all.allocate_kept("a/db.0").map(|addr| addr.ip4), Some(first.ip4));
    let again = all.in_use().next().unwrap();
    all.release(0, again, "a/db");
    let mut next = |app| all.allocate_for(2 * REUSE_AFTER_US, app).unwrap().ip4;
    assert!((1..PODS_MAX).all(|n| next(["a/db", "a/web"][n % 2]) != first.ip4));
    assert_eq!(next("a/web"), first.ip4);
    assert_eq!(all.kept().count(), 0);
}

#[test]
fn restored_pods_keep_their_addresses() {
    let (p4, p6) = (OVERLAY4.node(5).unwrap(), prefix6(b"f", "n"));
    let mut before = PodAddresses::new(p4, p6);
    let (a, b) = (before.allocate(0).unwrap(), before.allocate(0).unwrap());
    let mut after = PodAddresses::new(p4, p6);
    assert!(after.restore(a) && after.restore(b) && !after.restore(a));
    assert!(!after.restore(PodAddr { ip4: Ipv4Addr::new(10, 0, 0, 9), ..a }));
    let c = after.allocate(0).unwrap();
    assert!(c.ip4 != a.ip4 && c.ip4 != b.ip4 && c.ip6 != b.ip6);
}

/// Revision, writer, body: the order of the map.
type MapEntry = (u64, String, Vec<u8>);

/// Nodes that exchange claims through a last-writer-wins map, as `gossip` keeps it.
struct Flock {
    nodes: Vec<Ipam>,
    views: Vec<BTreeMap<String, MapEntry>>,
}

impl Flock {
    /// All prefixes but the first 8 are taken, so that the nodes collide.
    fn new(count: usize) -> Self {
        static TAKEN: LazyLock<Claims> = LazyLock::new(|| {
            let mut taken = Claims::new(OVERLAY4.nodes());
            for index in 8..PREFIX4_COUNT {
                taken.set(&format!("o{index}"), Some(index));
            }
            taken
        });
        let node =
            |n| Ipam { claims: TAKEN.clone(), ..Ipam::new(&format!("n{n}"), b"f", OVERLAY4) };
        let nodes = (0..count).map(node).collect();
        Self { nodes, views: vec![BTreeMap::new(); count] }
    }

    fn act(&mut self, at: usize, now_us: u64, input: Input<'_>) {
        let mut out = Vec::new();
        self.nodes[at].step(now_us, input, &mut out);
        for output in out {
            if let Output::Put { key, body } = output {
                let view = &mut self.views[at];
                let rev = view.get(&key).map_or(0, |r| r.0) + 1;
                view.insert(key.clone(), (rev, format!("n{at}"), body.clone()));
                self.act(at, now_us, Input::Record { key: &key, body: Some(&body) });
            }
        }
    }

    fn sync(&mut self, from: usize, to: usize, now_us: u64) -> bool {
        let mut changed = false;
        for (key, record) in self.views[from].clone() {
            let newer = self.views[to]
                .get(&key)
                .is_none_or(|have| (have.0, &have.1, &have.2) < (record.0, &record.1, &record.2));
            if newer {
                changed = true;
                self.views[to].insert(key.clone(), record.clone());
                self.act(to, now_us, Input::Record { key: &key, body: Some(&record.2) });
            }
        }
        changed
    }
}

proptest! {
    // Each case walks the whole prefix table several times.
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Whatever the order of messages and timers, the flock ends with one prefix a node, all
    /// different.
    #[test]
    fn claims_converge(
        count in 2usize..6,
        events in proptest::collection::vec((0usize..6, 0usize..7, 0u64..400_000), 0..120),
    ) {
        let mut flock = Flock::new(count);
        let mut now_us = 0;
        for (a, b, wait_us) in events {
            now_us += wait_us;
            let (a, b) = (a % count, b % (count + 2));
            if b < count {
                flock.sync(a, b, now_us);
            } else if b == count {
                flock.act(a, now_us, Input::Synced);
            } else {
                flock.act(a, now_us, Input::Timer);
            }
        }
        for node in 0..count {
            flock.act(node, now_us, Input::Synced);
        }
        for round in 0.. {
            prop_assert!(round < 100, "does not come to rest");
            let mut changed = false;
            for pair in 0..count * count {
                changed |= flock.sync(pair / count, pair % count, now_us);
            }
            now_us += SETTLE_US;
            for node in 0..count {
                flock.act(node, now_us, Input::Timer);
            }
            if !changed {
                break;
            }
        }
        let held: compact::BTreeSet<_> =
            flock.nodes.iter().filter_map(Ipam::prefix4).collect();
        prop_assert_eq!(held.len(), count);
        for (at, node) in flock.nodes.iter().enumerate() {
            let held = node.prefix4();
            for other in &flock.nodes {
                prop_assert_eq!(other.prefixes_of(&format!("n{at}")).0, held, "all agree");
            }
        }
    }

    #[test]
    fn arbitrary_record_bodies_do_not_panic(body in proptest::collection::vec(any::<u8>(), 0..80), key in "p/n[0-9]|.{0,8}") {
        let mut ipam = Ipam::new("n1", b"f", OVERLAY4);
        let mut out = Vec::new();
        ipam.step(0, Input::Synced, &mut out);
        ipam.step(1, Input::Record { key: &key, body: Some(&body) }, &mut out);
    }
}
