//! Brings this node's pools online, and watches them (ADR 038). Each check has a thread of its own,
//! because a failing disk blocks its reader. A node without pools does nothing.

pub(crate) mod orders;

use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{io, thread};

use anyhow::{Context as _, Result, anyhow, ensure};
use client::types::Pool;
use compact::BTreeMap;
use installer::mirror::{self, Health};
use installer::pool::PoolDisks;
use storage::pools::{self, Marker, Record};
use tasks::{Next, Run, Schedule, Task, Trigger};
use tokio::runtime::Handle;

use crate::machine::block_devices;
use crate::node::command::{AttachPool, Command, ReportPool};
use crate::state::ServerState;

const INTERVAL: Duration = Duration::from_secs(3);
/// A pool whose check takes longer gets no new pods.
const STALL_TIME: Duration = Duration::from_secs(20);
/// Disks are searched for this often, and whenever one appears.
const SEARCH_INTERVAL: Duration = Duration::from_secs(15);
/// How long the agent's start waits for its pools.
const RESUME_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Activity {
    /// When the check or the order began that is under way.
    busy: Option<Instant>,
    /// The last search for its disks, and the machine's devices then.
    search: Option<(Instant, Vec<u64>)>,
}

/// Gives each pool to one thread at a time.
#[derive(Default)]
pub(crate) struct PoolTurns {
    all: Mutex<BTreeMap<String, Activity>>,
    added: Trigger,
}

impl PoolTurns {
    fn all(&self) -> MutexGuard<'_, BTreeMap<String, Activity>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Takes the pools offline that have gone since the last agent, before their volumes are listed.
pub(crate) fn resume(state: &Path, node: &str) {
    let (deadline, mut checks) = (Instant::now() + RESUME_TIMEOUT, Vec::new());
    for (id, Record { root, is_stalled, .. }) in pools::list(state) {
        let (sender, result) = mpsc::channel();
        let _ = thread::Builder::new()
            .spawn(move || sender.send(Marker::read(&root).ok().filter(|_| !is_stalled)).is_ok());
        checks.push((id, result));
    }
    for (id, result) in checks {
        let marker = result.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        // After a reboot, only `attach` is sure to find all of a pool's volumes.
        if marker.ok().flatten().is_none_or(|it| it.id != id || it.node != node)
            || !is_same_boot(state, &id)
        {
            let _ = pools::set_root(state, &id, None);
        }
    }
}

fn boot_id() -> String {
    setup::boot_facts::read("/proc/sys/kernel/random/boot_id".as_ref())
}

fn is_same_boot(state: &Path, id: &str) -> bool {
    Record::read(state, id).is_some_and(|record| record.boot == boot_id())
}

pub(crate) struct PoolCheck(pub(crate) ServerState);

impl Task for PoolCheck {
    fn schedule(&self) -> Schedule {
        Schedule::every("pools", INTERVAL).woken_by(&self.0.machine.pools.added.subscribe())
    }

    fn run(&mut self) -> Run<'_> {
        Box::pin(async {
            let (shared, all) = (&self.0, pools::list(&self.0.state));
            for (id, record) in &all {
                match Turn::take(shared, id) {
                    Ok(turn) => drop(
                        thread::Builder::new().name("pool".into()).spawn(move || turn.check())?,
                    ),
                    Err(since)
                        if since.elapsed() > STALL_TIME && pools::is_online(&shared.state, id) =>
                    {
                        Record { is_stalled: true, ..record.clone() }.write(&shared.state, id)?;
                        let pool =
                            status(id, record, Pool::STALLED, "its disk does not answer".into());
                        shared.core.command(ReportPool { pool }).await?;
                    }
                    Err(_) => {}
                }
            }
            Ok(if all.is_empty() { Next::Off } else { Next::Period })
        })
    }
}

fn status(id: &str, record: &Record, state: &str, error: String) -> Pool {
    let (class, path) = (record.class.clone(), record.root.display().to_string());
    Pool { id: id.into(), class, path, state: state.into(), error, ..Pool::default() }
}

/// The permission to work on one pool. Its methods block.
struct Turn {
    shared: ServerState,
    runtime: Handle,
    disks: PoolDisks,
}

impl Drop for Turn {
    fn drop(&mut self) {
        self.activity(|it| it.busy = None);
    }
}

impl Turn {
    /// The error is the time at which another thread has taken it.
    fn take(shared: &ServerState, id: &str) -> Result<Self, Instant> {
        match &mut shared.machine.pools.all().entry(id.into()).or_default().busy {
            Some(since) => return Err(*since),
            free => *free = Some(Instant::now()),
        }
        Ok(Self { shared: shared.clone(), runtime: Handle::current(), disks: PoolDisks::new(id) })
    }

    fn activity<T>(&self, work: impl FnOnce(&mut Activity) -> T) -> T {
        work(self.shared.machine.pools.all().entry(self.disks.id.clone()).or_default())
    }

    fn command<C: Command>(&self, command: C) -> Result<C::Answer> {
        self.runtime
            .block_on(self.shared.core.patient().command(command))
            .map_err(|it| anyhow!(it.1))
    }

    /// True if the machine's disks have changed, or the last search is older than `age`.
    fn should_search(&self, age: Duration) -> bool {
        let devices = block_devices();
        self.activity(|Activity { search, .. }| {
            search.take_if(|(at, known)| at.elapsed() > age || *known != devices);
            let is_due = search.is_none();
            search.get_or_insert((Instant::now(), devices));
            is_due
        })
    }

    fn check(self) {
        let (state, id) = (&self.shared.state, &self.disks.id);
        if let Some(record) = Record::read(state, id)
            && (pools::is_online(state, id)
                || !record.is_on_disks
                || self.should_search(SEARCH_INTERVAL))
        {
            // A failure is in its report.
            let _ = self.update(record);
        }
    }

    /// Brings the pool online or takes it offline, and reports that.
    fn update(&self, mut record: Record) -> Result<()> {
        record.is_stalled = false;
        let result = self.attach(&mut record).and_then(|()| self.examine(&mut record));
        let offline = |error| status(&self.disks.id, &record, Pool::OFFLINE, format!("{error:#}"));
        self.command(ReportPool { pool: result.as_ref().map_or_else(offline, Pool::clone) })?;
        if result.is_err() && record.is_on_disks {
            self.disks.close(&record.root);
        }
        result.map(drop)
    }

    fn check_marker(&self, root: &Path) -> Result<()> {
        let Marker { id, node, .. } = Marker::read(root).map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => anyhow!("it is not mounted at {}", root.display()),
            _ => anyhow!("its disk has failed or was pulled: {error}"),
        })?;
        ensure!(id == self.disks.id, "pool {id} is mounted at {} instead", root.display());
        ensure!(
            node == *self.shared.name,
            "node {node} has imported it; import it here, or remove it"
        );
        Ok(())
    }

    fn attach(&self, record: &mut Record) -> Result<()> {
        let (state, id) = (&self.shared.state, &self.disks.id);
        if pools::is_online(state, id) {
            return Ok(());
        }
        if record.is_on_disks {
            self.disks.mount(&record.root, record.only_current)?;
            record.only_current = self.disks.only_current();
        }
        self.check_marker(&record.root)?;
        let contents = pools::prepare(state, record).context("cannot read its volumes")?;
        record.boot = boot_id();
        record.write(state, id)?;
        crate::replicas::place::remove_unused(state, &record.root, &self.shared.name);
        self.activity(|it| it.search = None);
        let pool = self.examine(record)?;
        for owner in self.command(AttachPool { pool, contents })?? {
            pools::set_aside(
                state,
                &record.root,
                &owner,
                "replaced or deleted while its pool was offline",
            )?;
        }
        Ok(())
    }

    fn examine(&self, record: &mut Record) -> Result<Pool> {
        self.check_marker(&record.root)?;
        let (id, room) = (&self.disks.id, storage::disk::file_system(&record.root)?);
        let state = match mirror::check(self.disks.array()) {
            None | Some(Health::Complete) => Pool::ONLINE,
            Some(Health::Rebuilding) => Pool::REBUILDING,
            Some(Health::Degraded) => Pool::DEGRADED,
        };
        record.only_current = (state != Pool::ONLINE)
            .then(|| record.only_current.or_else(|| self.disks.only_current()))
            .flatten();
        // A full state disk is no fault of the pool, and the next check tries again.
        let _ = record.write(&self.shared.state, id);
        // Not at every check, or a failing disk would be added again and again.
        let rejoins =
            record.is_on_disks && self.should_search(Duration::MAX) && state == Pool::DEGRADED;
        if rejoins && let Err(error) = self.disks.rejoin() {
            tracing::warn!(pool = id, %error, "cannot add a disk to the mirror again");
        }
        let encrypted = record.is_on_disks && self.disks.is_encrypted();
        Ok(Pool {
            bytes: room.bytes,
            free_bytes: room.free_bytes,
            inodes: room.inodes.total,
            free_inodes: room.inodes.free,
            encrypted,
            ..status(id, record, state, String::new())
        })
    }
}
