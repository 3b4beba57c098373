use super::super::Input;
use super::*;
use crate::pod::{Check, ContainerSpec, Kind, PodSpec, Stop};
use crate::shim::wire::Exit;

const S: u64 = 1_000_000;
const TERM: Output = Output::Signal(0, 15);

fn hook(action: Option<Check>, sleep_ms: u32) -> LifecycleHook {
    LifecycleHook { action, sleep_ms, user: String::new(), workdir: String::new(), env: Vec::new() }
}

fn command() -> LifecycleHook {
    hook(Some(Check::Exec { argv: vec!["x".into()] }), 0)
}

fn container(post_start: &[LifecycleHook], pre_stop: &[LifecycleHook]) -> ContainerSpec {
    let (post_start, pre_stop) = (post_start.into(), pre_stop.into());
    let stop = Stop { signal: 15, grace_ms: 10_000 };
    ContainerSpec { post_start, pre_stop, stop, ..ContainerSpec::new("c", "/r", ["x"]) }
}

fn step(pod: &mut Supervisor, now_us: u64, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    pod.step(now_us, input, &mut out);
    out.retain(|output| !matches!(output, Output::Ready { .. } | Output::Started(_)));
    out
}

/// A pod whose first container has been launched.
fn launched(containers: Vec<ContainerSpec>) -> Supervisor {
    let mut pod = Supervisor::new(&PodSpec { containers, ..PodSpec::new("p", "/p") });
    assert_eq!(step(&mut pod, 0, Input::Start), [Output::Launch(0)]);
    pod
}

fn ended(ok: bool) -> Input {
    Input::Checked(0, ProbeKind::Hook, ok)
}

#[test]
fn readiness_and_later_containers_wait_for_post_start() {
    for kind in [Kind::Main, Kind::Sidecar] {
        let first = ContainerSpec { kind, ..container(&[command(), hook(None, 3_000)], &[]) };
        let mut pod = launched(vec![first, container(&[], &[])]);
        assert_eq!(step(&mut pod, 0, Input::Started(0)), [Output::Hook(0, Stage::PostStart, 0)]);
        assert_eq!(step(&mut pod, S, ended(true)), []);
        assert_eq!((pod.next_deadline(), pod.pod_ready()), (Some(4 * S), false));
        assert_eq!(step(&mut pod, 4 * S, Input::Timer), [Output::Launch(1)]);
        step(&mut pod, 4 * S, Input::Started(1));
        assert!(pod.pod_ready());
    }
}

#[test]
fn a_failed_post_start_stops_the_container_as_unhealthy() {
    let mut pod = launched(vec![container(&[command()], &[])]);
    step(&mut pod, 0, Input::Started(0));
    assert_eq!(step(&mut pod, S, ended(false)), [Output::Unhealthy(0, ProbeKind::Hook), TERM]);
}

#[test]
fn the_signal_follows_pre_stop_even_if_a_hook_fails() {
    let mut pod = launched(vec![container(&[], &[command(), hook(None, 3_000)])]);
    step(&mut pod, 0, Input::Started(0));
    let stop = Input::Stop { grace_ms: None };
    assert_eq!(step(&mut pod, 0, stop), [Output::Hook(0, Stage::PreStop, 0)]);
    assert!(!pod.pod_ready());
    assert_eq!(step(&mut pod, 1, stop), [], "a repeated stop repeats no hook");
    let failed = Output::HookFailed { container: 0, is_late: false };
    assert_eq!(step(&mut pod, S, ended(false)), [failed]);
    assert_eq!(step(&mut pod, 4 * S, Input::Timer), [TERM]);
    assert_eq!(pod.next_deadline(), Some(10 * S));
}

#[test]
fn hooks_that_use_up_the_grace_period_leave_two_seconds() {
    for slow in [command(), hook(None, 60_000)] {
        let mut pod = launched(vec![container(&[], &[slow, command()])]);
        step(&mut pod, 0, Input::Started(0));
        step(&mut pod, 0, Input::Stop { grace_ms: None });
        let late = Output::HookFailed { container: 0, is_late: true };
        let cancel = Output::CancelCheck(0, ProbeKind::Hook);
        assert_eq!(step(&mut pod, 10 * S, Input::Timer), [cancel, late, TERM]);
        assert_eq!(step(&mut pod, 11 * S, ended(true)), []);
        assert!(step(&mut pod, 12 * S, Input::Timer).contains(&Output::Kill(0)));
    }
}

#[test]
fn a_stop_or_an_exit_cancels_the_running_hook() {
    let cancel = Output::CancelCheck(0, ProbeKind::Hook);
    let exit = Exit { code: Some(1), signal: None, oom: false };
    for (input, next) in [
        (Input::Stop { grace_ms: Some(0) }, Some(Output::Kill(0))),
        (Input::Stop { grace_ms: None }, Some(Output::Hook(0, Stage::PreStop, 0))),
        (Input::Exited(0, exit), None),
    ] {
        let mut pod = launched(vec![container(&[command()], &[command()])]);
        step(&mut pod, 0, Input::Started(0));
        let out = step(&mut pod, S, input);
        assert!(out[0] == cancel && next.is_none_or(|next| out[1..] == [next]), "{out:?}");
    }
}
