//! Builds `pid1/main.rs`, the small init of containers, which needs no library and is a program of
//! its own.

use std::path::PathBuf;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=pid1/main.rs");
    let var = |name: &str| {
        std::env::var(name).unwrap_or_else(|_| panic!("{name} is not set; build with cargo"))
    };
    let out = PathBuf::from(var("OUT_DIR")).join("pid1");
    let mut rustc = Command::new(var("RUSTC"));
    rustc
        .args(["--edition=2024", "--crate-name=pid1", "--crate-type=bin", "pid1/main.rs", "-o"])
        .arg(&out);
    rustc.args(["--target", &var("TARGET")]);
    let codegen =
        ["panic=abort", "opt-level=s", "debuginfo=0", "strip=symbols", "relocation-model=static"];
    let links = "-nostartfiles -nostdlib -static -Wl,--build-id=none,-z,noseparate-code,-z,norelro,--gc-sections";
    for option in codegen.into_iter().chain(["target-feature=+crt-static"]) {
        rustc.args(["-C", option]);
    }
    rustc.arg("-C").arg(format!("link-args={links}"));
    // A cross build may have its standard library outside the toolchain.
    let flags = var("CARGO_ENCODED_RUSTFLAGS");
    rustc.args(flags.split('\x1f').filter(|flag| flag.starts_with("--sysroot=")));
    if let Ok(linker) = std::env::var("RUSTC_LINKER") {
        rustc.arg("-C").arg(format!("linker={linker}"));
    }
    let done = rustc.status().expect("cannot run rustc to build pid1/main.rs");
    assert!(done.success(), "pid1/main.rs does not build: {done}");
}
