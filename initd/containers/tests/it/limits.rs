//! Limits that hold: on a kernel with the controllers, which a developer's machine may lack and the
//! machine tests do not.
//!
//! `QUELEA_TEST_DISK` names a disk that may be overwritten, for the limits on disks.

use std::path::PathBuf;

use containers::cgroup::{Cgroups, Usage, pod_cpu_us, usage};
use containers::pod::{ContainerSpec, Device, HugePages, IoLimit, Kind, PodSpec, Resources};
use containers::shim::{Condition, Event};
use skip::KnownGap;

use crate::common::{Bed, LONG, eventually, finish, probe, root_or_skip};

/// A bed, on a machine with these controllers; otherwise says what is missing.
fn bed(name: &str, controllers: &[&str]) -> Option<Bed> {
    if !root_or_skip(name) {
        return None;
    }
    let there = Cgroups::probe().map(|c| c.controllers).unwrap_or_default();
    let missing: Vec<_> = controllers.iter().filter(|c| !there.iter().any(|t| t == **c)).collect();
    let bed = Bed::new(name);
    if !missing.is_empty() {
        skip::listed(name, KnownGap::Controllers, format_args!("the machine lacks {missing:?}"));
        return None;
    }
    if bed.node.is_none() {
        skip::because(name, "no cgroup could be made");
        return None;
    }
    Some(bed)
}

fn limited(bed: &Bed, resources: Resources, words: &[&str]) -> ContainerSpec {
    ContainerSpec { resources, ..bed.container(words) }
}

fn usage_of(bed: &Bed, container: &str) -> Usage {
    let node = bed.node.as_ref().expect("cgroup");
    usage(&node.pod("pod-1").join(container))
}

fn clear_log(bed: &Bed) {
    std::fs::remove_file(bed.pod_dir().join("logs/main.log")).expect("log");
}

/// `read N KiB in M ms`: M.
fn milliseconds(log: &str) -> u64 {
    let number = log.trim().strip_suffix(" ms").and_then(|l| l.rsplit(' ').next()?.parse().ok());
    number.unwrap_or_else(|| panic!("{log}"))
}

#[test]
fn memory_and_pids_are_bounded_and_an_oom_kill_is_recognised() {
    let Some(bed) = bed("oom", &["memory", "pids"]) else { return };
    let memory = Resources {
        memory_max_bytes: Some(32 << 20),
        swap_max_bytes: Some(0),
        ..Resources::default()
    };
    let (exit, log) = bed.run(limited(&bed, memory.clone(), &["eat", "500"]));
    assert!(exit.oom && exit.signal == Some(libc::SIGKILL), "{exit:?} {log}");
    // A child that eats takes the whole container with it: nobody goes on half dead.
    let (exit, log) = bed.run(limited(&bed, memory.clone(), &["sh", "eat 500", "write /survived"]));
    assert!(exit.oom && !log.contains("survived"), "{exit:?} {log}");
    assert!(!bed.root().join("survived").exists());
    // The same end by other causes is not called that.
    for words in [["exit", "137"], ["raise", "9"]] {
        let (exit, _) = bed.run(limited(&bed, memory.clone(), &words));
        assert!(!exit.oom, "{words:?}: {exit:?}");
    }
    let pids = Resources { pids_max: Some(20), ..Resources::default() };
    let mut shim = bed.spawn(&bed.pod(vec![limited(&bed, pids, &["bomb"])]));
    eventually("the limit", || bed.log("main").contains("refused 11 after"));
    let usage = usage_of(&bed, "main");
    assert!(usage.pids.is_some_and(|n| n <= 20), "{usage:?}");
    assert!(usage.pids_max_events.is_some_and(|n| n > 0), "{usage:?}");
    shim.stop(Some(0)).expect("stop");
    shim.wait(LONG, |e| matches!(e, Event::Stopped)).expect("events");
    finish(shim);
}

/// They must not depend on the shell or unit that started the agent.
#[test]
fn limits_and_priority_are_the_same_whoever_started_the_agent() {
    if !root_or_skip("inherited") {
        return;
    }
    // SAFETY: numbers, and pointers to a limit of this process, which is this test's own.
    #[allow(unsafe_code)]
    unsafe {
        for (resource, soft) in [
            (libc::RLIMIT_NOFILE, 700),
            (libc::RLIMIT_CORE, 1 << 20),
            (libc::RLIMIT_STACK, 16 << 20),
        ] {
            let mut limit = std::mem::zeroed::<libc::rlimit>();
            libc::getrlimit(resource, &raw mut limit);
            limit.rlim_cur = soft;
            assert_eq!(libc::setrlimit(resource, &raw const limit), 0);
        }
        libc::setpriority(libc::PRIO_PROCESS, 0, 7);
        libc::prctl(libc::PR_SET_TIMERSLACK, 1_000_000, 0, 0, 0);
        libc::signal(libc::SIGUSR2, libc::SIG_IGN);
    }
    let bed = Bed::new("inherited");
    let files = |log: &str| {
        let line = log.lines().find(|line| line.starts_with("Max open files")).expect("limit");
        line.split_whitespace().nth(3).and_then(|n| n.parse::<u64>().ok()).expect("number")
    };
    let (_, log) = bed.run(bed.container(&["cat", "/proc/self/limits", "/proc/self/status"]));
    // Without CAP_SYS_RESOURCE the hard limit stays as it is.
    assert!(files(&log) > 700, "{log}");
    let limit = |name: &str| {
        let line = log.lines().find_map(|line| line.strip_prefix(name)).expect("limit");
        line.split_whitespace().next().map(str::to_owned)
    };
    assert_eq!(limit("Max core file size").as_deref(), Some("0"));
    assert_eq!(limit("Max stack size").as_deref(), Some("8388608"));
    // Rust ignores SIGPIPE (13) itself.
    assert_eq!(limit("SigIgn:").as_deref(), Some("0000000000001000"));
    clear_log(&bed);
    let (_, log) = bed.run(bed.container(&["priority"]));
    assert_eq!(log, "nice 0 slack 50000\n");
    clear_log(&bed);
    let own = containers::pod::Rlimit::named("nofile", 90, 100).expect("known");
    let asked =
        ContainerSpec { rlimits: vec![own], ..bed.container(&["cat", "/proc/self/limits"]) };
    assert_eq!(files(&bed.run(asked).1), 90, "the spec wins");
}

#[test]
fn a_pods_limit_is_one_for_all_its_containers() {
    let Some(bed) = bed("podpids", &["pids"]) else { return };
    let other =
        ContainerSpec { name: "other".into(), kind: Kind::Sidecar, ..bed.container(&["bomb"]) };
    let resources = Resources { pids_max: Some(24), ..Resources::default() };
    let spec = PodSpec { resources, ..bed.pod(vec![other, bed.container(&["bomb"])]) };
    let shim = bed.spawn(&spec);
    eventually("the limit", || {
        ["main", "other"].iter().all(|c| bed.log(c).contains("refused 11 after"))
    });
    let of = |container| usage_of(&bed, container).pids.expect("pids");
    let (main, other) = (of("main"), of("other"));
    assert!(main + other <= 24 && main > 0 && other > 0, "{main} and {other}");
    finish(shim);
}

#[test]
fn above_memory_high_a_container_is_throttled_and_reports_pressure() {
    let Some(bed) = bed("high", &["memory"]) else { return };
    let memory = Resources {
        memory_high_bytes: Some(8 << 20),
        memory_max_bytes: Some(64 << 20),
        swap_max_bytes: Some(0),
        ..Resources::default()
    };
    let mut shim = bed.spawn(&bed.pod(vec![limited(&bed, memory, &["hold", "10"])]));
    eventually("use above the limit", || {
        let now = usage_of(&bed, "main");
        now.memory_high_events.is_some_and(|n| n > 0)
            && now.memory_bytes.is_some_and(|b| b > 8 << 20)
    });
    eventually("pressure", || {
        usage_of(&bed, "main").memory_pressure.is_some_and(|p| p.some.total_us > 0)
    });
    let now = usage_of(&bed, "main");
    assert_eq!((now.oom_kills, now.memory_max_events), (Some(0), Some(0)), "{now:?}");
    shim.stop(Some(0)).expect("stop");
    let events = shim.wait(LONG, |e| matches!(e, Event::Stopped)).expect("events");
    assert!(
        !events.iter().any(|e| matches!(e, Event::Exited { exit, .. } if exit.oom)),
        "{events:?}"
    );
    finish(shim);
}

#[test]
fn a_processor_is_given_in_parts_and_only_where_it_may_be_used() {
    let Some(bed) = bed("cpu", &["cpu"]) else { return };
    let fifth = Resources { cpu_max_milli: Some(200), ..Resources::default() };
    let mut shim = bed.spawn(&bed.pod(vec![limited(&bed, fifth, &["spin", "600000"])]));
    shim.wait(LONG, |e| matches!(e, Event::Started { .. })).expect("start");
    eventually("being held back", || {
        let now = usage_of(&bed, "main");
        now.cpu_throttled.is_some_and(|n| n >= 5)
            && now.cpu_pressure.is_some_and(|p| p.some.total_us > 0)
    });
    let (before, begun) = (usage_of(&bed, "main"), std::time::Instant::now());
    eventually("ten more periods", || {
        usage_of(&bed, "main").cpu_throttled >= before.cpu_throttled.map(|n| n + 10)
    });
    let used = usage_of(&bed, "main").cpu_us.zip(before.cpu_us).map_or(0, |(a, b)| a - b);
    let share = used as f64 / begun.elapsed().as_micros() as f64;
    println!("a fifth of a processor: {share:.3}");
    assert!(share < 0.3, "{share}");
    finish(shim);
}

/// It needs no controller: every cgroup counts CPU time, and the full pipe holds the program back.
#[test]
fn the_cpu_for_logs_counts_against_the_limit_and_in_the_pods_usage() {
    let Some(bed) = bed("logcpu", &[]) else { return };
    let node = bed.node.as_ref().expect("cgroup");
    let tenth = Resources { cpu_max_milli: Some(100), ..Resources::default() };
    let mut shim = bed.spawn(&bed.pod(vec![limited(&bed, tenth, &["flood", "2000000000"])]));
    shim.wait(LONG, |e| matches!(e, Event::Started { .. })).expect("start");
    let shim_us = || usage(&node.shim("pod-1")).cpu_us.expect("the shim's time");
    let pod_us = || pod_cpu_us(&node.pod("pod-1")).expect("the pod's time");
    // A pause follows its work, so the sample must begin, as it ends, just after some work.
    let idle_us = shim_us();
    eventually("the first work on the log", || shim_us() > idle_us + 100_000);
    let (begun, pod_before, shim_before) = (std::time::Instant::now(), pod_us(), shim_us());
    eventually("work on the log", || shim_us() > shim_before + 300_000);
    let parts_us = shim_us() + usage_of(&bed, "main").cpu_us.expect("the container's time");
    assert!(pod_us() >= parts_us, "the pod's usage includes its shim's");
    let used = pod_us() - pod_before;
    let share = used as f64 / begun.elapsed().as_micros() as f64;
    println!("a tenth of a processor, with logs: {share:.3}");
    assert!(share < 0.15, "{share}");
    // The shim serves its clients while it leaves the pipe alone.
    finish(shim);
}

#[test]
fn a_cpuset_is_where_a_container_runs_whatever_it_asks_for() {
    let Some(bed) = bed("cpuset", &["cpuset"]) else { return };
    if std::thread::available_parallelism().is_ok_and(|n| n.get() < 2) {
        skip::because("cpuset", "one processor");
        return;
    }
    for cpu in ["0", "1"] {
        let one = Resources {
            cpus: Some(cpu.into()),
            memory_nodes: Some("0".into()),
            ..Resources::default()
        };
        let (_, log) = bed.run(limited(&bed, one, &["cat", "/proc/self/status"]));
        assert!(log.contains(&format!("Cpus_allowed_list:\t{cpu}\n")), "{log}");
        assert!(log.contains("Mems_allowed_list:\t0\n"), "{log}");
        clear_log(&bed);
    }
    // A processor that is not there is a condition of the machine, not a pod that runs anywhere.
    let none = Resources { cpus: Some("4000".into()), ..Resources::default() };
    let mut shim = bed.spawn(&bed.pod(vec![limited(&bed, none, &["true"])]));
    let events = shim.wait(LONG, |e| matches!(e, Event::Stopped)).expect("events");
    let told = |e: &Event| matches!(e, Event::Condition(Condition::NoLimit { file, .. }) if file == "cpuset.cpus");
    assert!(events.iter().any(told), "{events:?}");
    finish(shim);
}

#[test]
fn huge_pages_are_counted() {
    let Some(bed) = bed("huge", &["hugetlb"]) else { return };
    let pool = std::fs::read_to_string("/sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages");
    if pool.ok().and_then(|n| n.trim().parse::<u32>().ok()).is_none_or(|n| n < 4) {
        skip::listed("huge", KnownGap::HugePages, "fewer than 4 free pages of 2 MiB");
        return;
    }
    let pages = |max_bytes| Resources {
        huge_pages: vec![HugePages { page_bytes: 2 << 20, max_bytes }],
        ..Resources::default()
    };
    let (exit, log) = bed.run(limited(&bed, pages(4 << 20), &["huge-pages", "4"]));
    assert_eq!((exit.signal, log.as_str()), (Some(libc::SIGBUS), "page 1\npage 2\n"));
    clear_log(&bed);
    let (exit, log) = bed.run(limited(&bed, pages(8 << 20), &["huge-pages", "4"]));
    assert_eq!((exit.code, log.lines().count()), (Some(0), 4), "{log}");
}

#[test]
fn a_disk_is_read_and_written_no_faster_than_allowed() {
    const LIMIT: u64 = 512 << 10;
    const KIB: u64 = 1024;
    let Some(bed) = bed("disk", &["io"]) else { return };
    let Some(disk) = std::env::var_os("QUELEA_TEST_DISK").map(PathBuf::from) else {
        skip::listed("disk", KnownGap::SpareDisk, "QUELEA_TEST_DISK names none");
        return;
    };
    let run = |words: &[&str], io: Vec<IoLimit>| {
        let device = Device { name: "disk".into(), source: disk.clone(), read_only: false };
        let c = ContainerSpec {
            devices: vec![device],
            // Stays a moment, so that its cgroup can be read.
            ..limited(&bed, Resources { io, ..Resources::default() }, words)
        };
        let (exit, log) = bed.run(c);
        assert_eq!(exit.code, Some(0), "{log}");
        clear_log(&bed);
        milliseconds(&log)
    };
    let kib = KIB.to_string();
    for how in ["read", "write"] {
        let limit = IoLimit {
            device: disk.clone(),
            read_bytes_per_s: (how == "read").then_some(LIMIT),
            write_bytes_per_s: (how == "write").then_some(LIMIT),
            read_ops_per_s: None,
            write_ops_per_s: None,
        };
        let words = ["direct", how, "/dev/disk", &kib];
        let (free, held) = (run(&words, vec![]), run(&words, vec![limit]));
        println!("{how} of {KIB} KiB: {free} ms, and {held} ms at {LIMIT} B/s");
        // The kernel lets through what a slice of time allows before it counts.
        let least = KIB * 1024 * 1000 / LIMIT * 3 / 4;
        assert!(held >= least, "{how}: {held} ms, at least {least}");
        assert!(free < held, "{how}: {free} ms without a limit");
    }
    let ops = IoLimit {
        device: disk.clone(),
        read_bytes_per_s: None,
        write_bytes_per_s: None,
        read_ops_per_s: Some(8),
        write_ops_per_s: None,
    };
    // 16 reads of 64 KiB.
    let held = run(&["direct", "read", "/dev/disk", &kib], vec![ops]);
    assert!(held >= 1400, "16 reads at 8 a second took {held} ms");
}

#[test]
fn disk_reads_and_writes_are_counted() {
    let Some(bed) = bed("iostat", &["io"]) else { return };
    let Some(disk) = std::env::var_os("QUELEA_TEST_DISK").map(PathBuf::from) else {
        skip::listed("iostat", KnownGap::SpareDisk, "QUELEA_TEST_DISK names none");
        return;
    };
    let device = Device { name: "disk".into(), source: disk, read_only: false };
    let c = ContainerSpec {
        devices: vec![device],
        ..bed.container(&["sh", "direct-read /dev/disk", "sleep 600000"])
    };
    let shim = bed.spawn(&bed.pod(vec![c]));
    eventually("the read", || bed.log("main").contains(" ms"));
    let now = usage_of(&bed, "main");
    assert!(now.read_bytes.is_some_and(|b| b >= 256 << 10), "{now:?}");
    assert!(now.reads.is_some_and(|n| n >= 4), "{now:?}");
    assert!(now.io_pressure.is_some(), "{now:?}");
    finish(shim);
}

/// A process of this test in a cgroup.
fn sleeper_in(dir: &std::path::Path) -> std::process::Child {
    let child =
        std::process::Command::new(probe()).args(["sleep", "600000"]).spawn().expect("probe");
    std::fs::write(dir.join("cgroup.procs"), child.id().to_string()).expect("its cgroup");
    child
}

#[test]
fn pods_of_an_earlier_build_keep_their_cgroup_until_they_end() {
    if !root_or_skip("former cgroup") {
        return;
    }
    let Some(root) = Cgroups::probe() else {
        return skip::because("former cgroup", "no cgroup v2");
    };
    let name = format!("quelea-initd-former-{}", std::process::id());
    let before = root.node(&name).expect("the former place");
    std::fs::create_dir(before.pod("old")).expect("a pod");
    let mut pod = sleeper_in(&before.pod("old"));

    // As systemd delegates it: with a process of the service.
    let unit = root.root.join(format!("{name}.service"));
    std::fs::create_dir(&unit).expect("a delegated cgroup");
    let mut keeper = sleeper_in(&unit);
    let delegated = root.delegated(&format!("/{name}.service")).expect("delegated");
    let procs =
        |dir: &str| std::fs::read_to_string(unit.join(dir).join("cgroup.procs")).expect(dir);
    assert_eq!((procs("."), procs("holder")), (String::new(), format!("{}\n", keeper.id())));

    let node = delegated.node_after(&root, &name).expect("a node's cgroup");
    assert_eq!(node.pod("old"), before.pod("old"));
    assert!(node.pod("new").starts_with(&unit) && node.shim("old").starts_with(&unit));
    assert!(node.pods().expect("pods").contains("old"));
    node.remove_pod("old").expect("the pod ends");
    assert!(!pod.wait().expect("killed").success());
    assert!(!root.root.join(&name).exists(), "the former place goes with its last pod");
    assert!(node.pod("old").starts_with(&unit));

    node.remove().expect("the node's cgroup");
    keeper.kill().expect("kill");
    keeper.wait().expect("wait");
    for dir in [unit.join("holder"), unit] {
        eventually("its cgroup is empty", || std::fs::remove_dir(&dir).is_ok());
    }
}
