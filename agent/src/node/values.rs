//! Which secrets and configs the pods here are given, and their new versions.

use std::net::SocketAddr;

use client::opener::HOLDERS_MAX;
use pods::values::Value;
use pods::worker::Job;
use pods::{Failure, Input};
use records::{Key, chunks};
use sched::Spec;
use sched::spec::{Container, ValueMount};

use super::Node;
use crate::events::About;

impl Node {
    /// What the containers of a spec are given.
    ///
    /// # Errors
    /// One is not there: which, and how to make it.
    pub(super) fn values(&self, spec: &Spec) -> Result<Vec<Value>, String> {
        let mut values = Vec::new();
        for container in &spec.containers {
            let secrets = container.secrets.iter().map(|given| (true, given));
            for (secret, given) in secrets.chain(container.configs.iter().map(|g| (false, g))) {
                let (namespace, name) = (spec.namespace.as_str(), given.name.as_str());
                let key = match secret {
                    true => Key::Sealed(namespace, name).to_string(),
                    false => Key::Config(namespace, name).to_string(),
                };
                let word = if secret { "secret" } else { "config" };
                let record = self.signed_record(&key).filter(|record| record.body.is_some());
                let record = record.ok_or_else(|| {
                    format!("no {word} {namespace}/{name} in this flock: make it by `quelea {word} set {namespace}/{name}`")
                })?;
                let record = self.whole(&record).ok_or_else(|| {
                    format!("the {word} {namespace}/{name} is still on its way to this node")
                })?;
                let pages = if secret { self.pages(&key) } else { vec![] };
                let holders = if secret { self.nearest() } else { vec![] };
                let (container, given) = (container.name.clone(), given.clone());
                values.push(Value { container, given, record, pages, holders });
            }
        }
        Ok(values)
    }

    /// A record of the map with all of its body; `None`: chunks of it are still to come.
    pub(crate) fn whole(&self, record: &gossip::Record) -> Option<gossip::Record> {
        wiring::whole(self.driver.gossip(), record)
    }

    /// Records with wrapped keys of a sealed value that had no room beside it.
    pub(crate) fn pages(&self, key: &str) -> Vec<gossip::Record> {
        let mut pages = self.signed_records(&format!("{key}/"), "", usize::MAX);
        pages.retain(|page| chunks::parse(&page.key).is_none());
        pages
    }

    /// Live nodes, the nearest first.
    pub(super) fn nearest(&self) -> Vec<(String, SocketAddr)> {
        let members = self.driver.gossip().members();
        let others = members.filter(|m| m.state.is_live() && *m.name != *self.config.name);
        let mut near: Vec<(u32, String, SocketAddr)> = others
            .filter_map(|m| {
                let api = self.nodes.get(&*m.name)?.api.parse().ok()?;
                Some((m.rtt_us, m.name.to_string(), api))
            })
            .collect();
        near.sort();
        near.into_iter().take(HOLDERS_MAX).map(|(_, name, addr)| (name, addr)).collect()
    }

    /// A container that falls starts again with the variables and files that its pod was made with. Where one of them has a new
    /// version, as when an operator has corrected it, another pod takes its place. `changed`: the one that is new just now.
    pub(super) fn renew_values(&mut self, claim: &str, changed: Option<&str>) {
        let Some(local) = self.local.get(claim) else { return };
        if !local.seen.values().any(|seen| seen.state == "backing off") {
            return;
        }
        let (namespace, since_ms) = (&local.record().namespace, local.values_ms);
        let Some(spec) = self.sched.spec_of(namespace, &local.record().app) else { return };
        let is_new = |(key, name): (Key<'_>, &str)| {
            let signed = || self.signed_record(&key.to_string());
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
        let reason = format!("{namespace}/{name} has a new version: another pod begins with it");
        let about = format!("pod/{}", local.record().pod_name());
        self.event(about, reason.clone());
        let failure = Failure { reason, retryable: true };
        self.pods_step(Input::Broken { claim: claim.to_owned(), failure });
    }

    /// A secret or a config object has a new version: pods here that have it beside others get it at once.
    pub(super) fn value_changed(&mut self, namespace: &str, name: &str) {
        // It may be a certificate.
        self.names.changed();
        let uses = |spec: &Spec| {
            let given = spec.containers.iter().flat_map(|c| c.secrets.iter().chain(&c.configs));
            given.into_iter().any(|given| given.name == name)
        };
        let theirs = self.local.iter().filter(|(_, l)| l.checkpoint.record.namespace == namespace);
        let claims: Vec<(String, String)> =
            theirs.map(|(id, l)| (id.clone(), l.checkpoint.record.app.clone())).collect();
        for (claim, app) in claims {
            self.renew_values(&claim, Some(name));
            let Some(spec) = self.sched.spec_of(namespace, &app).filter(|spec| uses(spec)) else {
                continue;
            };
            // One that was deleted stays with who has it.
            let Ok(mut values) = self.values(&spec.clone()) else { continue };
            values.retain(|value| value.given.name == name && value.given.path.is_none());
            let dir = self.pod_dir(&claim);
            if !values.is_empty() {
                let given = self.give(Job::Give { claim: claim.clone(), dir, values });
                if let Err(reason) = given {
                    let about = About::within(namespace, format!("pod/{claim}"));
                    self.event(about, format!("{namespace}/{name}: {reason}"));
                }
            }
        }
    }

    /// New versions were written for a pod; its containers are told by the signals that its spec names.
    pub(super) fn given(&mut self, claim: &str, signals: Result<Vec<(String, i32)>, String>) {
        match signals {
            Ok(signals) => {
                let shim = self.local.get_mut(claim).and_then(|local| local.shim.as_mut());
                let Some(connection) = shim else { return };
                for (container, signal) in signals {
                    // A shim that is gone says so itself.
                    let _ = connection.shim.signal(&container, signal);
                }
            }
            Err(reason) => self.event(self.about_claim(claim), reason),
        }
    }
}
