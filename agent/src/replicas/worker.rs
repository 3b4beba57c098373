//! The thread of one membership: the shell around [`Replica`].

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::Receiver;
use std::time::{Duration, Instant};

use client::{Endpoint, routes};
use drbd::{Error, Stack};
use hyper::Method;
use netfs::Mounts;
use netshim::nft::replica as firewall;
use replication::register::{Body, Message, Votes};
use replication::{Action, Device, Durable, Input, Layout, Link, Output, Replica, ReplicaReport};
use sched::volume::VolumeRecord;

use super::Host;
use super::file::{self, Envelope, MemberFile};
use crate::node::Cluster;
use crate::node::cluster::storage::device_path;
use crate::node::command::ReportReplica;
use crate::node::replicas::{self, FlockView, PORTS};

/// The interval at which a copy is looked at. A lost peer stalls writes for this much longer.
const COPY_TICK: Duration = Duration::from_millis(200);
/// That of a witness, and of a copy that is not in use any more.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// How long the view of the flock is reused while there are two current copies.
const VIEW_AGE: Duration = Duration::from_secs(1);
const FIREWALL_CHECK: Duration = Duration::from_secs(5);
const SEND_TIMEOUT: Duration = Duration::from_secs(4);
/// A failure is reported for this long, unless its step succeeds earlier.
const ERROR_AGE: Duration = Duration::from_secs(30);
const ERROR_CHARS_MAX: usize = 120;

pub(super) enum Mail {
    /// With its authenticated sender.
    Message(String, Box<Message>),
    /// The machine shuts down.
    Stop,
}

/// What the volume's record says of a membership.
enum SetStatus {
    /// The record does not name it yet.
    Pending,
    Active,
    /// The volume was deleted, or has other copies now.
    Retired,
    /// An operator has chosen this copy as the start of that set.
    Forked(u64),
}

pub(super) struct Worker<'a> {
    host: &'a Host,
    set: u64,
    /// As it is on the disk.
    file: MemberFile,
    replica: Replica,
    stack: Stack,
    start: Instant,
    view: FlockView,
    /// When it was taken, and for which epoch.
    viewed: Option<(Instant, u64)>,
    reported: Option<ReplicaReport>,
    /// The last failure, with its operation and time.
    error: Option<(&'static str, String, Instant)>,
    firewall_checked: Instant,
}

impl<'a> Worker<'a> {
    pub(super) fn new(host: &'a Host, set: u64, file: MemberFile) -> Option<Self> {
        Some(Self {
            replica: Replica::new(file.durable.clone()?),
            stack: file.stack(&host.state, &host.run, set)?,
            start: Instant::now(),
            view: FlockView::default(),
            viewed: None,
            reported: None,
            error: None,
            firewall_checked: Instant::now(),
            host,
            set,
            file,
        })
    }

    fn dir(&self) -> PathBuf {
        file::dir(&self.host.state, self.set)
    }

    fn now_us(&self) -> u64 {
        self.start.elapsed().as_micros() as u64
    }

    /// Runs until the membership or the machine ends. Returns the membership that it has become.
    pub(super) fn run(mut self, mail: &Receiver<Mail>) -> Option<(u64, MemberFile)> {
        let mut pause = Duration::ZERO;
        loop {
            let (first, mut out) = (mail.recv_timeout(pause).ok(), Output::default());
            for mail in first.into_iter().chain(mail.try_iter()) {
                match mail {
                    Mail::Message(from, it) => {
                        self.replica.receive(self.now_us(), &from, *it, &mut out)
                    }
                    Mail::Stop => return self.take_down().ok().and(None),
                }
            }
            pause = IDLE_TICK;
            // Without the core thread, the agent is about to end.
            let Some(standing) = self.look_at_flock() else { continue };
            let result = match standing {
                SetStatus::Pending => Ok(()),
                SetStatus::Active => self.step(out).map(|next| pause = next),
                SetStatus::Retired => match self.retire() {
                    Ok(true) => return None,
                    result => result.map(drop),
                },
                SetStatus::Forked(set) => match self.fork(set) {
                    Ok(()) => return Some((set, self.file)),
                    failure => failure,
                },
            };
            result.unwrap_or_else(|error| self.fail(&error));
        }
    }

    fn fail(&mut self, error: &Error) {
        let text = String::from_iter(error.to_string().chars().take(ERROR_CHARS_MAX));
        if self.error.as_ref().is_none_or(|(_, last, _)| *last != text) {
            tracing::warn!(volume = %self.file.owner(), %error, "a step of a replicated volume failed");
        }
        self.error = Some((error.op, text, Instant::now()));
    }

    fn look_at_flock(&mut self) -> Option<SetStatus> {
        let layout = self.replica.layout();
        let age = if layout.is_redundant() { VIEW_AGE } else { COPY_TICK };
        if self.viewed.is_none_or(|(at, epoch)| at.elapsed() >= age || epoch != layout.epoch) {
            let (owner, set) = (self.file.owner(), self.set);
            let secondary = layout.secondary.as_ref().map(|copy| &copy.member);
            let members = [Some(&layout.primary.member), secondary, layout.witness.as_ref()];
            let names = members.map(|member| member.map(|it| it.node.clone()).unwrap_or_default());
            let read = move |cluster: &Cluster| {
                replicas::view(cluster, &owner, set, names.each_ref().map(String::as_str))
            };
            self.view = self.host.runtime.block_on(self.host.core.read(read)).ok()?;
            self.viewed = Some((Instant::now(), layout.epoch));
        }
        let record = self.view.record.as_ref().filter(|record| record.epoch >= self.file.epoch);
        Some(match record {
            None => SetStatus::Pending,
            Some(VolumeRecord { deleted: true, .. }) => SetStatus::Retired,
            Some(record) if record.replica_set == self.set => SetStatus::Active,
            Some(record) if record.forked_from == self.set && record.node == self.host.node => {
                SetStatus::Forked(record.replica_set)
            }
            Some(_) => SetStatus::Retired,
        })
    }

    fn store(&mut self, file: MemberFile) -> Result<(), Error> {
        if file != self.file {
            file.store(&self.dir()).map_err(Error::of("store its votes"))?;
            self.file = file;
        }
        Ok(())
    }

    /// One turn. Returns the pause before the next.
    fn step(&mut self, mut out: Output) -> Result<Duration, Error> {
        let has_copy = self.replica.layout().copy_of(self.replica.me()).is_some();
        let is_wanted = has_copy && !self.users().is_empty();
        // After the messages and the reports, as rule 3 requires.
        let device = self.stack.observe()?;
        let FlockView { record, peers, nodes, .. } = &self.view;
        let input = Input {
            now_us: self.now_us(),
            device,
            is_wanted,
            size_bytes: drbd::stored_bytes(record.as_ref().map_or(0, |record| record.size_bytes)),
            peers,
            copy_nodes: &nodes.copies,
            witness_nodes: &nodes.witnesses,
            is_misplaced: nodes.is_misplaced,
        };
        let before = self.file.durable.as_ref().map(|durable| durable.votes.layout.epoch);
        self.replica.step(&input, &mut out);
        let durable = Some(self.replica.durable());
        if let Err(error) = self.store(MemberFile { durable, retired_ms: 0, ..self.file.clone() }) {
            self.fail(&error);
            self.file.durable.iter().for_each(|stored| self.replica = Replica::new(stored.clone()));
            out =
                Output { action: out.action.filter(|it| *it == Action::Down), ..Output::default() };
        }
        if before != Some(self.replica.layout().epoch) {
            tracing::info!(volume = %self.file.owner(), layout = ?self.replica.layout(), "new layout");
        }
        out.messages.into_iter().for_each(|(to, message)| self.send(to, message));
        self.error.take_if(|(_, _, at)| at.elapsed() > ERROR_AGE);
        let error = self.error.as_ref().map(|(_, text, _)| text.clone()).unwrap_or_default();
        let report = self.replica.report(self.now_us(), &device);
        self.report(report.map(|report| ReplicaReport { error, ..report }));
        let Some(action) = out.action else {
            self.check_connection(&device)?;
            return Ok(if has_copy { COPY_TICK } else { IDLE_TICK });
        };
        tracing::info!(volume = %self.file.owner(), ?action, "replicated volume");
        match self.act(action, &device) {
            // A device that is still mounted is removed in a later turn.
            Err(error) if error.error.kind() == io::ErrorKind::ResourceBusy => {}
            Err(error) => self.fail(&error),
            Ok(()) => return Ok(Duration::from_millis(5)),
        }
        Ok(COPY_TICK)
    }

    fn act(&mut self, action: Action, device: &Device) -> Result<(), Error> {
        let bytes = device.resource.map_or(0, |resource| resource.bytes);
        let stack = &mut self.stack;
        match action {
            Action::Create { files, bytes } => stack.create(files, bytes),
            Action::Delete => stack.delete(),
            Action::Attach { was_current } => {
                let obstacle = drbd::check_host("/".as_ref(), PORTS).map_err(io::Error::other);
                obstacle.map_err(Error::of("use this node"))?;
                stack.attach(rand::random::<u64>().max(1), was_current)?;
                self.error = None;
                Ok(())
            }
            Action::Down => self.take_down(),
            Action::Connect { discard } => {
                let unknown = || Error::of("find the other copy's node")(io::ErrorKind::NotFound);
                let (own, peer) = self.addresses().ok_or_else(unknown)?;
                firewall::protect(own.port(), peer).map_err(Error::of("close its TCP port"))?;
                let pair = self
                    .replica
                    .layout()
                    .copies()
                    .fold(self.set, |sum, it| sum.wrapping_add(it.files));
                self.stack.connect((own, peer), pair, discard)
            }
            Action::Disconnect => stack.disconnect(),
            Action::Flush => stack.flush(),
            Action::Promote { force } => stack.promote(force),
            Action::Demote => stack.demote(),
            Action::Resume => stack.resume(),
            Action::Open => stack.open(bytes),
            Action::Close => stack.close(),
            Action::Grow { bytes } => stack.grow(bytes),
            Action::Resize => stack.resize(),
        }
    }

    /// The addresses of this copy and of the other one.
    fn addresses(&self) -> Option<(SocketAddr, SocketAddr)> {
        let address = |member: &replication::Member| {
            Some(SocketAddr::new(self.view.addresses.get(&member.node)?.ip(), member.port))
        };
        let me = self.replica.me();
        address(me).zip(address(&self.replica.layout().peer_of(me)?.member))
    }

    /// Follows a node to its new address, and puts back rules that another program has flushed.
    fn check_connection(&mut self, device: &Device) -> Result<(), Error> {
        let is_open = device.resource.is_some_and(|resource| resource.link != Link::StandAlone);
        let is_due = is_open && self.firewall_checked.elapsed() > FIREWALL_CHECK;
        let Some((own, peer)) = self.addresses().filter(|_| is_due) else { return Ok(()) };
        self.firewall_checked = Instant::now();
        if self.stack.has_other_addresses(own, peer) {
            return self.stack.disconnect();
        }
        match firewall::is_protected(own.port()) {
            true => Ok(()),
            false => firewall::protect(own.port(), peer).map_err(Error::of("close its TCP port")),
        }
    }

    /// The pods and requests that have the volume mounted, or wait for it.
    fn users(&self) -> Vec<String> {
        Mounts::users_of(&self.host.run, &device_path(&self.host.run, self.set))
    }

    fn take_down(&mut self) -> Result<(), Error> {
        if self.stack.observe()?.resource.is_none() {
            return Ok(());
        }
        let (host, device) = (self.host, device_path(&self.host.run, self.set));
        // The shim comes first, so that it restarts no container.
        let kill = || {
            let ids = Mounts::users_of(&host.run, &device);
            let groups = host
                .cgroups
                .iter()
                .flat_map(|all| ids.iter().flat_map(|id| [all.shim(id), all.pod(id)]));
            groups
                .filter(|group| group.is_dir())
                .try_for_each(|group| fs::write(group.join("cgroup.kill"), "1"))
        };
        self.stack.down(kill)?;
        firewall::remove(self.replica.me().port).map_err(Error::of("remove its firewall rules"))
    }

    fn send(&self, to: String, message: Message) {
        let Some(&addr) = self.view.addresses.get(&to) else { return };
        let MemberFile { namespace, name, key, .. } = self.file.clone();
        let key = if message.body == Body::Invite { key } else { Vec::new() };
        let body = client::full(Envelope { namespace, name, message: Some(message), key }.encode());
        let endpoint = Endpoint::Https { addr, node: to, tls: self.host.tls.clone() };
        let path = routes::replica_message(self.set);
        // A message that is lost is repeated.
        self.host.runtime.spawn(async move {
            drop(
                tokio::time::timeout(SEND_TIMEOUT, endpoint.send(Method::POST, &path, body)).await,
            );
        });
    }

    fn report(&mut self, report: Option<ReplicaReport>) {
        if report != self.reported {
            self.reported.clone_from(&report);
            let command = ReportReplica { set: self.set, owner: self.file.owner(), report };
            let _ = self.host.runtime.block_on(self.host.core.command(command));
        }
    }

    /// Stops the copy, and deletes it after the volume's retention. Returns true once it is gone.
    fn retire(&mut self) -> Result<bool, Error> {
        self.report(None);
        self.take_down()?;
        let now_ms = identity::wall_ms();
        let retired_ms = Some(self.file.retired_ms).filter(|at_ms| *at_ms > 0).unwrap_or(now_ms);
        let retain_ms = self.view.record.as_ref().and_then(|record| record.retain_ms);
        if now_ms < retired_ms.saturating_add(retain_ms.unwrap_or(storage::volumes::RETAIN_MS)) {
            return self.store(MemberFile { retired_ms, ..self.file.clone() }).map(|()| false);
        }
        self.stack.delete()?;
        fstree::remove(self.dir()).map(|()| true).map_err(Error::of("delete its votes"))
    }

    /// Makes this copy the only member of a new set, so that the old voters have no say in it.
    fn fork(&mut self, set: u64) -> Result<(), Error> {
        let failed = Error::of("continue with this copy");
        self.take_down()?;
        let (Device { files, file_bytes, .. }, me) =
            (self.stack.observe()?, self.replica.me().clone());
        if files == 0 {
            return Err(failed(io::Error::from(io::ErrorKind::NotFound)));
        }
        let votes = Votes::new(me.clone(), Layout::first(me, files, file_bytes));
        let durable = Some(Durable { votes, isolated_until: 0 });
        self.store(MemberFile { durable, ..self.file.clone() })?;
        self.report(None);
        let new = file::dir(&self.host.state, set);
        let sync = |()| new.parent().map_or(Ok(()), |parent| fs::File::open(parent)?.sync_all());
        fs::rename(self.dir(), &new).and_then(sync).map_err(failed)
    }
}
