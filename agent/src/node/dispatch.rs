//! Routing between the parts: effects, outputs of the cores, and changed records. [`wiring`] routes
//! between gossip and the scheduler; the node is its [`Shell`].

use events::Event;
use pods::Action;
use records::Key;
use sched::PodObservation;
use wiring::shutdown::{Purpose, Shutdown};
use wiring::{AWAY_US, App, AppError, Shell};

use super::outbox::{Effect, Output};
use super::pods::{values, writers};
use super::tenancy::host_paths;
use super::{Error, Node, cluster, decisions};

/// A large flock collects changes before it passes them on, and before it applies them.
const LARGE_FLOCK_LAG_US: u64 = 1_300_000;

impl Node {
    /// Applies pending effects, then dispatches one output. Returns false if none was queued.
    pub(super) fn dispatch_next(&mut self) -> bool {
        self.apply_effects();
        match self.out.next_output().inspect(|output| decisions::log(output, &self.cluster)) {
            Some(Output::Gossip(event)) => wiring::gossip_event(self, event),
            Some(Output::Sched(output)) => wiring::sched_output(self, *output),
            Some(Output::Pods(action)) => self.pod_action(*action),
            Some(Output::Ipam(output)) => wiring::ipam_output(self, output),
            None => return false,
        }
        true
    }

    pub(super) fn apply_effects(&mut self) {
        while let Some(effect) = self.out.next_effect() {
            let Self { cluster, pods, images, services, out, .. } = self;
            match effect {
                Effect::Observe { claim, observed } => {
                    cluster.step_sched(sched::Input::Pod { claim: &claim, observed }, out);
                }
                Effect::Adopt { claim, record, observed } => {
                    let input = sched::Input::Adopt { claim: &claim, record: *record, observed };
                    cluster.step_sched(input, out);
                }
                Effect::Leave { claim } => {
                    cluster.step_sched(sched::Input::Leave { claim: &claim }, out)
                }
                Effect::Drain(drain) => cluster.step_sched(sched::Input::Drain(drain), out),
                Effect::Depart(how) => cluster.step_sched(sched::Input::Depart(how), out),
                Effect::Devices(names) => cluster.step_sched(sched::Input::Devices(names), out),
                Effect::LostSites(sites) => cluster.step_sched(sched::Input::LostSites(sites), out),
                Effect::Write { key, body } => cluster.write(&key, body, out),
                Effect::Pod(input) => {
                    if let ::pods::Input::Fetched { digest, result } = &input {
                        images.notify_waiters(digest, result, cluster);
                    }
                    pods.step(input, out);
                }
                Effect::Note { claim, topic, note } => {
                    pods.note(&claim, topic, note.map(|n| *n), out)
                }
                Effect::FetchImage(digest) if images.is_present(&digest) => {}
                Effect::FetchImage(digest) => images.fetch(digest, cluster, out),
                Effect::ImageAdded(digest) => pods.image_changed(&digest, true),
                Effect::ImageRemoved(digest) => pods.image_changed(&digest, false),
                Effect::FailPods(reason) => pods.fail_all(&reason, out),
                Effect::ServicesChanged => services.changed(),
                Effect::Shutdown(input) => wiring::shutdown_step(self, input),
            }
        }
    }

    /// Starts the queued pods that can have an address now, and reports that the others wait.
    pub(super) fn start_queued_pods(&mut self, now_us: u64) {
        while let Some(claim) = self.network.next_to_start(now_us) {
            self.start_or_fail(claim);
        }
        for claim in self.network.address_queue.unreported() {
            self.out.observe(claim, PodObservation::AwaitsAddress);
        }
    }

    fn start_or_fail(&mut self, claim: sched::Claim) {
        let id = claim.id.clone();
        if let Err(error) = self.start_pod(claim) {
            let reason = error.to_string();
            self.out.observe(&id, PodObservation::Failed { reason, retryable: true });
        }
    }

    /// Collects a new pod's secrets, address, volumes and images. A failure is retried.
    fn start_pod(&mut self, claim: sched::Claim) -> Result<(), Error> {
        let Self { cluster, network, pods, images, volumes, out, .. } = self;
        let own_key = cluster.signed_record(&Key::NodeKey(cluster.name()).to_string());
        if own_key.is_some_and(|record| record.is_tombstone()) {
            return Err(Error::NodeRemoved);
        }
        let sources = super::pods::Sources {
            values: values::resolve(&claim.spec, cluster)?,
            network_volumes: cluster.network_volumes_of(&claim.spec, claim.record.slot)?,
            task: super::services::bgp::mounts_for(&claim.record, cluster)
                .unwrap_or_else(|| self.backups.mounts_for(&claim.record)),
        };
        let addr = network.allocate_address(&claim.record, cluster)?;
        let epoch = volumes.claim(&claim, cluster, pods, out);
        if claim.spec.has_data() || !claim.record.volumes.is_empty() {
            let pod = format!("{}/{}", claim.record.namespace, claim.record.pod_name());
            match &epoch {
                Ok(epoch) => tracing::debug!("volumes: {pod} may use those here epoch={epoch}"),
                Err(error) => tracing::debug!("volumes: {pod} may not start here: {error}"),
            }
        }
        let epoch = epoch.inspect_err(|_| network.release_address(addr, &claim.record, cluster))?;
        network.keep_address(addr, &claim.record, cluster, out);
        pods.start(images.for_this_platform(claim), addr, epoch, sources, cluster, out);
        Ok(())
    }

    /// Has the worker build a pod, once its names, rules and volumes are in place.
    pub(super) fn prepare_pod(&mut self, claim: String) {
        let Self { cluster, network, pods, images, volumes, out, .. } = self;
        let is_free = !writers::awaits_writer(pods, &claim, cluster, out);
        let obstacle = match volumes.may_prepare(&claim, cluster, pods) {
            Err(error) => Some(error),
            Ok(true) if is_free => None,
            // It must not run for a moment on its way out.
            Ok(_) if pods.get(&claim).is_some_and(|pod| pod.is_stopping) => {
                Some(Error::PodNotRunning { pod: claim.clone() })
            }
            Ok(_) => {
                let awaited =
                    if is_free { "the flock's records of them" } else { "another writer to stop" };
                tracing::debug!("volumes: claim={claim} waits for {awaited}");
                return pods.deferred.push(claim);
            }
        };
        let denial = pods.get(&claim).and_then(|pod| {
            let mut digests = pod.checkpoint.images.iter();
            digests.find_map(|digest| images.denial(&pod.record().namespace, digest, cluster))
        });
        pods.prepare(claim, obstacle.or(denial), cluster, network, out);
    }

    fn pod_action(&mut self, action: Action) {
        let Self { cluster, network, pods, images, volumes, services, out, .. } = self;
        match action {
            Action::Fetch { digest } => images.fetch(digest, cluster, out),
            Action::Prepare { claim } => services.hold_start(claim, cluster),
            Action::StopShim { claim, grace_ms } => pods.stop_shim(claim, grace_ms, out),
            Action::CheckIdle { claim } => pods.check_idle(claim, out),
            Action::Teardown { claim } => pods.tear_down(claim, network, out),
            Action::Observe { claim, observed } => {
                let ended = matches!(
                    observed,
                    PodObservation::Gone
                        | PodObservation::Failed { .. }
                        | PodObservation::Over { .. }
                );
                // The slot of a moving pod stays taken until its volumes have arrived.
                if ended && volumes.pod_stopped_for_move(&claim) {
                    return;
                }
                let crashed = matches!(observed, PodObservation::Exited { .. });
                out.observe(&claim, observed);
                if crashed {
                    pods.replace_if_values_changed(&claim, None, cluster, out);
                }
            }
        }
    }

    /// Routes a changed record other than an app's. Without a body it is deleted or void. Gossip
    /// has verified that its signer may write it.
    fn record_changed(&mut self, key: &str, body: Option<&[u8]>) {
        let Self { cluster, network, pods, images, services, sites, machine, out, .. } = self;
        let key = Key::parse(key);
        services.record_changed(key.as_ref());
        sites.record_changed(key.as_ref(), cluster);
        self.backups.record_changed(key.as_ref());
        match key {
            Some(Key::NodeSettings(_)) => cluster.triggers.node_settings.fire(),
            Some(Key::Monitor) => cluster.triggers.monitor_settings.fire(),
            Some(Key::ImageName(reference)) => images.name_changed(reference, body, cluster, out),
            Some(Key::Sealed(namespace, name) | Key::Config(namespace, name)) => {
                pods.value_changed(namespace, name, cluster, out);
            }
            // The record holds the node's overlay key.
            Some(Key::NodeKey(_)) if body.is_some() => network.peers_changed(),
            // Its administrator is gone, and the CA's signature may still be on its way.
            Some(key @ Key::NodeKey(_)) if cluster.signed_record(&key.to_string()).is_none() => {
                network.peers_changed();
            }
            Some(Key::NodeKey(name)) => {
                out.event(format!("node/{name}"), Event::NodeEvicted { node: name.into() });
                // The others have replaced its pods, also those that must run only once.
                if name == cluster.name() {
                    out.push(Effect::FailPods(Error::NodeRemoved.to_string()));
                }
            }
            Some(Key::Node(name)) => {
                let change = cluster.node_changed(name, body, out);
                if change.as_ref().is_none_or(|change| change.overlay) {
                    network.peers_changed();
                }
                let Some(change) = change else { return };
                if change.placement {
                    services.ingress_changed();
                }
                if change.maintenance {
                    // The readiness of its pods has changed.
                    pods.peers_changed();
                }
                if name == cluster.name() {
                    machine.restore_availability(cluster, out);
                    network.offer_api(cluster, out);
                }
            }
            Some(Key::Claim(node, _)) => {
                network.claims_changed(node);
                pods.peers_changed();
            }
            Some(Key::Backup) => host_paths::stop_pods_in_repository(cluster, pods, out),
            Some(Key::Prefix(_)) => network.peers_changed(),
            Some(
                Key::App(..)
                | Key::Rollout(..)
                | Key::Volume(..)
                | Key::StorageClass(_)
                | Key::Ingress
                | Key::Link(..)
                | Key::Imports(..)
                | Key::Alert(..)
                | Key::BackupStatus(..)
                | Key::Binding(..)
                | Key::Certificate(..),
            )
            | None => {}
            // This node's record is built from records such as its labels.
            Some(_) => out.republish(),
        }
    }
}

impl Shell for Node {
    fn gossip(&self) -> &gossip::Gossip {
        self.cluster.gossip()
    }

    fn node_record(&self, name: &str) -> Option<std::sync::Arc<sched::NodeRecord>> {
        self.cluster.nodes.get(name).cloned()
    }

    fn feed_gossip(&mut self, input: gossip::Input<'_>) {
        self.cluster.step_gossip(input, &mut self.out);
    }

    fn feed_sched(&mut self, input: sched::Input<'_>) {
        self.cluster.step_sched(input, &mut self.out);
    }

    fn feed_ipam(&mut self, input: netshim::ipam::Input<'_>) {
        self.network.step_ipam(input, &self.cluster, &mut self.out);
    }

    fn heard(&mut self, event: &gossip::Event) {
        let Self { cluster, network, pods, services, machine, out, .. } = self;
        cluster::reports::report_gossip(event, cluster, out);
        cluster.handle_event(event);
        match event {
            gossip::Event::Joined { .. } => machine.notify_status(cluster, pods),
            gossip::Event::Member(member) => {
                network.member_changed(member, cluster);
                pods.peers_changed();
                services.member_changed(member, cluster);
                if cluster.gossip().route(&member.name).is_some_and(|it| it.is_behind_nat) {
                    network.peers_changed();
                }
            }
            gossip::Event::Route { .. } => network.route_changed(out),
            gossip::Event::Forgotten { name } => {
                super::volumes::inherit_bindings(name, cluster, out)
            }
            gossip::Event::NameConflict { addr } => machine.name_conflict(*addr, cluster, out),
            gossip::Event::DeclaredDead => machine.report_absence("declared dead", out),
            gossip::Event::Stalled { stall_us } if *stall_us >= AWAY_US => {
                machine.report_absence("paused", out);
            }
            _ => {}
        }
    }

    fn record(&mut self, record: &gossip::Record) {
        self.record_changed(&record.key, record.body.as_deref());
        self.apply_effects();
    }

    fn app(&mut self, record: &gossip::Record, app: Result<Option<App>, AppError>) {
        let Self { cluster, images, services, out, .. } = self;
        services.record_changed(Key::parse(&record.key).as_ref());
        out.record_history(record);
        if let Some(change) = cluster.app_changed(record, app, out) {
            images.app_changed(change, cluster, out);
        }
        if let Some(Key::App(namespace, app)) = Key::parse(&record.key) {
            let pods = self.pods.iter().map(|(_, pod)| pod);
            pods.filter(|pod| pod.record().app == app && pod.record().namespace == namespace)
                .for_each(|pod| pod.follow_fencing(&self.cluster, &self.network));
        }
    }

    fn dropped(&mut self, key: &str) {
        match Key::parse(key) {
            Some(Key::App(namespace, app)) => {
                self.services.apps_changed([(namespace.to_owned(), app.to_owned())]);
                self.cluster.app_voided(namespace, app, &mut self.out);
            }
            _ => self.record_changed(key, None),
        }
    }

    fn start(&mut self, claim: sched::Claim) {
        if self.pods.get(&claim.id).is_some() {
            return;
        }
        failpoint::hit("admitted");
        if let Some(claim) = self.network.start_or_queue(claim, self.cluster.clock.now_us()) {
            self.start_or_fail(claim);
        }
    }

    fn stop(&mut self, claim: String, grace_ms: u64) {
        self.network.address_queue.remove(&claim);
        // All replicas stop for the move of a named volume, so none could take over connections.
        let is_shared = self.pods.get(&claim).is_some_and(|pod| !pod.record().volumes.is_empty());
        let drain_ms = match is_shared && self.volumes.is_stopping_for_move(&claim) {
            true => 0,
            false => self.pods.get(&claim).map_or(0, |pod| pod.drain_ms(&self.cluster)),
        };
        let is_large = self.cluster.nodes.len() > sched::SMALL_FLOCK;
        let lag_us =
            if is_large { LARGE_FLOCK_LAG_US + self.cluster.overload_pause_us() } else { 0 };
        self.pods.stop(claim, grace_ms, (drain_ms, lag_us), &mut self.out);
    }

    fn decided(&mut self, event: sched::Event) {
        cluster::reports::report_sched(event, &self.cluster, &mut self.out);
    }

    fn addresses(&mut self, output: netshim::ipam::Output) {
        self.network.prefix_changed(output, &self.cluster, &mut self.out);
    }

    fn now_us(&self) -> u64 {
        self.cluster.clock.now_us()
    }

    fn releases(&mut self) -> Option<(&mut releases::Coordinator, releases::Cores<'_>)> {
        let cores = releases::Cores { gossip: self.cluster.gossip(), sched: &self.cluster.sched };
        Some((&mut self.releases, cores))
    }

    fn admit(&mut self, record: gossip::Record, is_confirmation: bool) -> Option<String> {
        let Self { cluster, images, network, releases, out, .. } = self;
        let author = releases.author_of(&record);
        let name = record.key.split_once('/').map_or("", |(_, name)| name).to_owned();
        let result = super::releases::publish(
            record,
            is_confirmation,
            author,
            cluster,
            images,
            network,
            out,
        );
        // The next record may need a port that this one frees.
        self.pump();
        result.err().map(|error| format!("{name} was refused: {error}"))
    }

    fn release_changed(&mut self, report: &releases::Report) {
        super::releases::report_phase(report, &mut self.out);
    }

    fn shutdown(&mut self) -> &mut Shutdown {
        &mut self.machine.shutdown
    }

    fn pods(&self) -> (usize, usize) {
        // Volumes stay on a node that shuts down, and their pods with them.
        let is_movable = |pod: &&sched::ClaimRecord| {
            let spec = self.cluster.sched.spec_of(&pod.namespace, &pod.app);
            !pod.daemon && pod.volumes.is_empty() && !spec.is_some_and(|spec| spec.has_data())
        };
        let movable = self.pods.iter().map(|(_, pod)| pod.record()).filter(is_movable).count();
        (self.pods.count(), movable)
    }

    fn stop_all(&mut self, grace_ms: u64) {
        self.network.address_queue.claims().into_iter().for_each(|claim| self.stop(claim, 0));
        self.pods.stop_all(grace_ms, &self.cluster, &mut self.out);
    }

    fn publish(&mut self) {
        self.publish_record();
    }

    fn over(&mut self, purpose: Purpose) {
        self.cluster.flush();
        self.machine.shutdown_done(purpose);
    }

    fn probe_tiebreaker(&mut self) {
        self.cluster.triggers.tiebreaker_probe.fire();
    }

    fn probe_path(&mut self, name: &str, port: sched::paths::Port) {
        self.network.probe_path(name, port, &self.cluster);
    }

    fn serves(&self) -> bool {
        !self.machine.in_maintenance()
    }
}
