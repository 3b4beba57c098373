//! Jobs and cron apps: each part is done, each run begins once.

use compact::BTreeMap;
use sched::NodeRecord;

use crate::ends::{end, phase};
use crate::harness::{Flock, MS, S, app, spec};

const MINUTE: u64 = 60 * S;

fn under_way(f: &Flock, app: &str) -> usize {
    f.on(app).values().map(Vec::len).sum()
}

#[test]
fn a_job_does_so_many_parts_and_so_many_at_a_time() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("sums", "kind = \"job\"\ncompletions = 6\nparallelism = 2", ""), false);
    for round in 1..=3 {
        f.run(5 * S);
        assert_eq!((f.starts.len(), under_way(&f, "sums")), (round * 2, 2));
        assert_eq!(
            phase(&f, "n0", "sums").1,
            "running",
            "those whose turn comes later need no place"
        );
        end(&mut f, "sums", true);
    }
    f.run(30 * S);
    assert_eq!((f.starts.len(), phase(&f, "n0", "sums")), (6, (6, "completed".into())));
}

#[test]
fn a_lost_node_does_not_take_a_part_of_a_job_along() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("sums", "kind = \"job\"\ncompletions = 3", ""), false);
    f.run(5 * S);
    assert_eq!(phase(&f, "n0", "sums"), (0, "running".into()));
    f.kill("n1");
    f.run(55 * S);
    assert_eq!(f.starts.len(), 3, "the node may return");
    assert!(f.why("sums").to_string().contains("`replace_after`"));
    f.run(20 * S);
    assert_eq!((f.starts.len(), under_way(&f, "sums")), (4, 3));
    end(&mut f, "sums", true);
    f.run(20 * S);
    assert_eq!(phase(&f, "n0", "sums"), (3, "completed".into()));
    f.kill("n2");
    f.run(20 * S);
    assert_eq!(f.why("sums").slots, [], "a completed part needs no attention");
}

/// The coordinator is lost at any moment: no part is done twice but what it did itself.
#[test]
fn a_job_goes_on_whoever_coordinates() {
    for step in 0..50 {
        let mut f = Flock::new(4, 4);
        f.submit(&app("sums", "kind = \"job\"\ncompletions = 6\nparallelism = 2", ""), false);
        f.run(step * 100 * MS);
        let coordinator = f.ranked("sums")[0].clone();
        let own: Vec<String> =
            f.nodes[&coordinator].pods.values().map(sched::Claim::pod_name).collect();
        f.kill(&coordinator);
        for _ in 0..20 {
            f.run(5 * S);
            end(&mut f, "sums", true);
        }
        f.run(10 * S);
        assert_eq!(phase(&f, &f.up()[0], "sums"), (6, "completed".into()), "step {step}");
        for (part, times) in runs(&f) {
            assert!(times == 1 || own.contains(&part), "{part} {times} times, step {step}");
        }
    }
}

const EACH_MINUTE: &str = "kind = \"cron\"\nschedule = \"* * * * *\"";

/// How often each run began.
fn runs(f: &Flock) -> BTreeMap<String, usize> {
    let mut runs = BTreeMap::new();
    f.starts.iter().for_each(|(_, _, pod)| *runs.entry(pod.clone()).or_default() += 1);
    runs
}

/// Advances time; running pods complete within seconds.
fn work(f: &mut Flock, us: u64) {
    for _ in 0..us / (5 * S) {
        f.run(5 * S);
        end(f, "tick", true);
    }
}

#[test]
fn runs_go_on_when_the_clock_jumps_by_years_and_none_is_repeated_after_a_small_step() {
    const DECADE_MS: i64 = 3650 * 86_400_000;
    let mut f = Flock::new(3, 3);
    f.submit(&app("tick", EACH_MINUTE, ""), false);
    for offset_ms in [0, DECADE_MS, 0, -DECADE_MS, 0, -120_000] {
        let before = f.starts.len();
        f.clock_offset_ms = offset_ms;
        work(&mut f, 5 * MINUTE);
        assert!(f.starts.len() >= before + 2, "off by {offset_ms} ms: {:?}", runs(&f));
    }
    assert!(runs(&f).values().all(|count| *count == 1), "{:?}", runs(&f));
}

/// Each minute has exactly one run, whenever its coordinator is lost.
#[test]
fn each_run_begins_once_whoever_coordinates() {
    let mut f = Flock::new(5, 5);
    f.submit(&app("tick", EACH_MINUTE, ""), false);
    work(&mut f, MINUTE / 2);
    for round in 0..24_u64 {
        // At all parts of a minute, also just when a run begins.
        work(&mut f, MINUTE / 2);
        f.run(round * 2_500_000 % MINUTE / 2);
        let coordinator = f.ranked("tick").into_iter().find(|name| f.nodes[name].up).unwrap();
        let record: NodeRecord = f.nodes[&coordinator].record.clone();
        // One that runs it would have to begin it anew: that is tried elsewhere.
        if f.nodes[&coordinator].pods.is_empty() {
            f.kill(&coordinator);
            work(&mut f, 10 * S);
            f.boot(&coordinator, record, &[]);
        }
    }
    work(&mut f, MINUTE);
    let runs = runs(&f);
    let numbers: Vec<u32> = runs.keys().map(|pod| pod[5..].parse().unwrap()).collect();
    let span = numbers[numbers.len() - 1] - numbers[0] + 1;
    assert_eq!(numbers.len(), span as usize, "one is missing: {numbers:?}");
    assert!(runs.values().all(|times| *times == 1), "{runs:?}");
    assert!(numbers.len() > 12, "{numbers:?}");
    assert!(f.keys("a/").len() <= 2, "what has ended leaves nothing: {:?}", f.keys("a/"));
}

#[test]
fn a_run_of_a_lost_node_is_begun_again() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("tick", &EACH_MINUTE.replace("* * * * *", "*/30 * * * *"), ""), false);
    f.run(31 * MINUTE);
    let (_, node, pod) = f.starts[0].clone();
    f.kill(&node);
    f.run(MINUTE + 20 * S);
    assert_eq!(runs(&f), BTreeMap::from([(pod, 2)]));
}

#[test]
fn a_run_that_ends_on_a_cut_off_node_keeps_its_record() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("tick", EACH_MINUTE, ""), false);
    f.run(MINUTE + 10 * S);
    let (node, records) = (f.starts[0].1.clone(), f.keys("a/"));
    f.up().iter().filter(|other| **other != node).for_each(|other| f.pause(other));
    f.run(5 * S);
    end(&mut f, "tick", true);
    f.run(2 * MINUTE);
    assert_eq!(f.keys("a/"), records);
}

#[test]
fn a_finished_part_is_not_given_up_for_its_running_duplicate() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("sums", "kind = \"job\"", ""), false);
    f.run(5 * S);
    let node = f.starts[0].1.clone();
    f.pause(&node);
    f.run(70 * S);
    end(&mut f, "sums", true);
    f.resume(&node);
    f.run(30 * S);
    assert_eq!(phase(&f, "n0", "sums").0, 1);
    assert!(f.keys("a/").iter().any(|key| f.record(key).is_some_and(|it| it.state.is_over())));
}

#[test]
fn a_run_that_goes_on_is_not_disturbed() {
    let text = |overlap: &str| format!("{EACH_MINUTE}\noverlap = \"{overlap}\"");
    let mut f = Flock::new(3, 3);
    for overlap in ["skip", "queue", "replace"] {
        f.submit(&app(overlap, &text(overlap), ""), false);
    }
    let begun = |f: &Flock, app: &str| f.starts.iter().filter(|s| s.2.starts_with(app)).count();
    f.run(3 * MINUTE + 30 * S);
    assert_eq!(["skip", "queue", "replace"].map(|app| begun(&f, app)), [1, 1, 3]);
    assert_eq!(under_way(&f, "replace"), 1);
    assert!(f.why("skip").to_string().contains("was skipped"), "{}", f.why("skip"));
    // Another version of it is for the next run.
    f.submit(&app("skip", EACH_MINUTE, "env = { V = 2 }"), false);
    f.run(5 * S);
    assert_eq!((begun(&f, "skip"), under_way(&f, "skip")), (1, 1));
    end(&mut f, "skip", true);
    end(&mut f, "queue", true);
    f.run(5 * S);
    assert_eq!([begun(&f, "skip"), begun(&f, "queue")], [1, 2], "what waited begins at once");
    f.run(MINUTE);
    assert_eq!(begun(&f, "skip"), 2);
}

/// A night without power: of the runs that were due the last begins, if it may be so late, and the
/// schedule goes on.
#[test]
fn only_the_last_missed_run_is_caught_up() {
    let mut f = Flock::new(3, 3);
    for (app_name, catch_up) in [("soon", "10m"), ("late", "12h")] {
        let top = format!("kind = \"cron\"\nschedule = \"20 * * * *\"\ncatch_up = \"{catch_up}\"");
        f.submit(&app(app_name, &top, ""), false);
    }
    f.run(5 * MINUTE);
    let records: Vec<_> = f.nodes.iter().map(|(n, x)| (n.clone(), x.record.clone())).collect();
    f.up().iter().for_each(|name| f.kill(name));
    f.run(8 * 60 * MINUTE);
    records.into_iter().for_each(|(name, record)| f.boot(&name, record, &[]));
    f.run(2 * MINUTE);
    let begun = |f: &Flock| f.starts.iter().map(|s| s.2[..4].to_owned()).collect::<Vec<_>>();
    assert_eq!(begun(&f), ["late"]);
    end(&mut f, "late", true);
    f.run(20 * MINUTE);
    assert_eq!(begun(&f).len(), 3, "both at 20 past: {:?}", f.starts);
}

#[test]
fn a_run_by_hand_begins_at_once_and_once() {
    let mut f = Flock::new(3, 3);
    let nightly = app("tick", "kind = \"cron\"\nschedule = \"0 3 * * *\"", "");
    f.submit(&nightly, false);
    f.run(3 * MINUTE);
    let mut asked = (*nightly).clone();
    asked.schedule.as_mut().unwrap().extra = 30_000_003;
    f.submit(&asked.into(), false);
    f.run(5 * S);
    assert_eq!(f.starts.iter().map(|s| &*s.2).collect::<Vec<_>>(), ["tick.30000003"]);
    end(&mut f, "tick", true);
    f.run(60 * MINUTE);
    assert_eq!(f.starts.len(), 1);
}

#[test]
fn a_cron_app_that_was_stopped_makes_up_for_nothing() {
    let mut f = Flock::new(3, 3);
    let hourly = app("tick", "kind = \"cron\"\nschedule = \"0 * * * *\"", "");
    f.submit(&hourly, false);
    f.run(MINUTE);
    f.submit(&hourly, true);
    f.run(65 * MINUTE);
    f.submit(&hourly, false);
    f.run(5 * MINUTE);
    assert_eq!(f.starts.len(), 0);
    f.run(60 * MINUTE);
    assert_eq!(f.starts.len(), 1);
}

#[test]
fn a_node_begins_no_run_that_is_not_of_the_schedule() {
    let daily = spec(
        "app = \"a\"\nkind = \"cron\"\nschedule = \"0 3 * * *\"\n[[container]]\nname = \"c\"\nimage = \"i\"",
    );
    let schedule = daily.schedule.clone().unwrap();
    // 2027-01-15 03:00 UTC.
    let (run, wall_ms) = (30_000_000 - 300, 1_800_000_000_000 - 5 * 3_600_000);
    assert!(schedule.allows(run, wall_ms));
    assert!(!schedule.allows(run + 1, wall_ms), "no such run");
    assert!(!schedule.allows(run + 1440, wall_ms), "that is tomorrow's");
    assert!(!schedule.allows(run - 3 * 1440, wall_ms), "long gone");
}

/// Each app begins at a moment of its own, and all within the splay.
#[test]
fn runs_are_spread_over_the_splay() {
    let mut f = Flock::new(3, 3);
    for n in 0..8 {
        let when = "kind = \"cron\"\nschedule = \"*/10 * * * *\"\nsplay = \"5m\"";
        f.submit(&app(&format!("night{n}"), when, ""), false);
    }
    let (mut begun, mut moments) = (0, 0);
    for _ in 0..20 * 6 {
        f.run(10 * S);
        moments += usize::from(f.starts.len() > begun);
        begun = f.starts.len();
        (0..8).for_each(|n| end(&mut f, &format!("night{n}"), true));
    }
    assert!(moments >= 6, "{begun} runs began at {moments} moments");
    let runs = runs(&f);
    assert!(runs.values().all(|times| *times == 1) && (8..=16).contains(&runs.len()), "{runs:?}");
}

/// An app waits for its dependencies to start, but keeps running without them.
#[test]
fn an_app_waits_until_another_is_ready() {
    let mut f = Flock::new(3, 3);
    let held = |f: &Flock, app: &str| {
        let status = f.nodes["n0"].sched.status("default", app).unwrap();
        status.rollout.map(|rollout| rollout.held).unwrap_or_default()
    };
    f.submit(&app("web", "before = [\"db\"]", ""), false);
    f.submit(&app("seed", "kind = \"job\"\nbefore = [\"db\"]", ""), false);
    f.run(10 * S);
    assert_eq!((under_way(&f, "web"), under_way(&f, "seed")), (0, 0));
    assert!(
        held(&f, "web").contains("dependency db (`before`) does not exist"),
        "{}",
        held(&f, "web")
    );
    f.submit(&app("db", "replicas = 2", ""), false);
    f.run(10 * S);
    f.whole("web", 1);
    assert_eq!(under_way(&f, "seed"), 1);
    f.submit(&app("db", "replicas = 2", ""), true);
    f.run(10 * S);
    f.whole("web", 1);
}

/// A new version waits for the job that prepares it, and the old one serves meanwhile.
#[test]
fn an_update_waits_for_its_jobs() {
    let mut f = Flock::new(3, 3);
    let held = |f: &Flock| {
        let status = f.nodes["n0"].sched.status("default", "web").unwrap();
        status.rollout.map(|rollout| rollout.held).unwrap_or_default()
    };
    f.submit(&app("web", "replicas = 2\nbefore = [\"migrate\"]", ""), false);
    f.run(10 * S);
    assert_eq!(under_way(&f, "web"), 0);
    assert!(held(&f).contains("dependency migrate (`before`) does not exist"), "{}", held(&f));
    f.submit(&app("migrate", "kind = \"job\"", ""), false);
    f.run(10 * S);
    assert!(held(&f).contains("0 of 1 pods of the job migrate"), "{}", held(&f));
    end(&mut f, "migrate", true);
    f.run(15 * S);
    f.whole("web", 2);

    // The next version of both: the job fails, and what serves goes on; also where a pod of it is
    // lost.
    let newer = |name: &str, top: &str| {
        let text =
            format!("app = \"{name}\"\n{top}\n[[container]]\nname = \"c\"\nimage = \"i:2\"\n");
        spec(&text)
    };
    f.update(&newer("migrate", "kind = \"job\""));
    f.run(5 * S);
    f.update(&newer("web", "replicas = 2\nbefore = [\"migrate\"]"));
    f.run(5 * S);
    end(&mut f, "migrate", false);
    let lost = f.nodes.iter().find(|(_, n)| !n.pods.is_empty()).unwrap().0.clone();
    f.kill(&lost);
    f.run(30 * S);
    let images = |f: &Flock| -> Vec<String> {
        let pods = f.nodes.values().filter(|n| n.up).flat_map(|n| n.pods.values());
        let web = pods.filter(|claim| claim.spec.app == "web");
        web.map(|claim| claim.spec.containers[0].image.clone()).collect()
    };
    assert_eq!(images(&f), ["i:1"; 2]);
    // Tried again, it ends well.
    let mut again = (*newer("migrate", "kind = \"job\"")).clone();
    again.containers[0].args = Some(vec!["--again".into()]);
    f.update(&std::sync::Arc::new(again));
    f.run(5 * S);
    end(&mut f, "migrate", true);
    f.run(60 * S);
    assert_eq!(images(&f), ["i:2"; 2]);
}

/// The problem of the app `tick`, on which all nodes agree.
fn run_problem(f: &Flock, minute: u64) -> String {
    let of = |name: &String| {
        f.nodes[name].sched.run_problem("default", "tick", (30_000_000 + minute) * 60_000)
    };
    let mut all = Vec::from_iter(f.up().iter().map(of));
    all.dedup();
    assert_eq!(all.len(), 1, "{all:?}");
    all.remove(0).unwrap_or_default()
}

#[test]
fn a_failed_or_hung_run_is_a_problem_until_a_later_one_succeeds() {
    for (overlap, fails, words) in [
        ("skip", true, "has failed"),
        ("skip", false, "has not ended"),
        ("queue", false, "has not ended"),
        ("replace", false, "cut off"),
    ] {
        let mut f = Flock::new(3, 3);
        f.submit(&app("tick", &format!("{EACH_MINUTE}\noverlap = '{overlap}'"), ""), false);
        f.run(MINUTE + 10 * S);
        assert_eq!(run_problem(&f, 1), "");
        if fails {
            end(&mut f, "tick", false);
        }
        f.run(MINUTE);
        assert!(run_problem(&f, 2).contains(words), "{overlap}: {}", run_problem(&f, 2));
        work(&mut f, MINUTE);
        assert_eq!(run_problem(&f, 3), "", "{overlap}");
    }
}

#[test]
fn a_missed_run_is_a_problem() {
    let mut f = Flock::new(3, 3);
    f.submit(&app("tick", "kind = 'cron'\nschedule = '3 * * * *'\ncatch_up = '1m'", ""), false);
    f.run(MINUTE);
    let records: Vec<_> = f.nodes.iter().map(|(n, x)| (n.clone(), x.record.clone())).collect();
    f.up().iter().for_each(|name| f.kill(name));
    f.run(8 * MINUTE);
    records.into_iter().for_each(|(name, record)| f.boot(&name, record, &[]));
    f.run(2 * MINUTE);
    assert!(run_problem(&f, 11).ends_with("was missed"), "{}", run_problem(&f, 11));
}
