//! The connection table with real kernels at its ends, and with its file.

use std::fs::File;
use std::net::Shutdown;
use std::os::unix::fs::FileExt as _;

use netshim::service::{Service, Table, kept};

use super::*;

pub(super) const SERVICE: Ipv4Addr = Ipv4Addr::new(100, 124, 0, 7);

pub(super) fn open_file() -> File {
    File::from(
        nix::sys::memfd::memfd_create("flows", nix::sys::memfd::MFdFlags::MFD_CLOEXEC).unwrap(),
    )
}

pub(super) fn content(file: &File) -> Vec<u8> {
    std::fs::read(format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(file))).unwrap()
}

/// Restarts a node's overlay with this file.
fn restart_with(net: &mut Net, file: &File) {
    drop(net.nodes[0].overlay.take());
    net.nodes[0].flows = Some(file.try_clone().unwrap());
    net.nodes[0].start();
    net.introduce();
}

/// Gives a node's overlay a service with this replica.
pub(super) fn serve(node: &Node, replica: &Pod) {
    let backends = [Backend::new(replica.addr.ip4, true)].into();
    let services = [(SERVICE, Service { backends, ..Service::default() })].into();
    node.overlay().set_services(Table { services, complete: true, ..Table::default() });
    node.overlay().settle();
}

#[test]
fn idle_connections_of_release_0_5_stay_and_its_abandoned_handshakes_go() {
    if skip("idle_connections_of_release_0_5_stay_and_its_abandoned_handshakes_go") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let file = open_file();
    restart_with(&mut net, &file);
    let (client, replica) = (net.nodes[0].pod(), net.nodes[1].pod());
    serve(&net.nodes[0], &replica);
    let listener = inside(&replica.netns, || TcpListener::bind("0.0.0.0:80").unwrap());
    let connect = || TcpStream::connect((SERVICE, 80)).unwrap();
    // One client is a pod, and one is the node.
    let clients = [inside(&client.netns, connect), net.nodes[0].space.run(connect)];
    let servers = [(); 2].map(|()| listener.accept().unwrap().0);
    drop(net.nodes[0].overlay.take());

    // That release wrote neither state nor time, and kept each handshake that had been answered.
    let mut records = Vec::from(&content(&file).as_chunks::<32>().0[..3]);
    for record in &mut records[1..] {
        record[3] &= 7;
        record[28..].fill(0);
    }
    for port in 0..2_000_u16 {
        let mut abandoned = records[1 + usize::from(port % 2)];
        abandoned[14..16].copy_from_slice(&(2_000 + port).to_be_bytes());
        records.push(abandoned);
    }
    let file = open_file();
    file.write_all_at(records.as_flattened(), 0).unwrap();
    net.nodes[0].flows = Some(file.try_clone().unwrap());
    net.nodes[0].restart_agent("", &[&client]);
    net.introduce();
    serve(&net.nodes[0], &replica);
    net.nodes[0].commit();

    // The state is in bits 3 to 5, and 6 is that of an established connection.
    let established = || {
        content(&file).chunks(32).filter(|it| it.get(3).is_some_and(|it| it >> 3 & 7 == 6)).count()
    };
    eventually("the live ones have answered", || established() == 2);
    eventually("the others have been reset", || {
        kept(&content(&file)).filter(|it| !it.ending).count() == 2
    });
    for (mut server, mut client) in servers.into_iter().zip(clients) {
        server.write_all(b"still here").and_then(|()| server.shutdown(Shutdown::Write)).unwrap();
        client.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        assert_eq!(std::io::read_to_string(&mut client).unwrap(), "still here");
    }
}

#[test]
fn the_file_grows_with_the_table_and_shrinks_when_the_pod_has_gone() {
    if skip("the_file_grows_with_the_table_and_shrinks_when_the_pod_has_gone") {
        return;
    }
    let mut net = Net::new(&[Options::default()]);
    let file = open_file();
    restart_with(&mut net, &file);
    let (client, replica) = (net.nodes[0].pod(), net.nodes[0].pod());
    serve(&net.nodes[0], &replica);
    let socket = inside(&client.netns, || UdpSocket::bind("0.0.0.0:0").unwrap());
    let readings = || net.nodes[0].overlay().limits();
    let used = || readings().iter().find(|it| it.limit.name() == "connections").unwrap().used;
    for port in 1..=16_000 {
        socket.send_to(b"?", (SERVICE, port)).unwrap();
        if port % 500 == 0 {
            eventually("the flows are in the table", || used() == u64::from(port));
        }
    }
    assert_eq!(kept(&content(&file)).count(), 16_000);
    let len = content(&file).len();
    net.nodes[0].overlay().remove_pod(client.addr.ip4);
    net.nodes[0].overlay().settle();
    eventually("the table is empty", || used() == 0);
    assert!(kept(&content(&file)).count() == 0 && content(&file).len() <= len / 2);
}
