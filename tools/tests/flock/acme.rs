//! Certificates from Pebble and step-ca, through real nodes.

use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use pebble::{DNS_API, Daemon, Pebble};
use serde_json::{Value, json};

use crate::support::{Flock, eventually, hello_spec, within};

const SHOP: &str = "shop.example.com";

fn pebble(flock: &Flock, config: &[(&str, Value)]) -> Pebble {
    let pebble = Pebble::start(&flock.run_dir(), &flock.dir, config).unwrap();
    flock.ok(&pebble.settings());
    pebble
}

fn publish(flock: &Flock, host: &str, more: &str) {
    let spec = hello_spec(2, &format!("[[publish]]\nhost = \"{host}\"\nto = 8080\n{more}"));
    flock.ok(&["run", "--detach", &flock.file("web.toml", &spec)]);
}

/// Waits until these nodes serve the CA's latest certificate, which must be its `count`th.
fn serve(pebble: &Pebble, host: &str, nodes: &[u8], count: usize) {
    eventually(&format!("certificate {count} is issued"), || pebble.issued().len() >= count);
    for node in nodes {
        eventually(&format!("n{node} serves it"), || {
            pebble.served(host, *node) == pebble.issued().pop()
        });
    }
    assert_eq!(pebble.issued().len(), count);
}

fn explains(flock: &Flock, node: &str, words: &str) {
    for command in [["ingress", "ls"], ["why", "hello"]] {
        let mut last = String::new();
        eventually(words, || {
            let text = flock.say(&[&["--node", node], &command[..]].concat()).out;
            if text != last {
                println!("{text}");
                last = text;
            }
            last.contains(words)
        });
    }
}

#[test]
fn one_order_serves_all_nodes_through_reboots_and_an_eviction_replaces_it() {
    let flock = Flock::up("acme", 3);
    let pebble = pebble(&flock, &[]);
    pebble.point(SHOP, "10.77.0.2").unwrap();
    flock.ok(&["run", "--detach", "hello", "-p", "shop.example.com:8080/https"]);
    serve(&pebble, SHOP, &[1, 2, 3], 1);
    let routes = flock.json(&["ingress", "ls"]);
    assert!(routes[0]["expires_s"].is_u64() && routes[0]["errors"] == json!([]), "{routes}");
    assert!(routes[0]["traffic"]["responses"][1].as_u64() >= Some(3), "{routes}");

    flock.ok(&["dev", "kill", "n2"]);
    flock.ok(&["dev", "start", "n2"]);
    serve(&pebble, SHOP, &[2], 1);
    flock.ok(&["ingress", "renew", SHOP]);
    serve(&pebble, SHOP, &[1, 2, 3], 2);

    flock.ok(&["dev", "kill", "n3"]);
    flock.ok(&["--node", "n1", "keys", "rotate", "--evict", "n3"]);
    serve(&pebble, SHOP, &[1, 2], 3);
    let revoked =
        || -> Vec<_> { pebble.issued().iter().map(|s| pebble.is_revoked(s).unwrap()).collect() };
    eventually("the keys that n3 had are revoked", || revoked() == [true, true, false]);
}

#[test]
fn tls_alpn_is_used_when_port_80_is_closed() {
    let flock = Flock::up("alpn", 2);
    let pebble = pebble(&flock, &[("httpPort", 81.into())]);
    pebble.point(SHOP, "10.77.0.2").unwrap();
    publish(&flock, SHOP, "");
    serve(&pebble, SHOP, &[1, 2], 1);
}

#[test]
fn wildcard_is_issued_with_a_dns_hook_and_an_external_account() {
    const KEY: &str = "c2hhcmVkLXdpdGgtdGhlLWNhLWZvci10aGlzLXRlc3Qtb25seQ";
    let flock = Flock::up("wildcard", 1);
    let accounts = ("externalAccountMACKeys", json!({ "kid-1": KEY }));
    let pebble = pebble(&flock, &[("externalAccountBindingRequired", true.into()), accounts]);
    publish(&flock, "*.example.com", "");
    explains(&flock, "n1", "--dns-hook");
    let script = format!(
        r#"#!/bin/sh
[ "$1" = present ] && call=set-txt || call=clear-txt
exec /usr/bin/curl -fsS --noproxy '*' -d '{{"host":"'"$2"'","value":"'"$3"'"}}' {DNS_API}/$call
"#
    );
    let hook = flock.file("hook", &script);
    std::fs::set_permissions(&hook, std::fs::Permissions::from_mode(0o755)).unwrap();
    flock.ok(&["ingress", "set", "--dns-hook", &hook]);
    explains(&flock, "n1", "--eab-kid");
    flock.ok(&["secret", "set", "eab", "--from-file", &flock.file("eab", KEY)]);
    flock.ok(&["ingress", "set", "--eab-kid", "kid-1", "--eab-secret", "eab"]);
    serve(&pebble, SHOP, &[1], 1);
}

#[test]
fn a_node_without_ingress_explains_each_failure_and_gets_the_key_with_its_label() {
    let flock = Flock::up("acmebad", 2);
    flock.ok(&["ingress", "set", "--acme-directory", pebble::DIRECTORY]);
    flock.ok(&["label", "n1", "edge=yes"]);
    publish(&flock, SHOP, "nodes = [\"edge == yes\"]");
    explains(&flock, "n2", "n1 cannot reach the CA");
    let pebble = pebble(&flock, &[]);
    explains(&flock, "n2", "shop.example.com has no address in DNS");
    pebble.point(SHOP, "10.77.0.254").unwrap();
    flock.ok(&["ingress", "renew", SHOP]);
    explains(&flock, "n2", "resolves to 10.77.0.254, which is not a node of this flock");
    pebble.point(SHOP, "10.77.0.1").unwrap();
    flock.ok(&["ingress", "renew", SHOP]);
    serve(&pebble, SHOP, &[1], 1);
    assert_eq!(pebble.served(SHOP, 2), None);
    flock.ok(&["label", "n2", "edge=yes"]);
    serve(&pebble, SHOP, &[2], 1);
}

/// Caddy's CA, which is step-ca. It finds names only in these lines of its own `/etc/hosts`.
fn step_ca(flock: &Flock, hosts: &str) -> Daemon {
    let config = "{\nadmin off\nskip_install_trust\nauto_https disable_redirects\n}\n\
                  https://10.77.0.254:9000 {\ntls internal\nacme_server\n}\n";
    let script = format!(
        "mount --bind {} /etc/hosts && mount --bind {} /etc/resolv.conf && exec caddy run --config {}",
        flock.file("hosts", hosts),
        flock.file("resolv.conf", "nameserver 127.0.0.1\n"),
        flock.file("Caddyfile", config),
    );
    let mut caddy = pebble::in_netns(&flock.run_dir().join("supervisor.pid"), "unshare");
    caddy.args(["-m", "sh", "-c", &script]);
    caddy.env("XDG_DATA_HOME", &flock.dir).env("XDG_CONFIG_HOME", &flock.dir);
    let (log, root) = (flock.path("caddy.log"), flock.path("caddy/pki/authorities/local/root.crt"));
    let caddy = Daemon::spawn(&mut caddy, log.as_ref()).unwrap();
    eventually("Caddy has its own certificate", || {
        std::fs::read_to_string(&log).unwrap().contains("certificate obtained successfully")
    });
    let directory = "https://10.77.0.254:9000/acme/local/directory";
    flock.ok(&["ingress", "set", "--acme-directory", directory, "--acme-ca", &root]);
    caddy
}

/// Twenty names and their addresses. The first two lead elsewhere, and are ordered first.
fn twenty_names() -> impl Iterator<Item = (String, &'static str)> {
    (0..20)
        .map(|n| (format!("h{n:02}.example.com"), if n < 2 { "10.77.0.254" } else { "10.77.0.1" }))
}

fn two_wrong_names_hold_up_no_other(flock: &Flock, cause: &str) {
    let routes =
        twenty_names().map(|(host, _)| format!("[[publish]]\nhost = '{host}'\nto = 8080\n"));
    let spec = hello_spec(1, &String::from_iter(routes));
    flock.ok(&["run", "--detach", &flock.file("web.toml", &spec)]);
    let mut last = Value::Null;
    within(Duration::from_secs(60), "there are 18 certificates and two errors", || {
        let routes = flock.json(&["ingress", "ls"]);
        let states = routes.as_array().unwrap().iter();
        let states =
            Value::from_iter(states.map(|it| json!([it["expires_s"].is_u64(), it["errors"]])));
        if states != last {
            println!("{states}");
            last = states;
        }
        let all = last.as_array().unwrap();
        let names_cause = |it: &&Value| it[0] == false && it[1].to_string().contains(cause);
        let issued = all.iter().filter(|it| **it == json!([true, []])).count();
        (issued, all.iter().filter(names_cause).count()) == (18, 2)
    });
}

#[test]
fn names_with_wrong_dns_hold_up_no_other_at_pebble() {
    let flock = Flock::up("acme-many", 1);
    let pebble = pebble(&flock, &[]);
    twenty_names().for_each(|(host, address)| pebble.point(&host, address).unwrap());
    two_wrong_names_hold_up_no_other(&flock, "resolves to 10.77.0.254");
}

#[test]
fn names_with_wrong_dns_hold_up_no_other_at_step_ca() {
    let flock = Flock::up("acme-step", 1);
    let hosts = twenty_names().map(|(host, address)| format!("{address} {host}\n"));
    let _caddy = step_ca(&flock, &String::from_iter(hosts));
    // This CA does not say which address it has tried.
    two_wrong_names_hold_up_no_other(&flock, "check its DNS record");
}
