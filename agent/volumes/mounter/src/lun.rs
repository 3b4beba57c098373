//! Attaches iSCSI LUNs, and mounts them. The pods of a node share one session for each.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use iscsi::{Error, Login, Session, reservation};
use records::storage_class::{Protocol, target_and_lun};
use rustix::fs::{Advice, Mode, OFlags};
use rustix::io::Errno;
use sched::hash::stable;
use serde::{Deserialize, Serialize};

use crate::mount::PROGRESS_INTERVAL;
use crate::{Cause, Mounts, Share, block, helper, mounts, release};

/// The content of `<run>/iscsi/<hash of TARGET/LUN>`.
#[derive(Serialize, Deserialize)]
struct Attachment {
    session: Session,
    key: u64,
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

impl Attachment {
    fn find(mounts: &Mounts, path: &str) -> Option<Self> {
        serde_json::from_slice(&fs::read(file(mounts, path)).ok()?).ok()
    }

    fn log_in(share: &Share, portal: SocketAddr) -> Result<Self, Cause> {
        let (target, lun) = target_and_lun(&share.path).ok_or(Error::NoLun)?;
        let (initiator, mut session) = (&initiator(), [0; 5]);
        identity::random(&mut session).map_err(Cause::io("choose a session id"))?;
        let node =
            stable(&[initiator.as_bytes(), read("/sys/class/dmi/id/product_uuid").as_bytes()]);
        let key = reservation::key(node as u32, stable(&[&session]) as u32);
        let login = Login { initiator, target, user: &share.user, secret: &share.secret, session };
        let session = Session::open(portal, &login, lun)?;
        helper::report_progress();
        Ok(Self { session, key })
    }

    fn disk(&self) -> Result<File, Error> {
        Ok(File::open(self.session.device()?)?)
    }

    fn defend(&self) -> Result<(), Error> {
        reservation::defend(&self.disk()?, self.key)
    }

    fn reserve(&self) -> Result<(), Error> {
        let disk = self.disk()?;
        reservation::acquire(&disk, self.key, &|| {
            helper::report_progress();
            std::thread::sleep(Duration::from_secs(1));
        })?;
        // udev may have read blocks that the previous holder has changed since.
        rustix::fs::fadvise(disk, 0, None, Advice::DontNeed).map_err(|it| Error::Io(it.into()))
    }
}

/// Logs in, and reads the LUN's reservations.
pub(crate) fn test(share: &Share, portal: SocketAddr) -> Result<(), Cause> {
    let attachment = Attachment::log_in(share, portal)?;
    let result = attachment.disk().and_then(|disk| reservation::check_usable(&disk));
    attachment.session.close();
    Ok(result?)
}

fn attach(share: &Share, portal: SocketAddr, mounts: &Mounts) -> Result<Attachment, Cause> {
    if let Some(old) = Attachment::find(mounts, &share.path) {
        match old.defend() {
            Err(Error::Fenced) => old.session.close(),
            result => return Ok(result.map(|()| old)?),
        }
    }
    let (new, file) = (Attachment::log_in(share, portal)?, file(mounts, &share.path));
    let record = || {
        fs::create_dir_all(mounts.run().join("iscsi"))?;
        fs::write(file, serde_json::to_vec(&new)?)
    };
    record().inspect_err(|_| new.session.close()).map_err(Cause::io("record the session"))?;
    Ok(new.reserve().map(|()| new)?)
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
    let attachment = attach(share, portal, mounts)?;
    attachment.session.rescan()?;
    let (device, (_guard, end)) = (attachment.session.device()?, mpsc::channel::<()>());
    // Formatting, or replaying a journal, can take longer than the agent or a challenger waits.
    let _ = std::thread::Builder::new().spawn(move || {
        while end.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout)
            && attachment.defend().is_ok()
        {
            helper::report_progress();
        }
    });
    block::mount(&device, share, target, format)
}

/// Frees a LUN for other nodes, unless other mounts than these are for it.
pub(crate) fn detach(path: &str, own: &Mounts) -> Result<(), Cause> {
    let _lock = mounts::lock(own, path)?;
    let unused =
        Attachment::find(own, path).filter(|_| !block::is_mounted(own, Protocol::Iscsi, path));
    let Some(attachment) = unused else { return Ok(()) };
    if let Ok(device) = attachment.session.device() {
        let open = || rustix::fs::open(&device, OFlags::EXCL | OFlags::CLOEXEC, Mode::empty());
        // Without the reservation, nothing would fence a file system that is still mounted.
        if !release::wait(block::UNMOUNT_TIMEOUT, || !matches!(open(), Err(Errno::BUSY))) {
            return Err(Cause::InUse);
        }
        attachment.disk().iter().for_each(|disk| reservation::release(disk, attachment.key));
    }
    attachment.session.close();
    fs::remove_file(file(own, path)).map_err(Cause::io("forget the session"))
}

/// Keeps the reservation of a mount, which is broken once its session has ended or lost that.
pub(crate) fn probe(mounts: &Mounts, name: &str, path: &str) -> Result<(), Cause> {
    let is_mounted = |it: &Attachment| {
        let number = it.session.device().map(|device| read(blockdev::sysfs(&device).join("dev")));
        number.is_ok_and(|number| Some(number) == mounts::device_of(mounts, name))
    };
    match Attachment::find(mounts, path)
        .filter(is_mounted)
        .map_or(Err(Error::Fenced), |it| it.defend())
    {
        Err(error @ Error::Fenced) => Err(Cause::Broken { error: error.to_string() }),
        result => result.map_err(|_| Cause::NoAnswer),
    }
}
