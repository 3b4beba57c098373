//! The keys of a service, in their short and long forms.
//!
//! It leaves out what `docker compose config` accepts but no container can have, such as one host
//! port for two targets.

use crate::random::Random;
use crate::text::{NAMES, command_line, scalar, setting, template};
use crate::yaml::{Yaml, map, raw, text, texts};

const KEYS: [&str; 30] = [
    "environment",
    "environment",
    "env_file",
    "env_file",
    "command",
    "entrypoint",
    "user",
    "working_dir",
    "ports",
    "volumes",
    "secrets",
    "configs",
    "healthcheck",
    "mem_limit",
    "cpus",
    "stop_grace_period",
    "stop_signal",
    "read_only",
    "restart",
    "extra_hosts",
    "ulimits",
    "sysctls",
    "logging",
    "tmpfs",
    "group_add",
    "deploy",
    "build",
    "depends_on",
    "labels",
    "pids_limit",
];

/// Some keys of a service. With `has_tags`, a few of them reset or replace earlier values.
pub(crate) fn keys(random: &mut Random, name: &str, has_tags: bool) -> Vec<(&'static str, Yaml)> {
    let mut keys = random.subset(10, &KEYS);
    keys.retain(|key| *key != "depends_on" || name == "web");
    let entry = |key| match random.below(if has_tags { 14 } else { 1 }) {
        1 => (key, Yaml::Marked("!reset", Box::new(raw(random.pick(&["null", "[]", "{}"]))))),
        2 => (key, Yaml::Marked("!override", Box::new(value(random, key)))),
        3 if matches!(key, "command" | "entrypoint") => (key, raw("null")),
        _ => (key, value(random, key)),
    };
    keys.into_iter().map(entry).collect()
}

fn value(random: &mut Random, key: &str) -> Yaml {
    let mut one = |choices: &[&str]| text(setting(random, choices));
    match key {
        "user" => one(&["1000", "1000:50", "www-data"]),
        "working_dir" => one(&["/srv", "/a b"]),
        "mem_limit" => one(&["64m", "1G", "1.5gb", "262144k", "67108864", "512MiB", "128 M"]),
        "stop_grace_period" => one(&["10s", "1m30s", "1.5s", "500ms", "1h"]),
        "stop_signal" => one(&["SIGINT", "QUIT", "SIGUSR1"]),
        "restart" => one(&["no", "always", "unless-stopped", "on-failure", "on-failure:3"]),
        "pids_limit" => number(random, &["50", "200"]),
        "cpus" => number(random, &["0.5", "2", "1.25", ".25"]),
        "read_only" => number(random, &["true", "false", "True", "yes", "off"]),
        "environment" | "labels" => variables(random),
        "env_file" => env_files(random),
        "command" | "entrypoint" if random.percent(50) => text(command_line(random)),
        "command" => texts(random.several(3, |random| template(random, 2))),
        "entrypoint" => texts(["/start".to_owned(), template(random, 2)]),
        "ports" => Yaml::List(
            random
                .subset(3, &["80", "53", "90", "91", "22"])
                .iter()
                .map(|to| port(random, to))
                .collect(),
        ),
        "volumes" => Yaml::List(
            random
                .subset(2, &["/data", "/var/lib/x", "/cache"])
                .iter()
                .map(|to| volume(random, to))
                .collect(),
        ),
        "secrets" | "configs" => Yaml::List(
            random.subset(2, &["one", "two"]).iter().map(|name| grant(random, key, name)).collect(),
        ),
        "healthcheck" => healthcheck(random),
        "extra_hosts" => {
            let hosts = [("a.test", "10.0.0.1"), ("b", "10.0.0.2"), ("six", "fd00::1")];
            let (name, address) = hosts[random.below(3)];
            match random.below(4) {
                0 => map([(name, text(address))]),
                1 => map([(name, texts([address]))]),
                _ => texts([format!("{name}{}{address}", random.pick(&[":", "="]))]),
            }
        }
        "ulimits" => {
            let pair = map([("soft", number(random, &["100", "200"])), ("hard", raw("4096"))]);
            let limit = if random.percent(50) { pair } else { number(random, &["512", "-1"]) };
            map([(random.pick(&["nofile", "memlock"]), limit)])
        }
        "sysctls" => {
            let name = random.pick(&["net.core.somaxconn", "net.ipv4.tcp_syncookies"]);
            let value = random.pick(&["0", "1", "1024"]);
            if random.percent(50) {
                map([(name, raw(value))])
            } else {
                texts([format!("{name}={value}")])
            }
        }
        "logging" => {
            let options = [("max-size", text(random.pick(&["1m", "20m"]))), ("max-file", raw("5"))];
            let driver = text(random.pick(&["json-file", "local"]));
            let options = some(random, options);
            some(random, [("driver", driver), ("options", options)])
        }
        "tmpfs" if random.percent(50) => text(random.pick(&["/run", "/tmp:size=1m"])),
        "tmpfs" => texts(random.subset(2, &["/run", "/tmp:size=2m"])),
        "group_add" => Yaml::List(vec![raw((100 + random.below(60_000)).to_string())]),
        "deploy" => map([("replicas", number(random, &["0", "1", "3"]))]),
        "build" if random.percent(30) => text(random.pick(&[".", "./app", "../up"])),
        "build" => {
            let (context, file) =
                (random.pick(&["app", "./b/../c"]), random.pick(&["a.df", "x/b"]));
            let args = variables(random);
            some(random, [("context", text(context)), ("dockerfile", text(file)), ("args", args)])
        }
        _ if random.percent(50) => texts(["db"]),
        _ => {
            let condition = text(random.pick(&["service_started", "service_healthy"]));
            map([("db", map([("condition", condition), ("required", raw("false"))]))])
        }
    }
}

/// A map with at least one of the entries.
fn some<const N: usize>(random: &mut Random, entries: [(&str, Yaml); N]) -> Yaml {
    let kept = random.below(N);
    let entries = entries.into_iter().enumerate();
    map(entries.filter(|(at, _)| *at == kept || random.percent(50)).map(|(_, entry)| entry))
}

/// A number or a boolean, sometimes from a variable.
fn number(random: &mut Random, choices: &[&str]) -> Yaml {
    let value = setting(random, choices);
    if value.starts_with('$') { text(value) } else { raw(value) }
}

pub(crate) fn variables(random: &mut Random) -> Yaml {
    let names = random.subset(5, &NAMES).into_iter();
    if random.percent(50) {
        return texts(names.map(|name| match random.below(6) {
            0 => name.to_owned(),
            _ => format!("{name}={}", template(random, 2)),
        }));
    }
    map(names.map(|name| match random.below(10) {
        0 => (name, raw("null")),
        1..=4 => (name, raw(scalar(random))),
        5 => (name, text(format!("first\n{}\n", template(random, 0)))),
        _ => (name, text(template(random, 2))),
    }))
}

fn env_files(random: &mut Random) -> Yaml {
    if random.percent(30) {
        return text(random.pick(&["a.env", "./b.env"]));
    }
    let entry = |name| match name {
        "raw.env" => map([("path", text(name)), ("format", text("raw"))]),
        "none.env" => map([("path", text(name)), ("required", raw("false"))]),
        _ => text(name),
    };
    let names = random.subset(3, &["a.env", "b.env", "raw.env", "none.env"]);
    Yaml::List(names.into_iter().map(entry).collect())
}

fn port(random: &mut Random, to: &str) -> Yaml {
    let published = format!("80{to}");
    match (to, random.below(4)) {
        ("53", 0) => {
            map([("target", raw(to)), ("published", raw(published)), ("protocol", text("udp"))])
        }
        ("53", _) => text(format!("{published}:{to}/{}", random.pick(&["udp", "tcp", "UDP"]))),
        ("22", _) => text(format!("127.0.0.1:{published}:{to}")),
        ("90", 0) => text("8090-8092:90-92"),
        (_, 0) => raw(to),
        (_, 1) => map([("target", raw(to)), ("published", text(published))]),
        _ => text(format!(
            "{}{}:{to}",
            random.pick(&["", "", "0.0.0.0:"]),
            setting(random, &[&published])
        )),
    }
}

fn volume(random: &mut Random, to: &str) -> Yaml {
    let source = random.pick(&["data", "logs"]);
    match random.below(5) {
        0 => text(to),
        1 => {
            let read_only = number(random, &["true", "false"]);
            map([
                ("type", text("volume")),
                ("source", text(source)),
                ("target", text(to)),
                ("read_only", read_only),
            ])
        }
        _ => text(format!(
            "{source}:{to}{}",
            random.pick(&["", "", ":ro", ":rw", ":ro,z", ":ro,rw", "/"])
        )),
    }
}

/// An entry of a service's `secrets` or `configs`.
fn grant(random: &mut Random, section: &str, name: &str) -> Yaml {
    let target = text(format!("/etc/{section}/{name}"));
    let source = ("source", text(random.pick(&["one", "two"])));
    match random.below(3) {
        0 => text(name),
        1 => map([source, ("target", target)]),
        _ => {
            map([source, ("target", target), ("mode", number(random, &["0440", "0o400", "0600"]))])
        }
    }
}

fn healthcheck(random: &mut Random) -> Yaml {
    let test = match random.below(4) {
        0 => text(command_line(random)),
        1 => texts(["CMD-SHELL".to_owned(), command_line(random)]),
        2 => texts(["NONE"]),
        _ => texts(["CMD".to_owned(), "check".to_owned(), template(random, 1)]),
    };
    let (timeout, period) =
        (setting(random, &["2s", "1m", "1500ms"]), random.pick(&["5s", "1m5s"]));
    some(random, [("test", test), ("timeout", text(timeout)), ("start_period", text(period))])
}
