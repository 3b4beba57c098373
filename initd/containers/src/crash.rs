//! Records where the agent or one of its helpers has crashed: a panic or a fatal signal.
//!
//! All of a node's processes map one small file, a ring of lines. Writing to it takes no system
//! call, so it works in a signal handler, in a sandbox and on a full disk. A line looks like this:
//!
//! ```text
//! time=1798832000 ingress 0.5.0 (1a2b3c4): SIGSEGV; stack: 0x51c2e0 0x51b7a4
//! ```
//!
//! It has no panic message, which could quote a secret.

use std::fs::{self, File};
use std::io;
use std::os::fd::{IntoRawFd as _, RawFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use rustix::fs::{FallocateFlags, fallocate};

use crate::sys::crash::{self as ring, RING_BYTES, SLOT_BYTES};

/// In the run directory. Processes of two builds share it, so another layout needs another name.
pub const NAME: &str = "crashes.v1";
/// Helpers get no environment, and some no spare descriptor. So the agent keeps the file open under
/// this number, where its children find it through `/proc`.
const AGENT_FD: RawFd = 63;

/// Records the agent's crashes in this run directory, and lets its helpers do so. Call it on the
/// main thread, before opening many files.
///
/// # Errors
/// The file cannot be created or mapped; crashes are then not recorded.
pub fn record_agent(run: &Path, version: &str) -> io::Result<()> {
    fs::create_dir_all(run)?;
    let mut options = File::options();
    let options = options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let file = options.open(run.join(NAME))?;
    // Touching a hole on a full file system would be a SIGBUS.
    fallocate(&file, FallocateFlags::empty(), 0, RING_BYTES as u64)?;
    let _ = rustix::io::fcntl_dupfd_cloexec(&file, AGENT_FD)?.into_raw_fd();
    attach(&file, "agent", version)
}

/// Records this process's crashes, if an agent has started it. Call it first in `main`.
pub fn record_helper(role: &str, version: &str) {
    let path = format!("/proc/{}/fd/{AGENT_FD}", std::os::unix::process::parent_id());
    if fs::read_link(&path).is_ok_and(|target| target.ends_with(NAME)) {
        // The helper's work does not depend on it.
        let file = File::options().read(true).write(true).open(path);
        let _ = file.and_then(|file| attach(&file, role, version));
    }
}

fn attach(file: &File, role: &str, version: &str) -> io::Result<()> {
    ring::attach(file, format!("{role} {version}"))?;
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        ring::record_panic(panic.location());
        print(panic);
    }));
    Ok(())
}

/// The complete lines of the ring, in no order. A sandboxed process can write anything there.
#[must_use]
pub fn recorded(run: &Path) -> Vec<String> {
    let bytes = fs::read(run.join(NAME)).unwrap_or_default();
    let line = |slot: &[u8]| {
        let end = slot.iter().position(|byte| *byte == b'\n')?;
        Some(String::from_utf8_lossy(slot.get(..end)?).into_owned())
    };
    bytes.chunks(SLOT_BYTES).skip(1).filter_map(line).collect()
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::Command;

    use super::*;

    /// Set for the copy of the test that crashes: `KIND:DIRECTORY`.
    const VARIABLE: &str = "QUELEA_TEST_CRASH";

    #[inline(never)]
    fn culprit(kind: &str) -> u64 {
        match kind {
            "panic" => panic!("a secret"),
            "abort" => std::process::abort(),
            _ if black_box(true) => black_box([culprit(kind); 64])[0],
            _ => 0,
        }
    }

    #[test]
    fn a_crash_leaves_its_location() {
        if let Some((kind, run)) = std::env::var(VARIABLE).unwrap_or_default().split_once(':') {
            record_agent(Path::new(run), "1.2").expect("ring");
            crate::sys::set_rlimit(libc::RLIMIT_CORE, 0, 0).expect("no core file");
            culprit(kind);
        }
        let (run, program) = (scratch::temp_dir("crash"), std::env::current_exe().expect("path"));
        let crash = |kind: &str| {
            let mut copy = Command::new(&program);
            copy.arg("a_crash_leaves_its_location");
            copy.env(VARIABLE, format!("{kind}:{}", run.display())).output().expect("start").status
        };
        assert_eq!(crash("panic").code(), Some(101));
        assert_eq!(crash("abort").signal(), Some(libc::SIGABRT));
        assert_eq!(crash("overflow").signal(), Some(libc::SIGSEGV));
        let lines = recorded(&run);
        assert_eq!(lines.len(), 3, "{lines:?}");
        for (line, cause) in lines.iter().zip([concat!("panic at ", file!()), "SIGABRT", "SIGSEGV"])
        {
            let (head, stack) = line.split_once("; stack: ").expect(line);
            assert!(head.contains(&format!(" agent 1.2: {cause}")), "{line}");
            assert!(!head.contains("secret"), "{line}");
            // binutils come with the linker.
            let mut lookup = Command::new("addr2line");
            let names = lookup.arg("-fe").arg(&program).args(stack.split(' ')).output();
            let names = String::from_utf8(names.expect("addr2line").stdout).expect("names");
            assert!(names.contains("culprit"), "{line}\n{names}");
        }
        (0..ring::SLOTS).for_each(|_| _ = crash("abort"));
        assert_eq!(recorded(&run).len(), ring::SLOTS, "the oldest are overwritten");
        fs::remove_dir_all(run).expect("clean up");
    }
}
