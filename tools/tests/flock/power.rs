//! `node power` beside a running flock. A script stands in for `ipmitool` and the BMCs behind it.

use std::os::unix::fs::PermissionsExt as _;
use std::process::{Child, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{CommandOutput, Flock, eventually};

/// The file `HOST.off` is the state. With `HOST.stuck`, a BMC accepts orders and does nothing.
const IPMITOOL: &str = r#"#!/bin/sh
cd "${0%/*}" || exit
case "$*" in
*status) if [ -e "$5.off" ]; then echo Chassis Power is off; else echo Chassis Power is on; fi ;;
*off) touch "$5.ordered"; [ -e "$5.stuck" ] || touch "$5.off" ;;
*on) rm "$5.off"; touch "$5.cycled" ;;
esac
"#;

const DB: &str = r#"
app = "db"
replicas = 3
place = { unique = "host" }
update.watch = "200ms"
volume = [{ name = "data", kind = "local", size = "16Mi" }]
container = [{ name = "db", image = "hello", memory = "16Mi", mounts = [{ volume = "data", path = "/data" }] }]
"#;

struct Rack(Flock);

impl Rack {
    fn new(flock: Flock) -> Self {
        let entry = |name| format!("[[machine]]\nname = '{name}'\naddress = 'ipmi://{name}'\n");
        let machines = ["n1", "n2", "n3"].map(entry).concat();
        flock.file("bmc.toml", &format!("[defaults]\nuser = 'admin'\npassword = 'x'\n{machines}"));
        let program = flock.file("ipmitool", IPMITOOL);
        std::fs::set_permissions(program, std::fs::Permissions::from_mode(0o755)).unwrap();
        Self(flock)
    }

    fn start(&self, line: &str) -> Child {
        let mut command = self.0.command(&Vec::from_iter(line.split(' ')));
        let path = format!("{}:{}", self.0.dir.display(), std::env::var("PATH").unwrap());
        command.env("PATH", path).env("QUELEA_BMC", self.0.path("bmc.toml"));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    }

    fn has(&self, file: &str) -> bool {
        self.0.dir.join(file).exists()
    }
}

fn finish(command: Child) -> CommandOutput {
    command.wait_with_output().unwrap().into()
}

fn interrupt(command: Child) -> CommandOutput {
    kill(Pid::from_raw(command.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    finish(command)
}

#[test]
fn a_stuck_bmc_keeps_no_other_machine_off() {
    let rack = Rack::new(Flock::named("bmc-stuck"));
    rack.0.file("n1.stuck", "");
    let cycle = rack.start("node power cycle --all --force --timeout 18446744073709551615");
    eventually("the others are on again", || rack.has("n2.cycled") && rack.has("n3.cycled"));
    let said = interrupt(cycle);
    assert!(
        said.code == 1 && said.err.contains("n1: interrupted; the machine may be left off"),
        "{said:?}"
    );
}

#[test]
fn an_order_outlasts_its_command_and_a_machine_that_came_on_is_not_called_off() {
    let rack = Rack::new(Flock::up("bmc-gate", 3));
    let flock = &rack.0;
    flock.ok(&["run", &flock.file("db.toml", DB)]);
    flock.file("n3.stuck", "");
    let cut = rack.start("node power off n3");
    eventually("the BMC has the order", || rack.has("n3.ordered"));
    assert_eq!(interrupt(cut).code, 1);
    // This is longer than the lease of a command that only waits.
    let said = finish(rack.start("node power off n2 --timeout 20"));
    assert!(said.err.contains("default/db") && !rack.has("n2.ordered"), "{said:?}");

    // n2 waits for n3's replica, and n1 seems to be off.
    flock.file("n1.off", "");
    let cut = rack.start("node power off -l node!=n3");
    eventually("n2 asks", || flock.json(&["node", "inspect", "n2"])["wish"] == "reboot");
    std::fs::remove_file(flock.dir.join("n1.off")).unwrap();
    flock.line("node uncordon n3");
    let said = finish(cut);
    assert!(said.code == 1 && said.err.contains("n1: it was switched on meanwhile"), "{said:?}");
    assert!(rack.has("n2.off") && !rack.has("n1.ordered"));
}
