//! Chooses the state disk from the configured policy and the devices present. No IO.

use abi::boot::{FORMAT_BYTES_MIN, Selector, Wish};

use super::ext4::{Damage, LABEL, SuperblockProbe};

/// The content of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The first and last MiB are zero, and there is no partition and no backup of our superblock.
    Blank,
    /// An ext file system or its remains.
    Ext(SuperblockProbe),
    /// A LUKS2 volume of ours, with the label of its file system.
    Encrypted(String),
    /// Half of a mirror of ours.
    Mirror(bootdisk::md::Member),
    /// The remains of the installation with this id, which was interrupted.
    Unfinished(u32),
    Other(String),
    /// The device is unreadable, with the reason.
    Unreadable(String),
}

/// One whole disk or partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    pub name: String,
    /// The serial number that its firmware reports.
    pub serial: Option<String>,
    pub bytes: u64,
    pub read_only: bool,
    pub whole: bool,
    /// Partitions the kernel has found on it.
    pub partitions: usize,
    /// The disk that a partition is on.
    pub parent: Option<String>,
    pub content: Content,
}

impl Candidate {
    fn describe(&self) -> String {
        if self.partitions > 0 {
            return format!("disk {} holds {} partitions", self.name, self.partitions);
        }
        match &self.content {
            Content::Blank => format!("disk {} is blank", self.name),
            Content::Ext(SuperblockProbe::Other(label)) if label.is_empty() => {
                format!("disk {} holds an ext file system without a label", self.name)
            }
            Content::Ext(SuperblockProbe::Other(label)) => {
                format!("disk {} holds an ext file system labelled {label:?}", self.name)
            }
            Content::Ext(_) => {
                format!("disk {} is a state disk (it holds a Quelea node's data)", self.name)
            }
            Content::Mirror(_) => format!("disk {} is half of a mirror", self.name),
            Content::Encrypted(label) => format!("disk {} holds {label}, encrypted", self.name),
            Content::Unfinished(_) => {
                format!("disk {} holds an unfinished installation", self.name)
            }
            Content::Other(what) => format!("disk {} holds {what}", self.name),
            Content::Unreadable(why) => format!("disk {} cannot be read: {why}", self.name),
        }
    }

    #[must_use]
    pub fn is_blank(&self) -> bool {
        self.content == Content::Blank && self.partitions == 0
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Decision {
    /// Keep state in memory, as configured.
    Memory,
    Wait,
    Mount(String),
    /// Format this device, then mount it.
    Format(String),
    /// Keep state in memory and report this fault.
    Refuse(Refusal),
}

/// Why no disk is used. `found` describes the disks that are present.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("disks {} are all labelled {LABEL}, so none is used for the node's data; keep that \
         label on only one", names.join(", "))]
    SeveralLabelled { names: Vec<String> },
    #[error("no disk is labelled {LABEL}: {found}")]
    NoneLabelled { found: String },
    #[error("state disk {name}: {damage}")]
    Damaged { name: String, damage: Damage },
    #[error(
        "disk {name} is not used: it is labelled {LABEL}, but also has {count} partitions; \
         the node's data needs a file system that is alone on its device"
    )]
    Partitioned { name: String, count: usize },
    #[error("state disk {name} is read-only")]
    ReadOnly { name: String },
    #[error("nothing was formatted: {0}")]
    Format(FormatRefusal),
}

/// Why the selected disk is not formatted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatRefusal {
    #[error("no blank disk of {mib} MiB or more: {found}")]
    NoneBlank { mib: u64, found: String },
    #[error("disks {} are all blank: name one with quelea.state=format:NAME", names.join(", "))]
    SeveralBlank { names: Vec<String> },
    #[error("no disk {criterion}: {found}")]
    NoMatch { criterion: String, found: String },
    #[error("more than one disk {criterion}; name one with quelea.state=format:NAME")]
    SeveralMatch { criterion: String },
    #[error("the selected disk is not blank: {found}")]
    NotBlank { found: String },
    #[error("disk {name} is read-only")]
    ReadOnly { name: String },
    #[error("disk {name} has {mib} MiB; at least {} MiB are needed", FORMAT_BYTES_MIN >> 20)]
    TooSmall { name: String, mib: u64 },
}

/// `settled` means that no device has appeared for a while, or that the wait is over.
///
/// A disk is formatted only if it is blank, writable, large enough and selected, and no disk has
/// the label.
#[must_use]
pub fn choose(wish: &Wish, devices: &[Candidate], settled: bool) -> Decision {
    if *wish == Wish::Memory {
        return Decision::Memory;
    }
    let is_ours = |c: &&Candidate| {
        matches!(c.content, Content::Ext(SuperblockProbe::Ours(_) | SuperblockProbe::Broken(_)))
    };
    let ours: Vec<&Candidate> = devices.iter().filter(is_ours).collect();
    match ours.as_slice() {
        [] => {}
        [one] => return mount(one),
        several => {
            return Decision::Refuse(Refusal::SeveralLabelled { names: names(several) });
        }
    }
    match wish {
        _ if !settled => Decision::Wait,
        Wish::Auto | Wish::Memory => Decision::Memory,
        Wish::Disk => Decision::Refuse(Refusal::NoneLabelled { found: all(devices) }),
        Wish::Format(selector) => match format(selector, devices) {
            Ok(name) => Decision::Format(name),
            Err(why) => Decision::Refuse(Refusal::Format(why)),
        },
    }
}

fn mount(one: &Candidate) -> Decision {
    let name = one.name.clone();
    Decision::Refuse(match one.content {
        Content::Ext(SuperblockProbe::Broken(damage)) => Refusal::Damaged { name, damage },
        _ if one.partitions > 0 => Refusal::Partitioned { name, count: one.partitions },
        _ if one.read_only => Refusal::ReadOnly { name },
        _ => return Decision::Mount(name),
    })
}

fn format(selector: &Selector, devices: &[Candidate]) -> Result<String, FormatRefusal> {
    let one = match selector {
        Selector::Only(min) => {
            let fits = |c: &&Candidate| c.whole && c.is_blank() && !c.read_only && c.bytes >= *min;
            let blank: Vec<&Candidate> = devices.iter().filter(fits).collect();
            match blank.as_slice() {
                [one] => *one,
                [] => return Err(FormatRefusal::NoneBlank { mib: min >> 20, found: all(devices) }),
                several => return Err(FormatRefusal::SeveralBlank { names: names(several) }),
            }
        }
        Selector::Serial(serial) => {
            let same = |c: &&Candidate| c.whole && c.serial.as_deref() == Some(serial);
            only(devices, same, format!("has the serial number {serial}"))?
        }
        Selector::Name(name) => only(devices, |c| c.name == *name, format!("is named {name}"))?,
    };
    let name = one.name.clone();
    if !one.is_blank() {
        Err(FormatRefusal::NotBlank { found: one.describe() })
    } else if one.read_only {
        Err(FormatRefusal::ReadOnly { name })
    } else if one.bytes < FORMAT_BYTES_MIN {
        Err(FormatRefusal::TooSmall { name, mib: one.bytes >> 20 })
    } else {
        Ok(name)
    }
}

fn only(
    devices: &[Candidate],
    wanted: impl Fn(&&Candidate) -> bool,
    criterion: String,
) -> Result<&Candidate, FormatRefusal> {
    let found: Vec<&Candidate> = devices.iter().filter(wanted).collect();
    match found.as_slice() {
        [one] => Ok(one),
        [] => Err(FormatRefusal::NoMatch { criterion, found: all(devices) }),
        _ => Err(FormatRefusal::SeveralMatch { criterion }),
    }
}

fn names(devices: &[&Candidate]) -> Vec<String> {
    devices.iter().map(|device| device.name.clone()).collect()
}

/// Describes all devices.
fn all(devices: &[Candidate]) -> String {
    if devices.is_empty() {
        return "the machine has no disks".into();
    }
    let words: Vec<String> = devices.iter().map(Candidate::describe).collect();
    words.join(", ")
}
