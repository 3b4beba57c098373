//! PID 1, cordon and drain, maintenance and shutdown.

use containers::shim::Remark;
use containers::shim::fake::{Reply, Request};
use initd::init::link::{ToAgent, ToInit};
use initd::machine::Power;
use initd::machine::phase::Phase;
use netshim::service::Condition;
use tokio::sync::oneshot::error::TryRecvError;

use crate::event_loop::Handler as _;
use crate::node::Exit;
use crate::node::command::{EndMaintenance, RequestPower, SetAvailability};
use crate::node::{Services, views};
use crate::rig::{Options, Rig, refusal, spec};

fn with_init() -> Rig {
    Rig::with(&Options { init: true, ..Options::default() })
}

/// New messages to PID 1, except heartbeats.
impl SetAvailability {
    pub(super) fn of(wish: &str) -> Self {
        Self { wanted: client::types::Availability { wish: wish.into(), ..Default::default() } }
    }
}

fn told(rig: &mut Rig) -> Vec<ToInit> {
    let init = rig.init.as_ref().unwrap();
    let said = std::iter::from_fn(|| init.receive().unwrap());
    said.filter(|said| *said != ToInit::Alive).collect()
}

#[test]
fn a_drained_node_gives_its_pods_away_and_takes_none() {
    let mut rig = Rig::new();
    rig.up(&spec("web", "replicas = 2"), 2);
    rig.peer("n2", &[]);
    let (status, words) = rig.command(SetAvailability::of("sleep")).map_err(refusal).unwrap_err();
    assert!(status == 400 && words.contains("\"sleep\": expected cordon, drain or an empty"));
    rig.command(SetAvailability::of("drain")).unwrap();
    rig.until("all are on n2", |rig| {
        let pods = rig.pods();
        pods.len() == 2 && pods.iter().all(|pod| pod.node == "n2" && pod.ready)
    });
    assert!(rig.machine.pods.is_empty());
    let view = rig.node_view("n1").unwrap();
    assert!(view.draining && view.wish == "drain");

    // A drain survives a restart of the agent.
    let mut rig = rig.restart(|_| {});
    rig.until("it still drains", |rig| rig.node_view("n1").unwrap().draining);
    rig.command(SetAvailability::of("")).unwrap();
    rig.until("it is free again", |rig| !rig.node_view("n1").unwrap().draining);
    rig.run(&spec("kv", "[place]\nrequire = [\"node == n1\"]")).unwrap();
    rig.until("it takes pods", |rig| !rig.machine.pods.is_empty());
}

#[test]
fn an_operator_ends_the_machine_by_its_pid_1() {
    let mut rig = Rig::new();
    let (status, words) = rig
        .command(RequestPower { power: "off".into(), is_forced: false })
        .map_err(refusal)
        .unwrap_err();
    assert!(status == 409 && words.contains("PID 1 of n1 is not Quelea's"), "{words}");

    let mut rig = with_init();
    let (status, words) = rig
        .command(RequestPower { power: "kexec".into(), is_forced: false })
        .map_err(refusal)
        .unwrap_err();
    assert!(status == 400 && words.contains("expected off, reboot or halt"), "{words}");
    told(&mut rig);
    let mut refused =
        rig.command(RequestPower { power: "reboot".into(), is_forced: false }).unwrap().unwrap();
    assert_eq!(told(&mut rig), [ToInit::Power(Power::Reboot)]);
    let reason = "a file system is being repaired".to_owned();
    rig.init.as_mut().unwrap().send(&ToAgent::Refused { reason: reason.clone() });
    rig.until("it is told", |_| refused.try_recv() == Ok(reason.clone()));

    let mut refused =
        rig.command(RequestPower { power: "off".into(), is_forced: false }).unwrap().unwrap();
    assert_eq!(refused.try_recv(), Err(TryRecvError::Empty));
    rig.init.as_mut().unwrap().send(&ToAgent::Drain {
        within_ms: 60_000,
        power: Power::Off,
        by_button: false,
    });
    rig.until("there is none", |_| refused.try_recv() == Err(TryRecvError::Closed));
    let (status, words) = rig
        .command(RequestPower { power: "off".into(), is_forced: false })
        .map_err(refusal)
        .unwrap_err();
    assert!(status == 409 && words.contains("already draining"), "{words}");
}

#[test]
fn pods_end_before_the_machine_does() {
    let mut rig = with_init();
    rig.up(&spec("web", "replicas = 2"), 2);
    rig.init.as_mut().unwrap().send(&ToAgent::Drain {
        within_ms: 60_000,
        power: Power::Off,
        by_button: false,
    });
    rig.until("it says that nothing runs", |rig| told(rig).contains(&ToInit::Drained));
    assert!(rig.machine.pods.is_empty());
    assert!(rig.events().contains("for power-off in at most"));
    rig.run(&spec("kv", "")).unwrap();
    assert!(rig.machine.pods.is_empty(), "nobody would stop it");
}

/// Begins a shutdown in which no pod ends by itself. Returns the time that PID 1 is asked for.
fn shut_down(rig: &mut Rig, by_button: bool) -> u32 {
    rig.machine.by_hand = true;
    let drain = ToAgent::Drain { within_ms: 30_000, power: Power::Off, by_button };
    rig.init.as_mut().unwrap().send(&drain);
    let mut asked_ms = 0;
    rig.until("it asks for time", |rig| {
        for message in told(rig) {
            if let ToInit::Extend { within_ms } = message {
                asked_ms = within_ms;
            }
        }
        asked_ms > 0
    });
    asked_ms
}

/// Waits until a pod's shim is told to stop. Returns what replaces its containers' grace periods.
fn stop_request(rig: &mut Rig, pod: &str) -> Option<u32> {
    rig.until("it is stopped", |rig| !rig.pod(pod).asked.is_empty());
    let Request::Stop { grace_ms } = rig.pod(pod).asked[0].0 else { panic!("no stop") };
    grace_ms
}

#[test]
fn a_shutdown_has_time_for_each_drain_sidecar_and_dependent() {
    let config = "power_button_seconds = 20";
    let mut rig = Rig::with(&Options { init: true, config, ..Options::default() });
    rig.up(&(spec("db", "drain = '1m'") + "stop = { grace = '10m' }"), 1);
    let sidecar = "[[container]]\nname = 's'\nimage = 'web:1'\nrole = 'sidecar'";
    let web = spec("web", "drain = '2m'\nbefore = ['db']");
    rig.up(&format!("{web}stop = {{ grace = '3m' }}\n{sidecar}\nstop = {{ grace = '4m' }}"), 2);
    let asked_s = shut_down(&mut rig, false) / 1000;
    assert!((20 * 60 + 15..21 * 60).contains(&asked_s), "{asked_s}");
    let is_ready = |rig: &Rig, app| rig.pods().iter().any(|it| it.name.contains(app) && it.ready);
    rig.until("web is withdrawn", |rig| !is_ready(rig, "web"));
    assert!(rig.pod("web.0").asked.is_empty(), "it drains first");
    assert_eq!(stop_request(&mut rig, "web.0"), None);
    assert!(is_ready(&rig, "db") && rig.pod("db.0").asked.is_empty());
    rig.pod("web.0").end(0);
    assert_eq!(stop_request(&mut rig, "db.0"), None);
    assert!(!is_ready(&rig, "db"));
}

#[test]
fn a_limit_for_the_power_button_is_blamed_for_the_pods_that_it_cuts_short() {
    let config = "power_button_seconds = '1m'";
    let mut rig = Rig::with(&Options { init: true, config, ..Options::default() });
    rig.up(&(spec("db", "") + "stop = { grace = '10m' }"), 1);
    rig.up(&spec("web", ""), 2);
    assert!((60_000..70_000).contains(&shut_down(&mut rig, true)));
    assert!(stop_request(&mut rig, "db.0").is_some_and(|ms| (50_000..60_000).contains(&ms)));
    assert_eq!(stop_request(&mut rig, "web.0"), None);
    for (pod, advice) in [("db.0", "`power_button_seconds`"), ("web.0", "grace period in `stop`")] {
        assert!(!rig.events().contains(advice));
        let remark = Remark::IgnoredStopSignal { signal: 15, grace_ms: 1 };
        rig.pod(pod).say(Reply::Remark { container: "main".into(), remark });
        rig.pod(pod).end(1);
        rig.until("it has ended", |rig| rig.pods().iter().all(|it| !it.name.contains(pod)));
        assert!(rig.events().contains(advice), "{}", rig.events());
    }
}

#[test]
fn the_record_has_auto_rebalance() {
    for (config, wanted) in [("", false), ("auto_rebalance = true", true)] {
        let rig = Rig::with(&Options { config, ..Options::default() });
        assert_eq!(rig.cluster().nodes["n1"].auto_rebalance, wanted);
    }
}

#[test]
fn sigterm_leaves_pods_running() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    rig.node.quit();
    rig.until("it is over", |rig| rig.node.machine.exit() == Some(Exit::Quit));
    assert_eq!(rig.machine.pods.len(), 1);
    assert!(rig.pod("web.0").asked.is_empty(), "its shim was asked for nothing");
}

#[test]
fn pid_1_gets_heartbeats_and_its_phase_is_shown() {
    let mut rig = with_init();
    rig.until("it lives", |rig| {
        rig.init.as_ref().unwrap().receive().unwrap() == Some(ToInit::Alive)
    });
    rig.node.notify_ready();
    assert_eq!(told(&mut rig), [ToInit::Ready]);
    let reason = "no clock: asked 3 servers".to_owned();
    rig.init.as_mut().unwrap().send(&ToAgent::Phase { phase: Phase::Degraded, reason });
    rig.until("it is shown", |rig| {
        rig.node_view("n1").unwrap().phase == "degraded: no clock: asked 3 servers"
    });
    // The node keeps running when the link to PID 1 is lost.
    rig.init = None;
    rig.until("it knows", |rig| rig.node.machine.link().is_none());
    assert!(rig.command(RequestPower { power: "off".into(), is_forced: false }).is_err());
}

#[test]
fn a_node_in_maintenance_serves_nothing_until_an_operator_ends_it() {
    let mut rig = Rig::with(&Options {
        init: true,
        maintenance: Some("three agents fell"),
        ..Options::default()
    });
    rig.run(&spec("web", "")).unwrap();
    let view = rig.node_view("n1").unwrap();
    assert_eq!((view.pods, view.cpu_milli, view.prefix.as_str()), (0, 0, ""));
    assert_eq!(view.conditions, ["maintenance: three agents fell"]);
    assert_eq!(view.condition_details[0].reason, "Maintenance");
    assert_eq!(rig.status().condition_details[0].reason, "Maintenance");
    assert!(rig.why("default", "web").unwrap().text.contains("pending"));
    told(&mut rig);
    rig.command(EndMaintenance {}).unwrap();
    rig.until("it ends, for another", |rig| rig.node.machine.exit().is_some());
    assert_eq!(told(&mut rig), [ToInit::Retry]);
    let (status, words) = Rig::new().command(EndMaintenance {}).map_err(refusal).unwrap_err();
    assert!(status == 409 && words == "n1 is not in maintenance");
}

#[test]
fn a_duplicate_machine_identity_is_reported() {
    let uuid = "4c4c4544-0042-3510-8052-b9c04f4d4e32";
    let boot = format!("uuid={uuid}\nfault=netup: eth1 has no link\n");
    let mut rig = Rig::with(&Options { boot: &boot, ..Options::default() });
    assert_eq!(rig.status().conditions, ["boot: netup: eth1 has no link"]);
    rig.peer("n2", &[]).record.uuid = uuid.into();
    rig.publish_peer("n2");
    let advice = "if a machine was cloned, give it its own UUID";
    let words = format!("machine UUID {uuid} is also used by node n2; {advice}");
    rig.until("it is told", |rig| rig.status().conditions.contains(&words));
    rig.peers.get_mut("n2").unwrap().record.uuid.clear();
    rig.publish_peer("n2");
    rig.until("it is taken back", |rig| !rig.status().conditions.contains(&words));
}

/// A node in maintenance forwards no packets, whatever the records say about its pods.
#[test]
fn pods_of_a_node_in_maintenance_are_not_ready() {
    let mut rig = Rig::new();
    rig.peer("n2", &[]);
    rig.up(&spec("web", "replicas = 2\n[place]\nunique = \"host\""), 2);
    let ready = |rig: &Rig| {
        let directory = rig.part::<Services>().directory();
        let named = directory
            .apps
            .values()
            .flat_map(|app| app.pods.iter())
            .filter(|pod| pod.is(Condition::Ready));
        let app = views::apps_page(rig.cluster(), &Default::default(), None).items.remove(0);
        let pods = rig.pods().iter().filter(|pod| pod.ready).count();
        (app.ready, pods, named.count())
    };
    rig.until("both serve", |rig| ready(rig) == (2, 2, 2));
    let conditions = vec!["maintenance: its gossip log is damaged".to_owned()];
    rig.peers.get_mut("n2").unwrap().record.conditions = conditions;
    rig.publish_peer("n2");
    rig.until("one serves", |rig| ready(rig) == (1, 1, 1));
    let older = rig.node_view("n2").unwrap().condition_details.remove(0);
    assert_eq!((&*older.reason, &*older.message), ("", "maintenance: its gossip log is damaged"));
    let why = rig.why("default", "web").unwrap().text;
    assert!(why.contains("its node is in maintenance"), "{why}");
    rig.peers.get_mut("n2").unwrap().record.conditions.clear();
    rig.publish_peer("n2");
    rig.until("both serve again", |rig| ready(rig) == (2, 2, 2));
}

#[test]
fn conditions_are_classified_and_cleared_by_their_reason() {
    use events::Condition::{CgroupsUnavailable, GossipLogFailed};
    let mut rig = Rig::new();
    let failed = || GossipLogFailed { error: "disk full".into() };
    for condition in [failed(), failed(), CgroupsUnavailable {}] {
        rig.node.out.add_condition(condition);
    }
    assert_eq!(Vec::from_iter(rig.node.out.failures()), [&failed().to_string()]);
    let [event] = &rig.events_of("GossipLogFailed")[..] else { panic!("not one event") };
    assert_eq!(event["error"], "disk full");

    wiring::gossip_event(&mut rig.node, gossip::Event::LogRestored);
    rig.until("only the other is published", |rig| {
        rig.cluster().nodes["n1"].condition_reasons == ["CgroupsUnavailable"]
    });
}

#[test]
fn a_cordon_outlives_the_reboot_of_an_upgrade() {
    let mut rig = Rig::new();
    for wish in ["cordon", "reboot"] {
        rig.command(SetAvailability::of(wish)).unwrap();
    }
    rig.until("its pods leave", |rig| rig.node_view("n1").unwrap().draining);
    rig.restart(|_| {}).until("it is only cordoned", |rig| {
        rig.node_view("n1").is_some_and(|it| it.wish == "cordon" && !it.draining)
    });
}

#[test]
fn an_order_for_power_waits_for_the_gate_unless_it_is_forced() {
    let mut rig = with_init();
    rig.up(&spec("web", "replicas = 2"), 2);
    rig.peer("n2", &[]).record.availability = "cordon".into();
    rig.publish_peer("n2");
    rig.until("n2 takes no pods", |rig| rig.cluster().nodes["n2"].cordoned());
    told(&mut rig);
    let order = |is_forced| RequestPower { power: "reboot".into(), is_forced };
    assert!(rig.command(order(false)).unwrap().is_none());
    let reason = "app default/web needs 1 of its 2 replicas, and 2 run on node n1";
    rig.until("it says why", |rig| rig.node_view("n1").unwrap().waits_for == reason);
    assert_eq!(told(&mut rig), []);
    assert!(rig.command(order(true)).unwrap().is_some());
    assert_eq!(told(&mut rig), [ToInit::Power(Power::Reboot)]);
}

#[test]
fn the_scheduler_knows_the_conditions_of_sick_hardware_by_their_names() {
    use events::ConditionReason as Reason;
    let reasons = [
        Reason::BondDegraded,
        Reason::DiskFailing,
        Reason::HardwareFault,
        Reason::LinkFlapping,
        Reason::MemoryErrors,
        Reason::MirrorDegraded,
        Reason::PoolDegraded,
        Reason::StateDiskFailing,
        Reason::TemperatureHigh,
    ];
    assert_eq!(reasons.map(Reason::as_str), sched::record::HARDWARE_REASONS);
}
