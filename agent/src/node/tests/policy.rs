//! Network policy, as `quelea flock net trace` reports it.

use client::types::Trace;

use crate::node::Services;
use crate::rig::{Rig, spec};

fn flock() -> Rig {
    let mut rig = Rig::new();
    rig.run(&spec("db", "[allow]\nfrom = [\"app == web\"]")).unwrap();
    rig.run(&spec("web", "")).unwrap();
    rig.run(&spec("job", "[allow]\nto = [\"192.0.2.0/24\"]")).unwrap();
    rig.until("all are named", |rig| {
        let directory = rig.part::<Services>().directory();
        directory.apps.len() == 3 && directory.apps.values().all(|app| app.pods.len() == 1)
    });
    rig
}

fn trace(rig: &Rig, from: &str, to: &str) -> Trace {
    rig.node.services.trace(from, to, &Default::default(), rig.part(), rig.part()).unwrap()
}

#[test]
fn each_step_names_its_rule() {
    let mut rig = flock();
    let through = trace(&rig, "web", "db:5432");
    assert!(through.passes);
    let rules: Vec<&str> = through.steps.iter().map(|step| step.rule.as_str()).collect();
    assert_eq!(rules[0], "default/web has no `to` in [allow] and no default: allowed");
    assert_eq!(rules[1], "`from` in [allow] of default/db allows default/web.0");

    // The sender's rule drops it, so the receiver is not checked.
    let held = trace(&rig, "job", "db");
    assert!(!held.passes && held.steps.len() == 1, "{held:?}");
    assert!(
        held.steps[0].rule.contains("`to` in [allow] of default/job does not match default/db.0")
    );
    assert!(trace(&rig, "job", "192.0.2.7").passes);
    assert!(!trace(&rig, "job", "198.51.100.7").passes);

    // The namespace's default applies where an app has no rule. An unreadable one denies
    // everything.
    rig.put("c/default/network", Some(b"from = []".to_vec())).unwrap();
    rig.until("it counts", |rig| !trace(rig, "db", "web").passes);
    let rule = trace(&rig, "db", "web").steps.pop().unwrap().rule;
    assert!(rule.contains("of the config object default/network is empty"), "{rule}");
    assert!(trace(&rig, "web", "db").passes, "its own rule comes first");
    rig.put("c/default/network", None).unwrap();
    rig.until("all is open again", |rig| trace(rig, "db", "web").passes);
}

#[test]
fn a_trace_of_an_unknown_endpoint_explains_the_syntax() {
    let rig = flock();
    for (from, to, words) in [
        ("nosuch", "db", "no running replica matches \"nosuch\""),
        ("web", "db.7", "[NAMESPACE/]APP[.SLOT], or an IPv4 address"),
        ("web", "db:http", "invalid port in \"db:http\""),
    ] {
        let said = rig
            .node
            .services
            .trace(from, to, &Default::default(), rig.part(), rig.part())
            .unwrap_err()
            .to_string();
        assert!(said.contains(words), "{said}");
    }
    let unused = rig.node.network.addresses.as_ref().unwrap().in_use().next().unwrap().ip4;
    let free = std::net::Ipv4Addr::from(u32::from(unused) + 200).to_string();
    let said = rig
        .node
        .services
        .trace("web", &free, &Default::default(), rig.part(), rig.part())
        .unwrap_err()
        .to_string();
    assert_eq!(said, format!("no replica has the address {free}"));
}

#[test]
fn replicas_of_one_app_reach_each_other_whatever_it_allows() {
    let mut rig = Rig::new();
    rig.up(&spec("db", "replicas = 2\n[allow]\nfrom = []\nto = []"), 2);
    rig.until("both are named", |rig| {
        rig.part::<Services>().directory().apps.values().all(|app| app.pods.len() == 2)
    });
    let between = trace(&rig, "db.0", "db.1");
    assert!(between.passes);
    assert!(between.steps.iter().all(|s| s.rule == "replicas of one app may always connect"));
}

#[test]
fn the_rules_of_a_failed_update_are_rolled_back_with_it() {
    let mut rig = Rig::new();
    let first = spec("db", "update = { watch = \"0s\" }\n[allow]\nfrom = [\"app == web\"]");
    rig.up(&first, 1);
    rig.up(&spec("web", ""), 2);
    let passes = |rig: &Rig| {
        let services = &rig.node.services;
        let trace = services.trace("web", "db", &Default::default(), rig.part(), rig.part());
        trace.ok().map(|trace| trace.passes)
    };
    rig.until("the first rules apply", |rig| passes(rig) == Some(true));
    rig.machine.by_hand = true;
    let second = spec("db", "update = { ready_within = \"1s\" }\n[allow]\nfrom = []");
    let second =
        records::Submission { generation: 2, ..rig.submission(&second.replace("db:1", "db:2")) };
    let update = second.or_else(Some(rig.submission(&first)));
    rig.put("s/default/db", Some(update.encode())).unwrap();
    rig.until("the update's rules apply", |rig| passes(rig) == Some(false));
    rig.until("the first rules apply again", |rig| passes(rig) == Some(true));
}
