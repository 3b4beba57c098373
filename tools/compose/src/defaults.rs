//! Notes on the differences that no key of the input causes. `cargo xtask compare` finds them.

use sched::Spec;
use sched::spec::VolumeKind;

use crate::note::{Notes, Weight};
use crate::{Conversion, Flock};

/// A note's key, whether it concerns an app, and its text.
type Difference = (&'static str, fn(&Spec) -> bool, &'static str);

const COMMON: &[Difference] = &[
    (
        "containers",
        |_| true,
        "they run under an init and a seccomp filter, and are killed first if they have no memory \
         limit. Most programs are not affected, but `sudo` does not work, and `tcpdump` needs the \
         capability NET_RAW",
    ),
    (
        "restarts",
        |_| true,
        "failed containers are restarted with their files, but `stop`, `restart` and updates keep only volumes",
    ),
];
const COMPOSE: &[Difference] = &[
    (
        "mounted files",
        |spec| spec.containers.iter().any(|it| it.secrets.len() + it.configs.len() > 0),
        "secrets, configs and read-only files have the mode 0444 by default",
    ),
    ("names", |_| true, "each name of a service resolves in the whole project"),
    (
        "volumes",
        |spec| {
            spec.volumes.iter().any(|it| matches!(it.kind, VolumeKind::Local | VolumeKind::Named))
        },
        "an empty one is writable for all users, and `quelea rm` keeps anonymous ones too",
    ),
];
const KUBERNETES: &[Difference] = &[
    ("/dev/shm", |spec| spec.containers.len() > 1, "each container of a pod has its own"),
    (
        "secrets",
        |spec| spec.containers.iter().flat_map(|it| &it.secrets).any(|it| it.env.is_some()),
        "one in a variable is also a file in /run/secrets",
    ),
    (
        "mounted files",
        |spec| spec.containers.iter().any(|it| !it.configs.is_empty()),
        "their directory is read-only, but has the mode 1777",
    ),
    (
        "SRV records",
        |spec| spec.serve.headless,
        "they have the names of the containers' ports, not those of the Service's",
    ),
    (
        "disk limits",
        |spec| {
            spec.containers.iter().any(|it| it.disk_bytes.is_some())
                || spec.volumes.iter().any(|it| it.kind == VolumeKind::Scratch && it.size_bytes > 0)
        },
        "a pod that exceeds one is killed without a stop signal",
    ),
];

impl Conversion {
    /// Adds these notes if the flock has none of the input's apps yet.
    pub fn note_defaults(&mut self, flock: &Flock) {
        let (mut notes, own) =
            (Notes::default(), if self.is_compose { COMPOSE } else { KUBERNETES });
        let given = || self.apps.iter().filter(|app| !app.is_stored());
        let is_first = given().all(|app| {
            flock.specs.iter().all(|it| it.namespace != app.namespace || it.app != app.name)
        });
        for app in given().filter(|_| is_first) {
            let spec = Spec::parse(&app.text, "").ok().filter(|it| !it.containers.is_empty());
            for (key, applies, text) in COMMON.iter().chain(own) {
                if spec.as_ref().is_some_and(applies) {
                    notes.add(Weight::Differs, key, "", &app.at, *text);
                }
            }
        }
        if let Some(app) =
            self.apps.first().filter(|_| self.copies.keys().any(|it| !flock.named.contains(it)))
        {
            let text = "writes go to a copy in the flock, not to this machine; `quelea volume export` fetches them";
            notes.add(Weight::Differs, "bind mounts", "", &app.at, text);
        }
        self.notes.extend(notes.finish(&Default::default()).0);
        self.notes.sort_by_key(|note| note.weight);
    }
}
