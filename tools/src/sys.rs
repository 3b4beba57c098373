//! Signal dispositions, which need `unsafe`.

#![allow(unsafe_code)]

use nix::libc;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, Signal, sigaction};

const INTERRUPTED: &str = "\nquelea: interrupted; any change that a node has accepted goes on. \
                           Repeat the command to finish it\n";

/// Whether a signal is ignored, as under `nohup`.
pub(crate) fn is_ignored(signal: libc::c_int) -> bool {
    // SAFETY: zeros are a valid `sigaction`, and without a new action the call only fills it in.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal, std::ptr::null(), &raw mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}

/// Has SIGINT and SIGTERM print what goes on. They still kill the process: only that stops a shell
/// script at Ctrl-C, and it works during blocking calls.
pub(crate) fn explain_interruption() {
    extern "C" fn handle(signal: libc::c_int) {
        // SAFETY: the text is static, and these calls are async-signal-safe (signal-safety(7)).
        unsafe {
            libc::write(libc::STDERR_FILENO, INTERRUPTED.as_ptr().cast(), INTERRUPTED.len());
            // A handler that is installed later calls this one, so SA_RESETHAND would not do.
            libc::signal(signal, libc::SIG_DFL);
            libc::raise(signal);
        }
    }
    let action = SigAction::new(SigHandler::Handler(handle), SaFlags::empty(), SigSet::empty());
    for signal in [Signal::SIGINT, Signal::SIGTERM] {
        if !is_ignored(signal as libc::c_int) {
            // SAFETY: the handler shares no state, and the previous action is not used.
            let _ = unsafe { sigaction(signal, &action) };
        }
    }
}

/// Takes [`explain_interruption`] back for SIGINT, for a command that cleans up after it.
pub(crate) fn release_interrupt() {
    if !is_ignored(libc::SIGINT) {
        // SAFETY: the default action runs no code of this program.
        unsafe { libc::signal(libc::SIGINT, libc::SIG_DFL) };
    }
}
