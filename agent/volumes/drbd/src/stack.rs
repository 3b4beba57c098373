//! The files and kernel devices of one copy.

mod damage;

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{self, sleep};
use std::time::Duration;

use blockdev::{Activity, MappedDevice};
use replication::{Device, Disk, Link, Resource};

use crate::netlink::{Minor, Status};
use crate::{Error, UsedBlocks, crypt, data, flush_filter, host, metadata};

/// Sizes are rounded up to this.
const UNIT_BYTES: u64 = 1 << 20;
/// The same on every disk, so that both copies accept the same direct IO.
const SECTOR_BYTES: u32 = 512;
/// The time in which the peer hears of a failed disk, and begins a newer history.
const NOTIFICATION_TIME: Duration = Duration::from_secs(1);
/// How long the caller waits for a new table of a device in use.
const EXCHANGE_TIME: Duration = Duration::from_secs(1);

/// The secrets that the members of a volume share.
#[derive(Clone)]
pub struct Key {
    /// For AES-256 in XTS mode.
    pub cipher: [u8; 64],
    /// Authenticates the connection; at most 31 characters.
    pub handshake: String,
}

/// The size of the device for a volume of this size.
#[must_use]
pub fn stored_bytes(size_bytes: u64) -> u64 {
    size_bytes.next_multiple_of(UNIT_BYTES)
}

/// Whether a condition comes true within 3 s.
fn soon(condition: impl Fn() -> bool) -> bool {
    (0..30).any(|_| {
        let is_true = condition();
        sleep(Duration::from_millis(if is_true { 0 } else { 100 }));
        is_true
    })
}

/// One copy.
#[derive(Clone)]
pub struct Stack {
    /// Has the files, or the link `copy` to their directory.
    dir: PathBuf,
    /// Points to the device for pods while that is open. A reboot empties its directory.
    link: PathBuf,
    /// The TCP port, which is also the minor number.
    port: u16,
    key: Key,
    /// Known once the drivers are loaded.
    family: Option<u16>,
    /// See [`Resource::is_flushed`].
    is_flushed: bool,
    opening: Arc<Mutex<()>>,
}

impl Stack {
    /// It touches nothing yet.
    #[must_use]
    pub fn new(dir: PathBuf, link: PathBuf, port: u16, key: Key) -> Self {
        Self { dir, link, port, key, family: None, is_flushed: false, opening: Arc::default() }
    }

    fn minor(&mut self) -> io::Result<Minor> {
        let family = self.family.map_or_else(host::load, Ok)?;
        self.family = Some(family);
        Ok(Minor { family, number: self.port.into() })
    }

    fn run(
        &mut self,
        op: &'static str,
        call: impl FnOnce(Minor) -> io::Result<()>,
    ) -> Result<(), Error> {
        self.minor().and_then(call).map_err(Error::of(op))
    }

    fn crypt_name(&self) -> MappedDevice {
        MappedDevice(format!("quelea-{}", self.port))
    }

    fn device(&self) -> PathBuf {
        format!("/dev/drbd{}", self.port).into()
    }

    fn dir(&self) -> PathBuf {
        self.dir.join("copy").read_link().unwrap_or_else(|_| self.dir.clone())
    }

    fn file(&self, kind: &str, files: u64) -> PathBuf {
        self.dir().join(format!("{kind}.{files}"))
    }

    /// Has `ATTACH_ID FILES LOOP_DEVICE` of the current attach.
    fn attach_file(&self) -> PathBuf {
        self.link.with_added_extension("attach")
    }

    fn attachment(&self) -> Option<(u64, u64, PathBuf)> {
        let text = fs::read_to_string(self.attach_file()).ok()?;
        let mut words = text.split(' ');
        Some((words.next()?.parse().ok()?, words.next()?.parse().ok()?, words.next()?.into()))
    }

    /// The number of the complete files; 0 if there are none.
    fn files(&self) -> u64 {
        let entries = fs::read_dir(self.dir()).into_iter().flatten().flatten();
        let number =
            |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix("meta.")?.parse().ok();
        entries.filter_map(number).max().unwrap_or(0)
    }

    fn data(&self) -> io::Result<File> {
        blockdev::open_rw(self.file("data", self.files()))
    }

    /// The attributes of the file with the data.
    pub fn data_file(&self) -> io::Result<fs::Metadata> {
        fs::metadata(self.file("data", self.files()))
    }

    /// The requests of an attached copy to its disk: for the data, and for the meta data.
    #[must_use]
    pub fn activity(&self) -> Vec<Activity> {
        let below = fs::read_dir(blockdev::sysfs(&self.device()).join("slaves"));
        below.into_iter().flatten().flatten().map(|it| Activity::of(&it.path())).collect()
    }

    /// What a blank copy has to fetch from this one.
    ///
    /// # Errors
    /// This one is connected, so that later writes would not reach its bitmap, or is unusable.
    pub fn used_blocks(&mut self) -> Result<UsedBlocks, Error> {
        let mut list = || {
            let status = self.minor()?.status()?.filter(|Status { resource, .. }| {
                resource.link < Link::Resyncing && resource.disk >= Disk::Consistent
            });
            let uuid = status.and_then(|it| it.uuid).ok_or(io::ErrorKind::ResourceBusy)?;
            data::used(&self.data()?).map(|ranges| UsedBlocks { uuid, ranges })
        };
        list().map_err(Error::of("list the used blocks"))
    }

    /// Frees the unused space of a copy that is not attached.
    pub fn release_space(&self) -> Result<(), Error> {
        self.data().and_then(|it| data::release(&it)).map_err(Error::of("free its unused space"))
    }

    /// Makes a copy synchronous that an earlier release has attached.
    pub fn upgrade(&self) -> Result<(), Error> {
        let done = self.data().and_then(|it| data::make_synchronous(&it));
        done.map(drop).map_err(Error::of("make its file synchronous"))
    }

    /// Looks at the copy. While it is in the kernel, this does not wait for its disk.
    ///
    /// # Errors
    /// The kernel does not answer.
    pub fn observe(&mut self) -> Result<Device, Error> {
        let failed = Error::of("read the state of the copy");
        let Some((attach, files, data)) = self.attachment() else {
            let files = self.files();
            let file_bytes = fs::metadata(self.file("data", files)).map_or(0, |data| data.len());
            let meta = File::open(self.file("meta", files));
            let is_consistent = meta.and_then(|it| metadata::is_consistent(&it)).unwrap_or(false);
            return Ok(Device { files, file_bytes, is_consistent, resource: None });
        };
        let status = self.minor().and_then(Minor::status).map_err(failed)?;
        let size = blockdev::sysfs(&data).join("size");
        let sectors =
            fs::read_to_string(size).ok().and_then(|text| text.trim().parse::<u64>().ok());
        // A device without its table, link or filter has to be opened or closed again.
        let open = self.crypt_name().bytes();
        let is_whole = flush_filter::is_only_user(&self.device(), open)
            && (open.is_none() || self.link.is_symlink());
        let open_bytes = if is_whole { open.unwrap_or(0) } else { 1 };
        // An attach that was interrupted shows as one without a disk.
        let resource = status.map(|status| status.resource).unwrap_or_default();
        let is_consistent = resource.disk >= Disk::Consistent;
        let resource =
            Some(Resource { attach, open_bytes, is_flushed: self.is_flushed, ..resource });
        Ok(Device { files, file_bytes: sectors.unwrap_or(0) * 512, is_consistent, resource })
    }

    /// Replaces the files with blank ones. Without `used`, they will fetch every block.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn create(
        &mut self,
        files: u64,
        bytes: u64,
        used: Option<&UsedBlocks>,
    ) -> Result<(), Error> {
        self.delete()?;
        let create = || {
            let data = File::create_new(self.file("data", files))?;
            data::reserve(&data, bytes)?;
            data.set_len(bytes).and_then(|()| data.sync_all())?;
            // The copy exists once its meta data has its name.
            let draft = self.file("draft", files);
            metadata::create(&File::create_new(&draft)?, bytes, used)?;
            fs::rename(draft, self.file("meta", files))?;
            File::open(self.dir())?.sync_all()
        };
        create().map_err(Error::of("create the files of the copy"))
    }

    /// Deletes the files.
    ///
    /// # Errors
    /// The disk fails.
    pub fn delete(&mut self) -> Result<(), Error> {
        let delete = |prefix: &str| {
            let is_meant =
                |entry: &fs::DirEntry| entry.file_name().to_string_lossy().starts_with(prefix);
            let mut entries = fs::read_dir(self.dir())?.flatten().filter(is_meant);
            entries.try_for_each(|entry| fs::remove_file(entry.path()))?;
            File::open(self.dir())?.sync_all()
        };
        let deleted = ["meta.", "draft.", "data.", "lost."].into_iter().try_for_each(delete);
        deleted.map_err(Error::of("delete the files of the copy"))
    }

    /// Calls `fill` with the decrypted device of files that are not attached.
    ///
    /// # Errors
    /// The device cannot be set up or removed. The result of `fill` is the inner one.
    pub fn fill<T>(&mut self, fill: impl FnOnce(&Path) -> T) -> Result<T, Error> {
        let run = |stack: &mut Self| {
            stack.minor()?;
            let data = stack.data()?;
            let (_guard, below) = blockdev::attach_loop(&data, None)?;
            let opened =
                crypt::open(&stack.crypt_name(), &below, data.metadata()?.len(), &stack.key);
            let result = opened.map(|device| fill(&device));
            // udev may have it open for a moment.
            soon(|| crypt::close(&stack.crypt_name()).is_ok());
            crypt::close(&stack.crypt_name()).and_then(|()| data.sync_all()).and(result)
        };
        run(self).map_err(Error::of("set up the encrypted device"))
    }

    /// Hands the files to the kernel under the new id `attach`. `link_mbit` is the speed of the
    /// link to the other copy, or 0 if that is unknown.
    ///
    /// # Errors
    /// The disk or the kernel fails. The copy may then show as one without a disk.
    pub fn attach(&mut self, attach: u64, was_current: bool, link_mbit: u64) -> Result<(), Error> {
        let files = self.files();
        let (data, meta) = (self.file("data", files), self.file("meta", files));
        let record = self.attach_file();
        self.is_flushed = false;
        self.run("attach the copy", |minor| {
            if minor.status()?.is_some() {
                return Err(io::Error::other(format!("/dev/drbd{} is in use", minor.number)));
            }
            let meta = blockdev::open_rw(meta)?;
            metadata::recover(&meta, was_current)?;
            let data = blockdev::open_rw(data)?;
            // A copy of an earlier release may not fit. It keeps direct IO, because a loop device
            // takes a short buffered write for a complete one.
            let sector_bytes =
                data::reserve(&data, data.metadata()?.len()).ok().map(|()| SECTOR_BYTES);
            let is_synchronous = data::make_synchronous(&data)?;
            // The page cache may have writes that the disk has refused.
            rustix::fs::fadvise(&data, 0, None, rustix::fs::Advice::DontNeed)?;
            let (data, meta) =
                (blockdev::attach_loop(&data, sector_bytes)?, blockdev::attach_loop(&meta, None)?);
            record.parent().map_or(Ok(()), fs::create_dir_all)?;
            abi::file::replace(
                &record,
                format!("{attach} {files} {}", data.1.display()).as_bytes(),
            )?;
            minor.attach(&data.1, &meta.1, is_synchronous, link_mbit)
        })
    }

    /// Removes the copy from the kernel. `kill` must kill every process that uses it, because
    /// DRBD may report a frozen write as done.
    ///
    /// # Errors
    /// It is still mounted, but takes no more writes. Repeat the call.
    pub fn down(&mut self, kill: impl Fn() -> io::Result<()>) -> Result<(), Error> {
        let (name, link, record) = (self.crypt_name(), self.link.clone(), self.attach_file());
        let (device, below) = (self.device(), self.activity());
        self.run("stop the copy", |minor| {
            let _ = fs::remove_file(link);
            let is_open = name.bytes().is_some();
            if is_open {
                kill()?;
            }
            if let Some(status) = minor.status()? {
                let Resource { is_primary, disk, link, .. } = status.resource;
                if is_primary && disk == Disk::Diskless && link >= Link::Resyncing {
                    sleep(NOTIFICATION_TIME);
                }
                minor.disconnect()?;
                if is_primary {
                    if disk > Disk::Diskless && is_open {
                        minor.suspend()?;
                        if !soon(|| !below.iter().any(Activity::is_busy)) {
                            return Err(io::ErrorKind::ResourceBusy.into());
                        }
                        minor.force_detach()?;
                        // A pod may have started meanwhile.
                        kill()?;
                    }
                    minor.resume()?;
                }
                crypt::close(&name)?;
                flush_filter::remove_others(&device, 0)?;
                minor.down()?;
            }
            fs::remove_file(record)
        })
    }

    /// Looks for the peer. `pair` is the same on both, and differs for other files.
    ///
    /// # Errors
    /// The kernel refuses.
    pub fn connect(
        &mut self,
        addresses: (SocketAddr, SocketAddr),
        pair: u64,
        discard: bool,
    ) -> Result<(), Error> {
        self.is_flushed = false;
        let secret = format!("{}{pair:x}", self.key.handshake);
        self.run("connect to the other copy", |minor| minor.connect(addresses, &secret, discard))
    }

    /// Whether the copy looks for its peer at other addresses than these.
    pub fn has_other_addresses(&mut self, own: SocketAddr, peer: SocketAddr) -> bool {
        let status = self.minor().and_then(Minor::status).ok().flatten();
        status.is_some_and(|it| it.resource.link == Link::Connecting && !it.connects(own, peer))
    }

    /// Drops the connection. A primary freezes.
    ///
    /// # Errors
    /// The kernel refuses, here and in the following steps.
    pub fn disconnect(&mut self) -> Result<(), Error> {
        self.run("disconnect from the other copy", Minor::disconnect)
    }

    /// Writes what the disk has cached. A failure detaches the copy, since it is reported only
    /// once.
    pub fn flush(&mut self) -> Result<(), Error> {
        let flushed = self.data().and_then(|data| data.sync_all());
        self.is_flushed = flushed.is_ok();
        self.run("flush the copy", |minor| flushed.inspect_err(|_| drop(minor.force_detach())))
    }

    /// Makes the copy the primary.
    pub fn promote(&mut self, force: bool) -> Result<(), Error> {
        self.run("promote the copy", |minor| minor.promote(force))
    }

    /// Makes the copy a secondary.
    pub fn demote(&mut self) -> Result<(), Error> {
        self.run("demote the copy", Minor::demote)
    }

    /// Lets frozen IO go on.
    pub fn resume(&mut self) -> Result<(), Error> {
        self.run("resume IO", Minor::resume)
    }

    /// Grows the data file of an attached copy.
    pub fn grow(&mut self, bytes: u64) -> Result<(), Error> {
        let grow = || {
            let (_, files, device) = self.attachment().ok_or(io::ErrorKind::NotFound)?;
            let data = blockdev::open_rw(self.file("data", files))?;
            // The size is decided, and was checked against the disk. The next attach tries again.
            let _ = data::reserve(&data, bytes);
            data.set_len(bytes.max(data.metadata()?.len())).and_then(|()| data.sync_all())?;
            blockdev::grow_loop(&blockdev::open_rw(device)?)
        };
        grow().map_err(Error::of("grow the file of the copy"))
    }

    /// Grows the replicated device to the size of both files.
    pub fn resize(&mut self) -> Result<(), Error> {
        self.run("grow the replicated device", Minor::resize)
    }

    /// Provides the device for pods with this size.
    pub fn open(&mut self, bytes: u64) -> Result<(), Error> {
        // A new table waits for the IO in flight. If that freezes, the caller has to resume it.
        let ((sender, result), mut stack) = (mpsc::sync_channel(1), self.clone());
        let patience = if self.link.is_symlink() { EXCHANGE_TIME } else { Duration::MAX };
        let thread =
            thread::Builder::new().spawn(move || sender.send(stack.open_now(bytes)).is_ok());
        let busy = |_| Err(io::ErrorKind::ResourceBusy.into());
        let opened = thread.and_then(|_| result.recv_timeout(patience).unwrap_or_else(busy));
        opened.map_err(Error::of("set up the encrypted device"))
    }

    fn open_now(&mut self, bytes: u64) -> io::Result<()> {
        let opening = self.opening.clone();
        let _turn = opening.try_lock().map_err(|_| io::ErrorKind::ResourceBusy)?;
        let is_new = !self.link.is_symlink();
        self.minor()?.freeze_without_data()?;
        let is_synchronous = data::make_synchronous(&self.data()?)?;
        let filter = flush_filter::open(&self.device(), bytes, is_synchronous)?;
        let device = crypt::open(&self.crypt_name(), &filter.path()?, bytes, &self.key)?;
        // An earlier release, after a rollback, would not remove it.
        filter.remove_when_closed()?;
        if is_new {
            symlink(device, &self.link)?;
        }
        flush_filter::remove_others(&self.device(), bytes)
    }

    /// Removes the device for pods. That fails while it is mounted.
    pub fn close(&mut self) -> Result<(), Error> {
        let _ = fs::remove_file(&self.link);
        crypt::close(&self.crypt_name())
            .and_then(|()| flush_filter::remove_others(&self.device(), 0))
            .map_err(Error::of("remove the encrypted device"))
    }
}
