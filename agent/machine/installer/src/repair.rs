//! Runs e2fsck on a state file system that the boot has refused to mount.

use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use bootdisk::Content as FileContent;
use initd::machine::disk::{Content, SuperblockProbe, installation, mirror, scan};

use crate::{Error, Installation, Result, disks};

const PROGRAM: &str = "/run/quelea/e2fsck";
/// Lines of its output that are reported.
const LINES_MAX: usize = 20;
/// Lower exit codes mean that no error is left (e2fsck(8)).
const ERRORS_LEFT: i32 = 4;

fn device() -> Result<String> {
    if mirror::attribute("degraded").is_some() {
        return Ok(mirror::DEVICE.into());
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

fn unpack(program: &FileContent) -> io::Result<()> {
    let mut options = std::fs::File::options();
    let mut file = options.write(true).create(true).truncate(true).mode(0o700).open(PROGRAM)?;
    program.each(|_, piece| file.write_all(piece))
}

/// Answers yes to every repair. Returns the end of the program's output.
pub fn repair(program: &FileContent) -> Result<String> {
    let device = device()?;
    unpack(program).map_err(Error::io("unpack e2fsck"))?;
    let mut command = Command::new(PROGRAM);
    let ran = command
        .args(["-f", "-y"])
        .arg(Path::new("/dev").join(&device))
        .stdin(Stdio::null())
        .output();
    let _ = std::fs::remove_file(PROGRAM);
    let ran = ran.map_err(Error::io("run e2fsck"))?;
    let text = String::from_utf8_lossy(&[ran.stderr, ran.stdout].concat()).into_owned();
    let lines: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    let output = lines[lines.len().saturating_sub(LINES_MAX)..].join("\n");
    match ran.status.code() {
        Some(0..ERRORS_LEFT) => Ok(format!("{output}\nrepaired {device}")),
        _ => Err(Error::Unrepaired { device, output }),
    }
}
