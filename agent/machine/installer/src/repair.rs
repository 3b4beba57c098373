//! Runs e2fsck on a volume, or on a state file system that the boot has refused to mount.

use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};

use bootdisk::Content as FileContent;
use initd::machine::disk::{Content, SuperblockProbe, encrypted, installation, mirror, scan};

use crate::{Error, Installation, Result, disks};

const UNPACKED_DIR: &str = "/run/quelea";
/// Lines of its output that are reported.
const LINES_MAX: usize = 20;
/// Lower exit codes mean that no error is left (e2fsck(8)).
const ERRORS_LEFT: i32 = 4;

fn device() -> Result<String> {
    if let Ok(device) = encrypted::file_system().path() {
        return Ok(device.display().to_string());
    }
    // e2fsck must never see the encrypted side of a mirror.
    if mirror::STATE.attribute("degraded").is_some()
        && !Installation::open().is_ok_and(|it| it.is_encrypted())
    {
        return Ok(mirror::STATE.0.into());
    }
    let mut all = scan::all();
    installation::narrow(&mut all, Installation::own_id());
    all.retain(|it| {
        matches!(it.content, Content::Ext(SuperblockProbe::Ours(_) | SuperblockProbe::Broken(_)))
    });
    match all.as_slice() {
        [only] => Ok(only.name.clone()),
        _ => Err(Error::NoState { found: disks::names(&disks::list("")) }),
    }
}

/// The program. An unpacked one is deleted when this is dropped.
pub struct Fsck(PathBuf);

impl Fsck {
    /// The one that the host's distribution has installed.
    #[must_use]
    pub fn of_host() -> Option<Self> {
        let paths = ["/sbin/e2fsck", "/usr/sbin/e2fsck"].map(PathBuf::from);
        paths.into_iter().find(|it| it.exists()).map(Self)
    }

    pub fn unpack(content: &FileContent) -> Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let program = Self(format!("{UNPACKED_DIR}/e2fsck-{number}").into());
        let mut options = std::fs::File::options();
        let file = options.write(true).create(true).truncate(true).mode(0o700).open(&program.0);
        let written = file.and_then(|mut file| content.each(|_, piece| file.write_all(piece)));
        written.map(|()| program).map_err(Error::io("unpack e2fsck"))
    }

    /// Answers yes to every repair, and returns the end of the output. It refuses a mounted device.
    pub fn run(&self, device: &Path) -> Result<String> {
        let ran =
            Command::new(&self.0).args(["-f", "-y"]).arg(device).stdin(Stdio::null()).output();
        let ran = ran.map_err(Error::io("run e2fsck"))?;
        let text = String::from_utf8_lossy(&[ran.stderr, ran.stdout].concat()).into_owned();
        let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
        let output = lines[lines.len().saturating_sub(LINES_MAX)..].join("\n");
        match ran.status.code() {
            Some(0..ERRORS_LEFT) => Ok(output),
            _ => Err(Error::Unrepaired { device: device.display().to_string(), output }),
        }
    }
}

impl Drop for Fsck {
    fn drop(&mut self) {
        if self.0.starts_with(UNPACKED_DIR) {
            let _ = std::fs::remove_file(&self.0);
        }
    }
}

/// Repairs the state file system.
pub fn repair(program: &FileContent) -> Result<String> {
    let device = device()?;
    let output = Fsck::unpack(program)?.run(&Path::new("/dev").join(&device))?;
    Ok(format!("{output}\nrepaired {device}"))
}
