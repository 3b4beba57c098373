//! Open-loop clients. Every request is a new connection, to the nodes in turn.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use super::super::servers::ALL;
use super::ledger::{Failure, Request, Service};
use crate::cluster::address;

pub(super) const HOST: &str = "shop.example.com";
/// A request with neither a response nor an error by then is hung.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of `timeout`.
const TIMED_OUT: i32 = 124;
const INTERVAL: Duration = Duration::from_millis(150);
/// The mix. Its length is no multiple of the node count, so each service gets each node.
const MIX: [Service; 13] = {
    use Service::{Cache, Database, Web};
    [Web, Web, Cache, Web, Web, Cache, Web, Web, Cache, Web, Web, Cache, Database]
};

pub(super) struct Clients {
    home: PathBuf,
    start: Instant,
    stopped: AtomicBool,
    avoided: Mutex<Option<usize>>,
    requests: Mutex<Vec<Request>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Clients {
    pub(super) fn new(home: &Path) -> Self {
        Self {
            home: home.to_owned(),
            start: Instant::now(),
            stopped: AtomicBool::new(false),
            avoided: Mutex::default(),
            requests: Mutex::default(),
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    pub(super) fn avoid(&self, node: Option<usize>) {
        *locked(&self.avoided) = node;
    }

    pub(super) fn stop(&self) {
        self.stopped.store(true, Ordering::Relaxed);
    }

    /// Sends requests until [`Self::stop`], and waits for the last responses.
    pub(super) fn run(&self) {
        thread::scope(|scope| {
            for (id, service) in (0..).zip(MIX.into_iter().cycle()) {
                if self.stopped.load(Ordering::Relaxed) {
                    break;
                }
                let avoided = *locked(&self.avoided);
                let open: Vec<usize> = ALL.into_iter().filter(|n| Some(*n) != avoided).collect();
                let (node, began) = (open[id as usize % open.len()], self.now());
                scope.spawn(move || {
                    let result = match service {
                        Service::Database => {
                            sql(&self.home, node, &format!("insert into orders values ({id})"))
                                .map(drop)
                        }
                        _ => check(&self.home, node, service),
                    };
                    let request = Request { id, service, node, span: began..self.now(), result };
                    locked(&self.requests).push(request);
                });
                thread::sleep(INTERVAL);
            }
        });
    }

    pub(super) fn into_requests(self) -> Vec<Request> {
        self.requests.into_inner().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends a read-only request through one node.
pub(super) fn check(home: &Path, node: usize, service: Service) -> Result<(), Failure> {
    let (port, request, expected) = match service {
        Service::Web => (80, format!("GET / HTTP/1.0\r\nHost: {HOST}\r\n\r\n"), "hello from"),
        Service::Cache => (6379, "PING\r\nQUIT\r\n".into(), "+PONG"),
        Service::Database => return sql(home, node, "select 1").map(drop),
    };
    let exchange = || {
        let mut stream = TcpStream::connect_timeout(&(address(node), port).into(), TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.write_all(request.as_bytes())?;
        let mut response = String::new();
        stream.read_to_string(&mut response).map(|_| response)
    };
    match exchange() {
        Ok(response) if response.contains(expected) => Ok(()),
        Ok(response) => Err(Failure::Error(format!("{response:?}"))),
        Err(error) if matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::WouldBlock) => {
            Err(Failure::Timeout)
        }
        Err(error) => Err(Failure::Error(error.to_string())),
    }
}

/// Runs a statement through one node, with the `psql` of the database's image.
pub(super) fn sql(home: &Path, node: usize, statement: &str) -> Result<String, Failure> {
    let mut psql = Command::new("timeout");
    psql.arg(TIMEOUT.as_secs().to_string()).arg(home.join("pg/pg/psql"));
    psql.args(["-h", &address(node).to_string(), "-U", "postgres", "-XAtc", statement]);
    psql.env("PGSSLMODE", "disable").env("PGGSSENCMODE", "disable");
    let output = psql.output().map_err(|error| Failure::Error(error.to_string()))?;
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(TIMED_OUT) => Err(Failure::Timeout),
        _ => Err(Failure::Error(format!("{:?}", String::from_utf8_lossy(&output.stderr)))),
    }
}
