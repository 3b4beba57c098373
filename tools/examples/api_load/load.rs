//! Floods one node of a dev flock with API calls and idle connections, and measures the delays.
//!
//! Both the flock test and the benchmark run this. The callers and the idle connections use the
//! addresses of different nodes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use client::Endpoint;
use client::routes::{self, Route};
use client::types::{Event, Status};
use nix::sched::{CloneFlags, setns};
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// An idle connection is reopened after this time, or when the node closes it.
const IDLE_LIFETIME: Duration = Duration::from_secs(5);
/// The idle connections are open for this long before the calls start.
const SETTLE: Duration = Duration::from_secs(1);
/// The interval between the calls of the operator whose latency is measured.
const OPERATOR_EVERY: Duration = Duration::from_millis(10);
/// The routes that the callers request in turn.
const ROUTES: [Route; 6] =
    [Route::Status, Route::Nodes, Route::Apps, Route::Pods, Route::Images, Route::Events];

/// The load on `n1`.
pub(crate) struct Load {
    /// The dev flock's directory below `/run/quelea-dev`; it needs three nodes.
    pub(crate) flock: PathBuf,
    /// The total number of calls.
    pub(crate) calls: usize,
    /// The number of connections that carry them.
    pub(crate) connections: usize,
    /// The number of idle connections, all from one address.
    pub(crate) silent: usize,
}

/// The results of a run.
#[derive(Debug)]
pub(crate) struct LoadReport {
    /// Calls answered per second.
    pub(crate) calls_per_s: f64,
    /// The p50, p99 and maximum latency in milliseconds of an operator who opens a connection per
    /// call, as `quelea` does.
    pub(crate) operator_ms: [f64; 3],
    /// CPU time of the longest turn of any node's core thread since its start, in milliseconds.
    pub(crate) longest_turn_ms: f64,
    /// How often any node suspected another or declared it dead.
    pub(crate) suspected: usize,
    /// The total number of idle connections opened.
    pub(crate) opened: usize,
}

impl Load {
    /// Runs the load; an error is a call that failed.
    pub(crate) fn run(&self) -> Result<LoadReport> {
        let before = self.cursors()?;
        let opened = AtomicUsize::new(0);
        let done = AtomicUsize::new(0);
        let ended = || done.load(Ordering::Relaxed) >= self.connections;
        let (calls_per_s, mut waits) = std::thread::scope(|scope| {
            let silent = scope.spawn(|| self.inside("n2", self.stay_silent(&opened, &ended)));
            std::thread::sleep(SETTLE);
            let operator = scope.spawn(|| self.inside("n3", self.wait_as_operator(&ended)));
            let called = self.inside("n3", self.call(&done));
            // Stop the other threads, whatever failed.
            done.store(usize::MAX, Ordering::Relaxed);
            let waits = operator.join().expect("no panic");
            silent.join().expect("no panic")?;
            anyhow::Ok((called?, waits?))
        })?;
        waits.sort_by(f64::total_cmp);
        let at = |part: f64| waits.get((waits.len() as f64 * part) as usize).or(waits.last());
        let [half, most, all] = [0.5, 0.99, 1.0].map(|part| at(part).copied().unwrap_or(f64::NAN));
        Ok(LoadReport {
            calls_per_s,
            operator_ms: [half, most, all],
            longest_turn_ms: self.longest_turn_ms()?,
            suspected: self.suspected(&before)?,
            opened: opened.into_inner(),
        })
    }

    /// Runs a future on this thread inside a node's network namespace.
    fn inside<T>(&self, node: &str, run: impl Future<Output = Result<T>>) -> Result<T> {
        let enter = |path: PathBuf| {
            let file = std::fs::File::open(&path).with_context(|| path.display().to_string())?;
            setns(file, CloneFlags::CLONE_NEWNET).context("setns")
        };
        let own = std::fs::File::open("/proc/thread-self/ns/net")?;
        let pid = std::fs::read_to_string(self.flock.join("nodes").join(node).join("pid"))?;
        enter(Path::new("/proc").join(pid.trim()).join("ns/net"))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(run);
        setns(own, CloneFlags::CLONE_NEWNET).context("setns")?;
        result
    }

    fn target() -> SocketAddr {
        SocketAddr::from(([10, 77, 0, 1], client::API_PORT))
    }

    fn operator(&self) -> Result<Endpoint> {
        let tls = identity::tls::client(&self.flock.join("flock"), "operator")?;
        Ok(Endpoint::Https { addr: Self::target(), node: "n1".into(), tls })
    }

    async fn stay_silent(&self, opened: &AtomicUsize, ended: &impl Fn() -> bool) -> Result<()> {
        let mut connections = JoinSet::new();
        let open = || async {
            if let Ok(mut stream) = TcpStream::connect(Self::target()).await {
                let _ = tokio::time::timeout(IDLE_LIFETIME, stream.read_u8()).await;
            }
        };
        while !ended() {
            while connections.len() < self.silent {
                opened.fetch_add(1, Ordering::Relaxed);
                connections.spawn(open());
            }
            let _ = tokio::time::timeout(IDLE_LIFETIME / 50, connections.join_next()).await;
        }
        Ok(())
    }

    /// Makes the calls over persistent connections and returns the rate per second.
    async fn call(&self, done: &AtomicUsize) -> Result<f64> {
        let began = Instant::now();
        let mut callers = JoinSet::new();
        for caller in 0..self.connections {
            let mut node = self.operator()?.kept();
            let calls = self.calls / self.connections;
            callers.spawn(async move {
                for call in 0..calls {
                    let path = ROUTES[(caller + call) % ROUTES.len()].pattern();
                    node.get::<Value>(path).await?;
                }
                anyhow::Ok(())
            });
        }
        while let Some(caller) = callers.join_next().await {
            caller??;
            done.fetch_add(1, Ordering::Relaxed);
        }
        let calls = self.calls / self.connections * self.connections;
        Ok(calls as f64 / began.elapsed().as_secs_f64())
    }

    /// Returns the latency of each operator call in milliseconds.
    async fn wait_as_operator(&self, ended: &impl Fn() -> bool) -> Result<Vec<f64>> {
        let operator = self.operator()?;
        let mut waits = Vec::new();
        while !ended() {
            let began = Instant::now();
            operator.get::<Value>(&routes::nodes()).await?;
            waits.push(began.elapsed().as_secs_f64() * 1e3);
            tokio::time::sleep(OPERATOR_EVERY).await;
        }
        ensure!(!waits.is_empty(), "the load ended before the operator's first call");
        Ok(waits)
    }

    /// Queries every node through its socket.
    fn each<T>(&self, path: impl Fn(usize) -> String) -> Result<Vec<T>>
    where
        T: serde::de::DeserializeOwned,
    {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let ask = |n: usize| {
            let socket = self.flock.join(format!("nodes/n{}/run/api.sock", n + 1));
            Ok(runtime.block_on(Endpoint::Unix(socket).get::<T>(&path(n)))?)
        };
        (0..3).map(ask).collect()
    }

    /// Returns each node's current event cursor.
    fn cursors(&self) -> Result<Vec<u64>> {
        let events: Vec<Vec<Event>> = self.each(|_| routes::events())?;
        Ok(events.iter().map(|events| events.last().map_or(0, |e| e.cursor + 1)).collect())
    }

    fn suspected(&self, since: &[u64]) -> Result<usize> {
        let events: Vec<Vec<Event>> =
            self.each(|n| format!("{}?since={}", routes::events(), since[n]))?;
        let bad = |e: &&Event| {
            e.about.starts_with("node/") && ["NodeSuspect", "NodeDead"].contains(&e.reason.as_str())
        };
        Ok(events.iter().flatten().filter(bad).count())
    }

    fn longest_turn_ms(&self) -> Result<f64> {
        let all: Vec<Status> = self.each(|_| routes::status())?;
        Ok(all.iter().map(|s| s.longest_turn_us).max().unwrap_or(0) as f64 / 1e3)
    }
}
