//! Deploys a project from a branch of a Git repository.
//!
//! A [`follower::Follower`] makes passes: [`git`] checks the newest commit out, [`release`] reads
//! it through a [`Checkout`], and the operations of `quelea plan` and `quelea run` do the rest.
//! What has to outlive the process is in [`status`]. [`install`] runs a follower as an app, whose
//! [`health`] raises the alerts.

mod drift;
pub mod follower;
mod git;
pub mod health;
pub mod install;
mod manifest;
pub mod nodes;
mod release;

use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};

pub use ops_deploy::deploy::sync_status::{self as status, Origin};
use ops_objects::image::resolve::Pull;

/// Files of this machine. Each pass reads them again, so that they can be rotated.
#[derive(Clone, Debug, Default)]
pub struct LocalFiles {
    pub token: Option<PathBuf>,
    pub ca: Option<PathBuf>,
    pub ssh_key: Option<PathBuf>,
    pub known_hosts: Option<PathBuf>,
    /// `KEY=VALUE` lines that stand in for the shell's environment.
    pub variables: Option<PathBuf>,
}

/// What to follow, and how.
#[derive(Clone, Debug, Default)]
pub struct Settings {
    pub origin: Origin,
    /// The only namespace to deploy to; by default that of the first commit that can be read.
    pub project: Option<String>,
    pub profiles: Vec<String>,
    /// Relative to the repository's root.
    pub env_files: Vec<String>,
    /// The user that the token belongs to.
    pub username: String,
    pub files: LocalFiles,
    pub pull: Pull,
    pub remove_orphans: bool,
    /// Deploy the commit again when the project has drifted from it.
    pub self_heal: bool,
    pub interval: Duration,
    pub git_timeout: Duration,
    pub rollout_timeout: Duration,
}

impl Settings {
    /// Refuses what no commit can make work.
    fn check(&self) -> Result<()> {
        let url = &self.origin.url;
        git::check_url(url)?;
        ensure!(
            url.contains(':') || Path::new(url).exists(),
            "{url} is neither a repository's URL nor a directory; a subcommand goes before any \
             option, see `quelea sync --help`"
        );
        self.project.as_deref().map(ops_deploy::namespace::check).transpose()?;
        for path in self.origin.paths.iter().chain(&self.env_files) {
            let descends = |part| matches!(part, Component::Normal(_) | Component::CurDir);
            ensure!(
                Path::new(path).components().all(descends),
                "{path} is not a path in the repository; write it relative to the repository's \
                 root, without `..`"
            );
        }
        ensure!(
            self.files.token.is_none() || git::http_server(&self.origin.url).is_some(),
            "--token-file needs an https:// or http:// URL; for SSH, pass --ssh-key"
        );
        for (option, time) in [
            ("interval", self.interval),
            ("git-timeout", self.git_timeout),
            ("timeout", self.rollout_timeout),
        ] {
            ensure!((1..=86_400).contains(&time.as_secs()), "--{option} must be from 1s to 24h");
        }
        Ok(())
    }
}
