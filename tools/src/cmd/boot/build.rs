//! `quelea boot build`: kernel, initramfs and loaders in one directory.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};
use images::{BuildReport, Set};

use super::{Build, SetName};
use crate::cli::Format;
use crate::output::{self, Column, column, wide};

/// One file of a boot directory.
#[derive(serde::Serialize)]
struct Row {
    name: String,
    bytes: u64,
    sha256: String,
}

const COLUMNS: &[Column<Row>] = &[
    column("FILE", |r| r.name.clone()),
    column("SIZE", |r| output::bytes(r.bytes)),
    column("BYTES", |r| r.bytes.to_string()),
    wide("SHA256", |r| r.sha256.clone()),
];

pub(super) fn build(args: &Build, format: Format) -> Result<()> {
    check_binary(&args.quelead)?;
    let cache = match &args.cache {
        Some(dir) => dir.clone(),
        None => cache_dir()?,
    };
    let built = images::Build {
        set: match args.set {
            SetName::Qemu => Set::Qemu,
            SetName::Rack => Set::Rack,
        },
        kernel: args.kernel.clone(),
        quelead: args.quelead.clone(),
        cache,
        cmdline: args.cmdline.clone(),
        authorities: args.ca.iter().map(|path| authorities(path)).collect::<Result<_>>()?,
        extra: Vec::new(),
        out: args.out.clone(),
    }
    .run()
    .with_context(|| format!("cannot build {}", args.out.display()))?;
    print(&built, args, format)
}

fn print(built: &BuildReport, args: &Build, format: Format) -> Result<()> {
    if format == Format::Json {
        return output::json(built);
    }
    let rows: Vec<Row> = built
        .files
        .iter()
        .map(|(name, bytes)| Row {
            name: name.clone(),
            bytes: *bytes,
            sha256: built.sha256.get(name).cloned().unwrap_or_default(),
        })
        .collect();
    output::list(format, &rows, COLUMNS, |r| r.name.clone())?;
    if format != Format::Name {
        println!(
            "{} set, Linux {}: {} modules ({}), all they depend on inside; quelead {}",
            built.set,
            built.release,
            built.modules,
            output::bytes(built.modules_bytes),
            output::bytes(built.quelead_bytes)
        );
        println!("nodes trust {} root certificates", built.root_certificates);
        println!("kernel arguments: {}", built.cmdline);
        println!("written to {}; next: quelea boot serve {0}", args.out.display());
    }
    Ok(())
}

/// The initramfs has no dynamic loader, so a dynamic binary would fail only at boot.
fn check_binary(path: &std::path::Path) -> Result<()> {
    let bytes = std::fs::read(path)
        .with_context(|| format!("cannot read the node binary {}", path.display()))?;
    if bytes.get(..4) != Some(b"\x7fELF") {
        bail!("{} is not an ELF program (--quelead takes the quelead binary)", path.display());
    }
    if setup::service::libc::is_dynamic(&bytes) {
        bail!("{} is dynamically linked; a machine boots only a static one", path.display());
    }
    Ok(())
}

/// The certificates of a `--ca` file. A node would skip a damaged one without a word.
fn authorities(path: &std::path::Path) -> Result<String> {
    let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
    let text = String::from_utf8_lossy(&bytes);
    let pem = images::roots::certificates(&text);
    if !fetch::registry::are_authorities(&text) || !fetch::registry::are_authorities(&pem) {
        bail!(
            "--ca {}: no PEM certificate, or a damaged one; convert a DER file with `openssl x509 -inform der -in FILE`",
            path.display()
        );
    }
    Ok(pem)
}

fn cache_dir() -> Result<PathBuf> {
    let var = |name| std::env::var_os(name).filter(|v| !v.is_empty()).map(PathBuf::from);
    let dir = var("XDG_CACHE_HOME").or_else(|| Some(var("HOME")?.join(".cache")));
    Ok(dir.context("no $HOME to keep packages in; give --cache DIR")?.join("quelea"))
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
        check_binary(&std::env::current_exe().unwrap()).unwrap();
        let error = check_binary(std::path::Path::new("/etc/passwd")).unwrap_err().to_string();
        assert!(error.contains("is not an ELF program"), "{error}");
    }
}
