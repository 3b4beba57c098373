use std::sync::Arc;

use proptest::prelude::*;

use super::*;
use crate::api::MemberState;
use crate::record::claim_id;

/// When the quota was signed.
const REVISION: u64 = 100;

/// A namespace with a quota of pods, on the nodes `up` and `dead`.
struct Namespace {
    view: View,
    apps: BTreeMap<AppKey, App>,
    quota: Quota,
}

fn key(app: &str) -> AppKey {
    AppKey::new("default", app)
}

fn spec(app: &str, replicas: u32, image: &str) -> Arc<Spec> {
    let text = format!(
        "app = \"{app}\"\nreplicas = {replicas}\n[[container]]\nname = \"c\"\nimage = \"{image}\"\n"
    );
    Arc::new(Spec::parse(&text, "spec").unwrap())
}

impl Namespace {
    fn new(pods: u64) -> Self {
        let mut view = View::new("up");
        view.member(0, "dead", MemberState::Dead).unwrap();
        Self { view, apps: BTreeMap::new(), quota: Quota { pods: Some(pods), ..Quota::default() } }
    }

    fn submit(&mut self, app: &str, generation: u64, replicas: u32) {
        let spec = Some(spec(app, replicas, "old"));
        self.apps.entry(key(app)).or_default().apply_submission(generation, spec, None, false);
    }

    /// Starts pods of the app's present generation. Their ids end in the slot's number.
    fn run(&mut self, app: &str, node: &str, slots: &[u32], quota_revision: u64) {
        let App { generation, template, .. } = self.apps[&key(app)];
        for &slot in slots {
            let record = ClaimRecord {
                namespace: "default".into(),
                app: app.into(),
                node: node.into(),
                id: claim_id(&format!("{app}{node}"), slot.into()),
                state: ClaimState::Running,
                slot,
                generation,
                template,
                quota_revision,
                ..ClaimRecord::default()
            };
            assert!(self.view.put_claim(record, None));
        }
    }

    fn ledger(&self) -> Ledger {
        Ledger::new(&self.view, "default", self.apps.iter(), &self.quota, REVISION)
    }

    /// The slots that an app may fill, and those that it has to stop.
    fn verdict(&self, app: &str) -> (Vec<u32>, Vec<u32>) {
        let Some(restriction) = self.ledger().restrictions.remove(&key(app)) else {
            return (self.apps[&key(app)].slots().collect(), Vec::new());
        };
        let slot = |id: &String| self.view.claim(id).unwrap().record.slot;
        (restriction.slots.into_iter().collect(), restriction.excess.iter().map(slot).collect())
    }
}

#[test]
fn an_empty_slot_below_running_ones_needs_a_share_too() {
    let mut namespace = Namespace::new(3);
    namespace.submit("a", 101, 6);
    namespace.run("a", "up", &[2, 3], REVISION);
    assert_eq!(namespace.verdict("a"), (vec![0, 2, 3], vec![]));
}

#[test]
fn a_waiting_update_refills_only_the_slots_that_fit() {
    let mut namespace = Namespace::new(3);
    namespace.submit("a", 101, 4);
    namespace.run("a", "up", &[2, 3], REVISION);
    let (new, old) = (Some(spec("a", 4, "new")), Some(spec("a", 4, "old")));
    namespace.apps.get_mut(&key("a")).unwrap().apply_submission(102, new, old, false);
    assert_eq!(namespace.verdict("a"), (vec![0, 2, 3], vec![]));
    assert!(!namespace.ledger().restrictions[&key("a")].newest);
}

#[test]
fn a_new_submission_does_not_protect_pods_in_excess() {
    let mut namespace = Namespace::new(3);
    for (app, generation) in [("a", 101), ("b", 102)] {
        namespace.submit(app, generation, 2);
        namespace.run(app, "up", &[0, 1], 0);
        namespace.submit(app, generation + 2, 2);
    }
    assert_eq!(namespace.verdict("a"), (vec![0, 1], vec![]));
    assert_eq!(namespace.verdict("b"), (vec![0], vec![1]));
}

#[test]
fn of_an_app_older_than_its_quota_only_slots_taken_since_are_shed() {
    let mut namespace = Namespace::new(1);
    namespace.submit("a", 50, 3);
    namespace.run("a", "up", &[1, 2], 0);
    namespace.run("a", "up", &[0], REVISION);
    assert_eq!(namespace.verdict("a"), (vec![], vec![0]));
}

#[test]
fn lost_pods_are_replaced_up_to_a_lowered_quota() {
    let mut namespace = Namespace::new(3);
    namespace.submit("a", 50, 5);
    namespace.run("a", "up", &[4], 0);
    namespace.run("a", "dead", &[0, 1, 2, 3], 0);
    assert_eq!(namespace.verdict("a"), (vec![0, 1, 4], vec![]));
}

#[test]
fn a_ledger_absorbs_submissions_only_while_all_fit() {
    let mut namespace = Namespace::new(5);
    let mut ledger = namespace.ledger();
    for (app, fits) in [("a", true), ("b", true), ("c", false)] {
        namespace.submit(app, 101, 2);
        let Namespace { view, apps, quota } = &namespace;
        assert_eq!(ledger.absorb(view, &key(app), &apps[&key(app)], quota), fits, "{app}");
    }
}

proptest! {
    #[test]
    fn following_the_ledger_never_exceeds_the_quota(
        limit in 0..12_u64,
        apps in proptest::collection::vec(
            (95..105_u64, proptest::collection::vec(0..3_usize, 0..6)),
            1..4,
        ),
    ) {
        let mut namespace = Namespace::new(limit);
        let names = || (0..apps.len()).map(|number| format!("a{number}"));
        for (app, (generation, slots)) in names().zip(&apps) {
            namespace.submit(&app, *generation, slots.len() as u32);
            for (slot, state) in (0..).zip(slots) {
                if let Some(node) = ["up", "dead"].get(*state) {
                    namespace.run(&app, node, &[slot], REVISION);
                }
            }
        }
        let mut pods = 0;
        for app in names() {
            let (allowed, excess) = namespace.verdict(&app);
            let held = namespace.view.claims_of(&key(&app)).map(|claim| claim.record.slot);
            let kept = held.filter(|slot| !excess.contains(slot));
            pods += kept.chain(allowed).collect::<BTreeSet<_>>().len() as u64;
        }
        prop_assert!(pods <= limit, "{pods} pods");
        prop_assert_eq!(pods, namespace.ledger().reserved.pods);
    }
}
