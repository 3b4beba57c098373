//! Chooses the state disk from the configured policy and the devices present. No IO.

use super::ext4::{LABEL, SuperblockProbe};

/// Smallest disk that can be formatted: the template's size.
pub const FORMAT_BYTES_MIN: u64 = 128 << 20;

/// The value of `quelea.state=` or `/etc/quelea/state`.
///
/// ```text
/// auto                  the labelled disk if there is one, else memory (default)
/// memory                memory
/// disk                  the labelled disk, waited for
/// format:SELECTOR       the same, and if no disk has the label, this blank one is formatted
///
/// SELECTOR  auto            the only blank whole disk
///           min:SIZE        the only blank whole disk of at least SIZE (a number and M, G or T)
///           serial:TEXT     the whole disk of this serial number
///           NAME            the disk or partition of this kernel name, such as vda or nvme0n1p3
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Wish {
    /// Use a labelled disk if there is one.
    #[default]
    Auto,
    Memory,
    Disk,
    /// A disk is required, and the selected one may be formatted.
    Format(Selector),
}

/// Which disk may be formatted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Selector {
    /// The only blank disk of at least this many bytes.
    Only(u64),
    Serial(String),
    Name(String),
}

impl Wish {
    /// Parses the setting.
    ///
    /// # Errors
    /// A message for the console.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let Some(selector) = text.strip_prefix("format:") else {
            return match text {
                "auto" => Ok(Self::Auto),
                "memory" => Ok(Self::Memory),
                "disk" => Ok(Self::Disk),
                _ => Err("a state is auto, memory, disk or format:WHICH"),
            };
        };
        let word = |text: &str| {
            let fits = (1..=64).contains(&text.len());
            fits && text.bytes().all(|b| b.is_ascii_graphic() && b != b'/')
        };
        Ok(Self::Format(match selector.split_once(':') {
            None if selector == "auto" => Selector::Only(FORMAT_BYTES_MIN),
            None if word(selector) => Selector::Name(selector.into()),
            Some(("serial", serial)) if word(serial) => Selector::Serial(serial.into()),
            Some(("min", size)) => {
                let bytes = size_bytes(size).ok_or("min: needs a number and M, G or T")?;
                Selector::Only(bytes.max(FORMAT_BYTES_MIN))
            }
            _ => return Err("format: is followed by auto, min:SIZE, serial:TEXT or a name"),
        }))
    }

    #[must_use]
    pub fn expects(&self) -> bool {
        matches!(self, Self::Disk | Self::Format(_))
    }
}

/// Parses `2G`, `2Gi`, `2g` or `2GiB`.
fn size_bytes(text: &str) -> Option<u64> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit())?);
    let shift = match unit.to_ascii_lowercase().as_str() {
        "m" | "mi" | "mb" | "mib" => 20,
        "g" | "gi" | "gb" | "gib" => 30,
        "t" | "ti" | "tb" | "tib" => 40,
        _ => return None,
    };
    number.parse::<u64>().ok()?.checked_mul(1 << shift)
}

/// The content of a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Content {
    /// The first and last MiB are zero, and there is no partition and no backup of our superblock.
    Blank,
    /// An ext file system or its remains.
    Ext(SuperblockProbe),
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
    pub content: Content,
}

impl Candidate {
    fn describe(&self) -> String {
        if self.partitions > 0 {
            return format!("{} holds {} partitions", self.name, self.partitions);
        }
        match &self.content {
            Content::Blank => format!("{} is blank", self.name),
            Content::Ext(SuperblockProbe::Other(label)) if label.is_empty() => {
                format!("{} holds an ext file system without a label", self.name)
            }
            Content::Ext(SuperblockProbe::Other(label)) => {
                format!("{} holds an ext file system labelled {label:?}", self.name)
            }
            Content::Ext(_) => format!("{} is a state disk", self.name),
            Content::Other(what) => format!("{} holds {what}", self.name),
            Content::Unreadable(why) => format!("{} cannot be read: {why}", self.name),
        }
    }

    fn is_blank(&self) -> bool {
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
    Refuse(String),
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
            let names: Vec<&str> = several.iter().map(|c| c.name.as_str()).collect();
            return Decision::Refuse(format!(
                "{} are all labelled {LABEL}: none is used",
                names.join(", ")
            ));
        }
    }
    match wish {
        _ if !settled => Decision::Wait,
        Wish::Auto | Wish::Memory => Decision::Memory,
        Wish::Disk => Decision::Refuse(format!("no disk is labelled {LABEL}: {}", all(devices))),
        Wish::Format(selector) => match format(selector, devices) {
            Ok(name) => Decision::Format(name),
            Err(why) => Decision::Refuse(format!("nothing was formatted: {why}")),
        },
    }
}

fn mount(one: &Candidate) -> Decision {
    let name = &one.name;
    match &one.content {
        Content::Ext(SuperblockProbe::Broken(why)) => Decision::Refuse(format!("{name}: {why}")),
        _ if one.partitions > 0 => {
            let n = one.partitions;
            Decision::Refuse(format!("{name} is labelled {LABEL} and has {n} partitions as well"))
        }
        _ if one.read_only => Decision::Refuse(format!("{name} is read-only")),
        _ => Decision::Mount(name.clone()),
    }
}

fn format(selector: &Selector, devices: &[Candidate]) -> Result<String, String> {
    let (one, named) = match selector {
        Selector::Only(min) => {
            let fits = |c: &&Candidate| c.whole && c.is_blank() && !c.read_only && c.bytes >= *min;
            let blank: Vec<&Candidate> = devices.iter().filter(fits).collect();
            match blank.as_slice() {
                [one] => (*one, "it".to_owned()),
                [] => {
                    return Err(format!(
                        "no blank disk of {} MiB or more: {}",
                        min >> 20,
                        all(devices)
                    ));
                }
                several => {
                    let names: Vec<&str> = several.iter().map(|c| c.name.as_str()).collect();
                    return Err(format!("{} are all blank: name one", names.join(", ")));
                }
            }
        }
        Selector::Serial(serial) => {
            let same = |c: &&Candidate| c.whole && c.serial.as_deref() == Some(serial);
            (only(devices, same, &format!("has the serial number {serial}"))?, serial.clone())
        }
        Selector::Name(name) => {
            (only(devices, |c| c.name == *name, &format!("is named {name}"))?, name.clone())
        }
    };
    if !one.is_blank() {
        Err(format!("{named}: {}", one.describe()))
    } else if one.read_only {
        Err(format!("{} is read-only", one.name))
    } else if one.bytes < FORMAT_BYTES_MIN {
        let (mib, min) = (one.bytes >> 20, FORMAT_BYTES_MIN >> 20);
        Err(format!("{} has {mib} MiB, and {min} are needed", one.name))
    } else {
        Ok(one.name.clone())
    }
}

fn only<'a>(
    devices: &'a [Candidate],
    wanted: impl Fn(&&Candidate) -> bool,
    what: &str,
) -> Result<&'a Candidate, String> {
    let found: Vec<&Candidate> = devices.iter().filter(wanted).collect();
    match found.as_slice() {
        [one] => Ok(one),
        [] => Err(format!("no disk {what}: {}", all(devices))),
        _ => Err(format!("more than one disk {what}")),
    }
}

/// Describes all devices.
fn all(devices: &[Candidate]) -> String {
    if devices.is_empty() {
        return "there is no disk at all".into();
    }
    let words: Vec<String> = devices.iter().map(Candidate::describe).collect();
    words.join(", ")
}
