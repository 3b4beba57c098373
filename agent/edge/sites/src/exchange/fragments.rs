//! chitchat's messages, of up to 64 KiB, as datagrams that fit any path.
//!
//! ```text
//! whole     1 | message
//! fragment  count u8 | index u8 | message number u32 | part
//! ```

use std::collections::VecDeque;

use netshim::overlay::MESSAGE_BYTES_MAX;

const PART_BYTES: usize = MESSAGE_BYTES_MAX - 6;
/// Enough for chitchat's longest message.
const PARTS_MAX: u8 = 64;
/// The limit on messages under reassembly; a new one evicts the oldest.
const MESSAGES_MAX: usize = 4;

/// Each fragment is sent twice. At 5 % loss a message of 30 then arrives in 93 % of the rounds
/// instead of 21 %.
pub(super) fn split(number: u32, message: &[u8]) -> Vec<Vec<u8>> {
    if message.len() <= PART_BYTES {
        return vec![[&[1], message].concat()];
    }
    let Ok(count) = u8::try_from(message.len().div_ceil(PART_BYTES)) else { return Vec::new() };
    let parts = (0..count).zip(message.chunks(PART_BYTES));
    let parts =
        parts.map(|(index, part)| [&[count, index][..], &number.to_le_bytes(), part].concat());
    parts.clone().chain(parts).collect()
}

#[derive(Default)]
pub(super) struct Reassembly {
    /// By number, the parts so far. A complete message stays without parts, to absorb duplicates.
    messages: VecDeque<([u8; 4], Vec<Vec<u8>>)>,
}

impl Reassembly {
    /// Returns the message that this datagram completes.
    pub(super) fn push(&mut self, datagram: &[u8]) -> Option<Vec<u8>> {
        let (count, index, number, part) = match datagram {
            [1, message @ ..] => return Some(message.to_vec()),
            [count @ 2..=PARTS_MAX, index, a, b, c, d, part @ ..] => {
                (usize::from(*count), usize::from(*index), [*a, *b, *c, *d], part)
            }
            _ => return None,
        };
        if !self.messages.iter().any(|(known, _)| *known == number) {
            self.messages.truncate(MESSAGES_MAX - 1);
            self.messages.push_front((number, vec![Vec::new(); count]));
        }
        let (_, parts) = self.messages.iter_mut().find(|(known, _)| *known == number)?;
        *parts.get_mut(index)? = part.to_vec();
        parts.iter().all(|part| !part.is_empty()).then(|| std::mem::take(parts).concat())
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn a_message_arrives_once_despite_one_lost_fragment(len in 1..65_508usize, lost: usize) {
            let message: Vec<u8> = (0..len).map(|n| (n % 251) as u8).collect();
            let mut datagrams = split(7, &message);
            prop_assert!(datagrams.iter().all(|datagram| datagram.len() <= MESSAGE_BYTES_MAX));
            if datagrams.len() > 1 {
                datagrams.remove(lost % datagrams.len());
            }
            let mut reassembly = Reassembly::default();
            let whole: Vec<_> = datagrams.iter().rev().filter_map(|d| reassembly.push(d)).collect();
            prop_assert_eq!(whole, [message]);
        }

        #[test]
        fn any_datagrams_stay_within_the_limit(datagrams in vec(vec(0..4u8, 0..9), 0..64)) {
            let mut reassembly = Reassembly::default();
            for datagram in &datagrams {
                reassembly.push(datagram);
                prop_assert!(reassembly.messages.len() <= MESSAGES_MAX);
            }
        }
    }
}
