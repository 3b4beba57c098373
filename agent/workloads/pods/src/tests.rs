//! Tests of the reconciler, step by step and with arbitrary input sequences.

use proptest::prelude::*;

use super::*;

const CLAIM: &str = "c1";

fn start(images: &[&str]) -> Input {
    let images = images.iter().map(|i| (*i).to_owned()).collect();
    Input::Start { claim: CLAIM.into(), ip: "100.64.0.2".into(), images }
}

fn step(pods: &mut Pods, input: Input) -> Vec<Action> {
    let mut out = Vec::new();
    pods.step(1, input, &mut out);
    out
}

fn stop() -> Input {
    Input::Stop { claim: CLAIM.into(), grace_ms: 100, drain_ms: 0 }
}

fn prepared() -> Input {
    Input::Prepared { claim: CLAIM.into(), result: Ok(()) }
}

fn observed(actions: &[Action]) -> Vec<&PodObservation> {
    let observed = actions.iter().filter_map(|action| match action {
        Action::Observe { observed, .. } => Some(observed),
        _ => None,
    });
    observed.collect()
}

#[test]
fn an_image_that_is_missing_is_fetched_once_for_two_pods() {
    let mut pods = Pods::new();
    let first = step(&mut pods, start(&["a"]));
    assert!(first.contains(&Action::Fetch { digest: "a".into() }));
    let mut second = Vec::new();
    let input = Input::Start { claim: "c2".into(), ip: "x".into(), images: vec!["a".into()] };
    pods.step(1, input, &mut second);
    assert!(!second.iter().any(|a| matches!(a, Action::Fetch { .. })));
    let here = step(&mut pods, Input::Fetched { digest: "a".into(), result: Ok(()) });
    assert_eq!(here.iter().filter(|a| matches!(a, Action::Prepare { .. })).count(), 2);
}

#[test]
fn a_stop_during_preparation_is_deferred() {
    let mut pods = Pods::new();
    step(&mut pods, start(&[]));
    assert_eq!(step(&mut pods, stop()), []);
    let actions = step(&mut pods, prepared());
    assert_eq!(actions, [Action::StopShim { claim: CLAIM.into(), grace_ms: 100 }]);
    let actions = step(&mut pods, Input::ShimGone { claim: CLAIM.into() });
    assert_eq!(actions, [Action::Teardown { claim: CLAIM.into() }]);
    let actions = step(&mut pods, Input::TornDown { claim: CLAIM.into() });
    assert_eq!(observed(&actions), [&PodObservation::Gone]);
    assert_eq!(pods.claims().count(), 0);
}

#[test]
fn a_container_that_cannot_run_is_torn_down_and_reported() {
    let mut pods = Pods::new();
    step(&mut pods, start(&[]));
    step(&mut pods, prepared());
    let failure = Failure { reason: "no such program".into(), retryable: false };
    let actions = step(&mut pods, Input::Broken { claim: CLAIM.into(), failure });
    assert!(matches!(actions.as_slice(), [Action::StopShim { .. }]));
    step(&mut pods, Input::ShimGone { claim: CLAIM.into() });
    let actions = step(&mut pods, Input::TornDown { claim: CLAIM.into() });
    let reason = "no such program".to_owned();
    assert_eq!(observed(&actions), [&PodObservation::Failed { reason, retryable: false }]);
}

#[test]
fn a_completed_pod_is_reported_unless_it_was_stopped() {
    for (told, expected) in [
        (false, PodObservation::Over { ok: false, reason: "exited with code 3".into() }),
        (true, PodObservation::Gone),
    ] {
        let mut pods = Pods::new();
        step(&mut pods, start(&[]));
        step(&mut pods, prepared());
        let reason = "exited with code 3".to_owned();
        let (claim, restarts, code) = (CLAIM.into(), false, Some(3));
        let exited = Input::Exited { claim, restarts, code, signal: None, oom: false, reason };
        let actions = step(&mut pods, exited);
        let PodObservation::Exited { restarts, .. } = observed(&actions)[0] else {
            panic!("{actions:?}")
        };
        assert_eq!(*restarts, 0, "it ran once");
        step(&mut pods, Input::Over { claim: CLAIM.into(), ok: false });
        if told {
            step(&mut pods, stop());
        }
        step(&mut pods, Input::ShimGone { claim: CLAIM.into() });
        let actions = step(&mut pods, Input::TornDown { claim: CLAIM.into() });
        assert_eq!(observed(&actions), [&expected]);
    }
}

#[test]
fn a_shim_that_does_not_stop_is_torn_down_late() {
    let mut pods = Pods::new();
    step(&mut pods, start(&[]));
    step(&mut pods, prepared());
    step(&mut pods, stop());
    let late = pods.next_deadline().unwrap();
    assert_eq!(late, 1 + 100_000 + STOP_LATE_US);
    let mut out = Vec::new();
    pods.step(late - 1, Input::Timer, &mut out);
    assert_eq!(out, []);
    pods.step(late, Input::Timer, &mut out);
    assert_eq!(out, [Action::Teardown { claim: CLAIM.into() }]);
}

#[test]
fn a_serving_pod_stops_once_drained_or_at_its_deadline() {
    let leaving = || {
        let mut pods = Pods { lag_us: 500, ..Pods::new() };
        step(&mut pods, start(&[]));
        step(&mut pods, prepared());
        let stop = Input::Stop { claim: CLAIM.into(), grace_ms: 100, drain_ms: 3_000 };
        assert_eq!(step(&mut pods, stop.clone()), []);
        assert_eq!(
            pods.next_deadline(),
            Some(501 + DRAIN_PROPAGATION_US),
            "first the flock has to hear it"
        );
        assert_eq!(step(&mut pods, stop), [], "told once more");
        pods
    };
    let stopped = [Action::StopShim { claim: CLAIM.into(), grace_ms: 100 }];
    let (mut busy, mut looks) = (leaving(), 0);
    let ended_us = loop {
        let (at, mut out) = (busy.next_deadline().unwrap(), Vec::new());
        busy.step(at, Input::Timer, &mut out);
        if out == stopped {
            break at;
        }
        assert_eq!(out, [Action::CheckIdle { claim: CLAIM.into() }]);
        looks += 1;
    };
    assert_eq!((ended_us, looks), (501 + DRAIN_PROPAGATION_US + 3_000_000, 30));
    assert_eq!(step(&mut leaving(), Input::Idle { claim: CLAIM.into() }), stopped);
    assert_eq!(step(&mut leaving(), stop()), stopped, "nobody would take over any more");
}

#[test]
fn a_pod_that_ran_is_not_recreated() {
    let ended = |ran: bool| {
        let mut pods = Pods::new();
        step(&mut pods, start(&[]));
        step(&mut pods, prepared());
        if ran {
            step(&mut pods, Input::Running { claim: CLAIM.into(), ready: true });
        }
        let reason = "container c exited with code 0".to_owned();
        let (claim, restarts, code) = (CLAIM.into(), false, Some(0));
        let exited = Input::Exited { claim, restarts, code, signal: None, oom: false, reason };
        step(&mut pods, exited);
        step(&mut pods, Input::ShimGone { claim: CLAIM.into() });
        let actions = step(&mut pods, Input::TornDown { claim: CLAIM.into() });
        observed(&actions)[0].clone()
    };
    let reason = "the pod ended: container c exited with code 0".to_owned();
    assert_eq!(ended(true), PodObservation::Failed { reason: reason.clone(), retryable: false });
    assert_eq!(ended(false), PodObservation::Failed { reason, retryable: true });
}

#[test]
fn leftovers_are_torn_down_once_and_reported() {
    let mut pods = Pods::new();
    let failure = Failure { reason: "cut off".into(), retryable: true };
    let input = Input::Remains { claim: CLAIM.into(), failure: Some(failure) };
    assert_eq!(step(&mut pods, input), [Action::Teardown { claim: CLAIM.into() }]);
    assert_eq!(step(&mut pods, Input::Remains { claim: CLAIM.into(), failure: None }), []);
    let actions = step(&mut pods, Input::TornDown { claim: CLAIM.into() });
    let reason = "cut off".to_owned();
    assert_eq!(observed(&actions), [&PodObservation::Failed { reason, retryable: true }]);
}

#[test]
fn a_teardown_is_retried_while_the_queue_is_full() {
    let mut pods = Pods::new();
    step(&mut pods, start(&[]));
    step(&mut pods, prepared());
    step(&mut pods, Input::ShimGone { claim: CLAIM.into() });
    for _ in 0..3 {
        assert_eq!(pods.next_deadline(), None, "one is under way");
        assert_eq!(step(&mut pods, Input::QueueFull { claim: CLAIM.into() }), []);
        let again = pods.next_deadline().unwrap();
        assert_eq!(again, 1 + TEARDOWN_RETRY_US);
        assert_eq!(step(&mut pods, Input::Timer), [], "not yet");
        let mut out = Vec::new();
        pods.step(again, Input::Timer, &mut out);
        assert_eq!(out, [Action::Teardown { claim: CLAIM.into() }]);
    }
    let actions = step(&mut pods, Input::TornDown { claim: CLAIM.into() });
    assert!(matches!(observed(&actions)[..], [PodObservation::Failed { .. }]));
}

#[test]
fn stopping_an_unknown_claim_is_acknowledged() {
    let actions = step(&mut Pods::new(), stop());
    assert_eq!(observed(&actions), [&PodObservation::Gone]);
}

fn inputs() -> impl Strategy<Value = Input> {
    let claim = || CLAIM.to_owned();
    let failure = Failure { reason: "f".into(), retryable: true };
    prop_oneof![
        Just(start(&["a"])),
        Just(stop()),
        Just(Input::Fetched { digest: "a".into(), result: Ok(()) }),
        Just(Input::Fetched { digest: "a".into(), result: Err(failure.clone()) }),
        Just(prepared()),
        Just(Input::Prepared { claim: claim(), result: Err(failure.clone()) }),
        Just(Input::Stop { claim: claim(), grace_ms: 100, drain_ms: 900 }),
        Just(Input::Idle { claim: claim() }),
        Just(Input::Running { claim: claim(), ready: true }),
        Just(Input::Broken { claim: claim(), failure }),
        Just(Input::ShimGone { claim: claim() }),
        Just(Input::TornDown { claim: claim() }),
        Just(Input::QueueFull { claim: claim() }),
        Just(Input::Timer),
    ]
}

proptest! {
    /// For any input sequence, a preparation or teardown never overlaps another, and a stopped
    /// claim ends in exactly one `Gone` once all actions are executed.
    #[test]
    fn every_claim_ends_once(script in prop::collection::vec(inputs(), 0..40)) {
        let mut pods = Pods::new();
        let (mut preparing, mut tearing, mut now_us) = (false, false, 1);
        for input in script {
            // The agent answers only actions that were requested.
            match &input {
                Input::Prepared { .. } if !preparing => continue,
                Input::TornDown { .. } | Input::QueueFull { .. } if !tearing => continue,
                Input::Prepared { .. } => preparing = false,
                Input::TornDown { .. } | Input::QueueFull { .. } => tearing = false,
                _ => {}
            }
            now_us += TEARDOWN_RETRY_US;
            let mut actions = Vec::new();
            pods.step(now_us, input, &mut actions);
            for action in actions {
                match action {
                    Action::Prepare { .. } => {
                        prop_assert!(!preparing && !tearing);
                        preparing = true;
                    }
                    Action::Teardown { .. } => {
                        prop_assert!(!preparing && !tearing);
                        tearing = true;
                    }
                    _ => {}
                }
            }
        }
        let mut ended = Vec::new();
        let mut todo = vec![stop()];
        // Complete the outstanding actions; unexpected answers change nothing.
        let gone = Input::ShimGone { claim: CLAIM.into() };
        let mut owed = vec![gone, Input::TornDown { claim: CLAIM.into() }];
        if preparing {
            owed.insert(0, prepared());
        }
        while let Some(input) = todo.pop().or_else(|| (!owed.is_empty()).then(|| owed.remove(0))) {
            let actions = step(&mut pods, input);
            ended.extend(observed(&actions).into_iter().cloned());
            for action in actions {
                todo.extend(match action {
                    Action::StopShim { .. } => Some(Input::ShimGone { claim: CLAIM.into() }),
                    Action::Teardown { .. } => Some(Input::TornDown { claim: CLAIM.into() }),
                    _ => None,
                });
            }
        }
        prop_assert_eq!(pods.claims().count(), 0);
        prop_assert_eq!(ended.last(), Some(&PodObservation::Gone));
    }
}
