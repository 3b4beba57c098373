//! The apps that operators deploy, and the volumes that they mount.

use std::fmt::Write as _;

use compact::BTreeMap;
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use sched::{Owner, Sched};

use crate::node::AppVersion;

pub(super) const NAMESPACE: &str = "sim";
/// The only app with local volumes. It always mounts volume 0, so they are created beside that one.
pub(super) const DATABASE: &str = "db";
const DATABASE_REPLICAS_MAX: u32 = 3;
/// The number of names of volumes.
pub(super) const VOLUMES: usize = 4;
/// The only app of the volume that can be replicated.
pub(super) const STORE: &str = "store";
pub(super) const STORE_BYTES: u64 = 128 << 20;

/// One app as its operators want it.
#[derive(Clone, Debug)]
pub(super) struct App {
    pub(super) name: &'static str,
    is_job: bool,
    replicas: u32,
    image: u32,
    surges: bool,
    /// By volume: whether the mount is read-only.
    mounts: BTreeMap<usize, bool>,
}

/// A named volume.
pub(super) fn volume(number: usize) -> Owner {
    Owner::named(NAMESPACE, &format!("v{number}"))
}

/// The volume of [`STORE`].
pub(super) fn replicable() -> Owner {
    Owner::named(NAMESPACE, "data")
}

/// [`STORE`] with so many copies of its volume.
pub(super) fn store(replicas: u8) -> AppVersion {
    let text = format!(
        "app = \"{NAMESPACE}/{STORE}\"\n\
         [[volume]]\nname = \"data\"\nkind = \"named\"\nsize = \"128Mi\"\nreplicas = {replicas}\n\
         [[container]]\nname = \"main\"\nimage = \"img:1\"\ncpu = 0.1\nmemory = \"64Mi\"\n\
         mounts = [{{ volume = \"data\", path = \"/data\" }}]\n[update]\nwatch = \"1s\"\n"
    );
    AppVersion { namespace: NAMESPACE.into(), app: STORE.into(), text, ..AppVersion::default() }
}

/// The version of [`STORE`] that a node knows.
pub(super) fn deployed_store(sched: &Sched) -> Option<AppVersion> {
    sched.spec_of(NAMESPACE, STORE).map(|spec| store(if spec.is_pinned() { 1 } else { 2 }))
}

/// The local volumes.
pub(super) fn replicas() -> impl Iterator<Item = Owner> {
    (0..DATABASE_REPLICAS_MAX).map(|slot| Owner::replica(NAMESPACE, DATABASE, slot))
}

/// The apps of a seed. Their mounts form chains and separate groups by chance.
pub(super) fn draw(rng: &mut Xoshiro256PlusPlus) -> Vec<App> {
    let app = |name| {
        let first = if name == DATABASE { 0 } else { rng.random_range(0..VOLUMES) };
        let mut app = App {
            name,
            is_job: name == "backup",
            replicas: rng.random_range(1..=DATABASE_REPLICAS_MAX),
            image: 1,
            surges: name == "web" && rng.random(),
            mounts: BTreeMap::from([(first, name != DATABASE && rng.random_ratio(1, 5))]),
        };
        if rng.random_ratio(2, 5) {
            app.add_mount(rng);
        }
        app
    };
    [DATABASE, "web", "worker", "backup"].map(app).into()
}

impl App {
    fn add_mount(&mut self, rng: &mut Xoshiro256PlusPlus) {
        self.mounts.entry(rng.random_range(0..VOLUMES)).or_insert(rng.random_ratio(1, 3));
    }

    /// Changes the image, the number of replicas or the mounts.
    pub(super) fn edit(&mut self, rng: &mut Xoshiro256PlusPlus) {
        match rng.random_range(0..8) {
            0..4 => self.image += 1,
            4..6 => self.replicas = rng.random_range(1..=DATABASE_REPLICAS_MAX),
            6 if self.mounts.len() > 1 => drop(self.mounts.pop_last()),
            _ => self.add_mount(rng),
        }
    }

    pub(super) fn version(&self) -> AppVersion {
        let Self { name, replicas, image, .. } = self;
        let mut text = format!("app = \"{NAMESPACE}/{name}\"\n");
        let mut mounts = Vec::new();
        let count = if self.is_job { "kind = \"job\"\ncompletions" } else { "replicas" };
        let _ = writeln!(text, "{count} = {replicas}");
        if *name == DATABASE {
            text.push_str("[[volume]]\nname = \"own\"\nkind = \"local\"\n");
            mounts.push("{ volume = \"own\", path = \"/own\" }".to_owned());
        }
        for (number, read_only) in &self.mounts {
            let _ = writeln!(text, "[[volume]]\nname = \"v{number}\"\nkind = \"named\"");
            mounts.push(format!(
                "{{ volume = \"v{number}\", path = \"/v{number}\", read_only = {read_only} }}"
            ));
        }
        let _ = writeln!(
            text,
            "[[container]]\nname = \"main\"\nimage = \"img:{image}\"\ncpu = 0.1\n\
             memory = \"64Mi\"\nmounts = [{}]",
            mounts.join(", ")
        );
        if !self.is_job {
            let surge = if self.surges { "max_surge = 1\n" } else { "" };
            let _ = writeln!(text, "[update]\n{surge}watch = \"1s\"");
        }
        let (namespace, app) = (NAMESPACE.to_owned(), (*name).to_owned());
        AppVersion { namespace, app, text, ..AppVersion::default() }
    }
}
