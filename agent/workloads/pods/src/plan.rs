//! Builds a shim's pod spec from a claim and its images: names, environment, limits and mounts. No
//! IO.

use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;

use compact::BTreeMap;
use containers::grants::Grants;
use containers::pod::{Bind, ContainerSpec, Device, File, PodSpec, Volume};
use containers::userns::IdMap;
use imagefs::Image;
use netshim::ipam::PodAddr;
use sched::spec::{self, host_access};
use serde::{Deserialize, Serialize};

mod container;

use storage::volumes::prepare::{self, scratch};

use crate::cdi::{Inventory, UnknownDevice};
use crate::grants::HOST_TOOLS;
use crate::network_volumes::NetworkVolume;
use crate::values::{self, Environment, Value};
use crate::writable::WritableFile;

/// The directory in a pod where the node publishes `peers.json`.
pub const INFO_TARGET: &str = "/run/quelea";
/// Docker's default `PATH`, for images that set none.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Why no pod can be built from a plan.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "internal error: devices are assigned to container {container}, \
        which is not in the pod's spec"
    )]
    UnknownContainer { container: String },
    #[error("container {container}: {error}")]
    Container { container: String, error: ContainerError },
    #[error(transparent)]
    HostAccess(containers::Error),
    #[error(
        "a pod with this host access has no user namespace, and cannot use the files of an NFS or \
         SMB volume; mount the share on the node, and use a host path"
    )]
    HostUsersOnShare,
}

/// Why one container cannot be built.
#[derive(Debug, thiserror::Error)]
pub enum ContainerError {
    #[error(transparent)]
    Device(#[from] UnknownDevice),
    #[error("neither the spec nor the image {image} has a command to run; set `command`")]
    NoCommand { image: String },
    #[error("the spec sets neither `image` nor `exec`")]
    NoProgram,
    /// The program of `exec` is not granted.
    #[error("{0} (`exec` runs only programs allowed by `host_tools` under [grants] in node.toml)")]
    HostTool(containers::Error),
    /// A device or a seccomp profile is not granted.
    #[error(transparent)]
    Grant(containers::Error),
    #[error("{device} is a device: mount it below /dev, not at {target}")]
    DeviceOutsideDev { device: PathBuf, target: String },
    #[error("env.{name}: {error}")]
    Template { name: String, error: spec::ValueError },
    #[error("unknown Linux capability {name}")]
    UnknownCapability { name: String },
    #[error("unknown resource limit (rlimit) {name}")]
    UnknownRlimit { name: String },
    #[error("unknown stop signal {name}")]
    UnknownSignal { name: String },
}

impl ContainerError {
    fn of(self, container: &str) -> Error {
        Error::Container { container: container.to_owned(), error: self }
    }
}

/// The record by which a restarted agent recognises a pod: `kept.json` in the pod's directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PodCheckpoint {
    /// The claim's record when it was started.
    pub record: sched::ClaimRecord,
    pub addr: PodAddr,
    /// Its user namespace slot.
    pub slot: u32,
    /// Names of its containers.
    pub containers: Vec<String>,
    /// The main containers. It is empty if an older agent wrote this, and then all are main.
    #[serde(default)]
    pub mains: Vec<String>,
    /// The pod can complete, because none of its main containers is always restarted.
    #[serde(default)]
    pub ends: bool,
    /// The time that a stop takes with each container's own grace period; 0 if an older agent wrote
    /// this.
    #[serde(default)]
    pub grace_ms: u64,
    /// Manifest digests of its images; none where an older agent wrote this.
    #[serde(default)]
    pub images: Vec<String>,
    /// The disk limit of each container that has one.
    #[serde(default)]
    pub disk: BTreeMap<String, u64>,
    /// Its scratch volumes, each with its size if the spec gives one.
    #[serde(default)]
    pub scratch: BTreeMap<String, Option<u64>>,
    #[serde(default)]
    pub has_network_volumes: bool,
    /// See [`written_volumes`]; `None` if an older agent wrote this.
    #[serde(default)]
    pub writes: Option<Vec<String>>,
    #[serde(default)]
    pub host_access: Box<[String]>,
    #[serde(default)]
    pub writable: Vec<WritableFile>,
}

/// The named volumes that a pod of this spec can write, as `NAMESPACE/NAME`.
pub fn written_volumes(spec: &sched::Spec) -> Vec<String> {
    let written = spec.volumes.iter().filter(|volume| spec.writes(volume));
    let owners = written.filter_map(|volume| volume.owner(&spec.namespace));
    owners.map(|owner| format!("{}/{}", owner.namespace, owner.app)).collect()
}

impl PodCheckpoint {
    pub fn has_host_access(&self, word: &str) -> bool {
        self.host_access.iter().any(|own| own == word)
    }

    /// Whether this is a main container.
    pub fn is_main(&self, container: &str) -> bool {
        self.mains.is_empty() || self.mains.iter().any(|name| name == container)
    }
}

/// The node's name, address and labels, as pods see them.
#[derive(Clone, Debug)]
pub struct Place {
    pub node: String,
    pub address: IpAddr,
    pub api_port: u16,
    pub labels: BTreeMap<String, String>,
}

/// Everything needed to create a pod.
#[derive(Clone, Debug)]
pub struct Plan {
    pub claim: sched::Claim,
    pub dir: PathBuf,
    pub addr: PodAddr,
    /// Its user namespace slot.
    pub slot: u32,
    pub place: Place,
    /// Its cgroup and its shim's, where the machine has cgroups.
    pub cgroups: Option<(PathBuf, PathBuf)>,
    /// The host resources that the pod may use.
    pub grants: Arc<Grants>,
    /// A directory on the disk whose bandwidth is limited.
    pub disk: PathBuf,
    /// Secrets and configs, still sealed.
    pub values: Vec<Value>,
    /// The epoch of the slot's volume files; see [`sched::record::Files`].
    pub epoch: u64,
    /// By their names in the spec.
    pub network_volumes: BTreeMap<String, NetworkVolume>,
    pub task: TaskMounts,
}

/// Mounts that the node adds to those of a system app: the files of a backup, or BIRD's.
#[derive(Clone, Debug, Default)]
pub struct TaskMounts {
    pub binds: Vec<Bind>,
    /// A volume whose files the pod reads, and the path at which it sees them.
    pub network: Option<(NetworkVolume, String)>,
    /// A bind may be on a file server, which stores the pod's host ids.
    pub needs_fixed_ids: bool,
}

impl Plan {
    /// `None` if the node does not grant the interface.
    pub(crate) fn lan(&self, lan: &sched::spec::Lan) -> Option<netshim::podnet::LanConfig> {
        let sched::spec::Lan { address, gateway, .. } = *lan;
        // As in Docker. It is the same on every node, so neighbours' caches stay right.
        let [a, b, c, d] = address.0.octets();
        let mac = (!lan.is_ipvlan).then(|| lan.mac.unwrap_or([0x02, 0x42, a, b, c, d]));
        let parent = self.grants.interfaces.get(&lan.interface)?.clone();
        Some(netshim::podnet::LanConfig { parent, address, gateway, mac })
    }

    /// The digest part of a container's `image`, `REFERENCE@DIGEST`.
    pub fn digest_of(image: &str) -> &str {
        image.rsplit_once('@').map_or(image, |(_, digest)| digest)
    }

    /// Gives containers the counted devices that were assigned to them. `assigned` maps a
    /// container's name to qualified device names such as `nvidia.com/gpu=0`.
    ///
    /// # Errors
    /// A container or a device does not exist. The plan is unchanged.
    pub fn assign_devices(
        &mut self,
        inventory: &Inventory,
        assigned: &BTreeMap<String, Vec<String>>,
    ) -> Result<(), Error> {
        let mut edits = BTreeMap::new();
        for (container, devices) in assigned {
            if !self.claim.spec.containers.iter().any(|c| c.name == *container) {
                return Err(Error::UnknownContainer { container: container.clone() });
            }
            let resolved = inventory.resolve(devices);
            let resolved = resolved.map_err(|e| ContainerError::from(e).of(container))?;
            edits.insert(container.clone(), resolved);
        }
        if edits != self.grants.assigned {
            Arc::make_mut(&mut self.grants).assigned = edits;
        }
        Ok(())
    }

    /// Admission has checked the grants, but one may have been withdrawn since.
    pub(crate) fn check_host_access(&self) -> Result<(), Error> {
        let mut words = self.claim.spec.host_access.iter();
        words.try_for_each(|word| self.grants.check_access(word)).map_err(Error::HostAccess)?;
        let has_share = self.all_network_volumes().any(NetworkVolume::stores_host_ids);
        if has_share && self.claim.spec.has_host_users() {
            Err(Error::HostUsersOnShare)
        } else {
            Ok(())
        }
    }

    pub(crate) fn has_host_network(&self) -> bool {
        self.claim.spec.has_host_access(host_access::NETWORK)
    }

    /// The addresses on which its programs can listen.
    fn addresses(&self) -> [IpAddr; 2] {
        match self.has_host_network() {
            true => [self.place.address; 2],
            false => [self.addr.ip4.into(), self.addr.ip6.into()],
        }
    }

    fn gateway(&self) -> Ipv4Addr {
        let [a, b, c, _] = self.addr.ip4.octets();
        Ipv4Addr::new(a, b, c, 1)
    }

    /// The host ids of its users; `None` if its slot does not exist.
    pub fn id_map(&self) -> Option<IdMap> {
        if self.claim.spec.has_host_users() {
            return Some(IdMap { outside: 0, len: IdMap::RANGE });
        }
        let is_fixed = self.task.needs_fixed_ids
            || self.all_network_volumes().any(NetworkVolume::stores_host_ids);
        IdMap::slot(if is_fixed { mounter::ID_SLOT } else { self.slot })
    }

    /// Whether the pod may bind ports below 1024. Its network namespace belongs to the host's user
    /// namespace, where the pod's capabilities have no effect, so a sysctl grants this for all its
    /// containers.
    pub fn low_ports(&self) -> bool {
        self.any_has("NET_BIND_SERVICE")
    }

    /// Whether the pod's user namespace must own its network namespace, which network capabilities
    /// need to take effect.
    pub fn owns_network(&self) -> bool {
        self.any_has("NET_ADMIN") || self.any_has("NET_RAW")
    }

    fn any_has(&self, capability: &str) -> bool {
        let wanted =
            containers::pod::Caps::named(capability).unwrap_or(containers::pod::Caps::NONE);
        let has =
            |c: &spec::Container| container::caps(c).is_ok_and(|caps| caps.with(wanted) == caps);
        self.claim.spec.containers.iter().any(has)
    }

    /// Manifest digests, one for each container and volume that has an image.
    pub fn images(&self) -> Vec<String> {
        let containers = self.claim.spec.containers.iter().filter(|c| c.exec.is_none());
        let volumes = self.claim.spec.volumes.iter().flat_map(|volume| &volume.image);
        containers
            .map(|c| &c.image)
            .chain(volumes)
            .map(|it| Self::digest_of(it).to_owned())
            .collect()
    }

    /// The checkpoint for a later agent.
    pub fn checkpoint(&self) -> PodCheckpoint {
        PodCheckpoint {
            record: self.claim.record.clone(),
            addr: self.addr,
            slot: self.slot,
            containers: self.claim.spec.containers.iter().map(|c| c.name.clone()).collect(),
            mains: self
                .claim
                .spec
                .containers
                .iter()
                .filter(|c| c.role == spec::Role::Main)
                .map(|c| c.name.clone())
                .collect(),
            ends: self.claim.spec.ends(),
            grace_ms: self.claim.spec.grace_ms(),
            images: self.images(),
            disk: self
                .claim
                .spec
                .containers
                .iter()
                .filter_map(|c| Some((c.name.clone(), c.disk_bytes?)))
                .collect(),
            scratch: scratch::volumes(&self.claim.spec)
                .map(|volume| (volume.name.clone(), volume.bound()))
                .collect(),
            has_network_volumes: self.all_network_volumes().next().is_some(),
            writes: Some(written_volumes(&self.claim.spec)),
            host_access: self.claim.spec.host_access.clone(),
            writable: self
                .values
                .iter()
                .filter_map(|value| WritableFile::of(self, value))
                .collect(),
        }
    }

    /// The pod's persistent volumes.
    pub fn volumes(&self) -> prepare::PodVolumes<'_> {
        let (spec, slot) = (&*self.claim.spec, self.claim.record.slot);
        prepare::PodVolumes { state: &self.disk, spec, slot }
    }

    /// The directory of one container.
    pub fn container_dir(&self, container: &str) -> PathBuf {
        self.dir.join("containers").join(container)
    }

    /// The directory that the pod sees at [`INFO_TARGET`].
    pub fn info_dir(&self) -> PathBuf {
        self.dir.join("info")
    }

    /// `/etc/hosts`.
    pub fn hosts(&self) -> String {
        // The first name is what `hostname -f` prints.
        let host = self.hostname();
        let domain = self.claim.spec.domainname.as_deref().map(|domain| self.filled(domain));
        let name = match (domain, host.split_once('.')) {
            (Some(domain), _) => format!("{host}.{domain} {host}"),
            (None, Some((short, _))) => format!("{host} {short}"),
            (None, None) => host.clone(),
        };
        let mut text = "127.0.0.1 localhost\n::1 localhost ip6-localhost\n".to_owned();
        for ip in self.addresses().iter().take(if self.claim.spec.strict_names { 1 } else { 2 }) {
            text.push_str(&format!("{ip} {name}\n"));
        }
        for (name, ip) in &self.claim.spec.hosts {
            let ip =
                if *ip == host_access::GATEWAY_PLACEHOLDER { self.gateway().into() } else { *ip };
            text.push_str(&format!("{ip} {name}\n"));
        }
        text
    }

    /// `/etc/resolv.conf`: the node's name server, at the gateway's address. Short names need no
    /// search list there.
    pub fn resolv_conf(&self) -> String {
        format!("nameserver {}\n", self.gateway())
    }

    /// The pod's host name: the spec's, or its name with a dash for the dot, in at most 63 bytes
    /// (RFC 1123).
    pub fn hostname(&self) -> String {
        let own = self.claim.spec.hostname.as_deref().map(|name| self.filled(name));
        let own = own.or_else(|| self.has_host_network().then(|| self.place.node.clone()));
        own.filter(|name| !name.is_empty()).unwrap_or_else(|| host_name(&self.claim.pod_name()))
    }

    fn filled(&self, text: &str) -> String {
        spec::template::fill(text, |name| self.lookup(name))
    }

    /// Builds the shim's spec from each container's image and mounted root, given in the spec's
    /// order. The worker adds the mounts of scratch volumes.
    ///
    /// # Errors
    /// The first container that cannot be built.
    pub fn pod_spec(
        &self,
        roots: &[Option<(Image, PathBuf)>],
        given: &Environment,
    ) -> Result<PodSpec, Error> {
        let mut pod = PodSpec::new(self.claim.id.clone(), self.dir.clone());
        pod.hostname = self.hostname();
        if let Some((cgroup, shim_cgroup)) = &self.cgroups {
            pod.cgroup = Some(cgroup.clone());
            pod.shim_cgroup = Some(shim_cgroup.clone());
        }
        // The pod's weight applies among pods, and the containers' weights within it.
        pod.resources.cpu_weight = Some(container::cpu_weight(self.claim.spec.cpu_milli()));
        pod.host_network = self.has_host_network();
        pod.host_pid = self.claim.spec.has_host_access(host_access::PID);
        pod.share_pid = self.claim.spec.share_pid && !pod.host_pid;
        pod.sysctls = self.claim.spec.sysctls.clone().into_iter().collect();
        pod.addresses = match pod.host_network {
            true => vec![self.place.address, Ipv4Addr::LOCALHOST.into()],
            false => self.addresses().into(),
        };
        let volume = |v: &spec::Volume| Volume {
            name: v.name.clone(),
            // Default sizes and the owners depend on the machine: see `prepare::complete`.
            size_bytes: v.size_bytes,
            // As /tmp: containers may run as different users.
            mode: 0o1777,
            owner: (0, 0),
            is_shared: v.propagate,
        };
        let in_memory = |v: &&spec::Volume| v.kind == spec::VolumeKind::Empty;
        pod.volumes = self.claim.spec.volumes.iter().filter(in_memory).map(volume).collect();
        for (container, root) in self.claim.spec.containers.iter().zip(roots) {
            let spec_of_container = self.container(container, root.as_ref(), given);
            let mut spec_of_container = spec_of_container.map_err(|e| e.of(&container.name))?;
            spec_of_container.volumes.retain(|m| pod.volumes.iter().any(|v| v.name == m.volume));
            for (name, value) in given.of(&container.name) {
                spec_of_container.env.retain(|(other, _)| other != name);
                spec_of_container.env.push((name.to_owned(), value.to_owned()));
            }
            for edits in self.grants.assigned.get(&container.name).into_iter().flatten() {
                edits.apply(&mut spec_of_container);
            }
            pod.containers.push(spec_of_container);
        }
        Ok(pod)
    }

    fn container(
        &self,
        from: &spec::Container,
        root: Option<&(Image, PathBuf)>,
        given: &Environment,
    ) -> Result<ContainerSpec, ContainerError> {
        let lookup = |name: &str| match name.strip_prefix(spec::template::VARIABLE) {
            Some(variable) => {
                let found = given.of(&from.name).filter(|(name, _)| *name == variable).last();
                found.map(|(_, value)| value.to_owned())
            }
            None => self.lookup(name),
        };
        let from = &container::filled(from, lookup);
        let image = root.map(|(image, _)| image);
        let mut container = match (root, &from.exec) {
            (Some((image, root)), _) => {
                let argv = container::argv(from, image);
                if argv.is_empty() {
                    let image = image.record.reference.clone();
                    return Err(ContainerError::NoCommand { image });
                }
                ContainerSpec::new(from.name.clone(), root, argv)
            }
            (None, Some(argv)) => self
                .grants
                .host_workload(&from.name, [HOST_TOOLS], argv)
                .map_err(ContainerError::HostTool)?,
            (None, None) => return Err(ContainerError::NoProgram),
        };
        container::fill(&mut container, from, image, &self.grants, &self.disk)?;
        // The members of a cluster pace each other by it, as by `initialDelaySeconds`.
        let is_ordered = self.claim.spec.ordered != spec::Order::Never;
        if let Some(ready) = container.ready.as_mut().filter(|_| is_ordered) {
            ready.delay_ms = ready.start_grace_ms;
        }
        container.oom_score_adj = container::oom_score_adj(from, self.claim.spec.place.priority);
        container.env = self.env(from, image, lookup)?;
        container.groups.extend(self.claim.spec.fs_group.map(|group| group.to_string()));
        for bind in self.volumes().binds(from) {
            // Devices do not work through a bind mount, so a granted one gets a node of its own.
            let is_device = bind.subpath.is_none()
                && bind.source.to_str().is_some_and(|s| self.grants.devices.contains_key(s));
            match bind.target.strip_prefix("/dev/").filter(|_| is_device) {
                Some(name) => {
                    let (name, read_only) = (name.to_owned(), bind.read_only);
                    container.devices.push(Device { name, source: bind.source, read_only });
                }
                None if is_device => {
                    let (device, target) = (bind.source, bind.target);
                    return Err(ContainerError::DeviceOutsideDev { device, target });
                }
                None => container.binds.push(self.creating(bind)),
            }
        }
        container.granted.clone_from(&self.grants.directories);
        container.closed.clone_from(&self.grants.closed);
        container.binds.extend(self.network_binds(from));
        container.binds.extend(self.binds());
        container.binds.extend(self.task.binds.iter().cloned().chain(self.task_network_bind()));
        // Each container gets its own copy, which programs may append to.
        container.files.push(File { target: "/etc/hosts".into(), text: self.hosts() });
        container.binds.extend(values::binds(&self.dir, &from.name, &self.values));
        Ok(container)
    }

    /// With `create`, a host path becomes a subpath of its granted directory, which a launch makes.
    fn creating(&self, bind: Bind) -> Bind {
        let mut created =
            self.claim.spec.volumes.iter().filter(|it| it.create).flat_map(|it| &it.path);
        let above = self.grants.directories.iter().filter(|dir| bind.source.starts_with(dir)).max();
        let above =
            above.filter(|dir| **dir != bind.source && created.any(|path| bind.source == *path));
        let Some(source) = above.cloned() else { return bind };
        let mut rest = bind.source.strip_prefix(&source).unwrap_or(&bind.source).to_owned();
        rest.extend(&bind.subpath);
        Bind { source, subpath: Some(rest.display().to_string()), ..bind }
    }

    fn env(
        &self,
        from: &spec::Container,
        image: Option<&Image>,
        lookup: impl Fn(&str) -> Option<String>,
    ) -> Result<Vec<(String, String)>, ContainerError> {
        let mut env = BTreeMap::from([("PATH".to_owned(), DEFAULT_PATH.to_owned())]);
        for pair in image.iter().flat_map(|image| &image.config.env) {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            env.insert(name.to_owned(), value.to_owned());
        }
        for (name, value) in &from.env {
            let value = spec::template::render(value, &lookup)
                .map_err(|error| ContainerError::Template { name: name.clone(), error })?;
            env.insert(name.clone(), value);
        }
        let ours = [
            ("HOSTNAME", self.hostname()),
            ("QUELEA_POD", self.claim.pod_name()),
            ("QUELEA_SLOT", self.claim.record.slot.to_string()),
            ("QUELEA_POD_IP", self.addresses()[0].to_string()),
            ("QUELEA_POD_IP6", self.addr.ip6.to_string()),
            ("QUELEA_NODE", self.place.node.clone()),
            ("QUELEA_ROW", self.label("row")),
            ("QUELEA_RACK", self.label("rack")),
        ];
        env.extend(ours.map(|(name, value)| (name.to_owned(), value)));
        if self.claim.spec.has_host_access(host_access::API) {
            let api = std::net::SocketAddr::new(self.place.address, self.place.api_port);
            env.insert("QUELEA_API".to_owned(), format!("{}@{api}", self.place.node));
        }
        if from.stdin == spec::Stdin::Terminal {
            env.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
        }
        env.retain(|name, _| !name.is_empty());
        Ok(env.into_iter().collect())
    }

    fn label(&self, name: &str) -> String {
        self.place.labels.get(name).cloned().unwrap_or_default()
    }

    fn lookup(&self, name: &str) -> Option<String> {
        Some(match name {
            "pod.name" => self.claim.pod_name(),
            "pod.ip" => self.addresses()[0].to_string(),
            "pod.slot" => self.claim.record.slot.to_string(),
            "node.name" => self.place.node.clone(),
            "app.name" => self.claim.spec.app.clone(),
            "app.namespace" => self.claim.spec.namespace.clone(),
            "app.generation" => self.claim.record.generation.to_string(),
            _ => self.label(name.strip_prefix("node.")?),
        })
    }

    fn binds(&self) -> Vec<Bind> {
        // The files in /etc are writable, because installers and VPN clients edit them. They are
        // private to the pod.
        let file = |name: &str, target: &str| Bind {
            source: self.dir.join(name),
            subpath: None,
            target: target.to_owned(),
            read_only: !target.starts_with("/etc/"),
            idmap: true,
            managed: false,
        };
        vec![
            file("hostname", "/etc/hostname"),
            file("resolv.conf", "/etc/resolv.conf"),
            file("info", INFO_TARGET),
        ]
    }
}

/// Replicas differ in the part after the dot, so a long name loses the end of the app's name first.
/// For a daemon on a node with a long name, the start of the node's name is cut too.
fn host_name(pod: &str) -> String {
    const BYTES_MAX: usize = 63;
    let (app, of) = pod.split_once('.').unwrap_or((pod, ""));
    // One letter of the app and the dash stay.
    let of = of.get(of.len().saturating_sub(BYTES_MAX - 2)..).unwrap_or(of);
    let app = app.get(..BYTES_MAX - 1 - of.len()).unwrap_or(app);
    format!("{}-{}", app.trim_end_matches('-'), of.trim_start_matches('-'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replicas_of_an_app_with_a_long_name_have_host_names_of_their_own() {
        assert_eq!(host_name("web.0"), "web-0");
        let long = "a".repeat(63);
        assert_eq!(host_name(&format!("{long}.12")), format!("{}-12", "a".repeat(60)));
        assert_eq!(host_name(&format!("{}-b.0", "a".repeat(60))), format!("{}-0", "a".repeat(60)));
        assert_eq!(host_name(&format!("web.{}n2", "n".repeat(61))).len(), 63);
        assert!(host_name(&format!("web.{}n2", "n".repeat(61))).ends_with("nn2"));
    }

    #[test]
    fn the_digest_is_what_follows_the_at() {
        assert_eq!(Plan::digest_of("reg/a:1@sha256:00"), "sha256:00");
        assert_eq!(Plan::digest_of("a"), "a");
    }

    /// An upgraded agent that could not read the checkpoint would treat the pod as terminated.
    #[test]
    fn an_older_builds_checkpoint_is_readable() {
        let ip6 = std::net::Ipv6Addr::LOCALHOST;
        let kept = PodCheckpoint {
            writable: Vec::new(),
            record: sched::ClaimRecord { app: "web".into(), ..Default::default() },
            addr: PodAddr { ip4: [10, 0, 0, 2].into(), ip6 },
            slot: 1,
            containers: vec!["c".into()],
            mains: Vec::new(),
            ends: false,
            grace_ms: 0,
            images: Vec::new(),
            disk: BTreeMap::new(),
            scratch: BTreeMap::new(),
            has_network_volumes: false,
            host_access: Box::default(),
            writes: None,
        };
        let mut whole = serde_json::to_value(&kept).unwrap();
        whole.as_object_mut().unwrap().remove("scratch").unwrap();
        let fields: Vec<String> = whole["record"].as_object().unwrap().keys().cloned().collect();
        assert!(fields.len() > 20);
        for field in fields {
            let mut older = whole.clone();
            older["record"].as_object_mut().unwrap().remove(&field);
            assert!(serde_json::from_value::<PodCheckpoint>(older).is_ok(), "without {field}");
        }
    }
}
