//! Filters the DHCP messages that reach the client, adding checks that smoltcp omits. No IO or
//! clock.
//!
//! - Offers are collected for [`OFFERS_US`] after the first, and the lowest server identifier wins.
//!   A rack with two servers thus boots the same way every time.
//! - An offer that lacks required options is dropped, with a message for the console.
//! - A reply counts only if it comes from the requested server and is for the requested address.
//!   After T2, any server may reply (RFC 2131 §4.4.5).

use compact::{BTreeMap, BTreeSet};
use smoltcp::wire::{
    DhcpMessageType, DhcpPacket, DhcpRepr, EthernetFrame, IpAddress, Ipv4Packet, UdpPacket,
};
use std::net::Ipv4Addr;

/// How long to wait for further offers.
pub(super) const OFFERS_US: u64 = 100_000;
/// Further offers are ignored.
const OFFERS_MAX: usize = 8;
/// The limit on distinct console messages per process; further ones are suppressed.
const NOTES_MAX: usize = 16;

/// What the last sent message requested.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Request {
    #[default]
    Nothing,
    /// An offer from any server.
    Offer,
    /// This address, from this server.
    Lease(Ipv4Addr, Ipv4Addr),
    /// This address, from any server.
    Any(Ipv4Addr),
}

/// The filter state of one client.
#[derive(Debug, Default)]
pub(super) struct Gate {
    request: Request,
    xid: u32,
    offers: BTreeMap<Ipv4Addr, Vec<u8>>,
    choose_at_us: Option<u64>,
    server: Option<Ipv4Addr>,
    /// The last acknowledgement that passed.
    ack: Vec<u8>,
    refused: bool,
    noted: BTreeSet<String>,
    notes: Vec<String>,
}

impl Gate {
    /// Call this with every frame that the client sends.
    pub(super) fn sent(&mut self, frame: &[u8]) {
        let _ = with_message(frame, |message| {
            self.xid = message.transaction_id;
            match message.message_type {
                DhcpMessageType::Discover => {
                    self.request = Request::Offer;
                    self.offers.clear();
                    self.choose_at_us = None;
                }
                DhcpMessageType::Request => {
                    let unspecified = message.client_ip.is_unspecified();
                    let address = message.requested_ip.filter(|_| unspecified);
                    let address = address.unwrap_or(message.client_ip);
                    let server = message.server_identifier.or(self.server);
                    // A renewal goes to the lease's server; a rebinding is broadcast.
                    let is_broadcast = frame.get(..6) == Some(&[0xff; 6]) && !unspecified;
                    self.request = match server {
                        Some(server) if !is_broadcast => Request::Lease(server, address),
                        _ => Request::Any(address),
                    };
                }
                _ => {}
            }
        });
    }

    /// Returns a received frame if the client may see it now.
    pub(super) fn received(&mut self, now_us: u64, frame: Vec<u8>) -> Option<Vec<u8>> {
        let judged = with_message(&frame, |message| self.classify(message));
        match judged {
            // An ARP reply, or garbage that the client drops itself.
            None => Some(frame),
            Some(Verdict::Pass) => Some(frame),
            Some(Verdict::Ack) => {
                self.ack.clone_from(&frame);
                Some(frame)
            }
            Some(Verdict::Drop) => None,
            Some(Verdict::Gather(server)) => {
                if self.offers.len() < OFFERS_MAX || self.offers.contains_key(&server) {
                    self.offers.insert(server, frame);
                    self.choose_at_us.get_or_insert(now_us + OFFERS_US);
                }
                None
            }
        }
    }

    /// The chosen offer, once the collection period is over.
    pub(super) fn due(&mut self, now_us: u64) -> Option<Vec<u8>> {
        self.choose_at_us.filter(|at| now_us >= *at)?;
        self.choose_at_us = None;
        let (server, frame) = self.offers.pop_first()?;
        let others: Vec<String> = self.offers.keys().map(ToString::to_string).collect();
        if !others.is_empty() {
            self.note(format!(
                "got DHCP offers from {server} and {}; using {server}",
                others.join(", ")
            ));
        }
        self.offers.clear();
        Some(frame)
    }

    /// When [`Gate::due`] will return an offer.
    pub(super) fn next_deadline(&self) -> Option<u64> {
        self.choose_at_us
    }

    pub(super) fn ack(&self) -> &[u8] {
        &self.ack
    }

    /// Whether a NAK has arrived since the last call.
    pub(super) fn take_refused(&mut self) -> bool {
        std::mem::take(&mut self.refused)
    }

    /// Whether a NAK is pending, so that nothing may be sent.
    pub(super) fn is_refused(&self) -> bool {
        self.refused
    }

    /// Takes the console messages; each is returned once.
    pub(super) fn take_notes(&mut self) -> Vec<String> {
        std::mem::take(&mut self.notes)
    }

    fn note(&mut self, text: String) {
        if self.noted.len() < NOTES_MAX && self.noted.insert(text.clone()) {
            self.notes.push(text);
        }
    }

    fn classify(&mut self, message: &DhcpRepr<'_>) -> Verdict {
        if message.transaction_id != self.xid {
            return Verdict::Drop;
        }
        match message.message_type {
            DhcpMessageType::Offer if self.request == Request::Offer => match validate(message) {
                Ok(server) => Verdict::Gather(server),
                Err(what) => {
                    let server = message.server_identifier.unwrap_or(message.server_ip);
                    self.note(format!("ignored a DHCP offer from {server} with {what}"));
                    Verdict::Drop
                }
            },
            DhcpMessageType::Ack => {
                let Ok(server) = validate(message) else { return Verdict::Drop };
                if !self.is_requested(server, Some(message.your_ip)) {
                    return Verdict::Drop;
                }
                self.server = Some(server);
                Verdict::Ack
            }
            DhcpMessageType::Nak => {
                let server = message.server_identifier.unwrap_or(Ipv4Addr::UNSPECIFIED);
                if !self.is_requested(server, None) {
                    return Verdict::Drop;
                }
                self.note(format!("got a NAK from DHCP server {server}; retrying later"));
                self.refused = true;
                Verdict::Pass
            }
            _ => Verdict::Drop,
        }
    }

    fn is_requested(&self, from: Ipv4Addr, about: Option<Ipv4Addr>) -> bool {
        match self.request {
            Request::Lease(server, address) => server == from && about.is_none_or(|a| a == address),
            Request::Any(address) => about.is_none_or(|a| a == address),
            Request::Nothing | Request::Offer => false,
        }
    }
}

enum Verdict {
    Pass,
    Ack,
    Drop,
    Gather(Ipv4Addr),
}

/// Why an offer or a lease is unusable.
#[derive(Debug, Clone, Copy, thiserror::Error)]
enum Defect {
    #[error("no server identifier (DHCP option 54)")]
    ServerIdentifier,
    #[error("no address that a host can use")]
    Address,
    #[error("no subnet mask (DHCP option 1)")]
    MissingMask,
    #[error("an invalid subnet mask (DHCP option 1)")]
    InvalidMask,
    #[error("no lease time (DHCP option 51)")]
    LeaseTime,
}

/// Checks an offer or a lease, and returns its server identifier.
fn validate(message: &DhcpRepr<'_>) -> Result<Ipv4Addr, Defect> {
    let machine = |ip: &Ipv4Addr| !ip.is_unspecified() && !ip.is_multicast() && !ip.is_broadcast();
    let server = message.server_identifier.filter(machine).ok_or(Defect::ServerIdentifier)?;
    if !machine(&message.your_ip) || message.your_ip.is_loopback() {
        return Err(Defect::Address);
    }
    let mask = message.subnet_mask.ok_or(Defect::MissingMask)?;
    if IpAddress::Ipv4(mask).prefix_len().is_none_or(|len| len == 0) {
        return Err(Defect::InvalidMask);
    }
    if message.lease_duration.is_none_or(|seconds| seconds == 0) {
        return Err(Defect::LeaseTime);
    }
    Ok(server)
}

/// Parses the DHCP message in a sent or received frame.
pub(super) fn with_message<T>(frame: &[u8], read: impl FnOnce(&DhcpRepr<'_>) -> T) -> Option<T> {
    let ethernet = EthernetFrame::new_checked(frame).ok()?;
    let ip = Ipv4Packet::new_checked(ethernet.payload()).ok()?;
    let udp = UdpPacket::new_checked(ip.payload()).ok()?;
    if !matches!((udp.src_port(), udp.dst_port()), (67, 68) | (68, 67)) {
        return None;
    }
    let packet = DhcpPacket::new_checked(udp.payload()).ok()?;
    Some(read(&DhcpRepr::parse(&packet).ok()?))
}
