//! Connections to services and published ports, across nodes.

use super::*;

#[test]
fn a_service_is_one_address_there_and_back() {
    let mut world = World::connected(true);
    world.serve();
    let (client, web) = ((pod4(1), 999), (pod4(2), 80));
    world.pod_sends(0, VnetHdr::default(), &segment(client, (FRONT, 80), SYN, 0));
    world.settle();
    let (to, inner, _) = world.came_out(1);
    assert_eq!((to, inner.source, inner.destination), (POD, client.0.into(), web.0.into()));
    world.pod_sends(1, VnetHdr::default(), &segment(web, client, SYN | ACK, 0));
    world.settle();
    let (to, inner, _) = world.came_out(0);
    assert_eq!((to, inner.source, inner.ports), (POD, FRONT.into(), Some((80, 999))));
    // Large packets with partial checksums, in both directions.
    world.pod_sends(0, open(GSO_TCPV4, 1_360, 16), &segment(client, (FRONT, 80), ACK, 5_000));
    world.settle();
    let (_, inner, packet) = world.came_out(1);
    assert_eq!((inner.destination, packet.len()), (web.0.into(), 5_040));
    world.pod_sends(1, open(GSO_TCPV4, 1_360, 16), &segment(web, client, ACK, 5_000));
    world.settle();
    assert_eq!(world.came_out(0).1.source, IpAddr::V4(FRONT));
    // A service without backends is reset at once, with a sequence number that the client accepts.
    let nobody = (Ipv4Addr::new(100, 124, 0, 8), 80);
    for (to, flags) in [(nobody, SYN), ((FRONT, 81), ACK)] {
        world.pod_sends(0, VnetHdr::default(), &segment((pod4(1), 7), to, flags, 0));
        let (_, inner, packet) = world.came_out(0);
        assert_eq!((inner.source, packet[33] & 4), (to.0.into(), 4));
    }
    world.pod_sends(
        0,
        VnetHdr::default(),
        &ipv4(pod4(1), FRONT, PROTOCOL_ICMP, &[8, 0, 0, 0, 1, 1, 1, 1]),
    );
    let written = std::mem::take(&mut world.ports[0].written);
    assert_eq!((written[0].2[12..16].to_vec(), written[0].2[20]), (FRONT.octets().to_vec(), 0));
    // When the replica's node is gone, the client gets an unsolicited reset.
    let mut ports = std::mem::take(&mut world.ports[0]);
    let table = Table { complete: true, ..Table::default() };
    world.engines[0].change(&mut ports, |tables| tables.set_services(table));
    world.ports[0] = ports;
    let (to, inner, packet) = world.came_out(0);
    assert_eq!((to, inner.ports, packet[33]), (POD, Some((80, 999)), 4));
    assert_eq!(packet[24..28], (1u32 + 5_000).to_be_bytes(), "what the client expects next");
}

#[test]
fn an_external_client_keeps_its_address_and_is_answered_through_its_entry_node() {
    let mut world = World::connect(World::with(true, true));
    world.serve();
    let world_client = (Ipv4Addr::new(203, 0, 113, 9), 5_000);
    let web = (pod4(2), 80);
    // The host's firewall has put the service's address there.
    world.sends(0, End::Host, VnetHdr::default(), &segment(world_client, (FRONT, 80), SYN, 0));
    world.settle();
    let (to, inner, _) = world.came_out(1);
    assert_eq!((to, inner.source), (POD, world_client.0.into()));
    world.pod_sends(1, VnetHdr::default(), &segment(web, world_client, SYN | ACK, 0));
    world.settle();
    let (to, inner, _) = world.came_out(0);
    assert_eq!(
        (to, inner.source, inner.destination),
        (End::Host, FRONT.into(), world_client.0.into())
    );
    assert!(world.ports[1].written.is_empty(), "not by its own node");
    // A pod can reach a host's published port, and nothing else on that host.
    let IpAddr::V4(machine) = underlay(3).ip() else { panic!("IPv4") };
    world.pod_sends(0, VnetHdr::default(), &segment((pod4(1), 7), (machine, 8_080), SYN, 0));
    world.settle();
    assert_eq!(world.came_out(1).1.destination, IpAddr::V4(web.0));
    world.pod_sends(1, VnetHdr::default(), &segment(web, (pod4(1), 7), SYN | ACK, 0));
    world.settle();
    let (_, inner, _) = world.came_out(0);
    assert_eq!((inner.source, inner.ports), (machine.into(), Some((8_080, 7))));
    world.pod_sends(0, VnetHdr::default(), &segment((pod4(1), 7), (machine, 22), SYN, 0));
    assert_eq!(world.drops(0, DropReason::Machine), 1);
}

#[test]
fn one_client_port_at_two_nodes_is_two_connections_to_a_replica() {
    let mut world = World::connect(World::with(true, true));
    world.serve();
    let (client, web) = ((Ipv4Addr::new(203, 0, 113, 9), 5_000), (pod4(2), 80));
    // First the replica's own node, then the other one. Both connections live.
    for at in [1, 0] {
        world.sends(at, End::Host, VnetHdr::default(), &segment(client, (FRONT, 80), SYN, 0));
        world.settle();
        let (to, inner, _) = world.came_out(1);
        let seen = (client.0, inner.ports.unwrap().0);
        assert_eq!((to, inner.source), (POD, client.0.into()));
        assert_eq!(seen == client, at == 1, "the replica tells them apart");
        // Large packets with partial checksums, in both directions.
        let large = open(GSO_TCPV4, 1_360, 16);
        let begun = |from, to| {
            let mut packet = segment(from, to, ACK, 5_000);
            let sum = wire::pseudo_sum(&Inner::parse(&packet).unwrap(), packet.len() - 20);
            packet[36..38].copy_from_slice(&fold(sum).to_be_bytes());
            packet
        };
        world.sends(at, End::Host, large, &begun(client, (FRONT, 80)));
        world.settle();
        assert_eq!(world.came_out(1).1.ports, Some((seen.1, 80)));
        let answer = segment(web, seen, SYN | ACK, 0);
        for (header, packet) in [(VnetHdr::default(), answer), (large, begun(web, seen))] {
            world.pod_sends(1, header, &packet);
            world.settle();
            let (to, inner, _) = world.came_out(at);
            assert_eq!((to, inner.ports), (End::Host, Some((80, client.1))));
        }
    }
    assert_eq!(world.total_drops(0) + world.total_drops(1), 0);
}

#[test]
fn rejected_and_late_service_packets_are_counted() {
    let mut world = World::connected(true);
    world.serve();
    let sends = |world: &mut World, port, to, flags| {
        world.pod_sends(0, VnetHdr::default(), &segment((pod4(1), port), to, flags, 0));
    };
    sends(&mut world, 1, (Ipv4Addr::new(100, 124, 0, 8), 80), SYN);
    sends(&mut world, 1, (FRONT, 80), ACK);
    assert_eq!(world.drops(0, DropReason::NoBackend), 2, "no service, no such connection");

    world.pod_sends(0, VnetHdr::default(), &udp(pod4(1), pod4(2), b"late"));
    assert!(world.engines[0].flush(&mut world.ports[0]));
    let late = world.ports[0].sent.pop().expect("a datagram");
    let now_us = world.now_us + crate::session::REJECT_AFTER_US;
    let (mut bytes, len) = (late.1, late.2);
    world.engines[1].udp_datagrams(now_us, underlay(1), &mut bytes, len, &mut world.ports[1]);
    assert_eq!(world.drops(1, DropReason::Expired), 1);
}
