//! Exec, attach and port forwarding.

use std::os::fd::OwnedFd;

use containers::launch::Step;
use containers::shim::Exit;
use containers::shim::fake::{Reply, Request};

use crate::node::command::{Attach, Connect, Exec, ExecKill};
use crate::node::{ExecEvent, ExecRequest};
use crate::rig::{Rig, spec};

fn program(pod: &str, argv: &[&str]) -> ExecRequest {
    let null = || OwnedFd::from(std::fs::File::open("/dev/null").unwrap());
    ExecRequest {
        pod: pod.into(),
        namespace: "default".into(),
        container: None,
        argv: argv.iter().map(|word| (*word).to_owned()).collect(),
        env: Vec::new(),
        stdio: Some([null(), null(), null()]),
        size: None,
        user: String::new(),
        workdir: String::new(),
    }
}

/// The last request to the shim of `web.0`, and its number of descriptors.
fn asked(rig: &mut Rig) -> (Request, usize) {
    rig.until("its shim is asked", |rig| !rig.pod("web.0").asked.is_empty());
    let (request, fds) = rig.pod("web.0").asked.pop().unwrap();
    (request, fds.len())
}

#[test]
fn a_program_gets_its_streams_and_its_caller_the_exit_code() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let mut running = rig.command(Exec { request: program("web.0", &["ls", "/"]) }).unwrap();
    let (Request::Exec(exec, wanted), 3) = asked(&mut rig) else { panic!("no exec") };
    assert_eq!((wanted.container.as_str(), wanted.argv.len()), ("main", 2));
    let exit = Exit { code: Some(2), signal: None, oom: false };
    rig.pod("web.0").say(Reply::ExecExited { exec, exit });
    rig.until("it is told", |_| !running.events.is_empty());
    let Ok(ExecEvent::Exited(told)) = running.events.try_recv() else { panic!("no end") };
    assert_eq!(told, exit);
    // The exec has ended: its id may be reused, so a kill is ignored.
    rig.command(ExecKill { claim: running.claim.clone(), exec: running.exec });
    rig.settle();
    assert!(rig.pod("web.0").asked.is_empty());
}

#[test]
fn a_program_whose_caller_goes_away_is_killed() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let running = rig.command(Exec { request: program("web.0", &["sleep", "9"]) }).unwrap();
    asked(&mut rig);
    rig.command(ExecKill { claim: running.claim.clone(), exec: running.exec });
    let (Request::ExecKill(exec), _) = asked(&mut rig) else { panic!("not killed") };
    assert_eq!(exec, running.exec.0);
}

#[test]
fn a_program_that_is_not_there_ends_as_in_a_shell() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let mut running = rig.command(Exec { request: program("web.0", &["nosuch"]) }).unwrap();
    let (Request::Exec(exec, _), _) = asked(&mut rig) else { panic!("no exec") };
    let (step, errno, text) = (Step::Exec, nix::libc::ENOENT, "no program \"nosuch\"".into());
    rig.pod("web.0").say(Reply::ExecFailed { exec, step, errno, text });
    rig.until("it is told", |_| !running.events.is_empty());
    let Ok(ExecEvent::Failed { reason, code: 127 }) = running.events.try_recv() else { panic!() };
    assert!(reason.contains("no program \"nosuch\""), "{reason}");
}

#[test]
fn a_terminal_has_the_size_of_its_callers() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let wanted = ExecRequest { stdio: None, size: Some((120, 40)), ..program("web.0", &["sh"]) };
    let mut running = rig.command(Exec { request: wanted }).unwrap();
    let (Request::ExecTerminal(exec, _), 0) = asked(&mut rig) else { panic!("no terminal") };
    let (Request::TerminalSize { columns: 120, rows: 40 }, _) = asked(&mut rig) else { panic!() };
    let terminal = std::fs::File::open("/dev/null").unwrap().into();
    rig.pod("web.0").say_with(Reply::Terminal { exec }, &[&terminal]);
    rig.until("it is told", |_| !running.events.is_empty());
    assert!(matches!(running.events.try_recv(), Ok(ExecEvent::Terminal(_))));
}

#[test]
fn attach_and_connect_answers_reach_their_callers() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let null: OwnedFd = std::fs::File::open("/dev/null").unwrap().into();

    let (_, container, mut attached) = rig
        .command(Attach { namespace: "default".into(), pod: "web.0".into(), container: None })
        .unwrap();
    assert!(matches!(asked(&mut rig).0, Request::AttachTo { .. }));
    rig.pod("web.0").say_with(
        Reply::Attached { container: container.clone(), input: false, terminal: false },
        &[&null, &null],
    );
    let mut told = None;
    rig.until("streams come", |_| {
        told = attached.try_recv().ok();
        told.is_some()
    });
    let streams = told.unwrap().unwrap();
    assert!(streams.input.is_none() && streams.errors.is_some() && !streams.terminal);

    let mut connected = rig
        .command(Connect { namespace: "default".into(), pod: "web.0".into(), port: 5432 })
        .unwrap();
    let (Request::Connect { connect, port: 5432 }, _) = asked(&mut rig) else { panic!() };
    let text = "nothing listens on port 5432".to_owned();
    let failed = Reply::ConnectFailed { connect, errno: nix::libc::ECONNREFUSED, text };
    rig.pod("web.0").say(failed);
    let mut told = None;
    rig.until("the refusal comes", |_| {
        told = connected.try_recv().ok();
        told.is_some()
    });
    let reason = told.unwrap().unwrap_err().to_string();
    assert!(reason.contains("port 5432") && reason.contains("Connection refused"), "{reason}");
}

#[test]
fn exec_and_port_forward_end_when_the_pod_is_gone() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let mut running = rig.command(Exec { request: program("web.0", &["sleep", "9"]) }).unwrap();
    let mut connected = rig
        .command(Connect { namespace: "default".into(), pod: "web.0".into(), port: 80 })
        .unwrap();
    let claim = running.claim.clone();
    rig.machine.pods.remove(&claim);
    rig.until("both hear it", |_| {
        use tokio::sync::{mpsc, oneshot};

        running.events.try_recv().err() == Some(mpsc::error::TryRecvError::Disconnected)
            && matches!(connected.try_recv(), Err(oneshot::error::TryRecvError::Closed))
    });
}

#[test]
fn exec_in_an_unknown_pod_or_container_says_what_there_is() {
    let mut rig = Rig::new();
    let Err(none) = rig.command(Exec { request: program("web.0", &["ls"]) }) else { panic!("ran") };
    assert_eq!(none.to_string(), "default/web.0 does not run on n1; see `quelea ps`");
    rig.up(&spec("web", ""), 1);
    let other = ExecRequest { container: Some("side".into()), ..program("web.0", &["ls"]) };
    let Err(none) = rig.command(Exec { request: other }) else { panic!("ran") };
    assert_eq!(none.to_string(), "web.0 has no container side; its containers are: main");
}

/// During an update two pods share a name.
#[test]
fn a_pod_name_resolves_to_the_newer_pod_once_it_runs() {
    let mut rig = Rig::new();
    rig.up(&spec("web", ""), 1);
    let old = rig.claim("default", "web.0").unwrap();
    rig.machine.by_hand = true;
    let update = "[update]\nmax_surge = 1\nmax_unavailable = 0";
    rig.run(&(spec("web", update) + "env = { VERSION = \"2\" }\n")).unwrap();
    rig.until("there are two", |rig| rig.machine.pods.len() == 2);
    assert_eq!(rig.claim("default", "web.0").unwrap(), old);
    let new = rig.machine.pods.keys().find(|claim| **claim != old).unwrap().clone();
    rig.machine.pods.get_mut(&new).unwrap().start();
    rig.until("the new one runs", |rig| {
        rig.claim("default", "web.0").is_ok_and(|claim| claim == new)
    });
}
