//! An image's `HEALTHCHECK`, written into the services that need it.
//!
//! Under Docker Compose an unhealthy container still serves, so many projects run with a check that
//! never passes. Here it would get no traffic. The check therefore runs only where the file relies
//! on it.

use compact::BTreeMap;
use sched::spec::{Check, template};

use crate::deploy::swarm;
use crate::deployed::Container;
use crate::load::{Project, is_true};
use crate::note::{Notes, Weight};
use crate::yaml::{Key, Node, Value};
use crate::{HealthCheck, Request, app};

pub(crate) fn inherit(request: &Request, project: &mut Project, notes: &mut Notes) {
    let is_stack = swarm::is_stack(project);
    let mut dependents = BTreeMap::<&str, Vec<&Key>>::new();
    for (key, service) in project.services() {
        for (other, how) in service.get("depends_on").map(Node::entries).unwrap_or_default() {
            if how.text_at("condition").as_deref() == Some("service_healthy") {
                dependents.entry(&other.name).or_default().push(key);
            }
        }
    }
    let checks = Vec::from_iter(project.services().iter().filter_map(|service| {
        let dependents = dependents.get(service.0.name.as_str()).map_or(&[][..], Vec::as_slice);
        Some((
            service.0.name.clone(),
            needed(request, project, service, dependents, is_stack, notes)?,
        ))
    }));
    for (name, check) in checks {
        if let Some(service) = project.root.get_mut("services").and_then(|all| all.get_mut(&name)) {
            write(check, service);
        }
    }
}

/// The image's check, if the service is to run it. `dependents` wait until it is healthy.
fn needed<'a>(
    request: &'a Request,
    project: &Project,
    (key, node): &(Key, Node),
    dependents: &[&Key],
    is_stack: bool,
    notes: &mut Notes,
) -> Option<&'a HealthCheck> {
    let own = node.get("healthcheck").filter(|own| !own.is_null());
    if super::has_check(node) {
        return None;
    }
    let is_off = own.is_some_and(|own| is_true(own, "disable") || !own.items_at("test").is_empty());
    let is_asked = !dependents.is_empty() || (own.is_some() && !is_off);
    let name = app::image_name(project, &key.name, node);
    let image = request.flock.images.get(&name);
    let Some(check) = image.and_then(|it| it.health_check.as_ref()).filter(|_| !is_off) else {
        let note = match image {
            None if !is_off && !request.is_offline => return None,
            None if !is_off => {
                "`quelea app convert` cannot read the image's HEALTHCHECK; add `test`"
            }
            _ => "the service has no health check, and counts as healthy once it runs; add `test`",
        };
        if is_asked {
            notes.add(Weight::Differs, "healthcheck", &key.name, &key.at, note);
        }
        return None;
    };
    let container = Container::of_service(request, &project.name, &key.name);
    let probe = container.deployed.and_then(|(_, it)| it.ready.as_ref());
    if !is_asked && !is_stack {
        // A service is not restarted because its last dependent has left.
        let last = check.test.last().map(|word| template::escape(word));
        let runs_it =
            |it: &Check| matches!(it, Check::Exec { argv } if argv.last() == last.as_ref());
        return probe.is_some_and(|probe| runs_it(&probe.check)).then_some(check);
    }
    let is_deployed = |other: &&Key| {
        Container::of_service(request, &project.name, &other.name).waits_for(&key.name)
    };
    if container.runs(&name) && probe.is_none() && dependents.iter().all(is_deployed) {
        container.note_kept("HEALTHCHECK", "the image's health check is not run", &key.at, notes);
        return None;
    }
    Some(check)
}

/// The service's own times override the image's.
fn write(check: &HealthCheck, service: &mut Node) {
    let at = service.at.clone();
    let own = service.remove("healthcheck").filter(|own| !own.is_null());
    let mut own = own.unwrap_or_else(|| Node::new(&at, Value::Map(Default::default())));
    let words = check.test.iter().map(|word| Node::text(&at, word)).collect();
    own.set("test", Node::new(&at, Value::List(words)));
    for (key, value, unit) in [
        ("interval", check.interval_ms, "ms"),
        ("timeout", check.timeout_ms, "ms"),
        ("start_period", check.start_period_ms, "ms"),
        ("start_interval", check.start_interval_ms, "ms"),
        ("retries", check.retries, ""),
    ] {
        if value > 0 && own.get(key).is_none() {
            own.set(key, Node::text(&at, format!("{value}{unit}")));
        }
    }
    service.set("healthcheck", own);
}
