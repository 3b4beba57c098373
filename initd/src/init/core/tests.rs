//! Tests of PID 1's state machine.

use proptest::prelude::*;

use super::*;

const SETTINGS: Settings = Settings {
    drain_ms: 30_000,
    grace_ms: 1_000,
    first_message_ms: None,
    kexec: true,
    trial_until_ms: None,
};

fn machine() -> Machine {
    let mut machine = Machine::new(1);
    for event in [Event::Configured(true)].into_iter().chain([Event::Done { ok: true }; 4]) {
        machine.step(0, event, &mut Vec::new());
    }
    machine
}

/// A core whose agent runs with PID 7.
fn running(settings: Settings) -> Core {
    let mut c = Core::new(settings, machine(), Vec::new());
    assert_eq!(play(&mut c, 0, Input::Timer), [Output::ReadConfig]);
    assert_eq!(
        play(&mut c, 0, Input::ConfigRead(SupervisorConfig::Full)),
        [Output::Spawn(AgentMode::Full, String::new())]
    );
    let told = ToAgent::Phase { phase: Phase::Running, reason: String::new() };
    assert_eq!(play(&mut c, 0, Input::Spawned(7)), [Output::Send(told)]);
    c
}

fn play(c: &mut Core, now: u64, input: Input) -> Vec<Output> {
    let mut out = Vec::new();
    c.step(now, input, &mut out);
    out
}

fn report(phase: Phase, why: &str) -> Output {
    Output::Report(phase, why.into())
}

#[test]
fn shutdown_drains_signals_kills_and_unmounts() {
    let mut c = running(SETTINGS);
    play(&mut c, 1, Input::Received(ToInit::Alive));
    let why = "a signal";
    let drain = ToAgent::Drain { within_ms: 30_000, power: Power::Reboot, by_button: false };
    assert_eq!(
        play(&mut c, 5, Input::Stop(Power::Reboot, why)),
        [report(Phase::Draining, why), Output::Send(drain)]
    );
    assert_eq!(
        play(&mut c, 900, Input::Received(ToInit::Drained)),
        [Output::Signal(7, libc::SIGTERM)]
    );
    assert_eq!(play(&mut c, 901, Input::Received(ToInit::Drained)), [], "once");
    let ended = play(&mut c, 950, Input::AgentEnded("exited with code 0".into()));
    assert_eq!(ended[1..], [report(Phase::Killing, why), Output::SignalAll { force: false }]);
    assert_eq!(
        play(&mut c, 960, Input::AllExited),
        [report(Phase::Unmounting, why), Output::Unmount]
    );
    assert_eq!(
        play(&mut c, 970, Input::Unmounted),
        [report(Phase::Ended(Power::Reboot), why), Output::End(Power::Reboot)]
    );
    assert_eq!(c.next_deadline(), None);
}

#[test]
fn shutdown_completes_with_an_unresponsive_agent() {
    let mut c = running(SETTINGS);
    play(&mut c, 1, Input::Received(ToInit::Alive));
    play(&mut c, 5, Input::Stop(Power::Off, "test"));
    let mut seen = Vec::new();
    for _ in 0..100 {
        let Some(at) = c.next_deadline() else { break };
        // The agent is alive but ignores the drain request.
        if c.phase() == Phase::Draining {
            play(&mut c, at, Input::Received(ToInit::Alive));
        }
        let out = play(&mut c, at, Input::Timer);
        seen.extend(out.into_iter().map(|o| (at, o)));
        let killed = seen.iter().any(|(_, o)| *o == Output::Signal(7, libc::SIGKILL));
        if killed && c.agent() == Some(7) && c.phase() == Phase::Draining {
            play(&mut c, at + 1, Input::AgentEnded("was killed by signal 9".into()));
        }
    }
    let at = |wanted: &Output| seen.iter().find(|(_, o)| o == wanted).map(|(at, _)| *at);
    assert_eq!(at(&Output::Signal(7, libc::SIGTERM)), Some(30_005));
    assert_eq!(at(&Output::Signal(7, libc::SIGKILL)), Some(31_005));
    assert_eq!(at(&Output::SignalAll { force: true }), Some(31_006 + TERM_MS));
    assert!(at(&Output::Unmount).is_some() && at(&Output::End(Power::Off)).is_some(), "{seen:?}");
}

/// Plays an agent that never finishes its drain and hangs at `silent_ms`. Returns the time of the
/// first signal to it.
fn first_signal_ms(c: &mut Core, silent_ms: u64) -> Option<u64> {
    (1..1000).map(|s| s * 1000).find(|now| {
        if *now < silent_ms {
            play(c, *now, Input::Received(ToInit::Alive));
        }
        let out = play(c, *now, Input::Timer);
        assert!(c.is_healthy(*now), "the watchdog is fed");
        assert_eq!(c.phase(), Phase::Draining);
        out.iter().any(|output| matches!(output, Output::Signal(..)))
    })
}

#[test]
fn the_agent_extends_the_drain_once() {
    let extend = |within_ms| Input::Received(ToInit::Extend { within_ms });
    let draining = |within_ms| {
        let mut c = running(SETTINGS);
        assert_eq!(play(&mut c, 0, extend(500_000)), [], "no drain has begun");
        play(&mut c, 0, Input::Stop(Power::Reboot, "test"));
        play(&mut c, 0, extend(within_ms));
        assert_eq!(play(&mut c, 0, extend(900_000)), []);
        c
    };
    assert_eq!(first_signal_ms(&mut draining(300_000), u64::MAX), Some(300_000));
    assert_eq!(first_signal_ms(&mut draining(1), u64::MAX), Some(30_000));
    let hung_ms = first_signal_ms(&mut draining(300_000), 100_000);
    assert!(hung_ms.is_some_and(|ms| ms <= 111_000), "{hung_ms:?}");
}

#[test]
fn the_agent_learns_that_the_power_button_asks() {
    let mut c = running(SETTINGS);
    play(&mut c, 1, Input::Received(ToInit::Alive));
    let drain = ToAgent::Drain { within_ms: 30_000, power: Power::Off, by_button: true };
    assert_eq!(play(&mut c, 5, Input::Button("test"))[1..], [Output::Send(drain)]);
}

#[test]
fn an_agent_that_cannot_drain_is_terminated() {
    let mut c = running(SETTINGS);
    let out = play(&mut c, 5, Input::Stop(Power::Off, "test"));
    assert_eq!(out[1..], [Output::Signal(7, libc::SIGTERM)]);
    assert_eq!(c.next_deadline(), Some(1005));
    assert_eq!(play(&mut c, 1005, Input::Timer), [Output::Signal(7, libc::SIGKILL)]);
    // The agent is down, so there is nothing to drain.
    let mut c = running(SETTINGS);
    play(&mut c, 1, Input::AgentEnded("exited with code 1".into()));
    let out = play(&mut c, 5, Input::Stop(Power::Off, "test"));
    assert!(out.contains(&Output::SignalAll { force: false }), "{out:?}");
    // The agent is starting.
    let mut c = Core::new(SETTINGS, machine(), Vec::new());
    play(&mut c, 0, Input::Timer);
    play(&mut c, 0, Input::ConfigRead(SupervisorConfig::Full));
    assert_eq!(play(&mut c, 1, Input::Stop(Power::Off, "test")).len(), 1);
    assert_eq!(play(&mut c, 2, Input::Spawned(9)), [Output::Signal(9, libc::SIGTERM)]);
}

#[test]
fn a_second_shutdown_request_skips_the_drain() {
    let mut c = running(SETTINGS);
    play(&mut c, 1, Input::Received(ToInit::Alive));
    play(&mut c, 5, Input::Stop(Power::Reboot, "test"));
    let out = play(&mut c, 6, Input::Stop(Power::Off, "again"));
    assert_eq!(out, [report(Phase::Killing, "test"), Output::SignalAll { force: false }]);
    play(&mut c, 7, Input::AgentEnded("ended".into()));
    play(&mut c, 8, Input::AllExited);
    assert!(play(&mut c, 9, Input::Unmounted).contains(&Output::End(Power::Off)));
}

#[test]
fn crashes_lead_to_degraded_then_maintenance_until_ready() {
    let mut c = running(SETTINGS);
    let out = play(&mut c, 10, Input::AgentEnded("exited with code 1".into()));
    assert_eq!(
        out,
        [
            Output::Log("the agent exited with code 1".into()),
            report(Phase::Degraded, "the agent exited with code 1")
        ]
    );
    let at = c.next_deadline().expect("again");
    play(&mut c, at, Input::Timer);
    play(&mut c, at, Input::ConfigRead(SupervisorConfig::Full));
    play(&mut c, at, Input::Spawned(8));
    assert_eq!(play(&mut c, at + 1, Input::Received(ToInit::Ready)), [report(Phase::Running, "")]);
    let mut out = Vec::new();
    for pid in 9..13 {
        out = play(&mut c, at + 2, Input::AgentEnded("exited with code 1".into()));
        let again = c.next_deadline().expect("again");
        play(&mut c, again, Input::Timer);
        let spawn = play(&mut c, again, Input::ConfigRead(SupervisorConfig::Full));
        let mode = if pid == 12 { AgentMode::Maintenance } else { AgentMode::Full };
        assert!(matches!(spawn.first(), Some(Output::Spawn(f, _)) if *f == mode), "{spawn:?}");
        play(&mut c, again, Input::Spawned(pid));
    }
    let why = "the agent crashed 5 times in 60 s; last time it exited with code 1";
    assert!(out.contains(&report(Phase::Maintenance, why)), "{out:?}");
    let retry = play(&mut c, 9_000, Input::Received(ToInit::Retry));
    assert_eq!(retry, [Output::Signal(12, libc::SIGTERM)]);
}

#[test]
fn the_watchdog_kills_a_silent_agent_with_a_line() {
    let mut c = running(SETTINGS);
    play(&mut c, 1, Input::Received(ToInit::Ready));
    play(&mut c, 8_001, Input::Timer);
    assert!(c.is_healthy(10_001));
    let out = play(&mut c, 10_005, Input::Timer);
    assert_eq!(
        out,
        [
            Output::Log("the agent stopped responding and was killed".into()),
            report(Phase::Degraded, "the agent hung and was killed"),
            Output::Signal(7, libc::SIGKILL)
        ]
    );
    assert!(c.is_healthy(13_001) && !c.is_healthy(13_002));
}

#[test]
fn a_kernel_is_loaded_first_and_a_refusal_changes_nothing() {
    let mut c = running(SETTINGS);
    let kexec = || Input::Received(ToInit::Kexec("/k".into()));
    assert_eq!(play(&mut c, 1, kexec()), [Output::LoadKernel("/k".into())]);
    let refused = |why: &str| Output::Send(ToAgent::Refused { reason: why.into() });
    assert_eq!(play(&mut c, 2, kexec()), [refused("another kernel is already being loaded")]);
    let out =
        play(&mut c, 3, Input::Loaded(Err(LoadError::Rejected { output: "no cmdline".into() })));
    assert_eq!(out[1..], [refused("no cmdline")]);
    assert_eq!(c.phase(), Phase::Running);
    play(&mut c, 4, kexec());
    let out = play(&mut c, 5, Input::Loaded(Ok(())));
    assert_eq!(out[0], report(Phase::Draining, "a new kernel is loaded"));
    let Some(Output::Send(ToAgent::Drain { power: Power::Kexec, .. })) = out.get(1) else {
        panic!("{out:?}")
    };
    assert_eq!(play(&mut c, 6, kexec()), [refused("the machine is shutting down")]);
    let mut c = running(Settings { kexec: false, ..SETTINGS });
    assert_eq!(play(&mut c, 1, kexec()), [refused("kexec is not available on this node")]);
}

#[test]
fn a_trial_kernel_is_confirmed_or_rolled_back() {
    let on_trial = Settings { trial_until_ms: Some(60_000), ..SETTINGS };
    let mut c = running(on_trial);
    assert_eq!(c.next_deadline(), Some(60_000));
    let out = play(&mut c, 60_000, Input::Timer);
    assert!(
        out.contains(&report(Phase::Draining, "the new kernel was not confirmed in time")),
        "{out:?}"
    );
    let mut c = running(on_trial);
    play(&mut c, 1_000, Input::Received(ToInit::Kept));
    // The remaining deadlines concern the agent.
    assert_eq!(c.next_deadline(), Some(9_000));
}

#[test]
fn a_node_without_configuration_waits_for_one() {
    let mut c = Core::new(SETTINGS, machine(), Vec::new());
    play(&mut c, 0, Input::Timer);
    let out = play(&mut c, 0, Input::ConfigRead(SupervisorConfig::Nothing));
    assert_eq!(out, [report(Phase::Maintenance, "no node configuration")]);
    assert_eq!(c.next_deadline(), Some(300_000));
    play(&mut c, 300_000, Input::Timer);
    let out = play(&mut c, 300_000, Input::ConfigRead(SupervisorConfig::Full));
    assert!(out.contains(&report(Phase::Running, "")), "{out:?}");
}

#[test]
fn a_late_address_clears_only_the_network_fault() {
    let mut machine = Machine::new(1);
    for ok in [true, true, false] {
        machine.step(0, Event::Done { ok }, &mut Vec::new());
    }
    machine.step(0, Event::Configured(true), &mut Vec::new());
    machine.step(0, Event::Done { ok: false }, &mut Vec::new());
    let faults = ["net-up: no address", "state: vda is full"].map(str::to_owned).to_vec();
    let mut c = Core::new(SETTINGS, machine, faults);
    assert_eq!(
        (c.phase(), c.reason()),
        (Phase::Degraded, "net-up: no address; state: vda is full".into())
    );
    assert_eq!(play(&mut c, 1, Input::Recovered(Phase::NetUp)), []);
    assert_eq!(c.reason(), "state: vda is full");
    assert_eq!(play(&mut c, 2, Input::Recovered(Phase::State)), [report(Phase::Running, "")]);
}

proptest! {
    /// For any sequence of inputs, a shutdown completes within its deadline.
    #[test]
    fn shutdown_always_completes(inputs in prop::collection::vec((0u8..12, 0u64..20_000), 0..60)) {
        let mut c = running(SETTINGS);
        let mut now = 0;
        for (which, later) in inputs {
            now += later;
            let input = match which {
                0 => Input::ConfigRead(SupervisorConfig::Full),
                1 => Input::Spawned(8),
                2 => Input::SpawnFailed("no memory".into()),
                3 => Input::AgentEnded("ended".into()),
                4 => Input::Received(ToInit::Alive),
                5 => Input::Received(ToInit::Ready),
                6 => Input::Received(ToInit::Drained),
                7 => Input::Received(ToInit::Retry),
                8 => Input::Loaded(Err(LoadError::Timeout)),
                9 => Input::Received(ToInit::Kexec("/k".into())),
                10 => Input::AllExited,
                _ => Input::Timer,
            };
            play(&mut c, now, input);
        }
        let start = now;
        let mut ended = play(&mut c, now, Input::Stop(Power::Off, "test")).contains(&Output::End(Power::Off));
        for _ in 0..1000 {
            if ended {
                break;
            }
            let Some(at) = c.next_deadline() else { break };
            now = now.max(at);
            ended = play(&mut c, now, Input::Timer).contains(&Output::End(Power::Off));
        }
        prop_assert!(ended, "{c:?}");
        prop_assert!(now - start <= 30_000 + 1_000 + DRAIN_MARGIN_MS + 60_000, "{}", now - start);
    }
}
