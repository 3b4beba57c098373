//! A fake machine: the worker, the fetcher and the shims, without containers.

use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use compact::BTreeMap;
use containers::shim::fake::{FakeShim, Reply, Request};
use containers::shim::{ContainerState, ContainerStatus, Exit, PodPhase, PodStatus, Shim};
use fetch::{FetchError, FetchResult};
use imagefs::ImageRecord;
use pods::worker::{CHECKPOINT_NAME, Job, JobResult, Survey};

/// It completes every job at once, unless the test sets a failure.
#[derive(Default)]
pub(crate) struct FakeMachine {
    /// By claim.
    pub(crate) pods: BTreeMap<String, FakePod>,
    /// Failures for the next pods.
    pub(crate) refuses: Vec<pods::Failure>,
    /// Failures for the next fetches.
    pub(crate) lacks: Vec<String>,
    /// The fetches so far.
    pub(crate) orders: Vec<fetch::Order>,
    /// Space that has to be freed before the next fetch succeeds.
    pub(crate) lacks_bytes: u64,
    /// The kernel's refusal of published ports, as an errno.
    pub(crate) refuses_ports: Option<i32>,
    /// The number of firewall updates.
    pub(crate) publishes: u32,
    /// The firewall's port mappings.
    pub(crate) published: Vec<netshim::nft::PortMapping>,
    /// The last peers file of each claim.
    pub(crate) told: BTreeMap<String, String>,
    /// Updated secrets and configs: claim, container, name.
    pub(crate) given: Vec<(String, String, String)>,
    /// Images that were removed, by digest.
    pub(crate) collected: Vec<String>,
    /// Images in the store and when they were used last, in milliseconds since 1970.
    pub(crate) images: Vec<(ImageRecord, u64)>,
    /// Containers neither start nor stop unless the test makes them.
    pub(crate) by_hand: bool,
}

pub(crate) struct FakePod {
    shim: FakeShim,
    pub(crate) containers: Vec<String>,
    /// The requests to its shim, except those for its status.
    pub(crate) asked: Vec<(Request, Vec<OwnedFd>)>,
    pub(crate) phase: PodPhase,
    /// Its shim answers nothing.
    pub(crate) hangs: bool,
}

impl FakeMachine {
    pub(super) fn work(&mut self, job: Job) -> Option<JobResult> {
        match job {
            Job::Prepare { plan, peers, .. } => {
                let claim = plan.claim.id.clone();
                self.told.insert(claim.clone(), String::from_utf8(peers.to_vec()).unwrap());
                let result = if self.refuses.is_empty() {
                    std::fs::create_dir_all(&plan.dir).unwrap();
                    let checkpoint = plan.checkpoint();
                    let json = serde_json::to_vec(&checkpoint).unwrap();
                    std::fs::write(plan.dir.join(CHECKPOINT_NAME), json).unwrap();
                    let (shim, containers) =
                        (FakeShim::listen(&plan.dir).unwrap(), checkpoint.containers);
                    let (asked, phase) = (Vec::new(), PodPhase::Starting);
                    self.pods.insert(
                        claim.clone(),
                        FakePod { shim, containers, asked, phase, hangs: false },
                    );
                    Ok(Shim::attach(&plan.dir).unwrap())
                } else {
                    Err(self.refuses.remove(0))
                };
                Some(JobResult::Prepared { claim, result, conditions: Vec::new() })
            }
            Job::Teardown { claim, dir, .. } => {
                self.pods.remove(&claim);
                pods::ended::keep(&dir).unwrap();
                let _ = std::fs::remove_dir_all(dir);
                Some(JobResult::TornDown { claim, left: Vec::new() })
            }
            Job::CheckStorage { claim, .. } => {
                Some(JobResult::StorageChecked { claim, problem: None, is_final: true })
            }
            // The walk for evictions comes if the test machine's own disk is nearly full.
            Job::Resume(_) => Some(JobResult::FilesMeasured(Vec::new())),
            Job::Call(_) => unreachable!("only the real worker takes these"),
            Job::WriteValues { claim, values, .. } => {
                let given = values.iter().map(|v| (v.container.clone(), v.given.name.clone()));
                self.given.extend(given.map(|(container, name)| (claim.clone(), container, name)));
                Some(JobResult::ValuesWritten {
                    claim,
                    signals: Ok(vec![("main".into(), nix::libc::SIGHUP)]),
                })
            }
            Job::Survey => {
                let images = self.images.clone();
                Some(JobResult::Surveyed(Ok(Survey { images, disk_bytes: 1 << 40 })))
            }
            Job::Collect { digests, .. } => {
                self.images.retain(|(i, _)| !digests.contains(&i.manifest_digest.to_string()));
                self.collected.extend(digests);
                Some(JobResult::Collected(Ok(1)))
            }
            Job::Used { .. } => None,
            Job::WritePeerFiles { files } => {
                let texts = files.into_iter().map(|(claim, _, text)| (claim, text.to_vec()));
                let texts = texts.map(|(claim, text)| (claim, String::from_utf8(text).unwrap()));
                self.told.extend(texts);
                Some(JobResult::PeerFilesWritten { failed: Vec::new() })
            }
            Job::AdmitToHost { .. } => None,
            Job::Publish(ports) => {
                self.publishes += 1;
                if let Some(errno) = self.refuses_ports {
                    let errno = std::io::Error::from_raw_os_error(errno);
                    let error =
                        netshim::Error::Netlink { op: "write", object: "ports".into(), errno };
                    return Some(JobResult::Published(Err(error)));
                }
                let in_use = netshim::listening::in_use(&ports);
                self.published = ports.iter().flat_map(|port| port.without(&in_use)).collect();
                Some(JobResult::Published(Ok(in_use)))
            }
        }
    }

    pub(super) fn fetch(&mut self, order: &fetch::Order) -> FetchResult {
        let digest = order.record.manifest_digest.to_string();
        self.orders.push(order.clone());
        let lacks_bytes = std::mem::take(&mut self.lacks_bytes);
        let image = order.record.reference.clone();
        let result = match self.lacks.pop() {
            Some(message) => Err(FetchError::Registry { image, message }),
            None if lacks_bytes > 0 => {
                Err(FetchError::DiskFull { image, explanation: "the disk is full".into() })
            }
            None => Ok("a registry".into()),
        };
        FetchResult { digest, received_bytes: 1, lacks_bytes, result }
    }

    /// Lets the shims answer. Returns true if any did.
    pub(super) fn play(&mut self) -> bool {
        let by_hand = self.by_hand;
        let busy: Vec<bool> = self.pods.values_mut().map(|pod| pod.play(by_hand)).collect();
        busy.contains(&true)
    }
}

impl FakePod {
    pub(crate) fn say(&mut self, reply: Reply) {
        self.say_with(reply, &[]);
    }

    /// Sends a reply with descriptors.
    pub(crate) fn say_with(&mut self, reply: Reply, fds: &[&OwnedFd]) {
        let fds: Vec<BorrowedFd<'_>> = fds.iter().map(|fd| fd.as_fd()).collect();
        self.shim.say(&reply, &fds).unwrap();
    }

    fn status(&self) -> PodStatus {
        let state = match self.phase {
            PodPhase::Starting => ContainerState::Waiting,
            PodPhase::Stopped => ContainerState::Done,
            _ => ContainerState::Running { pid: 1, ready: true },
        };
        let container = |name: &String| ContainerStatus {
            name: name.clone(),
            state,
            restarts: 0,
            last_exit: None,
            last_failure: None,
            log_dropped_bytes: 0,
        };
        PodStatus {
            id: "fake".into(),
            shim_pid: 1,
            phase: self.phase,
            ready: self.phase == PodPhase::Running,
            containers: self.containers.iter().map(container).collect(),
            conditions: Vec::new(),
        }
    }

    fn play(&mut self, by_hand: bool) -> bool {
        let mut busy = false;
        if self.hangs {
            return busy;
        }
        while let Ok(Some((request, fds))) = self.shim.asked() {
            busy = true;
            match request {
                Request::Status => self.say(Reply::Status(self.status())),
                Request::Fds => self.say(Reply::Fds { netns: false, tun: false, userns: false }),
                Request::Stop { .. } if !by_hand => self.end(0),
                Request::Quit => self.shim.hang_up(),
                _ => {}
            }
            if !matches!(request, Request::Status | Request::Fds) {
                self.asked.push((request, fds));
            }
        }
        if self.phase == PodPhase::Starting && !by_hand {
            busy = true;
            self.start();
        }
        busy
    }

    /// All its containers run and are ready.
    pub(crate) fn start(&mut self) {
        self.phase = PodPhase::Running;
        for container in self.containers.clone() {
            self.say(Reply::Started { container: container.clone(), pid: 1, restarts: 0 });
            self.say(Reply::Ready { container, ready: true, pod_ready: true });
        }
    }

    /// All its containers end with this code, and none starts again.
    pub(crate) fn end(&mut self, code: i32) {
        self.phase = PodPhase::Stopped;
        for container in self.containers.clone() {
            let exit = Exit { code: Some(code), signal: None, oom: false };
            self.say(Reply::Exited { container, exit, restart_in_ms: None });
        }
        self.say(Reply::Stopped);
    }

    /// Drops the connection to the agent.
    pub(super) fn lose_agent(&mut self) {
        self.shim.hang_up();
    }
}
