//! A node with a nearly full disk keeps its reserve free, and explains what it refuses.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::{Flock, eventually, hello_spec, pids_with};

const MIB: i64 = 1 << 20;

/// A small ext4 as the state of one node, mounted where only that node sees it.
pub(crate) struct SmallDisk {
    /// The path from outside the node.
    at: PathBuf,
}

fn sh(program: &str, args: &[&str]) {
    let done = Command::new(program).args(args).output().unwrap();
    assert!(done.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&done.stderr));
}

impl SmallDisk {
    /// Restarts the node's agent on the new, empty disk.
    pub(crate) fn new(flock: &Flock, node: &str, mib: u64) -> Self {
        Self::formatted(flock, node, mib, &[])
    }

    /// `options` are for mkfs.ext4.
    fn formatted(flock: &Flock, node: &str, mib: u64, options: &[&str]) -> Self {
        let image = flock.dir.join(format!("{node}.img"));
        let run = flock.run_dir().join("nodes").join(node);
        let state = Path::new("/var/lib/quelea-dev").join(&flock.name).join(node);
        std::fs::File::create(&image).unwrap().set_len(mib << 20).unwrap();
        let (file, dir) = (image.display().to_string(), state.display().to_string());
        sh("mkfs.ext4", &[options, &["-q", "-F", "-m", "0", "-J", "size=4", &file]].concat());
        let pid = std::fs::read_to_string(run.join("pid")).unwrap();
        sh("nsenter", &["-t", pid.trim(), "-m", "mount", "-o", "loop", &file, &dir]);
        for agent in pids_with(&format!("agent --config {}", run.join("node.toml").display())) {
            sh("kill", &["-KILL", &agent.to_string()]);
        }
        let at = Path::new("/proc").join(pid.trim()).join("root").join(dir.trim_start_matches('/'));
        eventually("it has begun anew", || at.join("ballast.inodes").exists());
        Self { at }
    }

    /// The reserve that the node keeps free.
    fn reserve_bytes(&self) -> u64 {
        let seen = rustix::fs::statvfs(&self.at).unwrap();
        imagefs::Limits::reserve_of(seen.f_blocks * seen.f_frsize)
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        let seen = rustix::fs::statvfs(&self.at).unwrap();
        seen.f_bavail * seen.f_frsize
    }

    /// Fills the disk until `more_bytes` beyond the reserve are free; it may be negative.
    fn leave(&self, more_bytes: i64) {
        let bytes = self.reserve_bytes().checked_add_signed(more_bytes).unwrap();
        let filler = std::fs::File::create(self.at.join("filler")).unwrap();
        rustix::fs::fsync(&filler).unwrap();
        let size = self.free_bytes().checked_sub(bytes).expect("more than is free");
        rustix::fs::fallocate(&filler, rustix::fs::FallocateFlags::empty(), 0, size).unwrap();
    }

    fn free_inodes(&self) -> u64 {
        rustix::fs::statvfs(&self.at).unwrap().f_ffree
    }

    /// Takes all free inodes, as another program on the machine might.
    fn take_inodes(&self, name: &str) {
        let dir = self.at.join("foreign");
        std::fs::create_dir_all(&dir).unwrap();
        (0..).find(|number| std::fs::write(dir.join(format!("{name}{number}")), "").is_err());
    }

    fn empty(&self) {
        std::fs::remove_file(self.at.join("filler")).unwrap();
    }
}

/// Three nodes; the last has a disk of 256 MiB with a reserve of about 30.
fn nearly(test: &str) -> (Flock, SmallDisk) {
    let flock = Flock::up(test, 3);
    let disk = SmallDisk::new(&flock, "n3", 256);
    eventually("all are there again", || {
        let said = flock.say(&["--node", "n3", "status", "-o", "json"]);
        let status = serde_json::from_str(&said.out).unwrap_or(serde_json::Value::Null);
        status["alive"] == 3 && status["network_ready"] == true
    });
    (flock, disk)
}

fn on_n3(app: &str) -> String {
    hello_spec(1, "[place]\nrequire = [\"rack == r3\"]\n")
        .replace("app = \"hello\"", &format!("app = \"{app}\""))
}

fn assert_reported(flock: &Flock, app: &str, words: &[&str]) {
    for command in [&["ps", app][..], &["ps", app, "-o", "json"], &["why", app]] {
        let mut last = String::new();
        eventually(&format!("{command:?} says {words:?}"), || {
            last = flock.ok(command);
            words.iter().all(|word| last.contains(word))
        });
    }
}

fn ready(flock: &Flock, app: &str) {
    let mut pods = Vec::new();
    eventually(&format!("{app} is ready"), || {
        pods = flock.pods("n1", app);
        if std::env::var_os("QUELEA_SHOW").is_some() {
            eprintln!("{pods:?}");
        }
        pods.first().is_some_and(|pod| pod["ready"] == true)
    });
}

#[test]
fn a_full_disk_evicts_the_lowest_priority_that_frees_enough() {
    let flock = Flock::up("evict", 1);
    let disk = SmallDisk::new(&flock, "n1", 256);
    eventually("it answers again", || flock.say(&["status"]).code == 0);
    flock.import_tools();
    for (app, priority, mib) in [("idle", -1, 1), ("batch", 0, 50), ("db", 1, 52)] {
        let spec = format!(
            "app = '{app}'\nplace = {{ priority = {priority} }}\nupdate = {{ watch = '1s' }}\n\
             container = [{{ name = 'c', image = 'tools', command = ['sleep', '1d'] }}]"
        );
        flock.ok(&["run", &flock.file("app.toml", &spec)]);
        let write = format!("printf %{}s >/file", mib * MIB);
        flock.ok(&["exec", &format!("{app}.0"), "--", "sh", "-c", &write]);
    }
    disk.leave(MIB);
    eventually("a pod is evicted", || {
        let is_eviction = |line: &str| line.contains("batch.0") && line.contains("of disk space");
        flock.ok(&["events"]).lines().any(is_eviction)
    });
    eventually("its files are gone", || disk.free_bytes() > 2 * disk.reserve_bytes());
    for app in ["idle.0", "db.0"] {
        flock.ok(&["exec", app, "--", "sh", "-c", "test -s /file"]);
    }
}

#[test]
fn deleted_files_that_are_still_open_count_for_eviction() {
    let flock = Flock::up("evict-open", 1);
    let disk = SmallDisk::new(&flock, "n1", 256);
    eventually("it answers again", || flock.say(&["status"]).code == 0);
    flock.import_tools();
    for (app, priority, path, then) in
        [("layer", 0, "/f", "rm /f"), ("scratch", 0, "/s/f", "rm /s/f"), ("db", 1, "/f", ":")]
    {
        let mib = if app == "db" { 52 } else { 20 };
        let script =
            format!("exec 3>{path}; {then}; printf %{}s >&3; echo full; sleep 1d", mib * MIB);
        let spec = format!(
            "app = '{app}'\nplace.priority = {priority}\nupdate.watch = '1s'\n\
             volume = [{{ name = 's', kind = 'scratch' }}]\n[[container]]\nname = 'c'\n\
             image = 'tools'\ncommand = ['sh', '-ec', '{script}']\n\
             mounts = [{{ volume = 's', path = '/s' }}]"
        );
        flock.ok(&["run", &flock.file("app.toml", &spec)]);
        eventually("it has written", || flock.ok(&["logs", app]).contains("full"));
    }
    disk.leave(MIB);
    let evicted = || flock.ok(&["events", "--reason", "PodEvicted"]);
    eventually("both are evicted", || {
        ["layer.0", "scratch.0"].map(|it| evicted().contains(it)) == [true; 2]
    });
    assert!(!evicted().contains("db.0"));
}

#[test]
fn images_and_layers_stop_before_the_reserve() {
    let (flock, disk) = nearly("room");
    disk.leave(MIB / 2);
    let spec = flock.file("late.toml", &on_n3("late"));
    flock.ok(&["run", "--detach", &spec]);
    // The image would use the reserve.
    let kept = ["the node's disk of", "and keeps", "in reserve", "is needed"];
    assert_reported(&flock, "late", &kept);
    assert_reported(&flock, "late", &["image hello:latest", "quelea image rm"]);
    // A direct upload is refused with the same reason.
    disk.empty();
    disk.leave(-4 * MIB);
    let layout = flock.dir.join("hello.oci").display().to_string();
    let said = flock.say(&["--node", "n3", "image", "import", &layout, "--tag", "other"]);
    assert!(said.code == 1 && said.err.contains("in reserve"), "{said:?}");
    eventually("the node says it", || flock.ok(&["--node", "n3", "status"]).contains("in reserve"));
    disk.empty();
    ready(&flock, "late");

    // Once the image is there, the writable layer has no room.
    flock.ok(&["stop", "late"]);
    disk.leave(-4 * MIB);
    let spec = flock.file("later.toml", &on_n3("later"));
    flock.ok(&["run", "--detach", &spec]);
    assert_reported(
        &flock,
        "later",
        &["container hello: cannot create the writable layer", "in reserve"],
    );
    disk.empty();
    ready(&flock, "later");
}

#[test]
fn unused_image_is_evicted() {
    let (flock, disk) = nearly("gives");
    // Every node has `tools`, so the third need not keep it.
    flock.import_tools();
    let all = "app = \"all\"\nkind = \"daemon\"\n[[container]]\nname = \"c\"\nimage = \"tools\"\ncommand = [\"/bin/sleep\", \"1000\"]\ncpu = 0.02\nmemory = \"16Mi\"\nstop = { grace = \"0s\" }\n";
    flock.ok(&["run", &flock.file("all.toml", all)]);
    flock.ok(&["stop", "all"]);
    let tools = || flock.json(&["--node", "n3", "image", "ls"]);
    let holders = |images: &serde_json::Value| {
        let all = images.as_array().unwrap();
        let tools = all.iter().find(|image| image["reference"] == "tools:latest").unwrap();
        tools["nodes"].as_array().unwrap().len()
    };
    eventually("all have it", || holders(&tools()) == 3);

    // The size of `hello` minus what evicting `tools` frees.
    let hello = std::fs::metadata(Path::new(crate::support::QUELEA).with_file_name("hello"));
    disk.leave(i64::try_from(hello.unwrap().len()).unwrap() + MIB);
    flock.ok(&["run", "--detach", &flock.file("late.toml", &on_n3("late"))]);
    ready(&flock, "late");
    assert_eq!(holders(&tools()), 2);
    let events = flock.ok(&["--node", "n3", "events"]);
    assert!(events.contains("the node is low on disk space"), "{events}");
}

#[test]
fn a_volume_that_fills_the_disk_can_be_cleaned_up() {
    let flock = Flock::named("cleanup");
    flock.ok(&["dev", "--nodes", "1", "--detach"]);
    let disk = SmallDisk::new(&flock, "n1", 128);
    let answers = || flock.say(&["status"]).code == 0;
    eventually("it answers", answers);
    flock.import_tools();
    let spec = |app: &str, kind: &str, script: &str| {
        let text = format!(
            "app = \"{app}\"\nkind = \"{kind}\"\n[[volume]]\nname = \"files\"\nkind = \"named\"\n\
             [[volume]]\nname = \"tmp\"\nkind = \"scratch\"\n\
             [[container]]\nname = \"c\"\nimage = \"tools\"\nstop = {{ grace = \"0s\" }}\n\
             command = [\"/bin/sh\", \"-c\", \"{script}\"]\n\
             mounts = [{{ volume = \"files\", path = \"/data\" }}, {{ volume = \"tmp\", path = \"/t\" }}]\n"
        );
        let path = flock.dir.join(format!("{app}.toml"));
        std::fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    flock.ok(&["run", "--detach", &spec("files", "service", "exec sleep 999")]);
    ready(&flock, "files");
    let shell = |script| flock.say(&["exec", "files.0", "--", "/bin/sh", "-c", script]);
    let ballast = || disk.at.join("ballast").metadata().map_or(0, |file| file.len());
    // It has 2 MiB until the agent has noticed the volume.
    eventually("the agent has set space aside", || ballast() > 2 << 20);
    // The second round takes the space that the agent has freed for itself.
    let filled = shell("echo precious >/data/keep; cat /dev/zero >/data/big");
    assert!(filled.err.contains("No space left"), "{filled:?}");
    eventually("the agent frees some", || ballast() <= 2 << 20);
    shell("cat /dev/zero >>/data/big");

    let config = flock.run_dir().join("nodes/n1/node.toml");
    for agent in pids_with(&format!("agent --config {}", config.display())) {
        sh("kill", &["-KILL", &agent.to_string()]);
    }
    eventually("the next agent has the pod", || shell("true").code == 0);
    let script = "echo a >/own && echo b >/t/b && rm /data/big && echo deleted";
    flock.ok(&["run", "--detach", &spec("clean", "job", script)]);
    eventually("the job says so", || flock.say(&["logs", "clean.0"]).out.contains("deleted"));
    assert_eq!(shell("cat /data/*").out, "precious\n");
}

/// One node whose disk has 2,048 inodes, with the image `tools`.
fn few_inodes(test: &str) -> (Flock, SmallDisk) {
    let flock = Flock::named(test);
    flock.ok(&["dev", "--nodes", "1", "--detach"]);
    let disk = SmallDisk::formatted(&flock, "n1", 256, &["-N", "2048"]);
    eventually("it answers", || flock.say(&["status"]).code == 0);
    flock.import_tools();
    (flock, disk)
}

/// Runs an app that sleeps. With a `kind`, it has such a volume at `/data`.
fn run_sleeper(flock: &Flock, app: &str, kind: Option<&str>) {
    let volume = kind.map(|kind| {
        format!("mounts = [{{ volume = 'v', path = '/data' }}]\n[[volume]]\nname = 'v'\nkind = '{kind}'\n")
    });
    let spec = format!(
        "app = '{app}'\nupdate = {{ watch = '200ms' }}\n[[container]]\nname = 'c'\nimage = 'tools'\n\
         command = ['/bin/sleep', '999']\nstop = {{ grace = '0s' }}\n{}",
        volume.unwrap_or_default()
    );
    flock.ok(&["run", "--detach", &flock.file(&format!("{app}.toml"), &spec)]);
}

/// Creates files in a pod's directory until that fails.
fn create_files(flock: &Flock, pod: &str, dir: &str) {
    let script = format!("i=0; while true >{dir}/f$i; do i=$((i + 1)); done");
    flock.say(&["exec", pod, "--", "/bin/sh", "-c", &script]);
}

fn restart_agent(flock: &Flock) {
    let old = flock.agent_of("n1").unwrap();
    sh("kill", &["-KILL", &old]);
    eventually("the next agent answers", || {
        flock.agent_of("n1").is_ok_and(|new| new != old) && flock.say(&["status"]).code == 0
    });
}

#[test]
fn a_pod_that_uses_up_the_inodes_is_stopped() {
    let (flock, disk) = few_inodes("inodes");
    run_sleeper(&flock, "sessions", None);
    ready(&flock, "sessions");
    create_files(&flock, "sessions.0", "");
    eventually("the node says why", || {
        flock.line("events").contains("disk is running out of its 2048 inodes")
    });
    eventually("its files are deleted", || disk.free_inodes() > 1024);
}

#[test]
fn a_node_without_inodes_starts_and_says_so() {
    let (flock, disk) = few_inodes("noinodes");
    run_sleeper(&flock, "files", Some("named"));
    ready(&flock, "files");
    disk.take_inodes("a");
    eventually("the agent frees some", || disk.free_inodes() > 16);
    // Each start gives up half of the ballast, but takes the last files back. One is enough.
    let ballast = |number: u32| disk.at.join(format!("ballast.inodes/{number}"));
    for left in [16, 1] {
        (left..128).for_each(|number| drop(std::fs::remove_file(ballast(number))));
        disk.take_inodes(&format!("b{left}-"));
        restart_agent(&flock);
        assert!(ballast(left / 2).exists(), "{left}");
    }
    flock.line("restart files --timeout 60");

    run_sleeper(&flock, "late", None);
    assert_reported(&flock, "late", &["not enough inodes", "keeps 256 in reserve"]);
    assert_reported(&flock, "files", &["running out of inodes"]);
    assert!(flock.line("node inspect n1").contains("fewer than 256 of its 2048 inodes"));
    eventually("it is an alert", || flock.line("alert ls").contains("run out of inodes"));
    std::fs::remove_dir_all(disk.at.join("foreign")).unwrap();
    eventually("the condition ends", || !flock.line("node inspect n1").contains("fewer than"));
}

#[test]
fn volumes_neither_use_up_the_inodes_of_another_node_nor_go_where_there_are_none() {
    let flock = Flock::up("transfer", 3);
    let disk = SmallDisk::formatted(&flock, "n2", 256, &["-N", "2048"]);
    flock.import_tools();
    flock.line("volume create v --on n1");
    run_sleeper(&flock, "files", Some("named"));
    ready(&flock, "files");
    let script = "i=0; while [ $i -lt 2500 ]; do : >/data/f$i; i=$((i + 1)); done";
    flock.ok(&["exec", "files.0", "--", "/bin/sh", "-c", script]);
    flock.refuses("volume move v --to n2", "not enough inodes");
    eventually("the partial copy is deleted", || disk.free_inodes() > 1024);

    disk.take_inodes("a");
    let has_none =
        |node| flock.line(&format!("--node {node} node inspect n2")).contains("fewer than");
    eventually("the others know", || ["n1", "n3"].into_iter().all(has_none));
    let local =
        "mounts = [{ volume = 'own', path = '/d' }]\n[[volume]]\nname = 'own'\nkind = 'local'";
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(3, local))]);
    flock.line("node drain n1");
}
