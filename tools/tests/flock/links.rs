//! Links that fail for a moment or in part.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::thread::sleep;
use std::time::Duration;

use testkit::link::in_netns;

use crate::support::{Flock, eventually};

#[test]
fn an_outage_resets_no_connection_and_repeats_no_job() {
    let flock = Flock::up("outage", 3);
    let job = "app = 'job'\nkind = 'job'\n[[container]]\nname = 'c'\nimage = 'hello'\n";
    std::fs::write(flock.path("job.toml"), job).unwrap();
    flock.ok(&["run", "--detach", &flock.path("job.toml")]);
    eventually("the job runs", || {
        flock.pods("n1", "job").first().is_some_and(|it| it["state"] == "running")
    });
    let node = flock.pods("n1", "job")[0]["node"].as_str().unwrap().to_owned();
    let number: u8 = node[1..].parse().unwrap();
    let other = format!("n{}", number % 3 + 1);
    let (db, web) = (flock.run_on("db", number, ""), flock.run_on("web", number % 3 + 1, ""));
    let listener = in_netns(&db, || TcpListener::bind("0.0.0.0:9000")).unwrap().unwrap();
    let to = (flock.address_of("db"), 9000);
    let mut client = in_netns(&web, || TcpStream::connect(to)).unwrap().unwrap();
    let (mut server, _) = listener.accept().unwrap();
    server.set_read_timeout(Some(Duration::from_secs(90))).unwrap();

    flock.sh_in("link", &format!("bridge link set dev {node} state 0")).unwrap();
    client.write_all(b"1").unwrap();
    eventually("the node is dead", || flock.ok(&["--node", &other, "nodes"]).contains("dead"));
    sleep(Duration::from_secs(4));
    let pods = flock.pods(&other, "job");
    assert!(pods.iter().all(|pod| pod["node"] == *node), "{pods:?}");
    flock.sh_in("link", &format!("bridge link set dev {node} state 3")).unwrap();
    client.write_all(b"2").unwrap();
    server.read_exact(&mut [0; 2]).unwrap();
}

#[test]
fn a_port_that_is_closed_in_one_direction_is_an_alert_until_it_opens() {
    let flock = Flock::up("closed", 3);
    let rules =
        "nft 'add table ip test; add chain ip test in { type filter hook input priority 0; }
        add rule ip test in ip saddr 10.77.0.1 udp dport 7401 drop'";
    flock.run_on("web", 1, "");
    flock.run_on("db", 3, "");
    flock.sh_in("n3", rules).unwrap();
    let words = "packets from n1 do not reach UDP 7401 of n3";
    eventually("the alert names the direction", || {
        let alerts = flock.line("--node n1 alerts");
        alerts.contains(words) && !alerts.contains("from n3")
    });
    assert!(flock.line("--node n1 net peers").contains("UDP 7401"));
    assert_eq!(flock.json(&["--node", "n1", "net", "trace", "web", "db"])["passes"], false);
    assert!(flock.line("--node n1 why db").contains(words));
    flock.sh_in("n3", "nft add rule ip test in ip saddr 10.77.0.1 tcp dport 7402 drop").unwrap();
    eventually("a command names its path", || {
        flock.say(&["--node", "n1", "logs", "db"]).err.contains("do not reach TCP 7402")
    });
    flock.sh_in("n3", "nft delete table ip test").unwrap();
    eventually("it is over", || !flock.line("alerts").contains("PortUnreachable"));
}
