//! The thread that holds floating addresses. [`wiring::floating`] decides.

mod bgp;
mod bird;
mod hook;

use std::io;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use compact::BTreeMap;
use netshim::neighbours::{Host, Socket, Survey};
use netshim::podnet::HostNetwork;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use sched::record::{FloatingReport, FloatingRole};
use wiring::floating::{Action, Election, HANG_US, LEAVING, Link, Peer, View, rank};

use self::bgp::Speaker;
pub use self::bird::BFD_DOWN;
pub use self::bird::Settings as BirdSettings;
use self::hook::Hook;

const TICK: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };
/// The interval for looking at the interfaces, and for renewing an address.
const REFRESH_US: u64 = 1_000_000;
/// If this process hangs, the kernel removes the address after this time.
const LIFETIME_S: u32 = 4;
/// The same where no other node would take it, so that it outlasts a restart of the agent.
const LONG_LIFETIME_S: u32 = 60;
/// How long another machine's claim is reported.
const CONFLICT_US: u64 = 60_000_000;
/// Packets read in one turn.
const PACKETS_MAX: usize = 256;
const STACK_BYTES: usize = 1 << 20;

/// The flock's floating addresses, as one node knows them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Plan {
    /// Each with the other nodes' reports, and this node's penalty.
    pub addresses: BTreeMap<IpAddr, (Vec<Peer>, u8)>,
    /// The program that moves routed addresses; empty if they are announced on a link.
    pub hook: String,
    /// The flock announces its addresses by BGP, and this node does if it has the settings.
    pub uses_bgp: bool,
    pub bird: Option<BirdSettings>,
}

/// This node's state of one address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub report: FloatingReport,
    pub problem: Option<String>,
}

struct Mailbox {
    plan: Arc<Plan>,
    /// When the core thread last showed that it runs.
    polled: Instant,
    statuses: BTreeMap<IpAddr, Status>,
    lost_sessions: Vec<(String, String)>,
}

/// The handle of the thread. Dropping it gives up all addresses.
pub struct Thread(Arc<Mutex<Mailbox>>);

fn lock(mailbox: &Mutex<Mailbox>) -> MutexGuard<'_, Mailbox> {
    mailbox.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Thread {
    /// # Errors
    /// The thread or its netlink socket cannot be created.
    pub fn start(node: String, plan: Plan) -> io::Result<Self> {
        let (plan, polled, statuses) = (Arc::new(plan), Instant::now(), BTreeMap::new());
        let mailbox =
            Arc::new(Mutex::new(Mailbox { plan, polled, statuses, lost_sessions: Vec::new() }));
        let (host, weak) = (Host::open()?, Arc::downgrade(&mailbox));
        let thread = std::thread::Builder::new().name("floating".into()).stack_size(STACK_BYTES);
        thread.spawn(move || run(&node, host, &weak))?;
        Ok(Self(mailbox))
    }

    pub fn apply(&self, plan: Plan) {
        lock(&self.0).plan = Arc::new(plan);
    }

    /// A node that does not call this for [`HANG_US`] gives up its addresses.
    #[must_use]
    pub fn poll(&self) -> BTreeMap<IpAddr, Status> {
        let mut mailbox = lock(&self.0);
        mailbox.polled = Instant::now();
        mailbox.statuses.clone()
    }

    /// The BGP peers without a session, each with the reason.
    #[must_use]
    pub fn lost_sessions(&self) -> Vec<(String, String)> {
        lock(&self.0).lost_sessions.clone()
    }
}

fn run(node: &str, mut host: Host, mailbox: &Weak<Mutex<Mailbox>>) {
    let (started, firewall) = (Instant::now(), HostNetwork::default());
    let mut addresses = BTreeMap::<IpAddr, Address>::new();
    let mut speaker = Speaker::default();
    while let Some(mailbox) = mailbox.upgrade() {
        let (plan, silence) = {
            let mailbox = lock(&mailbox);
            (mailbox.plan.clone(), mailbox.polled.elapsed())
        };
        let now_us = started.elapsed().as_micros() as u64;
        let is_hanging = silence > Duration::from_micros(HANG_US);
        let is_gone = |ip: &IpAddr| plan.uses_bgp || !plan.addresses.contains_key(ip);
        for (ip, _) in addresses.extract_if(.., |ip, _| is_gone(ip)) {
            // It expires anyway.
            let _ = host.release(ip);
        }
        let mut statuses = BTreeMap::new();
        match plan.uses_bgp {
            true => statuses = speaker.step(now_us, &plan, is_hanging, &mut host),
            false => speaker.release_all(&mut host),
        }
        for (ip, (peers, penalty)) in plan.addresses.iter().filter(|_| !plan.uses_bgp) {
            let address = addresses.entry(*ip).or_insert_with(|| {
                Address::new(now_us, *ip, node, &mut host, !plan.hook.is_empty())
            });
            let link = address.link(now_us, &mut host, !plan.hook.is_empty());
            let link = if is_hanging { Link::Down } else { link };
            let view = View { link, peers, penalty: *penalty };
            statuses.insert(*ip, address.step(now_us, &view, &mut host, (&plan.hook, node)));
        }
        // An address that the machine has as its own keeps its services.
        let all = addresses.iter().filter(|(_, address)| !address.survey.is_own);
        let is_closed = |it: &Address| it.election.is_handing_over() && plan.hook.is_empty();
        let all = all.map(|(ip, address)| (*ip, is_closed(address)));
        firewall.set_floating(all.chain(speaker.guarded(now_us)).collect());
        lock(&mailbox).statuses = statuses;
        lock(&mailbox).lost_sessions = speaker.lost_sessions(now_us, &plan);
        drop(mailbox);
        let sockets = addresses.values().filter_map(|address| address.socket.as_ref());
        let mut fds = Vec::from_iter(sockets.map(|socket| PollFd::new(socket, PollFlags::IN)));
        // A signal merely causes an early turn.
        let _ = poll(&mut fds, Some(&TICK));
    }
    addresses.keys().for_each(|ip| drop(host.release(*ip)));
    speaker.release_all(&mut host);
    firewall.set_floating(Vec::new());
}

struct Address {
    ip: IpAddr,
    election: Election,
    survey: Survey,
    survey_due_us: u64,
    socket: Option<Socket>,
    /// When the address was last given to the kernel, and with which lifetime.
    renewal: Option<(u64, u32)>,
    hook: Hook,
    /// The last error of the kernel, until the next survey.
    error: Option<io::Error>,
    /// When a machine outside the flock last claimed it.
    conflict: Option<(u64, [u8; 6])>,
}

impl Address {
    fn new(now_us: u64, ip: IpAddr, node: &str, host: &mut Host, is_routed: bool) -> Self {
        let survey = host.survey(ip).unwrap_or_default();
        Self {
            ip,
            // Every node has a routed address, so that says nothing.
            election: Election::new(now_us, rank(ip, node), survey.is_held && !is_routed),
            survey,
            survey_due_us: 0,
            socket: None,
            renewal: survey.is_held.then_some((0, 0)),
            hook: Hook::default(),
            error: None,
            conflict: None,
        }
    }

    fn link(&mut self, now_us: u64, host: &mut Host, is_routed: bool) -> Link {
        if now_us >= self.survey_due_us {
            self.survey_due_us = now_us + REFRESH_US;
            self.error = self.refresh(host, is_routed).err();
        }
        match self.socket.as_ref().map(Socket::interface) {
            on if self.survey.is_own => Link::Own(on.map(|on| on.mac).unwrap_or_default()),
            _ if is_routed => Link::Routed,
            Some(on) => Link::Ethernet { mac: on.mac, has_gateway: on.gateway.is_some() },
            None => Link::Down,
        }
    }

    fn refresh(&mut self, host: &mut Host, is_routed: bool) -> io::Result<()> {
        self.survey = host.survey(self.ip)?;
        let interface = self.survey.interface.filter(|_| !is_routed);
        if self.socket.as_ref().map(Socket::interface) != interface.as_ref() {
            self.socket = None;
            self.socket = interface.map(Socket::open).transpose()?;
        }
        Ok(())
    }

    fn step(
        &mut self,
        now_us: u64,
        view: &View<'_>,
        host: &mut Host,
        hook: (&str, &str),
    ) -> Status {
        let gateway = self.socket.as_ref().and_then(|socket| socket.interface().gateway);
        for claim in self.socket.iter().flat_map(|socket| socket.claims(PACKETS_MAX)) {
            if Some(claim.ip) == gateway {
                self.election.gateway_answered(now_us);
            }
            if claim.ip == self.ip
                && self.election.heard(now_us, claim.mac, claim.is_announcement, view.peers)
            {
                self.conflict = Some((now_us, claim.mac));
            }
        }
        let mut actions = Vec::new();
        self.election.tick(now_us, view, &mut actions);
        if let Err(error) = self.update_kernel(now_us, view, host) {
            self.error = Some(error);
        }
        for action in actions {
            // A lost packet is repeated, and a lost link is found by the next survey.
            let _ = match (action, &self.socket, gateway) {
                (Action::Announce, Some(socket), _) => socket.announce(self.ip),
                (Action::Probe, Some(socket), _) => socket.ask(self.ip),
                (Action::AskGateway, Some(socket), Some(gateway)) => socket.ask(gateway),
                (Action::Reroute, ..) => {
                    self.hook.request();
                    Ok(())
                }
                _ => Ok(()),
            };
        }
        self.hook.step(self.election.holds(), hook, self.ip);
        self.conflict.take_if(|(at_us, _)| now_us > *at_us + CONFLICT_US);
        let report = self.election.report(view);
        Status { report, problem: self.problem(report) }
    }

    fn update_kernel(&mut self, now_us: u64, view: &View<'_>, host: &mut Host) -> io::Result<()> {
        let is_routed = view.link == Link::Routed;
        if !is_routed && !self.election.holds() {
            return self.renewal.take().map_or(Ok(()), |_| host.release(self.ip));
        }
        let is_last = view.penalty >= LEAVING && !self.election.is_handing_over();
        let lifetime_s = if is_routed || is_last { LONG_LIFETIME_S } else { LIFETIME_S };
        if self.renewal.is_some_and(|(at, last)| now_us < at + REFRESH_US && last == lifetime_s) {
            return Ok(());
        }
        self.renewal = Some((now_us, lifetime_s));
        host.hold(self.ip, self.socket.as_ref().map(Socket::interface), lifetime_s)
    }

    fn problem(&self, report: FloatingReport) -> Option<String> {
        let owner = match report.role {
            _ if self.survey.is_own => return Some("it is this machine's own address".into()),
            FloatingRole::InUse(owner) => Some(owner),
            _ => self.conflict.map(|(_, mac)| mac),
        };
        let in_use = owner.map(|mac| format!("the machine {} uses it already", show_mac(mac)));
        let error = || self.error.as_ref().map(|error| format!("the kernel refuses: {error}"));
        in_use.or_else(error).or_else(|| self.hook.error())
    }
}

/// `02:42:c0:a8:01:32`.
#[must_use]
pub fn show_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}
