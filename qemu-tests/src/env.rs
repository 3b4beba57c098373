//! What every test shares: kernel, image, helper binaries; built once a run.

use abi::Arch;
use anyhow::{Context as _, Result, ensure};
use images::{Extra, Flavour, Initramfs, Kernel, Set, deb::Apt};
use std::{
    path::{Path, PathBuf},
    process::Command,
};

/// The helper's place in a guest.
pub const GUEST: &str = "usr/lib/quelea-guest";

/// The example workload's place in a guest, in a directory of its own: the root of an image.
pub const HELLO: &str = "usr/lib/quelea-hello/hello";

#[derive(Debug, Clone, Default)]
pub struct Options {
    /// The directory with the programs for arm64 machines.
    pub arm64: Option<PathBuf>,
    /// A `quelead` without cargo features.
    pub minimal: Option<PathBuf>,
    /// The directory with `quelead`, `quelea`, `hello` and `quelea-guest`.
    pub built: Option<PathBuf>,
    /// Cargo profile of the programs.
    pub profile: Option<String>,
    /// Where kernels are kept.
    pub cache: Option<PathBuf>,
    /// Seed of losses in the fabric, and of the faults of `debian_chaos`.
    pub seed: u64,
    /// Keep every test's directory.
    pub keep: bool,
    /// The helper is PID 1 in place of quelead, and keeps its agent running.
    pub stand_in: bool,
    /// Machines run the oldest kernel that nodes run on, in place of that of Quelea's images.
    pub oldest: bool,
    /// The steps to run, in scenarios that have steps; all if empty.
    pub only: Vec<String>,
    /// How long `debian_chaos` injects faults.
    pub minutes: u64,
}

/// Shared by the tests of a run.
#[derive(Debug)]
pub struct Env {
    pub(crate) options: Options,
    /// The uncompressed kernel if available, which boots faster.
    pub vmlinux: PathBuf,
    /// The kernel as racks get it.
    pub vmlinuz: PathBuf,
    pub(crate) kernel: Kernel,
    pub release: String,
    /// An initramfs with the helper as `/init`: boots the machine, but runs no agent.
    pub bare: Vec<u8>,
    /// quelead as `/init`, with the helper in front; `None`: there is no quelead.
    pub node: Option<Vec<u8>>,
    /// Why there is no node image.
    pub node_missing: String,
    /// The node binary, where there is one.
    pub quelead: Option<PathBuf>,
    /// Where unpacked packages are kept.
    pub cache: PathBuf,
    /// The operator's binary on this machine.
    pub quelea: Option<PathBuf>,
    /// The example workload on this machine.
    pub hello: Option<PathBuf>,
    pub seed: u64,
    /// Keep every test's directory.
    pub keep: bool,
}

impl Env {
    /// Builds the images.
    ///
    /// # Errors
    /// When there is no kernel or no helper. Without a quelead, the tests that need it are skipped
    /// by name.
    pub fn prepare(options: &Options) -> Result<Self> {
        let built = options.built.as_ref().context("no --built DIR; run `cargo xtask qemu`")?;
        let cache = options.cache.clone().unwrap_or_else(|| built.with_file_name("kernels"));
        let flavour = if options.oldest { Flavour::Oldest } else { Set::Qemu.flavour() };
        let kernel = Kernel::fetch(flavour, &Apt::new(Arch::HOST, &cache))?;
        let program = |name: &str| {
            let path = built.join(name);
            ensure!(path.exists(), "{} is missing", path.display());
            Ok(path)
        };
        let (guest, hello) = (program("quelea-guest")?, program("hello").ok());
        let (quelead, quelea) = (program("quelead"), program("quelea"));

        let bare = Initramfs::build(Set::Qemu, &kernel, &guest, &[])?;
        // The oldest is packed by LZ4.
        let vmlinux = if options.oldest { kernel.vmlinuz.clone() } else { uncompressed(&kernel)? };
        let mut node_missing = String::new();
        let node = match &quelead {
            Ok(quelead) => {
                let mut extra =
                    vec![Extra { path: GUEST.into(), mode: 0o755, source: guest.clone() }];
                if let Ok(quelea) = &quelea {
                    extra.push(Extra {
                        path: "usr/bin/quelea".into(),
                        mode: 0o755,
                        source: quelea.clone(),
                    });
                }
                if let Some(hello) = hello.clone() {
                    extra.push(Extra { path: HELLO.into(), mode: 0o755, source: hello });
                }
                let mut image = Initramfs::with_modules_of(
                    &images::build::BuildOptions {
                        parts: vec![images::Part::Iscsi],
                        ..Default::default()
                    },
                    Set::Qemu,
                    &kernel,
                    quelead,
                    &extra,
                )?;
                if options.stand_in {
                    image.archive.symlink("init", &format!("/{GUEST}"))?;
                }
                Some(image.archive.to_bytes())
            }
            Err(why) => {
                node_missing = format!("no quelead: {why:#}");
                None
            }
        };
        Ok(Self {
            options: options.clone(),
            vmlinux,
            vmlinuz: kernel.vmlinuz.clone(),
            release: kernel.release.clone(),
            kernel,
            bare: with_helper(bare, &guest)?,
            node,
            node_missing,
            quelead: quelead.ok(),
            cache,
            quelea: quelea.ok(),
            hello,
            seed: options.seed,
            keep: options.keep,
        })
    }
}

impl Options {
    /// Whether the programs are those that users get. Only they have budgets for memory.
    #[must_use]
    pub fn is_release(&self) -> bool {
        self.profile.as_deref().is_none_or(|profile| profile == "release")
    }

    /// Whether the programs are those of the unit tests' build.
    #[must_use]
    pub fn is_unoptimised(&self) -> bool {
        self.profile.as_deref() == Some("dev")
    }
}

impl Env {
    /// The initramfs as machines get it, without test helpers. Compressing it takes long.
    pub(crate) fn product(&self) -> Result<Vec<u8>> {
        let quelead = self.quelead.as_ref().with_context(|| self.node_missing.clone())?;
        let image = Initramfs::build(Set::Qemu, &self.kernel, quelead, &[])?;
        Ok(image.with_roots(&self.cache, "")?.to_bytes()?)
    }

    /// Room for unoptimised programs, which a guest holds in memory twice while it boots.
    pub(crate) fn extra_memory_mib(&self) -> u32 {
        if self.options.is_unoptimised() { 512 } else { 0 }
    }

    /// The same on the oldest kernel that nodes run on.
    ///
    /// # Errors
    /// As [`Env::prepare`].
    pub fn oldest(&self) -> Result<Self> {
        Self::prepare(&Options { oldest: true, ..self.options.clone() })
    }
}

/// Extracts the kernel once, into its unpacked package.
fn uncompressed(kernel: &Kernel) -> Result<PathBuf> {
    let path = kernel.vmlinuz.with_file_name("vmlinux");
    if !path.exists() {
        let partial = path.with_extension(std::process::id().to_string());
        std::fs::write(&partial, images::vmlinux::extract(&std::fs::read(&kernel.vmlinuz)?)?)?;
        std::fs::rename(partial, &path)?;
    }
    Ok(path)
}

pub(crate) fn with_helper(mut image: Initramfs, guest: &Path) -> Result<Vec<u8>> {
    image.archive.file_from(GUEST, 0o755, guest)?;
    Ok(image.archive.to_bytes())
}

/// Cargo in the workspace's root.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
    // With the variables of `cargo run`, ring and all that depends on it would be built again.
    for (name, _) in std::env::vars_os() {
        let is_of = |prefix| name.to_string_lossy().starts_with(prefix);
        if is_of("CARGO_PKG_") || is_of("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    cargo
}
