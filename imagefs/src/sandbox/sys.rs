//! The decompressor's side of a [`Channel`]. It works in the slots of the shared memory without
//! copying them, which is sound only because it follows the channel's protocol.

#![allow(unsafe_code)]

use std::cell::RefCell;
use std::io::{self, BufRead, Read, Result};

use super::channel::{Channel, SLOT_BYTES};
use crate::decompress::Decoder;
use crate::sys::SharedMemory;

/// Inflates from one ring straight into the other.
pub(super) fn decompress(
    channel: Channel,
    input: SharedMemory,
    mut output: SharedMemory,
) -> Result<()> {
    let channel = RefCell::new(channel);
    let mut decoder = Decoder::new(ChannelReader { channel: &channel, memory: input })?;
    loop {
        while !channel.borrow().can_send() {
            wait_for_parent(&mut channel.borrow_mut())?;
        }
        // SAFETY: the parent leaves a free slot alone until it is committed.
        let slot = unsafe { output.slice(channel.borrow().next_slot(), SLOT_BYTES) };
        match decoder.read(slot)? {
            0 => return Ok(()),
            length => channel.borrow_mut().commit(length)?,
        }
    }
}

fn wait_for_parent(channel: &mut Channel) -> Result<()> {
    if channel.wait()? { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
}

struct ChannelReader<'a> {
    channel: &'a RefCell<Channel>,
    /// A mapping of its own, so that a slot stays borrowed while the channel is used.
    memory: SharedMemory,
}

impl BufRead for ChannelReader<'_> {
    fn fill_buf(&mut self) -> Result<&[u8]> {
        let mut channel = self.channel.borrow_mut();
        loop {
            match channel.unread() {
                // SAFETY: the parent leaves a filled slot alone until it is consumed.
                Some((offset, length)) => return Ok(unsafe { self.memory.slice(offset, length) }),
                None => wait_for_parent(&mut channel)?,
            }
        }
    }

    fn consume(&mut self, length: usize) {
        // If the socket has failed, so will the next commit or wait.
        let _ = self.channel.borrow_mut().consume(length);
    }
}

impl Read for ChannelReader<'_> {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        let length = self.fill_buf()?.read(out)?;
        self.consume(length);
        Ok(length)
    }
}
