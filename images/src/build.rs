//! Builds a boot directory: kernel and loaders from Debian's packages, the initramfs around
//! `quelead`, the UKI.

use crate::{
    Error, Extra, Flavour, Initramfs, Kernel, Result, Set,
    bootdir::{self, MANIFEST, Manifest, hex},
    deb,
    image::put,
    ipxe, roots,
    uki::{Parts, Uki},
};
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

/// The boot loaders: Debian package and file.
const LOADERS: [(&str, &str); 3] = [
    ("systemd-boot-efi", "usr/lib/systemd/boot/efi/linuxx64.efi.stub"),
    ("ipxe", "usr/lib/ipxe/undionly.kpxe"),
    ("ipxe", "usr/lib/ipxe/snponly.efi"),
];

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
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BuildReport {
    /// `qemu` or `rack`.
    pub set: String,
    /// `uname -r` of the kernel.
    pub release: String,
    pub cmdline: String,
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
    /// As [`Kernel::fetch`] and [`Initramfs::build`]; [`Error::Pe`]; [`Error::Io`].
    pub fn run(&self) -> Result<BuildReport> {
        let kernel = self.kernel()?;
        let image = Initramfs::build(self.set, &kernel, &self.quelead, &self.extra)?
            .with_roots(&self.cache, &self.authorities)?;
        let read = |path: &Path| std::fs::read(path).map_err(Error::io("read", path));
        let vmlinuz = read(&kernel.vmlinuz)?;
        let initramfs = image.to_bytes()?;
        let mut loaders = Vec::new();
        for (package, path) in LOADERS {
            loaders.push(read(&deb::unpacked(package, &self.cache)?.join(path))?);
        }
        let [stub, undionly, snponly] = <[Vec<u8>; 3]>::try_from(loaders).unwrap_or_default();
        let cmdline = bootdir::join(self.set.cmdline(), &self.cmdline);
        let uki = Uki::new(&Parts {
            stub: stub.clone().into(),
            release: kernel.release.clone(),
            cmdline: cmdline.clone(),
            linux: vmlinuz.clone().into(),
            initrds: vec![initramfs.clone().into()],
        })?;
        let files: [(&str, Vec<u8>); 7] = [
            ("vmlinuz", vmlinuz),
            ("initramfs.cpio", initramfs),
            ("uki.efi", uki.to_bytes()),
            ("boot.ipxe", ipxe::for_any_server(&cmdline).into_bytes()),
            ("linuxx64.efi.stub", stub),
            ("undionly.kpxe", undionly),
            ("snponly.efi", snponly),
        ];
        let sums =
            files.iter().map(|(name, bytes)| ((*name).to_owned(), hex(&Sha256::digest(bytes))));
        let manifest = Manifest {
            set: self.set.name().into(),
            release: kernel.release.clone(),
            cmdline,
            sha256: sums.collect(),
        };
        std::fs::create_dir_all(&self.out).map_err(Error::io("create", &self.out))?;
        for (name, bytes) in &files {
            put(&self.out.join(name), bytes)?;
        }
        // Strings and a table of strings: serialising them cannot fail.
        put(&self.out.join(MANIFEST), toml::to_string(&manifest).unwrap_or_default().as_bytes())?;
        let bundle = image.archive.get(roots::BUNDLE).unwrap_or_default();
        Ok(BuildReport {
            set: manifest.set,
            release: manifest.release,
            cmdline: manifest.cmdline,
            modules: image.closure.modules.len(),
            modules_bytes: image.module_bytes,
            quelead_bytes: image.quelead_bytes,
            root_certificates: String::from_utf8_lossy(bundle).matches("-----BEGIN").count(),
            files: files.iter().map(|(name, b)| ((*name).to_owned(), b.len() as u64)).collect(),
            sha256: manifest.sha256,
            initramfs_bytes_max: self.set.initramfs_bytes_max(),
        })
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
