//! A server for network volumes: the body of `y/<name>`.
//!
//! Only this record names servers and paths, and only an operator with the `node` right signs it.
//! A volume's place on the server follows from its namespace and name.

use std::fmt;

use sched::Owner;
use sched::spec::NetworkAccess;
use serde::{Deserialize, Serialize};

/// The namespace of the secrets that hold the classes' passwords and keys.
pub const SECRET_NAMESPACE: &str = "quelea-system";
/// The feature of nodes that know iSCSI classes.
pub const ISCSI_FEATURE: &str = "iscsi";
const SERVERS_MAX: usize = 9;
/// Mount options that come from other fields, or that would put a password into the record.
const RESERVED_OPTIONS: [&str; 13] = [
    "addr",
    "credentials",
    "ip",
    "key",
    "name",
    "pass",
    "password",
    "port",
    "prefixpath",
    "secret",
    "unc",
    "user",
    "username",
];

sched::tagged! {
    /// Where the volumes of a class are, and who may create them.
    pub struct StorageClass("storage class", max 8192) {
        /// The name of a [`Protocol`].
        1 => protocol: String,
        /// `HOST[:PORT]`; several only for Ceph's monitors.
        2 => servers: Vec<String>,
        /// NFS: `/EXPORT`. SMB: `SHARE[/DIRECTORY]`. RBD: `POOL`, with `volume` `POOL/IMAGE`.
        /// iSCSI: `TARGET/LUN`.
        3 => path: String,
        /// Mount options.
        4 => options: Vec<String>,
        /// For SMB, RBD and CHAP.
        5 => user: String,
        /// The secret in [`SECRET_NAMESPACE`] with the user's password or key; empty for none.
        6 => secret: String,
        /// The namespaces that may have volumes of this class; empty for all.
        7 => namespaces: Vec<String>,
        /// `NAMESPACE/NAME`, if the class has only that volume, which is `path` itself.
        8 => volume: String,
        _ => unknown,
    }
}

/// How a node reaches network storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    Nfs,
    Smb,
    Rbd,
    Iscsi,
    /// Two copies on the nodes' own disks; it has no server.
    Drbd,
}

impl Protocol {
    /// As in [`StorageClass::protocol`].
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Nfs => "nfs",
            Self::Smb => "smb",
            Self::Rbd => "rbd",
            Self::Iscsi => "iscsi",
            Self::Drbd => "drbd",
        }
    }

    /// Whether a volume is a block device with a file system of its own.
    #[must_use]
    pub fn is_block(self) -> bool {
        matches!(self, Self::Rbd | Self::Iscsi | Self::Drbd)
    }

    #[must_use]
    pub fn default_port(self) -> u16 {
        match self {
            Self::Nfs => 2049,
            Self::Smb => 445,
            Self::Rbd => 6789,
            Self::Iscsi => 3260,
            Self::Drbd => 7500,
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nfs => "NFS server",
            Self::Smb => "SMB server",
            Self::Rbd => "Ceph cluster",
            Self::Iscsi => "iSCSI target",
            Self::Drbd => "replicated device",
        })
    }
}

/// Why a storage class is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClassError {
    #[error("storage protocol {0:?} is not supported: use nfs, smb, rbd or iscsi")]
    Protocol(String),
    #[error(
        "NFS, SMB and iSCSI take one server, and Ceph up to {SERVERS_MAX} monitors; {0} are given"
    )]
    ServerCount(usize),
    #[error("{0:?} is not a server: expected HOST or HOST:PORT, with an IPv6 address in brackets")]
    Server(String),
    #[error("{path:?} is not a valid path on the server: expected {expected}")]
    Path { path: String, expected: &'static str },
    #[error(
        "mount option {0:?} is not allowed; the server, port, user and password have arguments of \
         their own"
    )]
    Option(String),
    #[error("{0:?} is not a valid user name")]
    User(String),
    #[error("a LUN holds one volume; name that with --volume [NAMESPACE/]NAME")]
    NoVolume,
}

/// Splits `HOST[:PORT]`.
#[must_use]
pub fn host_and_port(server: &str) -> Option<(&str, Option<u16>)> {
    let (host, port) = match server.strip_prefix('[') {
        Some(rest) => {
            rest.split_once(']').filter(|(ip, _)| ip.parse::<std::net::Ipv6Addr>().is_ok())?
        }
        None => server.split_at(server.find(':').unwrap_or(server.len())),
    };
    let is_name = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
    let port = match port {
        "" => None,
        port => Some(port.strip_prefix(':')?.parse().ok().filter(|port| *port > 0)?),
    };
    (!host.is_empty() && host.chars().all(is_name)).then_some((host, port))
}

/// Splits the path of an iSCSI class. Higher LUNs have several notations.
#[must_use]
pub fn target_and_lun(path: &str) -> Option<(&str, u16)> {
    let (target, text) = path.split_once('/')?;
    let lun = text.parse().ok().filter(|lun: &u16| *lun < 1 << 14 && lun.to_string() == text)?;
    (!target.is_empty() && is_one_word(target)).then_some((target, lun))
}

/// Whether a text can stand in a list of mount options without becoming two.
fn is_one_word(text: &str) -> bool {
    !text.contains(|c: char| c == ',' || c.is_whitespace() || c.is_control())
}

impl StorageClass {
    /// Checks all fields.
    ///
    /// # Errors
    /// The first one that is invalid.
    pub fn check(&self) -> Result<Protocol, ClassError> {
        if self.is_replicated() {
            return Ok(Protocol::Drbd);
        }
        let mut known = [Protocol::Nfs, Protocol::Smb, Protocol::Rbd, Protocol::Iscsi].into_iter();
        let protocol = known.find(|protocol| protocol.name() == self.protocol);
        let protocol = protocol.ok_or_else(|| ClassError::Protocol(self.protocol.clone()))?;
        let servers_max = if protocol == Protocol::Rbd { SERVERS_MAX } else { 1 };
        if !(1..=servers_max).contains(&self.servers.len()) {
            return Err(ClassError::ServerCount(self.servers.len()));
        }
        if let Some(server) = self.servers.iter().find(|server| host_and_port(server).is_none()) {
            return Err(ClassError::Server(server.clone()));
        }
        self.check_path(protocol)?;
        for option in &self.options {
            let key = option.split('=').next().unwrap_or_default();
            if key.is_empty() || !is_one_word(option) || RESERVED_OPTIONS.contains(&key) {
                return Err(ClassError::Option(key.to_owned()));
            }
        }
        match is_one_word(&self.user) {
            true => Ok(protocol),
            false => Err(ClassError::User(self.user.clone())),
        }
    }

    fn check_path(&self, protocol: Protocol) -> Result<(), ClassError> {
        let path = self.path.as_str();
        let parts: Vec<&str> = path.split('/').collect();
        let is_pool = |count| parts.len() == count && !parts.contains(&"") && is_one_word(path);
        let (fits, expected) = match protocol {
            Protocol::Nfs => (path.starts_with('/'), "/EXPORT"),
            Protocol::Smb => (!path.is_empty() && !path.starts_with('/'), "SHARE[/DIRECTORY]"),
            Protocol::Iscsi if self.volume.is_empty() => return Err(ClassError::NoVolume),
            Protocol::Iscsi => {
                (target_and_lun(path).is_some(), "TARGET/LUN, with a LUN below 16384")
            }
            Protocol::Rbd if self.volume.is_empty() => (is_pool(1), "POOL"),
            Protocol::Rbd | Protocol::Drbd => (is_pool(2), "POOL/IMAGE"),
        };
        match fits && !parts.contains(&"..") && !path.contains(char::is_control) {
            true => Ok(()),
            false => Err(ClassError::Path { path: path.to_owned(), expected }),
        }
    }

    /// The class whose volumes have `replicas = 2`.
    #[must_use]
    pub fn replicated() -> Self {
        Self { protocol: Protocol::Drbd.name().into(), ..Self::default() }
    }

    /// Whether its volumes have `replicas = 2`.
    #[must_use]
    pub fn is_replicated(&self) -> bool {
        self.protocol == Protocol::Drbd.name()
    }

    fn is_rbd(&self) -> bool {
        self.protocol == Protocol::Rbd.name()
    }

    /// Whether this volume may be of the class.
    #[must_use]
    pub fn admits(&self, owner: &Owner) -> bool {
        match self.volume.split_once('/') {
            Some((namespace, name)) => owner.namespace == namespace && owner.app == name,
            None => self.namespaces.is_empty() || self.namespaces.contains(&owner.namespace),
        }
    }

    /// Which nodes may mount a volume of the class.
    #[must_use]
    pub fn access(&self, single_node: bool) -> NetworkAccess {
        match (self.is_rbd() || self.protocol == Protocol::Iscsi.name(), single_node) {
            _ if self.is_replicated() => NetworkAccess::Replicated,
            (true, _) => NetworkAccess::Fenced,
            (false, true) => NetworkAccess::SingleNode,
            (false, false) => NetworkAccess::Shared,
        }
    }

    /// A volume's directory, or its `POOL/IMAGE`.
    #[must_use]
    pub fn path_of(&self, Owner { namespace, app: name, .. }: &Owner) -> String {
        let separator = if self.is_rbd() { '.' } else { '/' };
        match self.volume.is_empty() {
            true => format!("{}/{namespace}{separator}{name}", self.path.trim_end_matches('/')),
            false => self.path.clone(),
        }
    }

    /// A path with its server, as mount(8) takes it.
    #[must_use]
    pub fn address(&self, path: &str) -> String {
        let servers = self.servers.join(",");
        match self.protocol == Protocol::Smb.name() {
            _ if self.is_replicated() => "two nodes' disks".to_owned(),
            _ if self.protocol == Protocol::Iscsi.name() => format!("{servers}/{path}"),
            true => format!("//{servers}/{path}"),
            false => format!("{servers}:{path}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn class(protocol: &str, server: &str, path: &str) -> StorageClass {
        let (protocol, servers, path) = (protocol.into(), vec![server.into()], path.into());
        StorageClass { protocol, servers, path, ..StorageClass::default() }
    }

    #[test]
    fn a_volume_has_a_place_of_its_own_on_the_server() {
        let owner = Owner::named("shop", "data");
        for (class, address) in [
            (class("nfs", "nas", "/"), "nas:/shop/data"),
            (class("nfs", "[fd00::5]:2050", "/export/"), "[fd00::5]:2050:/export/shop/data"),
            (class("smb", "nas", "My Files"), "//nas/My Files/shop/data"),
            (class("rbd", "10.0.0.1:3300", "pool"), "10.0.0.1:3300:pool/shop.data"),
        ] {
            assert!(class.check().is_ok() && class.admits(&owner), "{class:?}");
            assert_eq!(class.address(&class.path_of(&owner)), address);
        }
    }

    #[test]
    fn a_restricted_class_admits_no_other_volumes() {
        let one = StorageClass { volume: "shop/data".into(), ..class("nfs", "nas", "/media") };
        let team = StorageClass { namespaces: vec!["shop".into()], ..class("nfs", "nas", "/x") };
        let admitted = |class: &StorageClass| {
            [("shop", "data"), ("shop", "logs"), ("other", "data")]
                .map(|(namespace, name)| class.admits(&Owner::named(namespace, name)))
        };
        assert_eq!(admitted(&one), [true, false, false]);
        assert_eq!(admitted(&team), [true, true, false]);
        assert_eq!(one.path_of(&Owner::named("shop", "data")), "/media");
    }

    #[test]
    fn nothing_can_be_smuggled_into_mount_options() {
        let with =
            |option: &str| StorageClass { options: vec![option.into()], ..class("smb", "a", "s") };
        for wrong in [
            class("ftp", "nas", "/x"),
            class("iscsi", "san", "iqn.a/1"),
            StorageClass { volume: "a/b".into(), ..class("iscsi", "san", "iqn.a/01") },
            StorageClass { volume: "a/b".into(), ..class("iscsi", "san", "iqn.a\0A=b/1") },
            class("nfs", "nas,addr=1", "/x"),
            class("nfs", "nas:0", "/x"),
            class("nfs", "nas", "x"),
            class("nfs", "nas", "/x/../y"),
            class("rbd", "mon", "pool image"),
            class("rbd", "mon", "pool/image"),
            StorageClass { user: "a,password=b".into(), ..class("smb", "nas", "s") },
            with("password=x"),
            with("ro,ip=1"),
        ] {
            assert!(wrong.check().is_err(), "{wrong:?}");
        }
    }
}
