//! Logs of running and ended pods.

use client::types::{PodDetail, TerminatedPod};

use crate::rig::{Rig, spec};

/// The only container of `web.0` writes a line.
fn writes(rig: &mut Rig, second: u32, text: &str) {
    use std::io::Write as _;

    let claim = rig.claim("default", "web.0").unwrap();
    let dir = rig.dir.join("run/pods").join(claim).join("logs");
    std::fs::create_dir_all(&dir).unwrap();
    let path = dir.join("main.log");
    let new = !path.exists();
    let mut log = std::fs::File::options().append(true).create(true).open(path).unwrap();
    let head = if new { "#0\n" } else { "" };
    writeln!(log, "{head}2026-01-01T00:00:{second:02}.000000000Z stdout F {text}").unwrap();
}

#[test]
fn a_log_is_read_from_a_line_or_a_time_on() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    for second in 1..=3 {
        writes(&mut rig, second, &format!("line {second}"));
    }
    let mut lines = |query: &str| {
        let (status, text) = rig.get(&format!("/v1/pods/default/web.0/logs{query}"));
        assert_eq!(status, 200, "{text}");
        text.lines().filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect::<Vec<u32>>()
    };
    assert_eq!(lines(""), [1, 2, 3]);
    assert_eq!(lines("?tail=1"), [3]);
    assert_eq!(lines("?since=2026-01-01T00:00:02Z"), [2, 3]);
    let (status, said) = rig.get("/v1/pods/default/web.0/logs?container=side");
    assert!(
        status == 404 && said.contains("web.0 has no container side; its containers are: main"),
        "{said}"
    );
}

#[test]
fn a_followed_log_ends_with_its_pod_and_is_kept() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let claim = rig.pods()[0].claim.clone();
    writes(&mut rig, 1, "first");
    let log = rig.follow("/v1/pods/default/web.0/logs?follow=true");
    let mut text = String::new();
    let mut until = |rig: &mut Rig, word: &str| {
        rig.until(word, |_| {
            text.extend(log.try_iter());
            text.contains(word)
        });
    };
    until(&mut rig, "first");
    writes(&mut rig, 2, "second");
    until(&mut rig, "second");
    rig.put("s/default/web", None).unwrap();
    rig.until("nothing more comes", |_| {
        log.try_recv() == Err(crossbeam_channel::TryRecvError::Disconnected)
    });

    let ended: Vec<TerminatedPod> = rig.json("/v1/ended/default/web.0");
    assert_eq!((ended.len(), &ended[0].claim), (1, &claim));
    assert_eq!(rig.json::<Vec<TerminatedPod>>("/v1/ended/default/web")[0].name, "web.0");
    assert_eq!(rig.json::<Vec<TerminatedPod>>("/v1/ended/default/we"), []);
    for query in [String::new(), format!("?claim={claim}")] {
        let (status, text) = rig.get(&format!("/v1/pods/default/web.0/logs{query}"));
        assert!(status == 200 && text.contains("second"), "{text}");
    }
    let (status, _) = rig.get("/v1/pods/default/web.0/logs?claim=000000000000");
    assert_eq!(status, 404, "of another replica nothing is shown");
}

#[test]
fn a_pod_is_shown_as_its_shim_says_now() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let pod: PodDetail = rig.json("/v1/pods/default/web.0");
    assert_eq!((pod.containers.len(), pod.containers[0].state.as_str()), (1, "running"));
    // A hung shim delays the response only briefly.
    rig.machine.by_hand = true;
    let claim = pod.claim.clone();
    rig.machine.pods.get_mut(&claim).unwrap().hangs = true;
    let pod: PodDetail = rig.json("/v1/pods/default/web.0");
    assert_eq!(pod.claim, claim);
}
