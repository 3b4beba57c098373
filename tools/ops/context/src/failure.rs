//! The classes of errors. Each has an exit code, documented in docs/reference/scripts.md.

use client::{Error, ErrorCode};
use volume_steps::command::Error as VolumeError;

/// The reason why a command failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    /// Any other reason.
    Failed = 1,
    /// An update failed and was rolled back.
    Undone = 3,
    /// An update failed and is paused.
    Paused = 4,
    /// The operation was still in progress after `--timeout`.
    Undecided = 5,
    /// The named object does not exist.
    Missing = 6,
    /// The operator lacks the permission.
    Forbidden = 7,
    /// No node answers.
    Unreachable = 8,
}

impl Code {
    /// Returns the numeric exit code.
    #[must_use]
    pub fn number(self, detailed: bool) -> u8 {
        match self {
            Self::Failed | Self::Undone | Self::Paused => self as u8,
            _ if detailed => self as u8,
            _ => Self::Failed as u8,
        }
    }

    /// Classifies an error.
    #[must_use]
    pub fn of(error: &anyhow::Error) -> Self {
        let known = error.chain().find_map(|cause| match cause.downcast_ref::<Failure>() {
            Some(failure) => Some(failure.code),
            None if cause.is::<records::MissingRight>() => Some(Self::Forbidden),
            None => match cause.downcast_ref::<VolumeError>() {
                Some(VolumeError::NotFound(_)) => Some(Self::Missing),
                Some(VolumeError::Late { .. }) => Some(Self::Undecided),
                _ => Self::of_call(cause.downcast_ref()?),
            },
        });
        known.unwrap_or(Self::Failed)
    }

    fn of_call(error: &Error) -> Option<Self> {
        match error {
            // An older node lacks the route, so the object may well exist.
            Error::Refused { code: ErrorCode::NoSuchRoute, .. } => None,
            Error::Refused { status: 404, .. } => Some(Self::Missing),
            Error::Refused { status: 401 | 403, .. } => Some(Self::Forbidden),
            Error::Unreachable { .. } => Some(Self::Unreachable),
            _ => None,
        }
    }
}

/// Whether a node could not be reached, or its connection broke during the request. A command that
/// only watches can then go on through another.
#[must_use]
pub fn is_connection_lost(error: &anyhow::Error) -> bool {
    Code::of(error) == Code::Unreachable
        || error.chain().any(|it| matches!(it.downcast_ref(), Some(Error::Request { .. })))
}

/// An error that carries its exit code.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Failure {
    code: Code,
    message: String,
}

/// Returns an error that makes `quelea` exit with `code`.
pub fn failure(code: Code, message: impl Into<String>) -> anyhow::Error {
    Failure { code, message: message.into() }.into()
}

/// Returns a "not found" error.
pub fn missing(message: impl Into<String>) -> anyhow::Error {
    failure(Code::Missing, message)
}

/// Returns a timeout error for an operation that continues.
pub fn undecided(message: impl Into<String>) -> anyhow::Error {
    failure(Code::Undecided, message)
}

/// An effect that is refused without the operator's consent.
#[derive(Clone, Debug)]
pub struct Hazard {
    /// The value of `--force` that accepts it.
    pub word: &'static str,
    pub text: String,
}

/// A refusal that `--force` can lift.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Refusal {
    hazards: Vec<Hazard>,
    message: String,
}

/// Returns the error for a change with these hazards.
pub fn refusal(hazards: Vec<Hazard>, message: String) -> anyhow::Error {
    Refusal { hazards, message }.into()
}

/// As [`refusal`], for one hazard of a change that has not begun.
pub fn hazard(word: &'static str, text: String) -> anyhow::Error {
    let message = format!("{text}\nnothing was submitted");
    refusal(vec![Hazard { word, text }], message)
}

/// The hazards for which an operation was refused; none for any other error.
#[must_use]
pub fn hazards(error: &anyhow::Error) -> &[Hazard] {
    let refusal = error.chain().find_map(|cause| cause.downcast_ref::<Refusal>());
    refusal.map_or(&[], |refusal| &refusal.hazards)
}

/// Turns Ctrl-C into an error, so that the caller can clean up.
pub async fn interruptible<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::select! {
        result = work => result,
        Ok(()) = tokio::signal::ctrl_c() => Err(anyhow::anyhow!("interrupted")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_detailed_and_legacy_codes() {
        let refused = |code, message: &str| Error::refused(code, message.to_owned());
        let silent = Error::Unreachable { endpoint: "n1".into(), reason: "refused".into() };
        for (error, code) in [
            (missing("no app default/web"), Code::Missing),
            (VolumeError::NotFound(sched::Owner::named("a", "b")).into(), Code::Missing),
            (undecided("not ready").context("cannot run"), Code::Undecided),
            (refused(ErrorCode::NotFound, "no app shop/web in this flock").into(), Code::Missing),
            (refused(ErrorCode::NoSuchRoute, "GET /v1/new").into(), Code::Failed),
            (refused(ErrorCode::Forbidden, "ci may not do this").into(), Code::Forbidden),
            (anyhow::Error::from(silent).context("it is not deleted"), Code::Unreachable),
            (anyhow::anyhow!("the spec has a mistake"), Code::Failed),
        ] {
            assert_eq!(Code::of(&error), code, "{error:#}");
            assert_eq!(code.number(false), 1, "{error:#}");
            assert_eq!(code.number(true), code as u8, "{error:#}");
        }
        assert_eq!((Code::Undone.number(false), Code::Paused.number(false)), (3, 4));
    }

    #[test]
    fn a_connection_that_breaks_during_a_request_is_lost_too() {
        let (endpoint, what, reason) = Default::default();
        let broken = anyhow::Error::from(Error::Request { endpoint, what, reason });
        assert!(is_connection_lost(&broken.context("cannot watch")));
        assert!(!is_connection_lost(&missing("no app default/web")));
    }
}
