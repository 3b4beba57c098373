//! Debian's kernel package as a source: taken by name with apt, unpacked with dpkg-deb into a
//! cache.

use crate::{Error, Result, deb::Apt};
use abi::Arch;
use std::{
    io::Read as _,
    path::{Path, PathBuf},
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
    fn meta_packages(self, arch: Arch) -> Vec<String> {
        let names: &[&str] = match self {
            Self::Cloud => &["6.12-cloud-", "cloud-"],
            Self::Generic => &["6.12-", ""],
            Self::Oldest => &[""],
        };
        names.iter().map(|name| format!("linux-image-{name}{arch}")).collect()
    }

    /// The image among the dependencies that `apt-cache depends` printed.
    fn image_in(self, arch: Arch, depends: &str) -> Option<&str> {
        let mut names = depends.lines().filter_map(|line| line.trim().strip_prefix("Depends: "));
        names.find(|name| self.is_image(arch, name))
    }

    fn is_image(self, arch: Arch, package: &str) -> bool {
        let series = if self == Self::Oldest { "linux-image-6.1." } else { "linux-image-6.12." };
        let build = package.strip_prefix(series).and_then(|it| it.strip_suffix(arch.name()));
        build.is_some_and(|it| it.ends_with("-cloud-") == (self == Self::Cloud))
    }
}

/// An unpacked kernel package.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Kernel {
    /// `uname -r` of it, e.g. `6.12.117+deb12-cloud-amd64`.
    pub release: String,
    pub arch: Arch,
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
    pub fn fetch(flavour: Flavour, apt: &Apt) -> Result<Self> {
        match Self::current(flavour, apt) {
            Ok(kernel) => Ok(kernel),
            Err(error) => Self::cached(flavour, apt)?
                .inspect(|it| apt.warn_of_cache(&format!("the kernel {}", it.release), &error))
                .ok_or(error),
        }
    }

    fn current(flavour: Flavour, apt: &Apt) -> Result<Self> {
        let metas = flavour.meta_packages(apt.arch);
        for meta in &metas {
            let depends = match apt.depends(meta) {
                Err(Error::Tool { status, .. }) if status.starts_with("exit") => continue,
                other => other?,
            };
            if let Some(package) = flavour.image_in(apt.arch, &depends) {
                return Self::open(&apt.unpacked(package)?);
            }
        }
        Err(Error::NoKernel { package: metas.join(" or "), cache: apt.cache.clone() })
    }

    /// The newest unpacked package of that flavour in the cache.
    ///
    /// # Errors
    /// [`Error::Io`] when the cache is there but cannot be listed; [`Error::BadKernel`].
    fn cached(flavour: Flavour, Apt { arch, cache, .. }: &Apt) -> Result<Option<Self>> {
        let entries = match std::fs::read_dir(cache) {
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            other => other.map_err(Error::io("list", cache))?,
        };
        let newest = entries
            .filter_map(|entry| {
                let entry = entry.ok().filter(|e| e.path().is_dir())?;
                let name = entry.file_name().into_string().ok()?;
                flavour.is_image(*arch, &name).then(|| (version_key(&name), entry.path()))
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
        let mut head = Vec::new();
        let read =
            std::fs::File::open(&vmlinuz).and_then(|it| it.take(1024).read_to_end(&mut head));
        read.map_err(Error::io("read", &vmlinuz))?;
        let arch = Arch::of_kernel(&head)
            .ok_or_else(|| bad("vmlinuz is neither a bzImage nor an uncompressed arm64 Image"))?;
        Ok(Self { release, arch, vmlinuz, modules })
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
        assert!(Flavour::Cloud.is_image(Arch::Amd64, "linux-image-6.12.117+deb12-cloud-amd64"));
        assert!(!Flavour::Generic.is_image(Arch::Amd64, "linux-image-6.12.117+deb12-cloud-amd64"));
        assert!(Flavour::Generic.is_image(Arch::Amd64, "linux-image-6.12.117+deb12-amd64"));
        assert!(!Flavour::Generic.is_image(Arch::Amd64, "linux-image-6.12-amd64"));
        assert!(!Flavour::Generic.is_image(Arch::Arm64, "linux-image-6.12.9+deb12-arm64-16k"));
        assert!(Flavour::Oldest.is_image(Arch::Amd64, "linux-image-6.1.0-59-amd64"));
        assert!(!Flavour::Oldest.is_image(Arch::Amd64, "linux-image-6.12.117+deb12-amd64"));
        assert!(!Flavour::Generic.is_image(Arch::Amd64, "linux-image-6.1.0-59-amd64"));
        assert!(
            version_key("linux-image-6.12.9+deb12") < version_key("linux-image-6.12.117+deb12")
        );
    }

    #[test]
    fn the_plain_meta_package_counts_only_where_it_leads_to_the_series() {
        let depends = |image| format!("linux-image-amd64\n  Depends: {image}\n");
        let trixie = "linux-image-6.12.122+deb13-amd64";
        assert_eq!(Flavour::Generic.image_in(Arch::Amd64, &depends(trixie)), Some(trixie));
        assert_eq!(
            Flavour::Generic.image_in(Arch::Amd64, &depends("linux-image-6.1.0-59-amd64")),
            None
        );
    }

    #[test]
    fn an_empty_cache_is_no_error() {
        let gone = Path::new("/nonexistent/quelea-kernels");
        assert_eq!(Kernel::cached(Flavour::Cloud, &Apt::new(Arch::HOST, gone)).unwrap(), None);
    }
}
