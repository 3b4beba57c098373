//! A second flock on the same network recovers as a drill, beside a flock with an NFS volume.

use std::thread::sleep;

use anyhow::{Context as _, Result, ensure};

use super::{FILES, IDLE, LISTING, REPOSITORY, Rack, app, backup};
use crate::Env;
use crate::cluster::{address, name};
use crate::scenario::{Outcome, operator::*};

/// The files of the NFS server with their times of change, and the names in the repository.
const SERVERS: &str = "find export -printf '%p %C@ %s\\n' | sort
    for dir in snapshots index keys locks; do
      curl -s -H 'Accept: application/json' http://10.77.0.200:8888/buckets/backups/flock/$dir/
    done | grep -o '\"FullPath\":\"[^\"]*'";

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let bucket = crate::vm::test_dir(&format!("{test}-s3"))?;
    let builder = flock!(env, test, 1).nodes(2);
    let keys = credentials(env.quelea.as_ref().context("no quelea")?, &bucket, 1)?.remove(0);
    let settings = format!("name = '{}'\naddress = '{}'\n", name(0), address(1));
    let mut rack =
        super::start(builder.files_of(1, keys).file(1, "node.toml", settings.as_bytes()), &bucket)?;
    let result = drill(&mut rack).map(|()| Vec::new());
    super::finish(env, rack, &bucket, result)
}

fn drill(rack: &mut Rack) -> Result<()> {
    super::add_nfs(rack)?;
    let volume = "source = 'data'\nclass = 'store'\nsingle_node = true";
    rack.deploy("db.toml", &app("app = 'db'", volume, IDLE))?;
    rack.shell("db.0", FILES)?;
    let saved = rack.shell("db.0", LISTING)?;
    backup(rack, &format!("enable {REPOSITORY}"), 0, "")?;
    super::wait_for_backup(rack, "retention", seconds(400))?;
    let live = rack.shell("db.0", &format!("echo later >/data/note; sync; {LISTING}"))?;
    let before = rack.server.run(SERVERS)?;
    ensure!(before.contains("private/file") && before.contains("/snapshots/"), "{before}");

    rack.ctls.swap(0, 1);
    super::import_restic(rack)?;
    backup(rack, &format!("recover {REPOSITORY} --drill"), 0, "not to its server")?;
    let recovered = rack.shell("db.0", LISTING)?;
    ensure!(recovered == saved, "before:\n{saved}after:\n{recovered}");
    rack.shell("db.0", "cd /data; rm -r private; echo drill >note; sync")?;
    rack.quelea(&["rm", "db"])?;
    rack.quelea(&["volume", "rm", "data", "--now"])?;
    sleep(seconds(10));

    rack.ctls.swap(0, 1);
    let after = rack.server.run(SERVERS)?;
    ensure!(after == before, "the drill has changed the servers from\n{before}to\n{after}");
    ensure!(rack.shell("db.0", LISTING)? == live, "the original app sees other files");
    Ok(())
}
