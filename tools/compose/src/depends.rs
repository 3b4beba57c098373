//! Decides which services share a pod, which are jobs, and their start order.

use compact::{BTreeMap, BTreeSet};

use crate::Error;
use crate::load::Project;
use crate::yaml::{Key, Node};

/// The role of one service.
#[derive(Clone, Debug, Default)]
pub(crate) struct Part {
    /// The service that names its pod; usually itself.
    pub(crate) pod: String,
    /// Other services wait for it to complete.
    pub(crate) is_job: bool,
    /// It has `mode: global`.
    is_global: bool,
    /// It runs as an init container in another service's pod.
    pub(crate) is_init: bool,
    has_health_check: bool,
    waits: BTreeMap<String, Condition>,
}

/// What a service awaits of a dependency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Start,
    Health,
    Completion,
}

#[derive(Debug, Default)]
pub(crate) struct Parts {
    pub(crate) of: BTreeMap<String, Part>,
}

impl Parts {
    pub(crate) fn new(project: &Project) -> Result<Self, Error> {
        let services = project.services();
        let mut parts = Self::default();
        for (key, service) in services {
            let pod = pod(services, &key.name, service)?;
            let waits = waits(project, key, service)?;
            let mode = service.get("deploy").and_then(|deploy| deploy.get("mode")?.scalar());
            let is_global = mode.as_deref() == Some("global");
            let is_job = mode.is_some_and(|mode| mode.ends_with("-job"));
            let has_health_check = crate::health::has_check(service);
            let part = Part { pod, has_health_check, waits, is_job, is_global, is_init: false };
            parts.of.insert(key.name.clone(), part);
        }
        parts.acyclic(services)?;
        let ends = parts
            .of
            .values()
            .flat_map(|part| &part.waits)
            .filter(|(_, end)| **end == Condition::Completion);
        let awaited: BTreeSet<String> = ends.map(|(name, _)| name.clone()).collect();
        for name in awaited {
            let pod = parts.of[&name].pod.clone();
            let waits = |part: &Part| part.pod == pod && part.waits.contains_key(&name);
            let is_init = parts.of.values().any(waits);
            if let Some(part) = parts.of.get_mut(&name) {
                (part.is_init, part.is_job) = (is_init, !is_init && pod == name);
            }
        }
        Ok(parts)
    }

    /// Whether a pod runs on every node.
    pub(crate) fn is_daemon(&self, pod: &str) -> bool {
        self.of.values().any(|part| part.pod == pod && part.is_global)
    }

    /// The services of a pod.
    pub(crate) fn members(&self, pod: &str) -> impl Iterator<Item = &String> {
        self.of.iter().filter(move |(_, part)| part.pod == pod).map(|(name, _)| name)
    }

    /// Reports a dependency cycle.
    fn acyclic(&self, services: &[(Key, Node)]) -> Result<(), Error> {
        let mut done = BTreeSet::new();
        for (key, service) in services {
            let mut way = Vec::new();
            if self.cycle(&key.name, &mut way, &mut done) {
                let at = service.get("depends_on").map_or(&key.at, |node| &node.at);
                let message = format!("`depends_on` has a cycle: {}", way.join(" → "));
                return Err(Error::at(at, message)
                    .help("remove `depends_on` from the service that must start first"));
            }
        }
        Ok(())
    }

    fn cycle(&self, name: &str, way: &mut Vec<String>, done: &mut BTreeSet<String>) -> bool {
        if done.contains(name) {
            return false;
        }
        if let Some(at) = way.iter().position(|other| other == name) {
            way.drain(..at);
            way.push(name.to_owned());
            return true;
        }
        way.push(name.to_owned());
        let waits = self.of.get(name).map(|part| part.waits.keys().cloned().collect::<Vec<_>>());
        for other in waits.unwrap_or_default() {
            if self.cycle(&other, way, done) {
                return true;
            }
        }
        way.pop();
        done.insert(name.to_owned());
        false
    }

    /// The pods that a pod waits for. Two pods that wait for each other through different services
    /// start together.
    pub(crate) fn before(&self, pod: &str) -> BTreeSet<String> {
        self.awaited(pod).into_iter().filter(|other| !self.reaches(other, pod)).collect()
    }

    /// Whether `other` has a health check that `pod` must not wait for.
    pub(crate) fn ignores_health(&self, pod: &str, other: &str) -> bool {
        let waits = self.members(pod).flat_map(|member| &self.of[member].waits);
        let mut waits = waits.filter(|(name, _)| self.of[*name].pod == other);
        self.members(other).any(|member| self.of[member].has_health_check)
            && waits.all(|(_, condition)| *condition == Condition::Start)
    }

    fn awaited(&self, pod: &str) -> BTreeSet<String> {
        let members = self.of.values().filter(|part| part.pod == pod);
        let waits = members.flat_map(|part| part.waits.keys());
        waits.map(|name| self.of[name].pod.clone()).filter(|other| other != pod).collect()
    }

    fn reaches(&self, from: &str, to: &str) -> bool {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from.to_owned()]);
        while let Some(pod) = next.pop() {
            for other in self.awaited(&pod) {
                if other == to {
                    return true;
                }
                if seen.insert(other.clone()) {
                    next.push(other);
                }
            }
        }
        false
    }
}

/// The pod of a service: that of another if it joins its network or PID namespace.
fn pod(services: &[(Key, Node)], name: &str, service: &Node) -> Result<String, Error> {
    let (mut pod, mut service) = (name, service);
    for _ in 0..=services.len() {
        let network = joined(services, service, "network_mode")?;
        let Some((key, node)) = network.or(joined(services, service, "pid")?) else {
            return Ok(pod.to_owned());
        };
        (pod, service) = (key.name.as_str(), node);
    }
    Err(Error::at(
        &service.at,
        format!("`network_mode` or `pid` of `{name}` refers back to the same service"),
    ))
}

/// The service that a key names by `service:NAME` or `container:NAME`.
fn joined<'a>(
    services: &'a [(Key, Node)],
    service: &Node,
    key: &str,
) -> Result<Option<&'a (Key, Node)>, Error> {
    let Some(value) = service.get(key) else { return Ok(None) };
    let text = value.scalar().unwrap_or_default();
    if let Some(other) = text.strip_prefix("container:") {
        // It may be in another file.
        let is_it = |node: &Node| node.text_at("container_name").as_deref() == Some(other);
        return Ok(services.iter().find(|(_, node)| is_it(node)));
    }
    let Some(other) = text.strip_prefix("service:") else { return Ok(None) };
    let found = services.iter().find(|(key, _)| key.name == other);
    let missing = || Error::at(&value.at, format!("`{key}: {text}`: there is no such service"));
    found.map(Some).ok_or_else(missing)
}

fn waits(
    project: &Project,
    key: &Key,
    service: &Node,
) -> Result<BTreeMap<String, Condition>, Error> {
    let mut waits = BTreeMap::new();
    let entries = service.get("depends_on").map(Node::entries).unwrap_or_default();
    for (other, how) in entries {
        if !project.services().iter().any(|(key, _)| key.name == other.name) {
            if how.text_at("required").and_then(|it| crate::scalar::truth(&it)) == Some(false) {
                how.consume();
                continue;
            }
            let error = Error::at(
                &other.at,
                format!("`{}` depends on `{}`, which is not a service", key.name, other.name),
            );
            return Err(match project.off.get(&other.name) {
                Some(profiles) => error.help(format!(
                    "that service is in a disabled profile; enable it with --profile {}",
                    profiles.join(" or ")
                )),
                None => error,
            });
        }
        let condition = how.get("condition").and_then(Node::scalar).unwrap_or_default();
        let end = match condition.as_str() {
            "service_completed_successfully" => Condition::Completion,
            "" | "service_started" => Condition::Start,
            "service_healthy" => Condition::Health,
            _ => {
                let error = Error::at(
                    &how.at,
                    format!("`{condition}` is not a valid condition of `depends_on`"),
                );
                return Err(error.help(
                    "use service_started, service_healthy or service_completed_successfully",
                ));
            }
        };
        waits.insert(other.name.clone(), end);
    }
    // In Compose, a link is a dependency too.
    for link in service.get("links").map(Node::items).unwrap_or_default() {
        let name = link.scalar().unwrap_or_default();
        let name = name.split(':').next().unwrap_or_default().to_owned();
        if project.services().iter().any(|(key, _)| key.name == name) {
            waits.entry(name).or_insert(Condition::Start);
        }
    }
    Ok(waits)
}
