//! A restarted node seems to be alone until its peers answer.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;
use sched::{Config, Event, Input, MemberState, Output, Sched, Spec};

#[test]
fn a_long_replay_takes_over_no_app() {
    let (mut sched, mut rng) =
        (Sched::new(Config::new("n1"), 0), Xoshiro256PlusPlus::seed_from_u64(1));
    let mut takes_over = |second: u64, input| {
        let mut out = Vec::new();
        sched.step(second * 1_000_000, second * 1_000, input, &mut rng, &mut out);
        out.iter().any(|output| matches!(output, Output::Event(Event::TookOver { .. })))
    };
    let text = "app = \"web\"\n[[container]]\nname = \"c\"\nimage = \"i\"\n";
    let spec = Some(Arc::new(Spec::parse(text, "spec").unwrap()));
    let (namespace, app) = ("default", "web");
    let replay = [
        (0, Input::Replaying(true)),
        (0, Input::Spec { namespace, app, generation: 1, spec, fallback: None, stopped: false }),
        (30, Input::Member { name: "n2", state: MemberState::Left }),
        (60, Input::Replaying(false)),
        (60, Input::Recovered),
    ];
    for (second, input) in replay {
        assert!(!takes_over(second, input), "after {second} s");
    }
    assert!(takes_over(90, Input::Timer));
}
