//! How a node appears to an NFS or SMB server. Its pods share one mount of a volume, and so its
//! page cache and its locks. Other volumes are apart, so that each can be cut off alone.

use std::fs;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use crate::{Cause, Mounts, Share, mounts};

/// Has the key of a mount that other pods may bind. It goes before that mount is released.
fn offer_path(mounts: &Mounts, name: &str) -> PathBuf {
    mounts.path(&format!("{name}.offer"))
}

fn offers(own: &Mounts, key: &str) -> Vec<(Mounts, String)> {
    let all = Mounts::list(own.run())
        .into_iter()
        .flat_map(|(_, it)| mounts::list(&it).into_iter().map(move |(name, _)| (it.clone(), name)));
    all.filter(|(it, name)| fs::read_to_string(offer_path(it, name)).is_ok_and(|it| it == key))
        .collect()
}

/// Binds another pod's mount of the volume if that works, and otherwise calls `mount`.
pub(crate) fn mount_shared(
    own: &Mounts,
    name: &str,
    share: &Share,
    mount: impl FnOnce() -> Result<(), Cause>,
) -> Result<(), Cause> {
    let key = format!("{} {} {:?}", share.subject(), share.user, share.options);
    let (_lock, target) = (mounts::lock(own, &key)?, own.path(name));
    let mut is_bound = false;
    for (other, other_name) in offers(own, &key) {
        let source = other.path(&other_name);
        if rustix::fs::statvfs(&source).is_err()
            || rustix::mount::mount_bind(source, &target).is_err()
        {
            continue;
        }
        // Without its offer, that may have been the bare mount point.
        is_bound = offer_path(&other, &other_name).exists()
            && mounts::device_of(&other, &other_name).is_some();
        if is_bound {
            break;
        }
        let undone = rustix::mount::unmount(&target, rustix::mount::UnmountFlags::DETACH);
        undone.map_err(Cause::io("mount it"))?;
    }
    if !is_bound {
        mount()?;
    }
    fs::write(offer_path(own, name), key).map_err(Cause::io("record the mount"))
}

/// Withdraws a mount's offer. Returns whether another pod goes on with the same cache.
pub(crate) fn leave(own: &Mounts, name: &str) -> bool {
    let (path, device) = (offer_path(own, name), mounts::device_of(own, name));
    let Ok(key) = fs::read_to_string(&path) else { return false };
    let _ = fs::remove_file(path);
    offers(own, &key).iter().any(|(other, name)| mounts::device_of(other, name) == device)
}

/// An NFS server knows its clients by their host names, and takes a second `n1` for the first after
/// a reboot. This gives the calling thread a name that is unique, and the same after a real reboot.
pub(crate) fn take_unique_name(server: SocketAddr) -> std::io::Result<()> {
    let any =
        if server.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    // It sends nothing. Without a route, the mount says so.
    let own = UdpSocket::bind(SocketAddr::new(any, 0))
        .and_then(|it| it.connect(server).and_then(|()| it.local_addr()));
    let address = own.map(|it| it.ip().to_string()).unwrap_or_default();
    let machine = fs::read("/sys/class/dmi/id/product_uuid").unwrap_or_default();
    let hash = sched::hash::stable(&[address.as_bytes(), &machine]);
    let name = format!("{:.46}-{hash:016x}", nix::unistd::gethostname()?.to_string_lossy());
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWUTS)?;
    Ok(nix::unistd::sethostname(name)?)
}
