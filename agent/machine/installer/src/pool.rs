//! The disks of a pool (ADR 038). They have no partitions, and each layer shows the pool's id.
//!
//! ```text
//! one disk, or md RAID1 ─▶ LUKS2, on an encrypted node ─▶ dm-linear, for snapshots ─▶ ext4
//! ```

use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::path::{Path, PathBuf};

use blockdev::{MappedDevice, POOL_DEVICE_PREFIX, Target};
use bootdisk::md::{self, DATA_AT, Member};
use client::types::Disk;
use initd::machine::disk::mirror::Array;
use initd::machine::disk::{self, Candidate, Content, SuperblockProbe, encrypted, luks, scan};
use rustix::mount::{MountFlags, UnmountFlags};

use crate::mirror::{self, Health};
use crate::{Error, Fsck, Result, disks, random};

/// With the id, it fills ext4's label.
const LABEL_PREFIX: &str = "quelea-p";
const DISK_BYTES_MIN: u64 = 256 << 20;
const OLD_KEY_FILE: &str = "/run/quelea/old-disk.key";

pub(crate) fn id_of(content: &Content) -> Option<String> {
    match content {
        Content::Mirror(member) if member.is_pool => {
            Some(identity::hex::encode(&member.array[..4]))
        }
        Content::Ext(SuperblockProbe::Other(label)) | Content::Encrypted(label) => {
            label.strip_prefix(LABEL_PREFIX).filter(|id| storage::pools::is_id(id)).map(Into::into)
        }
        _ => None,
    }
}

/// The role of a disk in a pool that is in use.
pub(crate) fn role(disk: &Candidate) -> Option<String> {
    let pool = PoolDisks::new(&id_of(&disk.content)?);
    match disk.content {
        Content::Mirror(_) => mirror::role(pool.array(), &disk.name).map(|it| format!("pool {it}")),
        _ => MappedDevice::above(disk.name.as_ref()).ok()?.pop().map(|_| "pool".into()),
    }
}

/// The devices of one pool, whether they exist or not.
pub struct PoolDisks {
    pub id: String,
    array: String,
    decrypted: MappedDevice,
    top: MappedDevice,
}

impl PoolDisks {
    #[must_use]
    pub fn new(id: &str) -> Self {
        Self {
            id: id.into(),
            array: format!("md_{id}"),
            decrypted: MappedDevice(format!("quelea_decrypted_{id}")),
            top: MappedDevice([POOL_DEVICE_PREFIX, id].concat()),
        }
    }

    /// The pool that a disk holds.
    pub fn on(disk: &Disk) -> Result<Self> {
        let found = scan::all().into_iter().find(|it| it.name == disk.name);
        let id = found.and_then(|it| id_of(&it.content));
        id.map(|id| Self::new(&id)).ok_or_else(|| Error::NoPool { disk: disks::name(disk) })
    }

    /// Formats one disk, or two as a mirror.
    pub fn create(chosen: &[&Disk], wipe: bool) -> Result<Self> {
        let smallest = match *chosen {
            [one] => one,
            [one, other] if one != other => std::cmp::min_by_key(one, other, |disk| disk.bytes),
            _ => return Err(Error::DiskCount),
        };
        if smallest.bytes < DISK_BYTES_MIN {
            return Err(Error::TooSmall { disk: disks::name(smallest), mib: DISK_BYTES_MIN >> 20 });
        }
        disks::make_blank(chosen, wipe)?;
        let array: [u8; 16] = random()?;
        let pool = Self::new(&identity::hex::encode(&array[..4]));
        let format = || {
            let mut device = Path::new("/dev").join(&smallest.name);
            if chosen.len() == 2 {
                let bytes = mirror::member_bytes(smallest.bytes) - DATA_AT;
                for (number, disk) in (0..).zip(chosen) {
                    write_member(&disk.name, &Member::first(array, number, bytes, true))?;
                }
                device = pool.assemble(None)?;
            }
            if encrypted::is_open() {
                luks::format(&device, &pool.label()).map_err(Error::io("encrypt the pool"))?;
                device = pool.decrypt(device)?;
            }
            disk::format_pool(&device, &pool.label()).map_err(Error::io("format the pool"))
        };
        format().inspect_err(|_| pool.stop()).map(|()| pool)
    }

    fn label(&self) -> String {
        [LABEL_PREFIX, &self.id].concat()
    }

    #[must_use]
    pub fn array(&self) -> Array<'_> {
        Array(&self.array)
    }

    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.decrypted.path().is_ok()
    }

    fn find(&self) -> Vec<Candidate> {
        scan::all().into_iter().filter(|it| id_of(&it.content).as_ref() == Some(&self.id)).collect()
    }

    /// Returns its disk or mirror. `only_current` is a member that has run without the other.
    fn assemble(&self, only_current: Option<u32>) -> Result<PathBuf> {
        let found = self.find();
        let mut members = members(&found);
        match found.as_slice() {
            [] => return Err(Error::PoolMissing),
            [one] if members.is_empty() => return Ok(Path::new("/dev").join(&one.name)),
            _ if members.is_empty() => return Err(Error::PoolCloned),
            _ => members.retain(|(_, it)| only_current.is_none_or(|number| it.number == number)),
        }
        let (names, members): (Vec<String>, Vec<Member>) = members.into_iter().unzip();
        let chosen = Vec::from_iter(md::choose(&members).into_iter().map(|at| names[at].clone()));
        if chosen.is_empty() {
            return Err(Error::PoolOutdated);
        }
        self.array().assemble(&chosen).map_err(Error::io("start its mirror"))?;
        Ok(Path::new("/dev").join(&self.array))
    }

    fn decrypt(&self, device: PathBuf) -> Result<PathBuf> {
        if !has_luks(&device)? {
            return Ok(device);
        }
        luks::open(&device, &self.decrypted).map_err(|error| {
            match luks::check_key(&device, luks::KEY_FILE) {
                Ok(()) => Error::io("decrypt it")(error),
                Err(_) => Error::PoolKey,
            }
        })
    }

    /// Has an encrypted pool open with this node's key, in place of `key`.
    pub fn take_over(&self, key: Option<&str>) -> Result<()> {
        let device = self.assemble(None)?;
        if !has_luks(&device)? || luks::check_key(&device, luks::KEY_FILE).is_ok() {
            return Ok(());
        }
        let fits = |key: &str| {
            let written = luks::write_key(OLD_KEY_FILE, key.as_bytes());
            written.and_then(|()| luks::check_key(&device, OLD_KEY_FILE)).is_ok()
        };
        let result = match encrypted::is_open() && key.is_some_and(fits) {
            true => {
                luks::take_over(&device, OLD_KEY_FILE).map_err(Error::io("change the pool's key"))
            }
            false => Err(Error::PoolKey),
        };
        let _ = fs::remove_file(OLD_KEY_FILE);
        result.inspect_err(|_| self.stop())
    }

    /// Mounts it, unless it is mounted there.
    pub fn mount(&self, point: &Path, only_current: Option<u32>) -> Result<()> {
        if MappedDevice::under(point).is_ok_and(|it| it.as_ref() == Some(&self.top)) {
            return Ok(());
        }
        let device = self.open(only_current)?;
        if !disk::is_intact(&device, &self.label()).map_err(Error::io("read it"))? {
            return Err(Error::PoolDamaged);
        }
        let mount = || {
            let bytes = File::open(&device)?.seek(io::SeekFrom::End(0))?;
            let top = self.top.set_table(&[Target::linear(&device, 0, bytes)])?;
            fs::create_dir_all(point)?;
            let flags = MountFlags::NOATIME | MountFlags::NODEV | MountFlags::NOSUID;
            rustix::mount::mount(&top, point, "ext4", flags, c"errors=remount-ro,prjquota")?;
            // The data is usable all the same, and the next mount tries again.
            let _ = disk::grow_volume(&top, point);
            Ok(())
        };
        mount().map_err(Error::io("mount it"))
    }

    /// Returns the device with the file system, once no earlier mount can write to it.
    fn open(&self, only_current: Option<u32>) -> Result<PathBuf> {
        blockdev::load_modules(&["dm_mod"]).map_err(Error::io("load the device mapper"))?;
        if self.top.path().is_ok() {
            self.stop();
        }
        if self.top.path().is_ok() {
            return Err(Error::PoolBusy);
        }
        self.decrypt(self.assemble(only_current)?)
    }

    /// Unmounts it, and removes those devices that nothing uses any more.
    pub fn close(&self, point: &Path) {
        let _ = rustix::mount::unmount(point, UnmountFlags::DETACH);
        // That also ends the copies of the mount in other namespaces.
        let _ = fs::remove_dir(point);
        self.stop();
    }

    fn stop(&self) {
        let _ = blockdev::snapshot::Origin::try_lock(&self.top).and_then(|it| it.discard_all());
        let removed = self.top.remove().and_then(|()| self.decrypted.remove());
        let _ = removed.and_then(|()| self.array().set("array_state", "clear"));
    }

    /// Runs e2fsck on a pool that is not mounted.
    pub fn repair(&self, program: &Fsck, only_current: Option<u32>) -> Result<String> {
        program.run(&self.open(only_current)?)
    }

    /// The number of the only member of its mirror that is in sync.
    #[must_use]
    pub fn only_current(&self) -> Option<u32> {
        let mut current = mirror::attached(self.array());
        current.retain(|(_, state)| state.contains("in_sync") && !state.contains("faulty"));
        let [(name, _)] = current.as_slice() else { return None };
        let start =
            bootdisk::Device::read_vec(&File::open(Path::new("/dev").join(name)).ok()?, 0, 8192);
        Member::parse(&start.ok()?).map(|member| member.number)
    }

    /// Rebuilds its degraded mirror onto another disk.
    pub fn replace(&self, disk: &Disk, wipe: bool) -> Result<()> {
        if mirror::check(self.array()).ok_or(Error::NoMirror)? != Health::Degraded {
            return Err(Error::MirrorComplete);
        }
        let member = mirror::new_member(self.array(), members(&self.find()))?;
        let bytes = member.data_bytes + DATA_AT;
        if disk.bytes < bytes {
            return Err(Error::TooSmall { disk: disks::name(disk), mib: bytes >> 20 });
        }
        disks::make_blank(&[disk], wipe)?;
        write_member(&disk.name, &member)?;
        mirror::recover(self.array(), &disk.name)
    }

    /// Rebuilds onto a member that was absent. One that has run alone may have data of its own.
    pub fn rejoin(&self) -> Result<()> {
        let all = members(&self.find());
        let is_behind = |(name, it): &&(String, Member)| {
            !it.ran_alone() && mirror::role(self.array(), name).is_none()
        };
        let Some((name, _)) = all.iter().find(is_behind).cloned() else { return Ok(()) };
        write_member(&name, &mirror::new_member(self.array(), all)?)?;
        mirror::recover(self.array(), &name)
    }
}

fn members(disks: &[Candidate]) -> Vec<(String, Member)> {
    let member = |disk: &Candidate| match &disk.content {
        Content::Mirror(member) => Some((disk.name.clone(), member.clone())),
        _ => None,
    };
    disks.iter().filter_map(member).collect()
}

fn write_member(disk: &str, member: &Member) -> Result<()> {
    member.write(&disks::claim(disk)?, 0, random()?).map_err(Error::disk("write", disk))
}

fn has_luks(device: &Path) -> Result<bool> {
    let start = File::open(device).and_then(|it| bootdisk::Device::read_vec(&it, 0, 4));
    Ok(start.map_err(Error::io("read it"))? == b"LUKS")
}
