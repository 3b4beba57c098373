//! Turns a failed step and its errno into a message for the operator.

use std::ffi::CString;
use std::os::fd::OwnedFd;

use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;

use super::mounts::{RESOLVE, openat2};
use super::plan::LaunchErrorContext;
use super::{ExecFault, Failure, Step};

/// How much of a program file is read.
const HEAD_BYTES: usize = 4096;

/// What was being done, on what, and what the errno means there.
pub(super) fn failure(
    plan: &LaunchErrorContext,
    step: Step,
    index: usize,
    errno: Errno,
) -> Failure {
    let errno_text = std::io::Error::from(errno);
    let text = match step {
        Step::Exec => return exec(plan, index, errno),
        Step::Workdir => {
            let dir = plan.workdir.as_ref().map_or_else(|| "/".into(), |w| w.to_string_lossy());
            match errno {
                // A missing directory is created, so these errors mean a dangling or escaping link.
                Errno::EXIST | Errno::LOOP | Errno::XDEV | Errno::NOENT => format!(
                    "working directory {dir} goes through a symbolic link that is broken or points \
                     outside the image: {errno_text}"
                ),
                Errno::NOTDIR => format!("working directory {dir} is not a directory in the image"),
                _ => format!("working directory {dir} is not accessible: {errno_text}"),
            }
        }
        Step::Rlimit => {
            let limit = plan.rlimits.get(index).map(|(resource, _, hard)| (*resource, *hard));
            let (resource, hard) = limit.unwrap_or_default();
            let name = abi::rlimit::name(resource).unwrap_or_default();
            let hard = if hard == u64::MAX { "unlimited".to_owned() } else { hard.to_string() };
            let hint = match errno {
                Errno::PERM => "; the node's agent lacks CAP_SYS_RESOURCE to raise the limit",
                _ => "",
            };
            format!("cannot set the rlimit {name} to {hard}: {errno_text}{hint}")
        }
        Step::Ids => {
            format!("cannot switch to user and group {}:{}: {errno_text}", plan.uid, plan.gid)
        }
        Step::Mount | Step::Dev | Step::Sys => {
            let target = plan.targets.get(index).map(|t| t.to_string_lossy());
            let hint = if errno == Errno::LOOP {
                " (the path is a symbolic link in the image)"
            } else {
                ""
            };
            format!("cannot mount /{}: {errno_text}{hint}", target.unwrap_or_default())
        }
        step => format!("container setup failed at step {step:?} ({index}): {errno_text}"),
    };
    Failure::new(step, errno, text)
}

fn exec(plan: &LaunchErrorContext, index: usize, errno: Errno) -> Failure {
    let name = &plan.program;
    let refined = |fault: ExecFault, text: String| Failure::new(Step::Exec, fault.errno(), text);
    let text = match errno {
        Errno::NOENT if !name.contains('/') => {
            format!("no program \"{name}\" in PATH of the image")
        }
        Errno::NOENT => match plan.root.as_ref().and_then(|root| head(root, name)) {
            None => format!("no program \"{name}\" in the image"),
            Some(bytes) => {
                return refined(ExecFault::MissingInterpreter, missing_interpreter(name, &bytes));
            }
        },
        Errno::ACCESS => format!("\"{name}\" is not executable by uid {}", plan.uid),
        Errno::NOEXEC => {
            let place = plan.programs.get(index).map(|p| p.to_string_lossy().into_owned());
            let root = plan.root.as_ref();
            match root
                .and_then(|root| head(root, &place.unwrap_or_default()))
                .and_then(|b| foreign(&b))
            {
                Some(machine) => {
                    let own = std::env::consts::ARCH;
                    let text = format!("\"{name}\" is built for {machine}, but this node is {own}");
                    return refined(ExecFault::WrongArchitecture, text);
                }
                None => {
                    format!("\"{name}\" is neither a program for this CPU nor a #! script")
                }
            }
        }
        Errno::TOOBIG => {
            format!("arguments and environment of \"{name}\" are larger than the kernel allows")
        }
        Errno::NOTDIR => format!("cannot execute \"{name}\": part of the path is not a directory"),
        Errno::LOOP => {
            format!("cannot execute \"{name}\": too many symbolic links or interpreters")
        }
        e => format!("cannot execute \"{name}\": {}", std::io::Error::from(e)),
    };
    Failure::new(Step::Exec, errno, text)
}

/// The beginning of a file in the container's root.
fn head(root: &OwnedFd, path: &str) -> Option<Vec<u8>> {
    let fd: OwnedFd = openat2(
        root,
        path,
        OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY,
        Mode::empty(),
        RESOLVE,
    )
    .ok()?;
    let mut bytes = vec![0; HEAD_BYTES];
    let n = rustix::io::read(&fd, &mut bytes).ok()?;
    bytes.truncate(n);
    Some(bytes)
}

/// Explains why a program would crash at once: a 64-bit kernel runs its family's 32-bit programs,
/// but the default seccomp filter rejects all their system calls.
pub(super) fn without_calls(root: &OwnedFd, programs: &[CString]) -> Option<String> {
    let found = programs.iter().find_map(|p| Some((p, head(root, p.to_str().ok()?)?)));
    let (program, bytes) = found?;
    let machine = foreign(&bytes)?;
    let problem = match (abi::Arch::HOST, machine.as_str()) {
        (abi::Arch::Amd64, "i386") => " by default; set seccomp = \"i386\", or use an amd64 image",
        (abi::Arch::Arm64, "arm") => "; use an arm64 image",
        _ => return None,
    };
    Some(format!("{program:?} is built for {machine}, whose system calls are blocked{problem}"))
}

/// `#!/x` or an ELF interpreter that is not there.
fn missing_interpreter(name: &str, bytes: &[u8]) -> String {
    if let Some(line) = bytes.strip_prefix(b"#!") {
        let line = line.split(|b| *b == b'\n').next().unwrap_or_default();
        let text = String::from_utf8_lossy(line);
        let interpreter = text.split_whitespace().next().unwrap_or_default();
        return format!(
            "\"{name}\" is a script whose interpreter {interpreter} is not in the image"
        );
    }
    match elf_interpreter(bytes) {
        Some(i) => format!("\"{name}\" needs the loader {i}, which is not in the image"),
        None => format!("the interpreter or dynamic loader of \"{name}\" is not in the image"),
    }
}

fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(bytes.get(at..at.checked_add(2)?)?.try_into().ok()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(at..at.checked_add(8)?)?.try_into().ok()?))
}

/// `PT_INTERP` of a 64-bit little-endian ELF file, when it lies in the part that was read.
fn elf_interpreter(bytes: &[u8]) -> Option<String> {
    if !bytes.starts_with(b"\x7fELF\x02\x01") {
        return None;
    }
    let table = usize::try_from(u64_at(bytes, 32)?).ok()?;
    let (size, count) = (usize::from(u16_at(bytes, 54)?), usize::from(u16_at(bytes, 56)?));
    for i in 0..count.min(64) {
        let header = table.checked_add(i.checked_mul(size)?)?;
        // p_type 3 is PT_INTERP; p_offset at 8, p_filesz at 32.
        if u16_at(bytes, header)? == 3 {
            let from = usize::try_from(u64_at(bytes, header.checked_add(8)?)?).ok()?;
            let len = usize::try_from(u64_at(bytes, header.checked_add(32)?)?).ok()?;
            let path = bytes.get(from..from.checked_add(len)?)?;
            let path = path.split(|b| *b == 0).next().unwrap_or_default();
            return Some(String::from_utf8_lossy(path).into_owned());
        }
    }
    None
}

/// The architecture of an ELF file, if it differs from this machine's.
fn foreign(bytes: &[u8]) -> Option<String> {
    if !bytes.starts_with(b"\x7fELF") {
        return None;
    }
    let name = match u16_at(bytes, 18)? {
        3 => "i386",
        40 => "arm",
        62 => "x86_64",
        183 => "aarch64",
        243 => "riscv",
        other => return Some(format!("ELF machine type {other}")),
    };
    (name != std::env::consts::ARCH).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_and_foreign_elf_files_are_handled() {
        for len in 0..64 {
            let mut bytes = b"\x7fELF\x02\x01".to_vec();
            bytes.resize(len.max(6), 0xff);
            assert_eq!(elf_interpreter(&bytes), None);
            let _ = foreign(&bytes);
        }
        let mut arm = b"\x7fELF\x02\x01".to_vec();
        arm.resize(64, 0);
        arm[18] = 40;
        assert_eq!(foreign(&arm).as_deref(), Some("arm"));
        let mut old = b"\x7fELF\x01\x01".to_vec();
        old.resize(64, 0);
        old[18] = 3;
        assert_eq!(foreign(&old).as_deref(), Some("i386"));
        assert!(missing_interpreter("x", b"#!/bin/nope -e\n").contains("/bin/nope"));
    }
}
