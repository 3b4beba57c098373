//! Access to the node beyond a pod's isolation. Specs and grants name it with the same words.

use std::net::{IpAddr, Ipv4Addr};

use super::parse::{is_cdi_kind, is_host_capability};
use super::{Container, Spec, node_set};

/// The node's network namespace.
pub const NETWORK: &str = "network";
/// The node's servers, at the pod's gateway address.
pub const GATEWAY: &str = "gateway";
/// The API of the pod's own node, which still asks for a client certificate.
pub const API: &str = "api";
/// The system calls for user namespaces inside the pod's, and for namespaces and mounts in those.
pub const USERNS: &str = "userns";
/// The node's PID namespace.
pub const PID: &str = "pid";
/// A mount of the node's `/`.
pub const ROOTFS: &str = "rootfs";
/// All capabilities and devices, without a seccomp filter.
pub const PRIVILEGED: &str = "privileged";
/// The valid words, for messages.
pub const CHOICES: &str = "network, gateway, api, userns, pid, rootfs, privileged, a capability of \
                           the whole node such as SYS_ADMIN, or a device kind to share such as \
                           nvidia.com/gpu";

/// The gateway's name in `hosts`.
pub const GATEWAY_NAME: &str = "host-gateway";
/// Stands for it in [`Spec::hosts`], because each node has another gateway.
pub const GATEWAY_PLACEHOLDER: IpAddr = IpAddr::V4(Ipv4Addr::new(0, 0, 0, 1));
/// With a word appended, the label of an app that was deployed without that access.
pub const LACKS_LABEL: &str = "quelea/lacks-";

#[must_use]
pub fn is_valid(word: &str) -> bool {
    [GATEWAY, API, USERNS].contains(&word) || is_root(word) || is_cdi_kind(word)
}

/// Whether it amounts to root on the node. The kernel honours none of these in a user namespace, so
/// the pod runs without one.
#[must_use]
pub fn is_root(word: &str) -> bool {
    [NETWORK, PID, ROOTFS, PRIVILEGED].contains(&word) || is_host_capability(word)
}

/// The command that grants these to a namespace, with a warning where one is due.
#[must_use]
pub fn grant_command(namespace: &str, words: &[&str]) -> String {
    let command = node_set(&format!("grants.namespace.{namespace}.host_access+="), words);
    match words.iter().any(|word| is_root(word)) {
        true if words.contains(&"SYS_ADMIN") => format!(
            "{command}, which amounts to root on that node (a sandbox or an image build needs only \
             `{USERNS}`)"
        ),
        true => format!("{command}, which amounts to root on that node"),
        false => command,
    }
}

impl Container {
    #[must_use]
    pub fn has_host_access(&self, word: &str) -> bool {
        self.host_access.iter().any(|own| own == word)
    }

    /// The CDI kinds of which it gets all devices of the node, without reserving any.
    pub fn shared_devices(&self) -> impl Iterator<Item = &String> {
        self.host_access.iter().filter(|word| is_cdi_kind(word))
    }
}

impl Spec {
    #[must_use]
    pub fn has_host_access(&self, word: &str) -> bool {
        self.host_access.iter().any(|own| own == word)
    }

    /// Whether its pods run without a user namespace.
    #[must_use]
    pub fn has_host_users(&self) -> bool {
        self.host_access.iter().any(|word| is_root(word))
    }

    /// What its file asked for, and no node granted when it was deployed.
    #[must_use]
    pub fn lacking_host_access(&self) -> Vec<&str> {
        self.labels.keys().filter_map(|key| key.strip_prefix(LACKS_LABEL)).collect()
    }

    /// Says what it lacks, and how to give it.
    #[must_use]
    pub fn host_access_advice(&self) -> Option<String> {
        let words = Some(self.lacking_host_access()).filter(|words| !words.is_empty())?;
        Some(format!(
            "{}/{} lacks host access ({}) and may not work; grant it with {}, then run its file again",
            self.namespace,
            self.app,
            words.join(", "),
            grant_command(&self.namespace, &words)
        ))
    }
}
