//! Shortens a list of steps that fails.

use crate::step::Step;

/// Leaves out runs of steps, from long ones to single steps, and then makes the rest plain.
///
/// `replay` is called at most `replays_max` times. If its steps still fail, it returns those that
/// it has played up to the failure.
pub fn shrink(
    mut steps: Vec<Step>,
    replays_max: usize,
    mut replay: impl FnMut(&[Step]) -> Option<Vec<Step>>,
) -> Vec<Step> {
    let mut tried = Vec::new();
    let mut improve = |steps: &mut Vec<Step>, candidate: Vec<Step>| {
        if tried.len() >= replays_max || candidate == *steps || tried.contains(&candidate) {
            return false;
        }
        let failure = replay(&candidate);
        tried.push(candidate);
        failure.map(|shorter| *steps = shorter).is_some()
    };
    // Most failures need only the first deployment and the last few steps.
    for tail in [1, 2, 4] {
        if steps.len() > tail + 1 {
            let candidate = [&steps[..1], &steps[steps.len() - tail..]].concat();
            improve(&mut steps, candidate);
        }
    }
    let mut length = steps.len() / 2;
    while length > 0 {
        let mut at = usize::from(length > 1);
        while at + length < steps.len() {
            let candidate = [&steps[..at], &steps[at + length..]].concat();
            if !improve(&mut steps, candidate) {
                at += length;
            }
        }
        length /= 2;
    }
    for (at, step) in steps.clone().iter().enumerate() {
        for action in step.actions().into_iter().filter(|action| action.ends_by_itself()) {
            let mut candidate = steps.clone();
            if let Some(own) = candidate.get_mut(at).filter(|own| *own == step) {
                *own = Step::Do(action.clone());
                improve(&mut steps, candidate);
            }
        }
    }
    steps
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::step::Action;

    fn steps() -> Vec<Step> {
        (0..40).map(|value| Step::Twice(Action::SetSecret(value))).collect()
    }

    #[test]
    fn only_the_steps_and_disturbances_that_matter_remain() {
        let [first, second, last] = [7, 22, 39].map(Action::SetSecret);
        let shrunk = shrink(steps(), 100, |steps| {
            let has = |action| steps.iter().any(|step| step.actions() == [action]);
            let fails = has(&first) && has(&last) && steps.contains(&Step::Twice(second.clone()));
            fails.then(|| steps.to_vec())
        });
        assert_eq!(shrunk, [Step::Do(first), Step::Twice(second), Step::Do(last)]);
    }

    #[test]
    fn a_failure_that_does_not_repeat_is_kept_after_the_allowed_replays() {
        let mut replays = 0;
        let shrunk = shrink(steps(), 5, |_| {
            replays += 1;
            None
        });
        assert_eq!((shrunk, replays), (steps(), 5));
    }
}
