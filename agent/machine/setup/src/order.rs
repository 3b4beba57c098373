//! An operator's signed order for a machine's disks: install, upgrade, wipe, replace, repair. A
//! [`RackOrder`] is the same for its `rack.toml`.
//!
//! The request body is one stream: the length of the signed order (4 bytes, big endian), the order,
//! then the files that it lists. An order names its node's current challenge, which the node
//! changes when it accepts one. So an order is carried out once, and only in the boot it was made
//! for.

use identity::{Error, OperatorKey, SignedOrder};
use serde::{Deserialize, Serialize};

/// The domain separator of the signature.
const DOMAIN: &[u8] = b"quelea machine order v1\0";
const RACK_DOMAIN: &[u8] = b"quelea rack order v1\0";
/// The largest signed order, in bytes.
pub const BYTES_MAX: usize = 16 * 1024;

/// Disks are named by their serial numbers. New variants go at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Without disks the node chooses among blank ones.
    Install {
        disks: Vec<String>,
        wipe: bool,
    },
    /// Writes the idle slot and boots it, for `trial_s` unless that is 0. Without `cmdline` the
    /// machine keeps its own kernel arguments.
    Upgrade {
        trial_s: u32,
        cmdline: Option<String>,
    },
    Wipe {
        disks: Vec<String>,
    },
    /// Makes this disk the second of a degraded mirror.
    Replace {
        disk: String,
        wipe: bool,
    },
    Repair,
    InstallEncrypted {
        disks: Vec<String>,
        wipe: bool,
        key: DiskKey,
    },
    Pool(PoolAction),
    /// Lets the next boot unlock the disks whatever the firmware measures.
    PrepareFirmwareUpdate,
}

/// The recovery key of a node's disks.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskKey(pub String);

impl std::fmt::Debug for DiskKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// Where a pool is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolPlace {
    Disks(Vec<String>),
    Directory(String),
}

/// `pool` is an id, or the class of only one of the node's pools. New variants go at the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PoolAction {
    Add {
        class: String,
        place: PoolPlace,
        wipe: bool,
    },
    /// Pools with an id in `in_use` are refused: another node has them online.
    Import {
        place: PoolPlace,
        key: Option<DiskKey>,
        in_use: Vec<String>,
    },
    Remove {
        pool: String,
        force: bool,
    },
    Replace {
        pool: String,
        disk: String,
        wipe: bool,
    },
    Repair {
        pool: String,
    },
}

impl PoolAction {
    fn describe(&self) -> String {
        let place = |place: &PoolPlace| match place {
            PoolPlace::Disks(disks) => disks.join(" "),
            PoolPlace::Directory(path) => path.clone(),
        };
        let wiping = |wipe: &bool| if *wipe { "wipe and " } else { "" };
        match self {
            Self::Add { class, place: on, wipe } => {
                format!("{}add pool {class} on {}", wiping(wipe), place(on))
            }
            Self::Import { place: on, .. } => format!("import pool on {}", place(on)),
            Self::Remove { pool, .. } => format!("remove pool {pool}"),
            Self::Replace { pool, disk, wipe } => {
                format!("{}mirror pool {pool} on {disk}", wiping(wipe))
            }
            Self::Repair { pool } => format!("repair pool {pool}"),
        }
    }
}

/// A boot directory that follows an order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The text of `boot.toml`, which has the files' digests.
    pub manifest: String,
    /// The name and size of each file, in their order.
    pub files: Vec<(String, u64)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub node: String,
    pub challenge: String,
    pub action: Action,
    pub upload: Option<Upload>,
}

fn bad(reason: impl ToString) -> Error {
    Error::Malformed { what: "order", reason: reason.to_string() }
}

impl Action {
    /// For the audit log.
    #[must_use]
    pub fn describe(&self) -> String {
        match self {
            Self::Install { disks, wipe: true } => format!("wipe and install {}", disks.join(" ")),
            Self::Install { disks, .. } => format!("install {}", disks.join(" ")).trim_end().into(),
            Self::Upgrade { .. } => "upgrade".into(),
            Self::Wipe { disks } => format!("wipe {}", disks.join(" ")),
            Self::Replace { disk, wipe: true } => format!("wipe and mirror {disk}"),
            Self::Replace { disk, .. } => format!("mirror {disk}"),
            Self::Repair => "repair".into(),
            Self::InstallEncrypted { disks, wipe, .. } => {
                Self::Install { disks: disks.clone(), wipe: *wipe }.describe() + ", encrypted"
            }
            Self::Pool(action) => action.describe(),
            Self::PrepareFirmwareUpdate => "prepare a firmware update".into(),
        }
    }
}

impl Order {
    /// The head of the request.
    pub fn sign(&self, key: &OperatorKey) -> Result<Vec<u8>, Error> {
        if let Action::Upgrade { trial_s, cmdline } = &self.action {
            crate::upgrade::check_arguments(cmdline.as_deref(), *trial_s)?;
        }
        let signed = key.sign_for(DOMAIN, postcard::to_vec(self).map_err(bad)?).to_bytes()?;
        Ok([&u32::try_from(signed.len()).map_err(bad)?.to_be_bytes()[..], &signed].concat())
    }

    /// Verifies a signed order for this node and challenge. Returns it with its signer's name.
    pub fn verify(
        signed: &[u8],
        (node, challenge): (&str, &str),
        operators: &[([u8; 32], String)],
    ) -> Result<(Self, String), Error> {
        let signed = SignedOrder::from_bytes(signed)?;
        let (payload, name) = signed.open_for(DOMAIN, operators)?;
        let order: Self = postcard::from_bytes(payload).map_err(bad)?;
        if order.node != node {
            return Err(bad(format!("it was signed for node {}, but sent to {node}", order.node)));
        }
        if order.challenge != challenge {
            return Err(bad("the node has carried out an order or restarted since this one was \
                signed; repeat the command"));
        }
        if let Action::Upgrade { trial_s, cmdline } = &order.action {
            crate::upgrade::check_arguments(cmdline.as_deref(), *trial_s)?;
        }
        Ok((order, name.to_owned()))
    }
}

/// An order to replace one node's `rack.toml`.
#[derive(Clone, Copy, Debug)]
pub struct RackOrder<'a> {
    pub node: &'a str,
    pub challenge: &'a str,
    pub text: &'a str,
}

impl RackOrder<'_> {
    fn payload(&self) -> Result<Vec<u8>, Error> {
        let digest = ring::digest::digest(&ring::digest::SHA256, self.text.as_bytes());
        postcard::to_vec(&(self.node, self.challenge, digest.as_ref())).map_err(bad)
    }

    /// The signed order, in hex.
    pub fn sign(&self, key: &OperatorKey) -> Result<String, Error> {
        Ok(identity::hex::encode(&key.sign_for(RACK_DOMAIN, self.payload()?).to_bytes()?))
    }

    /// Verifies that one of `operators` has signed this very order, and returns their name.
    pub fn verify(&self, signed: &str, operators: &[([u8; 32], String)]) -> Result<String, Error> {
        let signed = identity::hex::decode(signed).ok_or_else(|| bad("it is not in hex"))?;
        let signed = SignedOrder::from_bytes(&signed)?;
        let (payload, name) = signed.open_for(RACK_DOMAIN, operators)?;
        if payload != self.payload()? {
            return Err(bad("it was signed for another node or file, or before the node's last \
                order or restart; repeat the command"));
        }
        Ok(name.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_order_counts_for_one_node_and_challenge_and_only_unaltered() {
        let dir = scratch::temp_dir("order");
        let key =
            OperatorKey::open(bundle::Bundle::create(&dir, "b", "alice").unwrap().dir()).unwrap();
        let operators = [(key.public_key(), "alice".to_owned())];
        let action = Action::Wipe { disks: vec!["S1".into()] };
        let order = Order { node: "n1".into(), challenge: "c1".into(), action, upload: None };
        let signed = order.sign(&key).unwrap().split_off(4);
        assert_eq!(
            Order::verify(&signed, ("n1", "c1"), &operators).unwrap(),
            (order, "alice".into())
        );
        assert!(Order::verify(&signed, ("n2", "c1"), &operators).is_err());
        assert!(Order::verify(&signed, ("n1", "c2"), &operators).is_err());
        assert!(Order::verify(&signed, ("n1", "c1"), &[]).is_err());
        for at in 0..signed.len() {
            let mut altered = signed.clone();
            altered[at] ^= 1;
            assert!(Order::verify(&altered, ("n1", "c1"), &operators).is_err(), "byte {at}");
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
