//! Runs each operation of the capability table on each kind of volume. A pod then has to see the
//! files that GNU tar packed on the host, or the operation is refused as the table says.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use sched::volume::{Kind, Operation, Support};
use serde_json::Value;

use super::backup::{self, IDLE, REPOSITORY, backup};
use super::{COMMAND_TIMEOUT_MS, IMAGE_DIR, Rack};
use crate::Env;
use crate::pace::eventually;
use crate::scenario::{Outcome, operator::*};

/// `hard` is compared by its inode: on SMB, Linux cannot always open it right after `note`.
const CONTENTS: &str = "find . | sort; md5sum .hidden note other private/file; readlink link; \
                        stat -c '%n %s %Y' note private/file; md5sum sparse; \
                        stat -c %i note hard | uniq | wc -l";
/// SMB stores none of this.
const METADATA: &str = "; find . | sort | xargs stat -c '%n %u:%g %a %F'; \
                        echo holes $(($(stat -c %b sparse) < 2048))";
const DAMAGE: &str = "cd /data; rm link; echo changed > note; echo more > private/more; sync";
/// A reader comes to `a` first, so without a pause it would find more lines in `z`.
const WRITER: &str = "cd /data; while [ ! -e stop ]; do echo >> a; sync a; echo >> z; sync z; done; \
                      rm a z stop";

/// The app and its volume have the name of their storage.
struct Case {
    name: &'static str,
    kind: Kind,
    keys: &'static str,
}

const CASES: [Case; 9] = [
    Case { name: "iscsi", kind: Kind::Network, keys: "kind = 'named'\nclass = 'iscsi'" },
    Case { name: "pool", kind: Kind::Named, keys: "kind = 'named'\nclass = 'pool'" },
    Case { name: "pool-local", kind: Kind::Local, keys: "kind = 'local'\nclass = 'pool'" },
    Case { name: "nfs", kind: Kind::Network, keys: "kind = 'named'\nclass = 'nfs'" },
    Case { name: "smb", kind: Kind::Network, keys: "kind = 'named'\nclass = 'smb'" },
    Case { name: "rbd", kind: Kind::Network, keys: "kind = 'named'\nclass = 'rbd'" },
    Case { name: "replicated", kind: Kind::Replicated, keys: "kind = 'named'\nreplicas = 2" },
    Case { name: "named", kind: Kind::Named, keys: "kind = 'named'" },
    Case { name: "local", kind: Kind::Local, keys: "kind = 'local'" },
];

pub(in crate::scenario) fn run(env: &Env, test: &str) -> Result<Outcome> {
    let only = &env.options.only;
    let is_wanted = |case: &&Case| only.is_empty() || only.iter().any(|it| it == case.name);
    let bucket = crate::vm::test_dir(&format!("{test}-s3"))?;
    let mut rack = backup::start(flock!(env, test, 3).qemu(&crate::hotplug::CONTROLLER), &bucket)?;
    let result = run_all(&mut rack, &Vec::from_iter(CASES.iter().filter(is_wanted)));
    backup::finish(env, rack, &bucket, result.map(|()| Vec::new()))
}

fn run_all(rack: &mut Rack, cases: &[&Case]) -> Result<()> {
    use Operation::{Abandon, Backup, Convert, Import};

    rack.server.run(include_str!("sample.sh"))?;
    sh(rack, "wget -qO /tmp/sample.tar http://10.77.0.200:8000/sample.tar")?;
    for machine in [1, 2] {
        super::pools::plug(rack, machine, &format!("data{machine}"))?;
        rack.run(&format!("node pool add n{} pool --disk data{machine}", machine + 1))?;
    }
    // All volumes share one round of backups. The other two disturb the rest.
    let late = [Backup, Abandon, Convert];
    let early = Operation::ALL.into_iter().filter(|it| *it != Import && !late.contains(it));
    let early = Vec::from_iter([Import].into_iter().chain(early));
    let mut failures = Vec::new();
    let mut run = |rack: &mut Rack, case: &Case, operations: &[Operation]| {
        let result = operations.iter().try_for_each(|it| Trial { rack, case }.run(*it));
        result.map_err(|error| failures.push(format!("{}: {error:#}", case.name))).is_ok()
    };
    let mut cases = cases.to_vec();
    cases.retain(|case| run(rack, case, &early));
    backup(rack, &format!("enable {REPOSITORY}"), 0, "")?;
    eventually(seconds(600), "the volumes are backed up in use", || {
        std::thread::sleep(seconds(10));
        let listed = rack.quelea(&["backup", "ls"])?;
        let is_done = listed.matches("snapshot").count() >= cases.len();
        ensure!(is_done && !listed.contains("running"), "{listed}");
        Ok(())
    })?;
    for case in cases {
        run(rack, case, &late);
        rack.quelea(&["rm", case.name])?;
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

/// Runs a script on the operator's machine.
fn sh(rack: &mut Rack, script: &str) -> Result<String> {
    let (busybox, script) = (format!("/{IMAGE_DIR}/busybox"), format!("PATH=/usr/bin; {script}"));
    let answer = rack.ctls[0].exec_for(&[&busybox, "sh", "-ec", &script], COMMAND_TIMEOUT_MS)?;
    ensure!(answer.code == 0, "{script}: {}{}", answer.out, answer.err);
    Ok(answer.out + &answer.err)
}

struct Trial<'a> {
    rack: &'a mut Rack,
    case: &'a Case,
}

impl Trial<'_> {
    /// The volume, as commands take it.
    fn target(&self) -> String {
        format!("{}{}", self.case.name, if self.case.kind == Kind::Local { ".0" } else { "" })
    }

    fn volume(&mut self, verb: &str, args: &str) -> Result<String> {
        let line = format!("quelea volume {verb} {} {args}", self.target());
        sh(self.rack, &line)
    }

    fn refuses(&mut self, verb: &str, args: &str, words: &str) -> Result<()> {
        let answer = self.volume(verb, args).map_err(|error| error.to_string());
        ensure!(answer.as_ref().is_err_and(|it| it.contains(words)), "no {words:?}: {answer:?}");
        Ok(())
    }

    fn inspect(&mut self) -> Result<Value> {
        let target = self.target();
        query(&mut self.rack.ctls[0], &["volume", "inspect", &target])
    }

    fn wait_for(&mut self, what: &str, is_done: impl Fn(&Value) -> bool) -> Result<Value> {
        eventually(seconds(240), what, || {
            let volume = self.inspect()?;
            ensure!(is_done(&volume), "{volume}");
            Ok(volume)
        })
    }

    fn in_pod(&mut self, script: &str) -> Result<String> {
        self.rack.shell(self.case.name, script)
    }

    fn deploy(&mut self, keys: &str) -> Result<String> {
        let name = self.case.name;
        let spec = format!(
            "app = '{name}'\ndrain = '0s'\nupdate.watch = '1s'\nplace.require = ['node != n1']\n\
             [[volume]]\nname = '{name}'\nsize = '128Mi'\nretain = '1h'\n{keys}\n\
             [[container]]\nname = 'c'\nimage = 'box'\nuser = '33:34'\ncommand = {IDLE}\n\
             stop.grace = '0s'\nmounts = [{{ volume = '{name}', path = '/data' }}]\n"
        );
        self.rack.deploy("app.toml", &spec)
    }

    fn add_class(&mut self) -> Result<()> {
        let name = self.case.name;
        let (server, options) = match name {
            "nfs" => (super::NFS_SERVER, "--nfs 10.77.0.200:/export"),
            "smb" => {
                (super::SMB_SERVER, "--smb //10.77.0.200/export --user nobody --password-file -")
            }
            "rbd" => (
                super::CEPH_SERVER,
                "--rbd 10.77.0.200:volumes/default.pgdata --volume rbd --user flock --password-file -",
            ),
            "iscsi" => (
                super::ISCSI_SERVER,
                "--iscsi 10.77.0.200/iqn.2026-01.test:san/1 --volume iscsi --user flock --password-file -",
            ),
            _ => return Ok(()),
        };
        let key = self.rack.server.run(&format!("mkdir {name}; cd {name}\n{server}"))?;
        let key = if name == "rbd" { key.trim() } else { "open,sesame" };
        sh(self.rack, &format!("echo '{key}' | quelea volume class add {name} {options}")).map(drop)
    }

    /// Compares what the pod sees with the sample. It leaves an export in /tmp/out.tar.
    fn check(&mut self) -> Result<()> {
        let listing = [CONTENTS, if self.case.name == "smb" { "" } else { METADATA }].concat();
        let expected =
            self.rack.server.run(&format!("cd sample; busybox sh <<'END'\n{listing}\nEND"))?;
        let seen = self.in_pod(&format!("cd /data; {listing}"))?;
        ensure!(seen == expected, "expected:\n{expected}\nbut the pod sees:\n{seen}");
        // BusyBox cannot show extended attributes, and NFS 4.1 has none.
        let has_attribute = "; head -c 99999 /tmp/out.tar | grep -qF xattr.user.colour=blue";
        let more = if self.case.name == "nfs" { "" } else { has_attribute };
        self.volume("export", &format!("/tmp/out.tar{more}")).map(drop)
    }

    /// Runs `quelea` with these arguments while the app is stopped, and checks the result.
    fn replace(&mut self, args: &str) -> Result<()> {
        let app = self.case.name;
        sh(self.rack, &format!("quelea stop {app}; quelea {args}; quelea start {app}"))?;
        self.check()
    }

    fn damage_and_replace(&mut self, args: &str) -> Result<()> {
        self.in_pod(DAMAGE)?;
        self.replace(args)
    }

    /// The arguments that restore the newest copy in this state.
    fn restore_args(&mut self, state: &str) -> Result<String> {
        let newest = |volume: &Value| {
            let copies = volume["copies"].as_array()?.iter().filter(|it| it["state"] == state);
            let copy = copies.max_by_key(|it| it["since_ms"].as_u64())?;
            Some(format!("--from {} --kept {}", copy["node"], copy["kept"]))
        };
        let volume = self.wait_for(state, |volume| newest(volume).is_some())?;
        Ok(format!("volume restore {} {}", self.target(), newest(&volume).unwrap_or_default()))
    }

    fn run(mut self, operation: Operation) -> Result<()> {
        let began = Instant::now();
        let result = match self.case.kind.support(operation) {
            Support::No(advice) => self.unsupported(operation, advice),
            Support::Yes | Support::Limited(_) => self.supported(operation),
        };
        let verdict = result.as_ref().map_or_else(|error| format!("{error:#}"), |()| "ok".into());
        eprintln!("     {} {operation:?}, {:.0?}: {verdict}", self.case.name, began.elapsed());
        result.with_context(|| format!("{operation:?}"))
    }

    fn unsupported(&mut self, operation: Operation, advice: &str) -> Result<()> {
        match operation {
            Operation::Move => self.refuses("move", "", advice),
            Operation::Grow => self.refuses("resize", "160Mi", advice),
            Operation::Shrink => self.refuses("resize", "144Mi", advice),
            Operation::Abandon => self.refuses("abandon", "", advice),
            Operation::Convert => {
                self.rack.quelea(&["stop", self.case.name])?;
                self.refuses("create", "--replicas 2 --size 128Mi", advice)
            }
            // A key of the spec.
            _ => {
                let notes = self.deploy(self.case.keys)?;
                ensure!(notes.contains(advice), "{notes}");
                Ok(())
            }
        }
    }

    fn supported(&mut self, operation: Operation) -> Result<()> {
        let (target, Case { name, kind, keys }) = (self.target(), self.case);
        match operation {
            Operation::Import => {
                self.add_class()?;
                self.deploy(keys)?;
                self.wait_for("it is healthy", is_healthy)?;
                self.refuses("import", "/tmp/sample.tar --replace", "stop")?;
                self.replace(&format!("volume import {target} /tmp/sample.tar"))
            }
            Operation::Inspect => {
                let volume = self.inspect()?;
                let is_plausible =
                    (100_000..20 << 20).contains(&volume["bytes"].as_u64().unwrap_or(0));
                ensure!(volume["kind"] == kind.name() && is_plausible, "{volume}");
                let is_on_pool = volume.to_string().contains("/pools/");
                ensure!(is_on_pool == name.starts_with("pool"), "{volume}");
                Ok(())
            }
            Operation::Export => {
                self.rack.quelea(&["stop", name])?;
                self.volume("export", "/tmp/idle.tar; head -c 9000 /tmp/idle.tar > /tmp/cut.tar")?;
                self.refuses("import", "/tmp/idle.tar", "is not empty")?;
                self.refuses("import", "/tmp/cut.tar --replace", "truncated")?;
                self.replace(&format!("volume import {target} /tmp/idle.tar --replace"))?;
                // The files that the import has replaced.
                let restore = self.restore_args("superseded")?;
                self.damage_and_replace(&restore)
            }
            Operation::Copy => {
                self.deploy(&format!("{keys}\ncopy = {{ every = '20s' }}"))?;
                let restore = self.restore_args("copy")?;
                self.deploy(keys)?;
                self.damage_and_replace(&restore)
            }
            Operation::Restore => {
                // The app follows a directory, and must stay off the operator's machine.
                let other = if self.inspect()?["node"] == "n2" { "n3" } else { "n2" };
                let to = if kind.is_mounted() { "n1" } else { other };
                self.volume("copy", &format!("--to {to}"))?;
                // The data that the last restore has replaced there is written more recently.
                let restore = self.restore_args("copy")?;
                self.damage_and_replace(&restore)
            }
            Operation::Snapshot => self.export_while_writing(),
            Operation::Backup => {
                self.damage_and_replace(&format!("backup restore {target} --overwrite"))
            }
            Operation::Move => {
                let before = self.wait_for("it is healthy", is_healthy)?["node"].take();
                self.volume("move", "")?;
                self.rack.home_of(name, seconds(120))?;
                ensure!(self.inspect()?["node"] != before, "it is still on {before}");
                self.check()
            }
            Operation::Grow | Operation::Shrink => {
                let mib = if operation == Operation::Grow { 160 } else { 144 };
                self.volume("resize", &format!("{mib}Mi"))?;
                ensure!(self.inspect()?["size_bytes"] == mib << 20, "the size has not changed");
                self.check()
            }
            Operation::Size => self.fill(),
            Operation::Retain => {
                ensure!(self.inspect()?["retain_ms"] == 3_600_000, "`retain` is not applied");
                Ok(())
            }
            Operation::Convert => {
                let (plain, other) = match keys.split_once("\nreplicas") {
                    Some((plain, _)) => (plain, (1, Kind::Named)),
                    None => (*keys, (2, Kind::Replicated)),
                };
                self.deploy(&format!("{plain}\nreplicas = {}", other.0))?;
                self.wait_for("it is converted", |it| {
                    it["kind"] == other.1.name() && is_healthy(it)
                })?;
                self.check()
            }
            // Three machines cannot lose both copies and go on; the simulator does that.
            Operation::Abandon if *kind == Kind::Replicated => {
                self.refuses("abandon", "", "has a working copy")
            }
            Operation::Abandon => self.abandon(),
        }
    }

    fn export_while_writing(&mut self) -> Result<()> {
        let (app, target) = (self.case.name, self.target());
        let script = format!(
            "quelea exec {app} -- /busybox sh -c '{WRITER}' & sleep 3
             quelea volume export {target} > /tmp/busy.tar || true
             quelea exec {app} -- /busybox touch /data/stop; wait
             for file in a z; do tar -xOf /tmp/busy.tar ./$file | wc -l; done"
        );
        let text = sh(self.rack, &script)?;
        let counts = Vec::from_iter(text.lines().map(|line| line.trim().parse().unwrap_or(0_u64)));
        ensure!(
            matches!(counts[..], [a, z @ (1..)] if a == z || a == z + 1),
            "inconsistent: {text}"
        );
        Ok(())
    }

    /// A full volume raises the alert, and can be replaced although nothing fits beside its files.
    fn fill(&mut self) -> Result<()> {
        let full = "cd /data; for size in 8M 64K; do n=0; \
                    while fallocate -l $size fill$size$n; do n=$((n + 1)); done; done 2>&1; du -sm .";
        let used = self.in_pod(full)?;
        let mib = used.lines().last().and_then(|line| line.split('\t').next()?.parse().ok());
        ensure!(mib.is_some_and(|mib: u32| (100..=160).contains(&mib)), "{used}");
        let (target, alert) = (self.target(), format!("volume default/{}", self.target()));
        eventually(seconds(120), "the alert fires", || {
            std::thread::sleep(seconds(3));
            let alerts = sh(self.rack, "quelea alerts || true")?;
            ensure!(alerts.contains("VolumeFilling") && alerts.contains(&alert), "{alerts}");
            Ok(())
        })?;
        self.replace(&format!("volume import {target} /tmp/sample.tar --replace"))
    }

    fn abandon(&mut self) -> Result<()> {
        let machine = self.rack.home_of(self.case.name, seconds(120))?;
        self.rack.cluster.vms[machine].kill()?;
        self.rack.wait_for_why(self.case.name, "abandon", seconds(120))?;
        self.volume("abandon", "")?;
        self.rack.home_of(self.case.name, seconds(120))?;
        ensure!(self.in_pod("ls -A /data")?.is_empty(), "the new volume has files");
        self.rack.power_on(machine)?;
        super::pools::plug(self.rack, machine, &format!("data{machine}"))?;
        self.replace(&format!("volume import {} /tmp/out.tar", self.target()))
    }
}

fn is_healthy(volume: &Value) -> bool {
    volume["replication"].is_null() || volume["replication"]["state"] == "healthy"
}
