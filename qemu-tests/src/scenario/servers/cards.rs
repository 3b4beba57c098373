//! The settings of network cards and of sysfs, read back by Debian's `ethtool`.

use anyhow::{Result, ensure};
use images::cpio::Archive;
use images::deb;

use super::{QUELEA, await_text, busybox, entry, rack_image, with_rack};
use crate::cluster::address;
use crate::ctl::Ctl;
use crate::scenario::{Outcome, operator::*, passed};
use crate::{Env, module, vm};

/// Of the real driver e1000e, and of virtio with `card.c`.
const SETTINGS: [&str; 2] = [
    "features = { tso = false, rx-gro = false }, rings = { rx = 1024, tx = 512 }",
    "fec = 'rs', channels.combined = 8, private-flags.legacy-rx = true, speed = 25000",
];
/// A node, the options of `ethtool`, and a line of its output before and after.
const READINGS: [(usize, &str, &str, &str); 9] = [
    (0, "-k", "tcp-segmentation-offload: on", "tcp-segmentation-offload: off"),
    (0, "-k", "generic-receive-offload: on", "generic-receive-offload: off"),
    (0, "-g", "settings: RX: 256", "settings: RX: 1024"),
    (0, "-g", "TX: 256", "TX: 512"),
    (1, "--show-fec", "encodings: Auto", "encodings: RS"),
    (1, "-l", "Combined: 4", "Combined: 8"),
    (1, "--show-priv-flags", "legacy-rx : off", "legacy-rx : on"),
    (1, "", "Speed: 1000Mb/s", "Speed: 25000Mb/s"),
    (1, "", "Duplex: Full", "Duplex: Full"),
];

fn programs(env: &Env) -> Result<Archive> {
    let mut files = busybox()?;
    let unpacked = |package| deb::unpacked(package, &env.cache);
    let ethtool = ["sbin", "usr/sbin"].map(|it| format!("{it}/ethtool"));
    let root = unpacked("ethtool")?;
    let found = ethtool.iter().map(|it| root.join(it)).find(|it| it.exists());
    files.file_from("opt/ethtool", 0o755, &found.unwrap_or(root))?;
    for library in ["ld-linux-x86-64.so.2", "libc.so.6", "libm.so.6", "libmnl.so.0"] {
        let path = format!("/lib/x86_64-linux-gnu/{library}");
        files.file_from(&format!("opt/{library}"), 0o755, path.as_ref())?;
    }
    Ok(files)
}

/// Its output with single spaces.
fn ethtool(ctl: &mut Ctl, option: &str) -> Result<String> {
    let line = format!("/opt/ld-linux-x86-64.so.2 --library-path /opt /opt/ethtool {option} eth0");
    let output = ctl.run(&Vec::from_iter(line.split_whitespace()))?;
    Ok(Vec::from_iter(output.split_whitespace()).join(" "))
}

fn read_back(ctls: &mut [Ctl], is_set: bool) -> Result<()> {
    for (node, option, before, after) in READINGS {
        let (output, expected) =
            (ethtool(&mut ctls[node], option)?, if is_set { after } else { before });
        ensure!(output.contains(expected), "{expected:?} is not in: {output}");
    }
    Ok(())
}

/// Returns the command's error; empty if it has succeeded.
fn apply(ctl: &mut Ctl, paths: &[String], settings: [&str; 2]) -> Result<String> {
    let machine = |n: usize| {
        let port = format!("match.path = '{}', addresses = ['{}/24']", paths[n], address(n));
        format!(
            "{}network.ethernets.up = {{ {port}, ethtool = {{ {} }} }}\n",
            entry(n),
            settings[n]
        )
    };
    ctl.write("/tmp/rack.toml", &(machine(0) + &machine(1)))?;
    let answer = ctl.exec_for(&[QUELEA, "rack", "apply", "/tmp/rack.toml"], 400_000)?;
    Ok(if answer.code == 0 { String::new() } else { answer.err })
}

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let out = vm::test_dir(&format!("{test}-boot"))?;
    let (image, mut files) = (rack_image(env, &out)?, programs(env)?);
    let release = env.release.replace("-cloud", "");
    let card = module::build(env, &out, &release, "card", include_str!("cards/card.c"))?;
    files.file_from("opt/card.ko", 0o644, &card)?;
    let builder = with_rack(flock!(env, test, 2), 2, "10.77.0.10", "").given_addresses();
    let builder = builder.extra(files).memory_mib(384).each(|n, machine| {
        machine.image = Some(image.clone());
        machine.args = format!("rdinit=/{}", crate::env::GUEST);
        machine.nic = (n == 0).then_some("e1000e");
        machine.qemu = ["speed=1000", "duplex=full"]
            .iter()
            .flat_map(|it| ["-global".into(), format!("virtio-net-device.{it}")])
            .collect();
    });
    let mut cluster = builder.start()?;
    let mut ctls = up(&mut cluster)?;
    ctls[1].run(&["/bin/busybox", "insmod", "/opt/card.ko"])?;
    let inventory = query(&mut ctls[0], &["node", "inventory"])?;
    let path =
        |n: usize| inventory[n]["machine"]["ports"][0]["pci"].as_str().unwrap_or("").to_owned();
    let paths = [path(0), path(1)];
    ensure!(paths.iter().all(|it| it.starts_with("0000:00:")), "{inventory}");

    read_back(&mut ctls, false)?;
    let error = apply(&mut ctls[0], &paths, SETTINGS)?;
    ensure!(error.is_empty(), "{error}");
    read_back(&mut ctls, true)?;
    let flags = ethtool(&mut ctls[1], "--show-priv-flags")?;
    ensure!(flags.contains("disable-fw-lldp: on"), "{flags}");

    for (node, wrong, expected) in [
        (0, "rings.rx = 99999", "cannot set rings.rx of eth0: the most is 4096"),
        (0, "features.lro = true", "cannot change that"),
        (0, "fec = 'rs'", "cannot set fec.mode of eth0"),
        (1, "fec = 'baser', channels.combined = 2", "did not reach its flock"),
    ] {
        let mut settings = SETTINGS;
        settings[node] = wrong;
        let error = apply(&mut ctls[0], &paths, settings)?;
        ensure!(error.contains(expected), "{wrong}: {error}");
        read_back(&mut ctls, true)?;
    }
    let error = apply(&mut ctls[0], &paths, ["", ""])?;
    ensure!(error.is_empty(), "{error}");
    read_back(&mut ctls, false)?;

    set_sysfs(&mut ctls[0])?;
    vm::remove_dir(&out);
    Ok(passed(env, cluster, Vec::new()))
}

fn set_sysfs(ctl: &mut Ctl) -> Result<()> {
    let (key, file) =
        ("sysfs.kernel.mm.transparent_*.defrag", "/sys/kernel/mm/transparent_hugepage/defrag");
    let before = ctl.read(file)?;
    query(ctl, &["node", "set", "all", &format!("{key}=defer")])?;
    ensure!(ctl.read(file)?.contains("[defer]") && !before.contains("[defer]"), "{before}");
    await_text(ctl, &format!("node set n1 {key}=sometimes"), "Invalid argument", true)?;
    await_text(ctl, "node set n1 sysfs.block.none.x=1", "has no sysfs.block.none.x", true)?;
    query(ctl, &["node", "set", "all", &format!("{key}-")])?;
    ensure!(ctl.read(file)? == before, "the value has not come back");
    Ok(())
}
