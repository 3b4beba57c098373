//! The cargo features of `quelead`. A node lists those that its build lacks, so the nodes of
//! earlier releases have them all.

use std::fmt;

use super::Features;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BuildFeature {
    BootServer,
    Gateway,
    Ingress,
    /// Every volume that outlives its pod, with pools and backups.
    Storage,
}

impl BuildFeature {
    pub const ALL: [Self; 4] = [Self::BootServer, Self::Gateway, Self::Ingress, Self::Storage];

    /// The entry in the features of a node whose build lacks it.
    #[must_use]
    pub fn marker(self) -> &'static str {
        match self {
            Self::BootServer => "without.boot-server",
            Self::Gateway => "without.gateway",
            Self::Ingress => "without.ingress",
            Self::Storage => "without.storage",
        }
    }

    /// Whether the node with these features has it.
    #[must_use]
    pub fn is_in(self, features: &Features) -> bool {
        !features.contains_key(self.marker())
    }
}

impl fmt::Display for BuildFeature {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.marker().trim_start_matches("without."))
    }
}
