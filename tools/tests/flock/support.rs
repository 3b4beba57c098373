//! A dev flock for one test, removed on drop.

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use serde_json::Value;

/// `quelea`, and beside it `quelead` and `hello`.
pub(crate) const QUELEA: &str = env!("CARGO_BIN_EXE_quelea");

/// The exit code and output of a command.
#[derive(Debug)]
pub(crate) struct CommandOutput {
    pub(crate) code: i32,
    pub(crate) out: String,
    pub(crate) err: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().unwrap_or(-1),
            out: String::from_utf8_lossy(&output.stdout).into_owned(),
            err: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

/// The test kit's flock, with calls that panic on failure.
pub(crate) struct Flock(testkit::Flock);

impl Deref for Flock {
    type Target = testkit::Flock;

    fn deref(&self) -> &testkit::Flock {
        &self.0
    }
}

impl Flock {
    /// A name and a directory; nothing runs yet.
    pub(crate) fn named(test: &str) -> Self {
        skip::unless_root();
        let name = format!("t-{test}-{}", std::process::id());
        Self(testkit::Flock::named(Path::new(QUELEA).parent().unwrap(), &name).unwrap())
    }

    /// A flock that is up, with the image `hello` imported on n1.
    pub(crate) fn up(test: &str, nodes: u8) -> Self {
        let flock = Self::named(test);
        flock.ok(&["dev", "--nodes", &nodes.to_string(), "--detach"]);
        flock.import_hello();
        flock
    }

    pub(crate) fn import_hello(&self) {
        self.0.import_hello().unwrap();
    }

    /// An image `tools` with programs of this machine and what they are linked with, `sh` among
    /// them.
    pub(crate) fn import_tools(&self) {
        let out = self.pack_tools();
        self.ok(&["--node", "n1", "image", "import", &out]);
    }

    /// The file of that image.
    pub(crate) fn pack_tools(&self) -> String {
        let root = self.dir.join("tools");
        let mut files: Vec<PathBuf> =
            ["/bin/dash", "/bin/cat", "/bin/sleep", "/bin/stty", "/bin/rm"]
                .map(PathBuf::from)
                .into();
        let output = Command::new("ldd").args(&files).output().unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let words = text.split_whitespace().filter(|w| w.starts_with('/') && !w.ends_with(':'));
        files.extend(words.map(PathBuf::from));
        for file in &files {
            let target = root.join(file.strip_prefix("/").unwrap());
            std::fs::create_dir_all(target.parent().unwrap()).unwrap();
            std::fs::copy(file, target).unwrap();
        }
        std::fs::rename(root.join("bin/dash"), root.join("bin/sh")).unwrap();
        std::fs::copy(beside("hello"), root.join("bin/hello")).unwrap();
        std::fs::create_dir_all(root.join("etc")).unwrap();
        let passwd = "root:x:0:0::/:/bin/sh\nweb:x:33:33::/:/bin/sh\n";
        std::fs::write(root.join("etc/passwd"), passwd).unwrap();
        // A binary for another architecture, a script and a data file.
        let mut foreign = std::fs::read(root.join("bin/sh")).unwrap();
        foreign[18..20].copy_from_slice(&183_u16.to_le_bytes());
        // The same binary with another loader name of equal length.
        let mut unloaded = std::fs::read(root.join("bin/sh")).unwrap();
        let own = b"/lib64/ld-linux-x86-64.so.2\0";
        let at = unloaded.windows(own.len()).position(|w| w == own).expect("a dynamic program");
        unloaded[at..at + own.len()].copy_from_slice(b"/lib/nowhere/x86-64-ld.so.2\0");
        for (name, bytes, mode) in [
            ("foreign", foreign.as_slice(), 0o755),
            ("unloaded", unloaded.as_slice(), 0o755),
            ("script", b"#!/usr/bin/perl6\n".as_slice(), 0o755),
            ("plain", b"no program\n".as_slice(), 0o755),
            ("data", b"data\n".as_slice(), 0o644),
        ] {
            use std::os::unix::fs::PermissionsExt as _;

            let path = root.join("bin").join(name);
            std::fs::write(&path, bytes).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
        }
        std::os::unix::fs::symlink("../../../proc/1/root/srv", root.join("out")).unwrap();
        let out = self.dir.join("tools.oci").display().to_string();
        self.ok(&["image", "pack", &root.display().to_string(), "--out", &out, "--tag", "tools"]);
        out
    }

    /// Waits until the reason of an app's only replica contains these words.
    pub(crate) fn reason(&self, app: &str, words: &[&str]) -> String {
        let mut last = String::new();
        eventually(&format!("{app} says {words:?}"), || {
            let pods = self.pods("n1", app);
            last = pods.first().map_or_else(String::new, |pod| {
                format!("{} {}", pod["state"].as_str().unwrap(), pod["reason"].as_str().unwrap())
            });
            words.iter().all(|word| last.contains(word))
        });
        last
    }

    /// Runs `quelea`.
    pub(crate) fn say(&self, args: &[&str]) -> CommandOutput {
        self.command(args).output().unwrap().into()
    }

    /// Runs `quelea`, which must succeed.
    pub(crate) fn ok(&self, args: &[&str]) -> String {
        let said = self.say(args);
        assert_eq!(said.code, 0, "quelea {}: {}{}", args.join(" "), said.out, said.err);
        said.out
    }

    /// Runs `quelea` with the words of a line, which must succeed.
    pub(crate) fn line(&self, line: &str) -> String {
        self.ok(&Vec::from_iter(line.split(' ')))
    }

    /// Runs `quelea` with the words of a line, which must fail and say `text`.
    pub(crate) fn refuses(&self, line: &str, text: &str) {
        let said = self.say(&Vec::from_iter(line.split(' ')));
        assert!(said.code != 0 && said.err.contains(text), "{line}: {}{}", said.out, said.err);
    }

    /// Restarts a node after an edit of its `node.toml`.
    pub(crate) fn reconfigure(&self, node: &str, edit: impl FnOnce(&mut toml::Table)) {
        self.ok(&["dev", "kill", node]);
        let path = self.run_dir().join("nodes").join(node).join("node.toml");
        let mut table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
        edit(&mut table);
        std::fs::write(path, table.to_string()).unwrap();
        self.ok(&["dev", "start", node]);
    }

    pub(crate) fn json(&self, args: &[&str]) -> Value {
        self.0.json(args).unwrap()
    }

    /// Writes a file into the test's directory and returns its path. A spec without `update` gets a
    /// short watch period.
    pub(crate) fn file(&self, name: &str, text: &str) -> String {
        let path = self.dir.join(name);
        let watch = text.contains("[[container]]") && !text.contains("update");
        let watch = if watch { "\n[update]\nwatch = \"200ms\"\n" } else { "" };
        std::fs::write(&path, format!("{text}{watch}")).unwrap();
        path.display().to_string()
    }

    /// Runs one `hello` under this name on a node, and returns its PID.
    pub(crate) fn run_on(&self, app: &str, node: u8, more: &str) -> String {
        let spec = hello_spec(1, &format!("{more}\n[place]\nrequire = ['rack == r{node}']\n"));
        self.ok(&["run", &self.file("app.toml", &spec.replacen("hello", app, 1))]);
        let pods = self.pods(&format!("n{node}"), app);
        let address = format!("{}\n", pods[0]["ip"].as_str().unwrap());
        let has = |pid: &i32, file: &str, text: &str| {
            std::fs::read_to_string(format!("/proc/{pid}/{file}")).is_ok_and(|it| it.contains(text))
        };
        let is_own =
            |pid: &i32| has(pid, "mountinfo", &self.name) && has(pid, "net/fib_trie", &address);
        pids_with("/hello").into_iter().find(is_own).unwrap().to_string()
    }

    /// An app's service address.
    pub(crate) fn address_of(&self, app: &str) -> std::net::IpAddr {
        let answer = self.json(&["net", "lookup", &format!("{app}.0"), app]);
        answer["addresses"][0].as_str().unwrap().parse().unwrap()
    }

    /// Replicas of an app, as `node` sees them.
    pub(crate) fn pods(&self, node: &str, app: &str) -> Vec<Value> {
        let ps = self.json(&["--node", node, "ps", app]);
        ps["pods"].as_array().unwrap().clone()
    }
}

fn beside(program: &str) -> PathBuf {
    Path::new(QUELEA).with_file_name(program)
}

/// The spec of an app of `hello`s.
pub(crate) fn hello_spec(replicas: u32, more: &str) -> String {
    // Avoid the default watch period of ten seconds for each first version.
    let watch = if more.contains("[update") { "" } else { "update = { watch = \"200ms\" }\n" };
    format!(
        "app = \"hello\"\nreplicas = {replicas}\n{watch}[[container]]\nname = \"hello\"\nimage = \"hello\"\ncpu = 0.05\nmemory = \"16Mi\"\nports = {{ http = 8080 }}\nready = {{ http = \":8080/healthz\", every = \"200ms\" }}\n{more}"
    )
}

/// Waits until a condition holds.
pub(crate) fn eventually(what: &str, condition: impl FnMut() -> bool) {
    within(Duration::from_secs(90), what, condition);
}

/// As [`eventually`], with another limit.
pub(crate) fn within(limit: Duration, what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < limit, "not so after {limit:?}: {what}");
        // Most conditions start a process, which long waits would spend a core on.
        let pause = start.elapsed() / 10;
        std::thread::sleep(pause.clamp(Duration::from_millis(50), Duration::from_millis(250)));
    }
}

/// PIDs whose command line has this text.
pub(crate) fn pids_with(text: &str) -> Vec<i32> {
    let line = |pid: i32| std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let entries = std::fs::read_dir("/proc").unwrap().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let has = |pid: &i32| String::from_utf8_lossy(&line(*pid)).replace('\0', " ").contains(text);
    pids.filter(has).collect()
}
