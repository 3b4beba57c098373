//! The allocator, which needs `unsafe`.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicBool, Ordering};

use nix::libc;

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
