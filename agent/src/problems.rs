//! Finds the flock's problems, from which alerts are made.

use crate::node::why::{LIMITS_MAX, PATHS_MAX};
use std::sync::PoisonError;

use client::types::{Alert, App, IngressRoute, Only};
use compact::{BTreeMap, BTreeSet, Sort as _};
use events::ConditionReason;
use gossip::State;
use records::Grants;
use storage::volumes::Owner;
use telemetry::alerts::{
    APP, BACKUP, CERTIFICATE, CHANGE, CONDITION, COPY, DISK, FILE, Id, KEY, LIMIT, LOSS, NODE,
    PATH, PUBLISH, REPLICATION, SPREAD, TASK, UPDATE, VOLUME, View,
};

use crate::error::ApiError;
use crate::node::cluster::reports::flapping_event;
use crate::node::replicas::replication;
use crate::node::{Cluster, Services, UsedVolume, duty, limits, metrics, path_condition, views};
use crate::state::ServerState;

const CERTIFICATE_DAYS: u64 = 7;
/// The conditions that raise [`TASK`].
pub(crate) const TASK_CONDITIONS: &[ConditionReason] =
    &[ConditionReason::TaskFailing, ConditionReason::TaskStuck];

/// Explanations that may quote a container's output.
pub(crate) type Details = BTreeMap<Id, String>;

fn id(name: &str, subject: &str) -> Id {
    Id { name: name.to_owned(), subject: subject.to_owned() }
}

/// The problems that this node sees now; with `is_own_only`, those that no other node can see.
pub(crate) async fn current(
    shared: &ServerState,
    is_own_only: bool,
) -> Result<Vec<Alert>, ApiError> {
    let (mut view, mut details) = observe(shared, BTreeSet::new(), is_own_only).await?;
    let settings = shared.core.read(metrics::settings).await?;
    view.published.stable_sort_by_key(|(_, sent)| sent.sequence);
    let mut open = BTreeMap::from_iter(view.published.iter().map(|(_, it)| (it.id(), it)));
    open.retain(|_, sent| sent.is_firing);
    if is_own_only {
        // An older build does not find these in the node's record.
        let is_about_node = |id: &Id| matches!(id.name.as_str(), CONDITION | TASK);
        view.problems.retain(|id, _| {
            let node = view.observers.get(id).or(is_about_node(id).then_some(&id.subject));
            node.is_some_and(|it| **it == *shared.name)
        });
    } else {
        // What a dead node has reported stays open until it returns.
        let is_dead = |node: &String| view.members.get(node) == Some(&false);
        let left = open.iter().filter(|(id, _)| view.observers.get(id).is_some_and(is_dead));
        view.problems.extend(left.map(|(id, sent)| (id.clone(), sent.summary.clone())));
    }
    let alerts = view.problems.into_iter().map(|(id, summary)| {
        let state = match () {
            () if settings.is_silenced(&id.name, &id.subject, setup::host::wall_ms()) => "silenced",
            () if settings.webhook.is_empty() || open.contains_key(&id) => "firing",
            () => "pending",
        };
        let (detail, summary) =
            (details.remove(&id).unwrap_or_default(), summary.trim_end().into());
        Alert { alert: id.name, subject: id.subject, state: state.into(), summary, detail }
    });
    Ok(alerts.collect())
}

/// `open` has the alerts that were sent as firing. `skips_apps` saves the walk over all apps.
pub(crate) async fn observe(
    shared: &ServerState,
    open: BTreeSet<Id>,
    skips_apps: bool,
) -> Result<(View, Details), ApiError> {
    let page =
        |cluster: &Cluster, after: Option<&str>| views::apps_page(cluster, &Only::default(), after);
    let apps = if skips_apps { Vec::new() } else { shared.core.list(page).await? };
    let mut problems: BTreeMap<_, _> = apps.iter().filter_map(app_problem).collect();
    if !skips_apps {
        add_maintenance(shared, &apps, &mut problems).await?;
    }
    for App { namespace, app, .. } in apps.into_iter().filter(|it| it.kind == "cron") {
        let subject = format!("{namespace}/{app}");
        let read = move |it: &Cluster| it.sched.run_problem(&namespace, &app, it.clock.wall_ms());
        if let Some(problem) = shared.core.read(read).await? {
            problems.insert(id(APP, &subject), format!("{subject}: {problem}"));
        }
    }
    let disk_hours_left = *shared.monitor.disk_trend.lock().unwrap_or_else(PoisonError::into_inner);
    let (node, mut details) = (&*shared.name, Details::new());
    let ends = disk_hours_left.into_iter().zip(["space", "inodes"]);
    if let Some((hours, end)) = ends.filter_map(|(hours, end)| Some((hours?, end))).min() {
        let summary = match hours {
            0 => format!("the disk of {node} has run out of {end}, or will within 1 h"),
            _ => format!("the disk of {node} will run out of {end} within {} h", hours + 1),
        };
        problems.insert(id(DISK, node), summary);
    }
    let failures = shared.core.read(metrics::failures).await?;
    if !failures.conditions.is_empty() {
        let summary = format!("{node} is unhealthy\n{}", failures.conditions.join("\n"));
        problems.insert(id(CONDITION, node), summary);
    }
    for (owner, reasons) in failures.copies {
        let subject = copy_subject(&owner);
        let summary = format!("scheduled volume copies of {subject} on {node} fail or are overdue");
        problems.insert(id(COPY, &subject), summary);
        details.insert(id(COPY, &subject), reasons);
    }

    for UsedVolume { owner, kind, name, usage } in
        &shared.core.read(UsedVolume::last_measured).await?
    {
        let Some(state) = usage.almost_full() else { continue };
        let remedy = match kind.check(sched::volume::Operation::Grow, owner) {
            Ok(()) => format!("run `quelea volume resize {owner} SIZE`"),
            Err(refusal) => refusal.advice.to_owned(),
        };
        let summary =
            format!("volume {}/{name} {state}\ndelete files, or {remedy}", owner.namespace);
        problems.insert(id(VOLUME, &copy_subject(owner)), summary);
    }
    for backup in shared.core.read(crate::node::backups::overview).await?.items {
        let summary = match backup.state.as_str() {
            "failed" => format!("the backup of {} has failed", backup.item),
            "partial" => format!("the backup of {} lacks a volume", backup.item),
            "damaged" if !backup.error.is_empty() => {
                "the backup repository is damaged; run `quelea backup repair`".to_owned()
            }
            "overdue" => format!("the backup of {} is overdue", backup.item),
            _ => continue,
        };
        problems.insert(id(BACKUP, &backup.item), summary);
        details.insert(id(BACKUP, &backup.item), backup.error);
    }
    let files = shared.core.read(crate::node::endangered_files).await?;
    problems.extend(files.into_iter().map(|(pod, summary)| (id(FILE, &pod), summary)));
    add_unfinished(shared, &mut problems).await?;
    let read =
        move |cluster: &Cluster, services: &Services| view(cluster, services, problems, open);
    Ok((shared.core.read(read).await?, details))
}

fn app_problem(app: &App) -> Option<(Id, String)> {
    let subject = format!("{}/{}", app.namespace, app.app);
    if app.is_degraded() {
        let App { available, desired, phase, .. } = app;
        let summary = format!("{subject} has {available} of {desired} replicas ready ({phase})");
        return Some((id(APP, &subject), summary));
    }
    let is_stuck = !app.stopped && !app.fault.is_empty() && !app.undone;
    let summary = || format!("the update of {subject} has failed and was not rolled back");
    is_stuck.then(|| (id(UPDATE, &subject), summary()))
}

/// Adds the broken spreads, and says which degraded apps wait for a node that is away as planned.
async fn add_maintenance(
    shared: &ServerState,
    apps: &[App],
    problems: &mut BTreeMap<Id, String>,
) -> Result<(), ApiError> {
    for App { namespace, app, .. } in apps.iter().filter(|it| it.is_degraded()) {
        let (subject, namespace, app) =
            (format!("{namespace}/{app}"), namespace.clone(), app.clone());
        let read = move |it: &Cluster| {
            let node = it.sched.awaited_node(&namespace, &app)?;
            Some(format!("\nit waits for {node}{}", plan(it, node)))
        };
        let plan = shared.core.read(read).await?;
        problems.entry(id(APP, &subject)).and_modify(|summary| summary.extend(plan));
    }
    let apps = shared.core.read(|it: &Cluster| it.sched.apps_with_serious_spread()).await?;
    for (namespace, app) in apps {
        let subject = format!("{namespace}/{app}");
        let read = move |it: &Cluster| it.sched.broken_spread(&namespace, &app);
        if let Some(it) = shared.core.read(read).await?.filter(|it| it.is_serious) {
            problems.insert(id(SPREAD, &subject), format!("{}\n{}", it.summary, it.advice));
        }
    }
    Ok(())
}

/// The end of a sentence about a node whose absence is planned; empty for another.
fn plan(cluster: &Cluster, node: &str) -> String {
    let until_ms = cluster.nodes.get(node).map_or(0, |record| record.away_until_ms);
    match until_ms.saturating_sub(cluster.clock.wall_ms()).div_ceil(60_000) {
        0 => String::new(),
        minutes => format!("; its absence is planned, for up to {minutes} min more"),
    }
}

async fn add_unfinished(
    shared: &ServerState,
    problems: &mut BTreeMap<Id, String>,
) -> Result<(), ApiError> {
    for change in shared.core.read(crate::node::releases::unfinished).await? {
        let summary = problems.entry(id(CHANGE, &format!("{}/", change.namespace))).or_default();
        summary.extend([&change.text, "\n"]);
    }
    Ok(())
}

/// Adds the problems of nodes, ports and certificates, and the observer of each alert.
fn view(
    cluster: &Cluster,
    services: &Services,
    mut problems: BTreeMap<Id, String>,
    mut ids: BTreeSet<Id>,
) -> View {
    add_unreachable(cluster, &mut problems);
    add_expiring_keys(cluster, &mut problems);
    let failing = add_reported(cluster, &mut problems);
    let limit_observers = add_reached_limits(cluster, &mut problems);
    for (app, reason) in Services::publish_failures(cluster) {
        let summary = format!("a port or host name of {app} is not served\n{reason}");
        problems.insert(id(PUBLISH, &app), summary);
    }
    // An offline pool has an alert of its own.
    for loss in
        cluster.sched.losses().iter().filter(|it| cluster.sched.offline_pool(&it.owner).is_none())
    {
        let summary = format!("{} has lost {}\n{}", loss.node, loss.owner.subject(), loss.advice());
        problems.insert(id(LOSS, &copy_subject(&loss.owner)), summary);
    }
    for (owner, _) in cluster.sched.named_volumes() {
        let Some(it) =
            replication(cluster, owner).filter(|it| it.state != "healthy" || !it.reason.is_empty())
        else {
            continue;
        };
        let members =
            it.members.iter().map(|own| format!("\n{} {}: {}", own.role, own.node, own.state));
        let reason = (!it.reason.is_empty()).then(|| format!("\n{}", it.reason));
        let details = String::from_iter(members.chain(reason));
        let summary = format!("volume {owner} is {}{details}", it.state);
        problems.insert(id(REPLICATION, &copy_subject(owner)), summary);
    }
    let routes = services.ingress_routes(&Grants::default(), cluster);
    // A host may have several routes, on different nodes.
    let mut hosts = BTreeMap::new();
    for route in routes.iter().filter(|route| route.tls != "none" && !route.nodes.is_empty()) {
        hosts.entry(route.host.as_str()).or_insert(route);
    }
    for (host, route) in &hosts {
        if route.nodes.first() == Some(&cluster.config.name) {
            problems.extend(
                certificate(route, setup::host::wall_ms() / 1000)
                    .map(|summary| (id(CERTIFICATE, host), summary)),
            );
        }
    }
    let published = metrics::published_alerts(cluster);
    ids.extend(published.iter().map(|(_, sent)| sent.id()).chain(problems.keys().cloned()));
    let observers = ids.into_iter().filter_map(|id| {
        // A failure here is this node's to report, whoever else claims the volume.
        let is_own = matches!(id.name.as_str(), COPY | VOLUME | FILE) && problems.contains_key(&id);
        let node = if is_own { cluster.name() } else { observer(&id, &hosts, cluster)? }.to_owned();
        Some((id, node))
    });
    let observers = observers.chain(limit_observers).collect();
    let members = metrics::members(cluster).map(|(name, state)| (name.to_owned(), state.is_live()));
    let (settings, now_ms) = (metrics::settings(cluster), setup::host::wall_ms());
    let silenced = problems.keys().filter(|id| settings.is_silenced(&id.name, &id.subject, now_ms));
    let silenced = silenced.cloned().collect();
    let (members, mut impaired, mut legacy) = (members.collect(), BTreeSet::new(), BTreeSet::new());
    for node in duty::candidates(cluster) {
        impaired.extend(node.is_impaired.then(|| node.name.to_owned()));
        legacy.extend(node.is_legacy.then(|| node.name.to_owned()));
    }
    View { members, impaired, failing, legacy, published, problems, observers, silenced }
}

fn add_expiring_keys(cluster: &Cluster, problems: &mut BTreeMap<Id, String>) {
    for (name, key) in cluster.trust.operators() {
        let Some(state) = key.expiry_warning(cluster.clock.wall_ms()) else { continue };
        let summary = format!(
            "the key of operator {name} {state}\nrenew it with `quelea flock operator grant {name} \
             --expires 90d`, or run `quelea flock operator rm {name} --retire`"
        );
        problems.insert(id(KEY, &name), summary);
    }
}

/// Adds the nodes that are down, and one problem for each node at which paths are broken.
fn add_unreachable(cluster: &Cluster, problems: &mut BTreeMap<Id, String>) {
    for member in cluster.gossip().members().filter(|member| !member.state.is_live()) {
        let name = &*member.name;
        let summary = match member.state {
            State::Dead if cluster.gossip().is_flapping(name) => flapping_event(member).to_string(),
            State::Dead => format!("{name} is dead"),
            _ => format!("{name} has left"),
        };
        problems.insert(id(NODE, name), summary + &plan(cluster, name));
    }
    for path in cluster.sched.broken_paths() {
        let summary = problems.entry(id(PATH, path.faulty_node())).or_default();
        if summary.lines().count() < PATHS_MAX {
            summary.extend([&path_condition(path, cluster).to_string(), "\n"]);
        }
    }
}

/// Adds a problem for each app that has reached a limit, and one for each node's other holders.
/// Returns the observer of each: a node that reports it, because older builds do not see it.
fn add_reached_limits(
    cluster: &Cluster,
    problems: &mut BTreeMap<Id, String>,
) -> BTreeMap<Id, String> {
    let mut reached = limits::reached(cluster);
    reached.stable_sort_by_key(|it| it.node);
    let mut observers = BTreeMap::new();
    for it in reached {
        observers.entry(id(LIMIT, it.subject())).or_insert_with(|| it.node.to_owned());
        let summary = problems.entry(id(LIMIT, it.subject())).or_default();
        if summary.lines().count() < LIMITS_MAX {
            summary.extend([&it.to_string(), "\n"]);
        }
    }
    observers
}

/// With a wrong clock, the certificate of the webhook looks invalid.
fn is_reported_by_peers(cluster: &Cluster, node: &str) -> bool {
    duty::in_maintenance(cluster, node)
        || !duty::conditions(cluster, node, &[ConditionReason::ClockSkew]).is_empty()
}

/// Adds the conditions with which a node may be unable to send its own alert. Returns the nodes
/// with unhealthy tasks.
fn add_reported(cluster: &Cluster, problems: &mut BTreeMap<Id, String>) -> BTreeSet<String> {
    let mut failing = BTreeSet::new();
    for (node, _) in metrics::members(cluster) {
        if is_reported_by_peers(cluster, node) {
            let reasons = [ConditionReason::Maintenance, ConditionReason::ClockSkew];
            let cause = duty::conditions(cluster, node, &reasons).join("\n");
            let summary = format!("{node} is unhealthy\n{cause}");
            problems.entry(id(CONDITION, node)).or_insert(summary);
        }
        let tasks = duty::conditions(cluster, node, TASK_CONDITIONS).join("\n");
        if !tasks.is_empty() {
            problems.insert(id(TASK, node), format!("background work on {node} fails\n{tasks}"));
            failing.insert(node.to_owned());
        }
    }
    failing
}

/// The only node that can observe a problem. `None` if all can, or if its subject is gone.
fn observer<'a>(
    id: &'a Id,
    hosts: &BTreeMap<&str, &'a IngressRoute>,
    cluster: &'a Cluster,
) -> Option<&'a str> {
    match id.name.as_str() {
        CERTIFICATE => hosts.get(id.subject.as_str())?.nodes.first().map(String::as_str),
        CONDITION if is_reported_by_peers(cluster, &id.subject) => None,
        CONDITION | DISK => Some(&id.subject),
        VOLUME => cluster.reader_of(&copy_owner(&id.subject)?),
        FILE => {
            let Owner { namespace, app, slot } = copy_owner(&id.subject)?;
            let pod = cluster.sched.claims_of(&namespace, &app, None).find(|it| it.slot == slot)?;
            cluster.nodes.keys().find(|node| **node == pod.node).map(String::as_str)
        }
        COPY => metrics::copying_node(cluster, &copy_owner(&id.subject)?),
        _ => None,
    }
}

/// `NAMESPACE/APP.SLOT`, or `NAMESPACE/NAME` for a named volume.
fn copy_subject(owner: &Owner) -> String {
    let Owner { namespace, app, slot } = owner;
    if owner.is_named() {
        format!("{namespace}/{app}")
    } else {
        format!("{namespace}/{app}.{slot}")
    }
}

/// The inverse of [`copy_subject`].
fn copy_owner(subject: &str) -> Option<Owner> {
    let (namespace, name) = subject.split_once('/')?;
    match name.rsplit_once('.') {
        Some((app, slot)) => Some(Owner::replica(namespace, app, slot.parse().ok()?)),
        None => Some(Owner::named(namespace, name)),
    }
}

/// A short-lived certificate is due at two thirds of its lifetime, and late at five sixths.
fn certificate(route: &IngressRoute, now_s: u64) -> Option<String> {
    let late_s = route.lifetime_s.map_or(u64::MAX, |it| it / 6).min(CERTIFICATE_DAYS * 86_400);
    let state = match route.expires_s.map(|at_s| at_s.saturating_sub(now_s)) {
        None => "is missing".into(),
        Some(0) => "has expired".into(),
        Some(left_s) if left_s > late_s => return None,
        Some(left_s @ ..86_400) => format!("expires within {} hours", left_s.div_ceil(3600)),
        Some(left_s) => format!("expires within {} days", left_s.div_ceil(86_400)),
    };
    Some(format!("the certificate of {} {state}\n{}", route.host, route.errors.join("\n")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_late_by_the_measure_of_its_own_lifetime() {
        let is_late = |lifetime_h: u64, left_h: u64| {
            let (lifetime_s, expires_s) = (Some(lifetime_h * 3600), Some(left_h * 3600));
            certificate(&IngressRoute { lifetime_s, expires_s, ..Default::default() }, 0).is_some()
        };
        assert_eq!([is_late(24, 23), is_late(24, 8), is_late(24, 3)], [false, false, true]);
        assert_eq!([is_late(90 * 24, 20 * 24), is_late(90 * 24, 5 * 24)], [false, true]);
    }

    #[test]
    fn the_subject_of_a_copy_alert_names_its_volumes() {
        let owners = [Owner::replica("default", "db", 2), Owner::named("default", "db")];
        assert_eq!(owners.each_ref().map(copy_subject), ["default/db.2", "default/db"]);
        for owner in owners {
            assert_eq!(copy_owner(&copy_subject(&owner)), Some(owner));
        }
    }
}
