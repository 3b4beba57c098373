//! Builds a boot directory: kernel and loaders from Debian's packages, the initramfs around
//! `quelead`, the UKI.

use crate::{
    BootDir, Error, Extra, Initramfs, Kernel, Part, Result, Set, Uki,
    bootdir::{self, FIRMWARE, FSCK, IPXE, MANIFEST, Manifest, UKI, sha256},
    deb::{self, Apt},
    firmware,
    image::{FACTS, put},
    medium, roots,
};
use abi::{Arch, EfiNames};
use compact::BTreeMap;
use netboot::ipxe;
use serde::Serialize;
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// The Debian package that has a file of the boot directory, and its path there.
fn source(arch: Arch, name: &str) -> (String, String) {
    let EfiNames { shim, grub, grub_net, .. } = arch.efi();
    let grub_platform = if arch == Arch::Amd64 { "x86_64" } else { "arm64" };
    match name {
        FSCK => ("e2fsck-static".into(), "sbin/e2fsck.static".into()),
        _ if IPXE.contains(&name) => ("ipxe".into(), format!("usr/lib/ipxe/{name}")),
        _ if name == shim => ("shim-signed".into(), format!("usr/lib/shim/{name}.signed")),
        _ if name == grub || name == grub_net => (
            format!("grub-efi-{arch}-signed"),
            format!("usr/lib/grub/{grub_platform}-efi-signed/{name}.signed"),
        ),
        _ => ("systemd-boot-efi".into(), format!("usr/lib/systemd/boot/efi/{name}")),
    }
}

/// The usage text of a `quelead` that can be installed and fetches its keys over TLS has this.
const CAN_INSTALL: &str = "quelead install DIR";
const MEDIUM: &str = "usb.img";

/// How a boot directory differs from the default.
#[derive(Debug, Clone, Default)]
pub struct BuildOptions {
    /// Microcode, and the firmware of the set's drivers.
    pub firmware: bool,
    /// A directory like `/lib/firmware` whose files come before Debian's.
    pub firmware_dir: Option<PathBuf>,
    /// A disk image for a USB stick.
    pub medium: bool,
    pub parts: Vec<Part>,
    /// Leaves out the modules of network and replicated volumes.
    pub no_network_storage: bool,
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
    /// `amd64` or `arm64`: that of quelead.
    pub arch: &'static str,
    /// `uname -r` of the kernel.
    pub release: String,
    pub cmdline: String,
    /// Names the contents, as nodes report it.
    pub build: String,
    /// What the directory lacks, or has in an older version,
    /// because a package could not be downloaded.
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
    pub fn cmdline(self, arch: Arch) -> &'static str {
        match (self, arch) {
            (Self::Qemu, Arch::Amd64) => "console=ttyS0 panic=30",
            (Self::Qemu, Arch::Arm64) => "console=ttyAMA0 panic=30",
            (Self::Rack, _) => "panic=30",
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
        let arch = Arch::of_elf(&read(&self.quelead)?);
        let apt =
            Apt::new(arch.ok_or_else(|| Error::NoProgram(self.quelead.clone()))?, &self.cache);
        let kernel = self.kernel(&apt)?;
        if kernel.arch != apt.arch {
            return Err(Error::OtherArchitecture { kernel: kernel.arch, quelead: apt.arch });
        }
        let mut image = Initramfs::with_modules_of(
            &self.options,
            self.set,
            &kernel,
            &self.quelead,
            &self.extra,
        )?
        .with_roots(&self.cache, &self.authorities)?;
        if self.options.parts.contains(&Part::Encryption) {
            crate::part::add_encryption_programs(&mut image.archive, &apt)?;
        }
        std::fs::create_dir_all(&self.out).map_err(Error::io("create", &self.out))?;
        let (mut dir, warnings) = self.gather(&apt, &kernel, &image)?;
        let manifest = &mut dir.manifest;
        let quelead = image.archive.get(crate::image::QUELEAD).unwrap_or_default();
        if String::from_utf8_lossy(quelead).contains(CAN_INSTALL) {
            let parts = dir.files.values().map(|bytes| sha256(bytes));
            let all =
                String::from_iter(parts) + &sha256(&image.archive.to_bytes()) + &manifest.cmdline;
            manifest.build = sha256(all.as_bytes()).chars().take(12).collect();
            let facts = String::from_utf8_lossy(image.archive.get(FACTS).unwrap_or_default());
            let facts = format!("{facts}build={}\nsigned={}\n", manifest.build, manifest.signed);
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
            arch: kernel.arch.name(),
            release,
            cmdline,
            build,
            warnings: [apt.warnings(), warnings].concat(),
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
    fn gather(
        &self,
        apt: &Apt,
        kernel: &Kernel,
        image: &Initramfs,
    ) -> Result<(BootDir, Vec<String>)> {
        let manifest = Manifest {
            set: self.set.name().into(),
            arch: kernel.arch,
            release: kernel.release.clone(),
            cmdline: bootdir::join(self.set.cmdline(kernel.arch), &self.cmdline),
            signed: self.options.signing.is_some(),
            parts: self.options.parts.iter().map(|part| part.name().to_owned()).collect(),
            ..Manifest::default()
        };
        let mut files = BTreeMap::from([("vmlinuz", read(&kernel.vmlinuz)?)]);
        let mut warnings = Vec::new();
        let EfiNames { stub, shim, grub, grub_net, systemd_boot, .. } = kernel.arch.efi();
        for name in bootdir::required(kernel.arch).filter(|it| *it == stub || IPXE.contains(it)) {
            files.insert(name, packaged(apt, name)?);
        }
        // With an operator's key it takes the place of shim and GRUB, which boot any initramfs.
        if manifest.signed {
            files.insert(systemd_boot, self.sign(packaged(apt, systemd_boot)?)?);
        }
        for name in [shim, grub, grub_net].into_iter().filter(|_| !manifest.signed).chain([FSCK]) {
            match packaged(apt, name) {
                Ok(bytes) => drop(files.insert(name, bytes)),
                Err(error) => warnings.push(format!("no {name}, which disks need: {error}")),
            }
        }
        if self.options.firmware {
            match firmware::Sources::fetch(self.options.firmware_dir.as_deref(), apt) {
                Ok(sources) => drop(files.insert(FIRMWARE, sources.archive(&image.closure)?)),
                Err(error) => warnings.push(format!("no firmware and no microcode: {error}")),
            }
        }
        let files = files.into_iter().map(|(name, bytes)| (name, bytes.into())).collect();
        Ok((BootDir { manifest, files }, warnings))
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

    fn kernel(&self, apt: &Apt) -> Result<Kernel> {
        match &self.kernel {
            None => Kernel::fetch(self.set.flavour(), apt),
            Some(path) if path.is_dir() => Kernel::open(path),
            Some(path) => Kernel::open(&deb::unpack(path, &self.cache)?),
        }
    }
}

fn packaged(apt: &Apt, name: &str) -> Result<Vec<u8>> {
    let (package, path) = source(apt.arch, name);
    let root = apt.unpacked(&package)?;
    // Debian 13 has moved /sbin below /usr.
    read(&root.join(&path)).or_else(|error| read(&root.join("usr").join(path)).or(Err(error)))
}

fn read(path: &Path) -> Result<Vec<u8>> {
    let read = |file| abi::file::read_whole(file, netboot::bootdir::FILE_BYTES_MAX as usize);
    std::fs::File::open(path).and_then(read).map_err(Error::io("read", path))
}
