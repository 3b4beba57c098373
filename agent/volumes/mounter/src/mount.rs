//! The helper's work on a server: mounting, creating, deleting and probing.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use containers::userns::IdMap;
use records::storage_class::Protocol;
use rustix::io::Errno;
use rustix::mount::MountFlags;
use storage::disk::VolumeUsage;
use storage::volumes::mounted::StoredIds;
use storage::volumes::prepare;

use crate::mounts::MountInfo;
use crate::{Cause, Contents, ID_OFFSET, Mounts, PodVolume, Share};
use crate::{file_server, fill, helper, lun, mounts, options, rbd, replicated, restore, tree};

/// The mount point of a request that is not a pod's.
pub(crate) const TEMPORARY: &str = "volume";
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// It shares its mount of a file server with the node's other pods.
    App,
    /// A blank image is formatted.
    Provision,
    Other,
}

/// Mounts `path` of the server, and reports progress for as long as the server answers.
fn mount(
    mounts: &Mounts,
    name: &str,
    share: &Share,
    path: &str,
    purpose: Purpose,
) -> Result<PathBuf, Cause> {
    let servers = if share.protocol == Protocol::Drbd { Vec::new() } else { share.addresses()? };
    let target = mounts.path(name);
    let info =
        MountInfo { protocol: share.protocol, path: share.path.clone(), subject: share.subject() };
    mounts::add(mounts, name, &info)?;
    let remote = |kind: &str, (source, data): options::Arguments| {
        let data = CString::new(data).map_err(|_| Cause::Options)?;
        let mount = || {
            let mounted =
                rustix::mount::mount(source, &target, kind, options::flags(share), &*data);
            mounted.map_err(|errno| Cause::of_mount(errno, kind))
        };
        if purpose == Purpose::App {
            file_server::mount_shared(mounts, name, share, mount)
        } else {
            mount()
        }
    };
    match share.protocol {
        Protocol::Nfs => {
            file_server::take_unique_name(servers[0]).map_err(Cause::io("name the NFS client"))?;
            remote("nfs", options::nfs(share, servers[0], path))?;
        }
        Protocol::Smb => remote("cifs", options::smb(share, servers[0], path))?,
        Protocol::Rbd => {
            rbd::mount(share, &servers, mounts, &target, purpose == Purpose::Provision)?
        }
        Protocol::Iscsi => {
            lun::mount(share, servers[0], mounts, &target, purpose == Purpose::Provision)?
        }
        Protocol::Drbd => replicated::mount(share, &target)?,
    }
    report_while_answered(mounts, name);
    Ok(target)
}

fn report_while_answered(mounts: &Mounts, name: &str) {
    let (mounts, name) = (mounts.clone(), name.to_owned());
    // Without the thread, only long work is given up too early.
    let _ = std::thread::Builder::new().spawn(move || {
        loop {
            helper::report_progress();
            std::thread::sleep(PROGRESS_INTERVAL);
            if probe(&mounts, &name).is_err() {
                break;
            }
        }
    });
}

/// What is added to a pod's ids in the files of a share. Images are idmapped instead.
fn id_offset(share: &Share) -> u32 {
    if share.protocol.is_block() { 0 } else { ID_OFFSET }
}

/// Linux has one SMB lease key for all hard links of a file, and servers refuse it for a second
/// name until the first is closed, which the kernel does in the background.
fn without_leases(share: &Share) -> Share {
    let mut share = share.clone();
    share.options.extend((share.protocol == Protocol::Smb).then(|| "nolease".into()));
    share
}

pub(crate) fn for_pod(mounts: &Mounts, volume: &PodVolume, ids: IdMap) -> Result<(), Cause> {
    let PodVolume { name, share, seed, group, reads_all } = volume;
    let (share, purpose) =
        if *reads_all { (&without_leases(share), Purpose::Other) } else { (share, Purpose::App) };
    let dir = mount(mounts, name, share, &share.path, purpose)?;
    if restore::is_interrupted(&dir) {
        return Err(Cause::RestoreInterrupted);
    }
    if *reads_all && share.protocol == Protocol::Nfs {
        return mount_root_view(mounts, name).map_err(Cause::io("mount it for reading"));
    }
    let is_filled = match seed {
        Some(seed) => fill::fill(&dir, seed, ids, id_offset(share))
            .map_err(Cause::io("copy the image's files into it (`fill = false` skips that)"))?,
        None => false,
    };
    // Kubernetes does not apply the group to file servers either.
    match group.filter(|_| share.protocol.is_block()) {
        Some(group) => {
            prepare::give_to_group(&dir, group, is_filled).map_err(Cause::io("apply `fs_group`"))
        }
        None => Ok(()),
    }
}

/// To an NFS server a pod's root is an ordinary user. An overlay sends its requests as the user who
/// has mounted it, and leaves the check of the pod's rights to this kernel.
fn mount_root_view(mounts: &Mounts, name: &str) -> io::Result<()> {
    let view = mounts.path(&mounts::root_view(name));
    fs::create_dir(&view)?;
    // An overlay needs two layers; the empty mount point is the second.
    let layers = format!("lowerdir={}:{}", mounts.path(name).display(), view.display());
    let flags = MountFlags::RDONLY | MountFlags::NOSUID | MountFlags::NODEV;
    Ok(rustix::mount::mount("overlay", &view, "overlay", flags, &*CString::new(layers)?)?)
}

/// Mounts a volume at [`TEMPORARY`].
pub(crate) fn for_request(mounts: &Mounts, share: &Share) -> Result<StoredIds, Cause> {
    mount(mounts, TEMPORARY, &without_leases(share), &share.path, Purpose::Other)?;
    Ok(StoredIds { offset: id_offset(share) })
}

pub(crate) fn measure(mounts: &Mounts, name: &str) -> Result<VolumeUsage, Cause> {
    let info = mounts::list(mounts).into_iter().find(|(own, _)| own == name);
    let is_whole = info.ok_or(Cause::NotMounted)?.1.protocol.is_block();
    // A pod may be starting or ending, and its bare mount point must not be measured.
    let check = || mounts::device_of(mounts, name).ok_or(Cause::NotMounted);
    check()?;
    report_while_answered(mounts, name);
    let usage = VolumeUsage::of_mount(&mounts.path(name), is_whole);
    check().and(usage.map_err(Cause::io("measure it")))
}

pub(crate) fn test(mounts: &Mounts, share: &Share) -> Result<(), Cause> {
    match share.protocol {
        Protocol::Drbd => Ok(()),
        Protocol::Iscsi => lun::test(share, share.addresses()?[0]),
        Protocol::Rbd => rbd::test(share, &share.addresses()?),
        _ => mount(mounts, TEMPORARY, share, &share.class_path, Purpose::Other).map(drop),
    }
}

/// The volume's directory in the mount of its class; `None` if the class is the volume.
fn directory(share: &Share, root: &Path) -> Option<PathBuf> {
    let below = share.path.strip_prefix(share.class_path.trim_end_matches('/'))?;
    (!share.protocol.is_block() && share.path != share.class_path)
        .then(|| root.join(below.trim_start_matches('/')))
}

pub(crate) fn provision(mounts: &Mounts, share: &Share) -> Result<Contents, Cause> {
    let root = mount(mounts, TEMPORARY, share, &share.class_path, Purpose::Provision)?;
    let dir = match directory(share, &root) {
        Some(dir) => create_directory(&dir).map(|()| dir).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => Cause::io("create its directory")(
                "permission denied; let the nodes write to the export, or turn root squashing off",
            ),
            _ => Cause::io("create its directory")(error),
        })?,
        None => root,
    };
    let failed = Cause::io("read its directory");
    let seen = fs::metadata(&dir).map_err(&failed)?;
    let is_ours = IdMap::slot(crate::ID_SLOT).is_some_and(|ids| ids.inside(seen.uid()).is_some());
    let is_foreign = share.protocol == Protocol::Nfs && !is_ours && seen.mode() & 0o002 == 0;
    let is_interrupted = restore::is_interrupted(&dir);
    // A server that squashes root may not let it list the directory.
    let has_files = !tree::is_empty(&dir).unwrap_or(false) && !is_interrupted;
    Ok(Contents { has_files, is_interrupted, foreign_owner: is_foreign.then(|| seen.uid()) })
}

/// Creates `NAMESPACE/NAME`, unless it exists. Any user of a pod may write to a new one.
fn create_directory(dir: &Path) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    // The volume appears with its final mode.
    let new = dir.with_added_extension("new");
    fs::create_dir_all(&new)?;
    // SMB has no modes, and a server that squashes root refuses to change the owner.
    let _ = fs::set_permissions(&new, fs::Permissions::from_mode(0o1777));
    let _ = chown(&new, Some(ID_OFFSET), Some(ID_OFFSET));
    // Another node may have been faster.
    fs::rename(&new, dir).or_else(|error| if dir.is_dir() { Ok(()) } else { Err(error) })
}

pub(crate) fn delete(mounts: &Mounts, share: &Share) -> Result<(), Cause> {
    let failed = Cause::io("delete its files");
    let dir = directory(share, &mounts.path(TEMPORARY));
    let dir = dir.ok_or_else(|| failed(io::Error::other("it is a whole share or image")))?;
    mount(mounts, TEMPORARY, share, &share.class_path, Purpose::Other)?;
    fstree::remove(dir).map_err(failed)
}

/// Makes a request that no cache answers.
pub(crate) fn probe(mounts: &Mounts, name: &str) -> Result<(), Cause> {
    let Some((_, info)) = mounts::list(mounts).into_iter().find(|(own, _)| own == name) else {
        return Ok(());
    };
    let answer = match info.protocol {
        Protocol::Iscsi => return lun::probe(mounts, name, &info.path),
        Protocol::Rbd => rbd::probe(&info.path),
        Protocol::Drbd => replicated::probe(info.path.as_ref(), &mounts.path(name)),
        _ => rustix::fs::statvfs(mounts.path(name)).map(drop),
    };
    match answer {
        // A soft mount also reports a timeout as EIO.
        Err(Errno::IO) if !info.protocol.is_block() && !is_shut_down(mounts, name) => {
            Err(Cause::NoAnswer)
        }
        Err(errno @ (Errno::STALE | Errno::NOENT | Errno::IO | Errno::SHUTDOWN)) => {
            Err(Cause::Broken { error: io::Error::from(errno).to_string() })
        }
        // The server has answered.
        Ok(()) | Err(Errno::ACCESS | Errno::PERM) => Ok(()),
        Err(_) => Err(Cause::NoAnswer),
    }
}

/// Whether the kernel's NFS client has been cut off from the server for good.
fn is_shut_down(mounts: &Mounts, name: &str) -> bool {
    let file = crate::release::shutdown_file(mounts, name);
    file.and_then(|file| fs::read_to_string(file).ok()).is_some_and(|text| text.trim() == "1")
}
