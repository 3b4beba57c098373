//! This node's memberships in replicated volumes (ADR 027). Each has a thread, because its disk and
//! its device can block. A node without memberships has none.
//!
//! ```text
//! <state>/replicas/<set>/member           its keys and votes
//!                        data.N, meta.N   its copy, if it has one
//!                        lost.N           the blocks that bad sectors have taken
//!                        copy             links to the directory of those three on a pool
//!                        verified         how far the copies are compared
//! <run>/replicas/<set>                    links to the device for pods, on the primary
//! ```

pub(crate) mod convert;
mod file;
pub(crate) mod place;
mod retired;
mod sender;
mod verify;
mod watchdog;
mod worker;

use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{io, thread};

use compact::BTreeMap;
use containers::cgroup::NodeCgroup;
use replication::{Layout, Member};
use sched::Owner;
pub(crate) use volume_steps::node::member::Envelope;

use self::file::{MemberFile, OnDisk as _};
use self::worker::Mail;
use crate::calls::Core;
use crate::node::replicas::PORTS;

/// The messages that wait for a thread. Further ones are dropped, and their senders repeat them.
const MAIL_MAX: usize = 64;
const STACK_BYTES: usize = 256 << 10;
/// How long a shutdown waits for the copies to leave the kernel.
const STOP_TIMEOUT: Duration = Duration::from_secs(4);

/// What the threads need of their node.
pub(crate) struct Host {
    pub(crate) core: Core,
    /// Sends their messages.
    pub(crate) runtime: tokio::runtime::Handle,
    pub(crate) tls: Arc<rustls::ClientConfig>,
    pub(crate) node: String,
    pub(crate) state: PathBuf,
    pub(crate) run: PathBuf,
    pub(crate) cgroups: Option<NodeCgroup>,
}

pub(crate) fn has_memberships(state: &std::path::Path) -> bool {
    !file::list(state).is_empty()
}

/// The threads, by replica set.
#[derive(Default)]
pub(crate) struct Memberships {
    /// Not set in maintenance.
    host: OnceLock<Host>,
    mailboxes: Mutex<BTreeMap<u64, SyncSender<Mail>>>,
    /// Held while a new membership chooses its port.
    joining: Mutex<()>,
}

impl Memberships {
    fn mailboxes(&self) -> MutexGuard<'_, BTreeMap<u64, SyncSender<Mail>>> {
        self.mailboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn host(&self) -> io::Result<&Host> {
        self.host.get().ok_or_else(|| io::Error::other("the node is in maintenance"))
    }

    /// Continues the memberships that are on the disk.
    pub(crate) fn start(self: &Arc<Self>, host: Host) {
        let host = self.host.get_or_init(|| host);
        file::remove_drafts(&host.state);
        file::list(&host.state).into_iter().for_each(|(set, file)| self.spawn(set, file));
    }

    fn spawn(self: &Arc<Self>, set: u64, file: MemberFile) {
        let ((sender, mail), all) = (mpsc::sync_channel(MAIL_MAX), self.clone());
        self.mailboxes().insert(set, sender);
        let run = move || {
            let successor = all.host().ok().and_then(|host| worker::run(host, set, file, &mail));
            all.mailboxes().remove(&set);
            successor.into_iter().for_each(|(set, file)| all.spawn(set, file));
        };
        let thread = thread::Builder::new().name("replica".into()).stack_size(STACK_BYTES);
        if let Err(error) = thread.spawn(run) {
            tracing::warn!(%error, "cannot start the thread of a replicated volume");
            self.mailboxes().remove(&set);
        }
    }

    /// Hands a message to its membership. Returns false if there is none.
    pub(crate) fn deliver(&self, set: u64, from: &str, envelope: &Envelope) -> bool {
        let mail = envelope.message.clone().map(|it| Mail::Message(from.to_owned(), Box::new(it)));
        let mailboxes = self.mailboxes();
        mailboxes.get(&set).zip(mail).map(|(mailbox, mail)| mailbox.try_send(mail)).is_some()
    }

    /// Stores a new membership, which has a port of its own. `layout` gets that member.
    fn create(
        &self,
        set: u64,
        (owner, epoch): (&Owner, u64),
        key: Vec<u8>,
        layout: impl FnOnce(&Member) -> Layout,
    ) -> io::Result<MemberFile> {
        let (host, _turn) = (self.host()?, self.joining.lock());
        let taken = Vec::from_iter(file::list(&host.state).iter().filter_map(|(_, it)| it.port()));
        let is_free = |port: &u16| {
            !taken.contains(port)
                && std::net::TcpListener::bind((std::net::Ipv4Addr::UNSPECIFIED, *port)).is_ok()
        };
        let port = PORTS.clone().find(is_free).ok_or(io::ErrorKind::AddrInUse)?;
        let me = Member { node: host.node.clone(), token: rand::random(), port };
        let file = MemberFile::new((owner, epoch), key, me.clone(), layout(&me));
        file.create(&file::dir(&host.state, set)).map(|()| file)
    }

    /// Accepts an invitation to a volume whose record has this epoch. It writes to the disk.
    pub(crate) fn join(
        self: &Arc<Self>,
        set: u64,
        epoch: u64,
        invitation: &Envelope,
    ) -> io::Result<()> {
        let layout = invitation.message.as_ref().ok_or(io::ErrorKind::InvalidInput)?.layout.clone();
        let file =
            self.create(set, (&invitation.owner(), epoch), invitation.key.clone(), |_| layout)?;
        self.spawn(set, file);
        Ok(())
    }

    /// This node's copy, if its layout and its membership pass a check.
    pub(crate) fn copy_if(
        &self,
        set: u64,
        check: &dyn Fn(&Layout, &Member) -> bool,
    ) -> Option<drbd::Stack> {
        let host = self.host().ok()?;
        let (_, file) = file::list(&host.state).into_iter().find(|(own, _)| *own == set)?;
        let votes = &file.durable.as_ref()?.votes;
        file.stack(&host.state, &host.run, set).filter(|_| check(&votes.layout, &votes.me))
    }

    /// Makes this node the primary, and runs e2fsck. Returns the end of its output.
    pub(crate) fn repair(&self, set: u64, program: &installer::Fsck) -> anyhow::Result<String> {
        let (run, stack) =
            (&self.host()?.run, self.copy_if(set, &|it, me| it.copy_of(me).is_some()));
        let stack = stack.ok_or_else(|| anyhow::anyhow!("it has no copy"))?;
        let device = crate::node::cluster::storage::device_path(run, set);
        let mut output =
            mounter::Mounts::temporary(run).hold(&device, || program.run(&device))??;
        if let kib @ 1.. = stack.lost_bytes() >> 10 {
            output += &format!(
                "\nbad sectors have taken {kib} KiB, so files may have wrong content: check the data \
                 with the app's own tools, or restore a backup"
            );
        }
        stack.acknowledge_loss();
        Ok(output)
    }

    /// Takes all copies out of the kernel, so that the state disk can be unmounted.
    pub(crate) fn stop(&self) {
        self.mailboxes().values().for_each(|mailbox| drop(mailbox.try_send(Mail::Stop)));
        let start = Instant::now();
        while !self.mailboxes().is_empty() && start.elapsed() < STOP_TIMEOUT {
            thread::sleep(Duration::from_millis(20));
        }
    }
}

/// The directories of copies whose volume was deleted or replaced, and since when.
pub(crate) fn retired(state: &Path) -> Vec<(Owner, PathBuf, u64)> {
    let retired = file::list(state).into_iter().filter(|(_, file)| file.retired_ms > 0);
    let place = |dir: PathBuf| dir.join(storage::pools::COPY_LINK).read_link().unwrap_or(dir);
    retired
        .map(|(set, file)| (file.owner(), place(file::dir(state, set)), file.retired_ms))
        .collect()
}

/// Takes the copies of a node that has no agent and no pods out of the kernel.
pub(crate) fn stop_copies(state: &Path, run: &Path) -> anyhow::Result<()> {
    for (set, file) in file::list(state) {
        let Some((mut stack, port)) = file.stack(state, run, set).zip(file.port()) else {
            continue;
        };
        if stack.observe()?.resource.is_some() {
            stack.down(|| Ok(()))?;
        }
        netshim::nft::replica::remove(port)?;
    }
    Ok(())
}
