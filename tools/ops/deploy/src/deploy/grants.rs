//! Fits specs to what the nodes grant.
//!
//! This is decided once, at a deployment, and stored in the spec. So a new grant raises the rights
//! of no running app, and a failover never starts a pod with less access or on other files.

use std::path::Path;

use anyhow::Result;
use client::types::{Offers, Pod};
use client::{Error, ErrorCode, only, routes};
use compact::{BTreeMap, BTreeSet};
use planner::{DesiredState, Removal};
use sched::Spec;
use sched::spec::expr::Op;
use sched::spec::host_access::{GATEWAY, GATEWAY_NAME, LACKS_LABEL, NETWORK, ROOTFS};
use sched::spec::{Demand, Features, Kind};
use toml::{Table, Value};

use super::volumes::inventory::Inventory;
use crate::release::State;
use crate::specs::{self, Change, Source};
use ops_context::context::Context;

/// Every node has its own of these, and apps keep no data there.
const SYSTEM: [&str; 9] =
    ["/boot", "/dev", "/etc", "/lib", "/proc", "/run", "/sys", "/usr", "/var/run"];

/// Returns the offers for each namespace of a change that may depend on them.
pub(super) async fn read(context: &Context, change: &Change) -> Result<BTreeMap<String, Offers>> {
    let depends = |spec: &&Spec| {
        change.stack.is_some()
            || !spec.host_access.is_empty()
            || spec.volumes.iter().any(|it| it.path.is_some())
    };
    let mut all = BTreeMap::new();
    for namespace in BTreeSet::from_iter(change.specs().filter(depends).map(|it| &it.namespace)) {
        all.extend(offers_for(context, namespace).await?.map(|it| (namespace.clone(), it)));
    }
    Ok(all)
}

pub(super) async fn offers_for(context: &Context, namespace: &str) -> Result<Option<Offers>> {
    match context.endpoint.get(&routes::offers(namespace)).await {
        // An older node does not list its grants. Admission explains a missing right.
        Err(Error::Refused { code: ErrorCode::NoSuchRoute | ErrorCode::Forbidden, .. }) => Ok(None),
        offers => Ok(Some(offers?)),
    }
}

/// Stops each wanted app first that has a pod with host access which its node no longer grants.
/// That pod would stay if its spec is unchanged, or if its successor fails without the access.
pub(super) async fn stop_withdrawn(
    context: &Context,
    state: &State,
    wanted: &mut DesiredState,
) -> Result<()> {
    for app in wanted.apps.iter().filter_map(|app| state.apps.get(&app.name)) {
        let (name, newest) = (&app.version.name, &app.member.submission);
        let versions = [newest.clone()].into_iter().chain(newest.fallback()?);
        let mut specs =
            BTreeMap::from_iter(versions.filter_map(|it| Some((it.generation, it.spec().ok()?))));
        specs.retain(|_, spec| !spec.host_access.is_empty());
        if specs.is_empty() {
            continue;
        }
        let Some(offers) = offers_for(context, &newest.namespace).await? else { continue };
        let pods = only(&routes::pods(), &newest.namespace, &newest.app);
        let pods: Vec<Pod> = context.endpoint.get(&pods).await?;
        let withdrawn = pods.iter().filter(|pod| !pod.over && pod.node_alive).find_map(|pod| {
            let (spec, node) = (specs.get(&pod.generation)?, offers.nodes.get(&pod.node)?);
            Some((&pod.node, missing_access(spec, [node].into_iter()).pop()?))
        });
        if let Some((node, word)) = withdrawn {
            context.note(format!(
                "{node} no longer grants `{word}` to {name}, so the app stops before it is updated"
            ));
            wanted.removals.entry(name.clone()).or_insert(Removal::Stop);
        }
    }
    Ok(())
}

/// Leaves out the host access that no node grants, and ties apps to the host paths they write.
pub(super) async fn fit(
    context: &Context,
    change: &mut Change,
    inventory: &Inventory,
) -> Result<()> {
    let (all, none) = (read(context, change).await?, Offers::default());
    let mut neighbours = Vec::from_iter(inventory.specs().cloned());
    for source in &mut change.sources {
        let offers = all.get(&source.spec.namespace).unwrap_or(&none);
        let is_upgraded =
            !offers.nodes.is_empty() && offers.nodes.values().all(|it| Demand::Pods(3).met(it));
        let missing = missing_access(&source.spec, offers.nodes.values().filter(|_| is_upgraded));
        if !missing.is_empty() {
            edit(context, source, |document| withhold(document, &missing))?;
        }
        source.spec.host_access_advice().iter().for_each(|advice| context.note(advice));
        if missing.iter().any(|word| word == GATEWAY) {
            context.note(format!("until then, its names for `{GATEWAY_NAME}` do not resolve"));
        }
        if !source.spec.host_access.is_empty() {
            context.note(format!(
                "{} has host access: {}",
                source.app(),
                source.spec.host_access.join(", ")
            ));
        }
        if source.is_converted && source.spec.serve.unready && !is_upgraded {
            context.note(format!(
                "{}: `publishNotReadyAddresses` is ignored until all nodes are upgraded",
                source.app()
            ));
            edit(context, source, |document| drop(table(document, "service").remove("unready")))?;
        }
        if source.is_converted {
            tie(context, source, offers, inventory, &neighbours).await?;
            neighbours.push(source.spec.clone());
        }
    }
    Ok(())
}

fn edit(context: &Context, source: &mut Source, change: impl FnOnce(&mut Table)) -> Result<()> {
    let mut document = source.document.parse()?;
    change(&mut document);
    source.document = document.to_string();
    source.spec = specs::parse(&source.document, &source.name, context.reporter())?;
    Ok(())
}

fn table<'a>(document: &'a mut Table, key: &str) -> &'a mut Table {
    let value = document.entry(key).or_insert_with(|| Table::new().into());
    value.as_table_mut().expect("internal error: a valid spec has a table here")
}

/// What the node with the most of the spec's host access does not grant.
fn missing_access<'a>(spec: &Spec, nodes: impl Iterator<Item = &'a Features>) -> Vec<String> {
    let on = |features: &Features| {
        let demand = |word: &String| Demand::HostAccess {
            namespace: spec.namespace.clone(),
            word: word.clone(),
        };
        Vec::from_iter(spec.host_access.iter().filter(|word| !demand(word).met(features)).cloned())
    };
    nodes.map(on).min_by_key(Vec::len).unwrap_or_else(|| spec.host_access.to_vec())
}

/// Replaces host access by labels, which every release accepts, and which replace no pod.
fn withhold(document: &mut Table, missing: &[String]) {
    let lacks = |word: &str| missing.iter().any(|it| it == word);
    let mut roots = Vec::new();
    if let Some(Value::Array(volumes)) = document.get_mut("volume").filter(|_| lacks(ROOTFS)) {
        roots.extend(volumes.extract_if(.., |it| it.get("path") == Some(&"/".into())));
    }
    if let Some(Value::Table(hosts)) =
        document.get_mut("hosts").filter(|_| lacks(GATEWAY) || lacks(NETWORK))
    {
        hosts.retain(|_, address| address.as_str() != Some(GATEWAY_NAME));
    }
    let containers = document.get_mut("container").and_then(Value::as_array_mut);
    for container in containers.into_iter().flatten().filter_map(Value::as_table_mut) {
        if let Some(Value::Array(mounts)) = container.get_mut("mounts") {
            mounts.retain(|mount| roots.iter().all(|root| root.get("name") != mount.get("volume")));
        }
        if let Some(Value::Array(mut words)) = container.remove("host_access") {
            words.retain(|word| !word.as_str().is_some_and(lacks));
            container.extend((!words.is_empty()).then(|| ("host_access".into(), words.into())));
        }
    }
    let counted = document.get("container").map(Value::to_string).unwrap_or_default();
    // A device that it also asks for by count is merely not shared.
    for word in missing.iter().filter(|word| !(word.contains('/') && counted.contains(*word))) {
        table(document, "labels").insert(format!("{LACKS_LABEL}{word}"), "true".into());
    }
}

/// The host paths in which an app keeps data.
pub(super) fn data_paths(spec: &Spec) -> Vec<&str> {
    let written = spec.volumes.iter().filter(|volume| spec.writes(volume));
    let is_data = |path: &&str| {
        !["/", "/tmp"].contains(path) && !SYSTEM.iter().any(|dir| Path::new(path).starts_with(dir))
    };
    written.filter_map(|volume| volume.path.as_deref()).filter(is_data).collect()
}

/// Adds the node of its host path to an app with one replica, unless its file chooses nodes.
async fn tie(
    context: &Context,
    source: &mut Source,
    offers: &Offers,
    inventory: &Inventory,
    neighbours: &[Spec],
) -> Result<()> {
    let (spec, app) = (&source.spec, source.app());
    let paths = data_paths(spec);
    if paths.is_empty()
        || spec.kind == Kind::Daemon
        || spec.place.require.iter().any(|it| it.key != "arch")
    {
        return Ok(());
    }
    let shares = |other: &&Spec| data_paths(other).iter().any(|path| paths.contains(path));
    let mut others = Vec::from_iter(neighbours.iter().filter(shares));
    others.sort_by_key(|other| other.app != spec.app);
    let mut rules = others.iter().flat_map(|other| &other.place.require);
    let tied = rules.find(|it| it.key == "node" && it.op == Op::Eq).map(|it| &it.values[0]);
    let pods: Vec<Pod> =
        context.endpoint.get(&format!("{}?namespace={}", routes::pods(), spec.namespace)).await?;
    let mut running = others.iter().flat_map(|it| pods.iter().filter(|pod| pod.app == it.app));
    let granting = offers.nodes.iter().filter(|(_, it)| spec.lacking(it).is_none());
    let mut granting = Vec::from_iter(granting.map(|(node, _)| node));
    if granting.len() > 1 {
        // A key that is limited to a namespace may see no node.
        let nodes = crate::list::nodes(context).await.map(|it| it.nodes).unwrap_or_default();
        granting.sort_by_key(|name| {
            nodes.iter().any(|it| it.name == **name && (!it.wish.is_empty() || it.state != "alive"))
        });
    }
    // For an app that has run before, a guess could lead away from its files.
    let first = granting.first().copied().filter(|_| others.is_empty() || granting.len() == 1);
    let node = tied.or(running.next().map(|pod| &pod.node)).or(inventory.home_of(spec)).or(first);
    let paths = paths.join(", ");
    let Some(node) = node.filter(|_| spec.replicas == 1 || tied.is_some()) else {
        context.note(format!("{app} writes the host path {paths}, which does not move with its pods; grant it on one node only"));
        return Ok(());
    };
    context.note(format!("{app} is tied to node {node}, where it writes {paths}; a placement constraint in its file overrides that"));
    if others.is_empty() && granting.len() > 1 {
        context.note(format!("other nodes grant {paths} too; if the files of {app} are on one of those, add such a constraint"));
    }
    require_node(context, source, node)
}

pub(super) fn require_node(context: &Context, source: &mut Source, node: &str) -> Result<()> {
    let rules = source
        .spec
        .place
        .require
        .iter()
        .map(ToString::to_string)
        .chain([format!("node == {node}")]);
    let rules = Vec::from_iter(rules);
    edit(context, source, |document| {
        drop(table(document, "place").insert("require".into(), rules.into()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn withheld_access_leaves_the_pod_of_earlier_releases() {
        let plain = "app = 'a'\n[[container]]\nname = 'c'\nimage = 'i'\ndevices = ['a.io/gpu']\n";
        let text = format!(
            "hosts.h = 'host-gateway'\nvolume = [{{ name = 'r', kind = 'host', path = '/' }}]\n{plain}\
             host_access = ['pid', 'a.io/gpu']\nmounts = [{{ volume = 'r', path = '/r' }}]"
        );
        let with = |nodes: &[Features]| {
            let mut document = text.parse().unwrap();
            withhold(
                &mut document,
                &missing_access(&Spec::parse(&text, "").unwrap(), nodes.iter()),
            );
            Spec::parse(&document.to_string(), "").unwrap()
        };
        assert_eq!(with(&[]).template(), Spec::parse(plain, "").unwrap().template());
        assert_eq!(with(&[]).lacking_host_access(), ["gateway", "pid", "rootfs"]);
        let node = |words: &str| words.split(' ').map(|it| (format!("access.{it}"), 1)).collect();
        assert_eq!(
            *with(&[node("pid"), node("gateway rootfs")]).host_access,
            ["gateway", "rootfs"]
        );
    }
}
