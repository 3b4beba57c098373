//! The exit codes of `quelea`. All commands share one table, documented in
//! docs/reference/scripts.md.

use std::process::ExitCode;

use crate::cli::{Cli, Command};
use crate::ops::failure::Code;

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
    pub fn of(self, error: &anyhow::Error) -> ExitCode {
        let code = if self.is_exec && self.detailed {
            EXEC_FAILED
        } else {
            Code::of(error).number(self.detailed)
        };
        code.into()
    }
}
