//! Admission of records that operators sign and submit at this node. Gossip checks the signature
//! and the signer's rights; the content is checked here.

use client::invited::Admission;
use client::types::{Adopt, SubmitResponse};
use identity::hex;
use imagefs::ImageRecord;
use records::{Key, KeyRecord, Submission, Writer, chunks, is_self_describing};
use sched::Spec;
use sched::spec::Allow;
use tokio::sync::oneshot;

use super::services::conflicts;
use super::{Cluster, Images, Network, Outbox, Refusal};
use crate::api::access::AuditAction;

/// How far an operator's clock may be ahead of a node's. Records are ordered by that clock, so an
/// operator with a correct one could not replace a record from the future.
const AHEAD_MS_MAX: u64 = 5 * 60 * 1000;

/// Checks and stores a signed record; a refused one changes nothing. It must not be acknowledged
/// before the channel reports that it is on disk.
pub(super) fn submit(
    record: gossip::Record,
    cluster: &mut Cluster,
    images: &Images,
    network: &Network,
    out: &mut Outbox,
) -> Result<(SubmitResponse, oneshot::Receiver<()>), Refusal> {
    let now_ms = cluster.clock.wall_ms();
    if record.at_ms > now_ms + AHEAD_MS_MAX {
        return Err((
            400,
            format!(
                "{} was signed {} s ahead of the clock of {}: set the clock of that machine or of yours (theirs says {now_ms}, yours {} ms since 1970)",
                record.key,
                (record.at_ms - now_ms) / 1000,
                cluster.config.name,
                record.at_ms
            ),
        ));
    }
    check(&record.key, &record, cluster, images, network)?;
    let response = SubmitResponse { rev: record.rev, node: cluster.config.name.clone() };
    Ok((response, cluster.store(record, out)?))
}

fn check(
    key: &str,
    record: &gossip::Record,
    cluster: &Cluster,
    images: &Images,
    network: &Network,
) -> Result<(), Refusal> {
    let is_chunk = chunks::parse(key).is_some();
    if record.body.as_deref().is_some_and(|body| is_chunk || is_self_describing(body)) {
        check_chunk_support(key, cluster)?;
    }
    if is_chunk {
        return Ok(());
    }
    let same = cluster.signed_record(key).is_some_and(|held| chunks::have_same_body(&held, record));
    let record = cluster.assemble(record).ok_or_else(|| {
        (409, format!("{key} lacks some of its chunks here: hand them in before it"))
    })?;
    if same {
        // The same content, signed by another operator.
        return Ok(());
    }
    let body = record.body.as_deref();
    match (Key::parse(key), body) {
        (Some(Key::App(namespace, app)), Some(body)) => {
            let wiring::App { submission, images: named, .. } =
                wiring::read(namespace, app, body).map_err(|reason| (400, reason))?;
            let mut digests = named.values().map(|image| image.manifest_digest.to_string());
            if let Some(reason) =
                digests.find_map(|digest| images.denial(namespace, &digest, cluster))
            {
                return Err((403, reason));
            }
            if let Err(diagnostics) = Spec::read_submitted(&submission.document, submission.level) {
                let lines: Vec<String> = diagnostics.iter().map(ToString::to_string).collect();
                return Err((400, lines.join("\n")));
            }
            conflicts::check((namespace, app), &submission, cluster, network)
        }
        (Some(Key::App(namespace, app)), None) => {
            let known = cluster.apps.contains_key(&(namespace.to_owned(), app.to_owned()));
            let none = || (404, format!("no app {namespace}/{app} in this flock; see `quelea ps`"));
            known.then_some(()).ok_or_else(none)
        }
        (Some(Key::ImageName(reference)), Some(body)) => match ImageRecord::decode(body) {
            Ok(image) if image.reference == reference => Ok(()),
            Ok(image) => {
                Err((400, format!("the record is of {}, not {reference}", image.reference)))
            }
            Err(error) => Err((400, error.to_string())),
        },
        (Some(Key::ImageName(reference)), None) => images.check_removal(reference, cluster),
        // With chunks, no rules would apply until the last one had arrived.
        (Some(Key::Config(_, Allow::DEFAULTS)), Some(body))
            if body.len() > gossip::BODY_MAX_BYTES =>
        {
            let (bytes, max) = (body.len(), gossip::BODY_MAX_BYTES);
            Err((400, format!("{key}: rules have at most {max} bytes, these have {bytes}")))
        }
        (Some(Key::NodeKey(node)), None) if node == cluster.config.name => {
            Err((409, format!("{node} is the node that is asked: name another by --node")))
        }
        (Some(kind), body) if !matches!(kind.writer(), Writer::Node(_)) => {
            body.map_or(Ok(()), |body| kind.check(body)).map_err(|reason| (400, reason))
        }
        _ => Err((400, format!("{key} is nothing that an operator writes"))),
    }
}

/// Builds that predate spec levels ignore chunked records.
fn check_chunk_support(key: &str, cluster: &Cluster) -> Result<(), Refusal> {
    let Some(old) = cluster.outdated_nodes() else { return Ok(()) };
    let (of, max) = (chunks::parse(key).map_or(key, |(of, ..)| of), gossip::BODY_MAX_BYTES);
    Err((
        426,
        format!(
            "{of} has more than one record of {max} bytes holds, and {old} cannot read that with an earlier build: `quelea upgrade --all` first, or `quelea forget` what is gone"
        ),
    ))
}

/// Admits the machine that presents a ticket, once. The channel fires when that is on disk.
pub(super) fn admit(
    ticket: &str,
    cluster: &mut Cluster,
    images: &Images,
    network: &Network,
    out: &mut Outbox,
) -> Result<(Admission, oneshot::Receiver<()>), Refusal> {
    let (name, invite, record) = cluster.check_invite(ticket)?;
    let key = record.body.as_deref().map(KeyRecord::decode).transpose();
    let labels = key.map_err(|error| (400, error.to_string()))?.unwrap_or_default().labels;
    let files =
        cluster.invitee_files(&record, &invite).map_err(|error| (500, error.to_string()))?;
    let (_, durable) = submit(record, cluster, images, network, out)?;
    let join = cluster.seeds();
    out.event(format!("node/{name}"), "a machine has joined by its invite");
    let given = Adopt { name, labels, join, files };
    Ok((Admission { half: hex::encode(&invite.half), given }, durable))
}

/// The change that a record makes, for the audit log; `None` if it is stored already.
pub(super) fn audit_action(record: &gossip::Record, cluster: &Cluster) -> Option<AuditAction> {
    let old = cluster.signed_record(&record.key);
    if old.as_ref() == Some(record) || chunks::parse(&record.key).is_some() {
        return None;
    }
    let signed_anew = match &old {
        Some(old) => chunks::have_same_body(old, record),
        None => record.is_tombstone(),
    };
    let read = |record: &gossip::Record| {
        Submission::from_body(cluster.assemble(record)?.body.as_deref()?).ok()
    };
    let (mut before, mut after) = (0, 0);
    let key = Key::parse(&record.key)?;
    let (mut verb, what) = key.audit_entry(record.body.is_none())?;
    if matches!(key, Key::App(..)) {
        let (old, new) = (old.as_ref().and_then(read), read(record));
        before = old.as_ref().map_or(0, |old| old.generation);
        after = new.as_ref().map_or(0, |new| new.generation);
        verb = match new {
            Some(new) if new.stopped => "stop",
            Some(_) if old.is_some_and(|old| old.stopped) => "start",
            _ => verb,
        };
    }
    let verb = if signed_anew { "sign anew" } else { verb };
    let signer = Some(record.writer.to_string());
    Some(AuditAction { signer, verb: verb.to_owned(), what, before, after })
}
