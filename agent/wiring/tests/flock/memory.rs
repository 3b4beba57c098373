//! A scheduler's heap depends on what runs, not on how long it has run.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use super::*;

thread_local! {
    static FREED_BYTES: Cell<usize> = const { Cell::new(0) };
}

/// Counts the bytes that each thread frees.
struct FreeCounter;

#[global_allocator]
static ALLOCATOR: FreeCounter = FreeCounter;

#[allow(unsafe_code)]
// SAFETY: every call is passed to the system's allocator unchanged, and counting allocates nothing.
unsafe impl GlobalAlloc for FreeCounter {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's guarantees are those that `System` needs.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        FREED_BYTES.set(FREED_BYTES.get().wrapping_add(layout.size()));
        // SAFETY: `System` allocated the block with this layout.
        unsafe { System.dealloc(block, layout) }
    }
}

/// The heap of three schedulers after this many releases, two minutes apart. Each release updates
/// an app, replaces a preview app by one of a new name, and sees two cron runs.
fn heap_bytes_after(releases: u32) -> usize {
    let mut f = Flock::new(3, 3);
    f.submit(&app("tick", "kind = \"cron\"\nschedule = \"* * * * *\"", ""), false);
    for release in 1..=releases {
        f.update(&app("api", "replicas = 3", &format!("env = {{ V = \"{release:04}\" }}")));
        f.submit(&app(&format!("preview-{release:04}"), "replicas = 3", ""), false);
        if release > 1 {
            f.delete("default", &format!("preview-{:04}", release - 1));
        }
        for _ in 0..2 {
            f.run(60 * S);
            ends::end(&mut f, "tick", true);
        }
    }
    f.whole("api", 3);
    assert!(f.starts.len() >= 7 * releases as usize, "{} pods started", f.starts.len());
    let nodes = std::mem::take(&mut f.nodes);
    // The harness shares the specs with the schedulers.
    drop(f);
    let before = FREED_BYTES.get();
    drop(nodes);
    FREED_BYTES.get().wrapping_sub(before)
}

#[test]
fn hours_of_releases_and_cron_runs_leave_the_heap_as_it_was() {
    let (early, late) = (heap_bytes_after(15), heap_bytes_after(60));
    println!("{early} bytes after 30 minutes, {late} after two hours");
    assert!(late <= early + early / 20, "{early} bytes grew to {late}");
}
