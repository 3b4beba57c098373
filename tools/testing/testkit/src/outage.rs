//! What a fault does to the established connections between two pods.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

use crate::link::in_netns;

const CONNECTIONS: usize = 8;
const REQUEST_EVERY: Duration = Duration::from_millis(2);
/// A later answer counts as late.
const LATE: Duration = Duration::from_millis(100);
/// A connection without an answer for this long counts as broken.
const PATIENCE: Duration = Duration::from_secs(40);

#[derive(Debug, Default, Clone, Copy)]
pub struct Outage {
    pub requests: u32,
    /// Those that took more than 100 ms.
    pub late: u32,
    pub longest: Duration,
    /// The connections that were reset, or hung.
    pub broken: u32,
}

/// Makes requests on several connections while `fault` runs. `client` and `server` are processes in
/// the two network namespaces, and `address` is what the client calls the server.
///
/// # Errors
/// No connection can be made, or `fault` fails.
pub fn during(
    (client, server): (&str, &str),
    address: Ipv4Addr,
    fault: impl FnOnce() -> Result<()>,
) -> Result<Outage> {
    let listener = in_netns(server, || TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))??;
    let to = SocketAddr::from((address, listener.local_addr()?.port()));
    let connect = |_| Ok((TcpStream::connect_timeout(&to, PATIENCE)?, listener.accept()?.0));
    let pairs = in_netns(client, || (0..CONNECTIONS).map(connect).collect::<io::Result<Vec<_>>>())?;
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let mut clients = Vec::new();
        for (client, server) in pairs.with_context(|| format!("cannot connect to {to}"))? {
            server.set_read_timeout(Some(PATIENCE))?;
            client.set_read_timeout(Some(PATIENCE))?;
            // It is not waited for, in case its connection hangs.
            thread::spawn(move || io::copy(&mut &server, &mut &server));
            clients.push(scope.spawn(move || ask(&client, is_over)));
        }
        let result = fault();
        is_over.store(true, Relaxed);
        let all = clients.into_iter().filter_map(|client| client.join().ok());
        let add = |sum: Outage, one: Outage| Outage {
            requests: sum.requests + one.requests,
            late: sum.late + one.late,
            longest: sum.longest.max(one.longest),
            broken: sum.broken + one.broken,
        };
        result.map(|()| all.fold(Outage::default(), add))
    })
}

fn ask(mut stream: &TcpStream, is_over: &AtomicBool) -> Outage {
    let mut outage = Outage::default();
    while !is_over.load(Relaxed) && outage.broken == 0 {
        let began = Instant::now();
        let answer = stream.write_all(b"?").and_then(|()| stream.read_exact(&mut [0]));
        outage.requests += 1;
        outage.late += u32::from(began.elapsed() > LATE);
        outage.longest = outage.longest.max(began.elapsed());
        outage.broken += u32::from(answer.is_err());
        thread::sleep(REQUEST_EVERY);
    }
    outage
}
