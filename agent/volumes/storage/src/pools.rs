//! Pools: file systems that hold volumes in the same layout as the state directory (ADR 038).
//!
//! ```text
//! <state>/pools/<id>.json                         a pool of this node
//!               online/<id>                       links to its root while it is usable
//!               owners/<namespace>.<app>.<slot>   links to the id of the pool with these volumes
//! <root>/quelea-pool.json                         its id, its class and its node
//! ```
//!
//! Invariant: the paths of a volume whose pool is offline lead through a regular file, so nothing
//! can create an empty volume in its place.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

use sched::Owner;
use serde::{Deserialize, Serialize};

use crate::disk::{self, QuotaMode};
use crate::volumes::mark::{self, Places, Real, State};
use crate::volumes::{self, Data};

const DIR: &str = "pools";
const MARKER: &str = "quelea-pool.json";
const READ_TIMEOUT: Duration = Duration::from_millis(300);

/// The pools on which a [`read`] is under way.
static READING: Mutex<Vec<String>> = Mutex::new(Vec::new());

/// What a pool says of itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    pub id: String,
    pub class: String,
    pub flock: String,
    pub node: String,
}

/// What a node remembers of a pool.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub class: String,
    pub root: PathBuf,
    /// The node mounts it; otherwise the host does.
    pub is_on_disks: bool,
    pub has_quotas: bool,
    /// The machine's boot id when it last went online.
    pub boot: String,
    /// Its disk does not answer, so work on all pools passes it over.
    pub is_stalled: bool,
    /// The member of its mirror that has run without the other.
    pub only_current: Option<u32>,
}

#[must_use]
pub fn is_id(text: &str) -> bool {
    text.len() == 8 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

impl Marker {
    /// Reads it from the disk itself, and so also checks that.
    ///
    /// # Errors
    /// The pool is not mounted, has failed or has become read-only.
    pub fn read(root: &Path) -> io::Result<Self> {
        let (mut file, mut bytes) = (blockdev::open_rw(root.join(MARKER))?, Vec::new());
        rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed)?;
        file.read_to_end(&mut bytes)?;
        let marker: Self = serde_json::from_slice(&bytes)?;
        let is_valid = is_id(&marker.id) && identity::name_is_valid(&marker.class);
        is_valid.then_some(marker).ok_or_else(|| io::ErrorKind::InvalidData.into())
    }

    pub fn write(&self, root: &Path) -> io::Result<()> {
        abi::file::replace_synced(&root.join(MARKER), &serde_json::to_vec(self)?)
    }
}

fn record_path(state: &Path, id: &str) -> PathBuf {
    state.join(format!("{DIR}/{id}.json"))
}

/// The link to a pool's root, which exists only while it is online.
#[must_use]
pub fn online_path(state: &Path, id: &str) -> PathBuf {
    state.join(format!("{DIR}/online/{id}"))
}

fn owner_path(state: &Path, Owner { namespace, app, slot }: &Owner) -> PathBuf {
    state.join(format!("{DIR}/owners/{namespace}.{app}.{slot}"))
}

/// Replaces a link at once, or removes it.
fn set_link(path: &Path, target: Option<&Path>) -> io::Result<()> {
    match target {
        _ if path.read_link().ok().as_deref() == target => Ok(()),
        None => fs::remove_file(path),
        Some(target) => {
            let new = path.with_added_extension("new");
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            let _ = fs::remove_file(&new);
            symlink(target, &new).and_then(|()| fs::rename(new, path))
        }
    }
}

impl Record {
    #[must_use]
    pub fn read(state: &Path, id: &str) -> Option<Self> {
        serde_json::from_slice(&fs::read(record_path(state, id)).ok()?).ok()
    }

    /// Writes only a change.
    pub fn write(&self, state: &Path, id: &str) -> io::Result<()> {
        if Self::read(state, id).as_ref() == Some(self) {
            return Ok(());
        }
        fs::create_dir_all(state.join(DIR))?;
        File::open(state)?.sync_all()?;
        abi::file::replace_synced(&record_path(state, id), &serde_json::to_vec(self)?)
    }
}

/// The node's pools by their ids, also those that are offline.
#[must_use]
pub fn list(state: &Path) -> Vec<(String, Record)> {
    let read = |name: String| {
        let id = name.strip_suffix(".json")?;
        Some((id.to_owned(), Record::read(state, id)?))
    };
    mark::Disk::names(&Real, &state.join(DIR)).into_iter().filter_map(read).collect()
}

#[must_use]
pub fn is_online(state: &Path, id: &str) -> bool {
    online_path(state, id).is_symlink()
}

/// With `None`, the pool goes offline.
pub fn set_root(state: &Path, id: &str, root: Option<&Path>) -> io::Result<()> {
    set_link(&online_path(state, id), root)
}

/// The ids and roots of the pools that can be read without waiting.
#[must_use]
pub fn responsive(state: &Path) -> Vec<(String, PathBuf)> {
    let all = list(state).into_iter().filter(|(id, it)| !it.is_stalled && is_online(state, id));
    all.map(|(id, record)| (id, record.root)).collect()
}

/// The state directory, and the roots of those pools.
#[must_use]
pub fn bases(state: &Path) -> Vec<PathBuf> {
    [state.to_owned()].into_iter().chain(responsive(state).into_iter().map(|it| it.1)).collect()
}

/// The id of the pool that has an owner's volumes; `None` for the state disk.
#[must_use]
pub fn pool_of(state: &Path, owner: &Owner) -> Option<String> {
    owner_path(state, owner).read_link().ok()?.into_os_string().into_string().ok()
}

/// In the directory of a replica set: leads through [`online_path`] to `replicas/<name>`.
pub const COPY_LINK: &str = "copy";

/// The id of the pool that has this node's copy of a replicated volume.
#[must_use]
pub fn pool_of_copy(state: &Path, set: u64) -> Option<String> {
    let target = state.join(format!("replicas/{set:016x}/{COPY_LINK}")).read_link().ok()?;
    Some(target.iter().nth_back(2)?.to_str()?.to_owned())
}

/// The links are not synced: [`prepare`] finds their volumes again.
pub fn assign(state: &Path, owner: &Owner, pool: Option<&str>) -> io::Result<()> {
    set_link(&owner_path(state, owner), pool.map(Path::new))
}

/// The owners that are assigned to a pool, whether they still have files or not.
#[must_use]
pub fn owners(state: &Path, id: &str) -> Vec<Owner> {
    let parse = |name: String| {
        let mut parts = name.splitn(3, '.');
        Some(Owner::replica(parts.next()?, parts.next()?, parts.next()?.parse().ok()?))
    };
    let all =
        mark::Disk::names(&Real, &state.join(DIR).join("owners")).into_iter().filter_map(parse);
    all.filter(|owner| pool_of(state, owner).as_deref() == Some(id)).collect()
}

/// The directory that stands in for the state directory for an owner's volumes.
#[must_use]
pub fn base_of(state: &Path, owner: &Owner) -> PathBuf {
    let Some(id) = pool_of(state, owner) else { return state.to_owned() };
    // The host may have unmounted it since the last check.
    let root = online_path(state, &id).read_link().ok().filter(|root| root.join(MARKER).exists());
    root.unwrap_or_else(|| record_path(state, &id))
}

/// Reads an owner's files for a thread that must not hang with a pool. `None` if the pool is slow,
/// and then at once until that read has ended.
pub fn read<T: Send + 'static>(
    state: &Path,
    owner: &Owner,
    work: fn(&Path, &Owner) -> T,
) -> Option<T> {
    let Some(id) = pool_of(state, owner) else { return Some(work(state, owner)) };
    let (state, owner, result) = (state.to_owned(), owner.clone(), Arc::new(Mutex::new(None)));
    let own = result.clone();
    run_briefly(
        id,
        Box::new(move || {
            let value = work(&state, &owner);
            *own.lock().unwrap_or_else(PoisonError::into_inner) = Some(value);
        }),
    )?;
    result.lock().ok()?.take()
}

fn run_briefly(id: String, work: Box<dyn FnOnce() + Send>) -> Option<()> {
    let reading = || READING.lock().unwrap_or_else(PoisonError::into_inner);
    let mut all = Some(reading()).filter(|all| !all.contains(&id))?;
    let ((done, ended), own) = (mpsc::channel(), id.clone());
    let run = move || {
        work();
        reading().retain(|it| *it != own);
        let _ = done.send(());
    };
    std::thread::Builder::new().name("pool".into()).spawn(run).ok()?;
    all.push(id);
    drop(all);
    ended.recv_timeout(READ_TIMEOUT).ok()
}

/// How an owner's volumes are limited. `of_state` is the state disk's way.
#[must_use]
pub fn quota_mode(state: &Path, owner: &Owner, of_state: &QuotaMode) -> QuotaMode {
    match pool_of(state, owner).and_then(|id| Record::read(state, &id)) {
        Some(Record { has_quotas: true, .. }) => QuotaMode::Quota,
        Some(_) => QuotaMode::Polling("the pool has no project quotas".into()),
        None => of_state.clone(),
    }
}

/// Takes a pool off the node's list. Its files stay.
pub fn forget(state: &Path, id: &str) -> io::Result<()> {
    set_root(state, id, None)?;
    owners(state, id).iter().try_for_each(|owner| assign(state, owner, None))?;
    fs::remove_file(record_path(state, id))
}

/// What a pool holds.
#[derive(Debug, Default)]
pub struct Contents {
    pub homes: Vec<Data>,
    /// The owners of retained copies and of transfers.
    pub others: Vec<Owner>,
}

/// Readies a pool that is about to go online: finishes what was interrupted there, and gives its
/// retained copies numbers that no other on this node has.
pub fn prepare(state: &Path, record: &mut Record) -> io::Result<Contents> {
    let root = &record.root;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(root.join(volumes::DIR))?;
    record.has_quotas = disk::bounding(root) == QuotaMode::Quota;
    if let Some(error) = volumes::recover(root).pop() {
        return Err(io::Error::other(error));
    }
    let others = volumes::staged_and_retained(root);
    for owner in &others {
        mark::renumber(&Real, &Places::on(state, root, owner))?;
    }
    Ok(Contents { homes: volumes::list(root), others })
}

/// Makes an owner's volumes on a pool a retained copy.
pub fn set_aside(state: &Path, root: &Path, owner: &Owner, reason: &str) -> io::Result<()> {
    let (places, reason) = (Places::on(state, root, owner), reason.to_owned());
    mark::set_aside(&Real, &places, State::Superseded { reason }, identity::wall_ms())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_that_hangs_holds_up_one_thread_and_no_other_disk() {
        let state = scratch::temp_dir("pool-read");
        let [hung, plain] = ["a", "b"].map(|name| Owner::named("default", name));
        assign(&state, &hung, Some("0000000a")).unwrap();
        assert_eq!(read(&state, &hung, |_, _| std::thread::sleep(Duration::from_secs(99))), None);
        assert_eq!([&hung, &plain].map(|it| read(&state, it, |_, _| 7)), [None, Some(7)]);
        fs::remove_dir_all(state).unwrap();
    }
}
