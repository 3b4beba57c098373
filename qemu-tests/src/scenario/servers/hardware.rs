//! The rack image with its firmware archive, on a machine whose parts fail.

use anyhow::{Context as _, Result, ensure};
use images::BuildOptions;
use serde_json::json;

use super::await_text;
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*, passed, rack};
use crate::{Disk, Env, vm};

const ARGS: &str = "quelea.state=format:serial:test0 unknown_nmi_panic=1 panic=0 \
    e1000e.InterruptThrottleRate=1234";
const VOLUME: &str = "[[volume]]\nname = 'data'\nkind = 'local'\n";

/// The body of an SPCR table that names the second serial port, at 115,200 baud.
fn console_table() -> [u8; 44] {
    let mut body = [0; 44];
    body[4..10].copy_from_slice(&[1, 8, 0, 1, 0xf8, 2]);
    body[22] = 7;
    body
}

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let out = vm::test_dir(&format!("{test}-boot"))?;
    let built = rack::build(env, &out, BuildOptions { firmware: true, ..BuildOptions::default() })?;
    let read = |name| std::fs::read(out.join(name));
    // The last adds the test's own programs.
    let image =
        [read("firmware.cpio")?, read("initramfs.cpio")?, env.node.clone().context("no quelead")?]
            .concat();
    std::fs::write(out.join("spcr"), console_table())?;
    let (dir, guest) = (out.display(), crate::env::GUEST);
    let devices = [
        format!(
            "-global ICH9-LPC.noreboot=off -device pcnet,romfile= -serial file:{dir}/sol -acpitable sig=SPCR,data={dir}/spcr"
        ),
        "-device ipmi-bmc-sim,id=bmc -device isa-ipmi-kcs,bmc=bmc".into(),
    ];
    let builder = flock!(env, test, 2).memory_mib(640).reboots().each(|n, machine| {
        machine.image = Some((out.join("vmlinuz"), image.clone()));
        machine.qemu = devices[n].split(' ').map(str::to_owned).collect();
        machine.qemu.extend(
            ["-smbios", "type=1,manufacturer=Acme,product=R1,serial=S42"].map(str::to_owned),
        );
        machine.args = format!("rdinit=/{guest} {}", [ARGS, "module_blacklist=iTCO_wdt"][n]);
        (machine.nic, machine.disks) = (Some("e1000e"), vec![Disk::nvme(512), Disk::ahci(64)]);
    });
    let mut cluster = builder.start()?;
    cluster.vms[1].line("watchdog: using /dev/watchdog", seconds(120))?;
    cluster.vms[0].line(" joined: ", seconds(120))?;
    let ctl = &mut cluster.vms[0].ctl()?;
    await_text(ctl, "node n2", "Acme R1", true)?;
    cluster.vms[1].kill()?;
    for text in ["S42", "e1000e, 1000 Mbit/s", "no driver for it", "--module pcnet32`"] {
        await_text(ctl, "node n1", text, true)?;
    }
    let disks = query(ctl, &["disk", "ls", "n1"])?;
    ensure!([0, 1].iter().all(|n| disks[n]["health"] == "ok"), "{disks}");
    await_text(ctl, "console n1", "set to 1234", true)?;
    ensure!(
        String::from_utf8_lossy(&read("sol")?).contains("quelea: net: up"),
        "the serial console is silent"
    );
    let left = [ctl.list("/")?, ctl.list("/lib/firmware/bnx2x")?];
    ensure!(!left[0].contains(&"kernel".into()) && left[1].is_empty(), "{left:?}");

    let warning = json!({"path": "/machine/peripheral/dev0", "property": "smart_critical_warning", "value": 4});
    cluster.vms[0].qmp()?.command("qom-set", warning)?;
    await_text(ctl, "alerts", "the state disk nvme0n1 is failing", true)?;
    import(ctl, "hello", &hello_dir(), "/hello")?;
    submit(
        ctl,
        "hello",
        &(hello(1) + "mounts = [{ volume = 'data', path = '/data' }]\n" + VOLUME),
    )?;
    await_text(ctl, "why hello", "is failing", true)?;

    let vm = &mut cluster.vms[0];
    let mark = vm.mark();
    vm.qmp()?.command("inject-nmi", json!({}))?;
    let hung = vm.line_after(mark, "Kernel panic", seconds(20))?.0;
    let back = vm.line_after(mark, "is PID 1", seconds(150))?.0;
    vm::remove_dir(&out);
    let figures = vec![
        Figure::lower("image", "firmware_bytes", built.files["firmware.cpio"] as f64, "B", None),
        Figure::lower(
            "qemu_servers",
            "hung_kernel_to_next_boot_s",
            (back - hung).as_secs_f64(),
            "s",
            None,
        ),
    ];
    Ok(passed(env, cluster, figures))
}
