//! Copies volumes of any kind to a node or a host directory.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use client::{empty, escape, routes};
use containers::beneath;
use events::Event;
use hyper::Method;
use setup::host;
use storage::reserve;
use storage::volumes::mark::{self, Mark, Places, Real, State};
use storage::volumes::retention::{CopySource, History, LastCopy};
use storage::volumes::slots::Copy;
use storage::volumes::source::{Cancellable, Source, Stream};
use storage::volumes::{self, Owner, mounted};

use super::{Mover, at, path, read_mark, stopping};
use crate::boxed::blocking;
use crate::calls::Core;
use crate::node::command::{BeginCopy, EndCopy, ExecKill, RunBeforeCopy};
use crate::node::tenancy::host_paths::HostDirectory;
use crate::node::{Cluster, CopyTarget, ExecEvent, ExecSession, LocalPods, TransferError, Volumes};
use crate::retained;
use crate::volume::{self, Volume};

/// How much of a failed hook's output is reported.
const LINE_BYTES: usize = 512;

/// A dump command is killed after two periods of its copies, but within these bounds.
const DUMP_TIMEOUT_MIN: Duration = Duration::from_secs(if cfg!(test) { 2 } else { 3600 });
const DUMP_TIMEOUT_MAX: Duration = Duration::from_secs(6 * 3600);

/// A copy whose files are ready to be read.
struct Job {
    owner: Owner,
    source: Box<dyn Source>,
    history: History,
    taken: CopySource,
    keep: u32,
    /// The room that it needs, or 0 if the size of its volumes limits it.
    bytes: u64,
}

impl Mover {
    /// Makes a copy, and records the result.
    pub(super) async fn copy(&self, owner: Owner, copy: Copy) {
        static STORING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

        let result = self.make_copy(&owner, &copy).await;
        let volume = copy.volume.unwrap_or_default();
        let result = result.and_then(|event| {
            let copied = LastCopy { at_ms: host::wall_ms(), to: copy.to, ..LastCopy::default() };
            let places = Places::of(&self.state, &owner);
            mark::copied(&Real, &places, &volume, copied.clone()).map_err(TransferError::Mark)?;
            Ok((copied, event))
        });
        let _ = self.core.command(EndCopy { owner, volume, result }).await;
        let _turn = STORING.lock().await;
        let all = self.core.read(Volumes::last_copies).await.unwrap_or_default();
        if !all.is_empty()
            && let Err(error) = mounted::store_last_copies(&self.state, &all)
        {
            tracing::warn!(%error, "cannot store the times of the last volume copies");
        }
    }

    async fn make_copy(&self, owner: &Owner, copy: &Copy) -> Result<Event, TransferError> {
        let (to, only) = (copy.to.as_str(), copy.volume.as_deref());
        if let Some(volume) = only.filter(|_| !copy.run.is_empty()) {
            Self::run_before(&self.core, owner, volume, &copy.run).await?;
        }
        let begun = self.core.command(BeginCopy { owner: owner.clone(), to: to.to_owned() }).await;
        let CopyTarget { api, epoch, history, writers } = begun.map_err(stopping)??;
        let volume = Volume::open(&self.core, &self.opener, owner).await?;
        let (history, bytes) = match history {
            Some(history) => (history, volume.usage().await?.used_bytes),
            None => (read_mark(owner, &Places::of(&self.state, owner).home())?.history, 0),
        };
        let view = match copy.whole || !copy.run.is_empty() {
            true => volume.read_live().await?,
            false => volume.read(only, writers.is_some()).await?,
        };
        let name = Some(only.unwrap_or_default().to_owned());
        let taken = CopySource { volume: name, by_hand: copy.by_hand, bytes: None };
        let own = owner.clone();
        let flag = self.core.read(move |it: &Volumes| it.moves.cancellation(&own)).await;
        let (source, keep) = (
            Box::new(Cancellable(view.source(only), flag.map_err(stopping)?.unwrap_or_default())),
            copy.keep,
        );
        let job = Job { owner: owner.clone(), source, history, taken, keep, bytes };
        let bytes = match api {
            Some(api) => self.copy_to_node(job, (&self.endpoint(to, api), to, epoch)).await?,
            None if to.starts_with('/') => self.copy_to_directory(job, to).await?,
            None => self.copy_here(job, to, epoch).await?,
        };
        let paused_ms =
            view.pause.map(|it| u64::try_from(it.duration.as_millis()).unwrap_or(u64::MAX));
        Ok(Event::VolumeCopied { pod: owner.to_string(), to: to.to_owned(), bytes, paused_ms })
    }

    async fn copy_to_node(
        &self,
        Job { owner, mut source, history, taken, keep, bytes }: Job,
        target @ (receiver, _, epoch): (&client::Endpoint, &str, u64),
    ) -> Result<u64, TransferError> {
        let expect =
            format!("{}&copy=true&bytes={bytes}", path(&owner, routes::expect_files, epoch));
        receiver.post::<()>(&expect, &history).await?;
        let passed =
            self.pass(&owner, target, true, move |sink| source.read(Stream::LastPass, sink));
        let bytes = passed.await?.bytes;
        let keep = format!(
            "{}&keep={keep}&volume={}&by_hand={}&bytes={bytes}",
            path(&owner, routes::keep_files, epoch),
            escape(taken.volume.as_deref().unwrap_or_default()),
            taken.by_hand,
        );
        receiver.json::<()>(Method::POST, &keep, empty()).await?;
        Ok(bytes)
    }

    async fn copy_to_directory(&self, job: Job, to: &str) -> Result<u64, TransferError> {
        let Job { owner, mut source, history, taken, keep, .. } = job;
        let (path, namespace) = (to.to_owned(), owner.namespace.clone());
        let root = self.core.read(move |cluster: &Cluster, pods: &LocalPods| {
            HostDirectory::new(&path, &namespace, cluster, pods)
        });
        let root = root.await.map_err(stopping)??;
        let copied = blocking(move || {
            let root = root.open(true).map_err(io::Error::other)?;
            let (root, now_ms) = (beneath::path_of(&root), host::wall_ms());
            volumes::copy_to(&root, &owner, (&mut *source, history), taken, now_ms, keep)
        });
        Ok(copied.await.map_err(stopping)?.map_err(at(to.as_ref()))?.1)
    }

    /// A replicated or network volume is not lost with this node, which may thus keep its copies.
    async fn copy_here(&self, job: Job, node: &str, epoch: u64) -> Result<u64, volume::Error> {
        let Job { owner, mut source, history, taken, keep, bytes } = job;
        let (state, places) = (self.state.clone(), Places::of(&self.state, &owner));
        retained::check_copy(&self.core, &owner, places.clone(), keep).await?;
        let copy = State::Copy { from: node.to_owned(), taken };
        let mark = Mark { epoch, state: copy, history, ..Mark::default() };
        let kept = blocking(move || {
            reserve::check(places.base(), bytes).map_err(io::Error::other)?;
            volumes::keep(&state, &places, mark, keep, &mut |dir| {
                source.copy_into(Stream::LastPass, dir)
            })
        });
        let bytes = kept.await??;
        retained::measure(&self.core).await;
        Ok(bytes)
    }

    /// Runs the pre-copy hook in a pod. The volume's mark tells whether it has succeeded.
    pub(crate) async fn run_before(
        core: &Core,
        owner: &Owner,
        volume: &str,
        run: &[String],
    ) -> Result<(), TransferError> {
        let state = core.read(|cluster: &Cluster| cluster.config.state.clone()).await;
        let places = Places::of(&state.map_err(stopping)?, owner);
        let note = async |begins| {
            crate::backups::dumps::note(core, owner, begins).await.map_err(stopping)?;
            let (places, volume) = (places.clone(), volume.to_owned());
            let marked = blocking(move || mark::dumping(&Real, &places, &volume, begins)).await;
            marked.map_err(stopping)?.map_err(TransferError::Mark)
        };
        note(true).await?;
        Self::run_hook(core, owner, volume, run).await?;
        note(false).await
    }

    async fn run_hook(
        core: &Core,
        owner: &Owner,
        volume: &str,
        run: &[String],
    ) -> Result<(), TransferError> {
        let program = run.first().map_or("", String::as_str);
        let failed = |reason: &str| TransferError::Hook {
            program: program.to_owned(),
            owner: owner.clone(),
            cause: reason.to_owned(),
        };
        let output = tempfile().map_err(|error| failed(&error.to_string()))?;
        let stdio = || -> io::Result<[OwnedFd; 3]> {
            let null = std::fs::File::open("/dev/null")?;
            Ok([null.into(), output.try_clone()?.into(), output.try_clone()?.into()])
        };
        let stdio = stdio().map_err(|error| failed(&error.to_string()))?;
        let (own, name) = (owner.clone(), volume.to_owned());
        let every_ms = core.read(move |cluster: &Cluster| {
            Some(
                cluster
                    .sched
                    .volumes_of(&own)?
                    .into_iter()
                    .find(|it| it.name == name)?
                    .copy?
                    .every_ms,
            )
        });
        let period = Duration::from_millis(every_ms.await.map_err(stopping)?.unwrap_or(0));
        let timeout = (2 * period).clamp(DUMP_TIMEOUT_MIN, DUMP_TIMEOUT_MAX);
        let (owner, volume, argv) = (owner.clone(), volume.to_owned(), run.to_vec());
        let started = core.command(RunBeforeCopy { owner, volume, argv, stdio }).await;
        let ExecSession { claim, exec, mut events } =
            started.map_err(stopping)?.map_err(|e| failed(&e.to_string()))?;
        let Ok(end) = tokio::time::timeout(timeout, events.recv()).await else {
            core.command(ExecKill { claim, exec }).await.map_err(stopping)?;
            return Err(failed(&format!("it was killed after {} min", timeout.as_secs() / 60)));
        };
        match end {
            Some(ExecEvent::Exited(exit)) if exit.success() => Ok(()),
            Some(ExecEvent::Exited(_)) => {
                let line = last_line(&output).unwrap_or_default();
                Err(failed(if line.is_empty() { "non-zero exit status, no output" } else { &line }))
            }
            Some(ExecEvent::Failed { reason, .. }) => Err(failed(&reason)),
            Some(ExecEvent::Terminal(_)) | None => Err(failed("the pod terminated")),
        }
    }
}

pub(crate) fn tempfile() -> io::Result<std::fs::File> {
    let file = rustix::fs::memfd_create("output", rustix::fs::MemfdFlags::CLOEXEC)?;
    Ok(file.into())
}

/// The last line of a program's output.
fn last_line(output: &std::fs::File) -> io::Result<String> {
    use std::os::unix::fs::FileExt as _;

    let from = output.metadata()?.len().saturating_sub(LINE_BYTES as u64);
    let mut bytes = vec![0; LINE_BYTES];
    let len = output.read_at(&mut bytes, from)?;
    let text = String::from_utf8_lossy(&bytes[..len]).trim_end().to_owned();
    Ok(text.lines().next_back().unwrap_or_default().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_hook_reports_its_last_line() {
        let output = tempfile().unwrap();
        assert_eq!(last_line(&output).unwrap(), "");
        std::io::Write::write_all(&mut &output, &[b'x'; 2 * LINE_BYTES]).unwrap();
        std::io::Write::write_all(&mut &output, b"\nconnecting\nFATAL: no role \"app\"\n\n")
            .unwrap();
        assert_eq!(last_line(&output).unwrap(), "FATAL: no role \"app\"");
    }
}
