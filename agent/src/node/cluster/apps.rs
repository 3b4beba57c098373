//! The decoded app records, with an index of their service addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Deref;

use records::Submission;
use wiring::addresses::{AppKey, ServiceAddresses};

/// An app as an operator submitted it.
pub(crate) struct AppRecord {
    pub(crate) submission: Submission,
    pub(crate) operator: String,
    /// The revision of the record, which the scheduler calls the generation.
    pub(crate) rev: u64,
    /// The manifest digest of each image reference.
    pub(crate) images: BTreeMap<String, String>,
    /// The digests of all images that its pods may need, including the previous revision's.
    pub(crate) needs: BTreeSet<String>,
}

/// Reads as a map; changes go through its methods, which keep the index.
#[derive(Default)]
pub(crate) struct Apps {
    records: BTreeMap<AppKey, AppRecord>,
    addresses: ServiceAddresses,
}

impl Deref for Apps {
    type Target = BTreeMap<AppKey, AppRecord>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Apps {
    /// Returns the app's previous record.
    pub(super) fn insert(&mut self, key: AppKey, app: AppRecord) -> Option<AppRecord> {
        let old = self.remove(&key);
        self.addresses.insert(&key, &app.submission);
        self.records.insert(key, app);
        old
    }

    pub(super) fn remove(&mut self, key: &AppKey) -> Option<AppRecord> {
        self.records.remove(key).inspect(|old| self.addresses.remove(key, &old.submission))
    }

    pub(crate) fn addresses(&self) -> &ServiceAddresses {
        &self.addresses
    }

    /// The service address that an app owns.
    pub(crate) fn address_of(&self, key: &AppKey) -> Option<Ipv4Addr> {
        self.addresses.owned(key, &self.records.get(key)?.submission)
    }
}
