//! Hands a connection to the kernel's `iscsi_tcp` (include/scsi/iscsi_if.h).

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use rustix::io::Errno;
use rustix::net::netlink::{self, SocketAddrNetlink};
use rustix::net::{self, AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType};
use serde::{Deserialize, Serialize};

use crate::connection::OWN_COMMANDS_MAX;
use crate::login::SEGMENT_BYTES;
use crate::{Commands, Connection, Error, Login, Result, field, reservation};

const CREATE_SESSION: u32 = 11;
const DESTROY_SESSION: u32 = 12;
const CREATE_CONNECTION: u32 = 13;
const DESTROY_CONNECTION: u32 = 14;
const BIND_CONNECTION: u32 = 15;
const SET_PARAMETER: u32 = 16;
const START_CONNECTION: u32 = 17;
const STOP_CONNECTION: u32 = 18;
const GET_STATISTICS: u32 = 20;
// How a connection is stopped.
const TERMINATE: u32 = 1;
const RECOVER: u32 = 3;
/// The kernel records the netlink port that creates a session as its `creator`. iscsid takes over
/// every session that it finds when it starts, except those with this value.
const UNMANAGED_PORT: u32 = u32::MAX;
/// The multicast group in which the kernel reports statistics.
const EVENT_GROUP: u32 = 1;
/// The size of struct nlmsghdr and struct iscsi_uevent.
const MESSAGE_BYTES: usize = 16 + 56;
/// 128 commands for the session, and 32 for its LUN, as open-iscsi has it.
const QUEUE_DEPTHS: u32 = 128 | 32 << 16;
/// A request without an answer for this long ends the connection, and a session without a
/// connection for this long fails its requests.
const TIMEOUT_S: u32 = 120;
/// For the disk's driver, which attaches in the background, and for [`UNMANAGED_PORT`].
const POLLS_MAX: usize = 200;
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
    /// The number of the first command that the kernel has sent.
    #[serde(default)]
    first_command: u32,
}

fn transport() -> Result<u64> {
    let text = fs::read_to_string("/sys/class/iscsi_transport/tcp/handle");
    text.ok().and_then(|it| it.trim().parse().ok()).ok_or(Error::NoModule)
}

fn kernel(error: impl Into<io::Error>) -> Error {
    Error::Kernel(error.into())
}

/// Returns the socket on which the answer waits.
fn request(kind: u32, arguments: &[u32], data: &[u8]) -> Result<OwnedFd> {
    let len = (MESSAGE_BYTES + data.len()).next_multiple_of(4);
    let mut message = [len as u32, kind, 0, 0, kind, 0].map(u32::to_le_bytes).concat();
    message.extend(transport()?.to_le_bytes());
    message.extend(arguments.iter().flat_map(|word| word.to_le_bytes()));
    message.resize(MESSAGE_BYTES, 0);
    message.extend(data);
    message.resize(len, 0);
    let (family, protocol) = (AddressFamily::NETLINK, Some(netlink::ISCSI));
    let socket = net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, protocol);
    let socket = socket.map_err(kernel)?;
    let address = match kind {
        CREATE_SESSION => SocketAddrNetlink::new(UNMANAGED_PORT, 0),
        GET_STATISTICS => SocketAddrNetlink::new(0, EVENT_GROUP),
        _ => SocketAddrNetlink::new(0, 0),
    };
    let mut bound = net::bind(&socket, &address);
    for _ in 0..POLLS_MAX {
        // Another helper is creating a session.
        if bound == Err(Errno::ADDRINUSE) {
            std::thread::sleep(POLL_INTERVAL);
            bound = net::bind(&socket, &address);
        }
    }
    bound.and_then(|()| net::send(&socket, &message, SendFlags::empty())).map_err(kernel)?;
    Ok(socket)
}

/// Returns the first two words of the result.
fn call(kind: u32, arguments: &[u32], data: &[u8]) -> Result<[u32; 2]> {
    let (socket, mut message) = (request(kind, arguments, data)?, [0; MESSAGE_BYTES]);
    net::recv(&socket, &mut message[..], RecvFlags::empty()).map_err(kernel)?;
    let [error, first, second] = [20, 56, 60].map(|at| i32::from_le_bytes(field(&message, at)));
    match error.min(first) {
        errno @ ..0 => Err(kernel(io::Error::from_raw_os_error(-errno))),
        _ => Ok([first as u32, second as u32]),
    }
}

impl Session {
    /// Fails if this node cannot have sessions.
    pub fn load_modules() -> Result<()> {
        // A failure shows in the next line.
        let _ = blockdev::load_modules(&["sd_mod", "iscsi_tcp"]);
        transport().map(drop)
    }

    /// Creates the session that is to [`open`](Self::open) with this connection.
    pub fn create(connection: &Connection) -> Result<Self> {
        let first_command = connection.next_command.get();
        let [id, host] = call(CREATE_SESSION, &[first_command, QUEUE_DEPTHS], &[])?;
        Ok(Self { id, host, lun: connection.lun, first_command })
    }

    /// Hands the first connection to the kernel, and waits for the LUN's device.
    pub fn open(self, connection: &Connection, login: &Login) -> Result<()> {
        call(CREATE_CONNECTION, &[self.id], &[])?;
        self.bind(connection, login)?;
        call(START_CONNECTION, &[self.id], &[])?;
        let scan = format!("/sys/class/scsi_host/host{}/scan", self.host);
        fs::write(scan, format!("0 0 {}", self.lun)).map_err(kernel)?;
        for _ in 0..POLLS_MAX {
            if self.device().is_ok_and(|it| fs::File::open(it).is_ok()) {
                return fs::write(self.attribute("timeout"), TIMEOUT_S.to_string()).map_err(kernel);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(Error::NoLun)
    }

    /// Gives an [interrupted](Self::is_interrupted) session a new connection, if the reservation
    /// with this key has never been lost. The kernel then repeats the requests that wait.
    pub fn reconnect(self, login: &Login, key: u64, pause: &dyn Fn()) -> Result<()> {
        call(STOP_CONNECTION, &[self.id, 0, 0, 0, RECOVER], &[])?;
        let next_command = self.next_command()?;
        let connection = login.connect_at(next_command.wrapping_sub(OWN_COMMANDS_MAX), pause)?;
        reservation::resume(&Commands { transport: &connection, pause }, key)?;
        connection.advance_to(next_command)?;
        self.bind(&connection, login)?;
        // Once the kernel has failed the requests, the file system has missed writes.
        if !self.is_interrupted() {
            return Err(Error::Fenced);
        }
        match call(START_CONNECTION, &[self.id], &[]) {
            // The new connection has broken too.
            Err(Error::Kernel(error)) if error.kind() == io::ErrorKind::NotConnected => {
                Err(error.into())
            }
            result => result.map(drop),
        }
    }

    /// The kernel numbers its commands across connections, and shows only how many it has sent.
    fn next_command(self) -> Result<u32> {
        let socket = request(GET_STATISTICS, &[self.id], &[])?;
        // The answer is queued already, among the events of other sessions.
        loop {
            let mut message = [0; MESSAGE_BYTES + 24];
            net::recv(&socket, &mut message[..], RecvFlags::DONTWAIT).map_err(kernel)?;
            let [kind, id, sent] =
                [16, 32, MESSAGE_BYTES + 20].map(|at| u32::from_le_bytes(field(&message, at)));
            if (kind, id) == (GET_STATISTICS, self.id) {
                return Ok(self.first_command.wrapping_add(sent));
            }
        }
    }

    fn bind(self, connection: &Connection, login: &Login) -> Result<()> {
        call(BIND_CONNECTION, &[self.id, 0, connection.stream.as_raw_fd() as u32, 0, 1], &[])?;
        let negotiated = PARAMETERS.map(|(number, key, default)| {
            match connection.keys.get(key).map_or("", String::as_str) {
                "Yes" | "CRC32C" => (number, 1),
                "No" | "None" => (number, 0),
                text => (number, text.parse().unwrap_or(default)),
            }
        });
        let own = [
            (RECEIVE_BYTES, SEGMENT_BYTES),
            (NEXT_STATUS, connection.next_status.get()),
            (RECOVERY_TIMEOUT_S, TIMEOUT_S),
        ];
        let values =
            negotiated.into_iter().chain(own).map(|(key, value)| (key, format!("{value}\0")));
        for (number, text) in values.chain([(TARGET_NAME, format!("{}\0", login.target))]) {
            call(SET_PARAMETER, &[self.id, 0, number, text.len() as u32], text.as_bytes())?;
        }
        Ok(())
    }

    fn sysfs(self, name: &str) -> PathBuf {
        format!("/sys/class/iscsi_session/session{}/{name}", self.id).into()
    }

    fn attribute(self, name: &str) -> PathBuf {
        let Self { host, lun, .. } = self;
        self.sysfs(&format!("device/target{host}:0:0/{host}:0:0:{lun}/{name}"))
    }

    fn state(self) -> String {
        fs::read_to_string(self.sysfs("state")).unwrap_or_default().trim().into()
    }

    /// Whether its connection has ended, and its requests wait for another.
    #[must_use]
    pub fn is_interrupted(self) -> bool {
        self.state() == "FAILED"
    }

    /// The LUN's file in `/dev`. Fails once the kernel has given the session or the disk up.
    pub fn device(self) -> Result<PathBuf> {
        let is_offline =
            fs::read_to_string(self.attribute("state")).is_ok_and(|it| it == "offline\n");
        let is_usable = matches!(&*self.state(), "LOGGED_IN" | "FAILED") && !is_offline;
        let entry = fs::read_dir(self.attribute("block")).into_iter().flatten().flatten().next();
        Ok(Path::new("/dev").join(entry.filter(|_| is_usable).ok_or(Error::Fenced)?.file_name()))
    }

    /// multipathd shortens the time for a reconnection whenever it tries to take the disk.
    pub fn restore_timeout(self) {
        // That fails while the session is interrupted.
        let _ = fs::write(self.sysfs("recovery_tmo"), TIMEOUT_S.to_string());
    }

    /// Reads the LUN's size again.
    pub fn rescan(self) -> Result<()> {
        fs::write(self.attribute("rescan"), "1").map_err(kernel)
    }

    /// Ends the session without asking the target. Requests that still wait fail.
    pub fn close(self) {
        for kind in [STOP_CONNECTION, DESTROY_CONNECTION, DESTROY_SESSION] {
            // Each may be gone already.
            let _ = call(kind, &[self.id, 0, 0, 0, TERMINATE], &[]);
        }
    }
}
