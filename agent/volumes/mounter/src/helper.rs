//! `quelead netfs`: the child that touches the mounts.
//!
//! Each request is a line of JSON on standard input. The child writes an empty line whenever the
//! server has answered, a line with a length before each piece of data, and at last its result as a
//! line of JSON.

use std::io::{self, Write as _};
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use containers::userns::IdMap;
use serde::{Deserialize, Serialize};
use storage::disk::VolumeUsage;
use storage::volumes::block;
use storage::volumes::mounted::StoredIds;
use storage::volumes::source::{Directory, Source as _, Stream};

use crate::{Cause, Contents, Mounts, PodVolume, Restore, RestoreStep, Share};
use crate::{mount, release, restore};

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "netfs";

#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Mount {
        volume: PodVolume,
        ids: IdMap,
    },
    Test(Share),
    Provision(Share),
    Delete(Share),
    /// Mounts the volume with this name for the three requests below.
    Open(Share, String),
    /// With the node's state directory. Later reads are of the snapshot.
    Snapshot(block::Step, PathBuf),
    Read(Stream),
    Restore(Restore, RestoreStep),
    Measure {
        name: String,
    },
    FindDatabases {
        name: String,
    },
    Probe {
        name: String,
    },
    Release {
        cgroups: Vec<PathBuf>,
    },
}

/// Each request fills the part that concerns it.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) contents: Contents,
    /// Of the volume, or of what was read.
    pub(crate) usage: VolumeUsage,
    pub(crate) databases: Vec<(String, String)>,
}

pub(crate) type Reply = Result<Answer, Cause>;

#[derive(Default)]
struct Helper {
    volume: Option<(Directory, StoredIds)>,
    snapshot: Option<block::Builder>,
    /// Closing the last descriptor of a mount may block, so those stay open until after the reply.
    open: Vec<OwnedFd>,
}

/// Runs the requests, and returns the exit code.
#[must_use]
pub fn main() -> i32 {
    let mut helper = Helper::default();
    for line in io::stdin().lines().map_while(Result::ok) {
        let Ok((mounts, request)) = serde_json::from_slice(line.as_bytes()) else { return 2 };
        let line = serde_json::to_string(&helper.run(&mounts, request)).unwrap_or_default();
        if writeln!(io::stdout(), "{line}").is_err() {
            return 1;
        }
    }
    0
}

impl Helper {
    fn run(&mut self, mounts: &Mounts, request: Request) -> Reply {
        let (mut answer, dir) = (Answer::default(), mounts.path(mount::TEMPORARY));
        match request {
            Request::Mount { volume, ids } => mount::for_pod(mounts, &volume, ids)?,
            Request::Test(share) => mount::test(mounts, &share)?,
            Request::Provision(share) => answer.contents = mount::provision(mounts, &share)?,
            Request::Delete(share) => mount::delete(mounts, &share)?,
            Request::Open(share, name) => {
                let ids = mount::for_request(mounts, &share)?;
                self.volume = Some((Directory::mounted(&dir, &name, ids), ids));
            }
            Request::Read(_) | Request::Snapshot(..) if restore::is_interrupted(&dir) => {
                return Err(Cause::RestoreInterrupted);
            }
            Request::Snapshot(step, state) => {
                let (id, target) = mounts.snapshot();
                self.volume()?.0.relocate(&target);
                let builder =
                    self.snapshot.get_or_insert_with(|| block::Builder::new(id, dir, target));
                builder.run(step, &state).map_err(Cause::io("take a snapshot"))?;
            }
            Request::Read(stream) => {
                let read = self.volume()?.0.read(stream, &mut send_data);
                let read = read.map_err(Cause::io("read its files"))?;
                (answer.usage.used_bytes, answer.usage.entries) = (read.bytes, read.entries);
            }
            Request::Restore(files, step) => {
                let done = files.run(step, &dir, self.volume()?.1.offset);
                done.map_err(Cause::io("write the new files"))?;
            }
            Request::Measure { name } => answer.usage = mount::measure(mounts, &name)?,
            Request::FindDatabases { name } => {
                answer.databases.extend(storage::volumes::databases::find(&mounts.path(&name)))
            }
            Request::Probe { name } => mount::probe(mounts, &name)?,
            Request::Release { cgroups } => release::all(mounts, &cgroups, &mut self.open)?,
        }
        Ok(answer)
    }

    fn volume(&mut self) -> Result<&mut (Directory, StoredIds), Cause> {
        self.volume.as_mut().ok_or(Cause::NotMounted)
    }
}

fn send_data(piece: Vec<u8>) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{}", piece.len())?;
    out.write_all(&piece)?;
    out.flush()
}

/// Tells the agent that the server still answers.
pub(crate) fn report_progress() {
    // Without an agent the work is finished all the same.
    let _ = writeln!(io::stdout());
}
