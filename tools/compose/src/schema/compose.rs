//! The forms of the keys of a Compose file, after `canonical` has written out the short ones.

use sched::spec::units;

use super::Form::{
    self, Any, AnyOf, Boolean, Content, Integer, Lenient, List, Map, Measure, OrEmpty, Pattern,
    Restriction, Rule, Scalar, Text, Word,
};
use super::kubernetes::{CAPABILITY, DROPPED};
use super::{Checker, Dialect, always, is_address, written};
use crate::load::Project;
use crate::note::Notes;
use crate::yaml::{Node, Value};
use crate::{Error, Request, deployed, ports, service};

const SECTIONS: [(&str, Form); 5] = [
    ("services", SERVICE),
    ("networks", NETWORK),
    ("volumes", VOLUME),
    ("secrets", VALUE),
    ("configs", VALUE),
];

/// Calls `check` for each service and each other entry of a project's sections.
pub(crate) fn for_each(
    request: &Request,
    project: &Project,
    notes: &mut Notes,
    check: impl Fn(&mut Checker<'_>, &Form, &Node) -> Result<(), Error>,
) -> Result<(), Error> {
    let runs = |service: &str| {
        deployed::Container::of_service(request, &project.name, service).deployed.is_some()
    };
    let all_run = project.services().iter().all(|(key, _)| runs(&key.name));
    for (section, form) in &SECTIONS {
        for (key, node) in project.section(section) {
            let is_deployed = all_run || (*section == "services" && runs(&key.name));
            let (dialect, name) = (Dialect::Compose, &key.name);
            check(&mut Checker { dialect, name, is_deployed, notes }, form, node)?;
        }
    }
    Ok(())
}

const INTEGER: Form = Integer(i64::MIN, i64::MAX);
const COUNT: Form = Integer(0, i64::MAX);
const NUMBER: Form =
    Measure("a number such as 2 or 0.5", |text| text.parse::<f64>().is_ok_and(f64::is_finite));
const CPUS: Form =
    Rule(&NUMBER, |it| !written(it).is_some_and(|it| it.starts_with('-')), "it is negative");
const SIZE: Form = Measure("a size such as 512m, 1.5g or 64kb", |text| {
    text == "-1" || service::bytes(text).is_some()
});
const DURATION: Form =
    Lenient(&Pattern("a duration such as 30s, 1m30s or 500ms", is_duration), |text| {
        units::duration_ms(text).is_ok()
    });
/// Docker takes -1 or 0 for no limit, and its daemon refuses less.
const AMOUNT: Form = Lenient(&Integer(-1, i64::MAX), is_count);
const TEXTS: Form = List(&Text);
const SCALARS: Form = Map(&[("*", Scalar)]);
const MODE: Form =
    Measure("a mode such as 0440", |text| text.trim_start_matches("0o").parse::<u32>().is_ok());
const ADDRESS: Form = Pattern("an IP address", |text| is_address(text.trim_matches(['[', ']'])));

/// For the fields in which Docker converts no number with a decimal point or an exponent.
const fn whole(form: &'static Form) -> Form {
    Rule(form, |node| !is_float(node), "write it as a whole number")
}

fn is_float(node: &Node) -> bool {
    matches!(&node.value, Value::Plain(text) if text.parse::<f64>().is_ok() && !is_count(text))
}

/// For the fields in which Docker converts no string.
const fn unquoted(form: &'static Form) -> Form {
    Rule(form, |node| !matches!(node.value, Value::Text(_)), "write it as a number, without quotes")
}

/// As Go reads one, with days.
fn is_duration(text: &str) -> bool {
    let mut units =
        text.split(|c: char| c.is_ascii_digit() || c == '.').filter(|it| !it.is_empty());
    units::duration_ms(text).is_ok()
        && (text == "0" || text.ends_with(char::is_alphabetic))
        && units.all(|unit| ["ns", "us", "µs", "μs", "ms", "s", "m", "h", "d"].contains(&unit))
}

/// Docker takes any other text for the name of a network or a container.
fn has_right_case(text: &str) -> bool {
    let word = text.split(':').next().unwrap_or_default();
    let words = ["host", "none", "bridge", "service", "container", "private", "shareable"];
    words.iter().all(|it| *it == word || !it.eq_ignore_ascii_case(word))
}

fn is_shared_mode(text: &str) -> bool {
    let word = text.split(':').next().unwrap_or_default();
    ["host", "none", "private", "shareable", "service", "container"].contains(&word)
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-/".contains(c))
}

/// Words that only the Docker daemon or Swarm checks.
macro_rules! unchecked {
    ($words:literal) => {
        OrEmpty(&Lenient(&Word($words), always))
    };
}

const SERVICE: Form = Map(&[
    ("image hostname domainname working_dir stop_signal", Text),
    ("container_name", Lenient(&Pattern("a name of letters, digits and `_.-`", is_name), always)),
    ("platform", OrEmpty(&Lenient(&Pattern("a platform such as linux/arm64", is_name), always))),
    ("environment annotations sysctls storage_opt", SCALARS),
    ("volumes", List(&MOUNT)),
    ("ports", List(&PORT)),
    ("restart cpuset mac_address runtime", Text),
    ("command entrypoint", List(&Content)),
    ("labels", LABELS),
    ("depends_on", Map(&[("*", DEPENDENCY)])),
    ("networks", Map(&[("*", ATTACHMENT)])),
    ("healthcheck", HEALTH_CHECK),
    ("deploy", DEPLOY),
    ("build", BUILD),
    ("post_start pre_stop", List(&HOOK)),
    ("env_file", List(&ENV_FILE)),
    ("user", Restriction(&Text)),
    ("read_only", Restriction(&Boolean)),
    ("init privileged stdin_open tty use_api_socket attach oom_kill_disable", Boolean),
    ("cap_add", List(&CAPABILITY)),
    ("cap_drop", DROPPED),
    ("security_opt links volumes_from tmpfs profiles dns dns_opt dns_search x-ports", TEXTS),
    ("expose group_add", List(&AnyOf(&[Text, NUMBER]))),
    (
        "pid ipc",
        OrEmpty(&Lenient(&Pattern("a mode in lower case, such as host", is_shared_mode), always)),
    ),
    (
        "network_mode uts userns_mode",
        Lenient(&Pattern("a mode in lower case, such as host", has_right_case), always),
    ),
    ("cgroup", Word("host private")),
    ("pull_policy", PULL_POLICY),
    ("mem_limit", Restriction(&SIZE)),
    ("mem_reservation memswap_limit shm_size", SIZE),
    ("cpus", Restriction(&CPUS)),
    ("cpu_count cpu_quota cpu_period pids_limit", Restriction(&AMOUNT)),
    ("cpu_shares cpu_percent", AMOUNT),
    ("scale", COUNT),
    ("oom_score_adj", Integer(-1000, 1000)),
    ("stop_grace_period", DURATION),
    ("secrets configs", List(&VALUE_MOUNT)),
    ("ulimits", Restriction(&Map(&[("*", ULIMIT)]))),
    ("extra_hosts", Map(&[("*", AnyOf(&[Text, TEXTS]))])),
    ("logging", LOGGING),
    ("devices", List(&AnyOf(&[Text, Map(&[("source target permissions", Text)])]))),
    ("gpus", AnyOf(&[OrEmpty(&Lenient(&Word("all"), is_count)), List(&DEVICE_REQUEST)])),
    ("blkio_config", Restriction(&BLOCK_IO)),
    ("x-*", Any),
]);

fn is_count(text: &str) -> bool {
    text.parse::<i64>().is_ok()
}

const LIMIT: Form = Lenient(&INTEGER, |text| text == "unlimited" || units::size(text).is_ok());
const ULIMIT: Form = whole(&AnyOf(&[LIMIT, Map(&[("soft hard", whole(&LIMIT))])]));
const PULL_POLICY: Form = Pattern(
    "always, never, missing, if_not_present, build, daily, weekly or every_DURATION",
    |text| {
        let words = "always never missing if_not_present build refresh daily weekly";
        let period = text.strip_prefix("every_");
        words.split(' ').any(|word| word == text)
            || period.is_some_and(|it| is_duration(&it.replace('w', "d")))
    },
);
const HOOK: Form = Map(&[
    ("command", AnyOf(&[Content, List(&Content)])),
    ("user", Restriction(&Text)),
    ("working_dir", Text),
    ("privileged", Boolean),
    ("environment", AnyOf(&[SCALARS, TEXTS])),
]);
/// Docker does not check labels; the programs that read these would.
const LABELS: Form = Map(&[
    ("traefik.enable traefik.http.routers.*.tls autoheal", OrEmpty(&Lenient(&FLAG, always))),
    ("traefik.http.routers.*.priority traefik.*.burst", OrEmpty(&Lenient(&INTEGER, always))),
    ("*", Scalar),
]);
const FLAG: Form = Measure("true or false", |text| crate::scalar::truth(text.trim()).is_some());
const DEPENDENCY: Form = Map(&[
    ("condition", Word("service_started service_healthy service_completed_successfully")),
    ("required restart", Boolean),
]);
const ATTACHMENT: Form = Map(&[
    ("aliases", TEXTS),
    ("ipv4_address ipv6_address mac_address", Text),
    ("priority gw_priority", NUMBER),
]);
const HEALTH_CHECK: Form = Map(&[
    ("test", List(&Content)),
    ("interval timeout start_period start_interval", DURATION),
    ("retries", COUNT),
    ("disable", Boolean),
]);
const BUILD: Form =
    Map(&[("context dockerfile target", Text), ("args", SCALARS), ("no_cache pull", Boolean)]);
const ENV_FILE: Form = Map(&[
    ("path", Text),
    ("required", Boolean),
    ("format", OrEmpty(&Word("raw"))),
    ("written*", Any),
]);
const PORTS: Form =
    Measure("a port such as 80, or a range such as 80-90", |text| ports::range(text).is_some());
const PORT: Form = Map(&[
    ("target", PORTS),
    ("published", whole(&OrEmpty(&AnyOf(&[PORTS, Integer(0, 0)])))),
    ("host_ip", Restriction(&Lenient(&ADDRESS, |text| matches!(text, "" | "localhost")))),
    ("protocol", Text),
    ("mode", unchecked!("ingress host")),
]);
const MOUNT: Form = Map(&[
    ("type", Word("volume bind tmpfs image npipe cluster")),
    ("source target", Text),
    ("read_only", Restriction(&Boolean)),
    ("volume", Map(&[("nocopy", Boolean), ("subpath", Restriction(&Text))])),
    ("bind", Map(&[("create_host_path", Boolean), ("propagation", Text)])),
    ("tmpfs", Restriction(&Map(&[("size", SIZE), ("mode", unquoted(&MODE))]))),
    ("x-quelea", OPTIONS),
    ("written*", Any),
]);
/// The spec parser checks the other values.
const OPTIONS: Form = Map(&[("single_node exclusive", Restriction(&FLAG)), ("*", Any)]);
const VALUE_MOUNT: Form = Map(&[("source target uid gid", Text), ("mode", Restriction(&MODE))]);
const LOGGING: Form = Map(&[
    ("driver", Text),
    (
        "options",
        Map(&[
            ("max-size", OrEmpty(&Lenient(&SIZE, always))),
            ("max-file", OrEmpty(&Lenient(&COUNT, always))),
            ("*", Scalar),
        ]),
    ),
]);
const ALL: Form = Pattern("all", |text| text.eq_ignore_ascii_case("all"));
const DEVICE_REQUEST: Form = Map(&[
    ("driver", Text),
    ("count", whole(&AnyOf(&[Integer(-1, i64::MAX), ALL]))),
    ("device_ids capabilities", TEXTS),
]);
const BLOCK_IO: Form =
    Map(&[("weight", unquoted(&COUNT)), ("device_*", List(&Map(&[("rate", SIZE)])))]);
const RESOURCES: Form = Map(&[
    ("cpus", NUMBER),
    ("memory", SIZE),
    ("pids", INTEGER),
    ("devices", List(&DEVICE_REQUEST)),
]);
const CONSTRAINT: Form = Lenient(
    &Pattern("a constraint such as node.labels.disk == ssd", |text| {
        text.contains("==") || text.contains("!=")
    }),
    always,
);
const DEPLOY: Form = Map(&[
    ("replicas", COUNT),
    ("mode", unchecked!("replicated global replicated-job global-job")),
    ("resources", Map(&[("limits", Restriction(&RESOURCES)), ("reservations", RESOURCES)])),
    ("labels", LABELS),
    (
        "placement",
        Map(&[
            ("constraints", List(&CONSTRAINT)),
            ("preferences", List(&Map(&[("spread", Text)]))),
            ("max_replicas_per_node", COUNT),
        ]),
    ),
    (
        "restart_policy",
        Map(&[
            ("condition", unchecked!("any on-failure none always unless-stopped no")),
            ("max_attempts", COUNT),
            ("delay window", DURATION),
        ]),
    ),
    (
        "update_config rollback_config",
        Map(&[
            ("parallelism", COUNT),
            ("order", Word("stop-first start-first")),
            ("failure_action", unchecked!("pause continue rollback")),
            ("delay monitor", DURATION),
        ]),
    ),
]);

const EXTERNAL: Form = Rule(
    &AnyOf(&[Boolean, Map(&[("name", Text)])]),
    |it| it.entries().iter().all(|(key, _)| key.name == "name" || key.name.starts_with("x-")),
    "its only key is `name`",
);
const NETWORK: Form = Map(&[
    ("name driver", Text),
    ("external", EXTERNAL),
    ("internal", Restriction(&Boolean)),
    ("attachable enable_ipv4 enable_ipv6", Boolean),
    ("driver_opts", Map(&[("*", Measure("a string or a number", always))])),
    ("ipam", Map(&[("config", List(&Map(&[("subnet gateway", Text)])))])),
]);
const VOLUME: Form = Map(&[
    ("name driver", Text),
    ("external", EXTERNAL),
    ("driver_opts", SCALARS),
    ("x-quelea", OPTIONS),
]);
/// A secret or a config. The loader adds the value of an included project's variable.
const VALUE: Form =
    Map(&[("name file environment", Text), ("content included*", Content), ("external", EXTERNAL)]);
