//! Hands a connection to the kernel's `iscsi_tcp` (include/scsi/iscsi_if.h).

use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, netlink};
use serde::{Deserialize, Serialize};

use crate::login::{Answers, FIRST_COMMAND, SEGMENT_BYTES};
use crate::{Error, Login, Result, field};

const CREATE_SESSION: u32 = 11;
const DESTROY_SESSION: u32 = 12;
const CREATE_CONNECTION: u32 = 13;
const DESTROY_CONNECTION: u32 = 14;
const BIND_CONNECTION: u32 = 15;
const SET_PARAMETER: u32 = 16;
const START_CONNECTION: u32 = 17;
const STOP_CONNECTION: u32 = 18;
/// The size of struct nlmsghdr and struct iscsi_uevent.
const MESSAGE_BYTES: usize = 16 + 56;
/// 128 commands for the session, and 32 for its LUN, as open-iscsi has it.
const QUEUE_DEPTHS: u32 = 128 | 32 << 16;
/// A request without an answer for this long ends the session.
const REQUEST_TIMEOUT_S: &str = "120";
/// The disk's driver attaches in the background.
const DEVICE_POLLS_MAX: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The kernel's number for each negotiated key, and its value if the target names none.
const PARAMETERS: [(u32, &str, u32); 10] = [
    (1, "MaxRecvDataSegmentLength", 8192),
    (2, "HeaderDigest", 0),
    (3, "DataDigest", 0),
    (4, "InitialR2T", 1),
    (5, "MaxOutstandingR2T", 1),
    (6, "ImmediateData", 1),
    (7, "FirstBurstLength", 65_536),
    (8, "MaxBurstLength", 262_144),
    (9, "DataPDUInOrder", 1),
    (10, "DataSequenceInOrder", 1),
];
const RECEIVE_BYTES: u32 = 0;
const NEXT_STATUS: u32 = 14;
const TARGET_NAME: u32 = 15;
const RECOVERY_TIMEOUT_S: u32 = 19;

/// A session in the kernel, with one LUN. It outlives the process.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Session {
    id: u32,
    host: u32,
    lun: u16,
}

fn transport() -> Result<u64> {
    let text = fs::read_to_string("/sys/class/iscsi_transport/tcp/handle");
    text.ok().and_then(|it| it.trim().parse().ok()).ok_or(Error::NoModule)
}

/// Returns the first two words of the result.
fn call(kind: u32, arguments: &[u32], data: &[u8]) -> Result<[u32; 2]> {
    let len = (MESSAGE_BYTES + data.len()).next_multiple_of(4);
    let mut message = [len as u32, kind, 0, 0, kind, 0].map(u32::to_le_bytes).concat();
    message.extend(transport()?.to_le_bytes());
    message.extend(arguments.iter().flat_map(|word| word.to_le_bytes()));
    message.resize(MESSAGE_BYTES, 0);
    message.extend(data);
    message.resize(len, 0);
    let mut exchange = || -> io::Result<_> {
        let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::ISCSI));
        let socket = net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol)?;
        net::send(&socket, &message, SendFlags::empty())?;
        Ok(net::recv(&socket, &mut message[..], RecvFlags::empty())?)
    };
    exchange()?;
    let [error, first, second] = [20, 56, 60].map(|at| i32::from_le_bytes(field(&message, at)));
    match error.min(first) {
        errno @ ..0 => Err(io::Error::from_raw_os_error(-errno).into()),
        _ => Ok([first as u32, second as u32]),
    }
}

impl Session {
    /// Logs in, and waits for the LUN's device.
    pub fn open(portal: SocketAddr, login: &Login<'_>, lun: u16) -> Result<Self> {
        // A failure shows in the next line.
        let _ = blockdev::load_modules(&["sd_mod", "iscsi_tcp"]);
        transport()?;
        let (stream, answers) = login.connect(portal)?;
        let [id, host] = call(CREATE_SESSION, &[FIRST_COMMAND, QUEUE_DEPTHS], &[])?;
        let session = Self { id, host, lun };
        let started = session.start(&stream, login.target, &answers).and_then(|()| session.scan());
        started.map(|()| session).inspect_err(|_| session.close())
    }

    fn start(self, stream: &TcpStream, target: &str, answers: &Answers) -> Result<()> {
        call(CREATE_CONNECTION, &[self.id], &[])?;
        call(BIND_CONNECTION, &[self.id, 0, stream.as_raw_fd() as u32, 0, 1], &[])?;
        let negotiated = PARAMETERS.map(|(number, key, default)| {
            match answers.keys.get(key).map_or("", String::as_str) {
                "Yes" | "CRC32C" => (number, 1),
                "No" | "None" => (number, 0),
                text => (number, text.parse().unwrap_or(default)),
            }
        });
        // Nobody reconnects, so requests need not wait for that.
        let own = [
            (RECEIVE_BYTES, SEGMENT_BYTES),
            (NEXT_STATUS, answers.next_status),
            (RECOVERY_TIMEOUT_S, 1),
        ];
        let values =
            negotiated.into_iter().chain(own).map(|(key, value)| (key, format!("{value}\0")));
        for (number, text) in values.chain([(TARGET_NAME, format!("{target}\0"))]) {
            call(SET_PARAMETER, &[self.id, 0, number, text.len() as u32], text.as_bytes())?;
        }
        call(START_CONNECTION, &[self.id], &[]).map(drop)
    }

    fn scan(self) -> Result<()> {
        fs::write(
            format!("/sys/class/scsi_host/host{}/scan", self.host),
            format!("0 0 {}", self.lun),
        )?;
        if !fs::read_to_string(self.attribute("type")).is_ok_and(|kind| kind.trim() == "0") {
            return Err(Error::NoLun);
        }
        for _ in 0..DEVICE_POLLS_MAX {
            if self.device().is_ok_and(|it| fs::File::open(it).is_ok()) {
                return Ok(fs::write(self.attribute("timeout"), REQUEST_TIMEOUT_S)?);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(Error::NoLun)
    }

    fn attribute(self, name: &str) -> PathBuf {
        let Self { id, host, lun } = self;
        format!(
            "/sys/class/iscsi_session/session{id}/device/target{host}:0:0/{host}:0:0:{lun}/{name}"
        )
        .into()
    }

    /// The LUN's file in `/dev`. Fails once the connection has ended.
    pub fn device(self) -> Result<PathBuf> {
        let state =
            fs::read_to_string(format!("/sys/class/iscsi_session/session{}/state", self.id));
        let entry = fs::read_dir(self.attribute("block")).into_iter().flatten().flatten().next();
        let entry = entry.filter(|_| state.is_ok_and(|it| it.trim() == "LOGGED_IN"));
        Ok(Path::new("/dev").join(entry.ok_or(Error::Fenced)?.file_name()))
    }

    /// Reads the LUN's size and cache mode again. Under another node's reservation a target hides
    /// its write cache, and the kernel would then send no flushes.
    pub fn rescan(self) -> Result<()> {
        Ok(fs::write(self.attribute("rescan"), "1")?)
    }

    /// Ends the session without asking the target. Requests that still wait fail.
    pub fn close(self) {
        const TERMINATE: u32 = 1;
        for kind in [STOP_CONNECTION, DESTROY_CONNECTION, DESTROY_SESSION] {
            // Each may be gone already.
            let _ = call(kind, &[self.id, 0, 0, 0, TERMINATE], &[]);
        }
    }
}
