//! Mounts each layer once and assembles containers' root filesystems over them.
//!
//! ```text
//! <run_dir>/layers/<diff_id>/   one mount per layer: EROFS, or its unpacked directory
//!           held/<id>           a container's layers: written before mounting, removed last
//!           empty/              lower of an image without layers
//! <ctr_dir>/rootfs/             the overlay
//!           upper/              tmpfs, when the upper is in memory
//!           l/<n>/              idmapped copies of the layers, while the overlay is being mounted
//! ```
//!
//! State is recovered from both mountinfo and the holder files in `held/`. A holder whose overlay
//! is not mounted (after a power cut, or a crash during assembly) is a leftover for
//! [`Mounts::sweep`], unless the caller knows that its container runs in another mount namespace,
//! which mountinfo does not show.

mod base;
mod fs;
mod holder;
mod info;
mod inherit;
mod layer;
mod overlay;
mod through;

use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use crate::digest::Digest;
use crate::disk;
use crate::error::{Error, Result};
use crate::quota::Quota;
use crate::record::Image;
use crate::store::{LayerFiles, Pin, Store};
use compact::{BTreeMap, BTreeSet};
use holder::Holder;
pub use info::namespace_is_private;
use rustix::io::Errno;

/// Where a container's writes go. Fresh at every [`Mounts::assemble`], gone at [`Mounts::release`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Upper {
    /// A directory on disk, made if absent; must not itself be on overlayfs.
    Disk {
        /// Emptied first; removed at release. [`Store::upper_dir`] gives one beside the layers.
        dir: PathBuf,
        /// Its quota, if the file system supports that.
        quota: Option<Quota>,
    },
    Tmpfs {
        /// Limit, bytes; rounded up to pages.
        size_bytes: u64,
    },
}

/// An assembled root filesystem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rootfs {
    /// The mounted overlay, `<ctr_dir>/rootfs`. `nodev`; has `/proc /sys /dev /tmp /run /etc` and
    /// the files `/etc/hosts /etc/hostname /etc/resolv.conf`.
    pub path: PathBuf,
}

/// How layers get mounted on this machine; goes into the node's conditions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum LayerBackend {
    /// EROFS straight from files, data read past the page cache of the tar.
    FileDirect,
    /// EROFS straight from files, buffered.
    File,
    /// EROFS through loop devices.
    Loop,
    /// No EROFS: each layer is unpacked into a directory of the store.
    Unpacked,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SweepReport {
    pub released: Vec<PathBuf>,
    pub layers: usize,
}

/// The mounts of one node, in the mount namespace of the calling thread.
#[derive(Debug)]
pub struct Mounts {
    run_dir: PathBuf,
    /// Mounted layers and how many holders each has.
    layers: BTreeMap<Digest, usize>,
    /// Container directories with their overlay mounted.
    holders: BTreeMap<PathBuf, Holder>,
    /// Holders without an overlay.
    stale: BTreeMap<PathBuf, Holder>,
    backing: Option<LayerBackend>,
    /// Use loop devices without trying file-backed mounts.
    loops: bool,
    /// Layers are not mounted, but unpacked.
    unpack: bool,
    /// Pins of unpacked layers in use: removing their files would break running containers.
    pins: BTreeMap<Digest, Pin>,
}

impl Mounts {
    /// Takes over whatever an earlier agent left mounted below `run_dir`, by mountinfo and the
    /// holder files there. Changes nothing but making `run_dir`; leftovers go with
    /// [`sweep`](Self::sweep).
    pub fn new(run_dir: impl AsRef<Path>) -> Result<Mounts> {
        let run_dir = run_dir.as_ref();
        std::fs::create_dir_all(run_dir).map_err(|e| Error::io("mkdir", run_dir, e))?;
        // mountinfo has no symlinks in its paths.
        let run_dir = run_dir.canonicalize().map_err(|e| Error::io("canonicalize", run_dir, e))?;
        for dir in ["layers", "held", "empty"] {
            disk::make_dir(&run_dir.join(dir))?;
        }
        let mounted = info::mount_points()?;
        let mut layers: BTreeMap<_, _> = disk::names(&run_dir.join("layers"))?
            .iter()
            .filter(|name| mounted.contains(&run_dir.join("layers").join(name)))
            .filter_map(|name| Some((Digest::from_hex(name)?, 0)))
            .collect();
        let (mut holders, mut stale) = (BTreeMap::new(), BTreeMap::new());
        for holder in holder::read_all(&run_dir.join("held"))? {
            let whole = holder.layers.iter().all(|l| layers.contains_key(l));
            if whole && mounted.contains(&holder.rootfs()) {
                for l in &holder.layers {
                    *layers.entry(*l).or_insert(0) += 1;
                }
                holders.insert(holder.ctr_dir.clone(), holder);
            } else {
                stale.insert(holder.ctr_dir.clone(), holder);
            }
        }
        Ok(Mounts {
            run_dir,
            layers,
            holders,
            stale,
            backing: None,
            loops: false,
            unpack: false,
            pins: BTreeMap::new(),
        })
    }

    /// Layers go through loop devices from now on.
    pub fn use_loops(&mut self) {
        self.loops = true;
    }

    /// Probes how this machine can mount layers. If it cannot mount them from files (before Linux
    /// 6.12), or `unpack` is set, the store unpacks each layer on arrival. Otherwise unpacked
    /// layers are removed, except those that running containers use.
    pub fn choose(&mut self, store: &Store, unpack: bool) -> Result<LayerBackend> {
        let tried = if unpack { None } else { self.try_layer(store)? };
        // Loop devices are used on request, and for stores in memory, where a second copy of each
        // layer costs most.
        let loops = self.loops || disk::is_in_memory(store.root());
        let backing = tried.filter(|backing| loops || *backing != LayerBackend::Loop);
        self.unpack = backing.is_none();
        let hidden = self.stale.values().flat_map(|holder| &holder.layers);
        for diff_id in self.layers.keys().chain(hidden).filter(|d| store.has_unpacked(d)) {
            self.pins.insert(*diff_id, store.pin_digests([*diff_id]));
        }
        if self.unpack {
            store.unpack_layers();
        } else {
            store.forget_all_unpacked()?;
        }
        Ok(backing.unwrap_or(LayerBackend::Unpacked))
    }

    /// Tries to mount an empty layer, or a stored one on a full disk. `None`: no backend works.
    fn try_layer(&self, store: &Store) -> Result<Option<LayerBackend>> {
        let empty = store.ingest_dir().and_then(|dir| Ok((store.empty_layer(&dir)?, dir)));
        let (files, _dir) = match empty {
            Ok((files, dir)) => (Some(files), Some(dir)),
            Err(Error::Io { errno: Errno::NOSPC | Errno::DQUOT, .. }) => {
                (store.smallest_layer(), None)
            }
            Err(error) => return Err(error),
        };
        let Some(files) = files else { return Ok(None) };
        let at = self.run_dir.join("trial");
        disk::make_dir(&at)?;
        let tried = layer::mount(&files, &at, self.loops);
        fs::detach(&at)?;
        std::fs::remove_dir(&at).map_err(|e| Error::io("rmdir", &at, e))?;
        Ok(tried.ok())
    }

    /// Where layers are mounted, absolute.
    pub fn run_dir(&self) -> &Path {
        &self.run_dir
    }

    /// Assembles `image` at `<ctr_dir>/rootfs`. With `idmap` (a user namespace) everything in it
    /// appears shifted by that namespace's map: the layers by idmapped mounts, what is made in the
    /// upper layer by its owners, so that the container's root owns what the image's root owns.
    /// `Busy` if one is there already. On error nothing stays mounted.
    pub fn assemble(
        &mut self,
        store: &Store,
        image: &Image,
        ctr_dir: &Path,
        upper: Upper,
        idmap: Option<BorrowedFd<'_>>,
    ) -> Result<Rootfs> {
        std::fs::create_dir_all(ctr_dir).map_err(|e| Error::io("mkdir", ctr_dir, e))?;
        let ctr_dir = ctr_dir.canonicalize().map_err(|e| Error::io("canonicalize", ctr_dir, e))?;
        if self.holders.contains_key(&ctr_dir) {
            return Err(Error::Busy { path: ctr_dir });
        }
        if let Some(old) = self.stale.remove(&ctr_dir) {
            self.take_down(&old)?;
        }
        let holder = Holder::new(ctr_dir, distinct_top_first(image), &upper);
        holder.write(&self.run_dir.join("held"))?;
        let mut held = Vec::new();
        let made = self.assemble_held(store, &holder, &upper, idmap, &mut held);
        if made.is_err() {
            // Report the first error; the next sweep removes what a failed clean-up leaves.
            for diff_id in held {
                let _ = self.put_layer(&diff_id);
            }
            if self.take_down(&holder).is_err() {
                self.stale.insert(holder.ctr_dir.clone(), holder);
            }
            return made;
        }
        self.holders.insert(holder.ctr_dir.clone(), holder);
        made
    }

    fn assemble_held(
        &mut self,
        store: &Store,
        holder: &Holder,
        upper: &Upper,
        idmap: Option<BorrowedFd<'_>>,
        held: &mut Vec<Digest>,
    ) -> Result<Rootfs> {
        let mut layers = Vec::with_capacity(holder.layers.len());
        for diff_id in &holder.layers {
            let files = store.layer_files(diff_id)?;
            let path = self.get_layer(store, diff_id, &files)?;
            held.push(*diff_id);
            layers.push(overlay::Layer { path, inherit: files.meta.inherit });
        }
        let empty = self.run_dir.join("empty");
        let at_once = self.unpack || self.loops;
        let base = overlay::Base { empty: &empty, store: store.root(), at_once };
        overlay::assemble(&layers, holder, upper, &base, idmap)?;
        Ok(Rootfs { path: holder.rootfs() })
    }

    fn layer_path(&self, diff_id: &Digest) -> PathBuf {
        self.run_dir.join("layers").join(diff_id.hex())
    }

    /// Mounts a layer unless it is, and counts one more holder.
    fn get_layer(
        &mut self,
        store: &Store,
        diff_id: &Digest,
        files: &LayerFiles,
    ) -> Result<PathBuf> {
        let path = self.layer_path(diff_id);
        if !self.layers.contains_key(diff_id) {
            disk::make_dir(&path)?;
            let mounted = if self.unpack || files.lacks_padding() {
                self.bind_layer(store, diff_id, &path)
            } else {
                layer::mount(files, &path, self.loops)
            };
            match mounted {
                Ok(backing) => self.backing = Some(backing),
                Err(e) => {
                    self.pins.remove(diff_id);
                    let _ = std::fs::remove_dir(&path);
                    return Err(e);
                }
            }
        }
        *self.layers.entry(*diff_id).or_insert(0) += 1;
        Ok(path)
    }

    fn bind_layer(&mut self, store: &Store, diff_id: &Digest, at: &Path) -> Result<LayerBackend> {
        self.pins.insert(*diff_id, store.pin_digests([*diff_id]));
        fs::bind_layer(&store.unpacked(diff_id)?, at)?;
        Ok(LayerBackend::Unpacked)
    }

    /// One holder less; the last one unmounts.
    fn put_layer(&mut self, diff_id: &Digest) -> Result<()> {
        match self.layers.get_mut(diff_id) {
            Some(n) if *n > 1 => *n -= 1,
            Some(_) => self.unmount_layer(diff_id)?,
            None => {}
        }
        Ok(())
    }

    fn unmount_layer(&mut self, diff_id: &Digest) -> Result<()> {
        let path = self.layer_path(diff_id);
        fs::detach(&path)?;
        self.layers.remove(diff_id);
        self.pins.remove(diff_id);
        std::fs::remove_dir(&path).map_err(|e| Error::io("rmdir", &path, e))
    }

    /// Unmounts and removes everything of a holder except its layers; its record goes last.
    fn take_down(&self, holder: &Holder) -> Result<()> {
        overlay::take_down(holder)?;
        holder.forget(&self.run_dir.join("held"))
    }

    /// Takes a root filesystem down and its upper with it; layers nobody else uses are unmounted.
    /// An upper directory that is large or cannot be deleted stays, for the caller to discard.
    /// Unknown directories are no error. After an error it can be called again.
    pub fn release(&mut self, ctr_dir: &Path) -> Result<()> {
        // A deleted directory cannot be canonicalised, but may still be known under this path.
        let ctr_dir = ctr_dir.canonicalize().unwrap_or_else(|_| ctr_dir.to_path_buf());
        if let Some(holder) = self.stale.get(&ctr_dir) {
            self.take_down(holder)?;
            self.stale.remove(&ctr_dir);
        }
        let Some(holder) = self.holders.get(&ctr_dir) else { return Ok(()) };
        self.take_down(holder)?;
        let layers = self.holders.remove(&ctr_dir).map(|h| h.layers).unwrap_or_default();
        layers.iter().try_for_each(|l| self.put_layer(l))
    }

    /// Container directories that have a root filesystem.
    pub fn held(&self) -> Vec<PathBuf> {
        self.holders.keys().cloned().collect()
    }

    /// How many containers use each mounted layer.
    pub fn layers(&self) -> impl Iterator<Item = (&Digest, usize)> {
        self.layers.iter().map(|(d, n)| (d, *n))
    }

    /// Container directories at or below `running` whose root filesystem is not mounted in this
    /// namespace. If their containers run, they do so in another one.
    pub fn hidden(&self, running: &[PathBuf]) -> Vec<PathBuf> {
        let running = canonical(running);
        self.stale.keys().filter(|dir| is_below(dir, &running)).cloned().collect()
    }

    /// Releases every container directory that is not at or below one of `keep`, and every layer
    /// nobody holds. What is kept stays as it is, also if this namespace does not show its mounts.
    pub fn sweep(&mut self, keep: &[PathBuf]) -> Result<SweepReport> {
        let keep = canonical(keep);
        let mut swept = SweepReport::default();
        let before = self.layers.len();
        let all = self.holders.keys().chain(self.stale.keys()).filter(|dir| !is_below(dir, &keep));
        for ctr_dir in all.cloned().collect::<Vec<_>>() {
            self.release(&ctr_dir)?;
            swept.released.push(ctr_dir);
        }
        // Removing a mount point also detaches its mounts in other namespaces.
        let hidden: BTreeSet<Digest> =
            self.stale.values().flat_map(|holder| holder.layers.iter().copied()).collect();
        let unused = self.layers.iter().filter(|(d, n)| **n == 0 && !hidden.contains(*d));
        let unused = unused.map(|(d, _)| *d);
        for diff_id in unused.collect::<Vec<_>>() {
            self.unmount_layer(&diff_id)?;
        }
        swept.layers = before - self.layers.len();
        // Mount points of a run that ended without unmounting (its mount namespace is gone).
        for name in disk::names(&self.run_dir.join("layers"))? {
            let used = |d| self.layers.contains_key(&d) || hidden.contains(&d);
            if !Digest::from_hex(&name).is_some_and(used) {
                let _ = std::fs::remove_dir(self.run_dir.join("layers").join(name));
            }
        }
        Ok(swept)
    }

    /// How the last layer was mounted; None before the first.
    pub fn backing(&self) -> Option<LayerBackend> {
        self.backing
    }
}

/// Holders store canonical paths.
fn canonical(dirs: &[PathBuf]) -> Vec<PathBuf> {
    dirs.iter().map(|dir| dir.canonicalize().unwrap_or_else(|_| dir.clone())).collect()
}

fn is_below(dir: &Path, any: &[PathBuf]) -> bool {
    any.iter().any(|above| dir.starts_with(above))
}

/// The distinct layers, topmost first. Overlayfs refuses duplicates, and the topmost occurrence
/// adds and hides everything that a lower one does.
fn distinct_top_first(image: &Image) -> Vec<Digest> {
    let mut seen = BTreeSet::new();
    image.record.layers.iter().rev().map(|l| l.diff_id).filter(|d| seen.insert(*d)).collect()
}
