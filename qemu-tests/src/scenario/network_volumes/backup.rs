//! A network or replicated volume is backed up to S3 and restored in place. Then all machines and
//! servers are lost, and new ones recover from S3 alone.

pub(in crate::scenario) mod clock;
pub(in crate::scenario) mod database;
pub(in crate::scenario) mod drill;
pub(in crate::scenario) mod large;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;
use serde_json::Value;

use super::{COMMAND_TIMEOUT_MS, QUELEA, Rack, app};
use crate::cluster::Builder;
use crate::figures::Figure;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*, passed};
use crate::{Disk, Env};

const S3: &str = include_str!("s3.sh");
pub(super) const REPOSITORY: &str = "s3:http://10.77.0.200:8333/backups/flock --image restic";
const CREDENTIALS: &str =
    "AWS_ACCESS_KEY_ID=test AWS_SECRET_ACCESS_KEY=test-secret RESTIC_PASSWORD=test-password";
const IMAGE_DIR: &str = "usr/lib/restic";
/// Restic needs no library, but names this program.
const LOADER: &str = "/lib64/ld-linux-x86-64.so.2";
pub(super) const IDLE: &str = r#"["/busybox", "sleep", "86400"]"#;
/// Only their owner can read these.
const FILES: &str = "cd /data; mkdir -m 700 private; head -c 300000 /dev/urandom > private/file; \
                     chmod 600 private/file; ln -s private/file link; echo first > note; sync";
const LISTING: &str = "cd /data; stat -c '%n %u:%g %a %F' . link note private private/*; \
                       sha256sum note private/*; ls";

/// Starts a storage server, and adds its class `store`.
type Storage = fn(&mut Rack) -> Result<()>;

pub(in crate::scenario) fn nfs(env: &Env, test: &str) -> Result<Outcome> {
    run(env, test, 1, add_nfs)
}

fn add_nfs(rack: &mut Rack) -> Result<()> {
    rack.server.run(super::NFS_SERVER)?;
    rack.quelea(&["volume", "class", "add", "store", "--nfs", "10.77.0.200:/export"]).map(drop)
}

pub(in crate::scenario) fn rbd(env: &Env, test: &str) -> Result<Outcome> {
    run(env, test, 1, |rack| {
        let key = rack.server.run(super::CEPH_SERVER)?;
        rack.ctls[0].write("/tmp/key", &key)?;
        let add = "volume class add store --rbd 10.77.0.200:volumes --user flock --password-file /tmp/key";
        rack.quelea(&Vec::from_iter(add.split(' '))).map(drop)
    })
}

pub(in crate::scenario) fn replicated(env: &Env, test: &str) -> Result<Outcome> {
    run(env, test, 3, |rack| {
        rack.quelea(&["volume", "class", "add", "store", "--replicas", "2"]).map(drop)
    })
}

fn run(env: &Env, test: &str, nodes: usize, storage: Storage) -> Result<Outcome> {
    let bucket = crate::vm::test_dir(&format!("{test}-s3"))?;
    let mut old = start(flock!(env, &format!("{test}-old"), nodes), &bucket)?;
    let listing = storage(&mut old).and_then(|()| back_up_and_restore(&mut old));
    let listing = old.explain(listing)?;
    old.server.run("kill $(cat weed.pid); while pgrep -r R,S,D -F weed.pid; do sleep 0.2; done")?;
    drop(old.server);
    passed(env, old.cluster, Vec::new());
    let mut new = start(flock!(env, test, nodes), &bucket)?;
    let result = recover(&mut new, storage, &listing);
    finish(env, new, &bucket, result.map(|()| Vec::new()))
}

/// Where `cargo xtask qemu` installs restic and SeaweedFS.
fn program(name: &str) -> Result<PathBuf> {
    let path = Path::new("target/backup-programs/bin").join(name);
    path.canonicalize().with_context(|| format!("{} is missing", path.display()))
}

pub(super) fn start(builder: Builder<'_>, bucket: &Path) -> Result<Rack> {
    start_with(builder, Archive::new(), bucket)
}

/// The first machine gets `own_files`. One without a disk gets one.
fn start_with(builder: Builder<'_>, own_files: Archive, bucket: &Path) -> Result<Rack> {
    let mut files = Archive::new();
    files.file_from(&format!("{IMAGE_DIR}/bin/restic"), 0o755, &program("restic")?)?;
    files.file_from(&format!("{IMAGE_DIR}/bin/busybox"), 0o755, "/bin/busybox".as_ref())?;
    files.file_from(&format!("{IMAGE_DIR}{LOADER}"), 0o755, LOADER.as_ref())?;
    for name in ["sh", "cat", "sleep"] {
        files.symlink(&format!("{IMAGE_DIR}/bin/{name}"), "busybox")?;
    }
    let builder = builder.args("quelea.state=format:auto").memory_mib(1024);
    let builder = builder.each(|_, machine| machine.disks.resize(1, Disk::virtio(2048)));
    let script = format!("weed={} data={}\n{S3}", program("weed")?.display(), bucket.display());
    let mut rack = Rack::start(builder.extra(files), own_files, &script)?;
    import_restic(&mut rack).map(|()| rack)
}

fn import_restic(rack: &mut Rack) -> Result<()> {
    import(&mut rack.ctls[0], "restic", &format!("/{IMAGE_DIR}"), "/bin/sh")
}

/// Explains an error, or else removes the machines and the bucket.
pub(super) fn finish(
    env: &Env,
    mut rack: Rack,
    bucket: &Path,
    result: Result<Vec<Figure>>,
) -> Result<Outcome> {
    let figures = rack.explain(result)?;
    drop(rack.server);
    crate::vm::remove_dir(bucket);
    Ok(passed(env, rack.cluster, figures))
}

/// Waits for the first backup of an item, which must succeed. Returns its row.
fn wait_for_backup(rack: &mut Rack, item: &str, timeout: Duration) -> Result<Value> {
    let row = eventually(timeout, item, || {
        std::thread::sleep(seconds(15));
        let all = query(&mut rack.ctls[0], &["backup", "ls"])?;
        let has_ended =
            |it: &&Value| it["item"] == item && (it["state"] == "ok" || it["error"] != "");
        all.as_array()
            .into_iter()
            .flatten()
            .find(has_ended)
            .cloned()
            .with_context(|| all.to_string())
    })?;
    ensure!(row["state"] == "ok", "{row}");
    Ok(row)
}

/// Runs `quelea backup`, which must end with this status and say these words.
pub(super) fn backup(rack: &mut Rack, args: &str, code: i32, words: &str) -> Result<()> {
    let (shell, line) =
        (format!("/{IMAGE_DIR}/bin/sh"), format!("{CREDENTIALS} {QUELEA} backup {args} 2>&1"));
    let answer = rack.ctls[0].exec_for(&[&shell, "-c", &line], COMMAND_TIMEOUT_MS)?;
    eprintln!("     backup {args}: {}", answer.out.trim_end());
    ensure!(answer.code == code && answer.out.contains(words), "expected {code} and {words:?}");
    Ok(())
}

/// Returns the listing of the last backup.
fn back_up_and_restore(rack: &mut Rack) -> Result<String> {
    let spec = app(
        "app = \"db\"\ndrain = \"0s\"\nfs_group = 34",
        "source = \"pgdata\"\nsize = \"128Mi\"\nclass = \"store\"",
        IDLE,
    );
    rack.deploy("db.toml", &(spec + "init = true\n"))?;
    rack.shell("db.0", FILES)?;
    let first = rack.shell("db.0", LISTING)?;
    backup(rack, &format!("enable {REPOSITORY}"), 0, "")?;
    backup(rack, "now", 0, "snapshot")?;
    backup(rack, "volume pgdata --live", 0, "")?;
    backup(rack, "now", 0, "live")?;
    rack.shell("db.0", "cd /data; echo second > note; echo more > private/more; sync")?;
    backup(rack, "restore pgdata --overwrite", 1, "stop its apps")?;
    rack.quelea(&["stop", "db"])?;
    backup(rack, "restore pgdata", 1, "--overwrite")?;
    backup(rack, "restore pgdata --as before", 0, "is restored")?;
    backup(rack, "restore pgdata --overwrite", 0, "is restored")?;
    rack.quelea(&["start", "db"])?;
    let restored = rack.shell("db.0", LISTING)?;
    ensure!(restored == first, "before:\n{first}after:\n{restored}");
    // A dump command makes the backup of a volume in use.
    let dump = "copy = { every = \"1h\", run = [\"/busybox\", \"sh\", \"-c\", \"echo dump > /data/note\"] }";
    let text = rack.ctls[0].run(&[QUELEA, "spec", "db"])?;
    rack.deploy("db.toml", &text.replace("class = ", &format!("{dump}\nclass = ")))?;
    backup(rack, "volume pgdata --auto", 0, "")?;
    backup(rack, "now", 0, "dump")?;
    let last = rack.shell("db.0", LISTING)?;
    ensure!(last != first, "the dump command did not run");
    Ok(last)
}

fn recover(rack: &mut Rack, storage: Storage, listing: &str) -> Result<()> {
    let recover = format!("recover {REPOSITORY}");
    // A replicated volume, which takes several machines, needs no server.
    if rack.ctls.len() == 1 {
        backup(rack, &recover, 1, "quelea volume class add store")?;
        storage(rack)?;
    }
    backup(rack, &recover, 0, "restoring volume pgdata")?;
    let recovered = rack.shell("db.0", LISTING)?;
    ensure!(recovered == listing, "before:\n{listing}after:\n{recovered}");
    Ok(())
}
