//! Values of kernel arguments that PID 1 reads and that the tools check before a boot.

/// The optional part of an image that opens encrypted disks, and the place of its programs.
pub const ENCRYPTION_PART: &str = "encryption";
pub const ENCRYPTION_DIR: &str = "/usr/lib/quelea/encryption";
/// The allowed values of `quelea.trial=`: how many seconds a new kernel has to be confirmed.
pub const TRIAL_S: std::ops::RangeInclusive<u64> = 10..=3600;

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

/// Why a text is not a [`Wish`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InvalidWish {
    Policy,
    Size,
    Selector,
}

impl std::fmt::Display for InvalidWish {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Policy => "invalid state location: expected auto, memory, disk or format:DISK",
            Self::Size => "expected a disk size such as 100G (units M, G or T) after `format:min:`",
            Self::Selector => {
                "expected auto, min:SIZE, serial:TEXT or a disk's device name after `format:`"
            }
        })
    }
}

impl std::error::Error for InvalidWish {}

impl Wish {
    /// Parses the setting.
    ///
    /// # Errors
    /// The text has none of the forms above.
    pub fn parse(text: &str) -> Result<Self, InvalidWish> {
        let Some(selector) = text.strip_prefix("format:") else {
            return match text {
                "auto" => Ok(Self::Auto),
                "memory" => Ok(Self::Memory),
                "disk" => Ok(Self::Disk),
                _ => Err(InvalidWish::Policy),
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
                let bytes = size_bytes(size).ok_or(InvalidWish::Size)?;
                Selector::Only(bytes.max(FORMAT_BYTES_MIN))
            }
            _ => return Err(InvalidWish::Selector),
        }))
    }

    /// Whether a disk is required.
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
