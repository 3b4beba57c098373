//! Interfaces, routes and rules in the host's and the pods' namespaces.

use super::*;

/// What `nft` prints of the table.
fn ruleset(node: &Node) -> String {
    node.space.run(|| {
        let out = std::process::Command::new("nft").args(["list", "ruleset"]).output().unwrap();
        String::from_utf8_lossy(&out.stdout).into_owned()
    })
}

#[test]
fn pod_interfaces_are_as_configured() {
    if skip("pod_interfaces_are_as_configured") {
        return;
    }
    let mut net = Net::new(&[Options::default()]);
    let pod = net.nodes[0].pod();
    let show = |what: &'static str| inside(&pod.netns, move || support::ip_output(what));
    let link = show("-d link show eth0");
    for wanted in
        ["mtu 1400", "qlen 1000", "gso_max_segs 45", "UP", "persist on", "vnet_hdr on", "noqueue"]
    {
        assert!(link.contains(wanted), "{wanted}: {link}");
    }
    let addresses = show("addr show eth0");
    assert!(addresses.contains(&format!("inet {}/32", pod.addr.ip4)), "{addresses}");
    assert!(addresses.contains(&format!("inet6 {}/128", pod.addr.ip6)), "{addresses}");
    assert!(!addresses.contains("fe80"), "no link-local address: {addresses}");
    assert!(show("link show lo").contains("LOWER_UP"));
    assert!(show("route").contains("default dev eth0"));
    assert!(show("-6 route").contains("default dev eth0"));
    let sysctl =
        |path: &'static str| inside(&pod.netns, move || std::fs::read_to_string(path).unwrap());
    assert_eq!(sysctl("/proc/sys/net/ipv4/ip_unprivileged_port_start").trim(), "0");
    assert!(sysctl("/proc/sys/net/ipv4/ping_group_range").contains("2147483647"));
    assert_eq!(sysctl("/proc/sys/net/ipv4/tcp_mtu_probing").trim(), "1");
}

#[test]
fn the_host_interface_follows_the_prefix_and_goes_on_request() {
    if skip("the_host_interface_follows_the_prefix_and_goes_on_request") {
        return;
    }
    let net = Net::new(&[Options::default()]);
    let node = &net.nodes[0];
    let overlay6 = Prefix6::new(node.prefix6.network(), 48).unwrap();
    let config = |index| HostConfig {
        range4: OVERLAY4,
        prefix4: OVERLAY4.node(index),
        prefix6: ipam::prefix6(FLOCK, "n0"),
        overlay6,
        mtu: MTU,
        offload: true,
        multi_queue: false,
    };
    // A second attach fails while the first holds the interface.
    let busy = config(1);
    let error = node.space.run(move || podnet::host(&busy).unwrap_err());
    assert!(error.to_string().contains("mesh0"), "{error}");
    // But it may change the addresses.
    let other = config(5);
    node.space.run(move || {
        podnet::update_host(&other).unwrap();
        let addresses = support::ip_output("addr show mesh0");
        assert!(addresses.contains("inet 100.64.5.1/32"), "{addresses}");
        assert!(!addresses.contains("100.64.1.1/32"), "{addresses}");
        let link = support::ip_output("-d link show mesh0");
        assert!(link.contains("gso_max_segs 2048"), "an upload's packets stay whole: {link}");
    });
    let mut node = net.nodes.into_iter().next().unwrap();
    drop(node.overlay.take());
    let moved = config(77);
    node.space.run(move || {
        let _tun = podnet::host(&moved).unwrap();
        let addresses = support::ip_output("addr show mesh0");
        assert!(addresses.contains("inet 100.64.77.1/32"), "{addresses}");
        assert!(!addresses.contains("100.64.5.1/32"), "{addresses}");
        let routes = support::ip_output("route");
        assert!(routes.contains("100.64.0.0/10 dev mesh0"), "{routes}");
        assert!(routes.contains("src 100.64.77.1"), "{routes}");
        assert!(podnet::remove_host().unwrap());
        assert!(!podnet::remove_host().unwrap());
    });
}

#[test]
fn the_caller_stays_in_its_namespace() {
    if skip("the_caller_stays_in_its_namespace") {
        return;
    }
    let before = std::fs::read_link("/proc/thread-self/ns/net").unwrap();
    let mut net = Net::new(&[Options::default()]);
    let pod = net.nodes[0].pod();
    assert_eq!(std::fs::read_link("/proc/thread-self/ns/net").unwrap(), before);
    let inner = inside(&pod.netns, || std::fs::read_link("/proc/thread-self/ns/net").unwrap());
    assert_ne!(inner, before);
}

#[test]
fn pods_go_out_through_their_host_and_reach_nothing_of_any_host() {
    if skip("pods_go_out_through_their_host_and_reach_nothing_of_any_host") {
        return;
    }
    let mut net = Net::new(&[Options::default(); 2]);
    let (a, b) = (net.nodes[0].pod(), net.nodes[1].pod());
    // The outside: a machine on the same link that knows nothing of pods.
    net.switch.ip("addr add 10.99.0.200/24 dev br0");
    for node in &net.nodes {
        node.space.run(|| {
            std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
            netshim::nft::apply(&[]).unwrap();
            netshim::nft::apply(&[]).unwrap();
        });
        node.overlay().set_egress(true);
        node.overlay().settle();
    }
    let rules = ruleset(&net.nodes[0]);
    for rule in ["masquerade", "hook forward", "reject with tcp reset", "ct direction reply accept"]
    {
        assert!(rules.contains(rule), "{rule}: {rules}");
    }
    net.nodes[0].space.run(|| netshim::nft::apply(&[]).unwrap());
    assert_eq!(ruleset(&net.nodes[0]), rules, "written anew, not added");
    let outside = net.switch.run(current_netns);
    let (server, thread) = udp_echo(&outside, Ipv4Addr::new(10, 99, 0, 200));
    let listener = net.switch.run(|| TcpListener::bind("10.99.0.200:0").unwrap());
    let tcp = listener.local_addr().unwrap();
    let source = a.addr.ip4;
    inside(&a.netns, move || {
        let socket = udp(source);
        socket.send_to(b"end", server).unwrap();
        assert_eq!(socket.recv(&mut [0; 9]).unwrap(), 3);
        TcpStream::connect_timeout(&tcp, Duration::from_secs(3)).unwrap();
    });
    thread.join().unwrap();
    let (_, seen) = listener.accept().unwrap();
    assert_eq!(seen.ip(), IpAddr::from([10, 99, 0, 1]), "the host's address");
    // Services of hosts, at each address that they have.
    let services: Vec<TcpListener> = (net.nodes.iter())
        .map(|node| node.space.run(|| TcpListener::bind("0.0.0.0:2222").unwrap()))
        .collect();
    for (pod, node) in [(&a, 0), (&a, 1), (&b, 0), (&b, 1)] {
        let node = &net.nodes[node];
        for ip in [node.underlay, node.prefix4.gateway()] {
            let to = SocketAddr::from((ip, 2222));
            let got = inside(&pod.netns, move || {
                TcpStream::connect_timeout(&to, Duration::from_secs(3)).map(drop)
            });
            let error = got.expect_err("a service of a host answered a pod");
            assert_ne!(error.kind(), std::io::ErrorKind::TimedOut, "{to} is not refused");
        }
        assert!(ping(&pod.netns, node.prefix4.gateway().into()), "but it may ping");
    }
    drop(services);
    // A neighbour that sets a route to the pods by itself gets nowhere.
    let (to, via) = (SocketAddr::from((a.addr.ip4, 9)), net.nodes[0].underlay);
    let echo = inside(&a.netns, move || UdpSocket::bind(to).unwrap());
    echo.set_read_timeout(Some(Duration::from_millis(300))).unwrap();
    net.switch.run(move || {
        ip(&format!("route add {}/32 via {via}", to.ip()));
        UdpSocket::bind("10.99.0.200:0").unwrap().send_to(b"x", to).unwrap();
    });
    assert!(echo.recv(&mut [0; 9]).is_err(), "it came through");
    // The host itself still speaks with its pods.
    let host = net.nodes[0].space.run(current_netns);
    transfer(&host, &b.netns, b.addr.ip4.into(), 1_000_000);
}
