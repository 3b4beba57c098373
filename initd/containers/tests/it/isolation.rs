//! Runs the same escape attempts here and under crun and runc. Whatever they block must be blocked
//! here too.

use std::process::{Command, Stdio};

use compact::BTreeMap;
use containers::pod::{Caps, ContainerSpec};
use containers::seccomp::{names, table};

use crate::common::{self, Bed, root_or_skip};

type Results = BTreeMap<String, String>;

fn lines(text: &str) -> Results {
    text.lines().filter_map(|l| l.split_once(' ')).map(|(k, v)| (k.into(), v.into())).collect()
}

/// An errno means that the attempt was blocked.
fn refused(value: &str) -> bool {
    value.parse::<u32>().is_ok_and(|errno| errno > 0) || value == "0 bytes" || value == "0 entries"
}

fn config(env: &[(String, String)]) -> String {
    let quoted =
        |words: Vec<String>| words.iter().map(|w| format!("\"{w}\"")).collect::<Vec<_>>().join(",");
    let allowed = names::all()
        .filter(|(_, nr)| {
            let verdict = table::profile(false).get(*nr).copied();
            verdict == Some(table::Verdict::Allow)
        })
        .map(|(name, _)| name.to_owned())
        .chain(["socket", "ioctl", "personality"].map(str::to_owned));
    let allowed = quoted(allowed.collect());
    let caps = quoted(Caps::STRICT.names().map(|n| format!("CAP_{n}")).collect());
    let env = quoted(env.iter().map(|(k, v)| format!("{k}={v}")).collect());
    format!(
        r#"{{"ociVersion":"1.0.2","process":{{"user":{{"uid":0,"gid":0}},"args":["/bin/escape"],"env":[{env}],"cwd":"/","noNewPrivileges":true,
"capabilities":{{"bounding":[{caps}],"effective":[{caps}],"permitted":[{caps}]}}}},"root":{{"path":"root"}},"hostname":"x",
"mounts":[{{"destination":"/proc","type":"proc","source":"proc"}},{{"destination":"/dev","type":"tmpfs","source":"tmpfs","options":["nosuid","mode=755","size=65536k"]}},
{{"destination":"/dev/pts","type":"devpts","source":"devpts","options":["nosuid","noexec","newinstance","ptmxmode=0666","mode=0620"]}},
{{"destination":"/dev/shm","type":"tmpfs","source":"shm","options":["nosuid","noexec","nodev","mode=1777"]}},
{{"destination":"/dev/mqueue","type":"mqueue","source":"mqueue"}},{{"destination":"/sys","type":"sysfs","source":"sysfs","options":["nosuid","noexec","nodev","ro"]}}],
"linux":{{"namespaces":[{{"type":"pid"}},{{"type":"ipc"}},{{"type":"uts"}},{{"type":"mount"}},{{"type":"network"}}],
"seccomp":{{"defaultAction":"SCMP_ACT_ERRNO","architectures":["SCMP_ARCH_X86_64"],"syscalls":[{{"names":[{allowed}],"action":"SCMP_ACT_ALLOW"}},
{{"names":["clone"],"action":"SCMP_ACT_ALLOW","args":[{{"index":0,"value":2114060288,"op":"SCMP_CMP_MASKED_EQ"}}]}},
{{"names":["clone3"],"action":"SCMP_ACT_ERRNO","errnoRet":38}}]}},
"maskedPaths":["/proc/acpi","/proc/asound","/proc/interrupts","/proc/kcore","/proc/keys","/proc/latency_stats","/proc/sched_debug","/proc/scsi","/proc/timer_list","/proc/timer_stats","/sys/firmware","/sys/devices/virtual/powercap"],
"readonlyPaths":["/proc/bus","/proc/fs","/proc/irq","/proc/sys","/proc/sysrq-trigger"]}}}}"#
    )
}

/// In a mount namespace without the second cgroup tree of a hybrid machine, on which crun refuses
/// to run.
fn peer(bed: &Bed, who: &str) -> Option<Results> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut dirs = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    if !dirs.any(|dir| dir.join(who).exists()) {
        skip::because(who, "not installed");
        return None;
    }
    let id = format!("quelea-isolation-{}", std::process::id());
    let script = format!(
        "umount -l /sys/fs/cgroup/unified 2>/dev/null; exec {who} --root {0}/{who} {1} run -b {0} {id}",
        bed.dir.display(),
        if who == "crun" { "--cgroup-manager=disabled" } else { "" }
    );
    let out = Command::new("unshare")
        .args(["-m", "sh", "-c", &script])
        .stdin(Stdio::null())
        .output()
        .expect("unshare");
    assert!(out.status.success(), "{who}: {} {}", out.status, String::from_utf8_lossy(&out.stderr));
    Some(lines(&String::from_utf8_lossy(&out.stdout)))
}

#[test]
fn everything_that_crun_and_runc_block_is_blocked_here() {
    if !root_or_skip("isolation") {
        return;
    }
    let mut bed = Bed::new("isolation");
    bed.netns = Some(common::netns());
    std::fs::copy(common::escape(), bed.root().join("bin/escape")).expect("copy");
    for dir in ["proc", "sys", "dev"] {
        std::fs::create_dir_all(bed.root().join(dir)).expect("root");
    }
    std::fs::write(bed.root().join("dev-in-image"), "").expect("file");
    let env = vec![
        ("ABSTRACT".to_owned(), "nobody-listens".to_owned()),
        ("HOST_PID".to_owned(), std::process::id().to_string()),
    ];
    std::fs::write(bed.dir.join("config.json"), config(&env)).expect("config");
    let peers: Vec<(&str, Results)> =
        ["crun", "runc"].into_iter().filter_map(|who| Some((who, peer(&bed, who)?))).collect();
    let c = ContainerSpec { env, argv: vec!["/bin/escape".into()], ..bed.container(&[]) };
    let (_, log) = bed.run(c);
    let ours = lines(&log);
    assert!(ours.len() > 190, "{log}");
    println!("{:24} {:>12} {:>12} {:>12}", "try", "ours", "crun", "runc");
    let mut weaker = Vec::new();
    for (name, value) in &ours {
        let of = |who: &str| {
            let found = peers.iter().find(|(w, _)| *w == who).and_then(|(_, f)| f.get(name));
            found.map_or("-", String::as_str)
        };
        println!("{name:24} {value:>12} {:>12} {:>12}", of("crun"), of("runc"));
        if !refused(value) && (refused(of("crun")) || refused(of("runc"))) {
            weaker.push(format!("{name}: {value}, crun {}, runc {}", of("crun"), of("runc")));
        }
    }
    assert!(weaker.is_empty(), "a peer refuses what we do not:\n{}", weaker.join("\n"));
}

/// The kernel counts what a user namespace takes for the namespace's owner as well
/// (`kernel/ucount.c`).
#[test]
fn a_pod_that_takes_all_inotify_instances_takes_its_own() {
    use std::os::fd::{AsFd as _, AsRawFd as _};

    use containers::sys;
    use containers::userns::{IdMap, create};

    if !root_or_skip("inotify") {
        return;
    }
    // How many a new pod's root gets, and what holds them.
    let take = |slot: u32| {
        let userns = create(IdMap::slot(slot).expect("slot")).expect("user namespace");
        let (read, write) = rustix::pipe::pipe().expect("pipe");
        let child = sys::clone(0, None, || {
            let entered = sys::setns(userns.as_fd(), libc::CLONE_NEWUSER)
                .and_then(|()| sys::die_with_parent())
                .and_then(|()| sys::set_uid(0));
            let mut count = 0_u32;
            // SAFETY: takes numbers only.
            #[allow(unsafe_code)]
            while entered.is_ok() && count < 10_000 && unsafe { libc::inotify_init1(0) } >= 0 {
                count += 1;
            }
            sys::write_raw(write.as_raw_fd(), &count.to_le_bytes());
            loop {
                let _ = sys::wait_signal();
            }
        });
        let (_, pidfd) = child.expect("clone");
        let mut count = [0; 4];
        rustix::io::read(&read, &mut count).expect("count");
        (u32::from_le_bytes(count), pidfd)
    };
    let first = take(30_001);
    let second = take(30_002);
    // SAFETY: takes numbers only.
    #[allow(unsafe_code)]
    let own = unsafe { libc::inotify_init1(libc::IN_CLOEXEC) };
    for (_, pidfd) in [&first, &second] {
        let _ = sys::pidfd_signal(pidfd.as_fd(), libc::SIGKILL);
        while let Err(rustix::io::Errno::INTR) = sys::reap_pidfd(pidfd.as_fd(), true) {}
    }
    assert!(first.0 > 0 && second.0 == first.0, "{} and then {}", first.0, second.0);
    assert!(own >= 0, "none is left for the machine's root");
}
