//! A client or a pod fills a limit of a real node: its neighbours are served, and operators are
//! told.

use std::io::{Read as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::Duration;

use pebble::in_netns;

use crate::support::{CommandOutput, Flock, eventually, hello_spec};

/// The password of bob is `sesame`. The hash of ann is slow, and matches nothing.
const USERS: &str = "bob:$apr1$4XpNU08H$ik0eoHke/aIKLSc4g74CW/\n\
                     ann:$2y$10$AFX/B5OnqtVajgBKRWG/4eaCQRr50JaL5xn.IDxBvj9yAn8bdB7c.\n";
/// `bob:sesame` and `ann:guess` in base64.
const BOB: &str = "Ym9iOnNlc2FtZQ==";
const ANN: &str = "YW5uOmd1ZXNz";

/// Sends a login to the ingress of n1.
fn log_in(host: &str, credentials: &str) -> std::io::Result<TcpStream> {
    let mut stream = TcpStream::connect("10.77.0.1:80")?;
    stream.set_read_timeout(Some(Duration::from_secs(60)))?;
    let head =
        format!("GET / HTTP/1.1\r\nHost: {host}\r\nAuthorization: Basic {credentials}\r\n\r\n");
    stream.write_all(head.as_bytes()).map(|()| stream)
}

fn status(flock: &Flock, host: &str, credentials: &str) -> Option<String> {
    let mut line = *b"HTTP/1.1 200";
    flock.on_link(|| log_in(host, credentials)?.read_exact(&mut line)).unwrap().ok()?;
    Some(String::from_utf8_lossy(&line[9..]).into())
}

/// The value of `quelea_limit_NAME` for the password checks of n1.
fn metric(flock: &Flock, name: &str) -> Option<u64> {
    let options = "-fsS --cacert key/ca.pem --cert key/operator.pem --key key/operator.key \
                   --connect-to ::10.77.0.1: https://node.quelea:7402/v1/metrics";
    let mut curl = in_netns(&flock.run_dir().join("supervisor.pid"), "curl");
    let output = curl.current_dir(&flock.dir).args(options.split(' ')).output();
    let series = format!("quelea_limit_{name}{{limit=\"ingress_password_checks\"}} ");
    let text = CommandOutput::from(output.unwrap()).out;
    text.lines().find_map(|line| line.strip_prefix(&series)?.parse().ok())
}

#[test]
fn a_flood_of_logins_is_named_by_every_node_and_hurts_no_other_app() {
    let flock = Flock::up("limits", 2);
    flock.line(&format!("flock operator add scraper --verb metrics --out {}", flock.path("key")));
    flock.ok(&["secret", "set", "users", "--from-file", &flock.file("users", USERS)]);
    for app in ["shop", "wiki"] {
        let publish = format!(
            "[[publish]]\nhost = '{app}.test'\nto = 8080\ntls = 'none'\nbasic_auth = 'secret:users'\n"
        );
        flock.ok(&[
            "run",
            &flock.file("app.toml", &hello_spec(1, &publish).replacen("hello", app, 1)),
        ]);
        eventually("it asks for a password", || {
            status(&flock, &format!("{app}.test"), "").as_deref() == Some("401")
        });
    }

    let flood = flock.on_link(|| [(); 300].map(|()| log_in("shop.test", ANN).unwrap())).unwrap();
    eventually("the metric counts refusals", || metric(&flock, "refused_total") > Some(0));
    assert_eq!(metric(&flock, "max"), Some(128));
    assert_eq!(status(&flock, "wiki.test", BOB).as_deref(), Some("200"));
    let text = "of app default/shop has reached the limit ingress_password_checks";
    eventually("n2 explains it", || flock.line("--node n2 why shop").contains(text));
    assert!(flock.line("--node n2 why shop").contains("n1: client 10.77.0.254 of port "));
    assert!(!flock.line("--node n2 why wiki").contains("limit"));
    let alerts = flock.line("--node n2 alert ls -o json");
    assert!(alerts.contains("LimitReached") && alerts.contains(text), "{alerts}");

    drop(flood);
    eventually("the queue is empty", || metric(&flock, "used") == Some(0));
    assert_eq!(status(&flock, "shop.test", ANN).as_deref(), Some("401"), "it is checked again");
}

#[test]
fn a_pod_that_fills_the_uplink_is_named_and_its_neighbour_still_gets_through() {
    let flock = Flock::up("uplink", 2);
    let pids =
        [("busy", 1), ("quiet", 1), ("far", 2)].map(|(app, node)| flock.run_on(app, node, ""));
    let bind = |pid: &String| testkit::link::in_netns(pid, || UdpSocket::bind("0.0.0.0:7000"));
    let [busy, quiet, far] = pids.each_ref().map(|pid| bind(pid).unwrap().unwrap());
    let address = flock.address_of("far");
    far.set_read_timeout(Some(Duration::from_secs(1))).unwrap();
    let arrives = || quiet.send_to(b"?", (address, 7000)).and_then(|_| far.recv(&mut [0])).is_ok();
    eventually("the pods talk", arrives);
    let shape = "tc qdisc add dev eth0 root tbf rate 4mbit burst 80k limit 8m";
    flock.sh_in("n1", shape).unwrap();

    // Each burst is what the link carries in a second, so a queue in the kernel would grow.
    let flood = || (0..400).for_each(|_| drop(busy.send_to(&[0; 1_300], (address, 7001))));
    let text = "n1: pod default/busy.0 has reached the limit send_queue";
    eventually("n2 names the pod", || {
        flood();
        flock.line("--node n2 why busy").contains(text)
    });
    far.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    for _ in 0..5 {
        flood();
        assert!(arrives());
    }
    assert!(!flock.line("--node n2 why quiet").contains("limit"));
}
