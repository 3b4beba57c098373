//! The log's writer thread. An fsync behind another process's dirty pages can take seconds, and a
//! node that blocked its event loop for so long would be declared dead.
//!
//! A failed log is never written again. A new one is started from a snapshot, which is tried every
//! few seconds until it succeeds. Nothing is reported as durable meanwhile.

use std::io::{Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use mio::unix::pipe;

use crate::api::Persist;
use crate::disk::Disk;
use crate::error::Error;
use crate::map::Record;
use crate::member::MemberInfo;

/// Queued jobs. Beyond this the disk is minutes behind: further jobs are dropped, and the next
/// snapshot includes their changes.
const PENDING_MAX: u64 = 200_000;
/// Records that wait for a sync before the thread gets them.
const BATCH_MAX: usize = 256;
/// Delay before each attempt to replace a failed log. A node refuses submissions meanwhile, so
/// this is shorter than a client waits for one to be on disk.
const RETRY_US: u64 = 3_000_000;

enum Job {
    Append(Vec<Persist>),
    Touch,
    Sync {
        ticket: u64,
    },
    /// Includes everything that this ticket covers.
    Snapshot {
        ticket: u64,
        wall_ms: u64,
        records: Box<dyn Iterator<Item = Record> + Send>,
        roster: Vec<MemberInfo>,
    },
}

impl Job {
    /// What it counts as against [`PENDING_MAX`].
    fn count(&self) -> u64 {
        match self {
            Job::Append(batch) => batch.len() as u64,
            _ => 1,
        }
    }
}

#[derive(Debug, Default)]
struct Progress {
    /// Highest ticket whose sync has completed.
    durable: AtomicU64,
    done_jobs: AtomicU64,
    long: AtomicBool,
    broken: AtomicBool,
    snapshots: AtomicU64,
    failed: AtomicBool,
    error: Mutex<Option<Error>>,
}

/// The handle of the writer thread. Only [`Worker::finish`] blocks.
#[derive(Debug)]
pub(crate) struct Worker {
    jobs: Option<Sender<Job>>,
    progress: Arc<Progress>,
    /// Becomes readable when a sync completes.
    pub(crate) done: pipe::Receiver,
    thread: Option<JoinHandle<()>>,
    /// Peers' records, which go to the thread with the next other job.
    batch: Vec<Persist>,
    sent_jobs: u64,
    sent_snapshots: u64,
    ticket: u64,
    /// A job was dropped from the full queue. The log is incomplete, so nothing later may be
    /// acknowledged.
    lost: bool,
    /// When to replace the failed log.
    retry_us: Option<u64>,
}

impl Worker {
    pub(crate) fn spawn(disk: Disk) -> Result<Worker, Error> {
        let path = disk.dir.clone();
        let failed = |operation, e: &std::io::Error| super::failed(operation, &path, e);
        let (wake, done) = pipe::new().map_err(|e| failed("create a pipe for directory", &e))?;
        let (jobs, inbox) = mpsc::channel();
        let progress = Arc::new(Progress::default());
        let theirs = progress.clone();
        let thread = std::thread::Builder::new()
            .name("gossip-disk".to_owned())
            .spawn(move || run(disk, &inbox, &theirs, wake))
            .map_err(|e| failed("start the thread that writes to directory", &e))?;
        let (jobs, thread) = (Some(jobs), Some(thread));
        Ok(Worker {
            jobs,
            progress,
            done,
            thread,
            batch: Vec::new(),
            sent_jobs: 0,
            sent_snapshots: 0,
            ticket: 0,
            lost: false,
            retry_us: None,
        })
    }

    pub(crate) fn append(&mut self, what: Persist) {
        // Peers have copies, and waking the thread costs as much as merging the record.
        let can_wait = matches!(what, Persist::Record { local: false, .. });
        self.batch.push(what);
        if !can_wait || self.batch.len() >= BATCH_MAX {
            self.send_batch();
        }
    }

    fn send_batch(&mut self) {
        if !self.batch.is_empty() {
            let batch = std::mem::take(&mut self.batch);
            self.lost |= !self.send(Job::Append(batch));
        }
    }

    /// Logs the wall clock; see [`Disk::touch`].
    pub(crate) fn touch(&mut self) {
        self.send(Job::Touch);
    }

    /// Requests an fsync. [`Worker::durable`] reaches the returned ticket when it is done.
    pub(crate) fn sync(&mut self) -> u64 {
        self.send_batch();
        self.ticket += 1;
        if !self.lost {
            self.lost = !self.send(Job::Sync { ticket: self.ticket });
        }
        self.ticket
    }

    pub(crate) fn snapshot(
        &mut self,
        wall_ms: u64,
        records: impl Iterator<Item = Record> + Send + 'static,
        roster: Vec<MemberInfo>,
    ) {
        self.send_batch();
        let records = Box::new(records);
        self.ticket += 1;
        let sent = self.send(Job::Snapshot { ticket: self.ticket, wall_ms, records, roster });
        self.sent_snapshots += u64::from(sent);
        self.lost &= !sent;
    }

    pub(crate) fn durable(&mut self) -> u64 {
        let mut bytes = [0; 64];
        // Drain the pipe to rearm the edge-triggered wakeup.
        while matches!(self.done.read(&mut bytes), Ok(n) if n > 0) {}
        self.progress.durable.load(Ordering::Acquire)
    }

    /// Whether the log needs a snapshot, because it has grown or failed.
    pub(crate) fn wants_snapshot(&mut self, now_us: u64) -> bool {
        // One snapshot at a time: the log counts as long until it is written.
        if self.progress.snapshots.load(Ordering::Acquire) != self.sent_snapshots {
            return false;
        }
        if !self.is_failing() {
            self.retry_us = None;
            return self.progress.long.load(Ordering::Relaxed);
        }
        let due = self.retry_us.is_some_and(|at| at <= now_us);
        if due || self.retry_us.is_none() {
            self.retry_us = Some(now_us + RETRY_US);
        }
        due
    }

    /// Whether the log is incomplete, so that nothing can be acknowledged.
    pub(crate) fn is_failing(&self) -> bool {
        self.lost || self.progress.broken.load(Ordering::Acquire)
    }

    /// Returns the thread's last error, once.
    ///
    /// # Errors
    /// [`Error::File`].
    pub(crate) fn check(&self) -> Result<(), Error> {
        if !self.progress.failed.load(Ordering::Acquire) {
            return Ok(());
        }
        lock(&self.progress.error).take().map_or(Ok(()), Err)
    }

    /// Waits until everything is durable and the thread is gone.
    pub(crate) fn finish(&mut self) -> Result<(), Error> {
        self.sync();
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // The thread does not panic, and a panic would leave nothing more to report.
            let _ = thread.join();
        }
        self.check()
    }

    fn send(&mut self, job: Job) -> bool {
        let done = self.progress.done_jobs.load(Ordering::Relaxed);
        let room = self.sent_jobs - done <= PENDING_MAX;
        let count = job.count();
        let sent = room && self.jobs.as_ref().is_some_and(|jobs| jobs.send(job).is_ok());
        self.sent_jobs += if sent { count } else { 0 };
        sent
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        let _ = self.finish();
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // The guarded value is valid at every point.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn run(mut disk: Disk, inbox: &Receiver<Job>, progress: &Progress, mut wake: pipe::Sender) {
    // All queued jobs share one write and at most one fsync.
    while let Ok(first) = inbox.recv() {
        let mut result = Ok(());
        let mut ticket = None;
        let (mut jobs, mut snapshots) = (0, 0);
        for job in std::iter::once(first).chain(std::iter::from_fn(|| inbox.try_recv().ok())) {
            jobs += job.count();
            result = result.and(match job {
                Job::Append(batch) => {
                    batch.iter().map(|what| disk.append(what)).fold(Ok(()), Result::and)
                }
                Job::Touch => {
                    disk.touch();
                    Ok(())
                }
                Job::Sync { ticket: t } => {
                    ticket = Some(t);
                    Ok(())
                }
                Job::Snapshot { ticket: t, wall_ms, records, roster } => {
                    snapshots += 1;
                    ticket = Some(t);
                    disk.snapshot(wall_ms, records, &roster)
                }
            });
        }
        result = result.and(match ticket {
            Some(_) => disk.sync(),
            None => disk.write(),
        });
        progress.done_jobs.fetch_add(jobs, Ordering::Relaxed);
        progress.long.store(disk.needs_compaction(), Ordering::Relaxed);
        progress.broken.store(!disk.is_healthy(), Ordering::Release);
        progress.snapshots.fetch_add(snapshots, Ordering::Release);
        if let Err(error) = result {
            *lock(&progress.error) = Some(error);
            progress.failed.store(true, Ordering::Release);
        }
        if let Some(ticket) = ticket.filter(|_| disk.is_healthy()) {
            progress.durable.store(ticket, Ordering::Release);
        }
        // A full pipe is readable already.
        let _ = wake.write(&[1]);
    }
}

#[cfg(test)]
mod tests;
