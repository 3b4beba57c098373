//! Certificates from Pebble, through real nodes.

use std::os::unix::fs::PermissionsExt as _;

use pebble::{DNS_API, Pebble};
use serde_json::{Value, json};

use crate::support::{Flock, eventually, hello_spec};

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
