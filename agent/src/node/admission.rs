//! Admission of records that operators sign and submit at this node. Gossip checks the signature
//! and the signer's rights; the content is checked here.

mod volumes;

use client::invited::Admission;
use client::types::{Adopt, SubmitResponse};
use events::Event;
use identity::hex;
use imagefs::ImageRecord;
use records::{Key, KeyRecord, Submission, Writer, chunks, is_self_describing};
use sched::spec::demand::CONTENT_LEVEL;
use sched::spec::{Allow, Demand};
use sched::volume::VolumeRecord;
use sched::{Owner, Spec};
use tokio::sync::oneshot;

use super::services::conflicts;
use super::{Cluster, Error, Images, Network, Outbox, tenancy};
use crate::audit::AuditAction;

/// How far an operator's clock may be ahead of a node's. Records are ordered by that clock, so an
/// operator with a correct one could not replace a record from the future.
const AHEAD_MS_MAX: u64 = 5 * 60 * 1000;

/// Checks and stores a signed record; a refused one changes nothing. It must not be acknowledged
/// before the channel reports that it is on disk. An app that `is_restored` from a backup was
/// admitted once, and the rules between namespaces must not depend on the order of a restore.
pub(super) fn submit(
    record: gossip::Record,
    is_restored: bool,
    cluster: &mut Cluster,
    images: &Images,
    network: &Network,
    out: &mut Outbox,
) -> Result<(SubmitResponse, oneshot::Receiver<()>), Error> {
    let now_ms = cluster.clock.wall_ms();
    if record.at_ms > now_ms + AHEAD_MS_MAX {
        let (key, node) = (record.key.to_string(), cluster.config.name.clone());
        return Err(Error::ClockAhead { key, node, node_ms: now_ms, signed_ms: record.at_ms });
    }
    check(&record.key, &record, is_restored, cluster, images, network)?;
    let response = SubmitResponse { rev: record.rev, node: cluster.config.name.clone() };
    Ok((response, cluster.store(record, out)?))
}

fn check(
    key: &str,
    record: &gossip::Record,
    is_restored: bool,
    cluster: &Cluster,
    images: &Images,
    network: &Network,
) -> Result<(), Error> {
    let is_chunk = chunks::parse(key).is_some();
    if record.body.as_deref().is_some_and(|body| is_chunk || is_self_describing(body)) {
        check_chunk_support(key, cluster)?;
    }
    if is_chunk {
        return Ok(());
    }
    let same = cluster.signed_record(key).is_some_and(|held| chunks::have_same_body(&held, record));
    let record =
        cluster.assemble(record).ok_or_else(|| Error::ChunksMissing { key: key.into() })?;
    if same {
        // The same content, signed by another operator.
        return Ok(());
    }
    let body = record.body.as_deref();
    let is_unseen = |held: gossip::Record| held.body.is_some() && held.hash != record.prev;
    match (Key::parse(key), body) {
        // A command changes some of its values, and must not drop those of another.
        (Some(Key::NodeSettings(_)), _)
            if !is_restored && cluster.signed_record(key).is_some_and(is_unseen) =>
        {
            Err(Error::StaleRevision { key: key.into() })
        }
        // Of two clients that have chosen one key, the second would erase the first one's work.
        (Some(Key::Config(..)), _)
            if !is_restored
                && is_exclusive(key)
                && cluster.signed_record(key).is_some_and(is_unseen) =>
        {
            Err(Error::StaleRevision { key: key.into() })
        }
        (Some(Key::App(namespace, app)), Some(body)) => {
            let wiring::App { submission, spec, images: named, .. } =
                wiring::read(namespace, app, body)?;
            if tenancy::is_takeover(&submission, cluster) {
                return Ok(());
            }
            let mut digests = named.values().map(|image| image.manifest_digest.to_string());
            if let Some(denial) =
                digests.find_map(|digest| images.denial(namespace, &digest, cluster))
            {
                return Err(denial);
            }
            if let Err(diagnostics) = Spec::read_submitted(&submission.document, submission.level) {
                let diagnostics = diagnostics.iter().map(ToString::to_string).collect();
                return Err(Error::InvalidSpec { diagnostics });
            }
            if !submission.stopped {
                check_pod_features(&spec, cluster)?;
                volumes::check_mounts(&spec, cluster)?;
            }
            conflicts::check((namespace, app), &submission, cluster, network)?;
            if is_restored {
                return Ok(());
            }
            tenancy::check_submission(&submission, &record.writer, cluster)
        }
        (Some(Key::App(namespace, app)), None) => {
            let known = cluster.apps.contains_key(&(namespace.to_owned(), app.to_owned()));
            let none = || Error::AppNotFound { namespace: namespace.into(), app: app.into() };
            known.then_some(()).ok_or_else(none)
        }
        (Some(Key::Volume(namespace, name)), _) => {
            volumes::check_record(&Owner::named(namespace, name), &record, cluster)
        }
        (Some(Key::StorageClass(name)), _) => volumes::check_class(name, body, cluster),
        (Some(Key::ImageName(reference)), Some(body)) => match ImageRecord::decode(body) {
            Ok(image) if image.reference == reference => Ok(()),
            Ok(image) => Err(Error::ImageNameMismatch {
                expected: reference.into(),
                actual: image.reference,
            }),
            Err(error) => Err(Error::InvalidImage(error.into())),
        },
        (Some(Key::ImageName(reference)), None) => images.check_removal(reference, cluster),
        // With chunks, no rules would apply until the last one had arrived.
        (Some(Key::Config(_, Allow::DEFAULTS)), Some(body))
            if body.len() > gossip::BODY_MAX_BYTES =>
        {
            Err(Error::RulesTooLarge { key: key.into(), bytes: body.len() })
        }
        (Some(Key::Backup), Some(body)) => {
            Key::Backup.check(body)?;
            let is_on = records::backup::BackupSettings::decode(body).is_ok_and(|new| new.enabled);
            let was_on = super::backups::settings(cluster).enabled;
            match super::backups::unsupported_nodes(cluster).filter(|_| is_on && !was_on) {
                Some(nodes) => Err(Error::BackupsUnsupported { nodes }),
                None => Ok(()),
            }
        }
        // An older node might not replicate the record.
        (Some(kind @ Key::NodeSettings(_)), Some(body)) => {
            let feature = records::NodeSettings::FEATURE;
            match cluster.nodes.iter().find(|(_, it)| !it.features.contains_key(feature)) {
                Some((node, _)) => Err(Error::SettingsUnsupported { node: node.clone() }),
                None => Ok(kind.check(body)?),
            }
        }
        (Some(Key::NodeKey(node)), None) if node == cluster.config.name => {
            Err(Error::SelfEviction { node: node.into() })
        }
        (Some(kind), body) if !matches!(kind.writer(), Writer::Node(_)) => {
            Ok(body.map_or(Ok(()), |body| kind.check(body))?)
        }
        _ => Err(Error::NotWritable { key: key.into() }),
    }
}

/// Whether it is the key of a lease or of a release's commit.
fn is_exclusive(key: &str) -> bool {
    releases::lease::parse(key).is_some()
        || releases::commit::parse(key).is_some_and(|(_, commit)| commit == key)
}

/// An older node would skip the keys that it does not know, and might still coordinate the app.
fn check_pod_features(spec: &Spec, cluster: &Cluster) -> Result<(), Error> {
    let is_level = |it: &Demand| matches!(it, Demand::Pods(_) | Demand::Volumes(CONTENT_LEVEL..));
    let is_unmet = |it: &Demand| cluster.nodes.values().any(|node| !it.met(&node.features));
    let Some(demand) = spec.demands().into_iter().filter(is_level).rfind(is_unmet) else {
        return Ok(());
    };
    let old = cluster.nodes.iter().filter(|(_, record)| !demand.met(&record.features));
    let nodes = Vec::from_iter(old.map(|(name, _)| name.as_str())).join(", ");
    let (app, needs) = (format!("{}/{}", spec.namespace, spec.app), demand.to_string());
    Err(Error::KeysUnsupported { app, needs, nodes })
}

/// Builds that predate spec levels ignore chunked records.
fn check_chunk_support(key: &str, cluster: &Cluster) -> Result<(), Error> {
    let Some(nodes) = cluster.outdated_nodes() else { return Ok(()) };
    let key = chunks::parse(key).map_or(key, |(of, ..)| of).to_owned();
    Err(Error::ChunksUnsupported { key, nodes })
}

/// What a submission would change.
pub(super) fn plan(body: &[u8], cluster: &mut Cluster) -> Result<sched::Plan, Error> {
    let submission = Submission::from_body(body)?;
    let key = (submission.namespace.clone(), submission.app.clone());
    // A submission inherits these when it is signed.
    let last = cluster.apps.get(&key).map(|app| app.whole()).unwrap_or_default();
    let restarted_ms = last.restarted_ms.max(submission.restarted_ms);
    let files = last.files.into_iter().chain(submission.files.clone()).collect();
    let body = Submission { restarted_ms, files, ..submission }.encode();
    let spec = wiring::read(&key.0, &key.1, &body)?.spec;
    let conflicts = conflicts::with_other_apps(&spec, cluster);
    Ok(sched::Plan { conflicts, ..cluster.sched.plan(&spec) })
}

/// Admits the machine that presents a ticket, once. The channel fires when that is on disk.
pub(super) fn admit(
    ticket: &str,
    cluster: &mut Cluster,
    images: &Images,
    network: &Network,
    out: &mut Outbox,
) -> Result<(Admission, oneshot::Receiver<()>), Error> {
    let (name, invite, record) = cluster.check_invite(ticket)?;
    let key = record.body.as_deref().map(KeyRecord::decode).transpose();
    let key = key.map_err(|error| Error::InviteKeyInvalid { error: error.to_string() })?;
    let labels = key.unwrap_or_default().labels;
    let files = cluster
        .invitee_files(&record, &invite)
        .map_err(|error| Error::Credentials(error.into()))?;
    let (_, durable) = submit(record, false, cluster, images, network, out)?;
    let join = cluster.seeds();
    out.event(format!("node/{name}"), Event::NodeAdmitted { node: name.clone() });
    let given = Adopt { name, labels, join, files };
    Ok((Admission { half: hex::encode(&invite.half), given, seen: None }, durable))
}

/// The change that a record makes, for the audit log; `None` if it is stored already.
pub(super) fn audit_action(record: &gossip::Record, cluster: &Cluster) -> Option<AuditAction> {
    let old = cluster.signed_record(&record.key);
    if old.as_ref() == Some(record) || chunks::parse(&record.key).is_some() {
        return None;
    }
    // Only a commit says something, namely where a release came from.
    let is_cleanup = releases::commit::parse(&record.key).is_some() && record.is_tombstone();
    if is_cleanup || releases::lease::parse(&record.key).is_some() {
        return None;
    }
    let signed_anew = match &old {
        Some(old) => chunks::have_same_body(old, record),
        None => record.is_tombstone(),
    };
    let read = |record: &gossip::Record| {
        Submission::from_body(cluster.assemble(record)?.body.as_deref()?).ok()
    };
    let (mut before, mut after, mut host_access) = (0, 0, Vec::new());
    let key = Key::parse(&record.key)?;
    let deletes = |body: &[u8]| {
        matches!(key, Key::Volume(..)) && VolumeRecord::decode(body).is_ok_and(|new| new.deleted)
    };
    let (mut verb, what) = key.audit_entry(record.body.as_deref().is_none_or(deletes))?;
    if matches!(key, Key::App(..)) {
        let (old, new) = (old.as_ref().and_then(read), read(record));
        before = old.as_ref().map_or(0, |old| old.generation);
        after = new.as_ref().map_or(0, |new| new.generation);
        host_access.extend(new.iter().flat_map(Submission::spec).flat_map(|spec| spec.host_access));
        verb = match new {
            Some(new) if new.stopped => "stop",
            Some(_) if old.is_some_and(|old| old.stopped) => "start",
            _ => verb,
        };
    }
    let verb = if signed_anew { "sign anew" } else { verb };
    let signer = Some(record.writer.to_string());
    let detail = match key {
        Key::NodeSettings(_) => {
            let whole = [old.as_ref(), Some(record)].map(|it| cluster.assemble(it?)?.body);
            crate::audit::changed_settings(whole.each_ref().map(|it| it.as_deref()))
        }
        _ => String::new(),
    };
    Some(AuditAction { signer, verb: verb.to_owned(), what, before, after, host_access, detail })
}
