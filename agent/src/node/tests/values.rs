//! New versions of secrets and configs, for containers that read them when they start.

use containers::shim::Exit;
use containers::shim::fake::Reply;

use records::Submission;
use sched::spec::defaults::LEVEL;
use wiring::Shell as _;

use crate::rig::{Rig, spec};

const MAIN: &str = "main";

fn fall(rig: &mut Rig) {
    let exit = Exit { code: Some(1), signal: None, oom: false };
    let reply = Reply::Exited { container: MAIN.into(), exit, restart_in_ms: Some(60_000) };
    rig.pod("web.0").say(reply);
}

/// How often `web.0` was created.
fn made(rig: &Rig) -> usize {
    rig.events_of("PodReplacedForNewValue").len() + 1
}

fn is_up_again(rig: &mut Rig, pods: usize) {
    rig.until("another pod runs", |rig| made(rig) == pods && rig.pods().iter().any(|p| p.ready));
}

#[test]
fn a_corrected_config_replaces_a_crashing_pod() {
    for given in ["path = \"/etc/site.conf\"", "env = \"SITE\""] {
        let mut rig = Rig::new();
        rig.put("c/default/site", Some(b"wrong".to_vec())).unwrap();
        rig.up(&(spec("web", "") + &format!("configs = [{{ name = \"site\", {given} }}]\n")), 1);
        fall(&mut rig);
        rig.until("it waits to start again", |rig| !rig.pods()[0].ready);
        rig.settle();
        assert_eq!(made(&rig), 1, "nothing is new yet");
        rig.put("c/default/other", Some(b"of nobody".to_vec())).unwrap();
        assert_eq!(made(&rig), 1);
        rig.put("c/default/site", Some(b"right".to_vec())).unwrap();
        is_up_again(&mut rig, 2);

        // A running container keeps its values until it crashes.
        std::thread::sleep(std::time::Duration::from_millis(5));
        rig.put("c/default/site", Some(b"better".to_vec())).unwrap();
        assert_eq!(made(&rig), 2);
        fall(&mut rig);
        is_up_again(&mut rig, 3);
        fall(&mut rig);
        rig.until("it waits to start again", |rig| !rig.pods()[0].ready);
        rig.settle();
        assert_eq!(made(&rig), 3, "it has the newest");
    }
}

#[test]
fn a_chunked_config_applies_once_complete() {
    let mut rig = Rig::new();
    let site = "c/default/site";
    rig.put(site, Some(vec![b'a'; 1 << 20])).unwrap();
    rig.up(&(spec("web", "") + "configs = [{ name = \"site\" }]\n"), 1);
    let last = rig.cluster().signed_record(site);
    let new = rig.operator.record(site, last.as_ref(), Some(vec![b'b'; 100_000]));
    let mut records = rig.operator.split_into_chunks(new);
    let index = records.last().cloned().unwrap();
    assert_eq!(rig.submit(index).unwrap_err().0, 409, "nothing is taken that lacks a part");
    // Gossip delivers chunks in any order.
    records.reverse();
    let last = records.pop().unwrap();
    for record in records {
        rig.node.feed_gossip(gossip::Input::PutSigned(record));
        rig.settle();
    }
    assert_eq!(rig.machine.given, []);
    rig.node.feed_gossip(gossip::Input::PutSigned(last));
    rig.until("it is given", |rig| rig.machine.given.len() == 1);
    assert_eq!(rig.cluster().signed_records(site).len(), 8, "the old chunks are gone");
}

#[test]
fn more_new_values_than_the_workers_queue_holds_reach_each_pod() {
    let (replicas, count) = (12, 100);
    assert!(replicas * count > pods::worker::JOBS_MAX);
    let mut rig = Rig::new();
    let keys = Vec::from_iter((0..count).map(|n| format!("c/default/v{n}")));
    keys.iter().for_each(|key| rig.put(key, Some(b"old".to_vec())).unwrap());
    let configs = Vec::from_iter((0..count).map(|n| format!("{{ name = 'v{n}' }}"))).join(",");
    let document = spec("web", &format!("replicas = {replicas}"));
    rig.up(&format!("{document}configs = [{configs}]\n"), replicas);
    for key in &keys {
        let last = rig.cluster().signed_record(key);
        let new = rig.operator.record(key, last.as_ref(), Some(b"new".to_vec()));
        rig.node.feed_gossip(gossip::Input::PutSigned(new));
    }
    rig.until("all are given", |rig| rig.machine.given.len() == replicas * count);
}

#[test]
fn a_chunked_spec_keeps_its_rollback_across_a_restart() {
    let mut rig = Rig::new();
    let long = |rig: &Rig, fill: &str| {
        let document = spec("web", "") + &format!("env = {{ A = \"{}\" }}\n", fill.repeat(60_000));
        Submission { level: LEVEL, ..rig.submission(&document) }
    };
    let before = long(&rig, "a");
    let now = long(&rig, "b").or_else(Some(before.clone()));
    rig.put("s/default/web", Some(before.to_body().unwrap())).unwrap();
    rig.put("s/default/web", Some(now.to_body().unwrap())).unwrap();
    let mut rig = rig.restart(|_| {});
    rig.settle();
    let known = rig.cluster().apps[&("default".to_owned(), "web".to_owned())].whole();
    assert_eq!(known.fallback().unwrap().unwrap().document, before.document);
    assert!(known.document.contains(&"b".repeat(60_000)));
}

#[test]
fn chunked_records_need_all_nodes_upgraded() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    let (status, words) = rig.put("c/default/site", Some(vec![7; 20_000])).unwrap_err();
    assert_eq!(status, 426);
    assert!(words.contains("c/default/site is larger than") && words.contains("n2"), "{words}");
    rig.put("c/default/site", Some(vec![7; 12_000])).unwrap();
}
