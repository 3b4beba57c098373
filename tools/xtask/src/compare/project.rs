//! The files of one trial, merged from its cases.
//!
//! A Compose project has the services `a` and `b`. A set of manifests has one `workload` with a
//! `pod`, whose first container is `a`, and further `objects`. `trial` is a [`Script`]. In any
//! text, `%ID` and `%PORT` are unique to the project.

use std::fs;
use std::path::Path;

use anyhow::Result;
use serde::Deserialize;
use serde_json::{Value, json};

use super::Peer;
use super::cases::Case;
use super::timeline::Step;

pub(super) const FILE: &str = "compose.yaml";
const OTHER_FILES: [(&str, &str); 5] = [
    ("text", "some text\n"),
    ("files/one", "1"),
    (".env", "FROM_DOTENV=dot\n"),
    ("a.env", "FROM_FILE='a b'\nOVERRIDDEN=file\n"),
    ("base.yaml", "services: { base: { environment: { INHERITED: x } } }"),
];

/// What a trial does beyond starting, looking and stopping.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct Script {
    /// The services of the probes that run, once for each replica.
    pub(super) probes: Vec<String>,
    /// The names that each probe calls.
    pub(super) calls: Vec<String>,
    /// Whether the ports from `%PORT` on are tried from outside.
    pub(super) ports: bool,
    /// `started` or `healthy`: what `a` awaits of `b`.
    pub(super) awaits: Option<String>,
    /// An order for `a`, after which it may be restarted.
    pub(super) fault: Option<String>,
    /// Whether the project is deployed again after its removal.
    pub(super) again: bool,
    /// With these, the trial is a [timeline](super::timeline) instead.
    pub(super) steps: Vec<Step>,
}

pub(super) struct Project<'a> {
    pub(super) name: String,
    /// The first of two.
    pub(super) port: u16,
    pub(super) cases: Vec<&'a Case>,
    peer: Peer,
    merged: Value,
}

/// Maps are merged, and lists are joined.
fn merge(base: &mut Value, part: Value) {
    match (base, part) {
        (base @ Value::Object(_), Value::Object(map)) => {
            map.into_iter().for_each(|(key, value)| merge(&mut base[key], value));
        }
        (Value::Array(base), Value::Array(list)) => base.extend(list),
        (base, part) => *base = part,
    }
}

impl<'a> Project<'a> {
    pub(super) fn new(peer: Peer, index: usize, cases: Vec<&'a Case>) -> Self {
        let mut merged = match peer {
            Peer::Kubernetes => json!({
                "a": {}, "pod": {}, "workload": {}, "objects": [], "trial": { "probes": ["a"] },
            }),
            _ => {
                json!({ "a": {}, "b": {}, "trial": { "probes": ["a", "b"], "calls": ["a", "b"] } })
            }
        };
        cases.iter().for_each(|case| merge(&mut merged, case.part.clone().into()));
        Self {
            name: format!("p{index}"),
            port: 20_000 + 2 * (index % 5000) as u16,
            cases,
            peer,
            merged,
        }
    }

    pub(super) fn script(&self) -> Result<Script> {
        Ok(serde_json::from_str(&self.expand(&self.merged["trial"]))?)
    }

    /// The project as one step of a timeline deploys it.
    pub(super) fn at(&self, step: &Step) -> Self {
        let mut merged = self.merged.clone();
        let spec = json!({ "replicas": step.replicas, "serviceName": "%ID" });
        merge(&mut merged["workload"], json!({ "kind": "StatefulSet", "spec": spec }));
        let env = [json!({ "name": "PROBE_VERSION", "value": step.version.to_string() })];
        for name in ["a", "b"] {
            merged.get_mut(name).into_iter().for_each(|it| merge(it, json!({ "env": env })));
        }
        Self { name: self.name.clone(), cases: self.cases.clone(), merged, ..*self }
    }

    fn expand(&self, value: &Value) -> String {
        let text = format!("{value:#}").replace("%ID", &self.name);
        text.replace("%PORT+1", &(self.port + 1).to_string())
            .replace("%PORT", &self.port.to_string())
    }

    /// `prefix` begins the name of each probe.
    pub(super) fn write(&self, dir: &Path, prefix: &str) -> Result<()> {
        fs::create_dir_all(dir.join("files"))?;
        OTHER_FILES.iter().try_for_each(|(name, text)| fs::write(dir.join(name), text))?;
        let file = if self.peer == Peer::Kubernetes {
            self.manifests(prefix)
        } else {
            self.compose(prefix)
        };
        Ok(fs::write(dir.join(FILE), self.expand(&file))?)
    }

    fn compose(&self, prefix: &str) -> Value {
        let mut file = json!({});
        for (key, part) in self.merged.as_object().into_iter().flatten() {
            match key.as_str() {
                "trial" => {}
                "volumes" | "networks" | "secrets" | "configs" => file[key] = part.clone(),
                _ => {
                    let service = &mut file["services"][key];
                    *service = json!({ "image": "probe", "environment": { "PROBE": format!("{prefix}{key}") } });
                    if self.peer == Peer::Swarm {
                        // Virtual addresses need IPVS in the kernel.
                        service["deploy"]["endpoint_mode"] = "dnsrr".into();
                    }
                    merge(service, part.clone());
                }
            }
        }
        file
    }

    fn manifests(&self, prefix: &str) -> Value {
        let mut pod = json!({ "enableServiceLinks": false, "automountServiceAccountToken": false });
        merge(&mut pod, self.merged["pod"].clone());
        for (name, list) in [("init", "initContainers"), ("a", "containers"), ("b", "containers")] {
            let Some(part) = self.merged.get(name) else { continue };
            let env = [json!({ "name": "PROBE", "value": format!("{prefix}{name}") })];
            let mut container =
                json!({ "name": name, "image": "probe", "imagePullPolicy": "Never", "env": env });
            merge(&mut container, part.clone());
            merge(&mut pod[list], json!([container]));
        }
        let labels = json!({ "app": self.name });
        let mut workload = json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": self.name },
            "spec": {
                "selector": { "matchLabels": labels },
                "template": { "metadata": { "labels": labels }, "spec": pod },
            },
        });
        merge(&mut workload, self.merged["workload"].clone());
        let mut items = self.merged["objects"].clone();
        merge(&mut items, json!([workload]));
        json!({ "apiVersion": "v1", "kind": "List", "items": items })
    }
}
