//! Partitions blank disks, and writes an installation to them.

use std::fs::File;
use std::io::{self, Seek as _};
use std::sync::Arc;

use bootdisk::md::{DATA_AT, Member};
use bootdisk::table::{self, ALIGN_BYTES, Kind, Partition, Table};
use bootdisk::{ESP_BYTES, Esp, Purpose, Slot};
use initd::machine::disk::{encrypted, format_state, scan};

use crate::{Error, Payload, Result, disks, random};

/// The offset of the state partition.
pub(crate) const STATE_AT: u64 = ALIGN_BYTES + ESP_BYTES;

/// A disk between its first write and its partition table.
pub(crate) struct NewDisk<'a> {
    name: &'a str,
    pub(crate) file: Arc<File>,
    bytes: u64,
}

impl<'a> NewDisk<'a> {
    pub(crate) fn claim(name: &'a str) -> Result<Self> {
        let mut file = disks::claim(name)?;
        let bytes = file.seek(io::SeekFrom::End(0)).map_err(Error::disk("measure", name))?;
        Ok(Self { name, file: Arc::new(file), bytes })
    }

    /// The most that its state partition can have.
    pub(crate) fn room(&self) -> u64 {
        table::usable_end(self.bytes).saturating_sub(STATE_AT)
    }

    pub(crate) fn failed(&self) -> impl FnOnce(io::Error) -> Error {
        Error::disk("write", self.name)
    }

    /// Marks the disk as unfinished, and makes its boot partition.
    pub(crate) fn begin(&self, id: u32) -> Result<Esp> {
        table::begin(&*self.file, id).map_err(self.failed())?;
        let (sector_bytes, purpose) = (scan::sector_bytes(self.name), (id, Purpose::Installation));
        Esp::format(self.file.clone(), ALIGN_BYTES..STATE_AT, sector_bytes, purpose)
            .map_err(self.failed())
    }

    /// Writes the partition table, with a state partition of this kind and size.
    pub(crate) fn finish(self, state: Option<(Kind, u64)>) -> Result<()> {
        let state = state.map(|(kind, bytes)| (kind, STATE_AT..STATE_AT + bytes));
        let ranges = [(Kind::Boot, ALIGN_BYTES..STATE_AT)].into_iter().chain(state);
        let partitions = ranges.map(|(kind, range)| Ok(Partition { kind, range, guid: random()? }));
        let table = Table {
            disk_bytes: self.bytes,
            sector_bytes: scan::sector_bytes(self.name),
            guid: random()?,
            partitions: partitions.collect::<Result<_>>()?,
        };
        table.commit(&*self.file).map_err(self.failed())?;
        disks::reread(self.name, &self.file)
    }
}

/// Fills a new boot partition.
pub(crate) fn fill(esp: &Esp, Payload { boot, node }: &Payload) -> io::Result<()> {
    esp.write_slot(Slot::A, boot)?;
    esp.write_loader(boot)?;
    match encrypted::is_used_by(node) {
        true => esp.write_node_files(1, &encrypted::public_part(node)),
        false => esp.write_node_files(1, node),
    }
}

pub(crate) fn install(names: &[String], has_state: bool, id: u32, payload: &Payload) -> Result<()> {
    let disks: Vec<NewDisk<'_>> =
        names.iter().map(|name| NewDisk::claim(name)).collect::<Result<_>>()?;
    for disk in &disks {
        fill(&disk.begin(id)?, payload).map_err(disk.failed())?;
    }
    let room = disks.iter().map(NewDisk::room).min().unwrap_or(0);
    let state = match disks.len() {
        _ if !has_state => None,
        1 => Some((Kind::State, room)),
        _ => Some((Kind::Mirror, crate::mirror::member_bytes(room))),
    };
    if let Some((kind, bytes)) = state {
        let at = STATE_AT + if kind == Kind::Mirror { DATA_AT } else { 0 };
        let places: Vec<(&File, u64)> = disks.iter().map(|disk| (&*disk.file, at)).collect();
        let formatted = match encrypted::is_used_by(&payload.node) {
            true => crate::encryption::format(names, at, STATE_AT + bytes - at, &payload.node),
            false => format_state(&places),
        };
        formatted.map_err(Error::disk("format", &names.join(" and ")))?;
        let array = random()?;
        for (number, disk) in (0..).zip(&disks).filter(|_| kind == Kind::Mirror) {
            let member = Member::first(array, number, bytes - DATA_AT, false);
            member.write(&*disk.file, STATE_AT, random()?).map_err(disk.failed())?;
        }
    }
    disks.into_iter().try_for_each(|disk| disk.finish(state))
}
