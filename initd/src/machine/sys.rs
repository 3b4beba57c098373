//! System calls for which rustix has no safe wrapper, and those that drop privileges.
#![allow(unsafe_code)]

use rustix::{
    fd::{AsFd, AsRawFd, OwnedFd},
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, socket_with},
    thread::{CapabilitySet, CapabilitySets, set_capabilities, set_no_new_privs},
};

pub(super) const ALL_FRAMES: u16 = libc::ETH_P_ALL as u16;

/// A raw packet socket on one device, for the frames of one EtherType or [`ALL_FRAMES`]
/// (packet(7)). Nonblocking, close-on-exec.
///
/// # Errors
/// `EPERM` without `CAP_NET_RAW`; `ENODEV` when the device is gone; `ENETDOWN` when it is down.
pub(super) fn packet_socket(device_index: u32, ethertype: u16) -> Result<OwnedFd, Errno> {
    let index = i32::try_from(device_index).map_err(|_| Errno::NODEV)?;
    // With protocol 0, nothing is received until `bind` sets the device and the protocol together.
    let socket = socket_with(
        AddressFamily::PACKET,
        SocketType::RAW,
        SocketFlags::CLOEXEC | SocketFlags::NONBLOCK,
        None,
    )?;
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: ethertype.to_be(),
        sll_ifindex: index,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    // SAFETY: the address is a live, fully initialised sockaddr_ll and the length is its size.
    let failed = unsafe {
        libc::bind(
            socket.as_fd().as_raw_fd(),
            (&raw const address).cast(),
            size_of::<libc::sockaddr_ll>() as libc::socklen_t,
        )
    };
    if failed == 0 {
        Ok(socket)
    } else {
        Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO))
    }
}

/// Has a device receive the frames to a multicast address for as long as the socket is open.
pub(super) fn join_link_group(socket: impl AsFd, index: u32, group: [u8; 6]) -> Result<(), Errno> {
    let [a, b, c, d, e, f] = group;
    let request = libc::packet_mreq {
        mr_ifindex: i32::try_from(index).map_err(|_| Errno::NODEV)?,
        mr_type: libc::PACKET_MR_MULTICAST as u16,
        mr_alen: 6,
        mr_address: [a, b, c, d, e, f, 0, 0],
    };
    // SAFETY: the pointer is to a live packet_mreq, and the length is its size.
    done(libc::c_long::from(unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::SOL_PACKET,
            libc::PACKET_ADD_MEMBERSHIP,
            (&raw const request).cast(),
            size_of::<libc::packet_mreq>() as libc::socklen_t,
        )
    }))
}

/// Has the kernel slew an offset of at most half a second, with updates expected every 2^`poll_exp`
/// seconds (adjtimex(2); the values are those of systemd-timesyncd). Returns whether the kernel
/// then considers its clock synchronised.
///
/// # Errors
/// `EPERM` without `CAP_SYS_TIME`.
pub(super) fn slew(offset_us: i64, poll_exp: u32) -> Result<bool, Errno> {
    // SAFETY: timex is plain data, all zero is a valid value of it.
    let mut timex: libc::timex = unsafe { std::mem::zeroed() };
    timex.modes = libc::ADJ_OFFSET
        | libc::ADJ_STATUS
        | libc::ADJ_TIMECONST
        | libc::ADJ_MAXERROR
        | libc::ADJ_ESTERROR
        | libc::ADJ_MICRO;
    // Leaving out STA_UNSYNC clears that flag.
    timex.status = libc::STA_PLL;
    timex.offset = offset_us;
    timex.constant = i64::from(poll_exp.saturating_sub(4));
    // SAFETY: the pointer is to a live timex, which the call reads and writes.
    let state = unsafe { libc::adjtimex(&raw mut timex) };
    if state < 0 {
        return Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO));
    }
    Ok(state != libc::TIME_ERROR && timex.status & libc::STA_UNSYNC == 0)
}

/// Permanently drops all capabilities except those for the network and the clock.
///
/// # Errors
/// The errno of capset(2) or prctl(2).
pub(super) fn keep_network_rights() -> Result<(), Errno> {
    let keep = CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW | CapabilitySet::SYS_TIME;
    set_no_new_privs(true)?;
    set_capabilities(
        None,
        CapabilitySets { effective: keep, permitted: keep, inheritable: CapabilitySet::empty() },
    )
}

fn done(result: libc::c_long) -> Result<(), Errno> {
    if result == -1 {
        return Err(Errno::from_io_error(&std::io::Error::last_os_error()).unwrap_or(Errno::IO));
    }
    Ok(())
}

/// Sets a watchdog's timeout and returns the one that the driver chose, in seconds
/// (linux/watchdog.h).
pub(super) fn watchdog_timeout(device: impl AsFd, timeout_s: i32) -> Result<i32, Errno> {
    // `_IOWR('W', 6, int)`.
    const WDIOC_SETTIMEOUT: u32 = 0xc004_5706;
    let mut timeout_s: libc::c_int = timeout_s;
    // SAFETY: the kernel reads and writes one int at a pointer to one.
    done(libc::c_long::from(unsafe {
        libc::ioctl(device.as_fd().as_raw_fd(), WDIOC_SETTIMEOUT as libc::Ioctl, &raw mut timeout_s)
    }))?;
    Ok(timeout_s)
}

/// Subscribes a netlink socket to a multicast group (netlink(7)).
pub(super) fn join_netlink_group(socket: impl AsFd, group: u32) -> Result<(), Errno> {
    // SAFETY: the pointer is to a live u32 and the length is its size.
    done(libc::c_long::from(unsafe {
        libc::setsockopt(
            socket.as_fd().as_raw_fd(),
            libc::SOL_NETLINK,
            libc::NETLINK_ADD_MEMBERSHIP,
            (&raw const group).cast(),
            size_of::<u32>() as libc::socklen_t,
        )
    }))
}

/// As [`kexec_file_load`], of bytes and their physical addresses (kexec_load(2)). Execution begins
/// at the last segment.
pub(super) fn kexec_load(segments: &[(Vec<u8>, std::ops::Range<u64>); 4]) -> Result<(), Errno> {
    // struct kexec_segment: buf, bufsz, mem, memsz.
    let list = segments.each_ref().map(|(bytes, at)| {
        [bytes.as_ptr().expose_provenance() as u64, bytes.len() as u64, at.start, at.end - at.start]
    });
    // SAFETY: the list and the buffers that it names outlive the call, which only reads them.
    done(unsafe {
        libc::syscall(libc::SYS_kexec_load, list[3][2], list.len(), list.as_ptr(), 0_usize)
    })
}

/// Loads a kernel for a later `reboot(LINUX_REBOOT_CMD_KEXEC)` (kexec_file_load(2)). One that was
/// loaded is replaced.
pub(super) fn kexec_file_load(
    kernel: impl AsFd,
    initrd: impl AsFd,
    cmdline: &str,
) -> Result<(), Errno> {
    let line = std::ffi::CString::new(cmdline).map_err(|_| Errno::INVAL)?;
    // SAFETY: two descriptors, and a string whose length counts its zero.
    done(unsafe {
        libc::syscall(
            libc::SYS_kexec_file_load,
            kernel.as_fd().as_raw_fd(),
            initrd.as_fd().as_raw_fd(),
            line.as_bytes_with_nul().len(),
            line.as_ptr(),
            0_usize,
        )
    })
}

/// Grows a mounted ext4 to this many file system blocks (EXT4_IOC_RESIZE_FS, linux/ext4.h).
pub(super) fn ext4_resize(root: impl AsFd, blocks: u64) -> Result<(), Errno> {
    // `_IOW('f', 16, __u64)`.
    const EXT4_IOC_RESIZE_FS: u32 = 0x4008_6610;
    // SAFETY: the kernel reads one u64 at a pointer to one.
    done(libc::c_long::from(unsafe {
        libc::ioctl(root.as_fd().as_raw_fd(), EXT4_IOC_RESIZE_FS as libc::Ioctl, &raw const blocks)
    }))
}

/// Sends an ethtool command to a network device (linux/ethtool.h). The command is the first word.
/// `words` must have room for its answer, which [`super::netd`]'s `ethtool` module ensures.
pub(super) fn ethtool(device: &str, words: &mut [u32; ETHTOOL_WORDS]) -> Result<(), Errno> {
    let socket = socket_with(AddressFamily::INET, SocketType::DGRAM, SocketFlags::CLOEXEC, None)?;
    // SAFETY: ifreq is plain data, all zero is a valid value of it.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    let name = request.ifr_name.iter_mut().take(libc::IFNAMSIZ - 1);
    name.zip(device.bytes()).for_each(|(to, byte)| *to = libc::c_char::from_ne_bytes([byte]));
    request.ifr_ifru.ifru_data = words.as_mut_ptr().cast();
    // SAFETY: the request points to `words`, which outlive the call and are larger than the answer.
    done(libc::c_long::from(unsafe {
        libc::ioctl(socket.as_raw_fd(), libc::SIOCETHTOOL as libc::Ioctl, &raw mut request)
    }))
}

/// Room for the largest answer that is requested: 255 names of 32 bytes.
pub(super) const ETHTOOL_WORDS: usize = 2048;
