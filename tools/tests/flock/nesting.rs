//! Programs that make cgroups, namespaces or mounts. They come from this machine's `/usr`.

use std::fs;

use crate::support::{Flock, eventually};

/// A service that leaves a file when systemd stops it.
const SERVICE: &str = "[Unit]\nDefaultDependencies=no\nConflicts=shutdown.target
Before=shutdown.target\n[Service]\nExecStart=/bin/sleep 1d
ExecStop=/bin/sh -c 'echo stopped in order >/data/end'\n";

const TARGET: &str = "[Unit]\nDefaultDependencies=no\nWants=web.service systemd-journald.service\n";

/// A flock with the image `host`, which has its programs from a mount of `/usr`.
fn flock(test: &str) -> Flock {
    let flock = Flock::up(test, 1);
    let root = flock.dir.join("host");
    for dir in ["etc/systemd/system", "tmp", "var/tmp", "root"] {
        fs::create_dir_all(root.join(dir)).unwrap();
    }
    for dir in ["bin", "sbin", "lib", "lib64"] {
        std::os::unix::fs::symlink(format!("usr/{dir}"), root.join(dir)).unwrap();
    }
    for (path, text) in [
        ("etc/passwd", "root:x:0:0::/root:/bin/sh\nweb:x:1001:1001::/dev/shm:/bin/sh\n"),
        ("etc/group", "root:x:0:\nweb:x:1001:\n"),
        ("etc/systemd/system/web.service", SERVICE),
        ("etc/systemd/system/default.target", TARGET),
    ] {
        fs::write(root.join(path), text).unwrap();
    }
    flock.ok(&["image", "push", &root.display().to_string(), "--tag", "host"]);
    flock.line("node set n1 grants.host_paths+=/usr");
    flock
}

/// A spec with the volume `data`, and a container for each line of keys.
fn spec(app: &str, data: &str, containers: &[&str]) -> String {
    let mut text = format!(
        "app = '{app}'\nupdate.watch = '1s'\n\
         volume = [{{ name = 'usr', kind = 'host', path = '/usr' }}, {{ name = 'data', {data} }}]\n"
    );
    for (number, keys) in containers.iter().enumerate() {
        text += &format!(
            "[[container]]\nname = 'c{number}'\nimage = 'host'\n{keys}\nmounts = [\
             {{ volume = 'usr', path = '/usr', read_only = true }}, \
             {{ volume = 'data', path = '/data', read_only = {} }}]\n",
            number > 0
        );
    }
    text
}

/// The output of a script in a container, or its errors.
fn sh(flock: &Flock, pod: &str, container: &str, script: &str) -> Result<String, String> {
    let said = flock.say(&["exec", pod, "-c", container, "--", "sh", "-ec", script]);
    if said.code == 0 { Ok(said.out) } else { Err(said.err) }
}

#[test]
fn systemd_has_a_cgroup_tree_within_its_limits_and_stops_in_order() {
    skip::unless_installed(&["systemctl"]);
    let flock = flock("systemd");
    let keys = "command = ['/lib/systemd/systemd']\nprofile = 'compat'";
    let text = spec("os", "kind = 'named'", &[keys]);
    flock.ok(&["run", &flock.file("os.toml", &text)]);
    let sh = |script: &str| sh(&flock, "os.0", "c0", script);
    let is_up = || sh("grep -q . /sys/fs/cgroup/system.slice/web.service/cgroup.procs").is_ok();
    eventually("the service runs", is_up);
    eventually("the journal runs", || sh("systemctl is-active systemd-journald").is_ok());
    for script in ["echo max >cgroup.max.depth", "echo 1 >cgroup.kill", "mkdir -p $(seq -s/ 11)"] {
        assert!(sh(&format!("cd /sys/fs/cgroup; {script}")).is_err(), "{script}");
    }

    // The container's next run gets a new tree.
    sh("mkdir /sys/fs/cgroup/old; systemctl --no-block exit 1").unwrap();
    eventually("it has booted again", || sh("test ! -e /sys/fs/cgroup/old").is_ok() && is_up());
    sh("rm -f /data/end").unwrap();
    flock.line("restart os");
    eventually("the new pod runs", is_up);
    assert_eq!(sh("cat /data/end").unwrap(), "stopped in order\n");
}

#[test]
fn chromiums_sandbox_and_buildah_work_with_the_grant_for_user_namespaces() {
    skip::unless_installed(&["chromium", "buildah", "busybox"]);
    let flock = flock("userns");
    let browse = "TMPDIR=/dev/shm /usr/lib/chromium/chromium --headless --disable-gpu \
                  --disable-quic --disable-background-networking --disable-component-update \
                  --dump-dom 'data:text/html,<script>document.write(6 * 7)</script>'";
    let build = "cd /data; cp /usr/bin/busybox .
        echo '{\"default\": [{\"type\": \"insecureAcceptAnything\"}]}' >policy
        printf 'FROM scratch\\nCOPY busybox /\\nRUN [\"/busybox\", \"expr\", \"6\", \"*\", \"7\"]' >F
        buildah --root store --storage-driver overlay build --isolation chroot \
            --signature-policy policy -f F .";
    flock.line("node set n1 grants.namespace.ci.host_access+=userns");
    for (app, access) in [("ci/plain", "[]"), ("ci/nested", "['userns']")] {
        let keys = format!("command = ['sleep', '1d']\nprofile = 'compat'\nhost_access = {access}");
        let text = spec(app, "kind = 'scratch'", &[&keys, &format!("{keys}\nuser = 'web'")]);
        flock.ok(&["run", &flock.file("app.toml", &text)]);
        for (container, script) in [("c1", browse), ("c0", build)] {
            let result = sh(&flock, &format!("{app}.0"), container, script);
            let works = result.as_ref().is_ok_and(|out| out.contains("42"));
            assert_eq!(works, app == "ci/nested", "{app}: {script}: {result:?}");
        }
    }
    let ids = sh(&flock, "ci/nested.0", "c0", "cat /proc/self/uid_map").unwrap();
    assert_ne!(ids.split_whitespace().nth(1), Some("0"), "its root is the node's");
}

#[test]
fn a_sidecars_mount_reaches_the_app_only_in_a_volume_that_propagates() {
    let flock = flock("propagate");
    flock.line("node set n1 grants.namespace.default.host_access+=SYS_ADMIN");
    let app = "command = ['sleep', '1d']";
    let mounter = format!("{app}\nhost_access = ['SYS_ADMIN']");
    for propagates in [false, true] {
        let data = format!("kind = 'empty', propagate = {propagates}");
        flock.ok(&["run", &flock.file("app.toml", &spec("player", &data, &[&mounter, app]))]);
        let sees_file = || sh(&flock, "player.0", "c1", "test -e /data/file").is_ok();
        sh(&flock, "player.0", "c0", "mount -t tmpfs none /data; touch /data/file").unwrap();
        assert_eq!(sees_file(), propagates);
        if propagates {
            sh(&flock, "player.0", "c1", "kill 1").ok();
            let restarts = || flock.pods("n1", "player")[0]["restarts"] == 1;
            eventually("the app's next run sees it too", || restarts() && sees_file());
            sh(&flock, "player.0", "c0", "umount /data").unwrap();
            sh(&flock, "player.0", "c1", "test ! -e /data/file").unwrap();
        }
    }
}

/// systemd does that at its start.
#[test]
fn a_program_may_close_its_terminal_and_open_the_console_later() {
    let flock = flock("console");
    let script = "exec <&- >&- 2>&-; sleep 1; echo reopened >/dev/console; sleep 1d";
    let keys = format!("command = ['sh', '-c', '{script}']\nstdin = 'terminal'\ninit = false");
    flock.ok(&["run", &flock.file("os.toml", &spec("os", "kind = 'scratch'", &[&keys]))]);
    eventually("the log has it", || flock.ok(&["logs", "os.0"]).contains("reopened"));
}
