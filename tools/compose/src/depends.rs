//! Decides which services share a pod, which are jobs, and their start order.

use compact::{BTreeMap, BTreeSet};

use crate::Error;
use crate::budget::Budget;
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
    /// Its place in the file.
    pub(crate) position: usize,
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
    /// The services of each pod, by name.
    members: BTreeMap<String, Vec<String>>,
    /// See [`Parts::before`].
    before: BTreeMap<String, BTreeSet<String>>,
}

impl Parts {
    pub(crate) fn new(project: &Project) -> Result<Self, Error> {
        let services = project.services();
        let mut parts = Self::default();
        let hosts = hosts(project)?;
        for (position, (key, service)) in services.iter().enumerate() {
            let pod = pod(&hosts, &key.name, service)?;
            let waits = waits(project, key, service)?;
            let mode = service.get("deploy").and_then(|deploy| deploy.get("mode")?.scalar());
            let is_global = mode.as_deref() == Some("global");
            let is_job = mode.is_some_and(|mode| mode.ends_with("-job"));
            let has_health_check = crate::health::has_check(service);
            let part =
                Part { pod, position, has_health_check, waits, is_job, is_global, is_init: false };
            parts.of.insert(key.name.clone(), part);
        }
        parts.acyclic(services)?;
        for (name, part) in &parts.of {
            parts.members.entry(part.pod.clone()).or_default().push(name.clone());
        }
        parts.order_pods(&project.budget);
        let ends = parts
            .of
            .values()
            .flat_map(|part| &part.waits)
            .filter(|(_, end)| **end == Condition::Completion);
        let awaited: BTreeSet<String> = ends.map(|(name, _)| name.clone()).collect();
        for name in awaited {
            let pod = parts.of[&name].pod.clone();
            let is_init = parts.members(&pod).any(|it| parts.of[it].waits.contains_key(&name));
            if let Some(part) = parts.of.get_mut(&name) {
                (part.is_init, part.is_job) = (is_init, !is_init && pod == name);
            }
        }
        Ok(parts)
    }

    /// Whether a pod runs on every node.
    pub(crate) fn is_daemon(&self, pod: &str) -> bool {
        self.members(pod).any(|member| self.of[member].is_global)
    }

    /// The services of a pod.
    pub(crate) fn members(&self, pod: &str) -> impl Iterator<Item = &String> {
        self.members.get(pod).into_iter().flatten()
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
        self.before.get(pod).cloned().unwrap_or_default()
    }

    /// Whether `other` has a health check that `pod` must not wait for.
    pub(crate) fn ignores_health(&self, pod: &str, other: &str) -> bool {
        let mut waits = self
            .members(pod)
            .flat_map(|member| self.members(other).filter_map(|it| self.of[member].waits.get(it)));
        self.members(other).any(|member| self.of[member].has_health_check)
            && waits.all(|condition| *condition == Condition::Start)
    }

    fn order_pods(&mut self, budget: &Budget) {
        let awaited = |pod: &String| {
            let waits = self.members(pod).flat_map(|member| self.of[member].waits.keys());
            let pods = waits.map(|name| &self.of[name].pod).filter(|other| *other != pod);
            (pod.clone(), pods.cloned().collect::<BTreeSet<_>>())
        };
        let awaited: BTreeMap<String, BTreeSet<String>> =
            self.members.keys().map(awaited).collect();
        let mut before = awaited.clone();
        // Services have no cycle, so each cycle of pods passes through one with several services.
        for (pod, _) in self.members.iter().filter(|(_, members)| members.len() > 1) {
            let later = reachable(&awaited, pod, budget);
            if !later.contains(pod) {
                continue;
            }
            let is_in_cycle = |other: &&String| reachable(&awaited, other, budget).contains(pod);
            let cycle = BTreeSet::from_iter(later.into_iter().filter(is_in_cycle));
            for (_, others) in before.iter_mut().filter(|(it, _)| cycle.contains(it)) {
                others.retain(|other| !cycle.contains(other));
            }
        }
        self.before = before;
    }
}

/// The pods that a pod waits for, also through others.
fn reachable<'a>(
    awaited: &'a BTreeMap<String, BTreeSet<String>>,
    from: &'a String,
    budget: &Budget,
) -> BTreeSet<&'a String> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(others) = next.pop().and_then(|pod| awaited.get(pod)) {
        if budget.spend(others.len()) {
            next.extend(others.iter().filter(|other| seen.insert(*other)));
        }
    }
    seen
}

/// The pod of a service: that of another if it joins its network or PID namespace.
fn pod(hosts: &BTreeMap<&str, &str>, name: &str, service: &Node) -> Result<String, Error> {
    let mut pod = name;
    for _ in 0..=hosts.len() {
        let Some(host) = hosts.get(pod) else { return Ok(pod.to_owned()) };
        pod = host;
    }
    Err(Error::at(
        &service.at,
        format!("`network_mode` or `pid` of `{name}` refers back to the same service"),
    ))
}

/// For each service that joins another, the one that it names by `service:` or `container:`.
fn hosts(project: &Project) -> Result<BTreeMap<&str, &str>, Error> {
    let (mut hosts, containers) = (BTreeMap::new(), project.containers());
    for (own, service) in project.services() {
        // The network counts if both are set.
        for key in ["pid", "network_mode"] {
            let Some(value) = service.get(key) else { continue };
            let text = value.scalar().unwrap_or_default();
            let missing =
                || Error::at(&value.at, format!("`{key}: {text}`: there is no such service"));
            let host = match text.split_once(':') {
                // It may be in another file.
                Some(("container", other)) => containers.get(other).copied(),
                Some(("service", other)) => Some(project.service(other).ok_or_else(missing)?),
                _ => None,
            };
            hosts.extend(host.map(|(host, _)| (own.name.as_str(), host.name.as_str())));
        }
    }
    Ok(hosts)
}

fn waits(
    project: &Project,
    key: &Key,
    service: &Node,
) -> Result<BTreeMap<String, Condition>, Error> {
    let mut waits = BTreeMap::new();
    let entries = service.get("depends_on").map(Node::entries).unwrap_or_default();
    for (other, how) in entries {
        if project.service(&other.name).is_none() {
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
        if project.service(&name).is_some() {
            waits.entry(name).or_insert(Condition::Start);
        }
    }
    Ok(waits)
}
