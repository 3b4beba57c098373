//! Entries for flows that are not translated.

use super::{Connections, Direction, Flow, Key, Kind, Segment, ShareFull};
use crate::service::Place;
use crate::wire::PROTOCOL_TCP;

/// What the table needs to know of a packet to a pod's or an outside host's own address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct DirectPacket {
    pub(crate) protocol: u8,
    pub(crate) from: Place,
    pub(crate) to: Place,
    pub(crate) is_ipv6: bool,
    pub(crate) is_from_pod: bool,
    pub(crate) segment: Option<Segment>,
}

impl Connections {
    /// Notes a client's packet, and adds an entry if it opens a flow.
    ///
    /// # Errors
    /// The packet must be dropped.
    pub(crate) fn direct_request(
        &mut self,
        now_us: u64,
        packet: &DirectPacket,
        crosses_host: bool,
    ) -> Result<(), ShareFull> {
        let DirectPacket { protocol, from, to, is_ipv6, is_from_pod, segment } = *packet;
        match self.find(Direction::Request, Key::new(protocol, from, to).direct(is_ipv6)) {
            Some((at, _)) => self.observe(now_us, at, Direction::Request, segment).map(drop),
            None if protocol == PROTOCOL_TCP && !segment.is_some_and(|it| it.opens()) => Ok(()),
            None => {
                let kind = Kind::Direct { is_ipv6, is_from_pod };
                let flow = Flow { crosses_host, ..Flow::new(now_us, kind, protocol, (from, to)) };
                self.insert(now_us, flow).map(drop)
            }
        }
    }

    /// Notes a packet if it is the reply to a recent request, and returns whether it is.
    pub(crate) fn direct_reply(&mut self, now_us: u64, packet: &DirectPacket) -> bool {
        let key = Key::new(packet.protocol, packet.to, packet.from).direct(packet.is_ipv6);
        self.find(Direction::Request, key).is_some_and(|(at, flow)| {
            !self.has_expired(now_us, &flow)
                && self.observe(now_us, at, Direction::Reply, packet.segment).is_ok()
        })
    }
}
