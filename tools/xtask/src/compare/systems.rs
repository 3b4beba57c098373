//! The systems that run a project. None has a link to this machine's network.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use testkit::Flock;

use super::docker::Docker;
use super::project::FILE;
use super::{Peer, messages};
use crate::bench::peers::kubernetes::{self, Kubernetes, Profile};
use crate::bench::peers::rack::{shell, text};
use crate::bench::peers::{Setup, beside};
use crate::run;

/// A project is given as its directory, which has its name.
pub(super) trait System: Sync {
    fn name(&self) -> &'static str;
    /// Where projects are written.
    fn dir(&self) -> &Path;
    /// A process on whose localhost published ports answer.
    fn host(&self) -> u32;
    /// Returns the messages for the user. The containers may start later.
    fn up(&self, project: &Path) -> Result<String>;
    /// Keeps the volumes.
    fn down(&self, project: &Path) -> Result<()>;
}

pub(super) struct Quelea {
    flock: Flock,
    host: u32,
}

/// Starts the peer and a flock, both with the images of the probe.
pub(super) fn start(peer: Peer, built: &Path, probe: &Path) -> Result<(Box<dyn System>, Quelea)> {
    let flock = Flock::named(built, &format!("compare-{}", std::process::id()))?;
    let root = flock.dir.join("image/root");
    write_root(&root, probe)?;
    let start_flock = |host| {
        let mut dev = beside(host, flock.program());
        run::output(flock.of(dev.args(["dev", "--detach", "--nodes", "1"])))
    };
    if peer != Peer::Kubernetes {
        let docker = Docker::start(peer == Peer::Swarm)?;
        let host = docker.spare_machine();
        start_flock(host)?;
        docker.build_and_push(&flock.dir.join("image"), &flock)?;
        return Ok((Box::new(docker), Quelea { flock, host }));
    }
    let (cluster, _) = kubernetes::boot(&Setup::new(built.to_owned()), Profile::Complete)?;
    let (host, image) = (cluster.host(), flock.path("probe"));
    start_flock(host)?;
    let mut pack =
        flock.command(&["image", "pack", text(&root)?, "--out", &image, "--tag", "probe"]);
    run::output(pack.args(["--entrypoint", "/probe", "--cmd", "serve"]))?;
    flock.quelea(&["image", "import", &image])?;
    // containerd takes the name as it is, and the kubelet asks for the full one.
    shell(&format!(
        "cd '{image}'; sed -i 's,probe:,docker.io/library/&,' index.json; tar -cf ../probe.tar *"
    ))?;
    for node in &cluster.rack.inits[..3] {
        let mut import = Command::new("nsenter");
        import.args(["-m", "-n", "-p", "-t", &node.to_string()]).arg(&cluster.ctr);
        run::output(import.args(["-n", "k8s.io", "images", "import", &flock.path("probe.tar")]))?;
    }
    Ok((Box::new(cluster), Quelea { flock, host }))
}

fn write_root(root: &Path, probe: &Path) -> Result<()> {
    ["etc", "m/seeded"].iter().try_for_each(|dir| fs::create_dir_all(root.join(dir)))?;
    for dir in ["tmp", "m/v", "m/own", "m/lent", "m/job", "m/of-image"].map(|dir| root.join(dir)) {
        fs::create_dir(&dir)?;
        fs::set_permissions(dir, fs::Permissions::from_mode(0o1777))?;
    }
    fs::write(root.join("etc/passwd"), "root:x:0:0::/root:\napp:x:1001:1002::/home/app:\n")?;
    fs::write(root.join("etc/group"), "root:x:0:\napp:x:1002:\nstaff:x:50:app\nvideo:x:44:\n")?;
    fs::write(root.join("etc/nsswitch.conf"), "hosts: files dns\n")?;
    fs::write(root.join("m/seeded/of-image"), "")?;
    Ok(fs::copy(probe, root.join("probe")).map(drop)?)
}

impl System for Quelea {
    fn name(&self) -> &'static str {
        "quelea"
    }

    fn dir(&self) -> &Path {
        &self.flock.dir
    }

    fn host(&self) -> u32 {
        self.host
    }

    fn up(&self, project: &Path) -> Result<String> {
        messages(self.flock.command(&["run", "--detach", FILE]).current_dir(project))
    }

    fn down(&self, project: &Path) -> Result<()> {
        messages(self.flock.command(&["rm", FILE]).current_dir(project)).map(drop)
    }
}

impl System for Kubernetes {
    fn name(&self) -> &'static str {
        "kubernetes"
    }

    fn dir(&self) -> &Path {
        &self.rack.dir
    }

    fn host(&self) -> u32 {
        self.rack.inits[0]
    }

    fn up(&self, project: &Path) -> Result<String> {
        self.kubectl(&["apply", "-f", text(&project.join(FILE))?]).map(|()| String::new())
    }

    fn down(&self, project: &Path) -> Result<()> {
        self.kubectl(&["delete", "-f", text(&project.join(FILE))?])
    }
}
