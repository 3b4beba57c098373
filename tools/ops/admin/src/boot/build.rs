//! Builds a boot directory: kernel, initramfs and loaders.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use images::{BuildReport, Set};

use ops_context::input;

/// What goes into a boot directory.
pub struct Options {
    /// The static node binary.
    pub quelead: PathBuf,
    /// The directory to write.
    pub out: PathBuf,
    /// The set of kernel modules.
    pub set: Set,
    /// A kernel package; `None` downloads one.
    pub kernel: Option<PathBuf>,
    /// Additional kernel arguments.
    pub cmdline: String,
    /// PEM files with private CAs.
    pub ca: Vec<PathBuf>,
    /// Where unpacked packages are kept; `None` for the user's cache directory.
    pub cache: Option<PathBuf>,
    /// Firmware, a USB image, a signature.
    pub more: images::BuildOptions,
}

/// Builds the directory and returns what it contains.
pub fn build(args: &Options) -> Result<BuildReport> {
    check_binary(&args.quelead)?;
    let cache = match &args.cache {
        Some(dir) => dir.clone(),
        None => cache_dir()?,
    };
    images::Build {
        set: args.set,
        kernel: args.kernel.clone(),
        quelead: args.quelead.clone(),
        cache,
        cmdline: args.cmdline.clone(),
        authorities: args.ca.iter().map(|path| authorities(path)).collect::<Result<_>>()?,
        extra: Vec::new(),
        out: args.out.clone(),
        options: args.more.clone(),
    }
    .run()
    .with_context(|| format!("cannot build {}", args.out.display()))
}

/// The initramfs has no dynamic loader, so a dynamic binary would fail only at boot.
fn check_binary(path: &std::path::Path) -> Result<()> {
    let bytes = input::BULK
        .read(path)
        .with_context(|| format!("cannot read the node binary {}", path.display()))?;
    if bytes.get(..4) != Some(b"\x7fELF") {
        bail!("{} is not an ELF program (--quelead takes the quelead binary)", path.display());
    }
    if setup::service::libc::is_dynamic(&bytes) {
        bail!("{} is dynamically linked; the boot image needs a static quelead", path.display());
    }
    // It is put together here, or this program would have it too.
    let usage = std::hint::black_box(["usage:", "quelead", "agent"]).join(" ");
    if !String::from_utf8_lossy(&bytes).contains(&usage) {
        bail!(
            "{} is not quelead, and a machine cannot boot with it; correct --quelead",
            path.display()
        );
    }
    Ok(())
}

/// The certificates of a `--ca` file. A node would skip a damaged one without a word.
fn authorities(path: &std::path::Path) -> Result<String> {
    let text = input::SETTINGS
        .read_pem(path)
        .with_context(|| format!("cannot read {}", path.display()))?;

    let pem = images::roots::certificates(&text);
    if !pki::roots::are_authorities(&text) || !pki::roots::are_authorities(&pem) {
        bail!(
            "--ca {}: no PEM certificate, or a damaged one; convert a DER file with `openssl x509 -inform der -in FILE`",
            path.display()
        );
    }
    Ok(pem)
}

pub(crate) fn cache_dir() -> Result<PathBuf> {
    let var = |name| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let dir = var("XDG_CACHE_HOME").or_else(|| Some(var("HOME")?.join(".cache")));
    Ok(dir
        .context("cannot find a cache directory for packages: $HOME is not set; give --cache DIR")?
        .join("quelea"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ca_file_without_a_usable_certificate_is_refused() {
        let path = std::env::temp_dir().join(format!("quelea-boot-ca-{}", std::process::id()));
        let damaged = b"-----BEGIN CERTIFICATE-----\nb3Vycw==\n-----END CERTIFICATE-----\n";
        for bytes in [&b""[..], b"\x30\x82\x01\xff", damaged] {
            std::fs::write(&path, bytes).unwrap();
            let error = authorities(&path).unwrap_err().to_string();
            assert!(error.contains("no PEM certificate, or a damaged one"), "{error}");
        }
        std::fs::remove_file(path).unwrap();
    }

    #[test]
    fn a_dynamic_or_foreign_binary_is_refused() {
        let dynamic = std::path::Path::new("/bin/true");
        let error = check_binary(dynamic).unwrap_err().to_string();
        assert!(error.contains("dynamically linked"), "{error}");
        // Tests are static, as nodes are.
        let error = check_binary(&std::env::current_exe().unwrap()).unwrap_err().to_string();
        assert!(error.contains("is not quelead"), "{error}");
        let error = check_binary(std::path::Path::new("/etc/passwd")).unwrap_err().to_string();
        assert!(error.contains("is not an ELF program"), "{error}");
    }
}
