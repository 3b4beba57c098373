//! Paths that are narrower than the packets.

use super::*;

const CARRIES: usize = 1_252;

/// Node 1 knows that its path to node 2 takes less than pods send.
fn narrow() -> World {
    let mut world = World::connected(true);
    world.ports[0].carries = CARRIES;
    for _ in 0..40 {
        world.pod_sends(0, VnetHdr::default(), &udp(pod4(1), pod4(2), &[0; 1_300]));
        world.run(100_000);
    }
    world.ports[1].written.clear();
    world
}

#[test]
fn large_packets_are_cut_to_the_path_of_their_peer() {
    let mut world = narrow();
    let large = tcp(pod4(1), pod4(2), 40 * 1_360);
    world.pod_sends(0, open(GSO_TCPV4, 1_360, 16), &large);
    world.engines[0].flush(&mut world.ports[0]);
    assert_eq!(world.ports[0].sent[0].2, CARRIES, "no byte of the path is wasted");
    let packets = arrived(&mut world);
    let bytes: usize = packets.iter().map(|packet| packet.len() - 40).sum();
    assert_eq!((packets.len(), bytes), (1, 40 * 1_360), "one again");
    assert_eq!(packets[0][40..], large[40..]);
    assert_eq!(world.drops(0, DropReason::TooBig), 0);
}

#[test]
fn unsegmentable_packets_travel_in_pieces() {
    let mut world = narrow();
    let payload: Vec<u8> = (0..3_900).map(|n| (n % 251) as u8).collect();
    // One datagram, and three in one packet.
    world.pod_sends(0, open(0, 0, 6), &udp(pod4(1), pod4(2), &payload[..1_372]));
    let (_, inner, packet) = {
        world.settle();
        world.came_out(1)
    };
    assert_eq!((inner.protocol, &packet[28..]), (PROTOCOL_UDP, &payload[..1_372]));
    world.pod_sends(0, open(GSO_UDP_L4, 1_300, 6), &udp(pod4(1), pod4(2), &payload));
    let packets = arrived(&mut world);
    assert_eq!(packets.iter().map(|packet| packet.len()).collect::<Vec<_>>(), [1_328; 3]);
    let bytes: Vec<u8> = packets.iter().flat_map(|packet| packet[28..].to_vec()).collect();
    assert_eq!(bytes, payload);
    // Of TCP as well, where the pod makes no large packets.
    let whole = segment((pod4(1), 7), (pod4(2), 80), ACK, 1_360);
    world.pod_sends(0, VnetHdr::default(), &whole);
    let packets = arrived(&mut world);
    assert_eq!((packets.len(), &packets[0][20..]), (1, &whole[20..]));
    assert_eq!(world.total_drops(1), 0);
}

#[test]
fn the_mss_is_clamped_in_both_directions() {
    let mut world = narrow();
    let mut syn = segment((pod4(1), 7), (pod4(2), 80), SYN, 4);
    // MSS 1,360.
    syn[32] = 0x60;
    syn[40..44].copy_from_slice(&[2, 4, 5, 80]);
    syn[36..38].fill(0);
    let sum = sum_words(wire::pseudo_sum(&Inner::parse(&syn).unwrap(), 24), &syn[20..]);
    syn[36..38].copy_from_slice(&(!fold(sum)).to_be_bytes());
    let most = (CARRIES - DATA_OVERHEAD - 40) as u16;
    world.pod_sends(0, VnetHdr::default(), &syn);
    world.settle();
    assert_eq!(world.came_out(1).2[42..44], most.to_be_bytes(), "as it leaves");
    // The reverse path is not narrow, so only node 1 knows the limit.
    syn[12..20].copy_from_slice(&[pod4(2).octets(), pod4(1).octets()].concat());
    fill_ipv4_checksum(&mut syn, 20);
    assert_eq!(world.engines[1].peers.shared.lock().paths.narrow(PeerId(0)), None);
    world.pod_sends(1, VnetHdr::default(), &syn);
    world.settle();
    assert_eq!(world.came_out(0).2[42..44], most.to_be_bytes(), "as it arrives");
}

#[test]
fn an_old_peer_behind_a_narrow_link_causes_icmp_errors() {
    let mut world = World::new(true);
    world.ports[1].mute = true;
    let mut world = World::connect(world);
    let large = tcp(pod4(1), pod4(2), 40 * 1_360);
    world.run(10_000_000);
    world.pod_sends(0, open(GSO_TCPV4, 1_360, 16), &large);
    assert_eq!(arrived(&mut world).len(), 1, "as ever");
    world.ports[0].narrow = 1_400;
    world.run(20_000_000);
    world.pod_sends(0, open(GSO_TCPV4, 1_360, 16), &large);
    world.settle();
    world.pod_sends(0, open(GSO_TCPV4, 1_360, 16), &large);
    assert!(!arrived(&mut world).is_empty(), "cut, which every build understands");
    world.pod_sends(0, VnetHdr::default(), &udp(pod4(1), pod4(2), &[0; 1_300]));
    let (to, _, error) = &world.ports[0].written[0];
    assert_eq!(
        (*to, error[20], error[21], &error[26..28]),
        (POD, 3, 4, &1_280u16.to_be_bytes()[..])
    );
    assert_eq!(world.drops(0, DropReason::TooBig), 1);
}
