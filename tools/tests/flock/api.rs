//! Request floods and idle connections delay neither a node's work nor other clients.

use crate::support::Flock;

#[path = "../../examples/api_load/load.rs"]
mod load;

/// `cargo xtask bench map --only api` has the goals for the times.
#[test]
fn callers_and_silent_connections_hold_up_neither_gossip_nor_operators() {
    let flock = Flock::up("api", 3);
    let load = load::Load { flock: flock.run_dir(), calls: 10_000, connections: 50, silent: 1_000 };
    let measured = load.run().unwrap();
    assert_eq!(measured.suspected, 0, "{measured:?}");
    println!(
        "operator: {:?} ms; longest turn: {} ms",
        measured.operator_ms, measured.longest_turn_ms
    );
    assert!(measured.opened >= 1_000 && measured.calls_per_s > 0.0, "{measured:?}");
}

/// The end of the handshake reaches the node late, as it does one that is busy with a long copy.
#[test]
fn a_request_outlasts_a_handshake_that_the_node_finishes_late() {
    use std::io::{Read as _, Write as _, copy};
    use std::net::{TcpListener, TcpStream};

    let flock = Flock::up("late-handshake", 1);
    let key = flock.path("ann");
    flock.line(&format!("flock operator add ann --out {key}"));
    let relay = |listener: TcpListener| {
        for (client, delay_s) in
            listener.incoming().zip([6].into_iter().chain(std::iter::repeat(0)))
        {
            let (mut client, mut hello) = (client.unwrap(), [0; 4096]);
            let mut node = TcpStream::connect("10.77.0.1:7402").unwrap();
            let [mut from, mut to] = [&node, &client].map(|it| it.try_clone().unwrap());
            std::thread::spawn(move || {
                (copy(&mut from, &mut to), to.shutdown(std::net::Shutdown::Both))
            });
            let bytes = client.read(&mut hello).unwrap();
            node.write_all(&hello[..bytes]).unwrap();
            std::thread::sleep(std::time::Duration::from_secs(delay_s));
            std::thread::spawn(move || copy(&mut client, &mut node));
        }
    };
    let ask = || {
        let listener = TcpListener::bind("10.77.0.254:7402").unwrap();
        std::thread::spawn(move || relay(listener));
        flock.line(&format!("--flock {key} --node n1@10.77.0.254 node ls"))
    };
    assert!(flock.on_link(ask).unwrap().contains("alive"));
}
