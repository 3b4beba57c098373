//! Builds a kernel module of one C file against Debian's headers.

use std::path::{Path, PathBuf, absolute};
use std::process::Command;

use anyhow::{Result, ensure};
use images::deb;

use crate::Env;

const SCRIPT: &str = r#"
if [ ! -d headers ]; then
    mkdir headers
    for package in "$@"; do cp -a "$package/usr" headers; done
    # Debian's Makefile names the place where the package would be installed.
    sed -i "s| /usr/src/| $PWD/headers/usr/src/|" headers/usr/src/*[46]/Makefile
fi
make -s -C headers/usr/src/*[46] M="$PWD/module" CONFIG_DEBUG_INFO_BTF_MODULES= modules"#;

/// Builds `source` below `dir` for the kernel `release`, and returns the module's file.
pub(crate) fn build(
    env: &Env,
    dir: &Path,
    release: &str,
    name: &str,
    source: &str,
) -> Result<PathBuf> {
    let version = release.trim_end_matches("-amd64").trim_end_matches("-cloud");
    let mut sh = Command::new("sh");
    sh.args(["-ec", SCRIPT, "sh"]).current_dir(dir);
    for package in [
        format!("linux-headers-{release}"),
        format!("linux-headers-{version}-common"),
        format!("linux-kbuild-{version}"),
    ] {
        sh.arg(absolute(deb::unpacked(&package, &env.cache)?)?);
    }
    let module = dir.join("module");
    std::fs::create_dir_all(&module)?;
    std::fs::write(module.join(format!("{name}.c")), source)?;
    std::fs::write(module.join("Kbuild"), format!("obj-m := {name}.o\n"))?;
    let output = sh.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(module.join(format!("{name}.ko")))
}
