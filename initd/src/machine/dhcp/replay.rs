//! A stand-in server that repeats a stored acknowledgement. smoltcp's client has no other way to
//! start with a lease.

use super::{Wire, gate::with_message};
use smoltcp::wire::{DhcpMessageType, DhcpPacket, EthernetFrame, Ipv4Packet, UdpPacket};

const OPT_PAD: u8 = 0;
const OPT_TYPE: u8 = 53;
/// Where the options of a DHCP message begin.
const OPTIONS_AT: usize = 240;

pub(super) struct Replay<'a> {
    ack: &'a [u8],
    reply: Option<Vec<u8>>,
}

impl<'a> Replay<'a> {
    pub(super) fn new(ack: &'a [u8]) -> Self {
        Self { ack, reply: None }
    }

    /// The stored frame with another transaction id and type. The client verifies no checksums.
    fn rewritten(&self, xid: u32, kind: DhcpMessageType) -> Option<Vec<u8>> {
        let mut frame = self.ack.to_vec();
        let mut ethernet = EthernetFrame::new_checked(&mut frame[..]).ok()?;
        let mut ip = Ipv4Packet::new_checked(ethernet.payload_mut()).ok()?;
        let mut udp = UdpPacket::new_checked(ip.payload_mut()).ok()?;
        let message = udp.payload_mut();
        DhcpPacket::new_checked(&mut *message).ok()?.set_transaction_id(xid);
        let mut at = OPTIONS_AT;
        loop {
            at += match *message.get(at)? {
                OPT_TYPE => break,
                OPT_PAD => 1,
                _ => 2 + usize::from(*message.get(at + 1)?),
            };
        }
        *message.get_mut(at + 2)? = kind.into();
        Some(frame)
    }
}

impl Wire for Replay<'_> {
    fn receive(&mut self) -> Option<Vec<u8>> {
        self.reply.take()
    }

    fn send(&mut self, frame: &[u8]) {
        self.reply = match with_message(frame, |sent| (sent.message_type, sent.transaction_id)) {
            Some((DhcpMessageType::Discover, xid)) => self.rewritten(xid, DhcpMessageType::Offer),
            Some((DhcpMessageType::Request, xid)) => self.rewritten(xid, DhcpMessageType::Ack),
            _ => None,
        };
    }
}
