//! Runs restic's commands in the pod. Credentials reach it in the environment of each command, so
//! they are on no disk and in no spec.

mod repository;
mod upkeep;

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::types::{BackupSnapshot, RepositoryContent};
use compact::Sort as _;
use containers::pod::Bind;
use gossip::clock;
use pods::plan::TaskMounts;
use records::backup::{self, BackupSettings};
use serde::Deserialize;
use serde::de::DeserializeOwned;

pub(crate) use self::repository::Repository;
use super::load::{self, Load};
use super::pod::{Pod, bind};
use super::retries::{self, Messages};
use super::{BackupError, cache_dir};
use crate::calls::Core;
use crate::moves::tempfile;
use crate::node::command::{Exec, ExecKill};
use crate::node::{Cluster, ExecEvent, ExecRequest, ExecSession, backups};
use crate::state::ServerState;

/// The deadline for opening a repository, which shows whether its storage answers.
const OPEN_TIMEOUT: Duration = Duration::from_secs(20);
/// The storage has answered by then, but a slow machine takes long to derive the first key.
const INIT_TIMEOUT: Duration = Duration::from_secs(120);
/// The deadline for listing snapshots.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);
/// The deadline for moving data. Restic itself gives up on a request that stalls for 5 minutes.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(48 * 3600);
/// So much time that restic computes or waits for a CPU is added to a deadline.
const BUSY_MAX: Duration = Duration::from_secs(300);
/// How long a command waits for the lock of another one.
const LOCK_WAIT: &str = "--retry-lock=10m";
const POLL: Duration = Duration::from_millis(250);
/// The most output of one command that is parsed: about 60,000 snapshots.
const OUTPUT_BYTES_MAX: u64 = 64 << 20;
/// Longer lines of standard error are cut.
const CHUNK_BYTES: usize = 64 << 10;

/// Where the pod sees the cache.
const CACHE_DIR: &str = "/cache";

/// Writes the credentials that must be files into the pod's memory, and becomes restic.
const WRAPPER: &str = r#"umask 077; own=/tmp/$$; cd /cache
if [ -n "$SSH_KEY" ]; then
  printf '%s\n' "$SSH_KEY" >$own.key; printf '%s\n' "$KNOWN_HOSTS" >$own.hosts
  ssh="-i $own.key -o UserKnownHostsFile=$own.hosts -o StrictHostKeyChecking=yes -o BatchMode=yes"
  set -- -o "sftp.args=$ssh -o ConnectTimeout=15 -o ServerAliveInterval=15" "$@"
fi
if [ -n "$CA_CERT" ]; then printf '%s\n' "$CA_CERT" >$own.pem; set -- --cacert $own.pem "$@"; fi
if [ -n "$S3_BUCKET_LOOKUP" ]; then set -- -o "s3.bucket-lookup=$S3_BUCKET_LOOKUP" "$@"; fi
exec restic "$@""#;

/// Restic's tag for a snapshot from which a repair has removed data.
const REPAIRED_TAG: &str = "repaired";

/// Exit codes of restic 0.17 and later.
const INCOMPLETE: i32 = 3;
const NO_REPOSITORY: i32 = 10;
const LOCKED: i32 = 11;
const WRONG_PASSWORD: i32 = 12;

/// What a new snapshot is of.
#[derive(Default)]
pub(super) struct Label<'a> {
    pub(super) item: &'a str,
    pub(super) method: &'static str,
    pub(super) tags: Vec<String>,
    /// No file is taken over from the previous snapshot.
    pub(super) reads_all: bool,
}

/// The last line of `restic backup --json`.
#[derive(Debug, Default, Deserialize)]
pub(super) struct Summary {
    pub(super) snapshot_id: String,
    pub(super) data_added_packed: u64,
}

/// An entry of `restic snapshots --json`.
#[derive(Deserialize)]
struct Snapshot {
    id: String,
    time: String,
    hostname: String,
    paths: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    summary: serde_json::Value,
    /// The snapshot that it was rewritten from.
    original: Option<String>,
}

/// Those of a clock that was ahead come first, or they would be the latest for years.
fn oldest_first(mut all: Vec<Snapshot>) -> Vec<BackupSnapshot> {
    all.stable_sort_by(|a, b| a.time.trim_end_matches('Z').cmp(b.time.trim_end_matches('Z')));
    let mut all = Vec::from_iter(all.into_iter().map(BackupSnapshot::from));
    let misdated = all.iter().filter(|it| clock::is_in_future(it.time_ms)).count();
    all.rotate_right(misdated);
    all
}

impl From<Snapshot> for BackupSnapshot {
    fn from(Snapshot { id, time, hostname, paths, tags, summary, .. }: Snapshot) -> Self {
        let tag = |prefix| tags.iter().find_map(|tag| tag.strip_prefix(prefix)).unwrap_or_default();
        let volume = |path: &String| {
            let name = path.strip_prefix(backup::VOLUMES_DIR)?.strip_prefix('/')?;
            // It becomes a path on this node.
            identity::name_is_valid(name).then(|| name.to_owned())
        };
        let number = |prefix| tag(prefix).parse().ok();
        Self {
            id,
            time_ms: pki::rfc3339(&time).unwrap_or(0) * 1000,
            history_ms: number(backup::CREATED_TAG).or(number(backup::RESTORED_TAG)).unwrap_or(0),
            began_empty: number(backup::CREATED_TAG).is_some(),
            partial: tags.iter().any(|tag| tag == backup::PARTIAL_TAG || tag == REPAIRED_TAG),
            used_bytes: number(backup::USAGE_TAG),
            item: hostname,
            time: format!("{}Z", time.split(['.', 'Z']).next().unwrap_or_default()),
            volumes: paths.iter().filter_map(volume).collect(),
            bytes: summary["total_bytes_processed"].as_u64().unwrap_or(0),
            method: tag(backup::METHOD_TAG).to_owned(),
            lineage: tag(backup::LINEAGE_TAG).to_owned(),
        }
    }
}

/// A repository, and a pod that can reach it.
pub(crate) struct Restic<'a> {
    core: Core,
    node: Arc<str>,
    repository: &'a Repository,
    _pod: Arc<Pod>,
    cgroup: Option<std::path::PathBuf>,
    memory_limit_bytes: u64,
}

impl<'a> Restic<'a> {
    /// Waits for a pod that has these mounts.
    pub(crate) async fn open(
        shared: &ServerState,
        repository: &'a Repository,
        binds: Vec<Bind>,
    ) -> Result<Self, BackupError> {
        Self::open_with(shared, repository, TaskMounts { binds, ..TaskMounts::default() }).await
    }

    pub(super) async fn open_with(
        shared: &ServerState,
        repository: &'a Repository,
        TaskMounts { mut binds, network, .. }: TaskMounts,
    ) -> Result<Self, BackupError> {
        binds.push(bind(cache_dir(&shared.state), CACHE_DIR.into(), false));
        let needs_fixed_ids = repository.is_directory();
        if needs_fixed_ids {
            binds.push(repository.mount(shared, false).await?);
        }
        let pod = Pod::with(shared, TaskMounts { binds, network, needs_fixed_ids }).await?;
        let core = shared.core.patient();
        let node_bytes = |it: &Cluster| it.nodes.get(it.name()).map_or(0, |own| own.memory_bytes);
        let memory_limit_bytes = load::memory_limit(core.read(node_bytes).await?);
        let cgroup = core.read(backups::cgroup).await?;
        Ok(Self {
            core,
            node: shared.name.clone(),
            repository,
            _pod: pod,
            cgroup,
            memory_limit_bytes,
        })
    }

    /// Lists a repository. With `create`, a missing one is initialised, and one that exists must
    /// accept a write.
    pub(crate) async fn inspect(
        shared: &ServerState,
        repository: &'a Repository,
        create: bool,
    ) -> Result<RepositoryContent, BackupError> {
        if create && repository.is_directory() {
            repository.mount(shared, true).await?;
        }
        let restic = Self::open(shared, repository, Vec::new()).await?;
        let id = match restic.id().await {
            Err(BackupError::NoRepository { .. }) if create => {
                let created: Identity = restic.json(&["init", "--json"], INIT_TIMEOUT).await?;
                return Ok(RepositoryContent {
                    id: created.id,
                    is_new: true,
                    ..Default::default()
                });
            }
            id => id?,
        };
        if create {
            // Its lock is a file in the repository. One that a prune holds proves as much.
            match restic.json::<Identity>(&["cat", "config"], OPEN_TIMEOUT).await {
                Ok(_) | Err(BackupError::Locked { .. }) => {}
                Err(error) => return Err(error),
            }
        }
        let (snapshots, unreadable) = restic.list(None).await?;
        Ok(RepositoryContent { id, snapshots, unreadable, ..Default::default() })
    }

    async fn id(&self) -> Result<String, BackupError> {
        let config = self.json::<Identity>(&["cat", "config", "--no-lock"], OPEN_TIMEOUT);
        Ok(config.await?.id)
    }

    /// Checks quickly that the repository answers, and is the expected one.
    pub(crate) async fn check_identity(&self, id: &str) -> Result<(), BackupError> {
        let other = || BackupError::OtherRepository { repository: self.address() };
        (self.id().await? == id).then_some(()).ok_or_else(other)
    }

    /// The snapshots of one item or of all, oldest first.
    pub(crate) async fn snapshots(
        &self,
        item: Option<&str>,
    ) -> Result<Vec<BackupSnapshot>, BackupError> {
        Ok(self.list(item).await?.0)
    }

    /// The same, and the number of unreadable snapshots of any item.
    async fn list(&self, item: Option<&str>) -> Result<(Vec<BackupSnapshot>, u64), BackupError> {
        let mut args = vec!["snapshots", "--json", "--no-lock", "--tag", backup::TAG];
        args.extend(item.into_iter().flat_map(|item| ["--host", item]));
        let output = new_file()?;
        let stdio = [new_file()?.into(), duplicate(&output)?];
        let (code, messages) = self.exec((WRAPPER, &args), stdio, LIST_TIMEOUT).await?;
        self.check("snapshots", code, &messages)?;
        Ok((oldest_first(parse("snapshots", &output)?), messages.unreadable_snapshots))
    }

    /// Makes a snapshot of these paths of the pod.
    pub(super) async fn back_up(
        &self,
        settings: &BackupSettings,
        Label { item, method, tags, reads_all }: &Label<'_>,
        paths: &[String],
    ) -> Result<Summary, BackupError> {
        let mut tags = tags.clone();
        tags.extend([backup::TAG.into(), [backup::LINEAGE_TAG, &settings.lineage].concat()]);
        tags.extend((!method.is_empty()).then(|| [backup::METHOD_TAG, method].concat()));
        tags.extend(settings.work.is_some().then(|| backup::EXTRA_TAG.into()));
        let tags = tags.join(",");
        let mut args = vec!["backup", "--json", "--quiet", "--no-scan", "--cleanup-cache"];
        args.extend(["--exclude", "/volumes/*/.quelea-fill.*", "--host", item, "--tag", &tags]);
        // The pod has the machine's clock.
        let now_ms = Some(clock::wall_ms())
            .filter(|ms| ms.abs_diff(clock::system_ms()) > clock::TOLERANCE_MS);
        let time = now_ms.and_then(|ms| pki::utc(ms / 1000)).map(|it| format!("--time={it}"));
        args.extend(time.as_deref());
        args.extend(reads_all.then_some("--force"));
        args.extend(paths.iter().map(String::as_str));
        let output = new_file()?;
        let (code, messages) = self.run_locking(&args, &output).await?;
        let summary = parse::<Summary>("backup", &output);
        let is_changing = matches!(*method, "live" | "dump");
        if code == INCOMPLETE && is_changing && messages.lacks_only_vanished_files() {
            return summary;
        }
        if let (INCOMPLETE, Ok(summary)) = (code, &summary) {
            self.withdraw(summary).await;
        }
        self.check("backup", code, &messages).and(summary)
    }

    /// Removes a snapshot that must not pass for the latest good one. The caller has an error that
    /// matters more than a failure here.
    pub(super) async fn withdraw(&self, summary: &Summary) {
        if let Ok(output) = new_file() {
            let _ = self.run_locking(&["forget", &summary.snapshot_id], &output).await;
        }
    }

    /// Restores the volume of this name, or all, into the pod's directory of volumes.
    pub(super) async fn restore(&self, id: &str, only: Option<&str>) -> Result<(), BackupError> {
        let source = format!("{id}:{}", backup::VOLUMES_DIR);
        let include = only.map(|volume| format!("--include=/{volume}"));
        // Without a lock it works with a read-only key and on a full disk too. If a prune removes
        // data meanwhile, the restore fails and can be repeated.
        let mut args = vec!["restore", &source, "--target", backup::VOLUMES_DIR, "--no-lock"];
        args.extend(["--quiet", "--sparse", "--exclude-xattr", "security.selinux"]);
        args.extend(include.as_deref());
        self.run(&args, new_file()?.into(), TRANSFER_TIMEOUT).await
    }

    /// Writes a file of a snapshot, or a directory as a tar.
    pub(crate) async fn dump(&self, id: &str, path: &str, to: OwnedFd) -> Result<(), BackupError> {
        self.run(&["dump", "--no-lock", "--quiet", "--", id, path], to, TRANSFER_TIMEOUT).await
    }

    /// Writes a file in the pod.
    pub(super) async fn write_file(&self, path: &str, content: File) -> Result<(), BackupError> {
        let script = ("umask 077; cat >\"$1\"", &[path][..]);
        let stdio = [content.into(), new_file()?.into()];
        let (code, messages) = self.exec(script, stdio, LIST_TIMEOUT).await?;
        self.check("backup", code, &messages)
    }

    async fn json<T: DeserializeOwned>(
        &self,
        args: &[&str],
        timeout: Duration,
    ) -> Result<T, BackupError> {
        let output = new_file()?;
        self.run(args, duplicate(&output)?, timeout).await?;
        parse(args.first().unwrap_or(&""), &output)
    }

    async fn run(&self, args: &[&str], to: OwnedFd, timeout: Duration) -> Result<(), BackupError> {
        let (code, messages) =
            self.exec((WRAPPER, args), [new_file()?.into(), to], timeout).await?;
        self.check(args.first().unwrap_or(&""), code, &messages)
    }

    /// Runs a command that locks the repository. A power cut leaves a lock behind, which restic
    /// removes on request once it is half an hour old.
    async fn run_locking(
        &self,
        args: &[&str],
        output: &File,
    ) -> Result<(i32, Messages), BackupError> {
        let stdio = || Ok::<_, BackupError>([new_file()?.into(), duplicate(output)?]);
        let first = self.exec((WRAPPER, args), stdio()?, TRANSFER_TIMEOUT).await?;
        if first.0 != LOCKED {
            return Ok(first);
        }
        self.run(&["unlock"], new_file()?.into(), LIST_TIMEOUT).await?;
        // A prune that waited would hold up this node's backups, and is tried again anyway.
        let wait = if args.first() == Some(&"backup") { LOCK_WAIT } else { "--retry-lock=5s" };
        self.exec((WRAPPER, &[args, &[wait]].concat()), stdio()?, TRANSFER_TIMEOUT).await
    }

    /// Runs a shell script with arguments, standard input and output. Returns its exit code.
    async fn exec(
        &self,
        (script, args): (&str, &[&str]),
        [input, output]: [OwnedFd; 2],
        timeout: Duration,
    ) -> Result<(i32, Messages), BackupError> {
        let errors = new_file()?;
        let argv = ["/bin/sh", "-c", script, "sh"].into_iter().chain(args.iter().copied());
        let (mut env, limit_bytes) = (self.repository.environment(), self.memory_limit_bytes);
        // Go collects garbage more often as it nears this.
        env.push(("GOMEMLIMIT".into(), (limit_bytes / 4 * 3).to_string()));
        let busy_before = Load::of(self.cgroup.as_deref()).busy;
        let patience = retries::patience(args.first().unwrap_or(&""));
        let request = ExecRequest {
            pod: format!("{}.{}", backup::APP, self.node),
            namespace: backup::NAMESPACE.into(),
            container: None,
            argv: argv.map(str::to_owned).collect(),
            env,
            stdio: Some([input, output, duplicate(&errors)?]),
            size: None,
            user: String::new(),
            workdir: String::new(),
        };
        let ExecSession { claim, exec, mut events } = self.core.command(Exec { request }).await??;
        let (began, mut messages, mut offset) = (Instant::now(), Messages::default(), 0);
        let failed = |detail: String| BackupError::Restic {
            command: (*args.first().unwrap_or(&"")).to_owned(),
            detail,
        };
        let cause = loop {
            let event = tokio::time::timeout(POLL, events.recv()).await;
            read_lines(&errors, &mut offset, |line| messages.push(line, began.elapsed()));
            match event {
                Ok(Some(ExecEvent::Exited(exit))) if exit.oom => {
                    return Err(failed("it ran out of memory".into()));
                }
                Ok(Some(ExecEvent::Exited(exit))) => return Ok((exit.shell_code(), messages)),
                Ok(Some(ExecEvent::Failed { reason, .. })) => return Err(failed(reason)),
                Ok(_) => return Err(failed("its pod terminated".into())),
                Err(_) => {}
            }
            if messages.is_bucket_missing() {
                self.core.command(ExecKill { claim, exec }).await?;
                return Ok((NO_REPOSITORY, messages));
            }
            if let Some(cause) = messages.lasting_failure(began.elapsed(), patience) {
                break cause.to_owned();
            }
            let load = Load::of(self.cgroup.as_deref());
            if load.memory_bytes > limit_bytes {
                self.core.command(ExecKill { claim, exec }).await?;
                return Err(BackupError::MemoryLimit { node: self.node.to_string(), limit_bytes });
            }
            if began.elapsed() > timeout + load.busy.saturating_sub(busy_before).min(BUSY_MAX) {
                let late = || format!("{} {} s", retries::NO_RESULT, timeout.as_secs());
                break Some(messages.summary())
                    .filter(|said| !said.is_empty())
                    .unwrap_or_else(late);
            }
        };
        self.core.command(ExecKill { claim, exec }).await?;
        let advice = retries::advice(&cause);
        Err(BackupError::Storage { repository: self.address(), detail: cause, advice })
    }

    fn check(&self, command: &str, code: i32, messages: &Messages) -> Result<(), BackupError> {
        let (repository, detail) = (self.address(), messages.summary());
        Err(match code {
            0 => return Ok(()),
            NO_REPOSITORY => BackupError::NoRepository { node: self.node.to_string(), repository },
            LOCKED => BackupError::Locked { repository, detail },
            WRONG_PASSWORD => BackupError::WrongPassword { repository },
            _ if detail.is_empty() => {
                BackupError::Restic { command: command.into(), detail: format!("exit code {code}") }
            }
            1 if command != "restore" => {
                BackupError::Storage { repository, advice: retries::advice(&detail), detail }
            }
            1 => BackupError::Restic {
                command: command.into(),
                detail: format!("{detail}; if the backup is damaged, choose an earlier one"),
            },
            _ => BackupError::Restic { command: command.into(), detail },
        })
    }

    fn address(&self) -> String {
        self.repository.0.repository.clone()
    }
}

/// The part of `restic cat config` and `restic init --json` that matters here.
#[derive(Deserialize)]
struct Identity {
    id: String,
}

/// An empty file in memory.
pub(super) fn new_file() -> Result<File, BackupError> {
    tempfile().map_err(BackupError::io("create a file in memory for restic"))
}

fn duplicate(file: &File) -> Result<OwnedFd, BackupError> {
    Ok(file.try_clone().map_err(BackupError::io("pass a file to restic"))?.into())
}

/// Parses a command's output: all of it, or else its last line.
fn parse<T: DeserializeOwned>(command: &str, mut output: &File) -> Result<T, BackupError> {
    let text =
        output.rewind().and_then(|()| io::read_to_string(io::Read::take(output, OUTPUT_BYTES_MAX)));
    let text = text.map_err(BackupError::io("read restic's output"))?;
    let last_line = |_| serde_json::from_str(text.lines().next_back().unwrap_or_default());
    serde_json::from_str(&text).or_else(last_line).map_err(|error| BackupError::Restic {
        command: command.to_owned(),
        detail: format!("unexpected output ({error}); the image must have restic 0.18 or later"),
    })
}

/// Passes on the whole lines of a file after `offset`, and advances that.
fn read_lines(file: &File, offset: &mut u64, mut each: impl FnMut(&str)) {
    let mut chunk = vec![0; CHUNK_BYTES];
    while let Ok(len) = file.read_at(&mut chunk, *offset) {
        let last = chunk[..len].iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
        let Some(end) = last.or((len == CHUNK_BYTES).then_some(len)) else { return };
        String::from_utf8_lossy(&chunk[..end]).lines().for_each(&mut each);
        *offset += end as u64;
    }
}
