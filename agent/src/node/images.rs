//! Images: their records and names, and fetching them to this node.

mod content;
mod gc;
mod known;
pub(super) mod registries;
mod views;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use compact::{BTreeMap, Sort as _};
use crossbeam_channel::{Sender, TrySendError};
use events::{Condition, Event};
use fetch::registry::known::RegistryAccess;
use fetch::{FetchResult, Order};
use imagefs::oci::Platform;
use imagefs::{ImageRecord, Store};
use pods::plan::Plan;
use pods::{Failure, Input};
use sched::NodeRecord;
use tokio::sync::oneshot;
use wiring::images::Flock;

use self::known::KnownImages;
use super::cluster::{AppChange, AppRecord};
use super::outbox::Effect;
use super::{Cluster, Error, Outbox};

/// Fires when an image is on this node, or cannot be fetched.
pub(crate) type Arrival = oneshot::Receiver<Result<(), Failure>>;

pub(crate) struct Images {
    store: Arc<Store>,
    orders: Sender<Order>,
    records: KnownImages,
    /// Decides which images this node keeps.
    index: wiring::images::Images,
    collector: gc::Collector,
    content: content::Content,
    /// The debug sessions that wait for an image, with its digest.
    waiters: Vec<(String, oneshot::Sender<Result<(), Failure>>)>,
}

impl Images {
    pub(super) fn new(store: Arc<Store>, orders: Sender<Order>) -> Self {
        Self {
            store,
            orders,
            records: KnownImages::default(),
            index: Default::default(),
            collector: gc::Collector::default(),
            waiters: Vec::new(),
            content: content::Content::default(),
        }
    }

    /// Loads the images that are in the store.
    pub(super) fn load(&mut self, out: &mut Outbox) -> anyhow::Result<()> {
        for record in self.store.list()? {
            self.add(record, out);
        }
        Ok(())
    }

    pub(super) fn add(&mut self, record: ImageRecord, out: &mut Outbox) {
        let digest = record.manifest_digest.to_string();
        self.mark_present(&digest, out);
        self.records.insert(record);
    }

    fn mark_present(&mut self, digest: &str, out: &mut Outbox) {
        self.index.insert(digest);
        out.push(Effect::ImageAdded(digest.to_owned()));
        out.republish();
    }

    pub(super) fn is_present(&self, digest: &str) -> bool {
        self.index.contains(digest)
    }

    pub(crate) fn count_present(&self) -> usize {
        self.index.here().count()
    }

    pub(super) fn describe(&self, cluster: &Cluster, record: &mut NodeRecord) {
        self.index.announce(record, cluster.outdated_nodes().is_some());
    }

    /// Starts garbage collection when due, and fetches images of which this node keeps the second
    /// copy.
    pub(super) fn tick(&mut self, now_us: u64, cluster: &Cluster, out: &mut Outbox) {
        self.survey_if_due(now_us, out);
        if !cluster.config.images.second_copies {
            return;
        }
        let is_live = |name: &str| cluster.is_live(name);
        let flock = Flock { me: cluster.name(), nodes: &cluster.nodes, is_live: &is_live };
        let has_registry =
            |digest: &str| self.records.get(digest).is_some_and(|image| !image.origin.is_empty());
        let named = self.index.seconds(now_us, &flock, has_registry);
        for digest in named.into_iter().chain(self.content.second_copies(now_us, &flock)) {
            self.fetch(digest, cluster, out);
        }
    }

    pub(super) fn app_changed(&mut self, change: AppChange, cluster: &Cluster, out: &mut Outbox) {
        for digest in &change.needs {
            self.records.insert_from_app(digest, change.body.clone());
        }
        self.track_content(&change, cluster);
        if self.index.need(&change.old_needs, &change.needs) {
            out.republish();
        }
        change.old_needs.iter().for_each(|digest| self.forget_if_unused(digest, cluster));
    }

    /// An image name was set, moved or deleted.
    pub(super) fn name_changed(
        &mut self,
        reference: &str,
        body: Option<&[u8]>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) {
        let record = match body.map(ImageRecord::decode).transpose() {
            Ok(record) => record,
            Err(error) => {
                let about = format!("image/{reference}");
                let (image, error) = (reference.to_owned(), error.to_string());
                return out.event(about, Event::ImageRecordInvalid { image, error });
            }
        };
        let digest = record.as_ref().map(|record| record.manifest_digest.to_string());
        let others = record.iter().flat_map(|record| record.says.others.clone());
        let others: BTreeMap<String, ImageRecord> =
            others.map(|other| (other.manifest_digest.to_string(), other)).collect();
        let first = self.index.name(reference, digest.as_deref());
        let mut old = self.index.name_others(reference, others.keys().cloned().collect());
        others.into_values().chain(record).for_each(|record| self.records.insert(record));
        old.extend(first);
        if old.iter().any(|old| self.index.is_disowned(old)) {
            self.survey_soon(cluster);
        }
        old.iter().for_each(|digest| self.forget_if_unused(digest, cluster));
        out.republish();
    }

    /// Drops an image's record unless a name, an app or the local store refers to it.
    fn forget_if_unused(&mut self, digest: &str, cluster: &Cluster) {
        let named = self.index.is_named(digest);
        let used = || cluster.apps.values().any(|s| s.needs(digest));
        if !self.index.contains(digest) && !named && !used() {
            self.records.remove(digest);
        }
    }

    /// Registers an imported image. It has no name in the flock until an operator signs one.
    pub(super) fn imported(&mut self, record: ImageRecord, out: &mut Outbox) -> Result<(), Error> {
        let digest = record.manifest_digest.to_string();
        if self.collector.defer_if_removing(&digest) || !self.store.missing(&record).is_empty() {
            // Garbage collection removed it during the import.
            return Err(Error::ImageCollected { reference: record.reference });
        }
        let image = record.reference.clone();
        out.event(format!("image/{image}"), Event::ImageImported { image, digest });
        self.add(record, out);
        Ok(())
    }

    /// Replaces the images of a claim by their variants for this machine's platform.
    pub(super) fn for_this_platform(&self, mut claim: sched::Claim) -> sched::Claim {
        let machine = Platform::here();
        let own = |image: &str| {
            let named = self.records.get(Plan::digest_of(image))?;
            let own = named.for_machine(&machine)?.manifest_digest;
            (own != named.manifest_digest).then(|| wiring::pinned(image, &own.to_string()))
        };
        let containers = claim.spec.containers.iter();
        let others: Vec<Option<String>> = containers.map(|c| own(&c.image)).collect();
        if others.iter().any(Option::is_some) {
            let containers = &mut Arc::make_mut(&mut claim.spec).containers;
            for (container, other) in containers.iter_mut().zip(others) {
                container.image = other.unwrap_or_else(|| std::mem::take(&mut container.image));
            }
        }
        claim
    }

    pub(super) fn fetch(&mut self, digest: String, cluster: &Cluster, out: &mut Outbox) {
        if self.collector.defer_if_removing(&digest) {
            return;
        }
        let Some(record) = self.records.get(&digest).map(Cow::into_owned) else {
            let failure = Failure::retryable(Error::ImageRecordMissing { digest: digest.clone() });
            out.push(Effect::Pod(Input::Fetched { digest, result: Err(failure) }));
            return;
        };
        let holders = holders(&digest, cluster);
        let known = registries::access(&record, cluster);
        let pullers = pullers(&record, &known, cluster);
        let order = Order { record, holders, pullers, known };
        let error = match self.orders.try_send(order) {
            Ok(()) => return,
            Err(TrySendError::Full(_)) => Error::FetchQueueFull { digest: digest.clone() },
            Err(TrySendError::Disconnected(_)) => {
                out.add_condition(Condition::ImageFetcherStopped {});
                Error::FetcherStopped
            }
        };
        out.push(Effect::Pod(Input::Fetched { digest, result: Err(Failure::retryable(error)) }));
    }

    /// Fetches an image that no spec needs, under the rules for the apps of `namespace`.
    pub(super) fn fetch_tool(
        &mut self,
        image: &ImageRecord,
        namespace: Option<&str>,
        cluster: &Cluster,
        out: &mut Outbox,
    ) -> Result<(String, Arrival), Error> {
        let other = || Error::OtherPlatform { reference: image.reference.clone() };
        let image = image.for_machine(&Platform::here()).ok_or_else(other)?;
        let (digest, (sender, arrival)) = (image.manifest_digest.to_string(), oneshot::channel());
        if let Some(denial) = namespace.and_then(|it| self.denial(it, &digest, cluster)) {
            return Err(denial);
        }
        if self.is_present(&digest) {
            super::reply(sender, Ok(()));
            return Ok((digest, arrival));
        }
        // Nobody has signed this record, so it replaces none.
        if !self.records.contains(&digest) {
            self.records.insert(image.clone());
        }
        self.waiters.push((digest.clone(), sender));
        self.fetch(digest.clone(), cluster, out);
        Ok((digest, arrival))
    }

    pub(super) fn notify_waiters(
        &mut self,
        digest: &str,
        result: &Result<(), Failure>,
        cluster: &Cluster,
    ) {
        while let Some(at) = self.waiters.iter().position(|(own, _)| own == digest) {
            super::reply(self.waiters.swap_remove(at).1, result.clone());
            self.forget_if_unused(digest, cluster);
        }
    }

    pub(super) fn fetched(&mut self, fetched: FetchResult, cluster: &Cluster, out: &mut Outbox) {
        let FetchResult { digest, received_bytes, lacks_bytes, .. } = fetched;
        let about = format!("image/{digest}");
        let result = match fetched.result {
            Ok(source) => {
                let bytes = received_bytes;
                out.event(about, Event::ImageFetched { digest: digest.clone(), bytes, source });
                self.mark_present(&digest, out);
                self.retry_with_room(&digest, 0, cluster, out);
                failpoint::hit("fetched");
                Ok(())
            }
            Err(_) if self.retry_with_room(&digest, lacks_bytes, cluster, out) => return,
            Err(error) => {
                let (digest, failure) = (digest.clone(), Failure::retryable(&error));
                out.event(about, Event::ImageFetchFailed { digest, error: error.to_string() });
                Err(failure)
            }
        };
        out.push(Effect::Pod(Input::Fetched { digest, result }));
    }

    /// The signed record and registry access for an image that another node pulls through this one.
    pub(super) fn relay(
        &mut self,
        digest: &str,
        cluster: &Cluster,
    ) -> Option<(ImageRecord, RegistryAccess)> {
        let record = self.records.get(digest)?.into_owned();
        self.collector.relayed |= !self.index.contains(digest);
        let known = registries::access(&record, cluster);
        Some((record, known))
    }

    /// Refuses to delete a name that does not exist, or the last name of an image in use.
    pub(super) fn check_removal(&self, reference: &str, cluster: &Cluster) -> Result<(), Error> {
        let Some(digest) = self.index.names().get(reference) else {
            return Err(Error::ImageNameNotFound { reference: reference.into() });
        };
        let others = self.index.names().iter().any(|(name, d)| d == digest && name != reference);
        let apps = users_of(digest, cluster);
        if others || apps.is_empty() {
            return Ok(());
        }
        Err(Error::ImageInUse { reference: reference.into(), apps })
    }
}

/// The apps that need an image and are not stopped.
fn users_of(digest: &str, cluster: &Cluster) -> Vec<String> {
    let uses = |s: &AppRecord| !s.envelope.stopped && s.needs(digest);
    let apps = cluster.apps.iter().filter(|(_, stored)| uses(stored));
    apps.map(|((namespace, app), _)| format!("{namespace}/{app}")).collect()
}

/// Live nodes that may pull an image from its registry, and can read its login if it has one. This
/// node is listed without an address.
fn pullers(
    image: &ImageRecord,
    known: &RegistryAccess,
    cluster: &Cluster,
) -> Vec<(String, Option<SocketAddr>)> {
    if image.origin.is_empty() {
        return vec![];
    }
    let members = cluster.gossip().members().filter(|member| member.state.is_live());
    let others = members.filter(|member| *member.name != *cluster.config.name);
    let others = others.filter_map(|member| {
        let api = cluster.api_of(&member.name).ok()?;
        Some((member.name.to_string(), Some(api)))
    });
    let all = others.chain([(cluster.config.name.clone(), None)]).collect();
    registries::login_readers(all, image, known, cluster)
}

/// Live nodes that list an image, nearest first, followed by those whose list is incomplete.
fn holders(digest: &str, cluster: &Cluster) -> Vec<(String, SocketAddr)> {
    let mut holders: Vec<(bool, (u32, u64), String, SocketAddr)> = cluster
        .gossip()
        .members()
        .filter(|member| member.state.is_live() && *member.name != *cluster.config.name)
        .filter_map(|member| {
            let record = cluster.nodes.get(&*member.name)?;
            let unsure = !record.has_image(digest);
            let may = !unsure || record.may_have_more_images();
            let api = may.then(|| super::api_route(cluster, &member.name, record))??;
            // In a large flock most have not been measured, and not all nodes should ask the same.
            let distance = (
                super::network::paths::api_distance(member, cluster),
                sched::hash::rank(cluster.name(), "", &member.name),
            );
            Some((unsure, distance, member.name.to_string(), api))
        })
        .collect();
    holders.stable_sort();
    holders.into_iter().map(|(_, _, name, addr)| (name, addr)).collect()
}
