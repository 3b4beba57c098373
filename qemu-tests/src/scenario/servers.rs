//! What real servers have: bonds and VLANs, routed addresses, switches, and hardware that fails.

pub(super) mod addresses;
pub(super) mod bmc;
pub(super) mod bond;
pub(super) mod cards;
pub(super) mod hardware;
pub(super) mod lldp;

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use images::cpio::Archive;

use super::operator::*;
use crate::cluster::{Builder, name};
use crate::ctl::Ctl;
use crate::env::HELLO;
use crate::pace::eventually;

const QUELEA: &str = "/usr/bin/quelea";

/// Gives the nodes a `rack.toml`, and a `node.toml` without address or labels, as a boot server
/// does.
fn with_rack<'e>(builder: Builder<'e>, nodes: usize, seed: &str, rack: &str) -> Builder<'e> {
    (0..nodes).fold(builder, |builder, n| {
        let config = format!("name = '{}'\njoin = ['{seed}:7400']\n", name(n));
        builder.file(n, "node.toml", config.as_bytes()).file(n, "rack.toml", rack.as_bytes())
    })
}

/// A shell, which `quelea flock doctor` needs too.
fn busybox() -> Result<Archive> {
    let mut files = Archive::new();
    files.file_from("bin/busybox", 0o755, "/usr/bin/busybox".as_ref())?;
    files.symlink("usr/bin/sh", "/bin/busybox")?;
    Ok(files)
}

/// The kernel and the initramfs of the rack set, built in `out`, with the test's own programs.
fn rack_image(env: &crate::Env, out: &Path) -> Result<(PathBuf, Vec<u8>)> {
    super::rack::build(env, out, images::BuildOptions::default())?;
    let own = env.node.clone().context("no quelead")?;
    Ok((out.join("vmlinuz"), [std::fs::read(out.join("initramfs.cpio"))?, own].concat()))
}

/// The start of a machine's entry in `rack.toml`.
fn entry(n: usize) -> String {
    let mac = crate::vm::mac_text(crate::vm::mac(n));
    format!("[[machine]]\nmac = '{mac}'\nname = '{}'\n", name(n))
}

/// Waits until the output of a command has `text`, or no longer has it.
fn await_text(ctl: &mut Ctl, args: &str, text: &str, is_wanted: bool) -> Result<()> {
    let argv = Vec::from_iter([QUELEA].into_iter().chain(args.split(' ')));
    eventually(seconds(90), args, || {
        std::thread::sleep(seconds(1));
        let answer = ctl.exec(&argv)?;
        let said = answer.out + &answer.err;
        ensure!(said.contains(text) == is_wanted, "{text:?} in: {said}");
        Ok(())
    })
}

/// What `quelea flock doctor` says. Its checks of the guest itself are slow, and may fail.
fn doctor(ctl: &mut Ctl) -> Result<String> {
    let answer = ctl.exec_for(&[QUELEA, "doctor"], 120_000)?;
    Ok(answer.out + &answer.err)
}

/// Runs `hello` on all nodes with the port 81, and checks at `host` that its pods reach each other.
fn serve(ctl: &mut Ctl, nodes: usize, host: &str) -> Result<()> {
    one_view(&mut [&mut *ctl], nodes, seconds(120))?;
    import(ctl, "hello", &hello_dir(), "/hello")?;
    let rest =
        "[[publish]]\nport = 81\nto = 8080\n[place]\nspread = [{ by = 'node', mode = 'hard' }]\n";
    submit(ctl, "hello", &(hello(nodes) + rest))?;
    let mut on = ready(ctl, "hello", nodes, seconds(120))?;
    on.sort();
    on.dedup();
    ensure!(on.len() == nodes, "the pods run only on {on:?}");
    eventually(seconds(60), "the pods reach each other", || {
        let peers = ctl.run(&[&format!("/{HELLO}"), "get", &format!("http://{host}:81/peers")])?;
        ensure!(peers.matches("\"node\"").count() == nodes - 1, "{peers}");
        Ok(())
    })
}
