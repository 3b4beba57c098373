//! Datagrams above the MTU, by every kind of address.

use super::*;
use crate::service::Place;

fn datagram(from: Place, to: Place, payload: &[u8]) -> Vec<u8> {
    let mut packet = udp(from.0, to.0, payload);
    packet[20..22].copy_from_slice(&from.1.to_be_bytes());
    packet[22..24].copy_from_slice(&to.1.to_be_bytes());
    let inner = Inner::parse(&packet).unwrap();
    let sum = !fold(sum_words(wire::pseudo_sum(&inner, packet.len() - 20), &packet[20..]));
    packet[26..28].copy_from_slice(&sum.to_be_bytes());
    packet
}

/// Sends a datagram as a kernel does. Returns where it came out at node `to`, and its addresses.
fn carry(
    world: &mut World,
    (at, end): (usize, End),
    to: usize,
    (source, destination): (Place, Place),
    bytes: usize,
) -> (End, (Place, Place)) {
    let payload = Vec::from_iter((0..bytes).map(|n| (n % 251) as u8));
    let packet = datagram(source, destination, &payload);
    for fragment in fragments::split(&Inner::parse(&packet).unwrap(), &packet, MTU.into(), 7) {
        world.sends(at, end, VnetHdr::default(), &fragment);
    }
    world.settle();
    let (end, inner, packet) = world.came_out(to);
    assert!(packet[28..] == payload);
    (end, crate::service::places(&inner).unwrap())
}

#[test]
fn large_datagrams_and_their_replies_reach_services_pods_and_the_outside() {
    let (outside, client) = ((Ipv4Addr::new(203, 0, 113, 9), 5_000), (pod4(1), 999));
    let (service, server) = ((FRONT, 514), (pod4(2), 514));
    for bytes in [1_373, 4_000, 65_507] {
        for (sender, flow, (at, end), seen) in [
            ((0, End::Host), (outside, service), (1, POD), server),
            ((1, End::Host), (outside, service), (1, POD), server),
            ((0, POD), (client, service), (1, POD), server),
            ((0, POD), (client, server), (1, POD), server),
            ((0, POD), (client, outside), (0, End::Host), outside),
        ] {
            let mut world = World::connect(World::with(true, true));
            world.serve();
            assert_eq!(carry(&mut world, sender, at, flow, bytes), (end, (flow.0, seen)));
            let reply = carry(&mut world, (at, end), sender.0, (seen, flow.0), bytes);
            assert_eq!(reply, (sender.1, (flow.1, flow.0)));
            assert_eq!(world.total_drops(0) + world.total_drops(1), 0);
        }
    }
}

#[test]
fn the_hosts_large_datagrams_cross_nodes_with_df_also_in_a_batch() {
    let mut world = World::connect(World::with(true, true));
    world.serve();
    let outside = (Ipv4Addr::new(203, 0, 113, 9), 5_000);
    for (header, count) in [(open(GSO_NONE, 0, 6), 1), (open(GSO_UDP_L4, 1_452, 6), 3)] {
        let mut packet = datagram(outside, (FRONT, 514), &vec![7; 1_452 * count]);
        let sum = wire::pseudo_sum(&Inner::parse(&packet).unwrap(), packet.len() - 20);
        packet[26..28].copy_from_slice(&fold(sum).to_be_bytes());
        world.sends(0, End::Host, header, &packet);
        world.settle();
        let written = std::mem::take(&mut world.ports[1].written);
        assert_eq!(written.len(), count);
        for one in written {
            world.ports[1].written.push(one);
            assert_eq!(world.came_out(1).2[28..], [7; 1_452]);
        }
    }
}

#[test]
fn the_hosts_mss_is_clamped_to_the_pods_mtu() {
    let mut world = World::connected(true);
    let gateway = Ipv4Addr::new(100, 64, 1, 1);
    let mut syn = segment((gateway, 999), (pod4(1), 80), SYN, 4);
    syn[32] = 0x60;
    syn[40..].copy_from_slice(&[2, 4, 0xff, 0xd7]);
    world.sends(0, End::Host, VnetHdr::default(), &syn);
    assert_eq!(world.ports[0].written[0].2[42..], (MTU - 40).to_be_bytes());
}
