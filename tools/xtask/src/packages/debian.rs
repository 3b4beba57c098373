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
const MIRROR: &str = "QUELEA_DEBIAN_MIRROR";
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
    let (dir, Mirrors { main, security }) = (super::dir().join(suite), mirrors()?);
    fs::create_dir_all(dir.join("lists/partial"))?;
    fs::create_dir_all(dir.join("empty"))?;
    let mut sources = format!("deb {main} {suite} main\n");
    if let Some(security) = security.filter(|_| suite == GUESTS) {
        sources += &format!("deb {security} {suite}-security main\n");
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
    run::output(apt_get(&config).args(["-qq", "update"])).with_context(|| {
        format!("cannot get the package lists of Debian {suite}; set {MIRROR} to a mirror's URL")
    })?;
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
    unpack_all(suite, &[package], &root).map(|()| root)
}

pub(crate) fn unpack_all(suite: &str, packages: &[&str], root: &Path) -> Result<()> {
    let config = lists(suite)?;
    fs::create_dir_all(root)?;
    packages.iter().try_for_each(|package| super::unpack(apt_get(&config), package, root))
}

/// The URIs of Debian's two archives, as apt takes them.
#[derive(Debug, PartialEq, Eq)]
struct Mirrors {
    main: String,
    security: Option<String>,
}

fn mirrors() -> Result<Mirrors> {
    super::update()?;
    let format = ["indextargets", "--format", "$(LABEL)|$(REPO_URI)"];
    let targets = run::output(Command::new("apt-get").args(format))?;
    let script = fs::read_to_string(DEBOOTSTRAP).unwrap_or_default();
    let default = script.lines().find_map(|line| line.strip_prefix("DEF_MIRROR="));
    choose(env::var(MIRROR).ok().as_deref(), &targets, default)
        .with_context(|| format!("no Debian mirror is known; set {MIRROR} to its URL"))
}

/// For each archive: the user's choice, or else the host's source, or else Debian's default. A
/// host's mirror need not have security updates beside it, and on a cloud image it is no URL.
fn choose(user: Option<&str>, host_targets: &str, default: Option<&str>) -> Option<Mirrors> {
    let trim = |uri: &str| uri.trim_matches('"').trim_end_matches('/').to_owned();
    let pick = |label: &str, suffix: &str| {
        let own = host_targets.lines().find_map(|it| it.strip_prefix(label)?.strip_prefix('|'));
        let beside = |main: &str| trim(main) + suffix;
        user.map(beside).or(own.map(trim)).or(default.map(beside))
    };
    Some(Mirrors { main: pick("Debian", "")?, security: pick("Debian-Security", "-security") })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn security_updates_come_from_the_hosts_own_source() {
        let cloud = "Debian Backports|mirror+file:/b.list/\nDebian|mirror+file:/d.list/\n\
                     Debian-Security|mirror+file:/s.list/\n";
        for (user, host, main, security) in [
            (None, cloud, "mirror+file:/d.list", "mirror+file:/s.list"),
            (None, "Debian|http://lan/d/\n", "http://lan/d", "http://default/d-security"),
            (None, "Ubuntu|http://lan/u/\n", "http://default/d", "http://default/d-security"),
            (Some("http://own/d/"), cloud, "http://own/d", "http://own/d-security"),
        ] {
            let expected = Mirrors { main: main.into(), security: Some(security.into()) };
            assert_eq!(choose(user, host, Some("\"http://default/d\"")), Some(expected));
        }
    }
}
