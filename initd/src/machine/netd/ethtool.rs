//! Reads and writes the settings of a network card (linux/ethtool.h).
//!
//! Each group of settings is a structure of 32-bit words, which is read, changed and written back.

use abi::network::CardSetting;
use rustix::io::Errno;

use super::super::modules::matches;
use super::super::sys::{self, ETHTOOL_WORDS};

const GET_DRIVER_INFO: u32 = 0x03;
const GET_NAMES: u32 = 0x1b;
const GET_NAME_COUNT: u32 = 0x37;
const NAME_BYTES: usize = 32;

/// The commands that read a group. The next number writes it.
const RINGS: u32 = 0x10;
const PRIVATE_FLAGS: u32 = 0x27;
const FEATURES: u32 = 0x3a;
const CHANNELS: u32 = 0x3c;
const LINK: u32 = 0x4c;
const FEC: u32 = 0x50;

/// The numbers by group and name, each with its command and word.
const NUMBERS: [(&str, &str, u32, u32); 7] = [
    ("rings", "rx", RINGS, 5),
    ("rings", "tx", RINGS, 8),
    ("channels", "rx", CHANNELS, 5),
    ("channels", "tx", CHANNELS, 6),
    ("channels", "other", CHANNELS, 7),
    ("channels", "combined", CHANNELS, 8),
    ("fec", "mode", FEC, 2),
];
/// In the link's third word: its duplex, and whether it is negotiated.
const LINK_MODE: u32 = 0xff00_00ff;
const FIXED_FULL_DUPLEX: u32 = 1;

type Words = [u32; ETHTOOL_WORDS];

/// Some bits of one word of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Field {
    pub(super) command: u32,
    pub(super) word: u32,
    pub(super) mask: u32,
    pub(super) value: u32,
}

impl Field {
    pub(super) fn is_at(&self, other: &Self) -> bool {
        (self.command, self.word, self.mask) == (other.command, other.word, other.mask)
    }
}

/// Why a card does not take a setting.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("its driver does not have that")]
    Unknown,
    #[error("its driver cannot change that")]
    Fixed,
    #[error("the most is {0}")]
    Above(u32),
    #[error("its driver answers: {0}")]
    Driver(#[from] Errno),
}

fn at(words: &Words, word: u32) -> u32 {
    words.get(word as usize).copied().unwrap_or(0)
}

fn call(port: &str, head: &[u32]) -> Result<Box<Words>, Errno> {
    let mut words = Box::new([0; ETHTOOL_WORDS]);
    words.iter_mut().zip(head).for_each(|(to, from)| *to = *from);
    sys::ethtool(port, &mut words).map(|()| words)
}

fn get(port: &str, command: u32) -> Result<Box<Words>, Errno> {
    match command {
        FEATURES => call(port, &[command, 8]),
        // The first answer has the negated length of the link modes in its last byte.
        LINK => {
            let length = (at(&*call(port, &[command])?, 3) >> 24).wrapping_neg() & 0x7f;
            call(port, &[command, 0, 0, length << 24])
        }
        _ => call(port, &[command]),
    }
}

fn text(words: &[u32]) -> String {
    let bytes = words.iter().flat_map(|word| word.to_ne_bytes()).take(NAME_BYTES);
    bytes.take_while(|byte| *byte != 0).map(char::from).collect()
}

/// The names of the bits of a group that has them.
fn names(port: &str, command: u32) -> Result<Vec<String>, Errno> {
    let set = if command == FEATURES { 4 } else { 2 };
    let count = at(&*call(port, &[GET_NAME_COUNT, 0, 1 << set])?, 4);
    // The kernel writes all names, whatever the buffer's length.
    if !(1..=255).contains(&count) {
        return Ok(Vec::new());
    }
    let words = call(port, &[GET_NAMES, set, count])?;
    Ok(words[3..].chunks(NAME_BYTES / 4).take(count as usize).map(text).collect())
}

/// The version of a port's firmware; empty if its driver reports none.
#[must_use]
pub fn firmware_version(port: &str) -> String {
    call(port, &[GET_DRIVER_INFO]).map(|words| text(&words[17..])).unwrap_or_default()
}

/// The fields that a setting changes on this card.
pub(super) fn fields(port: &str, setting: &CardSetting) -> Result<Vec<Field>, Refusal> {
    let CardSetting { group, name, value } = setting;
    let number = |command, word| Field { command, word, mask: u32::MAX, value: *value };
    let command = match group.as_str() {
        "features" => FEATURES,
        "private-flags" => PRIVATE_FLAGS,
        "link" => {
            let mode = Field { mask: LINK_MODE, value: FIXED_FULL_DUPLEX, ..number(LINK, 2) };
            return Ok(vec![number(LINK, 1), mode]);
        }
        _ => {
            let found = NUMBERS.iter().find(|it| (it.0, it.1) == (group, name));
            let &(_, _, command, word) = found.ok_or(Refusal::Unknown)?;
            let most = at(&*get(port, command)?, word.saturating_sub(4));
            return match command != FEC && *value > most {
                true => Err(Refusal::Above(most)),
                false => Ok(vec![number(command, word)]),
            };
        }
    };
    let (mut fields, mut refusal) = (Vec::new(), Some(Refusal::Unknown));
    for (bit, _) in (0..).zip(names(port, command)?).filter(|(_, own)| matches(name, own)) {
        let mask = 1 << (bit % 32);
        let field = Field { command, word: 1, mask, value: value * mask };
        if command == PRIVATE_FLAGS {
            fields.extend((bit < 32).then_some(field));
            continue;
        }
        // Each 32 features have four words: changeable, requested, active, and unused here.
        let (words, first) = (get(port, command)?, 2 + bit / 32 * 4);
        refusal = (at(&words, first + 2) & mask != field.value).then_some(Refusal::Fixed);
        fields
            .extend((at(&words, first) & mask != 0).then_some(Field { word: first + 1, ..field }));
    }
    refusal.filter(|_| fields.is_empty()).map_or(Ok(fields), Err)
}

/// A field with the value that it has now.
pub(super) fn read(port: &str, field: Field) -> Result<Field, Errno> {
    Ok(Field { value: at(&*get(port, field.command)?, field.word) & field.mask, ..field })
}

/// Writes those of the fields that belong to one group, unless nothing changes: a write may reset
/// the card.
pub(super) fn write(port: &str, command: u32, fields: &[Field]) -> Result<(), Errno> {
    let old = get(port, command)?;
    let mut new = old.clone();
    for field in fields.iter().filter(|it| it.command == command) {
        let word = new.get_mut(field.word as usize).ok_or(Errno::INVAL)?;
        *word = *word & !field.mask | field.value;
    }
    if new == old {
        return Ok(());
    }
    match command {
        FEATURES => {
            let pairs = (0..8).flat_map(|n| [at(&old, 2 + 4 * n), at(&new, 3 + 4 * n)]);
            call(port, &Vec::from_iter([command + 1, old[1]].into_iter().chain(pairs)))?;
            return Ok(());
        }
        // The kernel refuses its own report of master and slave.
        LINK => new[4] = 0,
        _ => {}
    }
    new[0] = command + 1;
    sys::ethtool(port, &mut new)
}

/// Whether a feature is requested and not active, as when it needs another that is off.
pub(super) fn is_inactive(port: &str, field: &Field) -> bool {
    let active = Field { word: field.word + 1, ..*field };
    field.command == FEATURES && read(port, active).is_ok_and(|it| it != active)
}
