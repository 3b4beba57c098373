//! What a spec may name outside its namespace (ADR 031). `docs/reference/namespaces.md` has the
//! table.
//!
//! Admission refuses a spec by the rights of its operator. The rules for routes and the backup
//! repository are also applied where they take effect, because the other side can change later.

pub(crate) mod backends;
pub(crate) mod host_paths;
mod refusal;

use std::ops::Range;

use compact::BTreeSet;
use records::{Grants, HostShares, Key, Submission, Verb};
use sched::spec::Publish;
use sched::volume::replicated::MEMBERSHIPS_MAX;
use sched::{Owner, Sched, Spec};
use setup::config::GOSSIP_PORT;
use wiring::hosts::{HostOwners, Hosts};

pub(crate) use self::refusal::Refusal;
use super::replicas::PORTS;
use super::services::conflicts;
use super::{Cluster, Error};

/// Gossip, the overlay, the API, and sites or network boot, by default.
const AGENT_PORTS: Range<u16> = GOSSIP_PORT..GOSSIP_PORT + 4;
/// Replicated volumes take the lowest free port, so these are enough for a full node. Programs such
/// as Neo4j have their usual ports above them.
const FIRST_REPLICA_PORTS: Range<u16> = PORTS.start..PORTS.start + MEMBERSHIPS_MAX;

/// The host names of the flock with their owners.
pub(crate) fn hosts(cluster: &Cluster) -> Hosts<'_> {
    let apps = cluster.apps.host_owners().iter().filter_map(|(key, owners)| {
        let since_ms = cluster.apps.get(key)?.envelope.since_ms;
        Some((key, since_ms, cluster.sched.spec_of(&key.0, &key.1)?, owners))
    });
    Hosts::new(apps, |owner| {
        let record = cluster.signed_record(&Key::Config(owner, HostShares::CONFIG).to_string());
        HostShares::from_body(
            &record.and_then(|it| cluster.assemble(&it)?.body).unwrap_or_default(),
        )
    })
}

/// Whether the operator who signed a stored app, and its author, may also deploy in `namespace`.
pub(crate) fn signer_deploys_in(spec: &Spec, namespace: &str, cluster: &Cluster) -> bool {
    let app = cluster.apps.get(&(spec.namespace.clone(), spec.app.clone()));
    let app = app.filter(|app| cluster.trust.allows(&app.operator, Verb::Deploy, Some(namespace)));
    let limits = app.map(|app| app.whole().author_namespaces);
    limits.is_some_and(|all| all.is_empty() || all.iter().any(|own| own == namespace))
}

/// Whether a submission only adds its author's limits to the stored one. That is part of revoking a
/// key, which no app may prevent.
pub(super) fn is_takeover(new: &Submission, cluster: &Cluster) -> bool {
    let stored = cluster.apps.get(&(new.namespace.clone(), new.app.clone()));
    let author_namespaces = new.author_namespaces.clone();
    !author_namespaces.is_empty()
        && stored.is_some_and(|app| Submission { author_namespaces, ..app.whole() } == *new)
}

/// It leaves out what belongs to other namespaces.
pub(crate) fn offers(namespace: &str, cluster: &Cluster) -> client::types::Offers {
    let scope = sched::spec::scoped_feature(namespace, "");
    let nodes = cluster.nodes.iter().map(|(node, record)| {
        let all = record.features.iter();
        let all = all.map(|(name, n)| (name.strip_prefix(&scope).unwrap_or(name).to_owned(), *n));
        (node.clone(), all.filter(|(name, _)| !name.starts_with('@')).collect())
    });
    let mut pool = super::services::pool::owners(cluster);
    pool.retain(|_, owner| owner.is_none_or(|owner| owner == namespace));
    client::types::Offers { nodes: nodes.collect(), pool: pool.into_keys().collect() }
}

/// Checks the specs of a deployment, before its client stores volumes or secrets for them.
pub(crate) fn check_specs(specs: &[Spec], grants: &Grants, cluster: &Cluster) -> Result<(), Error> {
    for spec in specs {
        check_spec(spec, specs, &HostOwners::new(), grants, cluster)?;
        // An app of the deployment's own namespaces may give its port up.
        let is_own =
            |app: &str| specs.iter().any(|it| app.split('/').next() == Some(&it.namespace));
        let mut conflicts = conflicts::with_other_apps(spec, cluster).into_iter();
        if let Some((_, conflict)) = conflicts.find(|(app, _)| !is_own(app)) {
            return Err(Error::PublishConflict { conflict });
        }
    }
    Ok(cluster.sched.check_app_quota(&Vec::from_iter(specs))?)
}

/// Checks a submission, and its fallback, which a failed update would put into effect.
pub(super) fn check_submission(
    submission: &Submission,
    operator: &str,
    cluster: &Cluster,
) -> Result<(), Error> {
    // The map refuses the record of an unknown operator.
    let Some(grants) = cluster.trust.operator(operator).as_ref().map(Grants::of) else {
        return Ok(());
    };
    let stored = cluster.apps.get(&(submission.namespace.clone(), submission.app.clone()));
    let stored = stored.map(|app| app.whole()).unwrap_or_default();
    let stored = [stored.fallback().ok().flatten().unwrap_or_default(), stored];
    let is_stored = |new: &Submission| {
        stored.iter().any(|old| old.document == new.document && old.host_owners == new.host_owners)
    };
    // An app can be stopped and corrected, whatever its spec says.
    let newest = Some(submission).filter(|new| !new.stopped || !is_stored(new));
    let fallback = submission.fallback().ok().flatten().filter(|old| !is_stored(old));
    for version in newest.into_iter().chain(&fallback) {
        let Ok(spec) = version.spec() else { continue };
        let is_foreign = |host: &&String| spec.webs().all(|web| !web.hosts.contains(host));
        if let Some(host) = version.host_owners.keys().find(is_foreign) {
            return Err(Refusal::HostOwner { host: host.clone() }.into());
        }
        check_spec(&spec, &[], &version.host_owners, &grants, cluster)?;
        check_shared(&spec, &cluster.sched)?;
        cluster.sched.check_app_quota(&[&spec])?;
    }
    let unchecked = fallback.and_then(|old| old.spec().ok());
    let conflict = unchecked.and_then(|old| conflicts::with_other_apps(&old, cluster).pop_first());
    conflict.map_or(Ok(()), |(_, conflict)| Err(Error::PublishConflict { conflict }))
}

/// `together` are the specs that are deployed with it.
fn check_spec(
    spec: &Spec,
    together: &[Spec],
    owners: &HostOwners,
    grants: &Grants,
    cluster: &Cluster,
) -> Result<(), Refusal> {
    let may_deploy = &|namespace: &str| grants.allow(Verb::Deploy, Some(namespace));
    let old = cluster.sched.spec_of(&spec.namespace, &spec.app);
    check_hosts(spec, owners, may_deploy, cluster)?;
    backends::check(spec, together, may_deploy, cluster)?;
    host_paths::check(spec, may_deploy(records::backup::NAMESPACE), cluster)?;
    check_ports(spec, old, grants)?;
    if let Some(reason) = super::services::pool::refusal(spec, old, cluster) {
        return Err(Refusal::PoolAddress { reason });
    }
    check_anti_affinity(spec, old, grants)?;
    check_copies(spec, old, grants)
}

fn check_hosts(
    spec: &Spec,
    owners: &HostOwners,
    may_deploy: &dyn Fn(&str) -> bool,
    cluster: &Cluster,
) -> Result<(), Refusal> {
    let mut all = None;
    for (web, host) in spec.webs().flat_map(|web| web.hosts.iter().map(move |host| (web, host))) {
        let all = all.get_or_insert_with(|| hosts(cluster));
        all.check_new((host, web), &spec.namespace, may_deploy)?;
        let owner = all.owner(host).unwrap_or(&spec.namespace);
        if owners.get(host).is_some_and(|named| named != owner) {
            return Err(Refusal::HostOwner { host: host.clone() });
        }
    }
    Ok(())
}

/// Ports that the app has already stay; [`wiring::ports::Allocation::reserve`] covers those.
fn check_ports(spec: &Spec, old: Option<&Spec>, grants: &Grants) -> Result<(), Refusal> {
    let manages_nodes = grants.allow(Verb::Node, None);
    let is_reserved = |(port, tcp): &(u16, bool)| match manages_nodes {
        true => *tcp && FIRST_REPLICA_PORTS.contains(port),
        false => AGENT_PORTS.contains(port) || (*tcp && PORTS.contains(port)),
    };
    let reserved = |spec: &Spec| {
        let is_public = |it: &&Publish| !it.address.is_some_and(|ip| ip.is_loopback());
        let public = spec.publish.iter().filter(is_public);
        let ports = public.flat_map(|it| it.ports().map(|(port, _)| (port, it.tcp)));
        BTreeSet::from_iter(ports.filter(is_reserved))
    };
    let (wanted, held) = (reserved(spec), old.map(reserved).unwrap_or_default());
    wanted.difference(&held).next().map_or(Ok(()), |(port, _)| Err(Refusal::Port { port: *port }))
}

/// `apart` also keeps the selected apps away, and moves their pods.
fn check_anti_affinity(spec: &Spec, old: Option<&Spec>, grants: &Grants) -> Result<(), Refusal> {
    let rules = spec.place.apart.iter();
    for rule in rules.filter(|rule| old.is_none_or(|old| !old.place.apart.contains(rule))) {
        let listed = rule.apps.namespaces(&spec.namespace);
        let scopes = listed.map_or(vec![None], |all| all.into_iter().map(Some).collect());
        if let Some(scope) = scopes.into_iter().find(|it| !grants.allow(Verb::Deploy, *it)) {
            let scope = scope.unwrap_or("all namespaces").to_owned();
            return Err(Refusal::AntiAffinity { rule: rule.to_string(), scope });
        }
    }
    Ok(())
}

/// Also a stopped app keeps the volumes that it names from being deleted.
fn check_shared(spec: &Spec, sched: &Sched) -> Result<(), Error> {
    for (owner, _) in spec.named_volumes().filter(|(own, _)| own.namespace != spec.namespace) {
        let record = sched.volume_record(&owner).filter(|record| !record.deleted);
        if !record.is_some_and(|record| record.admits(&owner, &spec.namespace)) {
            let app = format!("{}/{}", spec.namespace, spec.app);
            let volume = format!("{}/{}", owner.namespace, owner.app);
            return Err(Error::VolumeNotShared { app, volume, namespace: spec.namespace.clone() });
        }
    }
    Ok(())
}

/// Copies pause the owner's pods, count against its quota and displace its earlier copies.
fn check_copies(spec: &Spec, old: Option<&Spec>, grants: &Grants) -> Result<(), Refusal> {
    let refused = spec.named_volumes().find(|(owner, entry)| {
        entry.copy.is_some()
            && !grants.allow(Verb::Deploy, Some(&owner.namespace))
            && old.is_none_or(|old| !old.volumes.contains(entry))
    });
    refused.map_or(Ok(()), |(volume, _)| Err(Refusal::CopySchedule { volume }))
}

/// Checks an operator's move of a group of volumes. Apps follow a volume that they borrow, with
/// their own volumes, but they cannot take it along.
pub(super) fn check_move(group: &[Owner], grants: &Grants, sched: &Sched) -> Result<(), Refusal> {
    for volume in group.iter().filter(|it| !grants.allow(Verb::Deploy, Some(&it.namespace))) {
        if let Some(user) = sched.volume_users(volume).find(|it| it.namespace != volume.namespace) {
            let app = format!("{}/{}", user.namespace, user.app);
            return Err(Refusal::Move { volume: volume.clone(), app });
        }
    }
    Ok(())
}
