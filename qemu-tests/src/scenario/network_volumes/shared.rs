//! Three nodes write to one volume on a file server, and one of them loses power.

use std::os::unix::fs::MetadataExt as _;
use std::thread::sleep;

use anyhow::{Result, ensure};
use images::cpio::Archive;

use super::{Rack, app};
use crate::Env;
use crate::cluster::name;
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*, passed};

const NFS_EXPORT: &str = "10.77.0.200:/export";
const SMB_SHARE: &str = "//10.77.0.200/export";
const IDLE: &str = r#"["/busybox", "sleep", "86400"]"#;
const WRITERS: &str = "app = \"writers\"\nreplicas = 3\nplace = { spread = [{ by = \"rack\" }] }";

/// One volume is a directory of the server as a whole; the image fills the other.
const COMPOSE: &str = r#"name: shop
services:
  web:
    image: box
    entrypoint: [/busybox, sleep, "86400"]
    init: true
    volumes: ["media:/media", "seeded:/seeded"]
volumes:
  media: { driver_opts: { OPTIONS } }
  seeded: { x-quelea: { class: nas } }
"#;

pub(in crate::scenario) fn nfs(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 3), Archive::new(), super::NFS_SERVER)?;
    let result = use_nfs(&mut rack);
    finish(env, test, rack, result)
}

pub(in crate::scenario) fn smb(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 3), Archive::new(), super::SMB_SERVER)?;
    let result = use_smb(&mut rack);
    finish(env, test, rack, result)
}

fn finish(env: &Env, test: &str, mut rack: Rack, files: Result<usize>) -> Result<Outcome> {
    let files = rack.explain(files)? as f64;
    drop(rack.server);
    // A missing file has failed the scenario.
    let figures = vec![
        Figure::lower(test, "acknowledged_files", files, "files", None),
        Figure::lower(test, "acknowledged_files_missing", 0.0, "files", Some(0.0)),
    ];
    Ok(passed(env, rack.cluster, figures))
}

fn use_nfs(rack: &mut Rack) -> Result<usize> {
    let add = |export| ["volume", "class", "add", "nas", "--nfs", export];
    rack.refuses(&add("10.77.0.200:/absent"), "no such export")?;
    rack.quelea(&add(NFS_EXPORT))?;
    compose(rack, r#"type: nfs, o: "addr=10.77.0.200,nfsvers=4,rw", device: ":/export/media""#)?;
    share_a_cache(rack)?;
    let files = lose_power(rack)?;
    let clients = rack.server.run("find . -name '*Linux NFSv4*'")?;
    ensure!(clients.contains("NFSv4.1 n1-"), "the server knows these clients: {clients}");
    // A pod could otherwise speak NFS itself, from the node's address.
    let answer = rack.shell("shop/web.0", "nc 10.77.0.200 2049 </dev/null; echo status $?")?;
    ensure!(answer.contains("status 1"), "a pod has reached the NFS port: {answer}");
    let file = rack.server.dir.join("export/default/files").join(&rack.acknowledged()[0]);
    let stored = std::fs::metadata(file)?;
    ensure!((stored.uid(), stored.gid()) == (65_536_033, 65_536_034), "on the server: {stored:?}");
    for pod in ["writers.0", "writers.1", "writers.2"] {
        let owners = rack.shell(pod, "stat -c %u:%g /data/*.1 | sort -u")?;
        ensure!(owners.trim() == "33:34", "{pod} sees the owners {owners}");
    }
    delete(rack).map(|()| files)
}

fn use_smb(rack: &mut Rack) -> Result<usize> {
    let add = |share, file| {
        [
            "volume",
            "class",
            "add",
            "nas",
            "--smb",
            share,
            "--user",
            "nobody",
            "--password-file",
            file,
        ]
    };
    rack.ctls[0].write("/tmp/right", "open,sesame\n")?;
    rack.ctls[0].write("/tmp/wrong", "open\n")?;
    rack.refuses(&add(SMB_SHARE, "/tmp/wrong"), "denies access")?;
    rack.refuses(&add("//10.77.0.200/absent", "/tmp/right"), "no such export")?;
    rack.server.run("printf 'sesame\\nsesame\\n' | smbpasswd -c smb.conf -s -a daemon")?;
    rack.quelea(&add(SMB_SHARE, "/tmp/right"))?;
    compose(
        rack,
        r#"type: cifs, o: "username=daemon,password=sesame,seal", device: //10.77.0.200/export/media"#,
    )?;
    share_a_cache(rack)?;
    let files = lose_power(rack)?;
    delete(rack).map(|()| files)
}

/// Deploys a Compose file whose volume has these `driver_opts`, twice.
fn compose(rack: &mut Rack, options: &str) -> Result<()> {
    rack.server.run("echo on the server > export/media/file")?;
    for _ in 0..2 {
        eprintln!("{}", rack.deploy("compose.yaml", &COMPOSE.replace("OPTIONS", options))?);
    }
    let files = rack.shell("shop/web.0", "cat /media/file /seeded/file")?;
    ensure!(files == "on the server\nfrom the image\n", "{files}");
    Ok(())
}

/// Two pods of one node have one superblock, and each can end without the other.
fn share_a_cache(rack: &mut Rack) -> Result<()> {
    let top = "app = 'pair'\nreplicas = 2\nplace = { require = ['node == n1'] }";
    rack.deploy("pair.toml", &app(top, "source = 'pair'\nclass = 'nas'", IDLE))?;
    let one = rack.shell("pair.1", "echo word > /data/file; stat -c %d:%i /data/file")?;
    let other = rack.shell("pair.0", "stat -c %d:%i /data/file")?;
    ensure!(one == other, "the pods have the files {one} and {other}");
    rack.quelea(&["scale", "pair", "1"])?;
    ensure!(rack.shell("pair.0", "sync; cat /data/file")? == "word\n", "the file has changed");
    rack.quelea(&["rm", "pair"]).map(drop)
}

/// Returns the number of acknowledged files, all of which are there.
fn lose_power(rack: &mut Rack) -> Result<usize> {
    rack.deploy(
        "writers.toml",
        &app(WRITERS, "source = \"files\"\nclass = \"nas\"", "[\"/writer\"]"),
    )?;
    let top = "app = \"single\"\nplace = { require = [\"node != n1\"] }";
    rack.deploy(
        "single.toml",
        &app(top, "source = \"db\"\nclass = \"nas\"\nsingle_node = true", IDLE),
    )?;
    rack.wait_for_writes(&[0, 1, 2])?;
    let victim = rack.home_of("single", seconds(30))?;
    rack.cluster.vms[victim].kill()?;
    rack.wait_for_members(2)?;
    ready(&mut rack.ctls[0], "writers", 3, seconds(120))?;
    rack.wait_for_writes(&[0, 3 - victim])?;
    rack.wait_for_why("single", &format!("cannot lock out {}", name(victim)), seconds(30))?;
    let acknowledged = rack.acknowledged();
    let listed = rack.shell("writers.0", "ls /data")?;
    for file in &acknowledged {
        let text =
            std::fs::read_to_string(rack.server.dir.join("export/default/files").join(file))?;
        let number = file.rsplit('.').next().unwrap_or_default();
        ensure!(text == format!("{number:0>200}\n"), "{file} is damaged: {text:?}");
        // A client may show a directory as it was a moment ago.
        if !listed.lines().any(|line| line == file) {
            rack.shell("writers.0", &format!("cat /data/{file}"))?;
        }
    }
    rack.quelea(&["forget", &name(victim)])?;
    ensure!(rack.home_of("single", seconds(90))? != victim, "the volume did not follow");
    Ok(acknowledged.len())
}

/// A volume whose directory is gone stops its pods; a deleted one keeps its files, unless told.
fn delete(rack: &mut Rack) -> Result<()> {
    rack.refuses(&["volume", "class", "rm", "nas"], "delete its volumes first")?;
    rack.quelea(&["stop", "single"])?;
    rack.server.run("rmdir export/default/db")?;
    rack.quelea(&["start", "single", "--detach"])?;
    rack.wait_for_why("single", "no such export, share or directory", seconds(30))?;
    ensure!(!rack.server.dir.join("export/default/db").exists(), "a pod has created its volume");
    rack.quelea(&["rm", "writers"])?;
    let files = rack.server.dir.join("export/default/files");
    rack.quelea(&["volume", "rm", "files"])?;
    sleep(seconds(1));
    ensure!(files.exists(), "the files are gone without --now");
    rack.quelea(&["volume", "rm", "files", "--now"])?;
    ensure!(!files.exists(), "the files are still there");
    Ok(())
}
