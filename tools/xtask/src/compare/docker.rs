//! Debian 13's Docker Engine with Compose, in namespaces of its own and with its own socket.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, net};

use anyhow::{Context as _, Result};
use serde_json::json;
use testkit::Flock;

use super::project::FILE;
use super::systems::System;
use super::{messages, probes};
use crate::bench::peers::rack::{Rack, address, text};
use crate::bench::peers::{beside, until};
use crate::{packages, run};

const PACKAGES: [&str; 6] =
    ["docker.io", "docker-cli", "docker-compose", "docker-buildx", "containerd", "tini"];
const REGISTRY: &str = "127.0.0.1:5000";

pub(super) struct Docker {
    rack: Rack,
    usr: PathBuf,
    is_swarm: bool,
}

/// Installing the packages would start a service on this machine.
fn unpack() -> Result<PathBuf> {
    run::install(&[("ip", "iproute2"), ("iptables", "iptables")])?;
    let root = run::root().join("target/peers/docker");
    if !root.join("usr/sbin/runc").exists() {
        packages::debian::unpack_all("trixie", &PACKAGES, &root)?;
        // Debian 13's needs a newer libc than Debian 12 has.
        packages::debian::unpack_all("bookworm", &["runc"], &root)?;
    }
    Ok(root.join("usr"))
}

impl Docker {
    pub(super) fn start(is_swarm: bool) -> Result<Self> {
        let mut docker = Self { usr: unpack()?, rack: Rack::new(2)?, is_swarm };
        let plugins = docker.usr.join("libexec/docker/cli-plugins");
        docker.rack.write("config.json", json!({ "cliPluginsExtraDirs": [plugins] }))?;
        let path = format!("{0}/bin:{0}/sbin:/usr/sbin:/usr/bin:/sbin:/bin", text(&docker.usr)?);
        let (socket, cgroup) = (docker.socket(), format!("/{}-docker", docker.rack.name));
        let env = [("PATH", &*path), ("DOCKER_HOST", &socket), ("CGROUP", &cgroup)];
        docker.rack.power_on(include_str!("dockerd.sh"), &env)?;
        docker.rack.power_on("exec sleep infinity", &[])?;
        until("dockerd answers", || messages(&mut docker.command(&["version"])).map(|_| true))?;
        if is_swarm {
            messages(&mut docker.command(&["swarm", "init", "--advertise-addr", &address(0)]))?;
        }
        Ok(docker)
    }

    /// A process on a machine that runs nothing.
    pub(super) fn spare_machine(&self) -> u32 {
        self.rack.inits[1]
    }

    fn socket(&self) -> String {
        format!("unix://{}/docker.sock", self.rack.dir.display())
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut docker = beside(self.host(), self.usr.join("bin/docker"));
        docker.args(args).env_clear().env("HOME", &self.rack.dir);
        docker.env("DOCKER_HOST", self.socket()).env("DOCKER_CONFIG", &self.rack.dir);
        docker
    }

    /// Builds the images, and pushes them to `quelea image registry serve`: one with buildx, the
    /// others with `docker push`.
    pub(super) fn build_and_push(&self, context: &Path, flock: &Flock) -> Result<()> {
        fs::write(context.join("Dockerfile"), include_str!("Dockerfile"))?;
        let mut serve = beside(self.host(), flock.program());
        serve.args(["image", "registry", "serve", "--port", "5000"]).stdout(Stdio::null());
        let mut server = flock.of(&mut serve).spawn()?;
        let docker = |args: &[&str]| messages(self.command(args).current_dir(context));
        let pushed = ["probe", "checked", "configured"].into_iter().try_for_each(|image| {
            let connect = || Ok(net::TcpStream::connect(REGISTRY).is_ok());
            until("the registry listens", || probes::beside(self.host(), connect))?;
            let (tag, is_buildx) = (format!("{REGISTRY}/{image}"), image == "configured");
            let output = if is_buildx { "--push" } else { "--load" };
            docker(&["buildx", "build", output, "--target", image, "--tag", &tag, "."])?;
            if !is_buildx {
                docker(&["push", &tag])?;
            }
            docker(&["tag", &tag, image]).map(drop)
        });
        server.kill()?;
        server.wait()?;
        pushed
    }

    /// Runs a command of Compose in a project, or one of Swarm with the project's name.
    fn run(&self, project: &Path, compose: &[&str], stack: &[&str]) -> Result<String> {
        let name = project.file_name().context("the project has no name")?;
        match self.is_swarm {
            true => messages(self.command(&["stack"]).args(stack).arg(name).current_dir(project)),
            false => messages(self.command(&["compose"]).args(compose).current_dir(project)),
        }
    }
}

impl System for Docker {
    fn name(&self) -> &'static str {
        "docker"
    }

    fn dir(&self) -> &Path {
        &self.rack.dir
    }

    fn host(&self) -> u32 {
        self.rack.inits[0]
    }

    fn up(&self, project: &Path) -> Result<String> {
        let stack = ["deploy", "--resolve-image", "never", "--compose-file", FILE];
        self.run(project, &["up", "--detach", "--pull", "never"], &stack)
    }

    fn down(&self, project: &Path) -> Result<()> {
        // Swarm refuses to remove a network until its tasks have ended, and does not wait for them.
        until("Docker removes the project", || self.run(project, &["down"], &["rm"]).map(|_| true))
    }
}
