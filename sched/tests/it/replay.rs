//! A restarted node seems to be alone until its peers answer.

#![allow(clippy::unwrap_used)]

use std::sync::Arc;

use rand::SeedableRng as _;
use rand::rngs::Xoshiro256PlusPlus;
use sched::{Config, Event, Input, Output, Sched, Spec};

#[test]
fn a_long_replay_takes_over_no_app() {
    let (mut sched, mut rng) =
        (Sched::new(Config::new("n1"), 0), Xoshiro256PlusPlus::seed_from_u64(1));
    let mut takes_over = |now_ms: u64, input| {
        let mut out = Vec::new();
        sched.step(now_ms * 1_000, now_ms, input, &mut rng, &mut out);
        out.iter().any(|output| matches!(output, Output::Event(Event::TookOver { .. })))
    };
    let text = "app = \"web\"\n[[container]]\nname = \"c\"\nimage = \"i\"\n";
    let spec = Some(Arc::new(Spec::parse(text, "spec").unwrap()));
    let (namespace, app) = ("default", "web");
    takes_over(0, Input::Replaying(true));
    takes_over(
        0,
        Input::Spec { namespace, app, generation: 1, spec, fallback: None, stopped: false },
    );
    assert!(!(0..30_000).any(|now_ms| takes_over(now_ms, Input::Timer)));
    assert!(!takes_over(30_000, Input::Replaying(false)) && !takes_over(30_000, Input::Recovered));
    assert!((30_001..40_000).any(|now_ms| takes_over(now_ms, Input::Timer)));
}
