//! The schema of the flock's map: record kinds, their authorized writers, and key records.
//!
//! ```text
//!   ca.key ── signs ──▶ k/n/<node>, k/o/<operator>      public keys and grants
//!                            │
//!   operator's key ── signs ─┼▶ s/ apps   t/ image names   x/ sealed values
//!   node's key ────── signs ─┴▶ n/ a/ p/ r/              the node's own state
//! ```
//!
//! Invariants:
//! - A record's validity depends only on its bytes and the key records, so nodes with the same key
//!   records agree.
//! - No writer can write another's keys. Deleting or replacing a key record voids everything that
//!   the old key signed.
//! - Every table is bounded by what exists now. Only evicted names and operators' deletions, other
//!   than those of image names, are kept forever.
//!
//! [`Key`] is the table of all record kinds, and [`Internal`] of those that are stored as configs.
//! The crate has no IO and no clock; only [`sealed`] draws random keys.

mod app;
pub mod backup;
pub mod bgp;
pub mod chunks;
mod codec;
mod config;
pub mod hex;
mod host_shares;
mod ingress;
mod internal;
mod key;
mod key_record;
mod keyring;
mod label;
mod monitor;
mod node_settings;
pub mod registry;
pub mod sealed;
mod sites;
pub mod storage_class;

pub use app::{
    DOCUMENT_BYTES_MAX, Envelope, IMAGES_MAX, SUBMISSION_BYTES_MAX, Submission, SubmissionError,
};
pub use codec::ClaimCodec;
pub use config::{CONFIG_BYTES_MAX, ConfigObject, is_self_describing};
pub use host_shares::HostShares;
pub use ingress::IngressSettings;
pub use internal::Internal;
pub use key::{
    AUTHORITY, BodyError, IMPORT_PAGES, Key, LABEL_BYTES_MAX, LABELS_MAX, NodeLabels,
    OPERATOR_KINDS, SEATS_MAX, Writer, check_labels,
};
pub use key_record::right::{MissingRight, Right};
pub use key_record::{Grants, KeyRecord, Verb};
pub use keyring::{Keyring, Sign, Signatures};
pub use label::{LabelError, check_named, check_not_misplaced_setting, parse_label, trimmed};
pub use monitor::{MonitorSettings, Silence};
pub use node_settings::NodeSettings;
pub use sites::{Contact, PEER_SITES_MAX, PeerSite, SITE_PORT, SiteSettings, verify_contact};

/// Bounds of the map for a flock of 1,000 nodes with 250 pods each.
#[must_use]
pub fn limits() -> gossip::Limits {
    gossip::Limits {
        records: 400_000,
        bytes: 256 << 20,
        // Without these, a stolen node could replay the signed record of a deleted app or key.
        permanent_tombstones: &["k/", "s/", "x/", "c/", "m/", "l/", "g/", "q/", "y/", "v/"],
        // CI gives every build a new image name, and a name by itself runs nothing.
        held_tombstones: &["t/"],
        // Claims.
        single_writer: &["a/"],
        ..gossip::Limits::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deletions_by_operators_outlast_any_absence_and_only_image_names_expire() {
        let gossip::Limits { permanent_tombstones, held_tombstones, .. } = limits();
        assert_eq!(held_tombstones, [Key::ImageName("").to_string()]);
        for kind in OPERATOR_KINDS {
            assert_ne!(permanent_tombstones.contains(kind), held_tombstones.contains(kind));
        }
    }
}
