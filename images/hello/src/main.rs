//! `hello`: a small static web server. It reports its pod, node and rack, and those of its peers.
//!
//! | path       | answer                                                                  |
//! |------------|-------------------------------------------------------------------------|
//! | `/`        | one line of text: pod, node, rack, address                              |
//! | `/info`    | the same as JSON                                                        |
//! | `/peers`   | JSON: every other replica, what it answered to `/info`, and in how long |
//! | `/visits`  | a counter, synced to a file in `$DATA` or kept by the server `$DATABASE` |
//! | `/kilobyte` | 1,024 bytes, not logged: for benchmarks                                |
//! | `/metrics` | `hello_up 1`, in the text format of Prometheus                          |
//! | `/healthz` | `ok`                                                                    |
//!
//! `hello get URL` makes one request and prints the body. `hello flood BYTES` writes numbered
//! 100-byte lines as fast as it can, then waits. `hello load URL COUNT` makes requests four at a
//! time, each on a new connection; given several URLs, separated by commas, it requests them in
//! turn from one source port, the hardest case for a service with several addresses. `hello hold
//! URL SECONDS` makes requests on one connection. `load` and `hold` print their results as JSON.
//! Peers are read at each request from `/run/quelea/peers.json`, which the node keeps up to date.

use std::convert::Infallible;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::error::Elapsed;

/// Where the node writes the replicas of this app: a JSON list of [`Peer`].
const PEERS_PATH: &str = "/run/quelea/peers.json";
/// A peer that has not answered by then is reported as an error.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// A request of [`load`] with neither a response nor an error after this time counts as hung.
const HUNG_AFTER: Duration = Duration::from_secs(5);
/// The largest answer read from a peer, in bytes; a longer one is an error.
const ANSWER_BYTES_MAX: usize = 64 * 1024;
/// Connections served at once; more wait in the listen queue.
const CONNECTIONS_MAX: usize = 1000;

/// This replica's identity, from the environment that the node sets.
#[derive(Clone, Serialize, Deserialize)]
struct Info {
    pod: String,
    node: String,
    rack: String,
    ip: String,
}

/// One line of the peers file.
#[derive(Deserialize)]
struct Peer {
    pod: String,
    ip: String,
}

/// The result of querying one peer.
#[derive(Serialize)]
struct PeerResult {
    pod: String,
    ip: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    answer: Option<Info>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    ms: f64,
}

impl Info {
    fn from_env() -> Self {
        let var = |name: &str| std::env::var(name).unwrap_or_else(|_| "unknown".into());
        Self {
            pod: var("QUELEA_POD"),
            node: var("QUELEA_NODE"),
            rack: var("QUELEA_RACK"),
            ip: var("QUELEA_POD_IP"),
        }
    }

    fn line(&self) -> String {
        format!("hello from {} on {} (rack {}), {}\n", self.pod, self.node, self.rack, self.ip)
    }
}

fn main() -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>().as_slice() {
        [] | ["serve"] => runtime.block_on(serve(Info::from_env())),
        ["get", url] => {
            let (status, body) = runtime.block_on(get(url))?;
            print!("{}", String::from_utf8_lossy(&body));
            if !status.is_success() {
                bail!("{url} answered {status}");
            }
            Ok(())
        }
        ["load", url, count] => {
            print!("{}", json(&runtime.block_on(load(url, count.parse()?))?));
            Ok(())
        }
        ["hold", url, seconds] => {
            let until = Instant::now() + Duration::from_secs(seconds.parse()?);
            print!("{}", json(&runtime.block_on(hold(url, until))?));
            Ok(())
        }
        ["flood", bytes] => flood(bytes.parse().context("BYTES is no number")?),
        _ => bail!(
            "usage: hello [serve] | hello get URL | hello load URL[,URL]... COUNT | hello hold URL SECONDS | hello flood BYTES"
        ),
    }
}

fn flood(bytes: u64) -> Result<()> {
    use std::io::Write as _;
    let mut out = std::io::BufWriter::with_capacity(64 << 10, std::io::stdout().lock());
    let rest = "x".repeat(89);
    for n in 0..bytes / 100 {
        writeln!(out, "{n:09} {rest}")?;
    }
    out.flush()?;
    loop {
        std::thread::park();
    }
}

async fn serve(info: Info) -> Result<()> {
    let port: u16 = match std::env::var("PORT") {
        Ok(text) => text.parse().with_context(|| format!("PORT={text:?} is not a port number"))?,
        Err(_) => 8080,
    };
    // One socket for both families: `::` takes IPv4 too.
    let listener = match TcpListener::bind(("::", port)).await {
        Ok(listener) => listener,
        Err(_) => TcpListener::bind(("0.0.0.0", port))
            .await
            .with_context(|| format!("cannot listen on port {port}"))?,
    };
    log(&format!("listening on port {port} as {} on {}", info.pod, info.node));
    let slots = std::sync::Arc::new(tokio::sync::Semaphore::new(CONNECTIONS_MAX));
    loop {
        let slot = slots.clone().acquire_owned().await?;
        let (stream, from) = listener.accept().await?;
        let info = info.clone();
        tokio::spawn(async move {
            let service = hyper::service::service_fn(move |request| {
                let info = info.clone();
                async move { Ok::<_, Infallible>(answer(&request, from, &info).await) }
            });
            // A client that disconnects early is not an error.
            let _ = hyper::server::conn::http1::Builder::new()
                .serve_connection(TokioIo::new(stream), service)
                .await;
            drop(slot);
        });
    }
}

async fn answer(
    request: &Request<Incoming>,
    from: SocketAddr,
    info: &Info,
) -> Response<Full<Bytes>> {
    // Probes come every second and would drown the rest.
    if !matches!(request.uri().path(), "/healthz" | "/kilobyte") {
        log(&format!("{} {} from {}", request.method(), request.uri().path(), from.ip()));
    }
    let (status, kind, body) = match (request.method(), request.uri().path()) {
        (&Method::GET, "/kilobyte") => (StatusCode::OK, "text/plain", "x".repeat(1024)),
        (&Method::GET | &Method::POST, "/") => (StatusCode::OK, "text/plain", info.line()),
        (&Method::GET, "/healthz") => (StatusCode::OK, "text/plain", "ok\n".into()),
        (&Method::GET, "/metrics") => (StatusCode::OK, "text/plain", "hello_up 1\n".into()),
        (&Method::GET, "/info") => (StatusCode::OK, "application/json", json(info)),
        (&Method::GET, "/visits") => match visits(from).await {
            Ok(line) => (StatusCode::OK, "text/plain", line),
            Err(error) => (StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{error:#}\n")),
        },
        (&Method::GET, "/peers") => match query_peers(info).await {
            Ok(results) => (StatusCode::OK, "application/json", json(&results)),
            Err(error) => (StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{error:#}\n")),
        },
        _ => (
            StatusCode::NOT_FOUND,
            "text/plain",
            "try /, /info, /peers, /visits or /healthz\n".into(),
        ),
    };
    let mut response = Response::new(Full::new(Bytes::from(body)));
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(hyper::header::CONTENT_TYPE, hyper::header::HeaderValue::from_static(kind));
    response
}

/// Writes a line to stdout. A closed pipe does not stop the server.
fn log(line: &str) {
    use std::io::Write as _;
    let _ = writeln!(std::io::stdout(), "{line}");
}

fn json(value: &impl Serialize) -> String {
    // Strings and numbers only: serialising them cannot fail.
    serde_json::to_string(value).unwrap_or_default() + "\n"
}

/// Counts a visit: in the database at `$DATABASE`, or else in a file.
async fn visits(from: SocketAddr) -> Result<String> {
    if let Ok(url) = std::env::var("DATABASE") {
        let (status, body) = get(&url).await?;
        let count = String::from_utf8_lossy(&body).trim().to_owned();
        anyhow::ensure!(status.is_success(), "{url} answered {status}: {count}");
        return Ok(format!("visit {count}, by {}\n", from.ip().to_canonical()));
    }
    let dir = std::env::var("DATA").context("neither DATABASE nor DATA is set")?;
    let path = std::path::Path::new(&dir).join("visits");
    let before = std::fs::read_to_string(&path).unwrap_or_default();
    // No lock is needed: there is one thread, and no await between the read and the write.
    let count = before.trim().parse::<u64>().unwrap_or(0) + 1;
    write_durably(&path, &count.to_string())
        .with_context(|| format!("cannot write {}", path.display()))?;
    Ok(format!("{count}\n"))
}

/// Replaces a file atomically and durably.
fn write_durably(path: &std::path::Path, text: &str) -> std::io::Result<()> {
    use std::io::Write as _;
    let new = path.with_extension("new");
    let mut file = std::fs::File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&new, path)?;
    std::fs::File::open(path.parent().unwrap_or(path))?.sync_all()
}

/// Queries all other replicas in parallel.
async fn query_peers(info: &Info) -> Result<Vec<PeerResult>> {
    let text = std::fs::read(PEERS_PATH).with_context(|| format!("cannot read {PEERS_PATH}"))?;
    let peers: Vec<Peer> = serde_json::from_slice(&text)
        .with_context(|| format!("{PEERS_PATH} is not a peer list"))?;
    let port = std::env::var("PORT").unwrap_or_else(|_| "8080".into());
    let tasks: Vec<_> = peers
        .into_iter()
        .filter(|peer| peer.ip != info.ip)
        .map(|peer| {
            let url = format!("http://{}:{port}/info", peer.ip);
            tokio::spawn(async move {
                let start = Instant::now();
                let result =
                    get(&url).await.and_then(|(_, body)| Ok(serde_json::from_slice(&body)?));
                let ms = (start.elapsed().as_secs_f64() * 1e5).round() / 100.0;
                let (answer, error) = match result {
                    Ok(answer) => (Some(answer), None),
                    Err(error) => (None, Some(format!("{error:#}"))),
                };
                PeerResult { pod: peer.pod, ip: peer.ip, answer, error, ms }
            })
        })
        .collect();
    let mut results = Vec::with_capacity(tasks.len());
    for task in tasks {
        results.push(task.await?);
    }
    Ok(results)
}

/// One GET. Names are looked up as libc does it, by the `/etc/resolv.conf` that the node gives its
/// pods.
async fn get(url: &str) -> Result<(StatusCode, Bytes)> {
    let ask = async { request(url, connect(url, None).await?).await };
    tokio::time::timeout(REQUEST_TIMEOUT, ask)
        .await
        .map_err(|_| anyhow::anyhow!("{url} did not answer within {REQUEST_TIMEOUT:?}"))?
}

/// Connects to a URL's host, from the source port `from` if given.
async fn connect(url: &str, from: Option<u16>) -> Result<TcpStream> {
    let uri: hyper::Uri = url.parse().with_context(|| format!("{url:?} is no URL"))?;
    let authority = uri.authority().with_context(|| format!("{url:?} has no address"))?;
    let to = (authority.host().trim_matches(['[', ']']), authority.port_u16().unwrap_or(80));
    let connected = match from {
        None => TcpStream::connect(to).await,
        Some(port) => connect_from(port, to).await,
    };
    connected.with_context(|| format!("cannot connect to {} port {}", to.0, to.1))
}

async fn connect_from(port: u16, to: (&str, u16)) -> std::io::Result<TcpStream> {
    let to = tokio::net::lookup_host(to).await?.find(SocketAddr::is_ipv4);
    let socket = TcpSocket::new_v4()?;
    // The port may just have been used for another address.
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::UNSPECIFIED, port).into())?;
    socket.connect(to.ok_or(std::io::ErrorKind::NotFound)?).await
}

async fn request(url: &str, stream: TcpStream) -> Result<(StatusCode, Bytes)> {
    let uri: hyper::Uri = url.parse()?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let request = Request::get(uri.path_and_query().map_or("/", |p| p.as_str()))
        .header(hyper::header::HOST, uri.authority().map_or("", |a| a.as_str()))
        .body(Full::<Bytes>::default())?;
    let response = sender.send_request(request).await?;
    let status = response.status();
    let body = Limited::new(response.into_body(), ANSWER_BYTES_MAX)
        .collect()
        .await
        .map_err(|error| anyhow::anyhow!("{url}: {error}"))?;
    Ok((status, body.to_bytes()))
}

/// The results of many requests.
#[derive(Default, Serialize)]
struct Load {
    answered: u32,
    failed: u32,
    /// Failed requests that never connected.
    unconnected: u32,
    /// Failed requests that timed out.
    hung: u32,
    /// The latency of the slowest successful request.
    longest_ms: f64,
    /// When each failure happened, since the start.
    failed_ms: Vec<u64>,
    /// The first error.
    error: String,
    /// Responses by pod.
    from: std::collections::BTreeMap<String, u32>,
}

/// Requests at a time.
const CONCURRENCY: u32 = 4;

/// Ports that each task uses for several URLs, one after the other.
const PORTS: u16 = 12_000;
const FIRST_PORT: u16 = 10_000;

/// The ports of one task.
struct Ports {
    first: u16,
    at: u16,
}

impl Ports {
    fn next(&mut self) {
        self.at = (self.at + 1) % PORTS;
    }

    /// Connects from the current port, skipping ports that are in use or in TIME_WAIT.
    async fn connect(&mut self, url: &str) -> Result<TcpStream> {
        for _ in 0..PORTS {
            let connected = connect(url, Some(self.first + self.at)).await;
            let kind = connected.as_ref().err().and_then(|e| e.root_cause().downcast_ref());
            match kind.map(std::io::Error::kind) {
                Some(std::io::ErrorKind::AddrInUse | std::io::ErrorKind::AddrNotAvailable) => {
                    self.next();
                }
                _ => return connected,
            }
        }
        bail!("no port is free")
    }
}

impl Load {
    fn unconnected<T>(&mut self, error: anyhow::Error) -> Result<T> {
        self.unconnected += 1;
        Err(error)
    }

    fn add(&mut self, url: &str, began: Instant, answer: Result<(StatusCode, Bytes)>) -> bool {
        let error = match answer {
            Ok((status, body)) if status.is_success() => {
                self.answered += 1;
                self.longest_ms = self.longest_ms.max(began.elapsed().as_secs_f64() * 1e3);
                let text = String::from_utf8_lossy(&body);
                let from = text.split(' ').nth(2).unwrap_or_default().to_owned();
                *self.from.entry(from).or_default() += 1;
                return true;
            }
            Ok((status, _)) => status.to_string(),
            Err(error) => {
                self.hung += u32::from(error.root_cause().is::<Elapsed>());
                format!("{url}: {error:#}")
            }
        };
        self.failed += 1;
        if self.error.is_empty() {
            self.error = error;
        }
        false
    }
}

async fn load(urls: &str, count: u32) -> Result<Load> {
    let start = Instant::now();
    let urls: Vec<String> = urls.split(',').map(str::to_owned).collect();
    let tasks: Vec<_> = (0..CONCURRENCY as u16)
        .map(|task| {
            let urls = urls.clone();
            tokio::spawn(async move {
                let mut done = Load::default();
                let mut ports = Ports { first: FIRST_PORT + task * PORTS, at: 0 };
                for url in urls.iter().cycle().take((count / CONCURRENCY) as usize) {
                    let began = Instant::now();
                    if *url == urls[0] {
                        ports.next();
                    }
                    let connected = async {
                        match urls.len() {
                            1 => connect(url, None).await,
                            _ => ports.connect(url).await,
                        }
                    };
                    let answer = match tokio::time::timeout(HUNG_AFTER, connected).await {
                        Ok(Ok(stream)) => tokio::time::timeout(HUNG_AFTER, request(url, stream))
                            .await
                            .unwrap_or_else(|late| Err(late.into())),
                        Ok(Err(error)) => done.unconnected(error),
                        Err(late) => done.unconnected(late.into()),
                    };
                    if !done.add(url, began, answer) {
                        done.failed_ms.push(start.elapsed().as_millis() as u64);
                    }
                }
                done
            })
        })
        .collect();
    let mut all = Load::default();
    for task in tasks {
        let one = task.await?;
        all.answered += one.answered;
        all.failed += one.failed;
        all.unconnected += one.unconnected;
        all.hung += one.hung;
        all.longest_ms = all.longest_ms.max(one.longest_ms);
        all.failed_ms.extend(one.failed_ms);
        if all.error.is_empty() {
            all.error = one.error;
        }
        one.from.into_iter().for_each(|(from, n)| *all.from.entry(from).or_default() += n);
    }
    all.failed_ms.sort_unstable();
    Ok(all)
}

/// Sends twenty requests a second on one connection, until it breaks or the time is up.
async fn hold(url: &str, until: Instant) -> Result<Load> {
    let uri: hyper::Uri = url.parse().with_context(|| format!("{url:?} is no URL"))?;
    let authority = uri.authority().with_context(|| format!("{url:?} has no address"))?.clone();
    let stream = TcpStream::connect((authority.host(), authority.port_u16().unwrap_or(80))).await?;
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let mut done = Load::default();
    while Instant::now() < until {
        let request = Request::get(uri.path())
            .header(hyper::header::HOST, authority.as_str())
            .body(Full::<Bytes>::default())?;
        let began = Instant::now();
        let ask = async { sender.send_request(request).await?.into_body().collect().await };
        match tokio::time::timeout(Duration::from_secs(10), ask).await {
            Ok(Ok(_)) => done.answered += 1,
            Ok(Err(error)) => {
                done.failed += 1;
                done.error = error.to_string();
                break;
            }
            Err(_) => {
                done.failed += 1;
                done.error = "no answer within 10 s".into();
                break;
            }
        }
        done.longest_ms = done.longest_ms.max(began.elapsed().as_secs_f64() * 1e3);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(done)
}
