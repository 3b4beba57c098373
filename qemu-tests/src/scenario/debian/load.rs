//! Clients of the published port.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use crate::cluster::address;

/// Packets wait while an agent restarts, which takes seconds under emulation.
pub(super) const TIMEOUT: Duration = Duration::from_secs(40);

/// Returns the whole response, with its headers.
pub(super) fn get(n: usize, port: u16, path: &str, timeout: Duration) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&(address(n), port).into(), timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}

pub(super) fn request(n: usize, timeout: Duration) -> Result<()> {
    let response = get(n, 80, "/", timeout)?;
    ensure!(response.contains("hello from"), "{response:?}");
    Ok(())
}

/// Fails if a request through one of `nodes` is lost during `change`. Returns how many were sent.
pub(super) fn lossless(nodes: &[usize], change: impl FnOnce() -> Result<()>) -> Result<usize> {
    let (done, start) = (AtomicBool::new(false), Instant::now());
    let client = |n: usize| {
        let mut results = Vec::new();
        while !done.load(Ordering::Relaxed) {
            let sent_s = start.elapsed().as_secs_f64();
            let describe = |error| format!("{} at {sent_s:.1} s: {error}", address(n));
            results.push(request(n, TIMEOUT).map_err(describe));
            thread::sleep(Duration::from_millis(200));
        }
        results
    };
    thread::scope(|scope| {
        let clients: Vec<_> = nodes.iter().map(|n| scope.spawn(|| client(*n))).collect();
        let changed = change();
        done.store(true, Ordering::Relaxed);
        changed?;
        let mut results = Vec::new();
        for client in clients {
            results.extend(client.join().map_err(|_| anyhow!("a client panicked"))?);
        }
        let lost: Vec<_> = results.iter().filter_map(|result| result.as_ref().err()).collect();
        ensure!(lost.is_empty(), "of {} requests these were lost: {lost:?}", results.len());
        Ok(results.len())
    })
}
