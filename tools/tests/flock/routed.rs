//! One flock across providers, NAT, both IP versions and routed racks. `routed/networks.sh` builds
//! the networks.

use abi::Arch;
use images::cpio::Archive;
use images::deb::Apt;

use crate::manual::{boot, in_lab};

fn run(test: &str, machines: usize, script: &str) {
    let checks = r#". "$CLONE/tools/tests/flock/routed/checks.sh"; pack hello"#;
    in_lab(&boot(test, machines), &format!("{checks}\n{script}"));
}

#[test]
fn a_node_behind_a_router_stays_reachable_when_that_restarts() {
    run(
        "nat-home",
        3,
        r#"internet
        public 1 192.0.2.11
        forwarded 2 198.51.100.12
        masqueraded 3 192.168.1.13
        quelea up root@192.0.2.11 root@198.51.100.12
        invite n3 192.168.1.13
        quelea node inspect n3 -o json | jq -e '.behind_nat and .nat_addresses == []'
        run_web
        pods_before=$(pods)
        reaches_home() { timeout 1 quelea exec "$1" -- /hello get "http://$2.web:8080/healthz"; }
        home=$(web_on n3) away=$(web_on n2)
        for address in '' 3; do
            eventually all_replicas_meet
            restart_router 3 $address
            began=$EPOCHREALTIME
            until reaches_home "$away" "${home#web.}" && reaches_home "$home" "${away#web.}"; do
                [ $((${EPOCHREALTIME%.*} - ${began%.*})) -lt 30 ]
            done
            jq -nc "{new_address: \"$address\", recovery_s: ($EPOCHREALTIME - $began)}"
        done
        [ "$(pods)" = "$pods_before" ]"#,
    );
}

#[test]
fn providers_with_equal_private_addresses_form_one_flock() {
    run(
        "nat-clouds",
        3,
        r#"pack postgres:17
        internet
        forwarded 1 192.0.2.11
        forwarded 2 198.51.100.12
        forwarded 3 203.0.113.13
        command quelea up root@192.0.2.11 root@198.51.100.12
        invite n3 203.0.113.13
        quelea node inspect n3 -o json | jq -e '.nat_addresses == ["203.0.113.13"]'
        all_works 192.0.2.11 203.0.113.13"#,
    );
}

/// The new servers cannot reach the flock, so it has to contact them.
#[test]
fn the_flock_at_home_gets_public_servers() {
    run(
        "nat-outward",
        3,
        r#"pack postgres:17
        internet
        public 1 192.0.2.11
        public 2 198.51.100.12
        masqueraded 3 192.168.1.13
        command quelea up root@192.168.1.13
        command quelea up root@192.0.2.11 root@198.51.100.12
        before_failover() {
            quelea volume move db.0 --to n3
            eventually has_row n1
            local pods_before=$(pods)
            restart_router 3 3
            eventually has_row n1
            sleep 10
            [ "$(pods)" = "$pods_before" ]
            quelea volume move db.0 --to n1
        }
        all_works 192.0.2.11 192.168.1.13"#,
    );
}

#[test]
fn a_node_that_cannot_be_reached_holds_up_no_command() {
    run(
        "nat-apart",
        3,
        r#"pack postgres:17
        internet
        public 1 192.0.2.11
        masqueraded 2 192.168.2.12
        masqueraded 3 192.168.3.13
        quelea up root@192.0.2.11 root@192.168.2.12 root@192.168.3.13
        echo 'app = "client"
            kind = "daemon"
            container = [{ name = "c", image = "postgres:17", command = ["sh", "-c", "echo begun; sleep 999"] }]' >client.toml
        quelea run client.toml
        refused 'client.n2/c begun' quelea --node n2@192.168.2.12 logs client

        (status=0; yes | timeout 90 quelea --node n1@192.0.2.11 exec -i client.n3 -- sh -c 'cat >/dev/null' || status=$?; echo $status >status) &
        sleep 5
        power_off 3
        wait $!
        [ "$(cat status)" != 0 ] && [ "$(cat status)" != 124 ] || exit 1"#,
    );
}

#[test]
fn ipv6_only_racks_need_no_setting() {
    run(
        "only-ipv6",
        3,
        r#"pack postgres:17
        internet
        for number in 1 2 3; do public $number fd0$number::11; done
        command quelea up root@fd01::11 root@fd02::11
        invite n3 fd03::11
        before_failover() {
            curl -fsS 'http://[fd03::11]:8000/healthz'
            serve python3 -m http.server --bind fd01::1 9000
            eventually quelea exec web.0 -- /hello get 'http://[fd01::1]:9000/'
        }
        all_works '[fd01::11]' '[fd03::11]'"#,
    );
}

#[test]
fn servers_with_both_families_reach_an_ipv6_only_one() {
    run(
        "mixed",
        3,
        r#"pack postgres:17
        internet
        public 1 192.0.2.11 2001:db8:1::11
        public 2 198.51.100.12 2001:db8:2::12
        public 3 2001:db8:3::13
        ip link add private type veth peer name eth1 netns "${machines[0]}"
        ip link set private name eth1 netns "${machines[1]}"
        for number in 1 2; do
            on $number ip link set eth1 up
            on $number ip address add 10.7.0.$number/24 dev eth1
        done
        command quelea up root@192.0.2.11 root@198.51.100.12
        invite n3 2001:db8:3::13
        uses() { quelea --node n1@192.0.2.11 flock net peers | grep -E "^n2 +$1:7401"; }
        before_failover() {
            uses 10.7.0.2
            on 2 nft 'add table ip cut; add chain ip cut in { type filter hook input priority 0; }; add rule ip cut in iifname eth1 drop'
            eventually uses 198.51.100.12
            has_row n1
            on 2 nft delete table ip cut
            eventually uses 10.7.0.2
        }
        all_works 192.0.2.11 '[2001:db8:3::13]'"#,
    );
}

#[test]
fn an_invite_and_up_name_the_port_that_keeps_a_machine_out() {
    run(
        "closed-join",
        4,
        r#"internet
        for number in 1 2 3 4; do public $number 192.0.$number.11; done
        quelea up root@192.0.1.11
        nft 'add table ip t; add chain ip t forward { type filter hook forward priority 0; }
            add rule ip t forward ip saddr 192.0.2.11 udp dport 7401 drop
            add rule ip t forward ip daddr 192.0.3.11 tcp dport 7402 drop
            add rule ip t forward ip saddr 192.0.4.11 udp dport 7400 drop'
        refused 'TCP 7402 from n1 to n3 gets no answer' invite n3 192.0.3.11 &
        first=$!
        refused 'UDP 7400 from n4 to the other nodes (192.0.1.11:7400' invite n4 192.0.4.11 &
        second=$!
        refused 'UDP 7401 from n2 to n1 gets no answer' quelea up root@192.0.2.11
        wait $first
        wait $second
        nft delete table ip t
        quelea up root@192.0.2.11"#,
    );
}

#[test]
fn racks_announce_an_address_by_bgp_through_a_drain_and_a_power_cut() {
    // The test's own network leads to no mirror.
    let cache = concat!(env!("CARGO_MANIFEST_DIR"), "/../target/bird/quelea");
    let (apt, files) = (Apt::new(Arch::HOST, cache.as_ref()), &mut Archive::new());
    images::add_programs(files, &apt, &["bird2"], &["bird"], "lib").unwrap();
    run(
        "bgp",
        3,
        r#". "$CLONE/tools/tests/flock/routed/racks.sh"
        three_racks
        quelea up root@10.1.{1,2,3}.11
        run_web
        refused 'no node has BGP peers' quelea ingress set --bgp on --address 10.5.0.1
        quelea node set all bgp.peers=gateway
        quelea ingress set --bgp on --address 10.5.0.1
        eventually has_paths 3
        serves_https 10.5.0.1

        # A router that loses its first or last path also moves connections between the others.
        # The second drain of n1 has no pod to wait for.
        for node in n1 n1 n3; do
            start_clients
            quelea node drain $node
            has_paths 2
            stop_clients '.failed == 0'
            quelea node uncordon $node
            eventually has_paths 3
        done

        alerts_say() { quelea alert ls | grep "$1"; }
        on r2 nft 'add table ip t; add chain ip t in { type filter hook input priority 0; }; add rule ip t in iifname m2 drop'
        eventually alerts_say 'no BGP session with 10.1.2.1'
        on r2 nft delete table ip t
        eventually has_paths 3

        ssh root@10.1.2.11 'kill -STOP $(systemctl show -P MainPID quelea)'
        eventually has_paths 2
        ssh root@10.1.2.11 'kill -CONT $(systemctl show -P MainPID quelea)' || true
        eventually has_paths 3
        eventually all_replicas_meet

        start_clients
        # Its link keeps its carrier, so only BFD tells the router.
        on r3 nft 'add table ip t; add chain ip t in { type filter hook prerouting priority 0; }; add rule ip t in iifname m3 drop'
        sleep 5
        stop_clients '.gap_s <= 3'
        power_off 3

        refused 'name those to keep' quelea ingress set --bgp off
        quelea ingress set --bgp off --address ''
        eventually has_paths 0"#,
    );
}
