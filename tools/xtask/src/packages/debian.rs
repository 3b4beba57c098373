//! Package lists of a Debian release that the host does not run. They are kept below `target`, and
//! change none of the host's settings.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use anyhow::{Context as _, Result};

use super::Requirement;
use crate::run;

const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";
/// Its script names Debian's default mirror.
const DEBOOTSTRAP: &str = "/usr/sbin/debootstrap";
/// Guests take their kernels, boot loaders and firmware from Debian 12.
const GUESTS: &str = "bookworm";

fn host_is_like_guests() -> bool {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    release.lines().any(|line| line.strip_prefix("VERSION_CODENAME=") == Some(GUESTS))
}

pub(crate) fn needs() -> &'static [Requirement<'static>] {
    if host_is_like_guests() {
        return &[];
    }
    &[(KEYRING, "debian-archive-keyring"), (DEBOOTSTRAP, "debootstrap")]
}

/// Makes sure that apt can offer the guests' packages.
pub(crate) fn prepare_for_guests() -> Result<()> {
    if !host_is_like_guests() {
        return lists(GUESTS).map(drop);
    }
    // Without a network, the kernels of an earlier run still serve.
    if let Err(error) = super::update() {
        println!("the package lists may be outdated: {error:#}");
    }
    Ok(())
}

/// The value of `APT_CONFIG` for a program that builds boot images, if it needs one.
pub(super) fn config_for_guests() -> Option<PathBuf> {
    Some(super::dir().join(GUESTS).join("apt.conf")).filter(|file| file.exists())
}

/// Downloads the lists of a release, and returns the configuration that selects them.
fn lists(suite: &str) -> Result<PathBuf> {
    super::install(needs())?;
    let (dir, mirror) = (super::dir().join(suite), mirror()?);
    fs::create_dir_all(dir.join("lists/partial"))?;
    fs::create_dir_all(dir.join("empty"))?;
    let mut sources = format!("deb {mirror} {suite} main\n");
    if suite == GUESTS {
        sources += &format!("deb {mirror}-security {suite}-security main\n");
    }
    fs::write(dir.join("sources.list"), sources)?;
    let places = [
        ("Etc::SourceList", "sources.list"),
        ("Etc::SourceParts", "empty"),
        ("Etc::TrustedParts", "keys"),
        ("State::Lists", "lists"),
        ("State::status", "/dev/null"),
        ("Cache", ""),
    ];
    fs::create_dir_all(dir.join("keys"))?;
    fs::copy(KEYRING, dir.join("keys/debian.gpg"))?;
    let settings =
        places.map(|(key, name)| format!("Dir::{key} \"{}\";\n", dir.join(name).display()));
    let config = dir.join("apt.conf");
    // The user `_apt` cannot read the keys of a clone in a private directory.
    fs::write(&config, settings.concat() + "APT::Sandbox::User \"root\";\n")?;
    run::output(apt_get(&config).args(["-qq", "update"]))?;
    Ok(config)
}

fn apt_get(config: &Path) -> Command {
    let mut command = Command::new("apt-get");
    command.env("APT_CONFIG", config);
    command
}

/// Unpacks a package of a release, and returns the root of its files.
pub(super) fn unpack(suite: &str, package: &str) -> Result<PathBuf> {
    let root = super::dir().join(suite).join(package);
    super::unpack(apt_get(&lists(suite)?), package, &root).map(|()| root)
}

/// The user's choice, or else the host's mirror, or else Debian's default.
fn mirror() -> Result<String> {
    super::update()?;
    let format = ["indextargets", "--format", "$(LABEL)|$(REPO_URI)"];
    let targets = run::output(Command::new("apt-get").args(format))?;
    let own = targets.lines().find_map(|line| line.strip_prefix("Debian|"));
    let script = fs::read_to_string(DEBOOTSTRAP).unwrap_or_default();
    let default = script.lines().find_map(|line| line.strip_prefix("DEF_MIRROR="));
    let chosen = env::var("QUELEA_DEBIAN_MIRROR").ok();
    let mirror = chosen.as_deref().or(own).or(default);
    let mirror =
        mirror.context("no Debian mirror is known; set QUELEA_DEBIAN_MIRROR to its URL")?;
    Ok(mirror.trim_matches('"').trim_end_matches('/').to_owned())
}
