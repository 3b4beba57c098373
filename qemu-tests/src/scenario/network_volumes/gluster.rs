//! GlusterFS through its NFS server.

use anyhow::{Result, ensure};
use images::cpio::Archive;

use super::{Rack, app};
use crate::Env;
use crate::scenario::{Outcome, operator::*, passed};

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let mut rack = Rack::start(flock!(env, test, 2), Archive::new(), include_str!("gluster.sh"))?;
    rack.run("volume class add gluster --nfs 10.77.0.200:/apps")?;
    for node in ["n1", "n2"] {
        let top = format!("app = 'on-{node}'\nplace.require = ['node == {node}']");
        rack.deploy("app.toml", &app(&top, "class = 'gluster'", "['/writer']"))?;
    }
    rack.wait_for_writes(&[0, 1])?;
    let files = rack.acknowledged().join(" ");
    let seen = rack.shell("on-n1.0", &format!("cd /data; md5sum {files}"))?;
    let stored = rack.server.run(&format!("cd brick/default/v; md5sum {files}"))?;
    ensure!(seen == stored, "the pod sees\n{seen}but the brick has\n{stored}");
    drop(rack.server);
    Ok(passed(env, rack.cluster, Vec::new()))
}
