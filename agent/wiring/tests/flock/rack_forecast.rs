//! The forecast of each rack's loss.

use sched::volume::{ReplicaReport, VolumeRecord, volume_key};
use sched::{Input, NodeRecord, Owner, RackForecast, RackLoss};

use crate::harness::{Flock, S, app, spec};

fn forecast(flock: &mut Flock) -> Vec<RackLoss> {
    let sched = &mut flock.nodes.get_mut("n0").unwrap().sched;
    let mut forecast = RackForecast::default();
    while !forecast.is_done() {
        forecast = sched.forecast_racks(forecast);
    }
    forecast.into_losses()
}

fn announce(flock: &mut Flock, name: &str, change: impl FnOnce(&mut NodeRecord)) {
    let record = &mut flock.nodes.get_mut(name).unwrap().record;
    change(record);
    let record = record.clone();
    flock.step(name, Input::SelfRecord(record));
}

fn waiting(loss: &RackLoss) -> u32 {
    loss.waiting.values().map(|pods| pods.len() as u32).sum()
}

#[test]
fn one_rack_has_no_forecast_and_two_have_no_majority() {
    assert_eq!(forecast(&mut Flock::new(3, 1)), []);
    let mut flock = Flock::new(3, 2);
    flock.submit(&app("web", "replicas = 2", ""), false);
    flock.run(5 * S);
    let [large, small] = &forecast(&mut flock)[..] else { panic!("two racks") };
    assert_eq!((&*large.rack, large.nodes, large.keeps_majority), ("r0", 2, false));
    assert!(!large.survives && large.has_room && large.replaced == 0);
    assert_eq!(large.waiting["the other nodes are no majority"].len(), 1);
    assert!(small.survives && small.keeps_majority && small.replaced == 1, "{small:?}");
}

/// Above 16 nodes, most apps are placed by a shortcut.
#[test]
fn the_forecast_comes_true() {
    let hard = "[place]\nspread = [{ by = \"rack\", mode = \"hard\" }]";
    let apart = "[place]\napart = [{ apps = \"app == a\", by = \"rack\" }]";
    let unique = "[place]\nunique = \"host\"";
    // Each node has room for four pods.
    for (nodes, replicas, place, waits, has_room) in [
        (6, 6, "", 0, true),
        (6, 9, "", 2, false),
        (6, 6, hard, 0, true),
        (6, 9, hard, 2, false),
        (18, 24, "", 0, true),
        (18, 27, "", 6, false),
        (18, 24, hard, 0, true),
        (18, 18, unique, 12, true),
        (18, 3, apart, 1, true),
    ] {
        let mut flock = Flock::new(nodes, 3);
        let names = if place == apart { &["a"][..] } else { &["a", "b"] };
        for name in names {
            let sections = format!("cpu = 1\n{place}");
            flock.submit(&app(name, &format!("replicas = {replicas}"), &sections), false);
        }
        flock.run(15 * S);
        let all = forecast(&mut flock);
        assert_eq!(all, forecast(&mut flock), "it leaves no trace");
        let loss = &all[2];
        assert_eq!((waiting(loss), loss.has_room, loss.survives), (waits, has_room, has_room));
        let pods = replicas * names.len() as u32;
        assert_eq!(loss.replaced + waits, pods / 3, "{loss:?}");
        (2..nodes).step_by(3).for_each(|number| flock.kill(&format!("n{number}")));
        flock.run(90 * S);
        let up = flock.up();
        let ready = |app: &&str| up.iter().map(|node| flock.ready_on(node, app)).sum::<u32>();
        assert_eq!(names.iter().map(ready).sum::<u32>(), pods - waits, "{nodes} {place}");
        let left = forecast(&mut flock);
        assert!(left.len() == 2 && left.iter().all(|loss| !loss.keeps_majority), "{left:?}");
    }
}

#[test]
fn apps_with_volumes_stop_or_lose_their_majority() {
    let mut flock = Flock::new(6, 3);
    for (name, replicas, racks) in
        [("good", 3, "r0, r1, r2"), ("bad", 3, "r0, r1"), ("one", 1, "r2")]
    {
        let text = format!(
            "app = '{name}'\nreplicas = {replicas}\nplace.require = ['rack in [{racks}]']\n\
             volume = [{{ name = 'v', kind = 'local' }}]\n[[container]]\nname = 'c'\nimage = 'i:1'\n\
             mounts = [{{ volume = 'v', path = '/v' }}]"
        );
        flock.submit(&spec(&text), false);
    }
    let files = Owner::named("shop", "files");
    let record = VolumeRecord { epoch: 1, ..VolumeRecord::default() };
    flock.write(&volume_key(&files), Some(record.encode()), "operator");
    announce(&mut flock, "n2", |it| (it.data, it.epochs) = (vec![files.hash()], vec![1]));
    flock.run(30 * S);
    let mut all = forecast(&mut flock);
    let last = all.pop().unwrap();
    assert!(!last.survives && last.apps_without_majority.is_empty());
    assert_eq!(last.stopped_apps, ["default/one"]);
    assert_eq!(last.unreachable_volumes[1..], ["one.0", "shop/files"]);
    assert_eq!(last.waiting["their volumes are on it"].len(), 2);
    all.sort_by_key(waiting);
    assert!(all[0].survives && waiting(&all[0]) == 2, "{all:?}");
    assert!(!all[1].survives && all[1].apps_without_majority == ["default/bad"], "{all:?}");
}

#[test]
fn replicated_volumes_lose_their_majority_or_their_copy() {
    let mut flock = Flock::new(6, 3);
    for (set, name, [primary, secondary, witness], is_redundant) in [
        (1, "spread", ["n0", "n1", "n2"], true),
        (2, "crowded", ["n0", "n1", "n4"], true),
        (3, "behind", ["n2", "n1", "n0"], false),
    ] {
        let record =
            VolumeRecord { epoch: 1, on_network: true, replica_set: set, ..Default::default() };
        flock.write(&volume_key(&Owner::named("default", name)), Some(record.encode()), "operator");
        for node in [primary, secondary, witness] {
            let report = ReplicaReport {
                epoch: 1,
                primary: primary.into(),
                secondary: secondary.into(),
                witness: witness.into(),
                is_redundant,
                can_serve: node == primary || (node == secondary && is_redundant),
                ..ReplicaReport::default()
            };
            announce(&mut flock, node, |it| _ = it.replicas.insert(set, report));
        }
    }
    flock.run(5 * S);
    let verdict = |loss: RackLoss| {
        (loss.survives, loss.volumes_without_majority.concat(), loss.volumes_without_copy.concat())
    };
    let wanted = [(true, "", ""), (false, "crowded", ""), (false, "", "behind")];
    let wanted = wanted.map(|(survives, a, b)| (survives, a.to_owned(), b.to_owned()));
    assert_eq!(Vec::from_iter(forecast(&mut flock).into_iter().map(verdict)), wanted);
}
