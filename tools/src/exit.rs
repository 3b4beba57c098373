//! The exit codes of `quelea`. All commands share one table, documented in docs/scripts.md.

use std::fmt;
use std::process::ExitCode;

use identity::Error;

use crate::cli::{Cli, Command};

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

/// `exec` itself failed, not its command. `docker exec` uses the same code.
const EXEC_FAILED: u8 = 125;

/// Maps a command's errors to exit codes.
#[derive(Clone, Copy, Debug)]
pub struct Codes {
    /// Whether the caller opted in to codes 5 and above. Older scripts expect 1 for all of them.
    detailed: bool,
    is_exec: bool,
}

impl Codes {
    /// Reads the settings from a command line.
    #[must_use]
    pub fn new(cli: &Cli) -> Self {
        let is_exec = matches!(cli.command, Command::Exec(_));
        Self { detailed: cli.global.detailed_exitcode, is_exec }
    }

    /// Returns the exit code for an error.
    #[must_use]
    pub fn of(self, error: &anyhow::Error) -> ExitCode {
        let code = if self.is_exec && self.detailed {
            EXEC_FAILED
        } else {
            Code::of(error).number(self.detailed)
        };
        code.into()
    }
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
            None => Self::of_call(cause.downcast_ref()?),
        });
        known.unwrap_or(Self::Failed)
    }

    fn of_call(error: &Error) -> Option<Self> {
        match error {
            // An older node lacks the route, so the object may well exist.
            Error::Refused { status: 404, message } if message.ends_with("no such call") => None,
            Error::Refused { status: 404, .. } => Some(Self::Missing),
            Error::Refused { status: 401 | 403, .. } => Some(Self::Forbidden),
            Error::Unreachable { .. } => Some(Self::Unreachable),
            _ => None,
        }
    }
}

/// An error that carries its exit code.
#[derive(Debug)]
struct Failure {
    code: Code,
    message: String,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_map_to_detailed_and_legacy_codes() {
        let refused = |status, message: &str| Error::Refused { status, message: message.into() };
        let silent = Error::Unreachable { endpoint: "n1".into(), reason: "refused".into() };
        for (error, code) in [
            (missing("no app default/web"), Code::Missing),
            (undecided("not ready").context("cannot run"), Code::Undecided),
            (refused(404, "no app shop/web in this flock").into(), Code::Missing),
            (refused(404, "GET /v1/new: no such call").into(), Code::Failed),
            (refused(403, "ci may not do this").into(), Code::Forbidden),
            (anyhow::Error::from(silent).context("it is not deleted"), Code::Unreachable),
            (anyhow::anyhow!("the spec has a mistake"), Code::Failed),
        ] {
            assert_eq!(Code::of(&error), code, "{error:#}");
            assert_eq!(code.number(false), 1, "{error:#}");
            assert_eq!(code.number(true), code as u8, "{error:#}");
        }
        assert_eq!((Code::Undone.number(false), Code::Paused.number(false)), (3, 4));
    }
}
