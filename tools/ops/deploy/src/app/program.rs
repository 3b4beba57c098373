//! Tracks an image whose program exits by itself, such as `hello-world` or a migration. The user
//! wants its output and exit code, not a service that restarts it forever; that needs a spec.

use std::time::Duration;

use client::types::{Container, Pod};
use compact::{BTreeMap, BTreeSet};

/// How long a program may keep failing, in case its dependencies are still starting.
const FAILING_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Program {
    /// The claims whose program exited successfully.
    done: BTreeSet<String>,
    /// The time of the first failure in a row, and the latest exit code.
    failing: Option<(Duration, u8)>,
}

impl Program {
    /// Updates the state and returns the pods that exited successfully since the last call.
    /// `containers` holds the exited container of each claim.
    pub(super) fn observe<'a>(
        &mut self,
        now: Duration,
        pods: &'a [Pod],
        containers: &BTreeMap<String, Container>,
    ) -> Vec<&'a Pod> {
        let mut ended = Vec::new();
        for pod in pods {
            match exit_code(pod, containers.get(&pod.claim)) {
                Some(0) if self.done.insert(pod.claim.clone()) => ended.push(pod),
                Some(0) => {}
                Some(code) => self.failing = Some((self.failing.map_or(now, |f| f.0), code)),
                None if pod.ready => self.failing = None,
                None => {}
            }
        }
        ended
    }

    /// Whether all replicas have exited successfully.
    pub(super) fn is_done(&self, replicas: u32) -> bool {
        replicas > 0 && self.done.len() >= replicas as usize
    }

    /// Returns the latest exit code while the program keeps failing.
    pub(super) fn failing(&self) -> Option<u8> {
        self.failing.map(|(_, code)| code)
    }

    /// Returns the exit code once the program has failed for too long.
    pub(super) fn failure(&self, now: Duration, timeout: Duration) -> Option<u8> {
        let (since, code) = self.failing?;
        (now >= (since + FAILING_MAX).min(timeout)).then_some(code)
    }
}

/// Returns the exit code of a single-container replica; `None` if it runs or was killed.
fn exit_code(pod: &Pod, container: Option<&Container>) -> Option<u8> {
    if pod.state != "exited" {
        return None;
    }
    match container {
        // A program that left background processes is a daemonizing server; its node reports that.
        Some(ended) if ended.exit_code.is_some() => {
            ended.exit_code.filter(|_| !ended.left_processes)?.try_into().ok()
        }
        Some(Container { signal: Some(_), .. }) => None,
        _ => code_from_reason(&pod.reason),
    }
}

/// Parses the exit code from the reason text of an older node, which lacks the field.
fn code_from_reason(reason: &str) -> Option<u8> {
    let (container, how) = reason.split_once(" exited with code ")?;
    let is_own = container.starts_with("container ") && !how.contains("left processes behind");
    let code = how.split(|c: char| !c.is_ascii_digit()).next()?;
    code.parse().ok().filter(|_| is_own)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exited(claim: &str, code: u8) -> Pod {
        let reason = format!("container web exited with code {code}; starts again in 0.2 s");
        Pod { claim: claim.into(), state: "exited".into(), reason, ..Pod::default() }
    }

    #[test]
    fn program_is_done_when_every_replica_exits_with_zero() {
        let mut program = Program::default();
        let (one, two) = (exited("a", 0), exited("b", 0));
        let running = Pod { state: "running".into(), ..two.clone() };
        let none = BTreeMap::new();
        assert_eq!(program.observe(Duration::ZERO, &[one.clone(), running], &none).len(), 1);
        assert!(program.is_done(1) && !program.is_done(2));
        assert_eq!(program.observe(Duration::ZERO, &[one, two], &none).len(), 1, "the other one");
        assert!(program.is_done(2));

        let mut server = exited("c", 0);
        server.reason = "container web exited with code 0 and left processes behind".into();
        assert!(program.observe(Duration::ZERO, &[server], &none).is_empty());
    }

    #[test]
    fn exit_code_field_takes_precedence_over_the_reason() {
        let pod = Pod { reason: "it is over".into(), ..exited("a", 7) };
        let ended = |code| Container { exit_code: Some(code), ..Container::default() };
        assert_eq!(exit_code(&pod, Some(&ended(3))), Some(3));
        assert_eq!(exit_code(&exited("a", 7), Some(&ended(0))), Some(0));
        let server = Container { left_processes: true, ..ended(0) };
        assert_eq!(exit_code(&pod, Some(&server)), None);
        let killed = Container { signal: Some(9), ..Container::default() };
        assert_eq!(exit_code(&exited("a", 7), Some(&killed)), None);
        assert_eq!(exit_code(&exited("a", 7), Some(&Container::default())), Some(7), "an old node");
    }

    #[test]
    fn a_program_that_only_fails_is_given_up_with_its_exit_code() {
        let (mut program, s) = (Program::default(), Duration::from_secs);
        program.observe(s(1), &[exited("a", 7)], &BTreeMap::new());
        program.observe(s(8), &[exited("a", 3)], &BTreeMap::new());
        assert_eq!(program.failure(s(10), s(120)), None, "what it needs may come");
        assert_eq!(program.failure(s(11), s(120)), Some(3));
        assert_eq!(program.failure(s(5), s(5)), Some(3));
        program.observe(s(12), &[Pod { ready: true, ..Pod::default() }], &BTreeMap::new());
        assert_eq!(program.failure(s(30), s(120)), None);
    }
}
