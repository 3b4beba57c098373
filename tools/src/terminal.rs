//! The operator's terminal: raw mode while it is attached to a pod, and password prompts.

use std::io::IsTerminal as _;
use std::os::fd::AsFd as _;

use anyhow::{Context as _, Result, bail};
use nix::sys::termios::{LocalFlags, SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

/// Standard input in raw mode. Dropping it restores the previous mode.
pub struct Raw(Termios);

impl Raw {
    /// Enters raw mode, in which every key, including Ctrl-C, goes to the remote command.
    ///
    /// # Errors
    /// Standard input is not a terminal.
    pub fn enter() -> Result<Self> {
        let stdin = std::io::stdin();
        if !stdin.is_terminal() {
            bail!("standard input is not a terminal: omit -t, or run this in a terminal");
        }
        let before = tcgetattr(stdin.as_fd()).context("cannot read the terminal's mode")?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin.as_fd(), SetArg::TCSANOW, &raw)
            .context("cannot set the terminal's mode")?;
        Ok(Self(before))
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // The terminal may be gone.
        let _ = tcsetattr(std::io::stdin().as_fd(), SetArg::TCSANOW, &self.0);
    }
}

/// Whether standard input is a terminal.
#[must_use]
pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal()
}

/// Refuses input from a terminal that may have lost the end of a line.
pub(crate) fn check_typed(input: &[u8]) -> Result<()> {
    // In canonical mode, Linux discards what exceeds this length (termios(3)).
    const LINE_BYTES_MAX: usize = 4095;
    anyhow::ensure!(
        input.split(|byte| *byte == b'\n').all(|line| line.len() < LINE_BYTES_MAX),
        "a terminal cuts lines at {LINE_BYTES_MAX} bytes: use --from-file or a pipe; nothing was changed"
    );
    Ok(())
}

/// Prompts for a line without echoing it.
///
/// # Errors
/// Standard input is not a terminal, or cannot be read.
pub fn prompt_hidden(question: &str) -> Result<Zeroizing<String>> {
    let stdin = std::io::stdin();
    let before = tcgetattr(stdin.as_fd()).context("cannot read the terminal's mode")?;
    let mut silent = before.clone();
    silent.local_flags.remove(LocalFlags::ECHO);
    tcsetattr(stdin.as_fd(), SetArg::TCSANOW, &silent).context("cannot set the terminal's mode")?;
    let _before = Raw(before);
    eprint!("{question}");
    let mut line = Zeroizing::new(String::new());
    let read = stdin.read_line(&mut line);
    eprintln!();
    read.context("cannot read the terminal")?;
    check_typed(line.as_bytes())?;
    Ok(Zeroizing::new(line.trim_end_matches(['\r', '\n']).to_owned()))
}

/// Returns the terminal's columns and rows; 80 by 24 if unknown.
#[must_use]
pub fn size() -> (u16, u16) {
    match rustix::termios::tcgetwinsize(std::io::stdin().as_fd()) {
        Ok(size) if size.ws_col > 0 && size.ws_row > 0 => (size.ws_col, size.ws_row),
        _ => (80, 24),
    }
}

/// Asks a yes-or-no question on the terminal. Without one the answer is no.
pub(crate) fn confirm(question: &str) -> std::io::Result<bool> {
    if !std::io::stdin().is_terminal() {
        return Ok(false);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim(), "y" | "Y" | "yes"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_that_fills_the_terminals_buffer_is_refused() {
        let line = |bytes: usize| "x".repeat(bytes) + "\n";
        check_typed(line(4094).repeat(2).as_bytes()).unwrap();
        assert!(check_typed((line(1) + &line(4095)).as_bytes()).is_err());
    }
}
