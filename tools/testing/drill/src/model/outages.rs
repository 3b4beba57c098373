//! Rule 5: an app that is down shows in `why` and the alerts, and the advice helps.

use super::{Verdict, require};
use crate::view::{End, Occasion, Turn, View};

/// The parts of the output of `quelea why` that give a cause.
const CAUSES: [&str; 5] = ["fix: ", "on hold: ", "last failure", "update failed: ", "paused"];
/// Work in progress is no cause: it has to end.
const PROGRESS: [&str; 5] = [
    "shows the progress",
    " admitted on ",
    " starting on ",
    " stopping on ",
    "probes have not passed",
];

pub(super) fn check(now: &View) -> Verdict {
    for (name, app) in now.apps.iter().filter(|(_, app)| !app.is_at_rest) {
        let has_cause = app.why.contains("waits because")
            || CAUSES.iter().any(|cause| app.why.contains(cause))
                && !PROGRESS.iter().any(|work| app.why.contains(work));
        let detail = format_args!("{name} does not settle, and `why` gives no cause: {}", app.why);
        require(has_cause, 5, "unexplained", detail)?;
        let is_down = !app.is_job && !app.is_stopped && now.pods_of(name).count() < app.desired;
        let detail = format_args!("{name} is down without an alert: {}", app.why);
        require(!is_down || app.has_alert, 5, "no-alert", detail)?;
    }
    let stray = now.pods.iter().find(|pod| !now.apps.contains_key(&pod.app));
    require(stray.is_none(), 5, "stray-pod", format_args!("no app is listed for {stray:?}"))
}

pub(super) fn check_advice(turn: &Turn, now: &View) -> Verdict {
    let line = turn.action.line(".");
    let helps = turn.end != End::Refusal && !now.advice().contains(&turn.action);
    let detail = format_args!("`why` advises `{line}`, which does not help");
    require(turn.occasion != Occasion::Advice || helps, 5, "useless-advice", detail)
}
