//! Mounts of a path within a volume.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};
use std::sync::atomic::{AtomicBool, Ordering};

use containers::pod::{Bind, ContainerSpec, Kind, PodSpec, Volume, VolumeMount};
use containers::shim::Event;
use rustix::fs::{CWD, RenameFlags};

use crate::common::{Bed, LONG, finish, part, root_or_skip};

/// A bed with the directories `volume/inside` and `beside`. The `file` in each holds that name.
fn bed(name: &str) -> Bed {
    let bed = Bed::new(name);
    for name in ["volume/inside", "beside"] {
        fs::create_dir_all(bed.dir.join(name)).expect("directory");
        fs::write(bed.dir.join(name).join("file"), format!("{name}\n")).expect("file");
    }
    bed
}

/// A container with a part of the volume at `/data`, and without the log of an earlier one.
fn mounting(bed: &Bed, subpath: &str, words: &[&str]) -> ContainerSpec {
    let _ = fs::remove_file(bed.pod_dir().join("logs/main.log"));
    let (source, subpath) = (bed.dir.join("volume"), Some(subpath.to_owned()));
    let bind = Bind {
        source,
        subpath,
        target: "/data".into(),
        read_only: false,
        idmap: true,
        managed: false,
    };
    ContainerSpec { binds: vec![bind], ..bed.container(words) }
}

#[test]
fn a_missing_subpath_is_created_like_the_root_of_the_volume() {
    if !root_or_skip("subpath-new") {
        return;
    }
    let bed = bed("subpath-new");
    let volume = bed.dir.join("volume");
    chown(&volume, Some(33), Some(29)).expect("owner");
    fs::set_permissions(&volume, fs::Permissions::from_mode(0o2770)).expect("mode");
    let writer = mounting(&bed, "a/b", &["sh", "write /data/x"]);
    assert_eq!(bed.run(ContainerSpec { user: "web".into(), ..writer }).1, "write /data/x: ok\n");
    for name in ["a", "a/b"] {
        let seen = fs::metadata(volume.join(name)).expect(name);
        assert_eq!((seen.uid(), seen.gid(), seen.mode() & 0o7777), (33, 29, 0o2770), "{name}");
    }
    assert!(volume.join("a/b/x").exists());
}

#[test]
fn a_subpath_follows_links_only_within_the_volume() {
    if !root_or_skip("subpath-links") {
        return;
    }
    let bed = bed("subpath-links");
    let volume = bed.dir.join("volume");
    symlink(bed.dir.join("beside"), volume.join("absolute")).expect("link");
    for (name, to) in [("current", "inside"), ("up", "../beside"), ("broken", "nothing")] {
        symlink(to, volume.join(name)).expect("link");
    }
    for (subpath, cause) in [
        ("absolute", "leads out of the volume"),
        ("up/file", "leads out of the volume"),
        ("up/new", "leads out of the volume"),
        ("broken", "is broken"),
        ("inside/file/below", "is not a directory"),
        ("../beside", "expected a relative path"),
    ] {
        let container = mounting(&bed, subpath, &["true"]);
        let why = match bed.pod(vec![container.clone()]).check() {
            Ok(()) => bed.failure(container),
            Err(error) => error.to_string(),
        };
        assert!(why.contains("subpath") && why.contains(cause), "{subpath}: {why}");
    }
    assert!(!bed.dir.join("beside/new").exists() && !volume.join("nothing").exists());
    let file = mounting(&bed, "current/file", &["cat", "/data"]);
    assert_eq!(bed.run(file).1, "volume/inside\n");
}

#[test]
fn a_subpath_that_changes_during_the_launch_stays_in_the_volume() {
    if !root_or_skip("subpath-swap") {
        return;
    }
    let bed = bed("subpath-swap");
    let (inside, link) = (bed.dir.join("volume/inside"), bed.dir.join("volume/link"));
    symlink("../beside", &link).expect("link");
    let stop = AtomicBool::new(false);
    let launch = |_| {
        let mut shim = bed.spawn(&bed.pod(vec![mounting(&bed, "inside", &["cat", "/data/file"])]));
        shim.wait(LONG, |e| matches!(e, Event::Stopped)).expect("events");
        finish(shim);
        bed.log("main")
    };
    let logs = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                rustix::fs::renameat_with(CWD, &inside, CWD, &link, RenameFlags::EXCHANGE)
                    .expect("exchange");
            }
        });
        // The thread above must stop even if a launch panics.
        let launches = || (0..part(40)).map(launch).collect::<String>();
        let logs = std::panic::catch_unwind(std::panic::AssertUnwindSafe(launches));
        stop.store(true, Ordering::Relaxed);
        logs.expect("launches")
    });
    assert!(logs.lines().all(|line| line == "volume/inside"), "{logs}");
}

#[test]
fn a_volume_in_memory_has_subpaths() {
    if !root_or_skip("subpath-memory") {
        return;
    }
    let bed = Bed::new("subpath-memory");
    let volume = Volume {
        name: "work".into(),
        size_bytes: 1 << 20,
        mode: 0o755,
        owner: (33, 34),
        is_shared: false,
    };
    let mount = |subpath: Option<&str>, target: &str, read_only| VolumeMount {
        volume: "work".into(),
        subpath: subpath.map(str::to_owned),
        target: target.into(),
        read_only,
    };
    let writes = ContainerSpec {
        name: "writes".into(),
        kind: Kind::Init,
        volumes: vec![mount(Some("conf"), "/out", false)],
        user: "web".into(),
        ..bed.container(&["sh", "write /out/a"])
    };
    let reads = ContainerSpec {
        volumes: vec![mount(None, "/all", false), mount(Some("conf/a"), "/etc/a", true)],
        ..bed.container(&["sh", "ls /all", "write /etc/a", "cat /etc/a"])
    };
    let mut shim = bed.spawn(&PodSpec { volumes: vec![volume], ..bed.pod(vec![writes, reads]) });
    shim.wait(LONG, |e| matches!(e, Event::Stopped)).expect("events");
    finish(shim);
    assert_eq!(bed.log("writes"), "write /out/a: ok\n");
    assert_eq!(bed.log("main"), "conf\nwrite /etc/a: 30\nx\n");
}

#[test]
fn mount_points_are_created_in_a_read_only_volume_but_not_in_a_host_path() {
    if !root_or_skip("nested") {
        return;
    }
    let bed = bed("nested");
    let nested = |managed| {
        let words = ["sh", "cat /data/db/file", "write /data/x", "write /data/db/x"];
        let mut container = mounting(&bed, "inside", &words);
        let outer = Bind { read_only: true, managed, ..container.binds.remove(0) };
        let (source, target) = (bed.dir.join("beside"), "/data/db".to_owned());
        let inner = Bind { source, subpath: None, target, read_only: false, ..outer.clone() };
        ContainerSpec { binds: vec![outer, inner], ..container }
    };
    let why = bed.failure(nested(false));
    assert!(why.contains("cannot create the mount point /data/db"), "{why}");
    assert_eq!(bed.run(nested(true)).1, "beside\nwrite /data/x: 30\nwrite /data/db/x: ok\n");
}

#[test]
fn a_working_directory_is_created_in_a_read_only_root() {
    if !root_or_skip("read_only_workdir") {
        return;
    }
    let bed = bed("read-only-workdir");
    let (workdir, plain) = ("/new/work".into(), bed.container(&["sh", "write x"]));
    assert_eq!(bed.run(ContainerSpec { read_only: true, workdir, ..plain }).1, "write x: 30\n");
}
