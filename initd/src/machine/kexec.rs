//! Checks a staged kernel and loads it with `kexec_file_load(2)`.
//!
//! This runs in a helper process, because the kernel reads and hashes tens of megabytes and PID 1
//! must not block.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};

use super::{monotonic_ms, sys};

/// The helper's process name.
pub(super) const LOADER: &str = "quelea-kexec";
/// The longest command line of an x86 kernel, including its terminator (`COMMAND_LINE_SIZE`).
const CMDLINE_BYTES_MAX: usize = 2047;
/// After this timeout the machine keeps its current kernel.
pub(super) const LOAD_MS_MAX: u64 = 120_000;
/// The loader's error message is truncated to this length.
const REASON_BYTES_MAX: u64 = 512;

#[derive(Debug)]
struct StagedKernel {
    kernel: File,
    initrd: File,
    cmdline: String,
}

/// A running loader process.
#[derive(Debug)]
pub(super) struct Loader {
    pub(super) pid: u32,
    pub(super) until_ms: u64,
    stdout: ChildStdout,
}

impl Loader {
    pub(super) fn start(dir: &Path) -> Result<Self, String> {
        let mut child = Command::new("/proc/self/exe")
            .arg0(LOADER)
            .arg(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| format!("start {LOADER}: {e}"))?;
        let stdout = child.stdout.take().ok_or("no pipe")?;
        Ok(Self { pid: child.id(), until_ms: monotonic_ms() + LOAD_MS_MAX, stdout })
    }

    /// The result of the load, given the reaped loader's wait status.
    pub(super) fn result(self, status: i32) -> Result<(), String> {
        if status == 0 {
            return Ok(());
        }
        let mut reason = String::new();
        // The writer has exited, so this does not block.
        let _ = self.stdout.take(REASON_BYTES_MAX).read_to_string(&mut reason);
        Err(if reason.is_empty() { format!("{LOADER} crashed: {status:#x}") } else { reason })
    }
}

/// The loader's entry point. Returns 0 on success, else prints the reason and returns 1.
pub(super) fn main(dir: Option<&Path>) -> i32 {
    let loaded = dir.ok_or_else(|| "no directory".to_owned()).and_then(load);
    match loaded {
        Ok(()) => 0,
        Err(why) => {
            print!("{why}");
            1
        }
    }
}

fn load(dir: &Path) -> Result<(), String> {
    let staged = check(dir)?;
    sys::kexec_file_load(&staged.kernel, &staged.initrd, &staged.cmdline).map_err(|e| {
        let hint = match e {
            rustix::io::Errno::NOEXEC => " (no kernel for this machine)",
            rustix::io::Errno::PERM => " (forbidden by lockdown or kexec_load_disabled)",
            rustix::io::Errno::NOSYS => " (this kernel has no kexec)",
            _ => "",
        };
        format!("kexec_file_load {}: {e}{hint}", dir.display())
    })
}

fn check(dir: &Path) -> Result<StagedKernel, String> {
    let open = |name: &str| -> Result<(File, PathBuf), String> {
        let path = dir.join(name);
        let log = |e: std::io::Error| format!("open {}: {e}", path.display());
        let file = File::open(&path).map_err(log)?;
        let meta = file.metadata().map_err(log)?;
        if !meta.is_file() || meta.len() == 0 {
            return Err(format!("{} is empty or not a file", path.display()));
        }
        Ok((file, path))
    };
    let (kernel, _) = open("kernel")?;
    let (initrd, _) = open("initrd")?;
    let (file, path) = open("cmdline")?;
    let mut cmdline = String::new();
    let limit = CMDLINE_BYTES_MAX as u64 + 2;
    file.take(limit)
        .read_to_string(&mut cmdline)
        .map_err(|e| format!("read {}: {e}", path.display()))?;
    let line = cmdline.trim();
    if line.len() > CMDLINE_BYTES_MAX {
        return Err(format!("{} is longer than {CMDLINE_BYTES_MAX} bytes", path.display()));
    }
    if line.chars().any(char::is_control) {
        return Err(format!("{} has more than one line", path.display()));
    }
    Ok(StagedKernel { kernel, initrd, cmdline: line.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_incomplete_staged_kernel_is_rejected() {
        let dir = std::env::temp_dir().join(format!("quelea-kexec-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("dir");
        let put = |name: &str, text: &str| std::fs::write(dir.join(name), text).expect("write");
        let why = || check(&dir).map(|_| ()).expect_err("refused");
        assert!(why().contains("/kernel: No such file"), "{}", why());
        put("kernel", "MZ");
        put("initrd", "");
        assert!(why().ends_with("/initrd is empty or not a file"), "{}", why());
        put("initrd", "0707");
        put("cmdline", &"a".repeat(CMDLINE_BYTES_MAX + 1));
        assert!(why().ends_with("longer than 2047 bytes"), "{}", why());
        put("cmdline", "quiet\npanic=0");
        assert!(why().ends_with("more than one line"), "{}", why());
        put("cmdline", "quiet panic=10\n");
        assert_eq!(check(&dir).expect("whole").cmdline, "quiet panic=10");
        std::fs::remove_dir_all(&dir).expect("remove");
    }
}
