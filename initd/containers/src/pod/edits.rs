//! What a device needs in a container: nodes, mounts, environment, groups and OCI hooks.

use serde::{Deserialize, Serialize};

use super::{Bind, ContainerSpec, Device, Tmpfs};

/// When a hook runs, where, and as which user (OCI runtime specification, "POSIX-platform Hooks").
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookStage {
    /// Once the container's mounts exist; on the host, as root.
    CreateRuntime,
    /// Next, in the container's namespaces as the pod's root user. The hook sees the host's files,
    /// and the container's root, still writable, at the path given in the bundle's `config.json`.
    CreateContainer,
    /// Just before the program; inside the container, with the program's user and restrictions.
    StartContainer,
    /// After the program has started; on the host, as root. A failure is only logged.
    Poststart,
    /// After each run or failed launch; on the host, as root. A failure is only logged.
    Poststop,
}

impl HookStage {
    /// All stages, in the order in which they run.
    pub const ALL: [Self; 5] = [
        Self::CreateRuntime,
        Self::CreateContainer,
        Self::StartContainer,
        Self::Poststart,
        Self::Poststop,
    ];

    /// The name in the OCI and CDI specifications.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::CreateRuntime => "createRuntime",
            Self::CreateContainer => "createContainer",
            Self::StartContainer => "startContainer",
            Self::Poststart => "poststart",
            Self::Poststop => "poststop",
        }
    }
}

/// A program that runs at one stage of every launch, with the OCI state on its standard input.
///
/// Hooks run with more privileges than the container, so only the node's owner may define them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hook {
    pub stage: HookStage,
    /// An absolute path.
    pub path: String,
    /// Includes `argv[0]`. If it is empty, the path is used.
    pub argv: Vec<String>,
    /// The whole environment, as `NAME=value`. Only `PATH` is added if it is missing.
    pub env: Vec<String>,
    /// After this time the hook is killed and has failed.
    pub timeout_ms: u32,
}

/// Additions to a container, as the Container Device Interface describes them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Edits {
    pub env: Vec<(String, String)>,
    pub devices: Vec<Device>,
    pub binds: Vec<Bind>,
    pub tmpfs: Vec<Tmpfs>,
    /// Supplementary group ids.
    pub groups: Vec<u32>,
    pub hooks: Vec<Hook>,
}

impl Edits {
    /// Adds everything to `container`. A variable, node or mount replaces an earlier one with the
    /// same name or path, and a repeated hook or group is added once.
    pub fn apply(&self, container: &mut ContainerSpec) {
        merge(&mut container.env, &self.env, |a, b| a.0 == b.0);
        merge(&mut container.devices, &self.devices, |a, b| a.name == b.name);
        merge(&mut container.binds, &self.binds, |a, b| a.target == b.target);
        merge(&mut container.tmpfs, &self.tmpfs, |a, b| a.target == b.target);
        merge(&mut container.hooks, &self.hooks, Hook::eq);
        let groups = Vec::from_iter(self.groups.iter().map(u32::to_string));
        merge(&mut container.groups, &groups, String::eq);
    }
}

fn merge<T: Clone>(list: &mut Vec<T>, additions: &[T], same: fn(&T, &T) -> bool) {
    for new in additions {
        match list.iter_mut().find(|old| same(old, new)) {
            Some(old) => old.clone_from(new),
            None => list.push(new.clone()),
        }
    }
}
