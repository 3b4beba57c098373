//! The firewall check of `quelea flock doctor`, against real rules.

use serde_json::Value;

use crate::support::{eventually, hello_spec};
use crate::up::{Machines, root};

/// Only SSH and replies come in, and nothing is forwarded. Its reset looks like that of a port
/// without a server.
const REJECTS: &str = "nft 'table inet own {
    chain incoming { type filter hook input priority 0; ct state established accept; tcp dport 22 accept;
        meta l4proto tcp reject with tcp reset; meta l4proto udp drop; }
    chain passing { type filter hook forward priority 0; reject; }
}'";
const KEEPS_IN: &str = "nft 'table ip own {
    chain outgoing { type filter hook output priority 0; udp dport 7401 drop; }
}'";
const REMAINS: &str =
    "ip -o link | grep -E 'quelea|mesh0'; nft list tables | grep quelea; ls /usr/bin/quelead*";

/// The warnings of the firewall check, each with the number of its machine, and what is in order.
fn check(machines: &Machines, numbers: &[usize]) -> (Vec<(usize, Value)>, String) {
    let hosts = Vec::from_iter(numbers.iter().map(|number| root(*number)));
    let args = ["doctor", "-o", "json"].into_iter().chain(hosts.iter().map(String::as_str));
    let rows: Vec<Value> = serde_json::from_str(&machines.ok(&Vec::from_iter(args))).unwrap();
    let rows = rows.into_iter().filter(|row| row["check"] == "firewall");
    let (fine, warnings): (Vec<Value>, Vec<Value>) = rows.partition(|row| row["level"] == "ok");
    let number = |row: &Value| *numbers.iter().find(|it| row["host"] == root(**it)).unwrap();
    let fine = fine.iter().map(|row| format!("{}: {}\n", number(row), row["found"])).collect();
    (warnings.into_iter().map(|row| (number(&row), row)).collect(), fine)
}

/// Expects exactly these warnings, and runs the commands that they print.
fn follow(machines: &Machines, warnings: &[(usize, Value)], expected: &[(usize, &str)]) {
    assert_eq!(warnings.len(), expected.len(), "{warnings:#?}");
    for ((number, row), (machine, text)) in warnings.iter().zip(expected) {
        assert!(number == machine && row["found"].as_str().unwrap().contains(text), "{row}");
        for command in row["mend"].as_str().unwrap().split('`').skip(1).step_by(2) {
            assert_eq!(machines.on(*number, &format!("{command} 2>&1")), "", "{command}");
        }
    }
}

#[test]
fn following_the_advice_opens_every_port_before_up_and_on_a_node() {
    let mut machines = Machines::new("doctor");
    machines.boot("n1");
    machines.boot("n2");
    let apply = |number, rules: &str| {
        eventually("it lets the operator in", || machines.on(number, "echo up") == "up\n");
        assert_eq!(machines.on(number, &format!("{rules} 2>&1")), "");
    };
    apply(1, REJECTS);
    apply(2, KEEPS_IN);
    let all = "UDP 7400-7401, TCP 80, TCP 443, TCP 7402, TCP 7500-7755";

    let (warnings, fine) = check(&machines, &[1, 2]);
    assert!(fine.lines().all(|line| line.starts_with("2: ")), "{fine}");
    let expected = [
        (1, "blocks root@10.0.0.12: UDP 7400, TCP 80, TCP 443, TCP 7402, TCP 7500-7755"),
        (1, "does not forward a port that was published for this test"),
        (2, "from leaving for root@10.0.0.11: UDP 7401"),
    ];
    follow(&machines, &warnings, &expected);
    let (warnings, fine) = check(&machines, &[1, 2]);
    assert_eq!(warnings, []);
    assert_eq!((fine.matches(all).count(), fine.matches("pods to the outside").count()), (2, 2));
    assert_eq!(machines.on(1, REMAINS), "");

    // `up` makes the same check. Then the node has its ports, and is tried alone.
    apply(1, "nft 'flush chain inet own passing; add rule inet own passing reject'");
    let said = machines.quelea(&["up", &root(1)]);
    assert!(said.code == 0 && said.err.contains("does not forward"), "{}", said.err);
    machines.import_hello();
    let run =
        |more| machines.ok(&["run", &machines.flock.file("hello.toml", &hello_spec(1, more))]);
    run("");
    let (warnings, fine) = check(&machines, &[1]);
    assert!(fine.contains(all) && !fine.contains("forwards"), "{fine}");
    follow(&machines, &warnings, &[(1, "does not forward a port that was published")]);
    let (warnings, fine) = check(&machines, &[1]);
    assert!(warnings.is_empty() && fine.contains("forwards a port"), "{warnings:?} {fine}");

    run("[[publish]]\nport = 8000\nto = 8080\n");
    let answers =
        || machines.on(2, "curl -s -m 5 -o /dev/null 10.0.0.11:8000 && echo yes") == "yes\n";
    eventually("the port is published", answers);
    apply(1, "nft 'insert rule inet own passing iifname eth0 reject with tcp reset'");
    let (warnings, _) = check(&machines, &[1, 2]);
    follow(&machines, &warnings, &[(1, "does not forward published TCP 8000 from root@10.0.0.12")]);
    let (warnings, fine) = check(&machines, &[1, 2]);
    assert!(
        warnings.is_empty() && fine.contains("forwards published TCP 8000"),
        "{warnings:?} {fine}"
    );
    assert!(answers());
}
