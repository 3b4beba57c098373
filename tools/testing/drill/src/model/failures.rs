//! Rule 3: a command that is refused, rolled back or interrupted leaves no surprise.

use super::{Verdict, effects, require};
use crate::step::Action;
use crate::view::{End, Occasion, Turn, View};

pub(super) fn check(turn: &Turn, before: &View, now: &View) -> Verdict {
    let command = turn.action.command();
    require(turn.end != End::Hang, 3, "hang", format_args!("`{command}` does not end"))?;
    let has_one_off = now.pods.iter().any(|pod| pod.is_one_off)
        || now.apps.iter().any(|(name, app)| name.contains("-run-") && !app.is_at_rest);
    require(!has_one_off, 3, "one-off-stays", "the pod of `run-once` outlives its client")?;
    if matches!(turn.occasion, Occasion::Disturbance | Occasion::CutOff) {
        return Ok(());
    }
    match (turn.end, now.change_since(before)) {
        (End::Refusal, Some(what)) => {
            let detail = format_args!("`{command}` was refused, and has changed the {what}");
            require(false, 3, &format!("refusal-changes-{what}"), detail)
        }
        (End::Refusal, None) if turn.occasion == Occasion::Repetition => {
            // A deletion is complete whatever ails the other apps.
            let is_deletion = matches!(turn.action, Action::Remove(_) | Action::RemoveFile(_));
            let is_done =
                effects::has_happened(turn, before, now) && (is_deletion || now.is_calm());
            let detail = format_args!("`{command}` was interrupted halfway, and is now refused");
            require(is_done || !now.off.is_empty(), 3, "cannot-repeat", detail)
        }
        (End::Interruption { is_silent }, Some(what)) => {
            let detail = format_args!("`{command}` changed the {what}, and said nothing at Ctrl-C");
            require(!is_silent, 3, "silent-interruption", detail)
        }
        (End::Rollback, _) if matches!(turn.action, Action::Run { .. }) && before.is_calm() => {
            check_undone(turn, before, now)
        }
        _ => Ok(()),
    }
}

/// A failed release is undone as a whole, except for what its output says will stay.
fn check_undone(turn: &Turn, before: &View, now: &View) -> Verdict {
    let changed = before.pods.iter().filter(|pod| !now.runs(&pod.app, &pod.stamp));
    let added = now.pods.iter().filter(|pod| before.pods_of(&pod.app).next().is_none());
    let secret = (before.secret.is_some() && before.secret != now.secret).then_some("pw");
    for name in changed.chain(added).map(|pod| pod.app.as_str()).chain(secret) {
        let is_named =
            turn.output.lines().any(|line| line.contains(" stay") && line.contains(name));
        let detail = format_args!("`run` reports a rollback, but shop/{name} is not as it was");
        require(is_named, 3, "half-undone", detail)?;
    }
    Ok(())
}
