//! Records the `config.json` that podman generates for each case of `agent/tests/it/compat`, so
//! that the comparison needs no podman.
//!
//! As root, with podman installed: `cargo run -p quelea --example record_podman`. Podman is given a
//! runtime that copies the file and starts nothing.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, bail};
use compact::BTreeMap;
use imagefs::PackOptions;
use serde_json::{Map, Value, json};

#[allow(dead_code, unreachable_pub)]
#[path = "../../agent/tests/it/compat/cases.rs"]
mod cases;

const RUNTIME: &str = r#"#!/bin/sh
case " $* " in *" create "*)
    while [ $# -gt 0 ]; do case "$1" in --bundle|-b) cp "$2/config.json" "$(dirname "$0")/config.json";; esac; shift; done
    exit 1;;
esac
"#;

fn main() -> Result<()> {
    let dir = std::env::temp_dir().join(format!("quelea-record-{}", std::process::id()));
    let root = dir.join("root");
    fs::create_dir_all(&root)?;
    cases::fill(&root)?;
    let runtime = dir.join("runtime");
    fs::write(&runtime, RUNTIME)?;
    fs::set_permissions(&runtime, fs::Permissions::from_mode(0o755))?;
    let version = podman(&dir, &["--version"])?;
    let mut base = Value::Null;
    let mut patches = BTreeMap::new();
    for (n, case) in cases::all().iter().enumerate() {
        let config = record(&dir, &root, n, case).with_context(|| case.name.to_owned())?;
        eprintln!("{} {}", case.name, if config.is_null() { "refused" } else { "" });
        if base.is_null() {
            base = config.clone();
        }
        patches.insert(
            case.name,
            if config.is_null() { Value::Null } else { difference(&base, &config) },
        );
    }
    // One case per line keeps the diff between two recordings readable.
    let lines: Vec<String> =
        patches.iter().map(|(name, patch)| format!("{}:{patch}", json!(name))).collect();
    let lines = lines.join(",\n");
    let text = format!(
        "{{\"podman\":{},\n\"base\":{base},\n\"cases\":{{\n{lines}\n}}}}\n",
        json!(version.trim())
    );
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../agent/tests/it/compat/podman.json");
    fs::write(&path, text)?;
    podman(&dir, &["rmi", "--all", "--force"])?;
    fs::remove_dir_all(&dir)?;
    eprintln!("written: {}", path.display());
    Ok(())
}

fn podman(dir: &Path, words: &[&str]) -> Result<String> {
    let at = |name: &str| dir.join(name).display().to_string();
    let mut command = Command::new("podman");
    command.args([
        "--root",
        &at("storage"),
        "--runroot",
        &at("runroot"),
        "--runtime",
        &at("runtime"),
    ]);
    command.args([
        "--storage-driver",
        "vfs",
        "--cgroup-manager",
        "cgroupfs",
        "--events-backend",
        "none",
    ]);
    let out = command.args(words).output().context("podman")?;
    if !out.status.success() && words.first() != Some(&"run") {
        bail!("podman {words:?}: {}", String::from_utf8_lossy(&out.stderr));
    }
    Ok(String::from_utf8_lossy(&out.stdout).into_owned())
}

/// Returns the configuration that podman passes to its runtime; null if it refuses the image.
fn record(dir: &Path, root: &Path, n: usize, case: &cases::Case) -> Result<Value> {
    let layout = dir.join("layout");
    let name = format!("c{n}:latest");
    let options = PackOptions {
        reference: name.clone(),
        entrypoint: case.entrypoint.clone(),
        cmd: case.cmd.clone(),
        env: case.env.clone(),
        user: case.user.to_owned(),
        workdir: case.workdir.to_owned(),
        keep_owners: true,
        ..PackOptions::default()
    };
    imagefs::pack(root, &layout, &options)?;
    let id = podman(dir, &["pull", "--quiet", &format!("oci:{}:{name}", layout.display())])?;
    let made = dir.join("config.json");
    let _ = fs::remove_file(&made);
    let mut words = vec!["run", "--rm", "--network", "none"];
    words.extend(case.podman.iter().map(String::as_str));
    words.push(id.trim());
    words.extend(case.podman_args.iter().map(String::as_str));
    podman(dir, &words)?;
    let Ok(text) = fs::read_to_string(&made) else { return Ok(Value::Null) };
    let mut config: Value = serde_json::from_str(&text)?;
    simplify(&mut config, case);
    Ok(config)
}

/// Removes values that depend on this machine or this run.
fn simplify(config: &mut Value, case: &cases::Case) {
    let hostname = config["hostname"].as_str().unwrap_or_default().to_owned();
    if let Some(all) = config.as_object_mut() {
        all.remove("annotations");
        let read_only = all.get("root").is_some_and(|root| root["readonly"] == true);
        all.insert("root".into(), json!({ "path": "root", "readonly": read_only }));
        all.insert("hostname".into(), json!("compat"));
    }
    if let Some(linux) = config["linux"].as_object_mut() {
        linux.remove("cgroupsPath");
        linux.remove("resources");
    }
    if let Some(mounts) = config["mounts"].as_array_mut() {
        mounts.retain(|mount| mount["type"] != "cgroup");
        for mount in mounts {
            let source = mount["source"].as_str().unwrap_or_default().to_owned();
            if let Some((_, file)) = source.rsplit_once("/userdata/") {
                mount["source"] = json!(format!("data/{file}"));
            }
        }
    }
    if let Some(env) = config["process"]["env"].as_array_mut() {
        for pair in env.iter_mut() {
            let text = pair.as_str().unwrap_or_default().replace(&hostname, "compat");
            // The image's own variables are already part of the case.
            *pair = match case.env.iter().position(|own| *own == text) {
                Some(at) => json!(at),
                None => json!(text),
            };
        }
    }
}

/// A merge patch (RFC 7386).
fn difference(from: &Value, to: &Value) -> Value {
    let (Value::Object(from), Value::Object(to)) = (from, to) else { return to.clone() };
    let mut patch = Map::new();
    for name in from.keys().filter(|name| !to.contains_key(*name)) {
        patch.insert(name.clone(), Value::Null);
    }
    for (name, value) in to {
        match from.get(name) {
            Some(old) if old == value => {}
            Some(old) => drop(patch.insert(name.clone(), difference(old, value))),
            None => drop(patch.insert(name.clone(), value.clone())),
        }
    }
    Value::Object(patch)
}
