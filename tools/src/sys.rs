//! Signal dispositions and the allocator, which need `unsafe`.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, Ordering};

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

/// The exit code after [`exit_without_memory`].
pub(crate) const NO_MEMORY_CODE: i32 = 112;

static EXITS_WITHOUT_MEMORY: AtomicBool = AtomicBool::new(false);

/// Has the first failed allocation end the process. Otherwise a file that does not fit into memory
/// could pass for an unreadable one, and be skipped.
pub(crate) fn exit_without_memory() {
    EXITS_WITHOUT_MEMORY.store(true, Ordering::Relaxed);
}

/// The system's allocator. In an upload's process of `quelea serve`, it exits instead of failing.
pub struct Allocator;

fn checked(block: *mut u8) -> *mut u8 {
    if block.is_null() && EXITS_WITHOUT_MEMORY.load(Ordering::Relaxed) {
        // SAFETY: `_exit` runs no code of this program.
        unsafe { libc::_exit(NO_MEMORY_CODE) };
    }
    block
}

// SAFETY: each method passes its arguments to `System`, and returns the result unchanged.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        checked(unsafe { System.alloc(layout) })
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        checked(unsafe { System.alloc_zeroed(layout) })
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        checked(unsafe { System.realloc(block, layout, size) })
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the same contract.
        unsafe { System.dealloc(block, layout) }
    }
}
