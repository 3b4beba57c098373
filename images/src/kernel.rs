//! Debian's kernel package as a source: taken by name with apt, unpacked with dpkg-deb into a
//! cache.

use crate::{
    Error, Result,
    deb::{self, run},
};
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// Which of Debian's builds of the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flavour {
    /// 6.12 with virtio, NVMe and ext4 built in, and few drivers. Boots fastest in QEMU.
    Cloud,
    /// 6.12 with every server NIC and disk as a module. What racks boot.
    Generic,
    /// `linux-image-amd64` of Debian 12, a 6.1: the oldest that nodes run on.
    Oldest,
}

impl Flavour {
    /// The meta packages that depend on the newest image of the series: Debian 12's, then 13's.
    fn meta_packages(self) -> &'static [&'static str] {
        match self {
            Self::Cloud => &["linux-image-6.12-cloud-amd64", "linux-image-cloud-amd64"],
            Self::Generic => &["linux-image-6.12-amd64", "linux-image-amd64"],
            Self::Oldest => &["linux-image-amd64"],
        }
    }

    /// The image among the dependencies that `apt-cache depends` printed.
    fn image_in(self, depends: &str) -> Option<&str> {
        let mut names = depends.lines().filter_map(|line| line.trim().strip_prefix("Depends: "));
        names.find(|name| self.is_image(name))
    }

    fn is_image(self, package: &str) -> bool {
        let series = if self == Self::Oldest { "linux-image-6.1." } else { "linux-image-6.12." };
        package.starts_with(series)
            && package.ends_with("-amd64")
            && package.ends_with("-cloud-amd64") == (self == Self::Cloud)
    }
}

/// An unpacked kernel package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kernel {
    /// `uname -r` of it, e.g. `6.12.117+deb12-cloud-amd64`.
    pub release: String,
    pub vmlinuz: PathBuf,
    /// `…/lib/modules/<release>`.
    pub modules: PathBuf,
}

impl Kernel {
    /// The kernel of that flavour that apt offers; without one, the newest in the cache.
    ///
    /// # Errors
    /// [`Error::NoKernel`] when neither has it, [`Error::Tool`] when apt or dpkg-deb fail,
    /// [`Error::Io`].
    pub fn fetch(flavour: Flavour, cache: &Path) -> Result<Self> {
        match Self::current(flavour, cache) {
            Ok(kernel) => Ok(kernel),
            Err(error) => Self::cached(flavour, cache)?.ok_or(error),
        }
    }

    fn current(flavour: Flavour, cache: &Path) -> Result<Self> {
        for meta in flavour.meta_packages() {
            let depends = match run(Command::new("apt-cache").args(["depends", meta])) {
                Err(Error::Tool { status, .. }) if status.starts_with("exit") => continue,
                other => other?,
            };
            if let Some(package) = flavour.image_in(&depends) {
                return Self::open(&deb::unpacked(package, cache)?);
            }
        }
        Err(Error::NoKernel { package: flavour.meta_packages().join(" or "), cache: cache.into() })
    }

    /// The newest unpacked package of that flavour in `cache`.
    ///
    /// # Errors
    /// [`Error::Io`] when the cache is there but cannot be listed; [`Error::BadKernel`].
    pub fn cached(flavour: Flavour, cache: &Path) -> Result<Option<Self>> {
        let entries = match std::fs::read_dir(cache) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(Error::io("list", cache))?,
        };
        let newest = entries
            .filter_map(|entry| {
                let entry = entry.ok().filter(|e| e.path().is_dir())?;
                let name = entry.file_name().into_string().ok()?;
                flavour.is_image(&name).then(|| (version_key(&name), entry.path()))
            })
            .max();
        newest.map(|(_, path)| Self::open(&path)).transpose()
    }

    /// Finds kernel and modules in an unpacked package (`dpkg-deb -x`).
    ///
    /// # Errors
    /// [`Error::BadKernel`] when there is not exactly one of each.
    pub fn open(root: &Path) -> Result<Self> {
        let bad = |what| Error::BadKernel { path: root.into(), what };
        let only = |dir: PathBuf, prefix: &str| {
            let mut found = std::fs::read_dir(dir).ok()?.filter_map(|entry| {
                let path = entry.ok()?.path();
                path.file_name()?.to_str()?.starts_with(prefix).then_some(path)
            });
            let first = found.next()?;
            found.next().is_none().then_some(first)
        };
        let vmlinuz = only(root.join("boot"), "vmlinuz-")
            .ok_or_else(|| bad("the package must contain exactly one vmlinuz"))?;
        // bookworm has /lib, trixie /usr/lib.
        let modules = ["lib/modules", "usr/lib/modules"]
            .into_iter()
            .find_map(|dir| only(root.join(dir), ""))
            .ok_or_else(|| bad("the package must contain exactly one module directory"))?;
        let release = modules
            .file_name()
            .and_then(|name| name.to_str())
            .ok_or_else(|| bad("the kernel release name is not UTF-8"))?
            .to_owned();
        Ok(Self { release, vmlinuz, modules })
    }
}

/// Orders `6.12.9` before `6.12.10`: digits compare as numbers.
fn version_key(name: &str) -> Vec<u64> {
    name.split(|c: char| !c.is_ascii_digit()).filter_map(|n| n.parse().ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flavours_do_not_mix_and_versions_order_by_number() {
        assert!(Flavour::Cloud.is_image("linux-image-6.12.117+deb12-cloud-amd64"));
        assert!(!Flavour::Generic.is_image("linux-image-6.12.117+deb12-cloud-amd64"));
        assert!(Flavour::Generic.is_image("linux-image-6.12.117+deb12-amd64"));
        assert!(!Flavour::Generic.is_image("linux-image-6.12-amd64"));
        assert!(Flavour::Oldest.is_image("linux-image-6.1.0-59-amd64"));
        assert!(!Flavour::Oldest.is_image("linux-image-6.12.117+deb12-amd64"));
        assert!(!Flavour::Generic.is_image("linux-image-6.1.0-59-amd64"));
        assert!(
            version_key("linux-image-6.12.9+deb12") < version_key("linux-image-6.12.117+deb12")
        );
    }

    #[test]
    fn the_plain_meta_package_counts_only_where_it_leads_to_the_series() {
        let depends = |image| format!("linux-image-amd64\n  Depends: {image}\n");
        let trixie = "linux-image-6.12.122+deb13-amd64";
        assert_eq!(Flavour::Generic.image_in(&depends(trixie)), Some(trixie));
        assert_eq!(Flavour::Generic.image_in(&depends("linux-image-6.1.0-59-amd64")), None);
    }

    #[test]
    fn an_empty_cache_is_no_error() {
        let gone = Path::new("/nonexistent/quelea-kernels");
        assert_eq!(Kernel::cached(Flavour::Cloud, gone).unwrap(), None);
    }
}
