//! Fuzzes the connection table with a persisted file and with packets from clients, replicas and
//! peers.

use std::net::Ipv4Addr;
use std::sync::Arc;

use super::{Backend, Outward, Service, Services, Table, kept, places};
use crate::connections::Connections;
use crate::forwarding::{End, PodId};
use crate::session::PeerId;
use crate::wire::{Inner, PROTOCOL_TCP, PROTOCOL_UDP};

const FRONT: Ipv4Addr = Ipv4Addr::new(10, 60, 0, 1);
/// Steps of one run.
const OPS_MAX: usize = 400;

fn replica(n: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, n / 2, 10 + n)
}

fn end_of(ip: Ipv4Addr) -> Option<End> {
    match ip.octets() {
        [10, 0, 0, host] => Some(End::Pod(PodId(host))),
        [10, 0, node, _] => Some(End::Peer(PeerId(u16::from(node)))),
        _ => None,
    }
}

/// The input is a length byte, that many 16-byte chunks of the file, and steps of six bytes. There
/// must be no panic, the indexes must agree, and the file must round-trip.
pub fn service(bytes: &[u8]) {
    let Some((len, rest)) = bytes.split_first() else { return };
    let (file, ops) = rest.split_at((usize::from(*len) * 16).min(rest.len()));
    let new = || Services::new(Connections::new(4_096, Default::default()));
    let mut services = new();
    assert!(kept(file).count() <= file.len() / 32 + 1);
    services.restore(0, 0, file);
    let mut now_us = 1;
    for op in ops.as_chunks::<6>().0.iter().take(OPS_MAX) {
        let [what, port, n, flags, time, protocol] = [op[0], op[1], op[2], op[3], op[4], op[5]];
        now_us += u64::from(time) * 50_000;
        let replica = replica(n % 6);
        let client = if n & 0x80 == 0 { [10, 0, 0, 2] } else { [8, 8, 8, n] }.into();
        let protocol = if protocol & 3 == 0 { PROTOCOL_UDP } else { PROTOCOL_TCP };
        let packet = |from: (Ipv4Addr, u8), to: (Ipv4Addr, u8)| {
            let mut packet = vec![0x45, 0, 0, 40, 0, 0, 0, 0, 64, protocol, 0, 0];
            packet.extend_from_slice(&from.0.octets());
            packet.extend_from_slice(&to.0.octets());
            packet.extend_from_slice(&[0, from.1, 0, to.1, 0, 0, 0, time, 0, 0, 0, 0, 0x50, flags]);
            packet.resize(40, 0);
            packet
        };
        let (out, back) =
            (packet((client, port), (FRONT, 80)), packet((replica, 80), (client, port)));
        let (Some(to), Some(from)) = (Inner::parse(&out), Inner::parse(&back)) else { return };
        match what % 6 {
            0 | 1 => {
                let service = (FRONT, 80);
                let way = services.outward(now_us, End::Host, (&to, &out), service, end_of);
                assert!(way != Outward::Full, "with so few");
            }
            2 => {
                if let Some(reply) = services.inward(now_us, &from, &back) {
                    services.advance(reply.key, u32::from(flags));
                }
            }
            3 => {
                services.reply(now_us, &from, &back);
            }
            4 => {
                let packet = packet((client, port), (replica, 80));
                let Some(inner) = Inner::parse(&packet) else { return };
                let Some(ends) = places(&inner) else { return };
                let gateway = Ipv4Addr::new(10, 0, n, 1);
                let _ = services.external_request(now_us, gateway, ends, (&inner, &packet));
            }
            _ => {
                let takes = |n: u8| flags >> n & 1 == 0;
                let backends = (0..6).map(|n| Backend::new(self::replica(n), takes(n))).collect();
                let service = Service { backends, sticky: flags & 0x80 != 0, ..Service::default() };
                let services_of = [(FRONT, service)].into();
                services.set(Arc::new(Table {
                    services: services_of,
                    complete: time & 1 == 0,
                    ..Table::default()
                }));
            }
        }
        services.clean_up(now_us);
        services.connections.expire(now_us);
        services.connections.check();
    }
    let mut written = Vec::new();
    services.connections.changes(|at, bytes| {
        written.resize(written.len().max(at + bytes.len()), 0);
        written[at..at + bytes.len()].copy_from_slice(bytes);
    });
    let mut later = new();
    later.restore(now_us, 0, &written);
    later.connections.check();
    let lens = [later, services].map(|it| it.connections.len());
    assert_eq!(lens[0], lens[1], "another agent goes on with all of it");
}
