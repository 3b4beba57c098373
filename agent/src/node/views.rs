//! What the API tells of the flock, as this node sees it.

use std::ops::Bound;

use client::types::{
    App, AppDetail, GONE, Image, Node as NodeView, Only, Pod, PodUsage, Status, Why,
};
use records::Grants;
use sched::spec::{Schedule, schedule};
use sched::{AppStatus, ClaimRecord, NodeRecord, Sched};

use super::Node;
use super::pages::Page;

impl Node {
    /// Every member's name, this node's too, sorted.
    pub(crate) fn member_names(&self) -> Vec<String> {
        let gossip = self.driver.gossip();
        let members = std::iter::once(gossip.me()).chain(gossip.members());
        let mut names: Vec<String> = members.map(|member| member.name.to_string()).collect();
        names.sort_unstable();
        names
    }

    /// These members, from the first after `after` on. Who was forgotten meanwhile is left out.
    pub(crate) fn nodes_page(
        &self,
        names: &[String],
        grants: &Grants,
        after: Option<&str>,
    ) -> Page<NodeView> {
        let from = after.map_or(0, |after| names.partition_point(|name| name.as_str() <= after));
        let rest = names.get(from..).unwrap_or_default();
        Page::take(rest.iter().map(|name| (name, self.node_for(name, grants))), String::clone)
    }

    /// A node without what its conditions say of apps that the caller may not read.
    pub(crate) fn node_for(&self, name: &str, grants: &Grants) -> Option<NodeView> {
        let mut view = self.node_view(name)?;
        view.conditions.retain(|text| !self.tells_more(text, grants));
        Some(view)
    }

    /// Whether a text names an app, as `NAMESPACE/APP`, that these grants do not show.
    fn tells_more(&self, text: &str, grants: &Grants) -> bool {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"-./".contains(c));
        let namespaces = words.filter_map(|word| Some(word.split_once('/')?.0));
        let exists = |namespace: &str| {
            let first = (namespace.to_owned(), String::new());
            self.specs.range(first..).next().is_some_and(|((found, _), _)| found == namespace)
        };
        !grants.reads(None)
            && namespaces.into_iter().any(|name| !grants.reads(Some(name)) && exists(name))
    }

    pub(crate) fn node_view(&self, name: &str) -> Option<NodeView> {
        let member = self.driver.gossip().member(name)?;
        let blank = NodeRecord::default();
        let record = self.nodes.get(name).unwrap_or(&blank);
        let (cpu, memory, pods) = self.sched.used(name);
        Some(NodeView {
            name: member.name.to_string(),
            state: member.state.to_string(),
            address: member.addr.to_string(),
            labels: record.labels.clone(),
            cpu_milli: record.cpu_milli,
            cpu_free_milli: record.cpu_milli.saturating_sub(cpu),
            memory_bytes: record.memory_bytes,
            memory_free_bytes: record.memory_bytes.saturating_sub(memory),
            pods,
            rtt_us: u64::from(member.rtt_us),
            api: record.api.clone(),
            prefix: record.v4_prefix.clone(),
            version: record.version.clone(),
            draining: record.drain,
            conditions: record.conditions.clone(),
            wish: record.availability.clone(),
            boot: record.boot,
            label_from: record.label_from.clone(),
            uuid: record.uuid.clone(),
            kernel: record.kernel.clone(),
            boot_state: record.state.clone(),
            booted_ms: record.booted_ms,
            phase: record.phase.clone(),
            image: record.image.clone(),
            kept: record.kernel_confirmed,
        })
    }

    /// Claims, also those on nodes that are gone until they are replaced; in order of their ids.
    pub(crate) fn pods_page(&self, only: &Only, after: Option<&str>) -> Page<Pod> {
        pods_page(&self.sched, only, after, |node| self.is_live(node))
    }

    /// Changes are remembered from now on; by what name cursors of this agent go, and who tells that there are more.
    pub(crate) fn watch(&mut self) -> (String, tokio::sync::watch::Receiver<u64>) {
        self.sched.watch();
        let agent = format!("{}.{}", self.config.name, self.driver.gossip().me().generation);
        (agent, self.changes.subscribe())
    }

    /// Apps that changed since then, and until when; `None`: that is not known, or everything is asked for.
    pub(crate) fn changed(&self, since: Option<u64>) -> (u64, Option<Vec<(String, String)>>) {
        (self.sched.changes(), since.and_then(|since| self.sched.changed(since)))
    }

    /// Apps with a spec, in order of namespace and name.
    pub(crate) fn apps_page(&self, only: &Only, after: Option<&str>) -> Page<App> {
        if let (Some(namespace), Some(app)) = (&only.namespace, &only.app) {
            let status = self.sched.status(namespace, app);
            let items = status.and_then(|status| self.summary(status)).into_iter().collect();
            return Page { items, next: None };
        }
        let apps = self.sched.apps_after(after.and_then(|after| after.split_once('/')));
        let asked = apps.map(|status| {
            let place = (status.namespace.clone(), status.app.clone());
            (place, self.summary(status).filter(|app| only.means(&app.namespace, &app.app)))
        });
        Page::take(asked, |(namespace, app)| format!("{namespace}/{app}"))
    }

    /// Deleted apps whose pods are not all gone.
    pub(crate) fn leftovers_page(&self, after: Option<&str>) -> Page<(String, String)> {
        let left = self.sched.leftovers_after(after.and_then(|after| after.split_once('/')));
        let asked = left.map(|(namespace, app)| {
            ((namespace, app), Some((namespace.to_owned(), app.to_owned())))
        });
        Page::take(asked, |(namespace, app)| format!("{namespace}/{app}"))
    }

    fn summary(&self, status: AppStatus) -> Option<App> {
        let spec = status.spec.as_ref()?;
        let key = (status.namespace, status.app);
        let stored = self.specs.get(&key);
        let stopped = status.stopped && status.running == 0;
        Some(App {
            kind: spec.kind.as_str().into(),
            next_run: spec.schedule.as_ref().filter(|_| !status.stopped).and_then(next_run),
            desired: if status.stopped { 0 } else { status.desired },
            ready: status.ready,
            generation: stored.map_or(0, |s| s.submission.generation),
            rev: stored.map_or(0, |s| s.rev),
            stopped: status.stopped,
            on_trial: status.on_trial,
            fault: status.fault,
            undone: status.undone,
            phase: match status.rollout {
                _ if stopped => "stopped".into(),
                Some(rollout) => rollout.phase,
                None => String::new(),
            },
            coordinator: status.coordinator,
            operator: stored.map(|s| s.operator.clone()).unwrap_or_default(),
            address: stored.map(|s| s.submission.address.clone()).unwrap_or_default(),
            namespace: key.0,
            app: key.1,
        })
    }

    /// One app with its spec.
    pub(crate) fn app_view(&self, namespace: &str, app: &str) -> Option<AppDetail> {
        let summary = self.summary(self.sched.status(namespace, app)?)?;
        let stored = self.specs.get(&(namespace.to_owned(), app.to_owned()))?;
        Some(AppDetail {
            summary,
            document: stored.submission.document.clone(),
            images: stored.images.clone(),
        })
    }

    /// Why an app is not as wanted.
    pub(crate) fn why_view(&self, namespace: &str, app: &str) -> Option<Why> {
        let mut why = self.sched.why(namespace, app);
        // People count submissions, not revisions of the map.
        if let Some(stored) = self.specs.get(&(namespace.to_owned(), app.to_owned())) {
            why.generation = stored.submission.generation;
        }
        let mut text = why.to_string();
        for refused in self.names.ports.refused(namespace, app) {
            text.push_str(&format!("\n{}: {refused}", self.config.name));
        }
        for line in
            [self.published_nowhere(namespace, app), self.publish_notes(namespace, app)].concat()
        {
            text.push_str(&format!("\n{line}"));
        }
        why.known.then(|| Why { coordinator: why.coordinator.clone(), text })
    }

    /// Every image that has a name.
    pub(crate) fn named_images_page(&self, after: Option<&str>) -> Page<Image> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let names = self.copies.names().range::<str, _>((from, Bound::Unbounded));
        Page::take(names.map(|(name, d)| (name, Some(self.image_view(name, d)))), String::clone)
    }

    /// Every image that has lost its name to a newer one.
    pub(crate) fn nameless_images_page(&self, after: Option<&str>) -> Page<Image> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        let digests = self.images.range::<str, _>((from, Bound::Unbounded)).map(|(d, _)| d);
        let view = |digest: &String| {
            let nameless = !self.copies.is_named(digest);
            nameless.then(|| self.image_view(digest, digest))
        };
        Page::take(digests.map(|digest| (digest, view(digest))), String::clone)
    }

    pub(super) fn image_view(&self, reference: &str, digest: &str) -> Image {
        let record = self.images.get(digest);
        let holds = |(name, node): &(&String, &NodeRecord)| match **name == self.config.name {
            true => self.copies.contains(digest),
            false => node.has_image(digest),
        };
        let holders = self.nodes.iter().filter(holds);
        Image {
            reference: reference.to_owned(),
            digest: digest.to_owned(),
            size_bytes: record.map_or(0, imagefs::ImageRecord::size_bytes),
            layers: record.map_or(0, |r| u32::try_from(r.layers.len()).unwrap_or(u32::MAX)),
            nodes: holders.map(|(name, _)| name.clone()).collect(),
            goes: self.goes(digest),
            used_by: self.users_of(digest),
            record: String::new(),
        }
    }

    /// When nodes give up an image; empty: it stays.
    fn goes(&self, digest: &str) -> String {
        let used = !self.users_of(digest).is_empty();
        let has = |(name, node): (&String, &NodeRecord)| {
            let own = *name == self.config.name && self.copies.contains(digest);
            own || node.has_image(digest) || node.may_have_more_images()
        };
        match self.copies.place_in_line(digest) {
            _ if used => String::new(),
            Some(_) if !self.nodes.iter().any(has) => GONE.into(),
            Some(0) => "next, for room".into(),
            Some(before) => format!("for room, after {before}"),
            None if self.copies.is_named(digest) => String::new(),
            None => format!("unused for {} h", self.config.images.unused_hours),
        }
    }

    /// The pods here whose use can be read, and where.
    pub(crate) fn usage_asked(&self) -> Vec<crate::api::usage::Asked> {
        let asked = |(claim, local): (&String, &super::pods::Local)| {
            let record = local.record();
            let spec = self.sched.spec_of(&record.namespace, &record.app);
            let limited =
                spec.is_none_or(|s| s.containers.iter().all(|c| c.memory_bytes.is_some()));
            let known = PodUsage {
                namespace: record.namespace.clone(),
                app: record.app.clone(),
                name: record.pod_name(),
                claim: claim.clone(),
                cpu_milli: record.cpu_milli,
                memory_limit_bytes: if limited { record.memory_bytes } else { 0 },
                ..PodUsage::default()
            };
            (known, self.cgroup.as_ref().map(|cgroup| cgroup.pod(claim)))
        };
        self.local.iter().map(asked).collect()
    }

    /// The same without what concerns apps that the caller may not read.
    pub(crate) fn status_for(&self, grants: &Grants) -> Status {
        let mut status = self.status_view();
        status.conditions.retain(|text| !self.tells_more(text, grants));
        let namespace = |app: &str| app.split_once('/').map(|(namespace, _)| namespace.to_owned());
        status.published.retain(|port| grants.reads(namespace(&port.app).as_deref()));
        status
    }

    pub(crate) fn status_view(&self) -> Status {
        let gossip = self.driver.gossip();
        let live = gossip.members().filter(|m| m.state.is_live() && m.name != gossip.me().name);
        let stats = self.overlay.stats();
        let drops = stats.drops.iter().map(|(why, n)| (format!("drop_{}", why.name()), *n));
        let counts = stats.counts.iter().map(|(what, n)| (what.name().to_owned(), *n));
        let nowhere = self.specs.iter().filter(|(_, stored)| !stored.submission.stopped);
        let nowhere = nowhere.flat_map(|((namespace, app), _)| {
            let ports = self.published_nowhere(namespace, app).into_iter();
            ports.map(move |port| format!("{namespace}/{app}: {port}"))
        });
        Status {
            name: self.config.name.clone(),
            version: env!("CARGO_PKG_VERSION").into(),
            flock: self.credentials.info.name.clone(),
            boot: gossip.me().generation,
            joined: self.joined,
            network_ready: self.addresses.is_some(),
            alive: u32::try_from(live.count()).unwrap_or(u32::MAX).saturating_add(1),
            records: u64::try_from(gossip.stats().records).unwrap_or(u64::MAX),
            map_root: format!("{:016x}", gossip.root()),
            // Read by who answers: the core thread waits for no file.
            rss_bytes: 0,
            own_bytes: 0,
            longest_turn_us: self.longest_turn_us,
            uptime_ms: self.clock.now_us() / 1000,
            layers: self.layering.clone(),
            conditions: self
                .machine
                .alerts()
                .chain(self.conditions.iter().cloned())
                .chain(nowhere)
                .collect(),
            overlay: counts.chain(drops).filter(|(_, n)| *n > 0).collect(),
            published: self.names.ports.published(),
        }
    }
}

fn next_run(schedule: &Schedule) -> Option<String> {
    let next = schedule.times().ok()?.next(schedule::minute(setup::host::wall_ms()))?;
    Some(schedule::text(next))
}

/// The claims that are meant, in order of their ids. `is_live` is asked of their nodes.
fn pods_page(
    sched: &Sched,
    only: &Only,
    after: Option<&str>,
    is_live: impl Fn(&str) -> bool,
) -> Page<Pod> {
    let view = |(claim, record): (&str, &ClaimRecord)| Pod {
        namespace: record.namespace.clone(),
        app: record.app.clone(),
        name: record.pod_name(),
        node: record.node.clone(),
        node_alive: is_live(&record.node),
        state: record.state.as_str().to_owned(),
        over: record.state.is_over(),
        ready: sched.is_ready(record),
        primary: record.primary,
        ip: record.ip.clone(),
        restarts: record.restarts,
        reason: record.said(),
        generation: sched.version_of(record),
        started_ms: record.started_ms,
        claim: claim.to_owned(),
    };
    if let (Some(namespace), Some(app)) = (&only.namespace, &only.app) {
        let claims = sched.claims_of(namespace, app, after);
        return Page::take(claims.map(|claim| (claim.0, Some(view(claim)))), str::to_owned);
    }
    let asked = |claim: (&str, &ClaimRecord)| {
        only.means(&claim.1.namespace, &claim.1.app).then(|| view(claim))
    };
    Page::take(sched.claims_after(after).map(|claim| (claim.0, asked(claim))), str::to_owned)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rand::SeedableRng as _;
    use sched::{ClaimState, Config, Input};

    use super::*;
    use crate::turns::thread_cpu;

    const NODES: u32 = 1_000;
    const CLAIMS: u32 = 12_000;
    /// Of apps of ten replicas.
    const APPS: u32 = CLAIMS / 10;

    /// A scheduler that has heard of a large flock.
    fn large() -> Sched {
        let mut sched = Sched::new(Config::new("me"), 0);
        let mut rng = rand::rngs::StdRng::seed_from_u64(1);
        let mut out = Vec::new();
        for n in 0..CLAIMS {
            let node = format!("n{}", n % NODES);
            let record = ClaimRecord {
                namespace: "default".into(),
                app: format!("app{}", n % APPS),
                node: node.clone(),
                slot: n / APPS,
                seq: 1,
                state: ClaimState::Running,
                ready: true,
                ip: "10.1.2.3".into(),
                id: sched::record::claim_id(&node, u64::from(n)),
                seat: n / NODES,
                ..ClaimRecord::default()
            };
            let key = sched::record::claim_key(&node, n / NODES);
            let body = record.encode();
            let input = Input::Record { key: &key, body: Some(&body), writer: &node };
            sched.step(u64::from(n), 0, input, &mut rng, &mut out);
        }
        sched
    }

    /// All of a list, and the CPU time of each piece, the least first.
    fn all(sched: &Sched, only: &Only) -> (Vec<Pod>, Vec<Duration>) {
        let (mut pods, mut after, mut pieces) = (Vec::new(), None, Vec::new());
        loop {
            let began = thread_cpu();
            let page = pods_page(sched, only, after.as_deref(), |_| true);
            pieces.push(thread_cpu() - began);
            pods.extend(page.items);
            after = page.next;
            if after.is_none() {
                pieces.sort_unstable();
                return (pods, pieces);
            }
        }
    }

    #[test]
    fn a_long_list_is_made_in_short_pieces_and_complete() {
        let sched = large();
        let (pods, pieces) = all(&sched, &Only::default());
        assert_eq!(pods.len(), CLAIMS as usize);
        assert!(pods.is_sorted_by(|a, b| a.claim < b.claim), "each once");
        // Not the longest: a machine that is itself virtual counts what its host took away.
        let median = pieces[pieces.len() / 2];
        assert!(pieces.len() > 3 && median < Duration::from_millis(10), "{pieces:?}");
    }

    #[test]
    fn one_apps_pods_are_found_without_looking_at_all() {
        let sched = large();
        let only = Only { namespace: Some("default".into()), app: Some("app7".into()) };
        let (pods, pieces) = all(&sched, &only);
        assert_eq!(pods.len(), (CLAIMS / APPS) as usize);
        assert!(pods.iter().all(|pod| pod.app == "app7"));
        // Not their number: a thread that has to wait for its processor makes more pieces.
        let (own, whole): (Duration, Duration) =
            (pieces.iter().sum(), all(&sched, &Only::default()).1.iter().sum());
        assert!(own < whole / 20, "{own:?} of {whole:?}");
    }
}
