//! A byte stream in each direction between two processes, through shared memory.
//!
//! Pipes would take a sixth of an import's CPU time. Here each direction has a ring of slots, and a
//! socket carries only notifications of four bytes: the length of the next filled slot (0 ends the
//! stream), or [`SLOT_FREED`]. The parent copies bytes out of a slot before it looks at them, so
//! the child cannot change them between hashing and writing. The child trusts the parent and works
//! in the slots.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{ErrorKind, Read as _, Result, Write as _};

use crate::decompress::invalid;
use crate::sys::SharedMemory;

/// Each slot costs the parent a wake-up.
pub(super) const SLOT_BYTES: usize = 1 << 20;
/// Slots in each direction: enough for the child to go on while the parent waits for the disk.
const SLOTS: usize = 4;
pub(super) const MEMORY_BYTES: usize = 2 * SLOTS * SLOT_BYTES;
const SLOT_FREED: u32 = u32::MAX;

pub(super) enum Side {
    Parent,
    Child,
}

pub(super) struct Channel {
    memory: SharedMemory,
    /// As a `File` it is used by read(2) and write(2), which the sandbox allows.
    socket: File,
    /// Offsets of the two rings in `memory`.
    send_ring: usize,
    receive_ring: usize,
    /// Slots sent and received completely.
    sent: usize,
    received: usize,
    free_slots: usize,
    /// Lengths of the slots that the peer has filled, oldest first.
    filled: VecDeque<usize>,
    /// Bytes already read from the oldest of them.
    consumed: usize,
}

impl Channel {
    pub(super) fn new(side: Side, memory: SharedMemory, socket: File) -> Channel {
        let (send_ring, receive_ring) = match side {
            Side::Parent => (0, MEMORY_BYTES / 2),
            Side::Child => (MEMORY_BYTES / 2, 0),
        };
        Channel {
            memory,
            socket,
            send_ring,
            receive_ring,
            sent: 0,
            received: 0,
            free_slots: SLOTS,
            filled: VecDeque::new(),
            consumed: 0,
        }
    }

    pub(super) fn can_send(&self) -> bool {
        self.free_slots > 0
    }

    /// Sends up to a slot of `bytes` and returns how many. Needs [`can_send`](Self::can_send).
    pub(super) fn send(&mut self, bytes: &[u8]) -> Result<usize> {
        let length = bytes.len().min(SLOT_BYTES);
        self.memory.write(self.next_slot(), &bytes[..length]);
        self.commit(length).map(|()| length)
    }

    /// The offset of the slot to fill next. Needs [`can_send`](Self::can_send).
    pub(super) fn next_slot(&self) -> usize {
        self.send_ring + self.sent % SLOTS * SLOT_BYTES
    }

    /// Hands [`next_slot`](Self::next_slot) to the peer.
    pub(super) fn commit(&mut self, length: usize) -> Result<()> {
        self.sent += 1;
        self.free_slots -= 1;
        self.notify(length as u32)
    }

    /// Reads without waiting. `None`: no slot is filled.
    pub(super) fn receive(&mut self, out: &mut [u8]) -> Result<Option<usize>> {
        let Some((offset, unread)) = self.unread() else { return Ok(None) };
        let length = out.len().min(unread);
        self.memory.read(offset, &mut out[..length]);
        self.consume(length).map(|()| Some(length))
    }

    /// The offset and length of what is left in the oldest filled slot.
    pub(super) fn unread(&self) -> Option<(usize, usize)> {
        let slot = self.receive_ring + self.received % SLOTS * SLOT_BYTES;
        Some((slot + self.consumed, self.filled.front()? - self.consumed))
    }

    /// Marks bytes of [`unread`](Self::unread) as read, and frees the slot after its last.
    pub(super) fn consume(&mut self, length: usize) -> Result<()> {
        self.consumed += length;
        // The empty slot that ends the stream stays, so that every further read returns 0.
        if self.consumed > 0 && self.filled.front() == Some(&self.consumed) {
            self.filled.pop_front();
            (self.received, self.consumed) = (self.received + 1, 0);
            self.notify(SLOT_FREED)?;
        }
        Ok(())
    }

    /// Waits for one notification. Returns false if the peer has exited.
    pub(super) fn wait(&mut self) -> Result<bool> {
        let mut word = [0; 4];
        match self.socket.read_exact(&mut word) {
            Err(error) if is_closed(&error) => return Ok(false),
            other => other.map_err(stalled)?,
        }
        match u32::from_le_bytes(word) {
            SLOT_FREED if self.free_slots < SLOTS => self.free_slots += 1,
            length if length as usize <= SLOT_BYTES && self.filled.len() < SLOTS => {
                self.filled.push_back(length as usize);
            }
            _ => return Err(invalid("internal error: the layer parser sent an invalid message")),
        }
        Ok(true)
    }

    fn notify(&mut self, word: u32) -> Result<()> {
        match self.socket.write_all(&word.to_le_bytes()) {
            // The peer has exited; `wait` reports that after its last notification.
            Err(error) if is_closed(&error) => Ok(()),
            other => other.map_err(stalled),
        }
    }
}

fn is_closed(error: &std::io::Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

/// The socket blocks, so `EAGAIN` means that its timeout has passed.
pub(super) fn stalled(error: std::io::Error) -> std::io::Error {
    if error.kind() == ErrorKind::WouldBlock {
        invalid("timed out waiting for the sandbox process that reads the layer")
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;

    use super::*;

    fn pair() -> (Channel, Channel) {
        let file = SharedMemory::create_file(MEMORY_BYTES).unwrap();
        let (one, two) = UnixStream::pair().unwrap();
        let end = |side, socket| {
            let memory = SharedMemory::map(&file, MEMORY_BYTES).unwrap();
            Channel::new(side, memory, OwnedFd::from(socket).into())
        };
        (end(Side::Parent, one), end(Side::Child, two))
    }

    #[test]
    fn bytes_arrive_in_order_and_outlive_their_sender() {
        let (mut parent, mut child) = pair();
        let mut out = [0; 3];
        for round in 0..2 * SLOTS as u8 {
            assert_eq!(child.send(&[round, 1, 2, 3]).unwrap(), 4);
            assert!(parent.wait().unwrap());
            assert_eq!((parent.receive(&mut out).unwrap(), out), (Some(3), [round, 1, 2]));
            assert_eq!((parent.receive(&mut out).unwrap(), out[0]), (Some(1), 3));
            assert!(parent.receive(&mut out).unwrap().is_none() && child.wait().unwrap());
        }
        parent.send(b"unread").unwrap();
        child.send(b"end").unwrap();
        drop(child);
        assert!(parent.wait().unwrap());
        assert_eq!((parent.receive(&mut out).unwrap(), &out), (Some(3), b"end"));
        assert!(!parent.wait().unwrap());
    }

    #[test]
    fn notifications_beyond_the_ring_are_errors() {
        for words in [&[SLOT_FREED][..], &[SLOT_BYTES as u32 + 1], &[1; SLOTS + 1]] {
            let (mut parent, mut child) = pair();
            words.iter().for_each(|word| child.notify(*word).unwrap());
            assert!(words.iter().any(|_| parent.wait().is_err()), "{words:?}");
        }
    }
}
