//! Persistent local volumes, in `<state>/volumes/<namespace>/<app>/<slot>/<volume>`.
//!
//! A slot runs only on the node that has its files, and only an operator deletes them. [`mark`]
//! describes how they move between nodes.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use containers::pod::Bind;
use containers::userns::IdMap;
use identity::name_is_valid;
use sched::spec::{self, Spec, VolumeKind};

use self::mark::{Mark, Places, Real, State};
use self::retention::History;
use crate::disk::{self, QuotaMode};

mod directory;
mod error;
mod fill;
mod import;
pub mod mark;
pub mod receive;
pub mod retention;
pub mod send;
pub mod slots;
mod snapshot;
mod wire;

pub use directory::{copy_to, restore_from};
pub use error::{Error, RecoveryError};
use fill::Roots;
pub use import::import;
pub use snapshot::Snapshot;

/// Below the state directory.
pub const DIR: &str = "volumes";

/// The app slot that owns a set of volumes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Owner {
    /// Namespace of the app.
    pub namespace: String,
    pub app: String,
    pub slot: u32,
}

impl Owner {
    #[must_use]
    pub fn of(record: &sched::ClaimRecord) -> Self {
        let (namespace, app) = (record.namespace.clone(), record.app.clone());
        Self { namespace, app, slot: record.slot }
    }

    /// Validates names from a request. They become path components, so they must not lead out of
    /// the state directory.
    ///
    /// # Errors
    /// A name is invalid.
    pub fn named(namespace: String, app: String, slot: u32) -> Result<Self, Error> {
        if name_is_valid(&namespace) && name_is_valid(&app) {
            return Ok(Self { namespace, app, slot });
        }
        Err(Error::InvalidName { namespace, app })
    }

    /// The key by which the scheduler identifies the files.
    #[must_use]
    pub fn hash(&self) -> u64 {
        sched::record::data_hash(&self.namespace, &self.app, self.slot)
    }

    pub fn places(&self, state: &Path) -> Places {
        Places::new(&state.join(DIR), &self.namespace, &self.app, self.slot)
    }
}

impl std::fmt::Display for Owner {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.namespace != "default" {
            write!(f, "{}/", self.namespace)?;
        }
        write!(f, "{}.{}", self.app, self.slot)
    }
}

/// The files of one slot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Data {
    pub owner: Owner,
    pub volumes: Vec<String>,
    pub mark: Mark,
    pub dir: PathBuf,
}

/// Where the files of a slot are.
#[must_use]
pub fn slot_dir(state: &Path, namespace: &str, app: &str, slot: u32) -> PathBuf {
    Places::new(&state.join(DIR), namespace, app, slot).home()
}

/// The slots that have files on this node, sorted. Files with an unreadable mark count as
/// superseded, so no pod starts from them.
#[must_use]
pub fn list(state: &Path) -> Vec<Data> {
    below(&state.join(DIR)).into_iter().map(|(owner, dir)| data(owner, dir)).collect()
}

/// The superseded files and backup copies on this node.
#[must_use]
pub fn list_retained(state: &Path) -> Vec<Data> {
    let all = below(&state.join(DIR).join(mark::KEPT));
    let kept = all.into_iter().flat_map(|(owner, _)| {
        let kept = owner.places(state).all_retained(&Real);
        kept.into_iter().map(move |(dir, _)| data(owner.clone(), dir)).collect::<Vec<_>>()
    });
    kept.collect()
}

fn data(owner: Owner, dir: PathBuf) -> Data {
    let unreadable = |error: std::io::Error| Mark {
        state: State::Superseded { reason: format!("cannot read the volume metadata: {error}") },
        ..Mark::default()
    };
    let mark = mark::read(&Real, &dir).map_or_else(unreadable, Option::unwrap_or_default);
    Data { owner, volumes: names(&dir), mark, dir }
}

/// The sorted names in a directory, without the node's dot files.
fn names(dir: &Path) -> Vec<String> {
    let mut names = mark::Disk::names(&Real, dir);
    names.retain(|name| !name.starts_with('.'));
    names
}

fn below(root: &Path) -> Vec<(Owner, PathBuf)> {
    let mut all = Vec::new();
    for namespace in names(root) {
        for app in names(&root.join(&namespace)) {
            let dir = root.join(&namespace).join(&app);
            for slot in names(&dir) {
                let dir = dir.join(&slot);
                let Ok(slot) = slot.parse() else { continue };
                all.push((Owner { namespace: namespace.clone(), app: app.clone(), slot }, dir));
            }
        }
    }
    all.sort();
    all
}

/// Runs at the agent's start: finishes moves that a power cut interrupted and removes stale
/// snapshots and imports. Returns the errors.
pub fn recover(state: &Path) -> Vec<RecoveryError> {
    let mut errors = Vec::new();
    snapshot::forget_all(state);
    import::forget_all(state);
    for (owner, _) in below(&state.join(DIR).join(mark::ARRIVING)) {
        if let Err(source) = mark::settle(&Real, &owner.places(state), identity::wall_ms()) {
            errors.push(RecoveryError { owner, source });
        }
    }
    errors
}

/// Default retention of deleted volumes.
const RETAIN_MS: u64 = 7 * 24 * 3_600_000;

/// Removes deleted volumes whose retention has ended.
pub fn purge_deleted(state: &Path, now_ms: u64) -> std::io::Result<()> {
    let old = |data: &Data| {
        let retain_ms = data.mark.retain_ms.unwrap_or(RETAIN_MS);
        data.mark.state == State::Deleted && now_ms.saturating_sub(data.mark.since_ms) >= retain_ms
    };
    for data in list_retained(state).into_iter().filter(old) {
        mark::discard(&Real, &state.join(DIR), &data.dir)?;
    }
    sweep(state)
}

/// Frees the space of discarded directories.
pub fn sweep(state: &Path) -> std::io::Result<()> {
    match fs::remove_dir_all(state.join(DIR).join(mark::REMOVED)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Size and modification time of a slot's volumes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskUsage {
    /// When any of them was written last, milliseconds since 1970.
    pub written_ms: u64,
    /// Allocated bytes.
    pub bytes: u64,
}

/// Measures a slot's volumes; it stops descending after about a million entries.
#[must_use]
pub fn disk_usage(dir: &Path) -> DiskUsage {
    const ENTRIES_MAX: usize = 1 << 20;
    let mut todo: Vec<PathBuf> = names(dir).into_iter().map(|name| dir.join(name)).collect();
    let (mut usage, mut entries) = (DiskUsage::default(), 0);
    while let Some(dir) = todo.pop() {
        for entry in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let Ok(metadata) = entry.metadata() else { continue };
            entries += 1;
            let ms = metadata
                .mtime()
                .saturating_mul(1000)
                .saturating_add(metadata.mtime_nsec() / 1_000_000);
            usage.written_ms = usage.written_ms.max(u64::try_from(ms).unwrap_or(0));
            usage.bytes += metadata.blocks() * 512;
            if metadata.is_dir() && entries < ENTRIES_MAX {
                todo.push(entry.path());
            }
        }
    }
    usage
}

/// Prepares to receive a slot's files, with their history, from another node. An earlier incomplete
/// transfer is discarded.
///
/// # Errors
/// The disk fails or is full.
pub fn expect(
    state: &Path,
    places: &Places,
    (epoch, from, mut history): (u64, &str, History),
    spec: &Spec,
    bounding: &QuotaMode,
) -> Result<(), Error> {
    let has = |name: &String| spec.volumes.iter().any(|volume| volume.name == *name);
    history.copied.retain(|name, _| name.is_empty() || has(name));
    let dir = places.arriving();
    let error = |error| Error::Directory { dir: dir.clone(), error };
    let expected = Mark { epoch, history, ..promised(spec) };
    mark::expect(&Real, places, from, expected, identity::wall_ms()).map_err(error)?;
    sweep(state).map_err(error)?;
    for volume in spec.volumes.iter().filter(|volume| volume.kind == VolumeKind::Local) {
        let path = dir.join(&volume.name);
        fs::create_dir(&path).map_err(error)?;
        bound(&path, volume, bounding)?;
    }
    Ok(())
}

/// The parts of a mark that come from the spec: reserved size and retention.
fn promised(spec: &Spec) -> Mark {
    let retain_ms = spec.volumes.iter().filter_map(|volume| volume.retain_ms).max();
    Mark { bytes: spec.volume_bytes(), retain_ms, ..Mark::default() }
}

/// Sets a volume's quota to its size or to a share of the free space. False if its size cannot be
/// enforced.
fn bound(path: &Path, volume: &spec::Volume, bounding: &QuotaMode) -> Result<bool, Error> {
    if *bounding != QuotaMode::Quota {
        return Ok(volume.bound().is_none());
    }
    let set = match volume.bound() {
        Some(bytes) => imagefs::quota::renew(path, disk::volume_quota(path, bytes)),
        None => disk::open::bound(path, 1),
    };
    set.map(|()| true).map_err(|error| Error::Quota { volume: volume.name.clone(), error })
}

/// Binds of a container for the volumes that are kept in `dir`, and for directories of the host.
#[must_use]
pub fn binds(dir: &Path, spec: &Spec, container: &spec::Container) -> Vec<Bind> {
    let bind = |mount: &spec::Mount| {
        let volume = spec.volumes.iter().find(|volume| volume.name == mount.volume)?;
        let source = match (volume.kind, &volume.path) {
            (VolumeKind::Empty, _) => return None,
            (VolumeKind::Host, Some(path)) => PathBuf::from(path),
            _ => dir.join(&volume.name),
        };
        let (target, read_only) = (mount.path.clone(), mount.read_only);
        Some(Bind { source, target, read_only, idmap: true })
    };
    container.mounts.iter().filter_map(bind).collect()
}

/// Whether a volume persists across pods.
#[must_use]
pub fn is_persistent(spec: &Spec, volume: &str) -> bool {
    spec.volumes.iter().any(|v| v.name == volume && v.kind != VolumeKind::Empty)
}

/// Prepares a slot's directory before its pod starts. It is created under `epoch` if there is none,
/// or if an operator abandoned the existing files.
///
/// # Errors
/// The files have moved to another node, or the disk fails.
pub fn begin(places: &Places, epoch: u64, spec: &Spec) -> Result<(), Error> {
    let (dir, now_ms) = (places.home(), identity::wall_ms());
    let error = |error| Error::Directory { dir, error };
    match mark::begin(&Real, places, Mark { epoch, ..promised(spec) }, now_ms).map_err(error)? {
        Some(to) if to.is_empty() => Err(Error::NewerVersion),
        Some(to) => Err(Error::Moved { to }),
        None => Ok(()),
    }
}

/// Fills in what only the node knows about volumes in memory: their owner, from the image, and the
/// default size.
pub fn complete(
    volumes: &mut [containers::pod::Volume],
    spec: &Spec,
    roots: &[Option<PathBuf>],
    ids: IdMap,
) {
    let roots = Roots { paths: roots, ids };
    for volume in volumes {
        volume.owner = roots.owner(spec, &volume.name).unwrap_or_default();
        if volume.size_bytes == 0 {
            volume.size_bytes = disk::half_of_memory();
        }
    }
}

/// Creates missing volumes (see `fill`). Returns whether all their sizes are enforced.
///
/// # Errors
/// A volume cannot be created.
pub fn make(
    dir: &Path,
    spec: &Spec,
    roots: &[Option<PathBuf>],
    ids: IdMap,
    bounding: &QuotaMode,
) -> Result<bool, Error> {
    let (roots, mut enforced) = (Roots { paths: roots, ids }, true);
    for volume in spec.volumes.iter().filter(|volume| volume.kind == VolumeKind::Local) {
        let path = dir.join(&volume.name);
        if !path.exists() {
            fill::make(dir, volume, spec, roots, bounding)?;
        }
        enforced &= bound(&path, volume, bounding)?;
    }
    Ok(enforced)
}

#[cfg(test)]
mod transfer_tests;

#[cfg(test)]
mod tests {
    use std::os::unix::fs::chown;

    use super::*;

    #[test]
    fn slot_names_cannot_escape_the_volumes_directory() {
        let named = |namespace: &str, app: &str| Owner::named(namespace.into(), app.into(), 0);
        assert_eq!(named("shop", "db").unwrap().to_string(), "shop/db.0");
        for bad in ["..", ".", "", "/etc", "../../etc", "a/b", ".arriving", "a\0"] {
            assert!(named(bad, "db").is_err() && named("shop", bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn created_volumes_are_listed() {
        let state = scratch::temp_dir("volumes");
        assert!(list(&state).is_empty());
        let text = "app = \"shop/db\"\n[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"1Gi\"\n\
                    [[volume]]\nname = \"tmp\"\nsize = \"1Mi\"\n[[container]]\nname = \"c\"\nimage = \"db\"\n\
                    mounts = [{ volume = \"data\", path = \"/srv\" }, { volume = \"tmp\", path = \"/t\" }]";
        let spec = Spec::parse(text, "db.toml").unwrap_or_else(|d| panic!("{}", d[0]));
        let root = state.join("root");
        fs::create_dir_all(root.join("srv")).unwrap();
        chown(root.join("srv"), Some(65_536 + 999), Some(65_536 + 70)).unwrap();
        let map = IdMap::slot(1).unwrap();
        let dir = slot_dir(&state, "shop", "db", 2);
        let polling = QuotaMode::Polling("a test".into());
        for _ in 0..2 {
            let enforced = make(&dir, &spec, &[Some(root.clone())], map, &polling).unwrap();
            assert!(!enforced);
        }
        let metadata = fs::metadata(dir.join("data")).unwrap();
        assert_eq!((metadata.uid(), metadata.gid()), (999, 70), "as the image has it");
        let found = list(&state);
        assert_eq!(found.len(), 1);
        assert_eq!(
            (found[0].owner.slot, found[0].volumes.as_slice()),
            (2, &["data".to_owned()][..])
        );
        let binds = binds(&dir, &spec, &spec.containers[0]);
        assert_eq!((binds.len(), binds[0].target.as_str()), (1, "/srv"));
        fs::remove_dir_all(&state).unwrap();
    }
}
