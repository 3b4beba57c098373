//! The overlay process's first thread. It carries out the agent's commands, and no packet waits for
//! it.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use compact::BTreeMap;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::data_plane::{DataPlane, Mailbox};
use super::descriptors::Device;
use super::protocol::{self, Command, Fds, News, Reply, Request, Slot};
use super::worker::Order;
use super::{Config, EXIT_AFTER_US, flow_file};
use crate::forwarding::{End, Pods};
use crate::lock::lock;
use crate::names::{self, SharedDirectory};
use crate::policy::Rules;
use crate::service::Table;
use crate::status::Status;
use crate::sys;

/// A descriptor that the process watches, and a function that says whether it must exit when that
/// is readable.
pub type ExitSignal<'a> = (BorrowedFd<'a>, &'a dyn Fn() -> bool);

/// Serves one agent after the other. It returns when an agent retires it, or none has renewed the
/// lease.
///
/// # Errors
/// It cannot go on, and the agent has to start another.
pub fn serve(listener: &UnixListener, exit: Option<ExitSignal<'_>>) -> io::Result<()> {
    let mut agent = Some(accept(listener)?);
    let mut server = Server { held: BTreeMap::new(), node: None };
    loop {
        let node = server.node.as_ref().filter(|node| node.plane.is_started());
        let left_us = match node {
            Some(node) => node.status.exit_at_us.load(Relaxed).saturating_sub(sys::monotonic_us()),
            None => agent.as_ref().map_or(0, |_| EXIT_AFTER_US),
        };
        if left_us == 0 {
            return Ok(());
        }
        let sources = [
            Some(listener.as_fd()),
            agent.as_ref().map(UnixStream::as_fd),
            node.map(|node| node.mailbox.waker.as_fd()),
            exit.map(|(fd, _)| fd),
        ];
        let [has_successor, has_request, has_news, may_exit] = wait(sources, left_us)?;
        if may_exit && exit.is_some_and(|(_, must_exit)| must_exit()) {
            return Ok(());
        }
        if let Some(node) = server.node.as_mut().filter(|_| has_news) {
            let _ = rustix::io::read(&node.mailbox.waker, &mut [0; 8]);
            node.has_news = true;
        }
        if has_request && let Some(socket) = &agent {
            match protocol::receive(socket, usize::MAX) {
                Ok((Some(Request::Retire), _)) => return server.retire(socket),
                Ok((Some(Request::Describe), _)) => _ = server.describe(socket),
                Ok((Some(Request::Command(command)), fds)) => server.run(command, fds)?,
                Ok((None, _)) | Err(_) => agent = None,
            }
        } else if has_successor {
            agent = accept(listener).ok();
            server.node.iter_mut().for_each(|it| (it.is_polled, it.has_news) = (false, true));
        }
        if let Some((socket, news)) = agent.as_ref().zip(server.node.as_mut().and_then(Node::news))
        {
            // The agent's end shows when it is read.
            let _ = protocol::send(socket, &Reply::News(news), &[]);
        }
    }
}

/// An agent may hang in the middle of a message.
fn accept(listener: &UnixListener) -> io::Result<UnixStream> {
    let (socket, _) = listener.accept()?;
    let timeout = Some(Duration::from_micros(EXIT_AFTER_US));
    socket.set_read_timeout(timeout)?;
    socket.set_write_timeout(timeout)?;
    Ok(socket)
}

/// Returns which of the descriptors are readable.
fn wait(sources: [Option<BorrowedFd<'_>>; 4], time_us: u64) -> io::Result<[bool; 4]> {
    let watch = |fd| PollFd::from_borrowed_fd(fd, PollFlags::IN);
    let mut fds = Vec::from_iter(sources.into_iter().flatten().map(watch));
    let time = Timespec::try_from(Duration::from_micros(time_us)).unwrap_or_default();
    rustix::io::retry_on_intr(|| poll(&mut fds, Some(&time)))?;
    let mut ready = fds.iter().map(|fd| !fd.revents().is_empty());
    Ok(sources.map(|source| source.and_then(|_| ready.next()).unwrap_or(false)))
}

struct Server {
    held: BTreeMap<Slot, Fds>,
    /// `None` before [`Command::Setup`].
    node: Option<Node>,
}

struct Node {
    id: String,
    status: Status,
    plane: DataPlane,
    /// The links to other sites.
    links: Option<DataPlane>,
    directory: Arc<SharedDirectory>,
    names: Option<names::Server>,
    mailbox: Arc<Mailbox>,
    has_news: bool,
    is_polled: bool,
}

impl Server {
    fn describe(&self, socket: &UnixStream) -> io::Result<()> {
        for (slot, fds) in &self.held {
            protocol::send(socket, &Reply::Holds(*slot), fds)?;
        }
        let id = self.node.as_ref().map(|node| node.id.clone()).unwrap_or_default();
        protocol::send(socket, &Reply::Described(id), &[])
    }

    fn retire(mut self, socket: &UnixStream) -> io::Result<()> {
        let sessions = self.node.as_mut().map(|node| {
            (node.names, node.links) = (None, None);
            node.plane.stop();
            lock(&node.plane.tables.peers).sessions.hand_over()
        });
        protocol::send(socket, &Reply::Retired(sessions.unwrap_or_default()), &[])
    }

    fn run(&mut self, command: Command, fds: Vec<OwnedFd>) -> io::Result<()> {
        match command {
            Command::Hold(slot) => return self.hold(slot, fds.into()),
            Command::Release(slot) => self.release(slot),
            Command::Retain(slots) => {
                let others =
                    Vec::from_iter(self.held.keys().filter(|it| !slots.contains(it)).copied());
                others.into_iter().for_each(|slot| self.release(slot));
            }
            Command::Setup { id, config } => self.node = Some(self.set_up(id, &config)?),
            command => {
                let node = self.node.as_mut().ok_or(ErrorKind::InvalidInput)?;
                node.run(command, fds, &self.held)?;
            }
        }
        Ok(())
    }

    fn set_up(&self, id: String, config: &Config) -> io::Result<Node> {
        let held = |slot| self.held.get(&slot).ok_or(ErrorKind::InvalidInput);
        let file = held(Slot::Status)?.first().ok_or(ErrorKind::InvalidInput)?.try_clone()?;
        let (status, mailbox) = (Status::map(&File::from(file))?, Arc::new(Mailbox::new()?));
        Ok(Node {
            id,
            plane: DataPlane::new(config, held(Slot::Sockets)?.clone(), &status, &mailbox, false)?,
            status,
            links: None,
            directory: Arc::default(),
            names: None,
            mailbox,
            has_news: true,
            is_polled: false,
        })
    }

    fn hold(&mut self, slot: Slot, fds: Fds) -> io::Result<()> {
        // Another agent sends its copies of these, which stay in use.
        if self.held.contains_key(&slot) && !matches!(slot, Slot::Host | Slot::Pod(_)) {
            return Ok(());
        }
        self.held.insert(slot, fds.clone());
        let Some(node) = &mut self.node else { return Ok(()) };
        let path = &mut node.plane.tables.snapshot.path;
        let (end, queues) = match slot {
            Slot::Status | Slot::Sockets | Slot::Links => return Ok(()),
            Slot::Host => {
                path.host = true;
                (End::Host, 0..fds.len())
            }
            Slot::Names(_) => {
                path.names = true;
                (End::Names, 0..1)
            }
            Slot::Pod(addr) => {
                (End::Pod(path.pods.insert(addr).ok_or(ErrorKind::InvalidInput)?), 0..fds.len())
            }
        };
        node.plane.attach(end, Device::tun(fds, queues));
        node.start_names(&self.held)
    }

    fn release(&mut self, slot: Slot) {
        let (Some(_), Some(node)) = (self.held.remove(&slot), &mut self.node) else { return };
        let end = match slot {
            Slot::Status | Slot::Sockets => None,
            Slot::Host => {
                node.plane.tables.snapshot.path.host = false;
                Some(End::Host)
            }
            Slot::Names(_) => {
                (node.names, node.plane.tables.snapshot.path.names) = (None, false);
                Some(End::Names)
            }
            Slot::Pod(addr) => {
                node.plane.tables.remove_pod(sys::monotonic_us(), addr.ip4.into()).map(End::Pod)
            }
            Slot::Links => {
                node.links = None;
                Some(End::Gateway)
            }
        };
        end.inspect(|end| node.plane.detach(*end));
    }
}

impl Node {
    fn run(
        &mut self,
        command: Command,
        fds: Vec<OwnedFd>,
        held: &BTreeMap<Slot, Fds>,
    ) -> io::Result<()> {
        let (now_us, tables) = (sys::monotonic_us(), &mut self.plane.tables);
        match command {
            Command::Start(sessions) => {
                if let Some(file) = fds.into_iter().next() {
                    // Without it, only the connections are lost at the next start.
                    let _ = flow_file::attach(now_us, file.into(), &mut tables.flows);
                    tables.set_services(Table::clone(&tables.snapshot.services));
                }
                tables.take_over(now_us, &sessions);
                self.plane.start()?;
                self.links.iter_mut().try_for_each(DataPlane::start)?;
                self.start_names(held)?;
            }
            Command::Peers(peers, own) => {
                tables.set_peers(now_us, &peers, own);
                self.has_news = true;
            }
            Command::Mtu(mtu) if mtu == tables.snapshot.path.mtu => {}
            Command::Mtu(mtu) => {
                tables.set_mtu(now_us, mtu);
                self.has_news = true;
            }
            Command::Exclusive(addresses) => {
                let pods: &mut Pods = &mut tables.snapshot.path.pods;
                let ids = addresses.into_iter().filter_map(|ip| pods.find(IpAddr::V4(ip)));
                pods.exclusive = ids.collect();
            }
            Command::ConntrackMax(max) => tables.set_conntrack_max(max),
            Command::Rules(rules, apps) => {
                let known = || tables.snapshot.policy.rules().apps.clone();
                let apps = apps.map_or_else(known, |apps| apps.into_apps());
                tables.set_rules(now_us, Rules { apps, ..Arc::unwrap_or_clone(rules) });
            }
            Command::Services(update, is_whole) => {
                let mut table = Table::default();
                if !is_whole {
                    table.services.clone_from(&tables.snapshot.services.services);
                }
                table.apply(*update);
                tables.set_services(table);
            }
            Command::Directory(update) => {
                self.directory.update(|directory| update.apply(directory))
            }
            Command::Resolvers(servers, search) => self.directory.set_resolvers(servers, search),
            Command::Sites(table) => tables.set_sites(table.map(Arc::unwrap_or_clone)),
            Command::Links(config) if self.links.is_none() => self.start_links(&config, held)?,
            Command::LinkPeers(peers) => {
                self.links.iter_mut().for_each(|links| links.tables.set_link_peers(now_us, &peers));
            }
            Command::Message(to, bytes) => {
                self.links.as_ref().inspect(|links| links.order(Order::Message(to, bytes)));
            }
            Command::Ping(peer) => self.plane.order(Order::Ping(peer)),
            Command::Apply => self.planes().for_each(DataPlane::apply),
            Command::Check(number) => {
                let is_alive = self.planes().all(|plane| plane.is_alive());
                self.status.checks.fetch_max(if is_alive { number } else { 0 }, Relaxed);
            }
            Command::Poll => self.is_polled = true,
            _ => {}
        }
        Ok(())
    }

    fn planes(&mut self) -> impl Iterator<Item = &mut DataPlane> {
        std::iter::once(&mut self.plane).chain(&mut self.links)
    }

    /// The earlier process answers until this one is started.
    fn start_names(&mut self, held: &BTreeMap<Slot, Fds>) -> io::Result<()> {
        let sockets = held.iter().find(|(slot, _)| matches!(slot, Slot::Names(_)));
        if let (None, true, Some((_, fds))) = (&self.names, self.plane.is_started(), sockets) {
            let (directory, status) = (self.directory.clone(), self.status.clone());
            self.names = Some(names::Server::start(fds, directory, status)?);
        }
        Ok(())
    }

    fn start_links(&mut self, config: &Config, held: &BTreeMap<Slot, Fds>) -> io::Result<()> {
        let fds = held.get(&Slot::Links).ok_or(ErrorKind::InvalidInput)?;
        let mut links = DataPlane::new(config, fds.clone(), &self.status, &self.mailbox, true)?;
        links.tables.set_link_peers(sys::monotonic_us(), &[]);
        links.tables.snapshot.path.host = true;
        links.attach(End::Host, Device::socket(fds.clone(), 1));
        self.plane.attach(End::Gateway, Device::socket(fds.clone(), 2));
        if self.plane.is_started() {
            links.start()?;
        }
        self.links = Some(links);
        Ok(())
    }

    /// What the agent has asked for, if there is anything.
    fn news(&mut self) -> Option<News> {
        if !(self.has_news && self.is_polled && self.plane.is_started()) {
            return None;
        }
        (self.has_news, self.is_polled) = (false, false);
        let messages = std::mem::take(&mut *lock(&self.mailbox.messages));
        let mut peers = lock(&self.plane.tables.peers);
        Some(News {
            signals: std::mem::take(&mut peers.signals).into_iter().collect(),
            up: peers.sessions.up().map(|(_, endpoint)| endpoint).collect(),
            narrow: peers.paths.states().collect(),
            messages,
        })
    }
}
