//! Boots machines over their network: DHCP (beside the site's own server, or as the only one), TFTP
//! for iPXE, HTTP for the rest.
//!
//! ```text
//!  BIOS        ─DHCP▶ undionly.kpxe ─TFTP▶ iPXE ─DHCP▶ boot.ipxe ─HTTP▶ kernel, initramfs, node
//!  UEFI PXE    ─DHCP▶ snponly.efi   ─TFTP▶ iPXE ─DHCP▶ boot.ipxe ─HTTP▶ the same
//!  arm64 PXE   ─DHCP▶ uki.efi ─TFTP▶ as below
//!  UEFI HTTP   ─DHCP▶ uki.efi ─HTTP▶ one file with the machine's own archive inside
//!  Secure Boot ─DHCP▶ shim, GRUB ─HTTP▶ its script ─HTTP▶ kernel, initramfs, node
//! ```
//!
//! [`core`], [`dhcp`], [`tftp`], [`http`], [`lease`] and [`rack`] have no IO; this module runs
//! them.
//!
//! **Security.** A configuration is sent once per DHCP request of the machine, within
//! [`core::Config::window`], to the address that ARP maps to its MAC, under a one-time URL. It
//! names another one-time URL and this server's TLS key, by which the machine's agent fetches its
//! keys. That stops mistakes, other subnets, late requests and sniffers. It does not stop an
//! attacker on the same network who impersonates the machine or this server while the machine
//! boots.
//!
//! Invariants: the server serves only fixed names and takes no uploads; a datagram gets at most one
//! reply, sent only to its sender; a proxy never assigns addresses.

pub mod core;
pub mod dhcp;
mod dhcp_port;
pub mod event;
pub mod http;
pub mod lease;
pub mod net;
pub mod ports;
pub mod rack;
pub mod tftp;
mod web;

pub use self::core::{Config, Delivery, ImageTraits, UnlistedPolicy};
pub use dhcp::Mac;
pub use event::Event;
pub use net::Interface;
pub use ports::Ports;
pub use rack::Rack;

use self::core::{Answer, Core, Token};
use crate::{BootDir, Error, Result, Uki, bootdir::UKI};
use abi::Arch;
use bytes::Bytes;
use compact::{BTreeMap, BTreeSet, btree_map::Entry};
use dhcp_port::answer_dhcp;
use ports::{Connection, Neighbours, Opener, Port, Web};
use std::{
    cell::RefCell,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::{io::AsyncBufReadExt as _, sync::Semaphore};

/// Downloads by TFTP at a time. Further requests are not answered; clients request again.
pub const TFTP_SESSIONS_MAX: usize = 256;
/// Web connections at a time. Further ones wait.
pub const CONNECTIONS_MAX: usize = 256;
/// Longest that a web client may take for its request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest that one web connection lasts: a slow machine's kernel and initramfs.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(900);

/// Where a node's keys come from.
pub trait Keys {
    /// A node's credential files: issued at the first call for that machine, then always the same.
    ///
    /// # Errors
    /// They cannot be issued or read.
    fn files(&self, mac: Mac, name: &str) -> std::io::Result<Vec<(String, Vec<u8>)>>;
}

/// Stores all infinite leases durably, in place of the earlier ones.
pub type SaveLeases = Box<dyn Fn(&[(Ipv4Addr, Mac)]) -> std::io::Result<()>>;

/// A boot server's files, configuration and event sink.
pub struct Server {
    /// One for each of [`Config::images`].
    pub dirs: Vec<BootDir>,
    pub rack: Rack,
    pub config: Config,
    /// Keys for machines; `None`: none are given.
    pub keys: Option<Box<dyn Keys>>,
    pub save_leases: SaveLeases,
    pub events: Box<dyn FnMut(Event)>,
}

struct ServerState {
    core: RefCell<Core>,
    dirs: Vec<BootDir>,
    first_arch: Arch,
    keys: Option<Box<dyn Keys>>,
    save_leases: SaveLeases,
    events: RefCell<Box<dyn FnMut(Event)>>,
    tls: identity::pinned::Server,
    web: SocketAddrV4,
    /// A node answers late, so that an operator's server, which has keys to give, is chosen.
    is_second_choice: bool,
    public_ukis: RefCell<BTreeMap<Arch, Vec<Bytes>>>,
    start: Instant,
    opener: Opener,
    neighbours: Neighbours,
    sessions: RefCell<BTreeSet<SocketAddrV4>>,
}

/// Serves until `stop` is done.
///
/// # Errors
/// [`Error::Serve`] when the network goes away.
pub async fn run(server: Server, ports: Ports, stop: impl Future<Output = ()>) -> Result<()> {
    let Ports { mut dhcp, mut late, mut files, mut web, opener, neighbours } = ports;
    let tls = identity::pinned::Server::generate();
    let shared = Rc::new(ServerState {
        tls: tls.map_err(|error| serve_error("TLS", std::io::Error::other(error)))?,
        web: server.config.web(),
        is_second_choice: server.config.delivery == Delivery::Adoption,
        first_arch: server.config.first_arch(),
        core: RefCell::new(Core::new(server.config, server.rack)),
        dirs: server.dirs,
        keys: server.keys,
        save_leases: server.save_leases,
        events: RefCell::new(server.events),
        public_ukis: RefCell::default(),
        start: Instant::now(),
        opener,
        neighbours,
        sessions: RefCell::default(),
    });
    let tasks = tokio::task::LocalSet::new();
    tasks
        .run_until(async {
            tokio::select! {
                () = stop => Ok(()),
                error = answer_dhcp(&shared, &mut dhcp, false) => Err(serve_error("DHCP", error)),
                error = answer_dhcp(&shared, &mut late, true) => Err(serve_error("PXE", error)),
                error = answer_tftp(&shared, &mut files) => Err(serve_error("TFTP", error)),
                error = answer_http(&shared, &mut web) => Err(serve_error("HTTP", error)),
            }
        })
        .await
}

fn serve_error(what: &'static str, source: std::io::Error) -> Error {
    Error::Serve { what, source }
}

impl ServerState {
    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn emit(&self, events: Vec<Event>) {
        let mut sink = self.events.borrow_mut();
        events.into_iter().for_each(&mut **sink);
    }

    fn emit_error(&self, mac: Mac, name: &str, why: &str) {
        self.emit(vec![Event::new("error", mac).machine(name).detail(why)]);
    }

    fn http(&self, peer: Ipv4Addr, mac: Option<Mac>, request: &http::Request) -> Answer {
        let (answer, events) =
            self.core.borrow_mut().http(self.now(), peer, mac, request, &mut random_token);
        self.emit(events);
        answer
    }

    fn keys(&self, mac: Mac, name: &str) -> std::io::Result<Vec<(String, Vec<u8>)>> {
        match &self.keys {
            Some(keys) => keys.files(mac, name),
            None => Ok(Vec::new()),
        }
    }

    fn dir(&self, arch: Arch) -> Option<&BootDir> {
        self.dirs.iter().find(|dir| dir.manifest.arch == arch)
    }

    /// A public file; `None` if no boot directory has it.
    fn file(&self, arch: Arch, name: &str) -> Result<Option<Vec<Bytes>>> {
        let Some(dir) = self.dir(arch) else { return Ok(None) };
        if name != UKI || dir.manifest.signed {
            return Ok(dir.files.get(name).map(|file| vec![file.clone()]));
        }
        Ok(Some(match self.public_ukis.borrow_mut().entry(arch) {
            Entry::Occupied(made) => made.get().clone(),
            Entry::Vacant(place) => place.insert(Uki::new(&dir.parts("", None))?.segments).clone(),
        }))
    }

    /// A file served by TFTP. GRUB and arm64 firmware also get their machine's files this way.
    fn tftp_file(&self, peer: Ipv4Addr, path: &str) -> Option<Vec<Bytes>> {
        if let Some((arch, name)) = http::public(path) {
            let file = self.dir(arch.unwrap_or(self.first_arch))?.files.get(name)?;
            return Some(vec![file.clone()]);
        }
        // UEFI asks for the size in a transfer that it aborts, and then for the file.
        let (resumes, path) = (path.ends_with(UKI), format!("/{path}"));
        let request = http::Request { path, head: false, resumes, is_private: false };
        match self.http(peer, self.neighbours.find(peer), &request) {
            Answer::Text(script) => Some(vec![script.into()]),
            Answer::Node(given) => {
                let failed = |error: &crate::Error| {
                    self.emit_error(given.mac, &given.machine.name, &error.to_string())
                };
                web::node(self, &given).inspect_err(failed).ok()
            }
            Answer::File(..) | Answer::Keys(..) | Answer::Refuse(..) => None,
        }
    }
}

/// The bytes from `from` to before `to` of a file in parts.
fn cut(parts: &[Bytes], from: u64, to: u64) -> impl Iterator<Item = Bytes> {
    let mut at = 0u64;
    parts.iter().filter_map(move |part| {
        let start = at;
        at += part.len() as u64;
        // Both lie within the part.
        let [a, b] = [from, to].map(|offset| (offset.clamp(start, at) - start) as usize);
        (a < b).then(|| part.slice(a..b))
    })
}

/// A random token. `getrandom` blocks only in early boot, when waiting beats a guessable token.
fn random_token() -> Token {
    let mut token = [0; 16];
    while identity::random(&mut token).is_err() {}
    token
}

/// Whether an error concerns only one client.
fn is_transient(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{ConnectionRefused, HostUnreachable, Interrupted, NetworkUnreachable};
    matches!(error.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | Interrupted)
}

/// Whether a client may take one more of `max` places. Each address gets half of what the others
/// leave, so that no machine keeps the rest from booting.
fn has_share(taken: &BTreeSet<SocketAddrV4>, client: SocketAddrV4, max: usize) -> bool {
    let own = taken.iter().filter(|it| it.ip() == client.ip()).count();
    own < max.saturating_sub(taken.len())
}

async fn answer_tftp(shared: &Rc<ServerState>, port: &mut Port) -> std::io::Error {
    let mut buffer = [0; tftp::PACKET_BYTES_MAX];
    loop {
        let (len, from) = match port.receive(&mut buffer, &shared.neighbours).await {
            Ok(got) => got,
            Err(error) if is_transient(&error) => continue,
            Err(error) => return error,
        };
        let SocketAddr::V4(from) = from else { continue };
        let busy = !has_share(&shared.sessions.borrow(), from, TFTP_SESSIONS_MAX);
        // A retransmitted request: its session retransmits on its own.
        if busy || shared.sessions.borrow().contains(&from) {
            continue;
        }
        match tftp::start(shared.now(), &buffer[..len], |name| shared.tftp_file(*from.ip(), name)) {
            tftp::Start::Ignore => {}
            tftp::Start::Refuse(packet, why) => {
                // shim and GRUB ask for a dozen optional files.
                if !why.contains("grub/") && !why.contains(http::SHIM_DIR) {
                    emit_tftp(shared, from, "refused", &format!("TFTP: {why}"));
                }
                let _ = port.send(&packet, from).await;
            }
            tftp::Start::Serve(mut session, first) => {
                shared.sessions.borrow_mut().insert(from);
                let shared = Rc::clone(shared);
                tokio::task::spawn_local(async move {
                    // The path of a machine's own file has its token.
                    let own = session.name().strip_prefix("m/").and_then(|it| it.rsplit_once('/'));
                    let name = own.map_or(session.name(), |(_, name)| name).to_owned();
                    let end = transfer(&shared, &mut session, first, from).await;
                    let is_probe = session.has_only_told_size();
                    shared.sessions.borrow_mut().remove(&from);
                    match end {
                        Ok(()) => emit_tftp(&shared, from, "tftp", &format!("downloaded {name}")),
                        Err(_) if is_probe => {}
                        Err(why) => emit_tftp(
                            &shared,
                            from,
                            "tftp",
                            &format!("download of {name} failed: {why}"),
                        ),
                    }
                });
            }
        }
    }
}

/// One download, from a port of its own (RFC 1350, 4).
async fn transfer(
    shared: &ServerState,
    session: &mut tftp::Session,
    first: Vec<u8>,
    to: SocketAddrV4,
) -> std::io::Result<()> {
    let mut port = shared.opener.open(to).await.map_err(std::io::Error::other)?;
    let mut buffer = [0; tftp::PACKET_BYTES_MAX];
    let mut step = tftp::Step::Send(first);
    loop {
        match step {
            tftp::Step::Send(packet) => {
                port.send(&packet, to).await?;
            }
            tftp::Step::Wait => {}
            tftp::Step::Done => return Ok(()),
            tftp::Step::Failed(why) => return Err(std::io::Error::other(why)),
        }
        let wait = session.deadline().saturating_sub(shared.now());
        let answer = port.receive(&mut buffer, &shared.neighbours);
        step = match tokio::time::timeout(wait, answer).await {
            Ok(Ok((len, _))) => session.input(shared.now(), &buffer[..len]),
            Ok(Err(error)) => return Err(error),
            Err(_) => session.timeout(shared.now()),
        };
    }
}

fn emit_tftp(shared: &ServerState, from: SocketAddrV4, what: &'static str, detail: &str) {
    let mac = shared.neighbours.find(*from.ip()).unwrap_or(Mac([0; 6]));
    let name = shared.core.borrow().name_of(mac);
    shared.emit(vec![
        Event::new(what, mac).machine(&name).address((*from.ip()).into()).detail(detail),
    ]);
}

async fn answer_http(shared: &Rc<ServerState>, web: &mut Web) -> std::io::Error {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let clients = Rc::new(RefCell::new(BTreeSet::new()));
    loop {
        // Acquired before `accept`, so that waiting clients use no descriptor. The semaphore is
        // never closed.
        let Ok(permit) = Arc::clone(&permits).acquire_owned().await else { continue };
        let connection = match web.accept(&shared.neighbours).await {
            Ok(Some(connection)) => connection,
            Ok(None) => continue,
            // Only `InvalidInput` is final. Lack of descriptors and aborted connections are
            // retried.
            Err(error) if error.kind() == std::io::ErrorKind::InvalidInput => return error,
            Err(_) => {
                tokio::time::sleep(Duration::from_millis(50)).await;
                continue;
            }
        };
        let from = connection.from;
        if !has_share(&clients.borrow(), from, CONNECTIONS_MAX) {
            continue;
        }
        clients.borrow_mut().insert(from);
        let (shared, clients) = (Rc::clone(shared), Rc::clone(&clients));
        tokio::task::spawn_local(async move {
            let _ = tokio::time::timeout(CONNECTION_TIMEOUT, serve_one(&shared, connection)).await;
            clients.borrow_mut().remove(&from);
            drop(permit);
        });
    }
}

/// Serves HTTP, or HTTPS if the first byte begins a TLS handshake. One port serves both, because a
/// relay forwards only one.
async fn serve_one(shared: &ServerState, Connection { stream, from, .. }: Connection) {
    const HANDSHAKE: u8 = 0x16;
    let (peer, mut plain) = (*from.ip(), tokio::io::BufReader::new(stream));
    let first = tokio::time::timeout(HEAD_TIMEOUT, plain.fill_buf()).await;
    let Ok(Ok(&[first, ..])) = first else { return };
    let is_private = first == HANDSHAKE;
    let stream: Box<dyn ports::Stream> = if is_private {
        let accept = tokio_rustls::TlsAcceptor::from(shared.tls.tls.clone()).accept(plain);
        let Ok(Ok(stream)) = tokio::time::timeout(HEAD_TIMEOUT, accept).await else { return };
        Box::new(stream)
    } else {
        Box::new(plain)
    };
    let service = hyper::service::service_fn(|request| {
        let mac = shared.neighbours.find(peer);
        let response = web::answer(shared, (peer, mac), is_private, &request);
        async move { Ok::<_, std::convert::Infallible>(response) }
    });
    // An early disconnect needs no event: the request was already reported.
    let _ = hyper::server::conn::http1::Builder::new()
        .timer(hyper_util::rt::TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .serve_connection(hyper_util::rt::TokioIo::new(stream), service)
        .await;
}

#[cfg(test)]
#[path = "shell_tests.rs"]
mod tests;
