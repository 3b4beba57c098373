//! This node's part in releases: it admits their records as if an operator had submitted each, and
//! reports what needs attention. [`releases`] decides.

use client::types::Change;
use events::Event;
use gossip::Record;
use records::Key;
use releases::{Phase, Report};

use super::{Cluster, Error, Images, Network, Outbox, Releases, admission};
use crate::audit::AuditAction;
use crate::events::About;

/// A confirmation repeats a change, and so is not audited.
pub(super) fn publish(
    record: Record,
    is_confirmation: bool,
    (person, caller): (&str, &str),
    cluster: &mut Cluster,
    images: &Images,
    network: &Network,
    out: &mut Outbox,
) -> Result<(), Error> {
    let is_marker = releases::commit::parse(&record.key).is_some();
    let action =
        admission::audit_action(&record, cluster).filter(|_| !is_confirmation && !is_marker);
    // It may delete an app that an earlier release had yet to create.
    if record.is_tombstone() && matches!(Key::parse(&record.key), Some(Key::App(..))) {
        cluster.store(record, out)?;
    } else {
        admission::submit(record, false, cluster, images, network, out)?;
    }

    let Some(AuditAction { signer, verb, what, before, after, host_access, detail }) = action
    else {
        return Ok(());
    };
    let (at_ms, node) = (cluster.clock.wall_ms(), cluster.name().to_owned());
    let (who, from) = (
        signer.unwrap_or_default(),
        if caller.is_empty() { "a release" } else { caller }.to_owned(),
    );
    let person = person.to_owned();
    let change =
        Change { at_ms, node, who, person, verb, what, from, before, after, host_access, detail };
    out.audit(change.clone());
    report_change(change, out);
    Ok(())
}

/// The event for an entry of the audit log.
pub(super) fn report_change(change: Change, out: &mut Outbox) {
    let Change { who: operator, verb: action, what: object, after, .. } = change;
    let generation = (after > 0).then_some(after);
    out.event(object.clone(), Event::OperatorAction { operator, action, object, generation });
}

pub(super) fn report_phase(report: &Report, out: &mut Outbox) {
    let (release, detail) = (report.subject(), report.reason.clone());
    let event = match report.phase {
        Phase::Undone if !detail.is_empty() => Event::ReleaseUndone { release, detail },
        Phase::Paused => Event::ReleasePaused { release, detail },
        _ => return,
    };
    let namespace = report.namespace();
    out.event(About::within(namespace, format!("namespace/{namespace}")), event);
}

/// A release or an operation that nobody will finish.
pub(crate) struct UnfinishedChange {
    pub(crate) namespace: String,
    /// As `NAMESPACE/APP`.
    pub(crate) apps: Vec<String>,
    pub(crate) text: String,
}

pub(crate) fn unfinished(all: &Releases, cluster: &Cluster) -> Vec<UnfinishedChange> {
    let releases = all.reports().filter_map(|report| {
        let text = report.problem()?;
        let apps = report.keys.iter().filter_map(|key| Some(key.strip_prefix("s/")?.to_owned()));
        Some(UnfinishedChange {
            namespace: report.namespace().to_owned(),
            apps: apps.collect(),
            text,
        })
    });
    let leases = all.interrupted(cluster.clock.now_us() / 1000);
    let leases = leases.filter(|(namespace, lease)| {
        let names = lease.apps.iter().filter_map(|app| app.split_once('/'));
        let mut apps = names.filter_map(|(_, app)| cluster.sched.status(namespace, app));
        lease.apps.is_empty() || apps.any(|app| app.stopped || lease.is_abandoned)
    });
    let leases = leases.map(|(namespace, lease)| UnfinishedChange {
        namespace: namespace.to_owned(),
        apps: lease.apps.clone(),
        text: format!("{} was interrupted\n{}", lease.operation, lease.advice),
    });
    releases.chain(leases).collect()
}
