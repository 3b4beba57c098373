//! The verdicts and their advice, for made-up packets.

use super::*;
use crate::service::check::{Finding, Level};

fn hosts(count: u8, firewalls: &[&str]) -> Vec<Host> {
    let host = |n| Host {
        name: format!("h{n}"),
        address: Some([10, 0, 0, n].into()),
        firewalls: firewalls.iter().map(|line| Firewall::parse(line).unwrap()).collect(),
        ..Host::default()
    };
    (0..count).map(host).collect()
}

/// The findings of each host. Each test gets as many steps far as `steps` says: it leaves, arrives,
/// is let through, and is refused by a port without a server.
fn run(mut hosts: Vec<Host>, steps: impl Fn(&Attempt) -> usize) -> Vec<Vec<Finding>> {
    let mut all = attempts(&hosts);
    for (source_port, attempt) in (1..).zip(&mut all) {
        let (steps, packet) = (steps(attempt), (source_port, attempt.target.1.port()));
        attempt.outcome = Outcome { source_port, is_accepted: (steps > 3).then_some(false) };
        if let Some(sender) = attempt.sender.filter(|_| steps > 0) {
            hosts[sender].state.seen.left.push(packet);
        }
        let seen = &mut hosts[attempt.receiver].state.seen;
        seen.arrived.extend((steps > 1).then_some(packet));
        match attempt.path {
            Path::Published(to) => seen.left.extend((steps > 2).then_some((source_port, to))),
            _ => seen.delivered.extend((steps > 2).then_some(packet)),
        }
    }
    (0..hosts.len()).map(|index| findings(&hosts, &all, index)).collect()
}

fn warnings(findings: &[Finding]) -> String {
    findings.iter().filter(|it| it.level > Level::Ok).map(Finding::words).collect()
}

#[test]
fn no_test_packet_is_expected_to_cross_nat() {
    let places = [
        ("10.0.0.1", true),
        ("10.0.1.2", false),
        ("192.168.1.3", false),
        ("203.0.113.4", false),
        ("2001:db8::5", false),
    ];
    let host = |(address, is_translated): (&str, _)| Host {
        address: address.parse().ok(),
        is_translated,
        ..Host::default()
    };
    let all = attempts(&places.map(host));
    let mut pairs = Vec::from_iter(all.iter().filter_map(|it| Some((it.sender?, it.receiver))));
    pairs.sort_unstable();
    pairs.dedup();
    assert_eq!(pairs, [(0, 1), (1, 0), (1, 2), (2, 1)]);
}

#[test]
fn a_loss_is_reported_where_it_happens_and_the_port_is_not_called_open() {
    for (steps, of_receiver, of_sender) in [
        (0, "", "from leaving for h0: TCP 7600 (for replicated volumes)"),
        (1, "packets from h1 do not reach the host: TCP 7600", ""),
        (2, "the host's firewall blocks h1: TCP 7600", ""),
        (3, "replies between the host and h1", "replies between the host and h0"),
    ] {
        let is_lost =
            |it: &Attempt| (it.sender, it.receiver, it.target.1.port()) == (Some(1), 0, 7600);
        let all = run(hosts(3, &[]), |it| if is_lost(it) { steps } else { 4 });
        for (findings, expected) in all.iter().zip([of_receiver, of_sender, ""]) {
            let text = warnings(findings);
            assert!(text.contains(expected) && text.is_empty() == expected.is_empty(), "{text}");
        }
        let open = "open to h1, h2: UDP 7400-7401, TCP 80, TCP 443, TCP 7402, TCP 7500-7599, TCP 7601-7755";
        assert_eq!(all[0].last().unwrap().found, open);
    }
}

#[test]
fn ports_in_use_are_left_out_but_the_advice_opens_their_range() {
    let mut hosts = hosts(1, &["ufw", "firewalld external trusted", "ip6tables INPUT"]);
    hosts[0].state.reserved = vec![7500];
    let all = run(hosts, |it| if it.target.1.port() < 7400 { 4 } else { 2 });
    assert!(all[0][0].found.contains("TCP 7402, TCP 7501-7755"), "{all:?}");
    assert_eq!(
        all[0][0].mend,
        "run `ufw prepend allow 7400:7401/udp`, `ufw prepend allow 7402,7500:7755/tcp`, \
         `firewall-cmd --permanent --zone=external --add-port=7400-7401/udp --add-port=7402/tcp \
         --add-port=7500-7755/tcp`, `firewall-cmd --reload`"
    );
    assert!(all[0][1].found.starts_with("open to a temporary link on the host: TCP 80, TCP 443;"));
}

#[test]
fn a_silent_app_is_told_from_a_firewall_that_does_not_forward() {
    let text = |steps| {
        let mut hosts = hosts(1, &["iptables INPUT", "iptables FORWARD"]);
        hosts[0].state.published = vec![(None, 80, 8080), (Some(Ipv4Addr::LOCALHOST), 81, 8080)];
        warnings(&run(hosts, |it| if it.path == Path::Input { 4 } else { steps })[0])
    };
    assert!(text(3).contains("no pod answers on published TCP 80:"), "{}", text(3));
    let expected = "the host's firewall does not forward published TCP 80 from a temporary link on \
        the host: run `iptables -I FORWARD -i mesh0 -j ACCEPT`, `iptables -I FORWARD -o mesh0 -j ACCEPT`;";
    assert!(text(2).starts_with(expected), "{}", text(2));
}

#[test]
fn firewalld_needs_a_zone_for_the_pods() {
    let text = |firewall| warnings(&run(hosts(1, &[firewall]), |_| 4)[0]);
    assert!(text("firewalld public").contains("--zone=trusted --change-interface=mesh0"));
    assert_eq!(text("firewalld public trusted"), "");
}

#[test]
fn the_legacy_backend_and_early_chains_get_commands_too() {
    let chains = ["iptables-legacy INPUT", "iptables PREROUTING raw", "nft ingress netdev t c"];
    let ports = [(true, 80)].into();
    let text = advice::advise(&hosts(1, &chains)[0], advice::Traffic::Input, &ports);
    for command in [
        "iptables-legacy -I INPUT -p tcp",
        "iptables -t raw -I PREROUTING -p tcp",
        "nft 'insert rule netdev t c tcp dport { 80 } accept'",
    ] {
        assert!(text.contains(command), "{text}");
    }
}
