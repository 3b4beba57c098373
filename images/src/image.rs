//! The initramfs, and its kernel and iPXE script.

use crate::{
    Error, Result,
    additions::Additions,
    bootdir::sha256,
    build::BuildOptions,
    cpio::Archive,
    kernel::Kernel,
    modinfo,
    modules::{Closure, Tree, Want},
    roots,
    set::{ALWAYS, NETWORK_STORAGE, Set},
    vmlinux,
};
use netboot::ipxe;
use std::path::{Path, PathBuf};

/// Where the node binary lives in the image; `/init` and the personalities point at it.
pub const QUELEAD: &str = "usr/bin/quelead";
/// Names under which PID 1, the kernel and operators call the node binary.
pub const PERSONALITIES: [&str; 4] = ["init", "sbin/modprobe", "sbin/poweroff", "sbin/reboot"];

/// What PID 1 and the agent know of their image, as `key=value` lines.
pub(crate) const FACTS: &str = "etc/quelea/image";
/// The highest level that needs at most 8 MiB to decompress.
const ZSTD_LEVEL: i32 = 19;

/// A file that goes into an image besides quelead and the modules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Extra {
    /// Path inside, e.g. `usr/bin/quelea`.
    pub path: String,
    pub mode: u32,
    /// File on the build machine.
    pub source: PathBuf,
}

/// An initramfs in memory, with a summary of its contents.
#[derive(Debug, Clone)]
pub struct Initramfs {
    /// The set it was made for.
    pub set: Set,
    /// Kernel release its modules belong to.
    pub release: String,
    pub archive: Archive,
    /// Modules with their resolved dependencies.
    pub closure: Closure,
    /// Bytes of the module files, as they are in the tree.
    pub module_bytes: u64,
    /// Bytes of quelead.
    pub quelead_bytes: u64,
    pub(crate) additions: Additions,
}

/// Files written by [`Initramfs::write`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Product {
    pub vmlinuz: PathBuf,
    /// The uncompressed kernel for a PVH boot, when asked for.
    pub vmlinux: Option<PathBuf>,
    /// The cpio archive, compressed except for modules that already are.
    pub initramfs: PathBuf,
    /// A script for iPXE that boots both over HTTP, relative to where it was loaded from.
    pub ipxe: PathBuf,
    /// Size of `vmlinuz`.
    pub vmlinuz_bytes: u64,
    /// Size of `initramfs`.
    pub initramfs_bytes: u64,
    /// sha256 of `initramfs`, hex.
    pub initramfs_sha256: String,
}

impl Initramfs {
    /// Builds the tree: `quelead`, the set's modules with all they need, and the index PID 1 reads.
    ///
    /// # Errors
    /// [`Error::NoModule`], [`Error::Incomplete`], [`Error::BadModule`], [`Error::Archive`],
    /// [`Error::Io`].
    pub fn build(set: Set, kernel: &Kernel, quelead: &Path, extra: &[Extra]) -> Result<Self> {
        Self::with_modules_of(&BuildOptions::default(), set, kernel, quelead, extra)
    }

    /// As [`Self::build`], with the modules and files that the options ask for.
    pub fn with_modules_of(
        options: &BuildOptions,
        set: Set,
        kernel: &Kernel,
        quelead: &Path,
        extra: &[Extra],
    ) -> Result<Self> {
        let additions = Additions::read(options)?;
        let (mut tree, mut wants) = (Tree::open(&kernel.modules)?, set.wants(kernel.arch));
        additions.extend(&mut tree, &kernel.release)?;
        wants.extend(additions.modules().map(Want::Module));
        if !options.no_network_storage {
            wants.extend_from_slice(NETWORK_STORAGE);
        }
        options.parts.iter().for_each(|part| wants.extend_from_slice(part.modules()));
        let mut closure = tree.closure(&wants)?;
        let at_boot = tree.closure(&set.wants_at_boot(kernel.arch))?;
        let mut archive = skeleton(quelead)?;
        let dir = format!("lib/modules/{}", kernel.release);
        let mut module_bytes = 0;
        for (name, module) in &mut closure.modules {
            let source = tree.file(module);
            // The others would take 6 MB of memory on machines that never load them.
            let bytes = if additions.is_out_of_tree(name) {
                // The kernel's decoder refuses what xz(1) writes by default.
                modinfo::unpacked(&source)?
            } else if set.strips_modules() && at_boot.modules.contains_key(name) {
                module.path.truncate(module.path.trim_end_matches(".xz").len());
                modinfo::without_signature(modinfo::unpacked(&source)?)
            } else {
                std::fs::read(&source).map_err(Error::io("read", &source))?
            };
            module_bytes += bytes.len() as u64;
            archive.file(&format!("{dir}/{}", module.path), 0o644, bytes)?;
        }
        let builtin = kernel.modules.join("modules.builtin");
        let loaded = ALWAYS.into_iter().map(str::to_owned);
        let loaded = Vec::from_iter(loaded.chain(additions.modules().map(str::to_owned)));
        archive
            .file(&format!("{dir}/modules.dep"), 0o644, closure.modules_dep())?
            .file(&format!("{dir}/modules.alias"), 0o644, closure.modules_alias())?
            .file(&format!("{dir}/modules.softdep"), 0o644, closure.modules_softdep())?
            .file(&format!("{dir}/modules.absent"), 0o644, tree.modules_absent(&closure)?)?
            .file_from(&format!("{dir}/modules.builtin"), 0o644, &builtin)?
            .file("etc/modules-load.d/quelea.conf", 0o644, loaded.join("\n") + "\n")?
            .file(FACTS, 0o644, facts(set, kernel)?)?;
        for Extra { path, mode, source } in extra {
            archive.file_from(path, *mode, source)?;
        }
        additions.add_files(&mut archive)?;
        let quelead_bytes = archive.get(QUELEAD).map_or(0, |b| b.len() as u64);
        let release = kernel.release.clone();
        let made = Self { set, release, archive, closure, module_bytes, quelead_bytes, additions };
        made.verify()?;
        Ok(made)
    }

    /// Adds the trust store: the public CAs, and `own` as PEM.
    ///
    /// # Errors
    /// As [`roots::public`].
    pub fn with_roots(mut self, cache: &Path, own: &str) -> Result<Self> {
        let bundle = roots::public(cache)? + &roots::certificates(own);
        self.archive.file(roots::BUNDLE, 0o644, bundle)?;
        Ok(self)
    }

    /// Checks the finished tree: every module of the closure and everything it depends on is a file
    /// in it.
    ///
    /// # Errors
    /// [`Error::Incomplete`] with the first that is not.
    pub fn verify(&self) -> Result<()> {
        self.closure.verify()?;
        for (name, module) in &self.closure.modules {
            let path = format!("lib/modules/{}/{}", self.release, module.path);
            if self.archive.get(&path).is_none() {
                return Err(Error::Incomplete { module: name.clone(), needs: path });
            }
        }
        Ok(())
    }

    /// Serialises the initramfs as segments that the kernel unpacks in order (`init/initramfs.c`):
    /// a zstd segment, then an uncompressed one with the xz-compressed modules.
    ///
    /// # Errors
    /// As [`Archive::split`]; [`Error::Io`] when the compressor gets no memory.
    pub fn to_bytes(&self) -> Result<Vec<u8>> {
        let (rest, modules) = self.archive.split(|path| path.ends_with(".ko.xz"))?;
        // One thread, a version fixed by the lock file and no time inside: the same bytes every
        // time.
        let packed = zstd::bulk::compress(&rest.to_bytes(), ZSTD_LEVEL);
        let mut bytes = packed.map_err(Error::io("compress", "the initramfs"))?;
        // A plain segment must start at a multiple of four; the kernel skips zeros before it.
        bytes.resize(bytes.len().next_multiple_of(512), 0);
        modules.write(&mut bytes).expect("internal error: cannot buffer the initramfs");
        Ok(bytes)
    }

    /// Writes `vmlinuz`, `initramfs.cpio`, `boot.ipxe` (and `vmlinux`) into `dir`.
    ///
    /// # Errors
    /// [`Error::Io`]; [`Error::BzImage`] when `unpack` is asked of a kernel that is not zstd.
    pub fn write(&self, kernel: &Kernel, dir: &Path, unpack: bool) -> Result<Product> {
        std::fs::create_dir_all(dir).map_err(Error::io("create", dir))?;
        let bytes = self.to_bytes()?;
        let bz = std::fs::read(&kernel.vmlinuz).map_err(Error::io("read", &kernel.vmlinuz))?;
        let set_cmdline = self.set.cmdline(kernel.arch);
        let product = Product {
            vmlinuz: dir.join("vmlinuz"),
            vmlinux: unpack.then(|| dir.join(format!("vmlinux-{}", kernel.release))),
            initramfs: dir.join("initramfs.cpio"),
            ipxe: dir.join("boot.ipxe"),
            vmlinuz_bytes: bz.len() as u64,
            initramfs_bytes: bytes.len() as u64,
            initramfs_sha256: sha256(&bytes),
        };
        put(&product.initramfs, &bytes)?;
        put(&product.vmlinuz, &bz)?;
        put(&product.ipxe, ipxe::for_any_server(set_cmdline, false).as_bytes())?;
        // The name includes the release, so an existing file is up to date.
        if let Some(path) = product.vmlinux.as_ref().filter(|path| !path.exists()) {
            put(path, &vmlinux::extract(&bz)?)?;
        }
        Ok(product)
    }
}

/// The mount points, and `quelead` under all its names.
fn skeleton(quelead: &Path) -> Result<Archive> {
    let mut archive = Archive::new();
    for dir in ["dev", "proc", "sys", "run", "etc/quelea", "var/lib/quelea", "root"] {
        archive.dir(dir, 0o755)?;
    }
    archive.dir("root", 0o700)?.dir("tmp", 0o1777)?;
    // Without it a kernel that lost its built-in archive gives PID 1 no stdio.
    archive.char_dev("dev/console", 0o600, 5, 1)?;
    archive.file_from(QUELEAD, 0o755, quelead)?;
    for name in PERSONALITIES {
        archive.symlink(name, &format!("/{QUELEAD}"))?;
    }
    Ok(archive)
}

/// The image's description for PID 1. `floor_s`, the kernel's build time, is a lower bound for the
/// clock that is the same in every build of the image.
fn facts(set: Set, kernel: &Kernel) -> Result<String> {
    let path = &kernel.vmlinuz;
    let meta = std::fs::metadata(path).map_err(Error::io("stat", path))?;
    let floor_s = std::os::unix::fs::MetadataExt::mtime(&meta);
    Ok(format!("set={}\nkernel={}\nfloor_s={floor_s}\n", set.name(), kernel.release))
}

pub(crate) fn put(path: &Path, bytes: &[u8]) -> Result<()> {
    let beside = path.with_extension(format!("tmp{}", std::process::id()));
    std::fs::write(&beside, bytes).map_err(Error::io("write", &beside))?;
    std::fs::rename(&beside, path).map_err(Error::io("rename", path))
}
