//! Runs a case under crun or runc, with the `config.json` that podman wrote.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{Case, Observations, behaviours, source};

pub(crate) struct Bed {
    dir: PathBuf,
    recorded: Value,
}

impl Bed {
    pub(crate) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            recorded: serde_json::from_str(&source("tests/it/compat/podman.json"))
                .expect("podman.json"),
        }
    }

    /// The configuration of a case; `None`: podman refuses it.
    fn config(&self, case: &Case) -> Option<Value> {
        let patch = self.recorded["cases"].get(case.name);
        let patch = patch.unwrap_or_else(|| {
            panic!("{} is not recorded: cargo run -p quelea --example record_podman", case.name)
        });
        if patch.is_null() {
            return None;
        }
        let mut config = self.recorded["base"].clone();
        merge(&mut config, patch);
        // Limits are capped at what this machine allows.
        for limit in config["process"]["rlimits"].as_array_mut().into_iter().flatten() {
            let own = own_limit(limit["type"].as_str().unwrap_or_default());
            for end in ["soft", "hard"] {
                limit[end] = json!(limit[end].as_u64().unwrap_or(0).min(own));
            }
        }
        // The recording has only placeholders for the image's own variables.
        for pair in config["process"]["env"].as_array_mut()? {
            if let Some(own) = pair.as_u64().and_then(|at| case.env.get(usize::try_from(at).ok()?))
            {
                *pair = json!(own);
            }
        }
        Some(config)
    }

    pub(crate) fn run(&self, who: &str, case: &Case) -> Observations {
        let Some(config) = self.config(case) else { return behaviours(case, "", None) };
        let id = format!("{who}-{}-{}", case.name.replace('/', "-"), std::process::id());
        let bundle = self.dir.join(&id);
        for dir in ["root", "upper", "work", "data/shm"] {
            fs::create_dir_all(bundle.join(dir)).expect("bundle");
        }
        for (file, text) in [
            ("hosts", "127.0.0.1\tlocalhost\n10.0.0.9\tdb\n"),
            ("hostname", "compat\n"),
            (".containerenv", ""),
        ] {
            let text = if file == "hosts" && !case.podman.iter().any(|word| word == "--add-host") {
                "127.0.0.1\tlocalhost\n"
            } else {
                text
            };
            fs::write(bundle.join("data").join(file), text).expect("bundle");
        }
        fs::write(bundle.join("config.json"), config.to_string()).expect("bundle");
        // crun refuses a hybrid machine's second cgroup tree, so that is unmounted in a mount
        // namespace. Podman passes on its caller's limits; here they are the kernel's defaults.
        let script = format!(
            "ulimit -Sc 0; ulimit -Ss 8192; ulimit -l 8192 2>/dev/null; umount -l /sys/fs/cgroup/unified 2>/dev/null; cd {bundle} && mount -t tmpfs none work && mkdir work/u work/w && \
             mount -t overlay overlay -o xino=on,lowerdir={image},upperdir=work/u,workdir=work/w root && \
             mount -t tmpfs -o size=64000k,mode=1777,nosuid,noexec,nodev shm data/shm && exec {who} --root {state} {more} run {id}",
            bundle = bundle.display(),
            image = self.dir.join("root").display(),
            state = self.dir.join(format!("{who}-state")).display(),
            more = if who == "crun" { "--cgroup-manager=disabled" } else { "" },
        );
        let mut command = Command::new("unshare");
        command.args(["-m", "sh", "-c"]);
        if case.terminal {
            // `script` provides the terminal in place of podman.
            command.arg(format!("exec script -qec '{}' /dev/null", script.replace('\'', "'\\''")));
        } else {
            command.arg(script);
        }
        // Input stays open, since its end would be typed into the terminal.
        command.stdin(if case.terminal { Stdio::piped() } else { Stdio::null() });
        let mut child =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("unshare");
        let typing = child.stdin.take();
        let out = child.wait_with_output().expect("unshare");
        drop(typing);
        let errors = String::from_utf8_lossy(&out.stderr);
        // Output of the runtime itself, not of the container.
        let refused = !out.status.success()
            && (errors.contains("runc run failed")
                || errors.contains("crun")
                || errors.contains("exec /")
                || errors.contains("exec container process")
                || errors.contains("OCI"));
        let code = out.status.code().filter(|_| !refused);
        if refused {
            println!("{who} {}: {}", case.name, errors.trim());
        }
        behaviours(case, &String::from_utf8_lossy(&out.stdout), code)
    }
}

/// The hard limit of this process.
fn own_limit(name: &str) -> u64 {
    let line = match name {
        "RLIMIT_NOFILE" => "Max open files",
        "RLIMIT_NPROC" => "Max processes",
        _ => return u64::MAX,
    };
    let limits = fs::read_to_string("/proc/self/limits").unwrap_or_default();
    let found = limits.lines().find_map(|text| text.strip_prefix(line));
    found.and_then(|rest| rest.split_whitespace().nth(1)?.parse().ok()).unwrap_or(u64::MAX)
}

/// RFC 7386.
fn merge(into: &mut Value, patch: &Value) {
    let Value::Object(patch) = patch else {
        *into = patch.clone();
        return;
    };
    if !into.is_object() {
        *into = json!({});
    }
    if let Value::Object(into) = into {
        for (name, value) in patch {
            if value.is_null() {
                into.remove(name);
            } else {
                merge(into.entry(name.clone()).or_insert(Value::Null), value);
            }
        }
    }
}
