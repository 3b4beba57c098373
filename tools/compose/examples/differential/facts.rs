//! What each side says about a project, as a flat map such as `web env A` → `"1"`.

use std::path::Path;

use anyhow::{Context as _, Result, anyhow};
use compact::{BTreeMap, BTreeSet};
use compose::Conversion;
use sched::Spec;
use sched::spec::{Check, Container, Restart, template, units};
use serde_json::{Value, json};

pub(crate) type Facts = BTreeMap<String, Value>;

/// Collects the facts of one service.
struct Service<'a> {
    name: String,
    facts: &'a mut Facts,
}

impl Service<'_> {
    fn set(&mut self, key: &str, value: Value) {
        if !value.is_null() {
            self.facts.insert(format!("{} {key}", self.name), value);
        }
    }
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn word(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Docker Compose prints some numbers as strings.
fn number(value: &Value) -> Option<f64> {
    value.as_f64().or_else(|| value.as_str()?.parse().ok())
}

fn milliseconds(value: &Value) -> Option<u64> {
    units::duration_ms(value.as_str()?).ok()
}

fn mebibytes(text: &str) -> Option<u64> {
    text.strip_suffix('m')?.parse::<u64>().ok().map(|count| count << 20)
}

/// The facts in the output of `docker compose config`.
pub(crate) fn of_docker(config: &Value) -> Result<Facts> {
    let mut facts = Facts::new();
    for (name, keys) in entries(&config["services"]) {
        let service = &mut Service { name: name.replace('_', "-"), facts: &mut facts };
        for key in ["image", "entrypoint", "command", "user", "working_dir", "group_add", "sysctls"]
        {
            service.set(key, keys[key].clone());
        }
        for (name, value) in entries(&keys["environment"]) {
            service.set(&format!("env {name}"), value.clone());
        }
        docker_limits(service, keys);
        docker_life(service, keys, config);
        docker_mounts(service, keys, config)?;
        for port in items(&keys["ports"]).iter().filter(|port| port["published"].is_string()) {
            let key = format!("port {}/{}", word(&port["published"]), word(&port["protocol"]));
            let address = port["host_ip"].as_str().filter(|address| *address != "0.0.0.0");
            service.set(&key, json!([address, port["target"]]));
        }
        for (name, address) in
            items(&keys["extra_hosts"]).iter().filter_map(|h| word(h).split_once('='))
        {
            service.set(&format!("host {name}"), json!(address));
        }
    }
    docker_builds(config, &mut facts);
    Ok(facts)
}

fn docker_builds(config: &Value, facts: &mut Facts) {
    for (name, keys) in entries(&config["services"]).filter(|(_, keys)| keys["build"].is_object()) {
        let service = &mut Service { name: name.replace('_', "-"), facts };
        let (build, context) = (&keys["build"], word(&keys["build"]["context"]));
        service.set("build context", json!(context));
        service.set("build file", json!(Path::new(context).join(word(&build["dockerfile"]))));
        for (name, value) in entries(&build["args"]) {
            service.set(&format!("build arg {name}"), value.clone());
        }
    }
}

fn docker_limits(service: &mut Service<'_>, keys: &Value) {
    service.set("memory", json!(number(&keys["mem_limit"])));
    service.set("cpus", json!(number(&keys["cpus"])));
    service.set("pids", json!(number(&keys["pids_limit"])));
    service.set("replicas", json!(keys["deploy"]["replicas"].as_u64().unwrap_or(1)));
    service.set("read_only", json!(keys["read_only"] == true));
    for (name, limit) in entries(&keys["ulimits"]) {
        let side = |side: &str| limit.as_i64().or(limit[side].as_i64());
        service.set(&format!("ulimit {name}"), json!([side("soft"), side("hard")]));
    }
    let options = &keys["logging"]["options"];
    service.set("log size", json!(mebibytes(word(&options["max-size"]))));
    service.set("log files", json!(number(&options["max-file"])));
}

fn docker_life(service: &mut Service<'_>, keys: &Value, config: &Value) {
    let restart = match word(&keys["restart"]) {
        "no" => Restart::Never,
        "always" | "unless-stopped" => Restart::Always,
        _ => Restart::OnFailure,
    };
    service.set("restart", json!(restart));
    service.set("signal", json!(keys["stop_signal"].as_str().map(|s| s.trim_start_matches("SIG"))));
    service.set("grace", json!(milliseconds(&keys["stop_grace_period"])));
    // A spec cannot wait for the mere start of a service with a health check.
    let awaited = entries(&keys["depends_on"]).filter(|(name, how)| {
        let test = items(&config["services"][name]["healthcheck"]["test"]);
        how["condition"] != "service_started" || test.first().is_none_or(|kind| kind == "NONE")
    });
    service.set("before", json!(awaited.map(|(name, _)| name).collect::<Vec<_>>()));
    let check = &keys["healthcheck"];
    let test = match items(&check["test"]) {
        [kind, line] if kind == "CMD-SHELL" => json!(["sh", "-c", line]),
        [kind, words @ ..] if kind == "CMD" => json!(words),
        _ => return,
    };
    let timeout = milliseconds(&check["timeout"]).unwrap_or(30_000);
    service.set("check", json!([test, timeout, milliseconds(&check["start_period"]).unwrap_or(0)]));
}

fn docker_mounts(service: &mut Service<'_>, keys: &Value, config: &Value) -> Result<()> {
    for mount in items(&keys["volumes"]) {
        let key = format!("mount {}", word(&mount["target"]));
        service.set(&key, json!([mount["source"], mount["read_only"] == true]));
    }
    for entry in items(&keys["tmpfs"]) {
        let (path, size) = word(entry).split_once(":size=").unwrap_or((word(entry), ""));
        service.set(&format!("tmpfs {path}"), json!([mebibytes(size)]));
    }
    for (section, dir) in [("secrets", "/run/secrets"), ("configs", "/")] {
        for grant in items(&keys[section]) {
            let source = word(&grant["source"]);
            let declared = &config[section][source];
            let content = match declared["file"].as_str() {
                Some(path) => String::from_utf8_lossy(&std::fs::read(path)?).into_owned(),
                None => declared["content"].as_str().unwrap_or("sesame").to_owned(),
            };
            let path = Path::new(dir).join(grant["target"].as_str().unwrap_or(source));
            let mode = grant["mode"].as_str().unwrap_or("0444");
            service.set(&format!("file {}", path.display()), json!([content, mode]));
        }
    }
    Ok(())
}

/// The same facts, as a node would read them from the specs.
pub(crate) fn of_converter(converted: &Conversion) -> Result<Facts> {
    let mut facts = Facts::new();
    for app in &converted.apps {
        let spec = Spec::parse(&app.text, "").map_err(|mistakes| anyhow!("{mistakes:?}"))?;
        let container = spec.containers.first().context("a spec has no container")?;
        // It tells a default from a value that is set.
        let table: toml::Table = app.text.parse()?;
        let written = &serde_json::to_value(table)?["container"][0];
        let service = &mut Service { name: app.name.clone(), facts: &mut facts };
        our_program(service, container)?;
        our_limits(service, container, written);
        our_mounts(service, &spec, container, converted);
        for (tmpfs, written) in container.tmpfs.iter().zip(items(&written["tmpfs"])) {
            let size = written.get("size").map(|_| tmpfs.size_bytes);
            service.set(&format!("tmpfs {}", tmpfs.path), json!([size]));
        }
        service.set("replicas", json!(spec.replicas));
        service.set("before", json!(spec.before));
        service.set("sysctls", json!(Some(&spec.sysctls).filter(|all| !all.is_empty())));
        for (name, address) in &spec.hosts {
            service.set(&format!("host {name}"), json!(address));
        }
        for publish in &spec.publish {
            for (port, to) in (publish.port..=publish.end_port.max(publish.port)).zip(publish.to..)
            {
                let key = format!("port {port}/{}", if publish.tcp { "tcp" } else { "udp" });
                service.set(&key, json!([publish.address, to]));
            }
        }
        for build in converted.builds.iter().filter(|build| build.image == container.image) {
            our_build(service, build);
        }
    }
    Ok(facts)
}

fn our_program(service: &mut Service<'_>, container: &Container) -> Result<()> {
    let placeholder = |name: &str| Some(format!("<{name}>"));
    let filled = |words: &Vec<String>| -> Vec<String> {
        words.iter().map(|word| template::fill(word, placeholder)).collect()
    };
    service.set("image", json!(container.image));
    service.set("entrypoint", json!(container.command.as_ref().map(filled)));
    service.set("command", json!(container.args.as_ref().map(filled)));
    service.set("user", json!(container.user));
    service.set("working_dir", json!(container.workdir));
    service.set("group_add", json!(Some(&container.groups).filter(|all| !all.is_empty())));
    service.set("restart", json!(container.restart));
    for (name, value) in &container.env {
        service.set(&format!("env {name}"), json!(template::render(value, placeholder)?));
    }
    if let Some(probe) = &container.ready
        && let Check::Exec { argv } = &probe.check
    {
        service.set("check", json!([filled(argv), probe.timeout_ms, probe.start_grace_ms]));
    }
    Ok(())
}

fn our_limits(service: &mut Service<'_>, container: &Container, written: &Value) {
    service.set("memory", json!(container.memory_bytes.map(|bytes| bytes as f64)));
    service.set("cpus", json!(container.cpu_max_milli.map(|milli| milli as f64 / 1000.0)));
    service.set("pids", json!(number(&written["pids"])));
    service.set("read_only", json!(container.read_only));
    service.set("signal", written["stop"]["signal"].clone());
    service.set("grace", json!(written["stop"].get("grace").map(|_| container.stop.grace_ms)));
    service.set("log size", json!(written["log"].get("size").map(|_| container.log.size_bytes)));
    service.set("log files", json!(number(&written["log"]["files"])));
    for (name, limit) in &container.rlimits {
        let sides = [limit.soft, limit.hard].map(u64::cast_signed);
        service.set(&format!("ulimit {name}"), json!(sides));
    }
}

fn our_mounts(service: &mut Service<'_>, spec: &Spec, container: &Container, all: &Conversion) {
    let named: BTreeSet<&str> = spec
        .volumes
        .iter()
        .filter(|volume| volume.kind == sched::spec::VolumeKind::Named)
        .map(|volume| volume.name.as_str())
        .collect();
    for mount in &container.mounts {
        let source = named.get(mount.volume.as_str());
        service.set(&format!("mount {}", mount.path), json!([source, mount.read_only]));
    }
    for (section, grants) in [("secrets", &container.secrets), ("configs", &container.configs)] {
        for grant in grants {
            let mut values =
                all.values.iter().filter(|value| value.is_secret == (section == "secrets"));
            let value = values.find(|value| value.name == grant.name);
            let content = value.map(|value| String::from_utf8_lossy(&value.bytes));
            let path =
                grant.path.clone().unwrap_or_else(|| format!("/run/{section}/{}", grant.name));
            service.set(&format!("file {path}"), json!([content, format!("{:04o}", grant.mode)]));
        }
    }
}

fn our_build(service: &mut Service<'_>, build: &compose::Build) {
    service.set("build context", json!(build.context));
    service.set("build file", json!(Path::new(&build.context).join("Dockerfile")));
    for [option, value] in build.args.as_chunks::<2>().0 {
        match (option.as_str(), value.split_once('=')) {
            ("--file", _) => service.set("build file", json!(value)),
            ("--build-arg", Some((name, value))) => {
                service.set(&format!("build arg {name}"), json!(value))
            }
            _ => {}
        }
    }
}
