//! How events of shims appear to operators.

use containers::launch::Step;
use containers::shim::fake::Reply;
use containers::shim::{Exit, Remark};

use crate::node::LocalPods;
use crate::rig::{Rig, spec};

const MAIN: &str = "main";

fn exited(code: Option<i32>, signal: Option<i32>, oom: bool, restart_in_ms: Option<u32>) -> Reply {
    Reply::Exited { container: MAIN.into(), exit: Exit { code, signal, oom }, restart_in_ms }
}

/// The state and reason of the only container of `web.0`.
fn container(rig: &Rig) -> (String, String) {
    let detail = rig.part::<LocalPods>().detail("default", "web.0").unwrap();
    (detail.containers[0].state.clone(), detail.containers[0].reason.clone())
}

#[test]
fn a_crash_reports_exit_last_line_and_restart_delay() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let line = Reply::LastLine { container: MAIN.into(), text: "no route to db".into() };
    rig.pod("web.0").say(line);
    rig.pod("web.0").say(exited(Some(3), None, false, Some(1_500)));
    rig.until("it is seen", |rig| container(rig).0 == "backing off");
    let words =
        "container main exited with code 3; last output: no route to db; starts again in 1.5 s";
    assert_eq!(container(&rig).1, words);
    let event = rig.events_of("ContainerExited").remove(0);
    let fields = ["container", "exit_code", "last_output", "restart_in_ms"].map(|key| &*event[key]);
    assert_eq!(fields, [MAIN, "3", "no route to db", "1500"]);
    let ended = rig.part::<LocalPods>().detail("default", "web.0").unwrap().containers.remove(0);
    assert_eq!((ended.exit_code, ended.signal, ended.left_processes), (Some(3), None, false));
    assert!(!rig.pods()[0].ready && rig.pods()[0].reason.contains(words));

    rig.pod("web.0").say(Reply::Started { container: MAIN.into(), pid: 2, restarts: 1 });
    let ready = Reply::Ready { container: MAIN.into(), ready: true, pod_ready: true };
    rig.pod("web.0").say(ready);
    rig.until("it runs again", |rig| rig.pods()[0].ready);
    assert_eq!(rig.pods()[0].restarts, 1);
    // The last line of one run is not reported for the next.
    rig.pod("web.0").say(exited(None, Some(9), true, Some(0)));
    rig.until("it is seen", |rig| container(rig).1.contains("OOM"));
    assert!(!container(&rig).1.contains("no route to db"), "{}", container(&rig).1);
}

#[test]
fn a_failed_liveness_probe_fails_the_container_whatever_its_exit() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let text = "its `live` probe: HTTP status 500".to_owned();
    rig.pod("web.0").say(Reply::Unhealthy { container: MAIN.into(), text: text.clone() });
    let deaf = Remark::IgnoredStopSignal { signal: 15, grace_ms: 10_000 };
    rig.pod("web.0").say(Reply::Remark { container: MAIN.into(), remark: deaf });
    rig.pod("web.0").say(exited(Some(0), None, false, None));
    rig.until("it has failed", |rig| container(rig).0 == "failed");
    let reason = container(&rig).1;
    assert!(reason.contains(&text) && reason.contains("did not exit within 10.0 s of SIGTERM"));
}

#[test]
fn a_probe_failure_is_noted_until_the_container_is_ready() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let ready = |ready| Reply::Ready { container: MAIN.into(), ready, pod_ready: ready };
    let text = "its `ready` probe (http :81/): connection refused: nothing listens on port 81";
    rig.pod("web.0").say(ready(false));
    rig.pod("web.0").say(Reply::NotReady { container: MAIN.into(), text: text.into() });
    rig.until("it is told", |rig| rig.pods()[0].reason.contains(text));
    assert!(rig.events().contains(text), "{}", rig.events());
    let why = rig.why("default", "web").unwrap().text;
    assert!(why.contains(text), "{why}");
    rig.pod("web.0").say(ready(true));
    rig.until("it is taken back", |rig| rig.pods()[0].ready && rig.pods()[0].reason.is_empty());
}

#[test]
fn a_start_failure_is_reported_with_advice() {
    let mut rig = Rig::new();
    rig.machine.by_hand = true;
    rig.run(&spec("web", "")).unwrap();
    rig.until("its shim is there", |rig| rig.machine.pods.len() == 1);
    let failed = |retry_in_ms| Reply::Failed {
        container: MAIN.into(),
        step: Step::Exec,
        errno: nix::libc::ENOENT,
        text: "no program \"serve\" in the image".into(),
        retry_in_ms,
    };
    rig.pod("web.0").say(failed(Some(250)));
    rig.until("it is seen", |rig| container(rig).0 == "backing off");
    let reason = container(&rig).1;
    assert!(reason.contains("set `command` to a program of the image; retrying in 0.2 s"));

    // A permanent failure: the slot gets another pod, and the reason is shown.
    rig.pod("web.0").say(failed(None));
    rig.until("it is told", |rig| rig.pods()[0].reason.contains("no program \"serve\""));
}

#[test]
fn dropped_log_output_is_noted_on_the_pod() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    rig.pod("web.0").say(Reply::Remark { container: MAIN.into(), remark: Remark::LogDropped });
    rig.until("it is noted", |rig| rig.pods()[0].reason.contains("raise `log.rate`"));
    assert!(rig.pods()[0].ready, "it serves on");
}

#[test]
fn a_job_completes_or_fails_by_its_exit_code() {
    let mut rig = Rig::new();
    for (app, code, state) in [("good", 0, "completed"), ("bad", 3, "failed")] {
        rig.up(&(spec(app, "") + "restart = \"never\"\n"), 1);
        rig.pod(&format!("{app}.0")).end(code);
        rig.until(app, |rig| rig.pods().iter().any(|pod| pod.app == app && pod.over));
        let pod = rig.pods().into_iter().find(|pod| pod.app == app).unwrap();
        assert_eq!(pod.state, state, "{pod:?}");
        rig.put(&format!("s/default/{app}"), None).unwrap();
        rig.until("it is gone", |rig| rig.pods().is_empty());
    }
}

#[test]
fn a_pod_is_ready_when_its_shim_says_so() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    for ready in [false, true] {
        let container = MAIN.into();
        rig.pod("web.0").say(Reply::Ready { container, ready, pod_ready: ready });
        rig.until("it is seen", |rig| rig.pods()[0].ready == ready);
    }
    assert_eq!(rig.pods()[0].restarts, 0);
}
