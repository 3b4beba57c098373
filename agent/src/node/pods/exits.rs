//! The events for a container that exited or did not start, with advice.

use containers::launch::{ExecFault, Step};
use containers::shim::Exit;
use events::{Event, Signal, Termination};
use nix::libc::{SIGINT, SIGTERM};

/// `details` holds what the shim reported before the exit.
pub(super) fn exit_event(container: &str, exit: Exit, details: Termination) -> Event {
    let Exit { code: exit_code, signal, oom } = exit;
    let is_unhealthy = details.probe_error.is_some();
    let container = container.to_owned();
    let exit = Termination { exit_code, signal: signal.map(named_signal), oom, ..details };
    match exit_code {
        Some(0) if !is_unhealthy && !oom => Event::ContainerCompleted { container, exit },
        _ if oom => Event::ContainerOOMKilled { container, exit },
        None if signal.is_some() => Event::ContainerKilled { container, exit },
        _ => Event::ContainerExited { container, exit },
    }
}

/// The event for the exit of a container that was told to stop. Obeying is no cause for a warning.
pub(super) fn stop_event(container: &str, exit: Exit, details: Termination) -> Event {
    // A shell reports the signal of its child as 128 + N.
    let signal = exit.signal.or(exit.code.map(|code| code - 128));
    match exit_event(container, exit, details) {
        Event::ContainerKilled { container, exit } | Event::ContainerExited { container, exit }
            if matches!(signal, Some(SIGTERM | SIGINT)) && exit.probe_error.is_none() =>
        {
            Event::ContainerStopped { container, exit }
        }
        event => event,
    }
}

pub(super) fn named_signal(number: i32) -> Signal {
    let name = nix::sys::signal::Signal::try_from(number).ok().map(|signal| signal.as_str());
    Signal { number, name }
}

pub(super) fn start_failure_event(
    container: &str,
    (step, errno, text): (Step, i32, &str),
    retry_in_ms: Option<u32>,
) -> Event {
    let (container, error) = (container.to_owned(), step_message(step, errno, text));
    Event::ContainerStartFailed { container, error, retry_in_ms }
}

/// As [`step_message`], for a program that a client has named, and not the spec.
pub(super) fn exec_message(step: Step, errno: i32, text: &str) -> String {
    match ExecFault::of(step, errno, text) {
        Some(ExecFault::NotFound) => format!("{text}; `quelea pod debug` brings other programs"),
        _ => step_message(step, errno, text),
    }
}

/// The step that failed, the cause, and advice.
pub(super) fn step_message(step: Step, errno: i32, text: &str) -> String {
    let hint = match (ExecFault::of(step, errno, text), step) {
        (Some(ExecFault::WrongArchitecture), _) => {
            "; use an image for this architecture, or select other nodes with `place.require`"
        }
        (Some(ExecFault::MissingInterpreter), _) => {
            "; add the interpreter to the image, or link the program statically"
        }
        (Some(ExecFault::NotFound), _) => "; set `command` to a program of the image",
        (Some(ExecFault::NotExecutable), _) => {
            "; make the file executable in the image (chmod 755), or set another `user`"
        }
        (Some(ExecFault::TooLarge), _) => "; make `env` and `args` smaller",
        (_, Step::User) => "; set `user` to a name in the image's /etc/passwd, or to a number",
        (_, Step::Workdir) => "; set `workdir` to a directory of the image",
        _ => "",
    };
    let os = std::io::Error::from_raw_os_error(errno).to_string();
    // The errno is left out where the text explains the failure, or quotes it already.
    match matches!(step, Step::Exec | Step::User | Step::Workdir) || text.contains(&os) {
        true => format!("{text}{hint}"),
        false => format!("{text}: {os}{hint}"),
    }
}

/// The exit code of a program that did not start. As in shells, 127 means not found and 126 not
/// executable; as in `docker exec`, 125 means that an earlier step failed.
pub(super) fn not_started_code(step: Step, errno: i32, text: &str) -> i32 {
    let other = if matches!(step, Step::Exec) { 126 } else { 125 };
    ExecFault::of(step, errno, text).map_or(other, ExecFault::exit_code)
}

#[cfg(test)]
mod tests {
    use events::Entry as _;
    use nix::libc::{EACCES, ELIBACC, ENOENT, ENOTSUP, EPERM};

    use super::*;

    #[test]
    fn exit_events_give_reason_cause_and_advice() {
        let check = |code, signal, oom, probe: Option<&str>, reason, words| {
            let details = Termination { probe_error: probe.map(Into::into), ..Default::default() };
            let event = exit_event("c", Exit { code, signal, oom }, details);
            assert_eq!(event.code(), reason);
            assert!(event.to_string().contains(words), "{event}");
        };
        check(Some(0), None, false, None, "ContainerCompleted", "container c exited with code 0");
        check(Some(3), None, false, None, "ContainerExited", "container c exited with code 3");
        check(None, Some(9), false, None, "ContainerKilled", "c was killed by SIGKILL (9)");
        check(None, Some(40), false, None, "ContainerKilled", "signal 40");
        check(None, Some(9), true, None, "ContainerOOMKilled", "(OOM); raise `memory`");
        check(Some(0), None, false, Some("status 500"), "ContainerExited", "(status 500)");
    }

    #[test]
    fn only_an_obeyed_stop_is_no_warning() {
        let reason = |(code, signal)| {
            stop_event("c", Exit { code, signal, oom: false }, Termination::default()).code()
        };
        let exits = [(None, Some(15)), (Some(143), None), (None, Some(9)), (Some(1), None)];
        let reasons =
            ["ContainerStopped", "ContainerStopped", "ContainerKilled", "ContainerExited"];
        assert_eq!(exits.map(reason), reasons);
    }

    #[test]
    fn codes_are_those_of_shells() {
        assert_eq!(not_started_code(Step::Exec, ENOENT, "x"), 127);
        assert_eq!(not_started_code(Step::Exec, EACCES, "x"), 126);
        assert_eq!(not_started_code(Step::User, ENOENT, "x"), 125);
        let other = step_message(Step::Dev, EPERM, "the console");
        assert_eq!(other, "the console: Operation not permitted (os error 1)");
    }

    #[test]
    fn each_start_failure_has_advice() {
        for (step, errno, advice) in [
            (Step::Exec, ENOENT, "set `command`"),
            (Step::Exec, ENOTSUP, "place.require"),
            (Step::Exec, ELIBACC, "static"),
            (Step::Exec, EACCES, "chmod"),
            (Step::User, ENOENT, "set `user`"),
            (Step::Workdir, ENOENT, "set `workdir`"),
        ] {
            let words = step_message(step, errno, "the cause");
            assert!(words.contains(advice) && words.starts_with("the cause"), "{words}");
        }
    }
}
