//! Checks a staged kernel and loads it with `kexec_file_load(2)`, or else with `kexec_load(2)`.
//!
//! This runs in a helper process, because the kernel reads and hashes tens of megabytes and PID 1
//! must not block.

mod arm64;
mod fdt;

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{ChildStdout, Command, Stdio};

use rustix::io::Errno;
use rustix::rand::GetRandomFlags;

use super::{monotonic_ms, sys};

/// The helper's process name.
pub(super) const LOADER: &str = "quelea-kexec";
/// The longest command line of an x86 kernel, including its terminator (`COMMAND_LINE_SIZE`).
const CMDLINE_BYTES_MAX: usize = 2047;
/// After this timeout the machine keeps its current kernel.
pub(super) const LOAD_MS_MAX: u64 = 120_000;
/// The loader's error message is truncated to this length.
const REASON_BYTES_MAX: u64 = 512;

/// Why no kernel was loaded, as PID 1 sees it. The machine keeps its current kernel.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum LoadError {
    #[error("kexec is only available where Quelea boots the machine as PID 1")]
    NotAMachine,
    #[error("cannot start the kernel loader {LOADER}: {0}")]
    Start(Errno),
    #[error("the kernel loader {LOADER} crashed with wait status {status:#x}")]
    Crashed { status: i32 },
    #[error("loading the kernel took longer than {LOAD_MS_MAX} ms")]
    Timeout,
    /// The loader has printed a [`KernelError`] and exited.
    #[error("{output}")]
    Rejected { output: String },
}

/// Why the loader process rejects a staged kernel.
#[derive(Debug, thiserror::Error)]
enum KernelError {
    #[error("{LOADER} needs the directory of a kernel as its argument")]
    NoDirectory,
    #[error("cannot read {path}: {error}")]
    Read { path: PathBuf, error: io::Error },
    #[error("{path} is empty or not a file")]
    Empty { path: PathBuf },
    #[error("the kernel command line in {path} is longer than {CMDLINE_BYTES_MAX} bytes")]
    CmdlineTooLong { path: PathBuf },
    #[error("the kernel command line in {path} has more than one line")]
    CmdlineLines { path: PathBuf },
    #[error("{call} of the kernel in {dir} failed: {errno}{}", hint(*errno))]
    Load { call: &'static str, dir: PathBuf, errno: Errno },
    #[error(transparent)]
    Layout(#[from] arm64::LayoutError),
}

fn hint(errno: Errno) -> &'static str {
    match errno {
        Errno::NOEXEC => " (not a kernel image for this machine)",
        Errno::PERM => " (forbidden by lockdown or kexec_load_disabled)",
        Errno::NOSYS => " (the running kernel does not support kexec)",
        _ => "",
    }
}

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
    pub(super) fn start(dir: &Path) -> Result<Self, LoadError> {
        let mut child = Command::new("/proc/self/exe")
            .arg0(LOADER)
            .arg(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(|e| LoadError::Start(Errno::from_io_error(&e).unwrap_or(Errno::IO)))?;
        let stdout = child.stdout.take().ok_or(LoadError::Start(Errno::PIPE))?;
        Ok(Self { pid: child.id(), until_ms: monotonic_ms() + LOAD_MS_MAX, stdout })
    }

    /// The result of the load, given the reaped loader's wait status.
    pub(super) fn result(self, status: i32) -> Result<(), LoadError> {
        if status == 0 {
            return Ok(());
        }
        let mut output = String::new();
        // The writer has exited, so this does not block.
        let _ = self.stdout.take(REASON_BYTES_MAX).read_to_string(&mut output);
        Err(if output.is_empty() {
            LoadError::Crashed { status }
        } else {
            LoadError::Rejected { output }
        })
    }
}

/// The loader's entry point. Returns 0 on success, else prints the reason and returns 1.
pub(super) fn main(dir: Option<&Path>) -> i32 {
    let loaded = dir.ok_or(KernelError::NoDirectory).and_then(load);
    match loaded {
        Ok(()) => 0,
        Err(why) => {
            print!("{why}");
            1
        }
    }
}

fn load(dir: &Path) -> Result<(), KernelError> {
    let staged = check(dir)?;
    let failed = |call| move |errno| KernelError::Load { call, dir: dir.to_owned(), errno };
    match sys::kexec_file_load(&staged.kernel, &staged.initrd, &staged.cmdline) {
        Err(Errno::NOSYS) if cfg!(target_arch = "aarch64") => {}
        result => return result.map_err(failed("kexec_file_load")),
    }
    let read =
        |path: PathBuf| std::fs::read(&path).map_err(|error| KernelError::Read { path, error });
    let (map, tree) = (read("/proc/iomem".into())?, read("/sys/firmware/fdt".into())?);
    let mut seed = [0; 8];
    rustix::rand::getrandom(&mut seed, GetRandomFlags::empty()).map_err(failed("getrandom"))?;
    let board = arm64::Board { memory_map: &String::from_utf8_lossy(&map), tree: &tree, seed };
    let (kernel, initrd) = (read(dir.join("kernel"))?, read(dir.join("initrd"))?);
    let segments = arm64::segments(&board, kernel, initrd, &staged.cmdline)?;
    sys::kexec_load(&segments).map_err(failed("kexec_load"))
}

fn check(dir: &Path) -> Result<StagedKernel, KernelError> {
    let open = |name: &str| -> Result<(File, PathBuf), KernelError> {
        let path = dir.join(name);
        let failed = |error| KernelError::Read { path: path.clone(), error };
        let file = File::open(&path).map_err(failed)?;
        let meta = file.metadata().map_err(failed)?;
        if !meta.is_file() || meta.len() == 0 {
            return Err(KernelError::Empty { path });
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
        .map_err(|error| KernelError::Read { path: path.clone(), error })?;
    let line = cmdline.trim();
    if line.len() > CMDLINE_BYTES_MAX {
        return Err(KernelError::CmdlineTooLong { path });
    }
    if line.chars().any(char::is_control) {
        return Err(KernelError::CmdlineLines { path });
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
        let why = || check(&dir).map(|_| ()).expect_err("refused").to_string();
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
