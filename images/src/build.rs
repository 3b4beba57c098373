//! Builds a boot directory: kernel and loaders from Debian's packages, the initramfs around
//! `quelead`, the UKI.

use crate::{
    BootDir, Error, Extra, Flavour, Initramfs, Kernel, Result, Set, Uki,
    bootdir::{self, FIRMWARE, FSCK, MANIFEST, Manifest, UKI, sha256},
    deb, firmware,
    image::{FACTS, put},
    medium, roots,
};
use netboot::ipxe;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::Command,
};

/// A file of the boot directory, its Debian package, and its path there.
type Source = (&'static str, &'static str, &'static str);

const NETWORK_LOADERS: [Source; 3] = [
    ("linuxx64.efi.stub", "systemd-boot-efi", "usr/lib/systemd/boot/efi/linuxx64.efi.stub"),
    ("undionly.kpxe", "ipxe", "usr/lib/ipxe/undionly.kpxe"),
    ("snponly.efi", "ipxe", "usr/lib/ipxe/snponly.efi"),
];
/// For disks, and for Secure Boot with the factory keys.
const DISK_FILES: [Source; 4] = [
    ("shimx64.efi", "shim-signed", "usr/lib/shim/shimx64.efi.signed"),
    ("grubx64.efi", "grub-efi-amd64-signed", "usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed"),
    (
        "grubnetx64.efi",
        "grub-efi-amd64-signed",
        "usr/lib/grub/x86_64-efi-signed/grubnetx64.efi.signed",
    ),
    (FSCK, "e2fsck-static", "sbin/e2fsck.static"),
];
/// With an operator's key it takes the place of shim and GRUB, which would boot any initramfs.
const OWN_LOADER: Source =
    ("systemd-bootx64.efi", "systemd-boot-efi", "usr/lib/systemd/boot/efi/systemd-bootx64.efi");
/// The usage text of a `quelead` that can be installed and fetches its keys over TLS has this.
const CAN_INSTALL: &str = "quelead install DIR";
const MEDIUM: &str = "usb.img";

/// What a boot directory has only on request.
#[derive(Debug, Clone, Default)]
pub struct BuildOptions {
    /// Microcode, and the firmware of the set's drivers.
    pub firmware: bool,
    /// A directory like `/lib/firmware` whose files come before Debian's.
    pub firmware_dir: Option<PathBuf>,
    /// A disk image for a USB stick.
    pub medium: bool,
    pub signing: Option<SigningKey>,
}

/// An operator's Secure Boot key and its certificate, as PEM files.
#[derive(Debug, Clone)]
pub struct SigningKey {
    pub key: PathBuf,
    pub certificate: PathBuf,
}

#[derive(Debug, Clone)]
pub struct Build {
    pub set: Set,
    /// A kernel package: a `.deb`, or a directory into which one was unpacked. `None`: Debian's, by
    /// apt.
    pub kernel: Option<PathBuf>,
    pub quelead: PathBuf,
    /// Where unpacked packages are kept.
    pub cache: PathBuf,
    /// Kernel arguments after the set's own.
    pub cmdline: String,
    /// Certificates of private CAs as PEM, trusted beside the public ones.
    pub authorities: String,
    /// Further files of the initramfs.
    pub extra: Vec<Extra>,
    /// The directory to write.
    pub out: PathBuf,
    pub options: BuildOptions,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BuildReport {
    /// `qemu` or `rack`.
    pub set: String,
    /// `uname -r` of the kernel.
    pub release: String,
    pub cmdline: String,
    /// Names the contents, as nodes report it.
    pub build: String,
    /// What the directory lacks because a package could not be downloaded.
    pub warnings: Vec<String>,
    /// The number of modules, including dependencies.
    pub modules: usize,
    /// Their bytes.
    pub modules_bytes: u64,
    /// Bytes of quelead.
    pub quelead_bytes: u64,
    /// The number of trusted CAs, private ones included.
    pub root_certificates: usize,
    /// Bytes of each file.
    pub files: BTreeMap<String, u64>,
    /// sha256 of each file, hex.
    pub sha256: BTreeMap<String, String>,
    /// The size budget of this set's initramfs.
    pub initramfs_bytes_max: u64,
}

impl Set {
    /// Kernel arguments for every machine of the set. Racks get no `console=`: probing a missing
    /// serial port takes minutes, and firmware announces the right one (SPCR).
    #[must_use]
    pub fn cmdline(self) -> &'static str {
        match self {
            Self::Qemu => "console=ttyS0 panic=30",
            Self::Rack => "panic=30",
        }
    }
}

impl Build {
    /// Builds and writes everything; `boot.toml` last.
    ///
    /// # Errors
    /// As [`Kernel::fetch`] and [`Initramfs::build`]; [`Error::Io`].
    pub fn run(&self) -> Result<BuildReport> {
        if self.options.signing.is_some() && self.set.strips_modules() {
            return Err(Error::UnsignedModules);
        }
        let kernel = self.kernel()?;
        let mut image = Initramfs::build(self.set, &kernel, &self.quelead, &self.extra)?
            .with_roots(&self.cache, &self.authorities)?;
        std::fs::create_dir_all(&self.out).map_err(Error::io("create", &self.out))?;
        let (mut dir, warnings) = self.gather(&kernel, &image)?;
        let manifest = &mut dir.manifest;
        let quelead = image.archive.get(crate::image::QUELEAD).unwrap_or_default();
        if String::from_utf8_lossy(quelead).contains(CAN_INSTALL) {
            let parts = dir.files.values().map(|bytes| sha256(bytes));
            let all =
                String::from_iter(parts) + &sha256(&image.archive.to_bytes()) + &manifest.cmdline;
            manifest.build = sha256(all.as_bytes()).chars().take(12).collect();
            let facts = String::from_utf8_lossy(image.archive.get(FACTS).unwrap_or_default());
            let facts = format!("{facts}build={}\n", manifest.build);
            image.archive.file(FACTS, 0o644, facts)?;
        }
        dir.files.insert("initramfs.cpio", image.to_bytes()?.into());
        let uki = self.sign(Uki::new(&dir.parts("", None))?.to_bytes())?;
        let script = ipxe::for_any_server(&dir.manifest.cmdline, dir.files.contains_key(FIRMWARE));
        let mut files = dir.files.clone();
        files.extend([(UKI, uki.into()), ("boot.ipxe", script.into())]);
        dir.manifest.sha256 =
            files.iter().map(|(name, it)| ((*name).to_owned(), sha256(it))).collect();
        for (name, bytes) in &files {
            put(&self.out.join(name), bytes)?;
        }
        put(&self.out.join(MANIFEST), dir.manifest.to_text().as_bytes())?;
        let mut sizes: BTreeMap<String, u64> =
            files.iter().map(|(name, it)| ((*name).to_owned(), it.len() as u64)).collect();
        if self.options.medium {
            let path = self.out.join(MEDIUM);
            medium::write(&BootDir::open(&self.out)?, &path)?;
            sizes.insert(MEDIUM.into(), path.metadata().map_err(Error::io("stat", &path))?.len());
        }
        let bundle = image.archive.get(roots::BUNDLE).unwrap_or_default();
        let Manifest { set, release, cmdline, build, sha256, .. } = dir.manifest;
        Ok(BuildReport {
            set,
            release,
            cmdline,
            build,
            warnings,
            modules: image.closure.modules.len(),
            modules_bytes: image.module_bytes,
            quelead_bytes: image.quelead_bytes,
            root_certificates: String::from_utf8_lossy(bundle).matches("-----BEGIN").count(),
            files: sizes,
            sha256,
            initramfs_bytes_max: self.set.initramfs_bytes_max(),
        })
    }

    /// All files but the initramfs and those made of it. What only some machines need is left out
    /// with a warning if apt fails, so that a build without a network still boots the others.
    fn gather(&self, kernel: &Kernel, image: &Initramfs) -> Result<(BootDir, Vec<String>)> {
        let manifest = Manifest {
            set: self.set.name().into(),
            release: kernel.release.clone(),
            cmdline: bootdir::join(self.set.cmdline(), &self.cmdline),
            signed: self.options.signing.is_some(),
            ..Manifest::default()
        };
        let mut files = BTreeMap::from([("vmlinuz", read(&kernel.vmlinuz)?)]);
        let mut warnings = Vec::new();
        for source in NETWORK_LOADERS {
            files.insert(source.0, self.packaged(source)?);
        }
        if manifest.signed {
            files.insert(OWN_LOADER.0, self.sign(self.packaged(OWN_LOADER)?)?);
        }
        for source in DISK_FILES.into_iter().filter(|(name, ..)| !manifest.signed || *name == FSCK)
        {
            match self.packaged(source) {
                Ok(bytes) => drop(files.insert(source.0, bytes)),
                Err(error) => warnings.push(format!("no {}, which disks need: {error}", source.0)),
            }
        }
        if self.options.firmware {
            match firmware::Sources::fetch(self.options.firmware_dir.as_deref(), &self.cache) {
                Ok(sources) => drop(files.insert(FIRMWARE, sources.archive(&image.closure)?)),
                Err(error) => warnings.push(format!("no firmware and no microcode: {error}")),
            }
        }
        let files = files.into_iter().map(|(name, bytes)| (name, bytes.into())).collect();
        Ok((BootDir { manifest, files }, warnings))
    }

    fn packaged(&self, (_, package, path): Source) -> Result<Vec<u8>> {
        let root = deb::unpacked(package, &self.cache)?;
        // Debian 13 has moved /sbin below /usr.
        read(&root.join(path)).or_else(|error| read(&root.join("usr").join(path)).or(Err(error)))
    }

    /// Signs an EFI program with `sbsign`, if there is a key.
    fn sign(&self, program: Vec<u8>) -> Result<Vec<u8>> {
        let Some(SigningKey { key, certificate }) = &self.options.signing else {
            return Ok(program);
        };
        let path = self.out.join("signing.tmp");
        put(&path, &program)?;
        let mut sbsign = Command::new("sbsign");
        sbsign.arg("--key").arg(key).arg("--cert").arg(certificate).arg("--output").arg(&path);
        let signed = deb::run(sbsign.arg(&path)).and_then(|_| read(&path));
        let _ = std::fs::remove_file(path);
        signed
    }

    fn kernel(&self) -> Result<Kernel> {
        match &self.kernel {
            None => Kernel::fetch(self.flavour(), &self.cache),
            Some(path) if path.is_dir() => Kernel::open(path),
            Some(path) => Kernel::open(&deb::unpack(path, &self.cache)?),
        }
    }

    fn flavour(&self) -> Flavour {
        self.set.flavour()
    }
}

fn read(path: &Path) -> Result<Vec<u8>> {
    std::fs::read(path).map_err(Error::io("read", path))
}
