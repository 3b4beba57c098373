//! A flock as a machine on its link sees it: commands there, and a client of a floating address.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns};

use crate::{Flock, output};

/// The pause between two new connections of [`Flock::under_load`].
const INTERVAL: Duration = Duration::from_millis(20);
const TIMEOUT: Duration = Duration::from_secs(10);

/// What a client has seen.
#[derive(Debug)]
pub struct Load {
    pub sent: usize,
    /// The errors of the connections without a 200.
    pub failures: Vec<String>,
    /// The longest time between two answers.
    pub gap: Duration,
}

/// Makes one request on a new connection, and returns the whole answer.
///
/// # Errors
/// There is no answer with the status 200.
pub fn get(to: SocketAddr, host: &str) -> Result<String> {
    let mut stream = TcpStream::connect_timeout(&to, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    ensure!(answer.starts_with("HTTP/1.1 200"), "{answer:?}");
    Ok(answer)
}

/// Runs a closure on a thread in the network namespace of a process.
///
/// # Errors
/// There is no such process, or the closure panics.
pub fn in_netns<T: Send>(pid: &str, work: impl FnOnce() -> T + Send) -> Result<T> {
    let netns = std::fs::File::open(format!("/proc/{pid}/ns/net"))?;
    let entered = move || setns(netns, CloneFlags::CLONE_NEWNET).map(|()| work());
    let result = thread::scope(|scope| scope.spawn(entered).join());
    Ok(result.map_err(|_| anyhow!("a thread in the network of process {pid} panicked"))??)
}

impl Flock {
    /// The PID of a process in a node's network namespace, or for `link` in that of the bridge.
    ///
    /// # Errors
    /// The node is not running.
    pub fn netns_pid(&self, place: &str) -> Result<String> {
        let file = self.run_dir().join("nodes").join(place).join("pid");
        let pid = if place == "link" { self.supervisor()? } else { std::fs::read_to_string(file)? };
        Ok(pid.trim().to_owned())
    }

    /// Runs a shell script in the network of a node, or of the `link`.
    ///
    /// # Errors
    /// The node is not running, or the script fails.
    pub fn sh_in(&self, place: &str, script: &str) -> Result<String> {
        let pid = self.netns_pid(place)?;
        output(Command::new("nsenter").args(["-n", "-t", &pid, "sh", "-ec", script]))
    }

    /// Runs a closure on a thread in the network of the link.
    ///
    /// # Errors
    /// The flock is not running, or the closure panics.
    pub fn on_link<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        in_netns(&self.netns_pid("link")?, work)
    }

    /// Of the first `nodes`, the running ones whose kernel has the address.
    #[must_use]
    pub fn holders(&self, nodes: u8, ip: IpAddr) -> Vec<String> {
        let script = format!("ip -o address show to {ip}");
        let has_it = |node: &String| self.sh_in(node, &script).is_ok_and(|it| !it.is_empty());
        (1..=nodes).map(|n| format!("n{n}")).filter(has_it).collect()
    }

    /// The only holder of an address, if the link's neighbour entry leads to it.
    #[must_use]
    pub fn settled_holder(&self, nodes: u8, ip: IpAddr) -> Option<String> {
        let [holder] = self.holders(nodes, ip).try_into().ok()?;
        let link = self.sh_in(&holder, "ip -br link show eth0").ok()?;
        let entry = self.sh_in("link", &format!("ip neighbour show {ip}")).ok()?;
        entry.contains(link.split_whitespace().nth(2)?).then_some(holder)
    }

    /// Opens 50 connections a second from the link while `change` runs.
    ///
    /// # Errors
    /// That of `change`.
    pub fn under_load(
        &self,
        (to, host): (SocketAddr, &str),
        change: impl FnOnce() -> Result<()>,
    ) -> Result<Load> {
        let is_done = AtomicBool::new(false);
        let client = || {
            thread::scope(|scope| {
                let mut requests = Vec::new();
                while !is_done.load(Ordering::Relaxed) {
                    requests.push(scope.spawn(|| get(to, host).map(|_| Instant::now())));
                    thread::sleep(INTERVAL);
                }
                Vec::from_iter(requests.into_iter().flat_map(thread::ScopedJoinHandle::join))
            })
        };
        let results = thread::scope(|scope| {
            let client = scope.spawn(|| self.on_link(client));
            thread::sleep(10 * INTERVAL);
            let changed = change();
            thread::sleep(25 * INTERVAL);
            is_done.store(true, Ordering::Relaxed);
            changed.and(client.join().map_err(|_| anyhow!("the client panicked"))?)
        })?;
        let mut answers = Vec::from_iter(results.iter().flatten());
        answers.sort();
        ensure!(matches!(results[..], [Ok(_), .., Ok(_)]), "not served at first or at last");
        Ok(Load {
            sent: results.len(),
            failures: results
                .iter()
                .filter_map(|it| Some(it.as_ref().err()?.to_string()))
                .collect(),
            gap: answers.windows(2).map(|two| *two[1] - *two[0]).max().unwrap_or_default(),
        })
    }
}
