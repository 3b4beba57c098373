//! The queues of a TUN, of which each worker reads one.

use std::fs::OpenOptions;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;

use super::{TUN_PATH, VNET_HDR_BYTES, index_of, inside, open_netlink};
use crate::{Error, sys};

/// Opens a queue of a TUN in the calling thread's namespace. The TUN is made if need be.
pub(super) fn open(name: &str, vnet_hdr: bool, multi_queue: bool) -> Result<OwnedFd, Error> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .custom_flags(libc::O_NONBLOCK)
        .open(TUN_PATH)
        .map_err(|errno| Error::File { op: "open", path: TUN_PATH.into(), errno })?;
    sys::tun_set_iff(file.as_fd(), name, vnet_hdr, multi_queue).map_err(|errno| Error::Tun {
        op: "TUNSETIFF",
        device: name.to_owned(),
        errno,
    })?;
    Ok(file.into())
}

/// Prepares a TUN for the workers, and returns its queues and its MTU. `tun` is the first of those
/// that are `inherited` from an earlier agent. A TUN that cannot have several keeps that one.
///
/// # Errors
/// [`Error::Tun`] if it is no TUN, [`Error::Netns`].
pub(crate) fn queues(
    tun: OwnedFd,
    inherited: Option<&[OwnedFd]>,
    workers: u8,
) -> Result<(Vec<OwnedFd>, u16), Error> {
    let failed = |device: &str, op| {
        let device = device.to_owned();
        move |errno| Error::Tun { op, device, errno }
    };
    let info = sys::tun_info(tun.as_fd()).map_err(failed("(unknown)", "TUNGETIFF"))?;
    if !info.is_tun {
        let errno = std::io::ErrorKind::InvalidInput.into();
        return Err(Error::Tun { op: "checking the device type", device: info.name, errno });
    }
    sys::set_nonblocking(tun.as_fd()).map_err(failed(&info.name, "set O_NONBLOCK"))?;
    if info.vnet_hdr {
        sys::tun_set_vnet_hdr_size(tun.as_fd(), VNET_HDR_BYTES)
            .map_err(failed(&info.name, "TUNSETVNETHDRSZ"))?;
    }
    let netns = sys::netns_of(tun.as_fd()).map_err(|errno| Error::Netns { op: "open", errno })?;
    let further = inherited.unwrap_or_default().iter().take(workers.into()).skip(1);
    let further = further.map(OwnedFd::try_clone).collect::<Result<Vec<_>, _>>();
    let further = further.map_err(failed(&info.name, "duplicating a queue"))?;
    let can_spread =
        info.multi_queue && (!further.is_empty() || sys::steer_tun(tun.as_fd()).is_ok());
    let mut queues = Vec::from_iter([tun].into_iter().chain(further));
    inside(netns, move || {
        while can_spread && queues.len() < workers.into() {
            let Ok(queue) = open(&info.name, info.vnet_hdr, true) else { break };
            queues.push(queue);
        }
        let link = open_netlink()?.link(index_of(&info.name)?);
        let (_, mtu) = link.map_err(failed(&info.name, "reading the MTU"))?;
        Ok((queues, mtu.min(crate::overlay::MTU_MAX.into()) as u16))
    })
}
