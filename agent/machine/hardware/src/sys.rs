//! The ioctls of NVMe, SCSI and IPMI. They only send queries.
#![allow(unsafe_code)]

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd as _;

use rustix::event::{PollFd, PollFlags, Timespec, poll};

const TIMEOUT_MS: u32 = 5000;

/// # Safety
/// `T` is the argument of `request`, and the buffers that it points to are live and as long as it
/// says.
unsafe fn call<T>(device: &File, request: u32, argument: &mut T) -> io::Result<libc::c_int> {
    // SAFETY: as the caller promises.
    let result = unsafe {
        libc::ioctl(device.as_raw_fd(), request as libc::Ioctl, std::ptr::from_mut(argument))
    };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// `struct nvme_passthru_cmd` (linux/nvme_ioctl.h).
#[repr(C)]
#[derive(Default)]
struct NvmeCommand {
    opcode: [u8; 4],
    namespace: u32,
    unused: [u64; 2],
    data: u64,
    metadata_len: u32,
    data_len: u32,
    words: [u32; 6],
    timeout_ms: u32,
    result: u32,
}

/// The SMART log of an NVMe controller (NVMe 2.0, 5.16.1.3).
pub(crate) fn nvme_health_log(disk: &File) -> io::Result<[u8; 512]> {
    const NVME_IOCTL_ADMIN_CMD: u32 = 0xc048_4e41;
    let mut log = [0; 512];
    let mut command = NvmeCommand {
        // Get Log Page: page 2, with the number of its words less one.
        opcode: [2, 0, 0, 0],
        words: [2 | 127 << 16, 0, 0, 0, 0, 0],
        namespace: u32::MAX,
        data: log.as_mut_ptr() as u64,
        data_len: 512,
        ..NvmeCommand::default()
    };
    // SAFETY: the command points to `log`, which has 512 bytes.
    let status = unsafe { call(disk, NVME_IOCTL_ADMIN_CMD, &mut command) }?;
    if status == 0 { Ok(log) } else { Err(io::ErrorKind::Unsupported.into()) }
}

/// `struct sg_io_hdr` (scsi/sg.h).
#[repr(C)]
#[derive(Default)]
struct ScsiCommand {
    interface: i32,
    direction: i32,
    command_len: u8,
    sense_len: u8,
    vectors: u16,
    data_len: u32,
    data: usize,
    command: usize,
    sense: usize,
    timeout_ms: u32,
    rest: [u32; 11],
}

/// The sense data of ATA's SMART RETURN STATUS, sent by ATA PASS-THROUGH (SAT-4, 12.2.2).
pub(crate) fn ata_smart_status(disk: &File) -> io::Result<[u8; 32]> {
    const SG_IO: u32 = 0x2285;
    const SG_DXFER_NONE: i32 = -1;
    let command: [u8; 16] = [0x85, 6, 0x20, 0, 0xda, 0, 0, 0, 0, 0, 0x4f, 0, 0xc2, 0, 0xb0, 0];
    let mut sense = [0; 32];
    let mut request = ScsiCommand {
        interface: b'S'.into(),
        direction: SG_DXFER_NONE,
        command_len: 16,
        sense_len: 32,
        command: command.as_ptr() as usize,
        sense: sense.as_mut_ptr() as usize,
        timeout_ms: 4 * TIMEOUT_MS,
        ..ScsiCommand::default()
    };
    // SAFETY: the request points to `command` and `sense` with their lengths, and to no data.
    unsafe { call(disk, SG_IO, &mut request) }.map(|_| sense)
}

/// `struct ipmi_req` (linux/ipmi.h).
#[repr(C)]
struct IpmiMessage {
    address: *mut [u32; 10],
    address_len: u32,
    id: i64,
    function: u8,
    command: u8,
    data_len: u16,
    data: *mut u8,
}

/// `struct ipmi_recv`.
#[repr(C)]
struct IpmiResponse {
    kind: i32,
    message: IpmiMessage,
}

/// Sends a request to the BMC. The answer begins with its completion code.
pub(crate) fn ipmi(
    bmc: &File,
    [function, lun, command]: [u8; 3],
    body: &[u8],
) -> io::Result<Vec<u8>> {
    const IPMICTL_SEND_COMMAND: u32 = 0x8028_690d;
    const IPMICTL_RECEIVE_MSG_TRUNC: u32 = 0xc030_690b;
    // The system interface, and the BMC's channel there.
    let mut address = [0x0c, 0x0f | u32::from(lun) << 16, 0, 0, 0, 0, 0, 0, 0, 0];
    let mut data = [0; 32];
    let len = data.iter_mut().zip(body).map(|(to, from)| *to = *from).count() as u16;
    let (address_at, data_at) = (&raw mut address, data.as_mut_ptr());
    let message = |address_len, data_len| IpmiMessage {
        address: address_at,
        address_len,
        id: 0,
        function,
        command,
        data_len,
        data: data_at,
    };
    // SAFETY: the message points to `address` and `data`, which are longer than it says.
    unsafe { call(bmc, IPMICTL_SEND_COMMAND, &mut message(8, len)) }?;
    let timeout = Timespec { tv_sec: (TIMEOUT_MS / 1000).into(), tv_nsec: 0 };
    poll(&mut [PollFd::new(bmc, PollFlags::IN)], Some(&timeout))?;
    let mut response = IpmiResponse { kind: 0, message: message(40, 32) };
    // SAFETY: the response points to `address` and `data` with their lengths.
    unsafe { call(bmc, IPMICTL_RECEIVE_MSG_TRUNC, &mut response) }?;
    Ok(data.into_iter().take(response.message.data_len.into()).collect())
}

const _: () = assert!(
    size_of::<NvmeCommand>() == 72
        && size_of::<ScsiCommand>() == 88
        && size_of::<IpmiResponse>() == 48
);
