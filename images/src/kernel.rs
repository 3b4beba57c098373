//! Debian's kernel package as a source: taken by name with apt, unpacked with dpkg-deb into a
//! cache.

use crate::{
    Error, Result,
    deb::{self, Apt},
};
use abi::Arch;
use std::{
    io::Read as _,
    path::{Path, PathBuf},
};

/// Debian's newer kernels come in several packages, and `linux-image-*` only depends on them.
const INCOMPLETE: &str = "the kernel, its modules or modules.builtin are missing; for a split \
    kernel, give a directory with the .deb files of linux-base-VERSION, linux-binary-VERSION and \
    linux-modules-VERSION";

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

    /// An operator's kernel: a `.deb`, a directory with the `.deb` files of one kernel, or a
    /// directory into which those were unpacked.
    ///
    /// # Errors
    /// As [`Self::open`] and [`deb::unpack`].
    pub fn of_packages(path: &Path, cache: &Path) -> Result<Self> {
        let mut debs = vec![path.to_owned()];
        if path.metadata().map_err(Error::io("read", path))?.is_dir() {
            let entries = std::fs::read_dir(path).map_err(Error::io("list", path))?;
            debs = entries.flatten().map(|entry| entry.path()).collect();
            debs.retain(|file| file.extension().is_some_and(|it| it == "deb"));
            debs.sort();
            if debs.is_empty()
                || ["boot", "usr/lib/modules"].iter().any(|it| path.join(it).is_dir())
            {
                return Self::open(path);
            }
        }
        // The operator knows the packages, and not their place in the cache.
        Self::open(&deb::unpack(&debs, cache)?).map_err(|error| match error {
            Error::BadKernel { what, .. } => Error::BadKernel { path: path.into(), what },
            other => other,
        })
    }

    /// Finds kernel and modules in unpacked packages (`dpkg-deb -x`).
    ///
    /// # Errors
    /// [`Error::BadKernel`] when there is not exactly one of each.
    pub fn open(root: &Path) -> Result<Self> {
        let bad = |what| Error::BadKernel { path: root.into(), what };
        let only = |dirs: &[&str], prefix: &str| {
            let entries = dirs.iter().filter_map(|dir| std::fs::read_dir(root.join(dir)).ok());
            let mut found = entries.take(1).flatten().filter_map(|entry| {
                let path = entry.ok()?.path();
                path.file_name()?.to_str()?.starts_with(prefix).then_some(path)
            });
            match (found.next(), found.next()) {
                (first, None) => Ok(first),
                _ => Err(bad("there are several kernels; keep the packages of only one")),
            }
        };
        // bookworm has /lib, trixie /usr/lib.
        let modules = only(&["lib/modules", "usr/lib/modules"], "")?;
        let modules = modules.ok_or_else(|| bad(INCOMPLETE))?;
        // Split packages have the kernel beside its modules.
        let vmlinuz = only(&["boot"], "vmlinuz-")?.unwrap_or_else(|| modules.join("vmlinuz"));
        let parts = [&vmlinuz, &modules.join("kernel"), &modules.join("modules.builtin")];
        if !parts.iter().all(|part| part.exists()) {
            return Err(bad(INCOMPLETE));
        }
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

    /// Builds a package with one file of a kernel's module directory.
    fn split_package(dir: &Path, name: &str, release: &str, file: &str, bytes: &[u8]) {
        let root = dir.with_file_name(format!("{name}-{release}"));
        let control = format!(
            "Package: {name}\nVersion: 1\nArchitecture: all\nMaintainer: x\nDescription: x\n"
        );
        let file = format!("usr/lib/modules/{release}/{file}");
        for (path, bytes) in [("DEBIAN/control", control.as_bytes()), (&file, bytes)] {
            std::fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            std::fs::write(root.join(path), bytes).unwrap();
        }
        let mut dpkg = std::process::Command::new("dpkg-deb");
        dpkg.args(["--nocheck", "-b"]).arg(root).arg(dir.join(format!("{name}-{release}.deb")));
        deb::run(&mut dpkg).unwrap();
    }

    #[test]
    fn a_split_kernel_needs_all_packages_of_one_release() {
        let top = scratch::temp_dir("split-kernel");
        let (debs, cache) = (top.join("debs"), top.join("cache"));
        std::fs::create_dir_all(&debs).unwrap();
        let error = |path: &Path| Kernel::of_packages(path, &cache).unwrap_err().to_string();
        let mut image = [0; 1024];
        image[0x202..0x206].copy_from_slice(b"HdrS");
        split_package(&debs, "linux-binary", "7.3", "vmlinuz", &image);
        split_package(&debs, "linux-modules", "7.3", "kernel/a.ko", b"");
        for path in [debs.join("linux-binary-7.3.deb"), debs.clone()] {
            let error = error(&path);
            assert!(error.contains("linux-base-VERSION") && error.contains("/debs"), "{error}");
        }

        split_package(&debs, "linux-base", "7.3", "modules.builtin", b"");
        let kernel = Kernel::of_packages(&debs, &cache).unwrap();
        assert_eq!((kernel.release.as_str(), kernel.arch), ("7.3", Arch::Amd64));
        assert_eq!(kernel.vmlinuz, kernel.modules.join("vmlinuz"));

        split_package(&debs, "linux-binary", "7.2", "vmlinuz", &image);
        assert!(error(&debs).contains("several kernels"), "{}", error(&debs));
        std::fs::remove_dir_all(top).unwrap();
    }

    #[test]
    fn an_empty_cache_is_no_error() {
        let gone = Path::new("/nonexistent/quelea-kernels");
        assert_eq!(Kernel::cached(Flavour::Cloud, &Apt::new(Arch::HOST, gone)).unwrap(), None);
    }
}
