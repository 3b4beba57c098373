//! The platforms that a release has binaries for, and the tools that build for another machine.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::run;

/// Zig is the C compiler and the linker for macOS: it needs no SDK from Apple.
const ZIG: [&str; 2] = ["ziglang==0.17.1", "cargo-zigbuild==0.25.1"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Platform {
    LinuxAmd64,
    LinuxArm64,
    DarwinArm64,
}

impl Platform {
    pub(crate) const LINUX: [Self; 2] = [Self::LinuxAmd64, Self::LinuxArm64];
    pub(crate) const HOST: Self =
        if cfg!(target_arch = "aarch64") { Self::LinuxArm64 } else { Self::LinuxAmd64 };

    /// As Debian and OCI images name it.
    pub(crate) fn arch(self) -> &'static str {
        if self == Self::LinuxAmd64 { "amd64" } else { "arm64" }
    }

    /// The name under which `quelea` looks for this platform's `quelead` on another one.
    pub(crate) fn quelead(self) -> String {
        format!("quelead-linux-{}", self.arch())
    }

    pub(crate) fn triple(self) -> &'static str {
        match self {
            Self::LinuxAmd64 => "x86_64-unknown-linux-gnu",
            Self::LinuxArm64 => "aarch64-unknown-linux-gnu",
            Self::DarwinArm64 => "aarch64-apple-darwin",
        }
    }

    /// The packages whose programs run there.
    pub(crate) fn packages(self) -> &'static [&'static str] {
        if self == Self::DarwinArm64 { &["quelea"] } else { &["quelead", "quelea", "hello"] }
    }

    /// A cargo command for this platform, such as `build`. Installs the tools that it needs.
    pub(crate) fn cargo(self, subcommand: &str) -> Result<Command> {
        if self == Self::HOST {
            return Ok(run::cargo(&[subcommand]));
        }
        self.install_library()?;
        let mut flags = Vec::<String>::new();
        let mut cargo = if self == Self::DarwinArm64 {
            zig(subcommand)?
        } else {
            let gcc = self.install_gcc()?;
            // Rust's own lld, as on x86-64: GNU's linker lacks the options of a release build.
            let lld = format!("{}/../bin/gcc-ld", rustc(&["--print", "target-libdir"])?);
            flags.extend(["-Clink-arg=-fuse-ld=lld".into(), format!("-Clink-arg=-B{lld}")]);
            run::cargo(&[
                subcommand,
                "--config",
                &format!("target.{}.linker={gcc:?}", self.triple()),
            ])
        };
        cargo.args(["--target", self.triple(), "--config"]);
        cargo.arg(format!("target.{}.rustflags={flags:?}", self.triple()));
        Ok(cargo)
    }

    fn install_gcc(self) -> Result<String> {
        let system = self.triple().replace("unknown-", "");
        let (gcc, libc) = (format!("{system}-gcc"), format!("/usr/{system}/lib/libc.a"));
        run::install(&[
            (&gcc, &format!("gcc-{}", system.replace('_', "-"))),
            (&libc, &format!("libc6-dev-{}-cross", self.arch())),
        ])?;
        Ok(gcc)
    }

    /// Adds the standard library for this platform, unless the toolchain has it.
    fn install_library(self) -> Result<()> {
        let triple = self.triple();
        if Path::new(&rustc(&["--print", "target-libdir", "--target", triple])?).exists() {
            return Ok(());
        }
        run::check(Command::new("rustup").args(["target", "add", triple]))
            .with_context(|| format!("install Rust's standard library for {triple}"))
    }
}

fn tools_dir() -> PathBuf {
    run::root().join("target/cross")
}

fn rustc(args: &[&str]) -> Result<String> {
    Ok(run::output(Command::new("rustc").args(args).current_dir(run::root()))?.trim().to_owned())
}

fn zig(subcommand: &str) -> Result<Command> {
    let venv = tools_dir().join(ZIG.join("+").replace("==", "-"));
    let bin = venv.join("bin");
    if !bin.join("cargo-zigbuild").exists() {
        println!("installing with pip: {}", ZIG.join(" "));
        run::install(&[("/usr/share/doc/python3-venv", "python3-venv")])?;
        run::check(Command::new("python3").args(["-m", "venv"]).arg(&venv))?;
        run::check(Command::new(bin.join("pip")).args(["install", "--quiet"]).args(ZIG))?;
    }
    let mut cargo = Command::new(bin.join("cargo-zigbuild"));
    cargo.arg(subcommand).current_dir(run::root());
    cargo.env("CARGO_ZIGBUILD_PYTHON_PATH", bin.join("python3"));
    previous::forget_package(&mut cargo);
    Ok(cargo)
}

/// Type-checks the programs of the other platforms, with the linter.
pub(crate) fn check() -> Result<()> {
    let others = Platform::LINUX.into_iter().filter(|it| *it != Platform::HOST);
    for platform in others.chain([Platform::DarwinArm64]) {
        let is_strict = run::enforces_lints();
        let mut clippy = platform.cargo(if is_strict { "clippy" } else { "check" })?;
        clippy.args(["--quiet", "--locked", "--keep-going"]);
        clippy.args(platform.packages().iter().flat_map(|package| ["-p", package]));
        run::check(clippy.args(["--", "-Dwarnings"].iter().filter(|_| is_strict)))?;
    }
    Ok(())
}
