//! Builds a boot directory: kernel and loaders from Debian's packages, the initramfs around
//! `quelead`, the UKI.

use crate::{
    BootDir, Error, Extra, Initramfs, Kernel, Part, Result, Set, Uki,
    bootdir::{self, ADDITIONS, FIRMWARE, FSCK, IPXE, MANIFEST, Manifest, UKI, sha256},
    deb::{self, Apt},
    firmware::Sources,
    image::{FACTS, put},
    iso, medium, roots,
};
use abi::{Arch, EfiNames};
use compact::BTreeMap;
use netboot::{additions::Loss, ipxe};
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
const ISO: &str = "boot.iso";

/// How a boot directory differs from the default.
#[derive(Debug, Clone, Default)]
pub struct BuildOptions {
    /// Microcode, and the firmware of the set's drivers.
    pub firmware: bool,
    /// A directory like `/lib/firmware` whose files come before Debian's.
    pub firmware_dir: Option<PathBuf>,
    /// A disk image for a USB stick.
    pub medium: bool,
    /// An ISO for a virtual CD drive.
    pub iso: bool,
    pub parts: Vec<Part>,
    /// Further modules of the kernel, which machines load at boot.
    pub modules: Vec<String>,
    /// Directories like `/` with further files, firmware, and modules built out of tree.
    pub added_dirs: Vec<PathBuf>,
    /// The image may replace one whose additions it lacks.
    pub drops_additions: bool,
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
    /// The packages of a kernel, as [`Kernel::of_packages`] takes them. `None`: Debian's, by apt.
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
    /// What the directory lacks, or has in an older version.
    pub warnings: Vec<String>,
    /// What was added to the image: `module NAME`, `file PATH` and `flag --NAME`.
    pub additions: Vec<String>,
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
        self.check_options()?;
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
        let additions = self.additions(&image);
        let dropped = self.check_previous(&additions)?;
        if !additions.is_empty() {
            image.archive.file(ADDITIONS, 0o644, additions.join("\n") + "\n")?;
        }
        std::fs::create_dir_all(&self.out).map_err(Error::io("create", &self.out))?;
        let (mut dir, warnings) = self.gather(&apt, &kernel, &image, additions)?;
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
        sizes.extend(self.write_media()?);
        let bundle = image.archive.get(roots::BUNDLE).unwrap_or_default();
        let Manifest { set, release, cmdline, build, additions, sha256, .. } = dir.manifest;
        Ok(BuildReport {
            set,
            arch: kernel.arch.name(),
            release,
            cmdline,
            build,
            warnings: [apt.warnings(), warnings, dropped].concat(),
            additions,
            modules: image.closure.modules.len(),
            modules_bytes: image.module_bytes,
            quelead_bytes: image.quelead_bytes,
            root_certificates: String::from_utf8_lossy(bundle).matches("-----BEGIN").count(),
            files: sizes,
            sha256,
            initramfs_bytes_max: self.set.initramfs_bytes_max(),
        })
    }

    /// Finds what would fail only after the slow steps, or on a machine.
    fn check_options(&self) -> Result<()> {
        if self.options.signing.is_some() && self.set.strips_modules() {
            return Err(Error::UnsignedModules);
        }
        if self.writes(ISO, self.options.iso) {
            iso::check(&self.cmdline)?;
        }
        // Each build would contain the one before it.
        let real = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path));
        let out = real(&self.out).map_err(Error::io("find", &self.out))?;
        let has_out = |dir: &&PathBuf| real(dir).is_ok_and(|dir| out.starts_with(dir));
        let what = "it contains the directory of --out; move one of them";
        let dir = self.options.added_dirs.iter().find(has_out);
        dir.map_or(Ok(()), |dir| Err(Error::BadAddition { path: dir.clone(), what }))
    }

    /// The entries of [`Manifest::additions`].
    fn additions(&self, image: &Initramfs) -> Vec<String> {
        let flags = [
            ("--kernel", self.kernel.is_some()),
            ("--firmware-dir", self.options.firmware_dir.is_some()),
        ];
        let flags = flags.into_iter().filter(|it| it.1).map(|(flag, _)| flag.to_owned());
        let parts = self.options.parts.iter().map(|part| format!("--with {}", part.name()));
        image.additions.entries().chain(flags.chain(parts).map(netboot::additions::flag)).collect()
    }

    /// Compares with the image that the directory has, and returns warnings.
    fn check_previous(&self, additions: &[String]) -> Result<Vec<String>> {
        let previous = std::fs::read(self.out.join(MANIFEST)).and_then(|it| Manifest::parse(&it));
        let Loss { contents, flags } = Loss::of(&previous.unwrap_or_default().additions, additions);
        match contents {
            _ if self.options.drops_additions => Ok(Vec::new()),
            Some(lost) => Err(Error::DropsAdditions { lost }),
            None => Ok(Vec::from_iter(
                flags.map(|flags| format!("been built without {flags}, unlike the one before it")),
            )),
        }
    }

    /// An image that the directory has is written again, or it would boot the former build.
    fn writes(&self, medium: &str, is_asked_for: bool) -> bool {
        is_asked_for || self.out.join(medium).exists()
    }

    /// Writes the images for USB and CD drives, and returns their sizes.
    fn write_media(&self) -> Result<Vec<(String, u64)>> {
        type Write = fn(&BootDir, &Path) -> Result<()>;
        let media: [(&str, bool, Write); 2] =
            [(MEDIUM, self.options.medium, medium::write), (ISO, self.options.iso, iso::write)];
        let write = |(name, _, write): (&str, bool, Write)| {
            let path = self.out.join(name);
            write(&BootDir::open(&self.out)?, &path)?;
            Ok((name.to_owned(), path.metadata().map_err(Error::io("stat", &path))?.len()))
        };
        media.into_iter().filter(|it| self.writes(it.0, it.1)).map(write).collect()
    }

    /// All files but the initramfs and those made of it. What only some machines need is left out
    /// with a warning if apt fails, so that a build without a network still boots the others.
    fn gather(
        &self,
        apt: &Apt,
        kernel: &Kernel,
        image: &Initramfs,
        additions: Vec<String>,
    ) -> Result<(BootDir, Vec<String>)> {
        let manifest = Manifest {
            set: self.set.name().into(),
            arch: kernel.arch,
            release: kernel.release.clone(),
            cmdline: bootdir::join(self.set.cmdline(kernel.arch), &self.cmdline),
            signed: self.options.signing.is_some(),
            parts: self.options.parts.iter().map(|part| part.name().to_owned()).collect(),
            additions,
            drops_additions: self.options.drops_additions,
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
        files.extend(self.firmware(apt, image, &mut warnings)?.map(|bytes| (FIRMWARE, bytes)));
        if manifest.signed {
            warnings.extend(image.additions.unsigned_modules().map(|name| {
                format!("the unsigned module {name}, which Secure Boot refuses; sign it")
            }));
        }
        let files = files.into_iter().map(|(name, bytes)| (name, bytes.into())).collect();
        Ok((BootDir { manifest, files }, warnings))
    }

    /// The firmware archive, if the image has one. A missing file is an error only with the
    /// default drivers and kernel: others list many files that Debian's packages lack.
    fn firmware(
        &self,
        apt: &Apt,
        image: &Initramfs,
        warnings: &mut Vec<String>,
    ) -> Result<Option<Vec<u8>>> {
        let own = self.options.firmware_dir.as_deref();
        let fetched = self.options.firmware.then(|| Sources::fetch(own, apt, &image.closure));
        let sources = fetched.transpose().unwrap_or_else(|error| {
            warnings.push(format!("no firmware and no microcode: {error}"));
            None
        });
        let is_added = |module| image.additions.modules().any(|it| it == module);
        let is_default = self.kernel.is_none() && image.additions.modules().next().is_none();
        for (module, files) in sources.as_ref().unwrap_or(&Sources(Vec::new())).missing(image) {
            let (count, file) = (files.len(), files.first().copied().unwrap_or_default());
            if sources.is_some() && is_default {
                return Err(Error::NoFirmware { module: module.into(), file: file.into() });
            }
            if sources.is_some() || is_added(module) {
                warnings.push(format!(
                    "the driver {module} without {count} of its firmware files, such as {file}; \
                     if a device needs one, put it into DIR/lib/firmware and give --add DIR"
                ));
            }
        }
        sources.map(|sources| sources.archive(image)).transpose()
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
            Some(path) => Kernel::of_packages(path, &self.cache),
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
