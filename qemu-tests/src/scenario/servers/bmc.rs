//! A machine whose BMC is OpenIPMI's `ipmi_sim`, and one without a watchdog.

use std::io::Write as _;
use std::net::TcpListener;
use std::process::{Child, Command, Stdio};
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};

use super::{await_text, rack_image};
use crate::figures::Figure;
use crate::scenario::{Outcome, operator::*, passed};
use crate::{Env, vm};

const SETUP: &str = "mc_setbmc 0x20
mc_add 0x20 0 no-device-sdrs 0x23 9 8 0x9f 0x1291 0xf02
sel_enable 0x20 100 0x0a
sensor_add 0x20 0 1 0x04 0x01
sensor_set_value 0x20 0 1 100 0
sensor_set_threshold 0x20 0 1 readable 000111 0 0 0 10 20 30
sensor_set_event_support 0x20 0 1 enable scanning per-state 000000000111111 000000000111111 000000000111111 000000000111111
sensor_add 0x20 0 2 0x0c 0x6f
sensor_set_event_support 0x20 0 2 enable scanning per-state 000000000000011 000000000000011 000000000000011 000000000000011
";
/// The command that begins a fault, its alert, and the command that ends it.
const FAULTS: [[&str; 3]; 2] = [
    [
        "sensor_set_value 0x20 0 1 15 1",
        "fan fault: FAN1, below its critical limit",
        "sensor_set_value 0x20 0 1 100 1",
    ],
    [
        "sensor_set_bit 0x20 0 2 1 1 1",
        "memory fault: DIMM A1, uncorrectable error",
        "sensor_set_bit 0x20 0 2 1 0 1",
    ],
];

/// The command that adds a full sensor record (IPMI 2.0, 43.1).
fn record(number: u8, [kind, reading]: [u8; 2], masks: [u8; 6], name: &str) -> String {
    let mut bytes = vec![0; 47];
    bytes[2..8].copy_from_slice(&[0x51, 1, 43 + name.len() as u8, 0x20, 0, number]);
    bytes[12..14].copy_from_slice(&[kind, reading]);
    bytes[14..20].copy_from_slice(&masks);
    bytes.push(0xc0 | name.len() as u8);
    bytes.extend(name.bytes());
    format!(
        "main_sdr_add 0x20{}\n",
        String::from_iter(bytes.iter().map(|it| format!(" {it:#04x}")))
    )
}

struct Simulator(Child);

impl Drop for Simulator {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let out = vm::test_dir(&format!("{test}-boot"))?;
    let image = rack_image(env, &out)?;
    let port = TcpListener::bind("127.0.0.1:0")?.local_addr()?.port();
    let config =
        format!("name \"test\"\nset_working_mc 0x20\nserial 15 127.0.0.1 {port} codec VM\n");
    let fan = record(1, [0x04, 0x01], [0x3f, 0x70, 0x3f, 0, 0x07, 0], "FAN1");
    // The memory's state cannot be read, so its error is found only in the log.
    let memory = record(2, [0x0c, 0x6f], [3, 0, 3, 0, 0, 0], "DIMM A1");
    std::fs::write(out.join("lan.conf"), config)?;
    std::fs::write(out.join("commands"), format!("{SETUP}{fan}{memory}mc_enable 0x20\n"))?;
    let mut command = Command::new("ipmi_sim");
    command.args("-c lan.conf -f commands -s .".split(' ')).current_dir(&out);
    let log = std::fs::File::create(out.join("ipmi_sim.log"))?;
    command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
    let mut simulator = Simulator(command.spawn().context("cannot run ipmi_sim")?);
    let mut console = simulator.0.stdin.take().context("ipmi_sim has no input")?;

    let bmc = format!(
        "-chardev socket,id=ipmi,host=127.0.0.1,port={port},reconnect=1 \
         -device ipmi-bmc-extern,id=bmc,chardev=ipmi -device isa-ipmi-kcs,bmc=bmc"
    );
    let builder = flock!(env, test, 2).memory_mib(384).each(|n, machine| {
        machine.image = Some(image.clone());
        let watchdog = ["quelea.watchdog=off", "module_blacklist=iTCO_wdt"][n];
        machine.args = format!("rdinit=/{} {watchdog}", crate::env::GUEST);
        machine.qemu = bmc.split_whitespace().filter(|_| n == 0).map(str::to_owned).collect();
    });
    let mut cluster = builder.start()?;
    let ctl = &mut up(&mut cluster)?.remove(0);
    await_text(ctl, "node n2", "has no watchdog", true)?;
    await_text(ctl, "node n1", "has no watchdog", false)?;
    await_text(ctl, "node inventory -o wide", "bmc 9.08", true)?;
    await_text(ctl, "alerts", "BMC", false)?;

    let mut slowest_s = 0f64;
    for [begin, alert, _] in FAULTS {
        let start = Instant::now();
        writeln!(console, "{begin}")?;
        await_text(ctl, "alerts", alert, true)?;
        slowest_s = slowest_s.max(start.elapsed().as_secs_f64());
    }
    ensure!(slowest_s <= 60.0, "an alert took {slowest_s} s");
    for [_, alert, end] in FAULTS {
        writeln!(console, "{end}")?;
        await_text(ctl, "alerts", alert, false)?;
    }
    vm::remove_dir(&out);
    let figure = Figure::lower("qemu_servers", "bmc_fault_to_alert_s", slowest_s, "s", Some(60.0));
    Ok(passed(env, cluster, vec![figure]))
}
