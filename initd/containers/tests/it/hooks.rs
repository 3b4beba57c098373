//! OCI hooks around real containers. The hooks on the host are shell scripts.

use std::os::unix::fs::PermissionsExt as _;

use containers::pod::{Backoff, ContainerSpec, Hook, HookStage, Restart};
use containers::shim::Event;

use crate::common::{self, Bed, LONG, eventually, finish, root_or_skip, running};

/// Sets `$state`, and finds `$root` as device hooks do: through the bundle's `config.json`.
const PRELUDE: &str = r#"set -e; read -r state
bundle=$(echo "$state" | sed 's/.*"bundle":"\([^"]*\)".*/\1/')
root=$(sed 's/.*"path":"\([^"]*\)".*/\1/' "$bundle/config.json")
"#;

fn script(stage: HookStage, text: &str) -> Hook {
    let argv = ["sh".to_owned(), "-c".to_owned(), format!("{PRELUDE}{text}")].into();
    Hook { stage, path: "/bin/sh".into(), argv, env: Vec::new(), timeout_ms: 15_000 }
}

fn probe(words: &[&str]) -> Hook {
    let argv = std::iter::once(&"probe").chain(words).map(|word| (*word).to_owned()).collect();
    Hook { path: "/bin/probe".into(), argv, ..script(HookStage::StartContainer, "") }
}

#[test]
fn stages_run_in_order_with_the_oci_state() {
    if !root_or_skip("stages_run_in_order_with_the_oci_state") {
        return;
    }
    let mut bed = Bed::new("hook-stages");
    bed.netns = Some(common::netns());
    let trace = bed.root().join("trace");
    let append = |stage: HookStage| {
        let line = format!("{} $(id -u) $(readlink /proc/self/ns/net) $state", stage.name());
        script(stage, &format!("echo \"{line}\" >>\"$root/trace\""))
    };
    let hooks = vec![
        append(HookStage::Poststop),
        append(HookStage::Poststart),
        probe(&["sh", "write /from-start-container"]),
        append(HookStage::CreateContainer),
        append(HookStage::CreateRuntime),
    ];
    let container = ContainerSpec { hooks, ..bed.container(&["cat", "/from-start-container"]) };
    let (exit, log) = bed.run(container);
    assert!(exit.success());
    assert_eq!(log, "x\n");
    let trace = std::fs::read_to_string(trace).expect("trace");
    let lines: Vec<&str> = trace.lines().collect();
    let host_net = std::fs::read_link("/proc/thread-self/ns/net").expect("namespace");
    let expected = [
        ("createRuntime", "creating", true),
        ("createContainer", "creating", false),
        ("poststart", "running", true),
        ("poststop", "stopped", true),
    ];
    assert_eq!(lines.len(), expected.len(), "{trace}");
    for (line, (stage, status, on_host)) in lines.iter().zip(expected) {
        assert!(line.starts_with(&format!("{stage} 0 ")), "{line}");
        assert!(line.contains(&format!(r#""id":"pod-1-main","status":"{status}""#)), "{line}");
        assert_eq!(line.contains(&*host_net.to_string_lossy()), on_host, "{line}");
        assert_eq!(line.ends_with(r#""pid":1}"#), !on_host, "{line}");
    }
}

#[test]
fn create_container_edits_a_read_only_root_and_its_mounts_stay() {
    if !root_or_skip("create_container_edits_a_read_only_root_and_its_mounts_stay") {
        return;
    }
    let bed = Bed::new("hook-edits");
    // The pod's root user cannot enter this directory on the host.
    std::fs::set_permissions(&bed.dir, std::fs::Permissions::from_mode(0o700)).expect("chmod");
    let text = r#"echo cache >"$root/etc/cache"; ln -s ../etc/cache "$root/dev/link"
        mount -t tmpfs none "$root/tmp"; echo mounted >"$root/tmp/file"
        cat /proc/self/uid_map >"$root/tmp/map"; sleep 599981 &"#;
    let words = ["sh", "cat /dev/link", "cat /tmp/file", "write /etc/cache", "cat /tmp/map"];
    let container = ContainerSpec {
        hooks: vec![script(HookStage::CreateContainer, text)],
        read_only: true,
        init: true,
        ..bed.container(&words)
    };
    let (_, log) = bed.run(container);
    assert!(log.starts_with("cache\nmounted\nwrite /etc/cache: 30\n"), "{log}");
    if let Some((_, map)) = &bed.userns {
        assert!(log.contains(&map.outside.to_string()), "it ran in the user namespace: {log}");
    }
    assert_eq!(running("599981"), 0);
}

/// The steps of NVIDIA's `update-ldcache`: new namespaces, a fresh `/proc`, `pivot_root`.
#[test]
fn create_container_may_pivot_into_the_root() {
    if !root_or_skip("create_container_may_pivot_into_the_root") {
        return;
    }
    let bed = Bed::new("hook-pivot");
    let text = r#"cd "$root"; unshare --mount --uts --ipc --net --pid --fork sh -ec \
        'mount -t proc proc proc; pivot_root . tmp; exec /bin/probe sh "write /ld.so.cache"'"#;
    let hooks = vec![script(HookStage::CreateContainer, text)];
    let (_, log) = bed.run(ContainerSpec { hooks, ..bed.container(&["cat", "/ld.so.cache"]) });
    assert_eq!(log, "x\n");
}

#[test]
fn hooks_leave_the_same_mounts_and_descriptors_as_a_plain_launch() {
    if !root_or_skip("hooks_leave_the_same_mounts_and_descriptors_as_a_plain_launch") {
        return;
    }
    let run = |name, hooks| {
        let bed = Bed::new(name);
        let words = ["sh", "cat /proc/self/mounts", "ls /proc/1/fd"];
        let (_, log) = bed.run(ContainerSpec { hooks, ..bed.container(&words) });
        let without_options = |line: &str| line.split(',').next().map(str::to_owned);
        let mut lines: Vec<String> = log.lines().filter_map(without_options).collect();
        lines.sort();
        lines
    };
    let hooks = vec![
        script(HookStage::CreateRuntime, ""),
        script(HookStage::CreateContainer, ""),
        probe(&["true"]),
    ];
    assert_eq!(run("hook-some", hooks), run("hook-none", Vec::new()));
}

#[test]
fn a_failed_hook_fails_the_launch_with_its_reason() {
    if !root_or_skip("a_failed_hook_fails_the_launch_with_its_reason") {
        return;
    }
    let bed = Bed::new("hook-failures");
    let noisy = "seq 100000; echo no driver >/dev/stderr; exit 3";
    let slow = |stage| Hook { timeout_ms: 200, ..script(stage, "sleep 599982") };
    let missing = Hook { path: "/bin/missing".into(), ..probe(&[]) };
    for (hook, expected) in [
        (
            script(HookStage::CreateRuntime, noisy),
            "createRuntime hook /bin/sh exited with code 3: no driver",
        ),
        (
            script(HookStage::CreateContainer, noisy),
            "createContainer hook /bin/sh exited with code 3: no driver",
        ),
        (slow(HookStage::CreateRuntime), "was killed after its timeout of 200 ms"),
        (slow(HookStage::CreateContainer), "was killed after its timeout of 200 ms"),
        (probe(&["exit", "4"]), "startContainer hook /bin/probe exited with code 4"),
        (missing, "hook /bin/missing cannot be run: No such file or directory"),
    ] {
        let marker = bed.dir.join("cleaned");
        let poststop = script(HookStage::Poststop, &format!(": >{}", marker.display()));
        let hooks = vec![hook, poststop];
        let text = bed.failure(ContainerSpec { hooks, ..bed.container(&["true"]) });
        assert!(text.contains(expected), "{text}");
        std::fs::remove_file(marker).expect("poststop ran");
    }
    eventually("the slow hooks' children", || running("599982") == 0);
}

#[test]
fn a_restart_waits_for_poststop_whose_failure_is_only_logged() {
    if !root_or_skip("a_restart_waits_for_poststop_whose_failure_is_only_logged") {
        return;
    }
    let bed = Bed::new("hook-restart");
    let hooks = vec![
        script(HookStage::CreateRuntime, r#"echo up >>"$root/trace""#),
        script(HookStage::Poststop, r#"sleep 0.2; echo down >>"$root/trace"; exit 1"#),
    ];
    let container = ContainerSpec {
        hooks,
        restart: Restart::OnFailure,
        retries: Some(1),
        backoff: Backoff { first_ms: 1, ..Backoff::default() },
        ..bed.container(&["exit", "1"])
    };
    let (_, log) = bed.run(container);
    let trace = std::fs::read_to_string(bed.root().join("trace")).expect("trace");
    assert_eq!(trace, "up\ndown\nup\ndown\n");
    assert_eq!(log, "[poststop hook /bin/sh exited with code 1]\n".repeat(2));
}

#[test]
fn a_pod_stops_without_waiting_for_a_hanging_create_hook() {
    if !root_or_skip("a_pod_stops_without_waiting_for_a_hanging_create_hook") {
        return;
    }
    let bed = Bed::new("hook-stop");
    for stage in [HookStage::CreateRuntime, HookStage::CreateContainer] {
        let hooks = vec![Hook { timeout_ms: 600_000, ..script(stage, "exec sleep 599983") }];
        let container = ContainerSpec { hooks, ..bed.container(&["true"]) };
        let mut shim = bed.spawn(&bed.pod(vec![container]));
        eventually("the hook", || running("599983") == 1);
        shim.stop(None).expect("stop");
        shim.wait(LONG, |e| matches!(e, Event::Stopped)).expect("stopped");
        finish(shim);
        eventually("the hook's end", || running("599983") == 0);
    }
}
