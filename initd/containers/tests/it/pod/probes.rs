//! Readiness and liveness probes.

use super::*;

#[test]
fn readiness_follows_an_http_server_in_the_pods_network() {
    if !root_or_skip("readiness") {
        return;
    }
    let mut bed = Bed::new("ready");
    bed.netns = Some(common::netns());
    let status = bed.root().join("tmp/status");
    let c = ContainerSpec {
        ready: Some(Probe {
            every_ms: 20,
            failures: 2,
            ..Probe::new(Check::Http { port: 8080, path: "/".into() })
        }),
        ..bed.container(&["http", "8080", "/tmp/status"])
    };
    let mut shim = bed.spawn(&bed.pod(vec![c]));
    until(&mut shim, "ready", |e| matches!(e, Event::Ready { ready: true, pod_ready: true, .. }));
    std::fs::write(&status, "503").expect("status");
    until(&mut shim, "unready", |e| {
        matches!(e, Event::Ready { ready: false, pod_ready: false, .. })
    });
    std::fs::write(&status, "204").expect("status");
    until(&mut shim, "ready", |e| matches!(e, Event::Ready { ready: true, pod_ready: true, .. }));
    finish(shim);
}

#[test]
fn a_container_that_is_not_ready_says_what_its_probe_got() {
    if !root_or_skip("unready") {
        return;
    }
    let mut bed = Bed::new("unready");
    bed.netns = Some(common::netns());
    std::fs::write(bed.root().join("tmp/status"), "404").expect("status");
    let exec = |words: &[&str]| Check::Exec { argv: words.iter().map(|w| (*w).into()).collect() };
    let http = |port| Check::Http { port, path: "/h".into() };
    let cases = [
        ("status", http(8080), "(http :8080/h) failed: HTTP status 404 X"),
        ("port", http(8081), "nothing listens on port 8081; the pod listens on 8080"),
        ("missing", exec(&["curl", "-f"]), "(curl -f) failed: no program \"curl\""),
        (
            "words",
            exec(&["/bin/probe", "x"]),
            "exited with code 2: initd-probe: no such command: x",
        ),
        ("late", exec(&["/bin/probe", "sleep", "9000"]), "the command did not finish within 0.1 s"),
    ];
    // On a busy machine, a short timeout would become the reason of the others too.
    let timeout_ms = |name| if name == "late" { 100 } else { 10_000 };
    let container = |(name, check, _): &(&'static str, Check, &str)| ContainerSpec {
        name: (*name).into(),
        ready: Some(Probe {
            every_ms: 200,
            timeout_ms: timeout_ms(*name),
            ..Probe::new(check.clone())
        }),
        ..bed.container(if *name == "status" {
            &["http", "8080", "/tmp/status"]
        } else {
            &["sleep", "600000"]
        })
    };
    let mut shim = bed.spawn(&bed.pod(cases.iter().map(container).collect()));
    let mut left: Vec<_> = cases.iter().map(|(name, _, said)| (*name, *said)).collect();
    until(&mut shim, "all reasons", |e| {
        if let Event::NotReady { container, text } = e {
            left.retain(|(name, said)| !(name == container && text.contains(said)));
        }
        left.is_empty()
    });
    // An agent that attaches later gets the reason too.
    let mut later = Shim::attach(&bed.pod_dir()).expect("attach");
    until(&mut later, "a reason", |e| matches!(e, Event::NotReady { .. }));
    finish(shim);
}

#[test]
fn liveness_by_exec_and_tcp_starts_a_container_again() {
    if !root_or_skip("liveness") {
        return;
    }
    let mut bed = Bed::new("live");
    bed.netns = Some(common::netns());
    let argv = vec!["/bin/probe".into(), "exit".into(), "1".into()];
    let checks = [
        (
            Check::Exec { argv },
            "`live` probe (/bin/probe exit 1) failed: the command exited with code 1",
        ),
        (Check::Tcp { port: 9 }, "`live` probe (tcp :9) failed: connection refused"),
    ];
    for (check, seen) in checks {
        let c = ContainerSpec {
            restart: Restart::OnFailure,
            init: true,
            backoff: Backoff { first_ms: 1, max_ms: 1, reset_ms: 60_000 },
            live: Some(Probe { every_ms: 20, failures: 2, ..Probe::new(check) }),
            ..bed.container(&["sleep", "600000"])
        };
        let mut shim = bed.spawn(&bed.pod(vec![c]));
        until(
            &mut shim,
            "unhealthy",
            |e| matches!(e, Event::Unhealthy { text, .. } if text.starts_with(seen)),
        );
        until(&mut shim, "second start", |e| matches!(e, Event::Started { restarts: 1, .. }));
        finish(shim);
    }
}
