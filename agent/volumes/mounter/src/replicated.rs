//! Mounts the device of a replicated volume. The file beside the mount point is how a pod asks for
//! that device: the agent promotes this node's copy, and links the device at the share's path.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use initd::machine::disk;
use records::storage_class::Protocol;
use rustix::io::Errno;

use crate::mounts::{self, MountInfo};
use crate::{Cause, Mounts, Share, helper, options, release};

/// A promotion waits for DRBD's timeouts and for a swap.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(22);
/// More than a primary waits for a slow secondary.
const STALL_TIME: Duration = Duration::from_secs(25);

pub(crate) fn mount(share: &Share, target: &Path) -> Result<(), Cause> {
    let (device, flags) = (Path::new(&share.path), options::flags(share));
    // The device of the previous pod may be about to be removed.
    let is_absent = |result: Result<(), Errno>| matches!(result, Err(Errno::NOENT | Errno::NXIO));
    let mut mounted = Ok(());
    release::wait(PROMOTION_TIMEOUT, || {
        // The kernel logs each mount of a device that does not exist.
        mounted = rustix::fs::stat(device).and_then(|_| {
            rustix::mount::mount(device, target, "ext4", flags, c"errors=remount-ro")
        });
        !is_absent(mounted)
    });
    if is_absent(mounted) {
        return Err(Cause::NotPrimary);
    }
    mounted.map_err(|errno| match errno {
        Errno::INVAL | Errno::UCLEAN | Errno::BADMSG => Cause::Damaged,
        errno => Cause::io("mount it")(io::Error::from(errno)),
    })?;
    helper::report_progress();
    // ext4 refuses while another mount grows it, or if it has errors. The data is usable all the
    // same, and each probe tries again.
    let _ = disk::grow_volume(device, target);
    Ok(())
}

/// Asks for the device, and waits until it is there and nobody else asks for it.
pub(crate) fn request(own: &Mounts, device: &Path) -> Result<(), Cause> {
    let path = device.display().to_string();
    let info = MountInfo { protocol: Protocol::Drbd, subject: path.clone(), path };
    mounts::lock(own, &info.path)
        .and_then(|_turn| mounts::add(own, crate::mount::TEMPORARY, &info))?;
    if !release::wait(PROMOTION_TIMEOUT, || Mounts::users_of(own.run(), device).len() == 1) {
        return Err(Cause::InUse);
    }
    release::wait(PROMOTION_TIMEOUT, || device.exists()).then_some(()).ok_or(Cause::NotPrimary)
}

/// Fails if this node is no longer the primary. Grows the file system if the device has grown.
pub(crate) fn probe(device: &Path, target: &Path) -> Result<(), Errno> {
    // The next probe tries again.
    let _ = disk::grow_volume(device, target);
    rustix::fs::stat(device).map(drop)
}

/// Returns when the device is idle or has completed a request, and reports if that takes long.
pub(crate) fn watch(device: &Path, on_stall: impl FnOnce()) {
    // The mapped devices above the lowest one also count flushes, which end at once.
    let below = |device: &PathBuf| {
        let first = blockdev::sysfs(device).join("slaves").read_dir().ok()?.next()?.ok()?;
        first.path().join("dm").exists().then(|| first.path())
    };
    let lowest = std::iter::successors(device.read_link().ok(), below).last();
    if let Some(activity) =
        lowest.map(|it| blockdev::Activity::of(&it)).filter(|it| it.stalls_for(STALL_TIME))
    {
        on_stall();
        activity.wait_for_progress();
    }
}

impl Mounts {
    /// Runs `close` unless anyone asks for the device. No request can begin meanwhile, and so find
    /// a device that is about to go.
    pub fn unless_requested<T>(run: &Path, device: &Path, close: impl FnOnce() -> T) -> Option<T> {
        // A request cannot get the lock either if this fails.
        let _turn = mounts::lock(&Self::temporary(run), &device.display().to_string());
        Self::users_of(run, device).is_empty().then(close)
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, thread};

    use super::*;

    #[test]
    fn a_request_never_gets_a_device_that_is_being_closed() {
        let run = scratch::temp_dir("device-request");
        let device = run.join("device");
        fs::write(&device, "old").unwrap();
        let work = || (fs::read(&device).unwrap(), Mounts::unless_requested(&run, &device, || ()));
        let seen = thread::scope(|scope| {
            let request = Mounts::unless_requested(&run, &device, || {
                let request = scope.spawn(|| Mounts::temporary(&run).hold(&device, work));
                thread::sleep(Duration::from_millis(1200));
                fs::write(&device, "new").unwrap();
                request
            });
            request.unwrap().join().unwrap().unwrap()
        });
        assert_eq!(seen, (b"new".to_vec(), None));
        fs::remove_dir_all(run).unwrap();
    }
}
