//! The apps on the racks, beside the one with the replicated volume.

use std::fmt::Write as _;

use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use sched::{Owner, Spec};

use super::super::apps::NAMESPACE;
use crate::node::AppVersion;

/// One app as its operators want it.
#[derive(Clone, Debug, Default)]
pub(super) struct App {
    pub(super) name: &'static str,
    pub(super) replicas: u32,
    /// Each replica has a local volume.
    pub(super) has_volume: bool,
    /// The `max_skew` of its hard spread over racks.
    pub(super) max_skew: Option<u32>,
    is_unique: bool,
    max_surge: u32,
    /// Of its updates.
    max_unavailable: u32,
    /// The `max_unavailable` of its `[disruption]`.
    disruption: Option<u32>,
    pub(super) image: u32,
}

/// The apps of a seed. Each fits on four nodes, or has volumes and fits on five.
pub(super) fn draw(rng: &mut Xoshiro256PlusPlus) -> Vec<App> {
    let stateful = App { has_volume: true, is_unique: true, max_unavailable: 1, ..App::default() };
    let database = App { name: "db", replicas: 3, max_skew: Some(1), ..stateful.clone() };
    let queue = App {
        name: "queue",
        replicas: rng.random_range(1..=5),
        max_skew: rng.random::<bool>().then_some(1),
        max_unavailable: rng.random_range(1..=2),
        disruption: rng.random::<bool>().then(|| rng.random_range(1..=2)),
        ..stateful
    };
    let max_unavailable = rng.random_range(0..=2);
    let web = App {
        name: "web",
        replicas: rng.random_range(3..=8),
        max_skew: Some(if rng.random_ratio(1, 4) { 2 } else { 1 }),
        max_surge: rng.random_range(u32::from(max_unavailable == 0)..=1),
        max_unavailable,
        disruption: rng.random::<bool>().then(|| rng.random_range(1..=3)),
        ..App::default()
    };
    let api = App {
        name: "api",
        replicas: rng.random_range(1..=4),
        max_skew: rng.random_ratio(1, 3).then_some(1),
        is_unique: rng.random(),
        max_surge: rng.random_range(0..=1),
        max_unavailable: 1,
        ..App::default()
    };
    vec![database, queue, web, api]
}

impl App {
    /// The replicas that maintenance may take at once.
    pub(super) fn budget(&self) -> u32 {
        self.disruption.unwrap_or(self.max_unavailable.max(1))
    }

    /// The replicas that may be unavailable once a pod with this spec has stopped.
    pub(super) fn allowance(&self, spec: &Spec) -> u32 {
        let is_outdated = spec.containers[0].image != format!("img:{}", self.image);
        self.budget().max(if is_outdated { self.max_unavailable } else { 0 })
    }

    pub(super) fn owners(&self) -> impl Iterator<Item = Owner> {
        let slots = 0..if self.has_volume { self.replicas } else { 0 };
        slots.map(|slot| Owner::replica(NAMESPACE, self.name, slot))
    }

    pub(super) fn version(&self) -> AppVersion {
        let Self { name, replicas, image, max_surge, max_unavailable, .. } = self;
        let mut text = format!(
            "app = \"{NAMESPACE}/{name}\"\nreplicas = {replicas}\n\
             [[container]]\nname = \"main\"\nimage = \"img:{image}\"\n\
             cpu = 0.1\nmemory = \"64Mi\"\n"
        );
        if self.has_volume {
            text.push_str("mounts = [{ volume = \"own\", path = \"/own\" }]\n");
            text.push_str("[[volume]]\nname = \"own\"\nkind = \"local\"\n");
        }
        text.push_str("[place]\n");
        if self.is_unique {
            text.push_str("unique = \"host\"\n");
        }
        if let Some(skew) = self.max_skew {
            let _ = writeln!(
                text,
                "spread = [{{ by = \"rack\", max_skew = {skew}, mode = \"hard\" }}]"
            );
        }
        let _ = writeln!(
            text,
            "[update]\nmax_surge = {max_surge}\nmax_unavailable = {max_unavailable}\nwatch = \"1s\""
        );
        if let Some(budget) = self.disruption {
            let _ = writeln!(text, "[disruption]\nmax_unavailable = {budget}");
        }
        let (namespace, app) = (NAMESPACE.to_owned(), (*name).to_owned());
        AppVersion { namespace, app, text, ..AppVersion::default() }
    }
}
