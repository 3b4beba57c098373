//! Attaches iSCSI LUNs, and mounts them. The pods of a node share one session for each.

use std::fs::{self, File};
use std::io::{ErrorKind, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use blockdev::MappedDevice;
use iscsi::{Commands, Connection, Error, Login, Session, reservation};
use records::storage_class::{Protocol, target_and_lun};
use rustix::fs::{Mode, OFlags};
use rustix::io::Errno;
use sched::hash::stable;
use serde::{Deserialize, Serialize};

use crate::mount::PROGRESS_INTERVAL;
use crate::{Cause, Mounts, Share, block, helper, mounts, release};

/// The times that a device is taken back from multipathd, a second apart.
const CLAIMS_MAX: usize = 15;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The content of `<run>/iscsi/<hash of TARGET/LUN>`. It has the CHAP secret.
#[derive(Clone, Serialize, Deserialize)]
struct Attachment {
    session: Session,
    key: u64,
    /// `None` for a session of release 0.4, which gets no second connection.
    login: Option<Login>,
    /// The reservation keeps an earlier holder out.
    #[serde(default)]
    fences: bool,
}

fn file(mounts: &Mounts, path: &str) -> PathBuf {
    mounts.run().join(format!("iscsi/{:016x}", stable(&[path.as_bytes()])))
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default().trim().to_owned()
}

/// The name that open-iscsi has on this host, or else one made of the host name.
fn initiator() -> String {
    let own = read("/etc/iscsi/initiatorname.iscsi");
    let own = own.lines().find_map(|line| Some(line.strip_prefix("InitiatorName=")?.to_owned()));
    let host = read("/proc/sys/kernel/hostname").to_ascii_lowercase();
    own.unwrap_or_else(|| format!("iqn.2026-12.internal.quelea:{host}"))
}

impl From<Error> for Cause {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => match error.kind() {
                ErrorKind::TimedOut | ErrorKind::WouldBlock => Self::NoAnswer,
                _ => Self::Connect { error: error.to_string() },
            },
            error => Self::Iscsi { error: error.to_string() },
        }
    }
}

fn sleep() {
    std::thread::sleep(Duration::from_secs(1));
}

/// Waits for a target that has answered.
fn pause() {
    helper::report_progress();
    sleep();
}

/// Returns this node's login for a LUN, and a new key. The session's id is always the same, because
/// LIO gives a node's reservation back to no other.
fn credentials(share: &Share, portal: SocketAddr) -> Result<(Login, u64), Cause> {
    let (target, lun) = target_and_lun(&share.path).ok_or(Error::NoLun)?;
    let (initiator, mut random) = (initiator(), [0; 4]);
    identity::random(&mut random).map_err(Cause::io("choose a reservation key"))?;
    let node = stable(&[initiator.as_bytes(), read("/sys/class/dmi/id/product_uuid").as_bytes()]);
    let [session @ .., _, _, _] =
        stable(&[&node.to_be_bytes(), share.path.as_bytes()]).to_be_bytes();
    let (target, user, secret) = (target.into(), share.user.clone(), share.secret.clone());
    let login = Login { portal, initiator, target, lun, user, secret, session };
    Ok((login, reservation::key(node as u32, u32::from_be_bytes(random))))
}

fn commands(connection: &Connection) -> Commands<'_> {
    Commands { transport: connection, pause: &pause }
}

fn connect(login: &Login) -> Result<Connection, Error> {
    Session::load_modules()?;
    let connection = login.connect(&pause)?;
    helper::report_progress();
    commands(&connection).inquire().map(|()| connection)
}

/// Returns a connection that holds the reservation, and whether that fences another node.
fn reserve(login: &mut Login, key: u64) -> Result<(Connection, bool), Error> {
    let mut connection = connect(login)?;
    let mut result = reservation::acquire(&commands(&connection), key);
    // The holder had this node's name and another id: release 0.4, or the previous mainboard.
    if matches!(result, Err(Error::NotPreempted))
        && let Some(session) = commands(&connection).holding_session(&login.initiator)
    {
        login.session = session;
        connection = connect(login)?;
        result = reservation::acquire(&commands(&connection), key);
    }
    result.map(|fences| (connection, fences))
}

impl Attachment {
    fn find(mounts: &Mounts, path: &str) -> Option<Self> {
        serde_json::from_slice(&fs::read(file(mounts, path)).ok()?).ok()
    }

    fn record(&self, mounts: &Mounts, path: &str) -> std::io::Result<()> {
        fs::create_dir_all(mounts.run().join("iscsi"))?;
        // An earlier file may be readable by all.
        let _ = fs::remove_file(file(mounts, path));
        let mut file =
            File::options().write(true).create_new(true).mode(0o600).open(file(mounts, path))?;
        file.write_all(&serde_json::to_vec(self)?)
    }

    /// Turns challengers away, and replaces a broken connection. After an error that is not
    /// transient the session is closed: a new pod logs in with the class's present settings.
    fn keep(&self, mounts: &Mounts) -> Result<(), Error> {
        let result = self.defend().unwrap_or_else(|| self.reconnect(mounts));
        if result.as_ref().is_err_and(|error| !error.is_transient()) {
            self.session.close();
        }
        result
    }

    /// `None` if the session is interrupted. A command would then wait for the next connection, so
    /// another thread sends them.
    fn defend(&self) -> Option<Result<(), Error>> {
        let (session, key, (sender, answer)) = (self.session, self.key, mpsc::channel());
        let defend = move || {
            let transport = &File::open(session.device()?)?;
            reservation::defend(&Commands { transport, pause: &sleep }, key)
        };
        if session.is_interrupted() {
            return None;
        }
        if self.login.is_some() {
            session.restore_timeout();
        }
        // A failure shows in the channel.
        let _ = std::thread::Builder::new().spawn(move || sender.send(defend()));
        while !session.is_interrupted() {
            match answer.recv_timeout(POLL_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                Ok(Err(Error::Io(_))) | Err(RecvTimeoutError::Disconnected) => {
                    // The kernel fails a command a moment before it marks the session.
                    std::thread::sleep(POLL_INTERVAL);
                    return (!session.is_interrupted())
                        .then(|| Err(Error::Io(ErrorKind::TimedOut.into())));
                }
                Ok(result) => return Some(result),
            }
        }
        None
    }

    fn reconnect(&self, mounts: &Mounts) -> Result<(), Error> {
        let login = self.login.as_ref().ok_or(Error::Fenced)?;
        let lock = mounts::lock(mounts, &format!("{}/{} connection", login.target, login.lun));
        let _lock = lock.map_err(std::io::Error::other)?;
        // Another helper may have been faster.
        if !self.session.is_interrupted() {
            return self.session.device().map(drop);
        }
        self.session.reconnect(login, self.key, &sleep)
    }
}

/// Logs in, and registers a key. The host sees no disk.
pub(crate) fn test(share: &Share, portal: SocketAddr) -> Result<(), Cause> {
    let (mut login, key) = credentials(share, portal)?;
    // The usual id would end the session of a mount.
    identity::random(&mut login.session).map_err(Cause::io("choose a session id"))?;
    Ok(reservation::test(&commands(&connect(&login)?), key)?)
}

fn attach(share: &Share, portal: SocketAddr, mounts: &Mounts) -> Result<Attachment, Cause> {
    if let Some(old) = Attachment::find(mounts, &share.path) {
        match old.keep(mounts) {
            Err(error) if !error.is_transient() => {}
            result => return Ok(result.and_then(|()| old.session.rescan()).map(|()| old)?),
        }
    }
    let (mut login, key) = credentials(share, portal)?;
    let (connection, fences) = reserve(&mut login, key)?;
    let session = Session::create(&connection)?;
    let new = Attachment { session, key, login: Some(login.clone()), fences };
    let recorded = new.record(mounts, &share.path).map_err(Cause::io("record the session"));
    helper::report_progress();
    let opened = recorded.and_then(|()| Ok(session.open(&connection, &login)?));
    opened.inspect_err(|_| session.close()).map(|()| new)
}

/// Reserves and mounts a LUN. With `format`, a blank one gets a file system first.
pub(crate) fn mount(
    share: &Share,
    portal: SocketAddr,
    mounts: &Mounts,
    target: &Path,
    format: bool,
) -> Result<(), Cause> {
    let _lock = mounts::lock(mounts, &share.path)?;
    let (attachment, own) = (attach(share, portal, mounts)?, mounts.clone());
    let (device, (_guard, end)) = (attachment.session.device()?, mpsc::channel::<()>());
    // Formatting, or replaying a journal, can take longer than the agent or a challenger waits.
    let _ = std::thread::Builder::new().spawn(move || {
        while end.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            if attachment.keep(&own).is_ok() {
                helper::report_progress();
            }
        }
    });
    for _ in 0..CLAIMS_MAX {
        remove_multipath_maps(&device);
        match block::mount(&device, share, target, format) {
            Err(Cause::Claimed) => sleep(),
            result => return result,
        }
    }
    Err(Cause::Claimed)
}

/// The last unmount writes to the LUN, and must not wait for a target that is away.
pub(crate) fn prepare_unmount(path: &str, own: &Mounts) {
    if let Some(attachment) = Attachment::find(own, path)
        && attachment.session.is_interrupted()
        && attachment.keep(own).is_err()
        && !block::is_mounted(own, Protocol::Iscsi, path)
    {
        attachment.session.close();
    }
}

/// Frees a LUN for other nodes, unless other mounts than these are for it.
pub(crate) fn detach(path: &str, own: &Mounts) -> Result<(), Cause> {
    let _lock = mounts::lock(own, path)?;
    let unused =
        Attachment::find(own, path).filter(|_| !block::is_mounted(own, Protocol::Iscsi, path));
    let Some(Attachment { session, key, fences, .. }) = unused else { return Ok(()) };
    if let Some(device) = session.device().ok().filter(|_| !session.is_interrupted()) {
        let is_free = || {
            remove_multipath_maps(&device);
            let flags = OFlags::EXCL | OFlags::CLOEXEC;
            !matches!(rustix::fs::open(&device, flags, Mode::empty()), Err(Errno::BUSY))
        };
        // Without the reservation, nothing would fence a file system that is still mounted.
        if !release::wait(block::UNMOUNT_TIMEOUT, is_free) {
            return Err(Cause::InUse);
        }
        if let Ok(transport) = &File::open(&device) {
            reservation::release(&Commands { transport, pause: &pause }, key, fences);
        }
    }
    session.close();
    fs::remove_file(file(own, path)).map_err(Cause::io("forget the session"))
}

/// multipathd may take any disk while it is not mounted. A map that is in use stays.
fn remove_multipath_maps(device: &Path) {
    let maps = MappedDevice::above(device).unwrap_or_default();
    maps.iter().filter(|map| map.is_multipath()).for_each(|map| drop(map.remove()));
}

/// Keeps the connection and the reservation of a mount, which is broken once it has lost that.
pub(crate) fn probe(mounts: &Mounts, name: &str, path: &str) -> Result<(), Cause> {
    let is_mounted = |it: &Attachment| {
        let number = it.session.device().map(|device| read(blockdev::sysfs(&device).join("dev")));
        number.is_ok_and(|number| Some(number) == mounts::device_of(mounts, name))
    };
    match Attachment::find(mounts, path)
        .filter(is_mounted)
        .map_or(Err(Error::Fenced), |it| it.keep(mounts))
    {
        Err(error) if !error.is_transient() => Err(Cause::Broken { error: error.to_string() }),
        result => Ok(result?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_attachment_of_release_0_4_is_read() {
        let text = r#"{"session":{"id":1,"host":2,"lun":1},"key":5860590441608445952}"#;
        let attachment: Attachment = serde_json::from_slice(text.as_bytes()).unwrap();
        assert!(attachment.login.is_none());
    }
}
