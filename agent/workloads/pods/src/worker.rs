//! The worker thread. It runs the jobs that take milliseconds and would delay gossip: mounts,
//! namespaces, shims and small files.
//!
//! Jobs run one at a time, in order, and answer with a [`JobResult`]. What must wait for a storage
//! server goes to a thread of its own, and comes back as [`Job::Resume`].

mod image_volumes;
mod tool;
mod volumes;

use std::fs;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::str::FromStr as _;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use client::opener::Opener;
use containers::cgroup::NodeCgroup;
use containers::pod::PodSpec;
use containers::shim::{PodFds, Shim, Zygote};
use containers::userns::{self, IdMap};
use events::Condition;
use imagefs::{Digest, Image, ImageRecord, Mounts, Store, Upper};
use netshim::listening::InUse;
use netshim::podnet::{self, HostNetwork, PodConfig, PodNet};
use netshim::{Overlay, nft};
use sched::spec::host_access::USERNS;
use storage::disk::{self, QuotaMode};
use storage::volumes::prepare::{self, Roots};
use storage::{reserve, trash};

use crate::Failure;
use crate::ended;
use crate::logs;
use crate::network_volumes::{self, Background};
use crate::peers::Text;
use crate::plan::Plan;
use crate::space::{Medium, Space};
use crate::values::{self, Value};

/// The checkpoint file, by which a later agent identifies a pod's directory.
pub const CHECKPOINT_NAME: &str = "kept.json";

/// The file in a pod's info directory that names the replicas of its app.
pub const PEERS_NAME: &str = "peers.json";
/// The queue's size. It covers two jobs per pod address (one for the pod and one to mark its
/// predecessor's images as used), as many for an earlier agent's leftovers, and three for the node.
pub const JOBS_MAX: usize = 1024;

pub enum Job {
    /// Make a pod and start its shim.
    Prepare {
        plan: Box<Plan>,
        overlay: Arc<Overlay>,
        /// The initial content of `peers.json`.
        peers: Text,
    },
    /// Remove everything of a pod.
    Teardown {
        claim: String,
        dir: PathBuf,
        /// The overlay and the pod's address in it.
        network: Option<(Arc<Overlay>, std::net::Ipv4Addr)>,
    },
    /// Ask the servers of a pod's network volumes; answer with [`JobResult::StorageChecked`].
    CheckStorage { claim: String, dir: PathBuf },
    /// The rest of a job that has waited for a storage server, or other work with a result.
    Resume(Continuation),
    /// Work for another thread, which gets its result by itself.
    Call(Call),
    /// Write new versions of a pod's secrets and configs; answer with [`JobResult::ValuesWritten`].
    WriteValues { claim: String, dir: PathBuf, values: Vec<Value> },
    /// List the images; answer with [`JobResult::Surveyed`].
    Survey,
    /// Remove images; answer with [`JobResult::Collected`].
    Collect {
        /// The manifest digests of the images to remove.
        digests: Vec<String>,
        /// Images to keep even if the store has no reference to them.
        keep: Vec<ImageRecord>,
    },
    /// Update the last-used time of images.
    Used { digests: Vec<String> },
    /// Rewrite pods' `peers.json`; answer with [`JobResult::PeerFilesWritten`].
    WritePeerFiles {
        /// Claims, the files and their new texts.
        files: Vec<(String, PathBuf, Text)>,
    },
    /// Publish exactly these ports in the host's firewall, except those that host programs use;
    /// answer with [`JobResult::Published`].
    Publish(Vec<nft::PortMapping>),
    /// Let exactly these pods reach the host's servers, and all pods these ports.
    AdmitToHost {
        pods: Vec<std::net::Ipv4Addr>,
        api_clients: Vec<(std::net::IpAddr, std::net::SocketAddr)>,
        ingress_ports: Vec<u16>,
    },
}

/// See [`Job::Call`].
pub type Call = Box<dyn FnOnce(&mut Worker) + Send>;

/// The rest of a job.
pub type Continuation = Box<dyn FnOnce(&mut Worker) -> Option<JobResult> + Send>;

/// A pod's user namespace and root file systems.
struct Sandbox {
    space: Space,
    map: IdMap,
    userns: Option<OwnedFd>,
    /// Whether its directory can be idmapped, and the host's id of the files in it.
    mapped: bool,
    owner: u32,
    roots: Vec<Option<(Image, PathBuf)>>,
}

impl Sandbox {
    fn paths(&self) -> Vec<Option<PathBuf>> {
        self.roots.iter().map(|root| root.as_ref().map(|(_, path)| path.clone())).collect()
    }
}

/// A pod that lacks only its shim.
struct Launch {
    spec: PodSpec,
    net: PodNet,
    /// `None` for a pod with the users of the host.
    userns: Option<OwnedFd>,
    ids: IdMap,
}

/// The result of a job.
pub enum JobResult {
    /// [`Job::Prepare`].
    Prepared {
        claim: String,
        /// The shim of the started pod.
        result: Result<Shim, Failure>,
        /// The features that the machine lacks.
        conditions: Vec<Condition>,
    },
    /// [`Job::Teardown`].
    TornDown {
        claim: String,
        /// What could not be removed, one line each; nothing is in use any more.
        left: Vec<String>,
    },
    /// [`Job::CheckStorage`].
    StorageChecked {
        claim: String,
        problem: Option<mounter::Error>,
        /// Otherwise a server is silent, and another result follows when it answers.
        is_final: bool,
    },
    /// [`Job::WriteValues`].
    ValuesWritten {
        claim: String,
        /// The containers to notify and their reload signals, or the write error.
        signals: Result<Vec<(String, i32)>, values::Error>,
    },
    /// [`Job::Survey`].
    Surveyed(imagefs::Result<Survey>),
    /// [`Job::Collect`]: the bytes freed.
    Collected(imagefs::Result<u64>),
    /// The disk usage of the containers' writable layers. A separate thread sends this, not a job.
    Measured(storage::disk::UsageScan),
    /// The disk usage of pods during a shortage.
    FilesMeasured(Vec<crate::eviction::Candidate>),
    /// What the trash thread cannot delete, if anything.
    TrashEmptied(Option<trash::Leftover>),
    /// [`Job::WritePeerFiles`].
    PeerFilesWritten {
        /// Claims whose files could not be written.
        failed: Vec<String>,
    },
    /// [`Job::Publish`]: the ports that host programs use.
    Published(Result<Vec<InUse>, netshim::Error>),
}

/// The result of [`Job::Survey`].
#[derive(Clone, Debug)]
pub struct Survey {
    /// Images with a name in this node's store, and when each was used last, in milliseconds since
    /// 1970.
    pub images: Vec<(ImageRecord, u64)>,
    /// Bytes of the file system that they are on.
    pub disk_bytes: u64,
}

/// Why a pod could not be created. Another attempt may succeed.
#[derive(Debug, thiserror::Error)]
enum PrepareError {
    /// `op` is a verb: `create`, `write`.
    #[error("cannot {op} {path}: {error}")]
    File { op: &'static str, path: PathBuf, error: io::Error },
    #[error(
        "internal error: cannot create the pod's user namespace: host UID range number {slot} \
        does not exist"
    )]
    IdRange { slot: u32 },
    #[error("cannot create the pod's user namespace: {0}")]
    UserNamespace(containers::Error),
    #[error("cannot read image {digest}: {error}")]
    Image { digest: String, error: imagefs::Error },
    #[error("image {digest} is no longer in this node's image store")]
    ImageRemoved { digest: String },
    #[error("container {container}: cannot create the writable layer: {shortage}")]
    DiskFull { container: String, shortage: reserve::Shortage },
    #[error("container {container}: cannot mount the root file system: {error}")]
    Root { container: String, error: imagefs::Error },
    #[error("cannot mount the image of volume {volume}: {error}")]
    ImageVolume { volume: String, error: imagefs::Error },
    #[error("cannot create the pod's network namespace: {0}")]
    NetworkNamespace(containers::Error),
    #[error("cannot set up the pod network: {0}")]
    Network(netshim::Error),
    #[error("network interface {0} is not in `[grants]` of this node's node.toml; add it there")]
    Interface(String),
    #[error("cannot set up the pod network: dup() of the pod's TUN device failed: {0}")]
    Tun(io::Error),
    #[error("cannot add the pod to the overlay network: {0}")]
    Overlay(netshim::Error),
    #[error("cannot start the pod supervisor: {0}")]
    Shim(containers::Error),
}

impl PrepareError {
    fn file(op: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |error| Self::File { op, path, error }
    }
}

impl From<PrepareError> for Failure {
    fn from(error: PrepareError) -> Self {
        Self::retryable(error)
    }
}

/// Files of a pod's directory that its containers may write.
const OWN_FILES: [&str; 2] = ["hostname", "resolv.conf"];

/// The state of the worker thread.
pub struct Worker {
    store: Arc<Store>,
    mounts: Mounts,
    cgroup: Option<NodeCgroup>,
    upper: PathBuf,
    bounding: QuotaMode,
    zygote: Zygote,
    opener: Arc<Opener>,
    host: Arc<HostNetwork>,
    background: Background,
}

impl Worker {
    /// A worker that writes containers' changes below `upper` and spawns shims from the binary
    /// `quelead`.
    pub fn new(
        store: Arc<Store>,
        mounts: Mounts,
        cgroup: Option<NodeCgroup>,
        upper: PathBuf,
        quelead: &Path,
        opener: Arc<Opener>,
        background: Background,
    ) -> Self {
        let (bounding, zygote, host) =
            (disk::bounding(&upper), Zygote::new(quelead), Arc::default());
        Self { store, mounts, cgroup, upper, bounding, zygote, opener, host, background }
    }

    /// How the size of writable layers is limited on this node.
    pub fn bounding(&self) -> &QuotaMode {
        &self.bounding
    }

    /// Runs one job. Returns `None` for jobs without a result.
    pub fn run(&mut self, job: Job) -> Option<JobResult> {
        match job {
            Job::Prepare { mut plan, overlay, peers } => {
                let (sandbox, bounding) = (self.sandbox(&mut plan, &peers), self.bounding.clone());
                let add_volumes = move |plan: &Plan| {
                    sandbox.and_then(|it| Ok((volumes::prepare(plan, &it, &bounding)?, it)))
                };
                if !volumes::may_hang(&plan) {
                    return self.start(&plan, add_volumes(&plan), &overlay);
                }
                self.background.run(move |background| {
                    let prepared = add_volumes(&plan);
                    let rest = move |worker: &mut Self| worker.start(&plan, prepared, &overlay);
                    (background.submit)(Job::Resume(Box::new(rest)));
                });
                None
            }
            Job::Teardown { claim, dir, network } => {
                let mounts = network_volumes::mounts_of(&dir, &claim);
                let cgroups = self.cgroup.iter().flat_map(|c| [c.shim(&claim), c.pod(&claim)]);
                let cgroups: Vec<PathBuf> = cgroups.collect();
                let rest = move |worker: &mut Self| {
                    let left = worker.teardown(&claim, &dir, network);
                    Some(JobResult::TornDown { claim, left })
                };
                if !mounts.exist() {
                    return rest(self);
                }
                self.background.run(move |background| {
                    network_volumes::release(&mounts, &cgroups);
                    (background.submit)(Job::Resume(Box::new(rest)));
                });
                None
            }
            Job::CheckStorage { claim, dir } => {
                self.background.run(move |background| {
                    network_volumes::mounts_of(&dir, &claim).check(|problem, is_final| {
                        let claim = claim.clone();
                        (background.report)(JobResult::StorageChecked { claim, problem, is_final });
                    });
                });
                None
            }
            Job::Call(call) => {
                call(self);
                None
            }
            Job::Resume(rest) => rest(self),
            Job::WriteValues { claim, dir, values } => {
                let signals = self.update_values(&dir, &values);
                Some(JobResult::ValuesWritten { claim, signals })
            }
            Job::Survey => Some(JobResult::Surveyed(self.survey())),
            Job::Collect { digests, keep } => {
                Some(JobResult::Collected(self.collect(&digests, &keep)))
            }
            Job::Used { digests } => {
                for digest in digests.iter().filter_map(|d| Digest::from_str(d).ok()) {
                    if let Err(error) = self.store.mark_used(&digest) {
                        tracing::warn!(%error, "cannot save an image's last-use time; image \
                            garbage collection may delete it early");
                    }
                }
                None
            }
            Job::WritePeerFiles { files } => {
                Some(JobResult::PeerFilesWritten { failed: write_peer_files(&files) })
            }
            Job::AdmitToHost { pods, api_clients, ingress_ports } => {
                self.host.admit(pods, api_clients, ingress_ports);
                None
            }
            Job::Publish(ports) => Some(JobResult::Published(self.host.publish(&ports))),
        }
    }

    /// Continues [`Job::Prepare`] once the volumes on the node's disks are ready.
    fn start(
        &mut self,
        plan: &Plan,
        prepared: Result<(Option<Condition>, Sandbox), Failure>,
        overlay: &Overlay,
    ) -> Option<JobResult> {
        let mut conditions = Vec::new();
        let completed = prepared.and_then(|(condition, sandbox)| {
            conditions.extend(condition);
            self.complete(plan, sandbox, overlay, &mut conditions)
        });
        let result = match completed {
            Ok((launch, volumes)) if volumes.is_empty() => self.launch(&launch),
            Ok((launch, volumes)) => {
                self.mount_and_launch(plan, launch, volumes, conditions);
                return None;
            }
            Err(failure) => Err(failure),
        };
        Some(JobResult::Prepared { claim: plan.claim.id.clone(), result, conditions })
    }

    fn sandbox(&mut self, plan: &mut Plan, peers: &[u8]) -> Result<Sandbox, Failure> {
        plan.check_host_access().map_err(Failure::retryable)?;
        let space = Space::of(plan, &self.upper)
            .map_err(PrepareError::file("read the size of the disk at", &self.upper))?;
        space.place_scratch(plan);
        let plan = &*plan;
        write_files(plan, peers, space)?;
        failpoint::hit("files");
        let map = plan.id_map().ok_or(PrepareError::IdRange { slot: plan.slot })?;
        let userns = (!plan.claim.spec.has_host_users()).then(|| userns::create(map)).transpose();
        let userns = userns.map_err(PrepareError::UserNamespace)?;
        let users = userns.as_ref().map(OwnedFd::as_fd);
        // If the pod's directory cannot be idmapped, its files belong to the pod's host ids
        // instead.
        let mapped = users.is_some_and(|users| userns::maps(&plan.dir, users));
        let owner = if mapped { 0 } else { map.outside };
        for name in OWN_FILES {
            let path = plan.dir.join(name);
            std::os::unix::fs::chown(&path, Some(owner), Some(owner))
                .map_err(PrepareError::file("change the owner of the pod's file", &path))?;
        }
        failpoint::hit("userns");
        let mut roots: Vec<Option<(Image, PathBuf)>> = Vec::new();
        for (at, container) in plan.claim.spec.containers.iter().enumerate() {
            if container.exec.is_some() {
                roots.push(None);
                continue;
            }
            let image = self.image(Plan::digest_of(&container.image))?;
            let dir = plan.container_dir(&container.name);
            let upper = self.upper(plan, space, at, container)?;
            let root = self
                .mounts
                .assemble(&self.store, &image, &dir, upper, users)
                .map_err(|error| PrepareError::Root { container: container.name.clone(), error })?;
            roots.push(Some((image, root.path)));
            failpoint::hit("root");
        }
        Ok(Sandbox { space, map, userns, mapped, owner, roots })
    }

    fn complete(
        &mut self,
        plan: &Plan,
        sandbox: Sandbox,
        overlay: &Overlay,
        conditions: &mut Vec<Condition>,
    ) -> Result<(Launch, Vec<mounter::PodVolume>), Failure> {
        let (paths, Sandbox { space, map, userns, mapped, owner, roots }) =
            (sandbox.paths(), sandbox);
        let (images, users) =
            (Roots { paths: &paths, ids: map }, userns.as_ref().map(OwnedFd::as_fd));
        // The host's root could mount its own cgroup in a new user namespace, and lift its limits.
        let app = &plan.claim.spec;
        if users.is_none() && !app.has_host_users() && app.has_host_access(USERNS) {
            return Err(Failure::permanent(
                "the host access `userns` needs a node whose disk supports idmapped mounts",
            ));
        }
        let given = values::write(&self.opener, &plan.dir, &plan.values, owner)
            .map_err(Failure::retryable)?;
        failpoint::hit("values");
        let mut spec = plan.pod_spec(&roots, &given).map_err(Failure::permanent)?;
        prepare::complete(&mut spec.volumes, &plan.claim.spec, images);
        for bind in spec.containers.iter_mut().flat_map(|container| &mut container.binds) {
            bind.idmap &= mapped || !bind.source.starts_with(&plan.dir);
        }
        self.add_image_volumes(plan, users, &mut spec)?;
        crate::writable::prepare(plan, &spec, &paths, owner).map_err(Failure::retryable)?;
        if plan.claim.spec.has_host_access(sched::spec::host_access::ROOTFS) {
            let run = plan.dir.ancestors().nth(2).unwrap_or(&plan.dir);
            crate::host_access::split_root_mounts(&mut spec, &[&plan.disk, run]);
        }
        let layers = self.upper.join(&plan.claim.id);
        let scratch = prepare::scratch::Scratch {
            layers: &layers,
            slot: plan.slot,
            disk_bytes: space.disk_bytes,
            bounding: &self.bounding,
        };
        scratch.add(&plan.claim.spec, images, &mut spec).map_err(Failure::retryable)?;
        let volumes = plan.volumes_to_mount(&self.opener, images).map_err(Failure::retryable)?;
        let net = create_network(plan, users, overlay, conditions)?;
        Ok((Launch { spec, net, userns, ids: map }, volumes))
    }

    fn mount_and_launch(
        &self,
        plan: &Plan,
        launch: Launch,
        volumes: Vec<mounter::PodVolume>,
        conditions: Vec<Condition>,
    ) {
        let (claim, mounts) = (plan.claim.id.clone(), plan.network_mounts());
        self.background.run(move |background| {
            let mounted = volumes.into_iter().try_for_each(|v| mounts.mount(v, launch.ids));
            (background.submit)(Job::Resume(Box::new(move |worker| {
                let result =
                    mounted.map_err(Failure::retryable).and_then(|()| worker.launch(&launch));
                Some(JobResult::Prepared { claim, result, conditions })
            })));
        });
    }

    fn launch(&mut self, Launch { spec, net, userns, ids }: &Launch) -> Result<Shim, Failure> {
        let fds = PodFds {
            netns: Some(net.netns.as_fd()),
            tun: Some(net.tun.as_fd()),
            userns: userns.as_ref().map(|userns| (userns.as_fd(), *ids)),
        };
        let shim = self.zygote.spawn(spec, fds);
        failpoint::hit("shim");
        Ok(shim.map_err(PrepareError::Shim)?)
    }

    fn update_values(
        &self,
        dir: &Path,
        values: &[Value],
    ) -> Result<Vec<(String, i32)>, values::Error> {
        values::replace(&self.opener, dir, values)?;
        let with_signal =
            values.iter().filter_map(|value| Some((value, value.given.reload.as_ref()?)));
        let mut signals = Vec::new();
        for (value, signal) in with_signal {
            let unknown = || values::Error::UnknownSignal { name: signal.clone() };
            let number = abi::signal::number(signal).ok_or_else(unknown)?;
            let signal = (value.container.clone(), number);
            if !signals.contains(&signal) {
                signals.push(signal);
            }
        }
        Ok(signals)
    }

    /// The writable layer of a container: a tmpfs or a directory, with a quota where the disk
    /// supports that.
    fn upper(
        &self,
        plan: &Plan,
        space: Space,
        at: usize,
        container: &sched::spec::Container,
    ) -> Result<Upper, PrepareError> {
        let size_bytes = disk::allowed_bytes(container.disk_bytes, space.disk_bytes);
        match space.medium {
            Medium::Disk => {}
            Medium::Memory | Medium::MemoryForNow => return Ok(Upper::Tmpfs { size_bytes }),
            Medium::Refused(shortage) => {
                return Err(PrepareError::DiskFull { container: container.name.clone(), shortage });
            }
        }
        let dir = self.upper.join(&plan.claim.id).join(&container.name);
        let bounded = self.bounding == QuotaMode::Quota;
        let quota = bounded.then(|| disk::layer_quota(plan.slot, at, size_bytes));
        Ok(Upper::Disk { dir, quota })
    }

    fn survey(&self) -> imagefs::Result<Survey> {
        let since = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default();
        let ms = |at| u64::try_from(since(at).as_millis()).unwrap_or(u64::MAX);
        let images = self.store.list_used()?.into_iter().map(|(r, at)| (r, ms(at))).collect();
        let disk = nix::sys::statvfs::statvfs(self.store.root());
        // An unknown file system size imposes no limit.
        let disk_bytes = disk.map_or(u64::MAX, |d| d.blocks().saturating_mul(d.fragment_size()));
        Ok(Survey { images, disk_bytes })
    }

    /// References are removed first, so that after a power cut the next collection removes the
    /// orphaned data.
    fn collect(&self, digests: &[String], keep: &[ImageRecord]) -> imagefs::Result<u64> {
        let goes = |r: &&ImageRecord| digests.contains(&r.manifest_digest.to_string());
        for record in self.store.list()?.iter().filter(goes) {
            self.store.remove(&record.reference)?;
        }
        Ok(self.store.gc(keep)?.freed_bytes)
    }

    fn image(&self, digest: &str) -> Result<Image, PrepareError> {
        match Digest::from_str(digest).and_then(|parsed| self.store.get(&parsed)) {
            Ok(Some(image)) => Ok(image),
            Ok(None) => Err(PrepareError::ImageRemoved { digest: digest.to_owned() }),
            Err(error) => Err(PrepareError::Image { digest: digest.to_owned(), error }),
        }
    }

    /// Removes whatever exists of a pod, in an order that needs no retries. Missing parts are not
    /// errors.
    fn teardown(
        &mut self,
        claim: &str,
        dir: &Path,
        network: Option<(Arc<Overlay>, std::net::Ipv4Addr)>,
    ) -> Vec<String> {
        failpoint::hit("teardown");
        let mut left = Vec::new();
        if let Some((overlay, ip4)) = network {
            overlay.remove_pod(ip4);
        }
        // Kills what a vanished shim left behind.
        if let Some(cgroup) = &self.cgroup
            && let Err(error) = cgroup.remove_pod(claim)
        {
            left.push(format!("cannot remove the pod's cgroup: {error}"));
        }
        failpoint::hit("killed");
        let containers = dir.join("containers");
        for entry in fs::read_dir(&containers).into_iter().flatten().flatten() {
            if let Err(error) = self.mounts.release(&entry.path()) {
                left.push(format!("cannot unmount {}: {error}", entry.path().display()));
            }
        }
        if let Err(error) = values::remove(dir) {
            left.push(format!("cannot unmount the pod's secrets and configs: {error}"));
        }
        failpoint::hit("unmounted");
        if let Err(error) = ended::keep(dir) {
            left.push(format!("cannot keep the pod's logs: {error}"));
        }
        if left.is_empty() {
            for dir in [dir, &self.upper.join(claim)] {
                if let Err(error) = trash::discard(dir, &self.store.upper_trash()) {
                    left.push(format!("cannot remove {}: {error}", dir.display()));
                }
            }
        }
        left
    }
}

/// A pod on the node's network gets one too, in which the agent listens for it.
fn create_network(
    plan: &Plan,
    users: Option<BorrowedFd<'_>>,
    overlay: &Overlay,
    conditions: &mut Vec<Condition>,
) -> Result<PodNet, PrepareError> {
    let netns = users.filter(|_| plan.owns_network()).map(userns::network).transpose();
    let netns = netns.map_err(PrepareError::NetworkNamespace)?;
    let net = podnet::create(&PodConfig {
        netns: netns.map(Arc::new),
        ip4: plan.addr.ip4,
        ip6: plan.addr.ip6,
        mtu: overlay.mtu(),
        offload: true,
        multi_queue: overlay.has_workers(),
        low_ports: plan.low_ports(),
        resolver: true,
    })
    .map_err(PrepareError::Network)?;
    if let Some(lan) = &plan.claim.spec.lan {
        let config = plan.lan(lan).ok_or(PrepareError::Interface(lan.interface.clone()))?;
        podnet::add_lan(&net.netns, plan.addr.ip4, &config).map_err(PrepareError::Network)?;
    }
    failpoint::hit("network");
    let missing = net.missing.iter().map(ToString::to_string);
    conditions.extend(missing.map(|error| Condition::PodNetworkFeatureMissing { error }));
    let tun = net.tun.try_clone().map_err(PrepareError::Tun)?;
    overlay
        .add_pod(plan.addr, tun, plan.claim.spec.needs_fencing())
        .map_err(PrepareError::Overlay)?;
    failpoint::hit("overlay");
    Ok(net)
}

/// Creates the pod's directory and its small files.
fn write_files(plan: &Plan, peers: &[u8], space: Space) -> Result<(), PrepareError> {
    let make = |dir: &Path| fs::create_dir_all(dir).map_err(PrepareError::file("create", dir));
    make(&plan.dir)?;
    failpoint::hit("directory");
    make(&plan.info_dir())?;
    // The checkpoint comes first, so that a later agent can identify any leftovers.
    let checkpoint = serde_json::to_vec(&plan.checkpoint())
        .map_err(io::Error::from)
        .map_err(PrepareError::file("write", &plan.dir.join(CHECKPOINT_NAME)))?;
    let write = |name: &str, bytes: &[u8]| {
        let path = plan.dir.join(name);
        abi::file::replace(&path, bytes).map_err(PrepareError::file("write", &path))
    };
    write(CHECKPOINT_NAME, &checkpoint)?;
    if space.medium == Medium::MemoryForNow {
        tracing::warn!(pod = %plan.claim.pod_name(), "the disk is full; this pod keeps its writable \
            layers, scratch volumes and logs in memory until it is replaced");
    } else if let Err(error) = logs::place(&plan.disk, &plan.dir) {
        tracing::warn!(%error, "cannot store pod logs on disk; they will be lost at a reboot");
    }
    let [hostname, resolv_conf] = OWN_FILES;
    write(hostname, format!("{}\n", plan.hostname()).as_bytes())?;
    match plan.has_host_network() {
        true => write(resolv_conf, &fs::read("/etc/resolv.conf").unwrap_or_default())?,
        false => write(resolv_conf, plan.resolv_conf().as_bytes())?,
    }
    let path = plan.info_dir().join(PEERS_NAME);
    abi::file::replace(&path, peers).map_err(PrepareError::file("write", &path))?;
    for container in &plan.claim.spec.containers {
        make(&plan.container_dir(&container.name))?;
    }
    Ok(())
}

/// Replaces these files, and returns the claims for which that failed.
fn write_peer_files(files: &[(String, PathBuf, Text)]) -> Vec<String> {
    let mut failed = Vec::new();
    for (claim, path, text) in files {
        if let Err(error) = abi::file::replace(path, text) {
            // Its pod may have been torn down meanwhile.
            if error.kind() != io::ErrorKind::NotFound {
                tracing::warn!(path = %path.display(), %error, "cannot update the file that gives \
                    a pod the addresses of its peers");
            }
            failed.push(claim.clone());
        }
    }
    failed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_files_are_replaced_and_failures_are_returned() {
        let dir = scratch::temp_dir("tell");
        let path = dir.join(PEERS_NAME);
        let text = |text: &str| Text::from(text.as_bytes());
        let gone = dir.join("gone").join(PEERS_NAME);
        let files = |t: &str| {
            vec![("c1".into(), gone.clone(), text(t)), ("c2".into(), path.clone(), text(t))]
        };
        assert_eq!(write_peer_files(&files("a longer one")), ["c1"]);
        assert_eq!(write_peer_files(&files("new")), ["c1"]);
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "nothing beside it");
        fs::remove_dir_all(&dir).unwrap();
    }
}
