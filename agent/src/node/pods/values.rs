//! Secrets and configs of local pods, and their updates.

use std::path::Path;

use events::Event;
use pods::values::Value;
use pods::worker::Job;
use pods::{Failure, Input};
use records::Key;
use sched::Spec;
use sched::spec::{Container, ValueMount};

use super::{LocalPod, LocalPods};
use crate::events::About;
use crate::node::{Cluster, Error, Outbox};

/// The secrets and configs that a spec's containers mount.
///
/// # Errors
/// One is missing; the message says how to create it.
pub(crate) fn resolve(spec: &Spec, cluster: &Cluster) -> Result<Vec<Value>, Error> {
    resolve_some(spec, cluster, &|_| true)
}

fn resolve_some(
    spec: &Spec,
    cluster: &Cluster,
    is_wanted: &dyn Fn(&ValueMount) -> bool,
) -> Result<Vec<Value>, Error> {
    let mut values = Vec::new();
    for container in &spec.containers {
        let secrets = container.secrets.iter().map(|given| (true, given));
        let all = secrets.chain(container.configs.iter().map(|given| (false, given)));
        for (secret, given) in all.filter(|(_, given)| is_wanted(given)) {
            let (namespace, name) = (spec.namespace.as_str(), given.name.as_str());
            let key = match secret {
                true => Key::Sealed(namespace, name).to_string(),
                false => Key::Config(namespace, name).to_string(),
            };
            let kind = if secret { "secret" } else { "config" };
            let record = cluster.signed_record(&key).filter(|record| record.body.is_some());
            let record = record.ok_or_else(|| Error::ValueNotFound {
                kind,
                namespace: namespace.into(),
                name: name.into(),
            })?;
            let record = cluster.assemble(&record).ok_or_else(|| Error::ValueIncomplete {
                kind,
                namespace: namespace.into(),
                name: name.into(),
            })?;
            let pages = if secret { cluster.key_pages(&key) } else { vec![] };
            let holders = if secret { cluster.nearest_peers() } else { vec![] };
            let container = container.name.clone();
            let given = pods::values::for_group(given, spec.fs_group);
            values.push(Value { container, given, record, pages, holders });
        }
    }
    Ok(values)
}

impl LocalPod {
    /// Gives the worker one of these values, and keeps the others until it has written that.
    fn write_next_value(
        &mut self,
        (claim, dir): (&str, &Path),
        mut stale: Vec<String>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let namespace = &self.checkpoint.record.namespace;
        let Some(spec) = cluster.sched.spec_of(namespace, &self.record().app) else { return };
        while let Some(name) = stale.pop() {
            let is_updated = |given: &ValueMount| given.name == name && given.path.is_none();
            // Pods keep a value that was deleted.
            let values = resolve_some(spec, cluster, &is_updated).unwrap_or_default();
            if values.is_empty() {
                continue;
            }
            let job = Job::WriteValues { claim: claim.to_owned(), dir: dir.to_owned(), values };
            let Err(error) = out.submit_job(job) else {
                self.stale_values = Some(stale);
                return;
            };
            let about = About::within(namespace, format!("pod/{claim}"));
            let error = format!("{namespace}/{name}: {error}");
            out.event(about, Event::ValueUpdateFailed { error });
        }
    }
}

impl LocalPods {
    /// A crashed container restarts with the values that its pod was created with. If one has a
    /// newer version, such as an operator's fix, the pod is replaced. `changed` names a value that
    /// has just been updated.
    pub(crate) fn replace_if_values_changed(
        &mut self,
        claim: &str,
        changed: Option<&str>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let Some(pod) = self.pods.get(claim) else { return };
        if !pod.containers.values().any(|info| info.state == "backing off") {
            return;
        }
        let (namespace, since_ms) = (&pod.record().namespace, pod.values_ms);
        let Some(spec) = cluster.sched.spec_of(namespace, &pod.record().app) else { return };
        let is_new = |(key, name): (Key<'_>, &str)| {
            let signed = || cluster.signed_record(&key.to_string());
            changed == Some(name) || signed().is_some_and(|record| record.at_ms > since_ms)
        };
        let of = |c: &'_ Container| {
            let at_start = |given: &&ValueMount| given.is_read_at_start();
            let secrets = c.secrets.iter().filter(at_start);
            let secrets = secrets.map(|g| (Key::Sealed(namespace, &g.name), g.name.as_str()));
            let configs = c.configs.iter().filter(at_start);
            let configs = configs.map(|g| (Key::Config(namespace, &g.name), g.name.as_str()));
            secrets.chain(configs).find(|value| is_new(*value)).map(|(_, name)| name.to_owned())
        };
        let Some(name) = spec.containers.iter().find_map(of) else { return };
        let event = Event::PodReplacedForNewValue { value: format!("{namespace}/{name}") };
        let failure = Failure::retryable(&event);
        out.event(format!("pod/{}", pod.record().pod_name()), event);
        self.step(Input::Broken { claim: claim.to_owned(), failure }, out);
    }

    /// Writes a new version into the pods that mount it in their shared directory of values.
    pub(crate) fn value_changed(
        &mut self,
        namespace: &str,
        name: &str,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let theirs = self.pods.iter().filter(|(_, l)| l.checkpoint.record.namespace == namespace);
        let claims: Vec<String> = theirs.map(|(id, _)| id.clone()).collect();
        for claim in claims {
            self.replace_if_values_changed(&claim, Some(name), cluster, out);
            let dir = self.pod_dir(&claim);
            let Some(pod) = self.pods.get_mut(&claim) else { continue };
            match &mut pod.stale_values {
                Some(stale) if stale.iter().any(|it| it == name) => {}
                Some(stale) => stale.push(name.to_owned()),
                None => pod.write_next_value((&claim, &dir), vec![name.to_owned()], cluster, out),
            }
        }
    }

    /// Sends containers the signals that their spec names for updated values.
    pub(crate) fn values_written(
        &mut self,
        claim: &str,
        signals: Result<Vec<(String, i32)>, pods::values::Error>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let dir = self.pod_dir(claim);
        if let Some(pod) = self.pods.get_mut(claim) {
            let stale = pod.stale_values.take().unwrap_or_default();
            pod.write_next_value((claim, &dir), stale, cluster, out);
        }
        match signals {
            Ok(signals) => {
                let Some(connection) = self.connection(claim) else { return };
                for (container, signal) in signals {
                    // The loss of a shim is reported by its socket.
                    let _ = connection.shim.signal(&container, signal);
                }
            }
            Err(error) => out.event(
                super::about_claim(claim, self.get(claim)),
                Event::ValueUpdateFailed { error: error.to_string() },
            ),
        }
    }
}
