//! The files and kernel devices of one copy.

use std::fs::{self, File};
use std::io;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use blockdev::MappedDevice;
use replication::{Device, Disk, Link, Resource};

use crate::netlink::Minor;
use crate::{Error, crypt, host, metadata};

/// Sizes are rounded up to this.
const UNIT_BYTES: u64 = 1 << 20;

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

/// One copy.
pub struct Stack {
    /// Has the files.
    dir: PathBuf,
    /// Points to the device for pods while that is open. A reboot empties its directory.
    link: PathBuf,
    /// The TCP port, which is also the minor number.
    port: u16,
    key: Key,
    /// Known once the drivers are loaded.
    family: Option<u16>,
}

impl Stack {
    /// It touches nothing yet.
    #[must_use]
    pub fn new(dir: PathBuf, link: PathBuf, port: u16, key: Key) -> Self {
        Self { dir, link, port, key, family: None }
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

    fn file(&self, kind: &str, files: u64) -> PathBuf {
        self.dir.join(format!("{kind}.{files}"))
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
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let number =
            |entry: fs::DirEntry| entry.file_name().to_str()?.strip_prefix("meta.")?.parse().ok();
        entries.filter_map(number).max().unwrap_or(0)
    }

    /// The disk space that the copy takes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        fs::metadata(self.file("data", self.files())).map_or(0, |data| data.blocks() * 512)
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
            return Ok(Device { files, file_bytes, resource: None });
        };
        let status = self.minor().and_then(Minor::status).map_err(failed)?;
        let size = Path::new("/sys/block").join(data.file_name().unwrap_or_default()).join("size");
        let sectors =
            fs::read_to_string(size).ok().and_then(|text| text.trim().parse::<u64>().ok());
        // A device without a table, or without its link, has to be opened or closed again.
        let open = self.crypt_name().bytes();
        let open_bytes =
            open.map_or(0, |bytes| if self.link.is_symlink() { bytes.max(1) } else { 1 });
        // An attach that was interrupted shows as one without a disk.
        let resource = status.map(|status| status.resource).unwrap_or_default();
        let resource = Some(Resource { attach, open_bytes, ..resource });
        Ok(Device { files, file_bytes: sectors.unwrap_or(0) * 512, resource })
    }

    /// Replaces the files with blank ones.
    ///
    /// # Errors
    /// The disk fails or is full.
    pub fn create(&mut self, files: u64, bytes: u64) -> Result<(), Error> {
        self.delete()?;
        let create = || {
            let data = File::create_new(self.file("data", files))?;
            data.set_len(bytes).and_then(|()| data.sync_all())?;
            // The copy exists once its meta data has its name.
            let draft = self.file("draft", files);
            metadata::create(&File::create_new(&draft)?)?;
            fs::rename(draft, self.file("meta", files))?;
            File::open(&self.dir)?.sync_all()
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
            let mut entries = fs::read_dir(&self.dir)?.flatten().filter(is_meant);
            entries.try_for_each(|entry| fs::remove_file(entry.path()))?;
            File::open(&self.dir)?.sync_all()
        };
        let deleted = ["meta.", "draft.", "data."].into_iter().try_for_each(delete);
        deleted.map_err(Error::of("delete the files of the copy"))
    }

    /// Calls `fill` with the decrypted device of files that are not attached.
    ///
    /// # Errors
    /// The device cannot be set up or removed. The result of `fill` is the inner one.
    pub fn fill<T>(&mut self, fill: impl FnOnce(&Path) -> T) -> Result<T, Error> {
        let run = |stack: &mut Self| {
            stack.minor()?;
            let data = blockdev::open_rw(stack.file("data", stack.files()))?;
            let (_guard, below) = blockdev::attach_loop(&data)?;
            let opened =
                crypt::open(&stack.crypt_name(), &below, data.metadata()?.len(), &stack.key);
            let result = opened.map(|device| fill(&device));
            // udev may have it open for a moment.
            let pause = || std::thread::sleep(std::time::Duration::from_millis(100));
            (0..50).find(|_| crypt::close(&stack.crypt_name()).inspect_err(|_| pause()).is_ok());
            crypt::close(&stack.crypt_name()).and_then(|()| data.sync_all()).and(result)
        };
        run(self).map_err(Error::of("set up the encrypted device"))
    }

    /// Hands the files to the kernel under the new id `attach`.
    ///
    /// # Errors
    /// The disk or the kernel fails. The copy may then show as one without a disk.
    pub fn attach(&mut self, attach: u64, was_current: bool) -> Result<(), Error> {
        let files = self.files();
        let (data, meta) = (self.file("data", files), self.file("meta", files));
        let record = self.attach_file();
        self.run("attach the copy", |minor| {
            if minor.status()?.is_some() {
                return Err(io::Error::other(format!("/dev/drbd{} is in use", minor.number)));
            }
            let meta = blockdev::open_rw(meta)?;
            metadata::recover(&meta, was_current)?;
            let (data, meta) =
                (blockdev::attach_loop(&blockdev::open_rw(data)?)?, blockdev::attach_loop(&meta)?);
            record.parent().map_or(Ok(()), fs::create_dir_all)?;
            abi::file::replace(
                &record,
                format!("{attach} {files} {}", data.1.display()).as_bytes(),
            )?;
            minor.attach(&data.1, &meta.1)
        })
    }

    /// Removes the copy from the kernel. `kill` must kill every process that uses it, because
    /// DRBD may report a frozen write as done.
    ///
    /// # Errors
    /// It is still mounted, but takes no more writes. Repeat the call.
    pub fn down(&mut self, kill: impl Fn() -> io::Result<()>) -> Result<(), Error> {
        let (name, link, record) = (self.crypt_name(), self.link.clone(), self.attach_file());
        self.run("stop the copy", |minor| {
            let _ = fs::remove_file(link);
            let is_open = name.bytes().is_some();
            if is_open {
                kill()?;
            }
            if let Some(status) = minor.status()? {
                minor.disconnect()?;
                if status.resource.is_primary {
                    if status.resource.disk > Disk::Diskless && is_open {
                        minor.force_detach()?;
                        // A pod may have started meanwhile.
                        kill()?;
                    }
                    minor.resume()?;
                }
                crypt::close(&name)?;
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

    /// Writes what the disk has cached.
    pub fn flush(&mut self) -> Result<(), Error> {
        let data = File::open(self.file("data", self.files()));
        data.and_then(|data| data.sync_all()).map_err(Error::of("flush the copy"))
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
        let opened = crypt::open(&self.crypt_name(), &self.device(), bytes, &self.key);
        let linked = opened
            .and_then(|to| if self.link.is_symlink() { Ok(()) } else { symlink(to, &self.link) });
        linked.map_err(Error::of("set up the encrypted device"))
    }

    /// Removes the device for pods. That fails while it is mounted.
    pub fn close(&mut self) -> Result<(), Error> {
        let _ = fs::remove_file(&self.link);
        crypt::close(&self.crypt_name()).map_err(Error::of("remove the encrypted device"))
    }
}
