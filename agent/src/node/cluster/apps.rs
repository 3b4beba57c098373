//! The decoded app records, with an index of their service addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Deref;
use std::sync::Arc;

use records::Submission;
use wiring::addresses::{AppKey, ServiceAddresses};

/// An app as an operator submitted it.
pub(crate) struct AppRecord {
    /// The submission without names, document, images and fallback; see [`AppRecord::whole`].
    pub(crate) envelope: Box<Submission>,
    pub(crate) operator: Arc<str>,
    /// The revision of the record, which the scheduler calls the generation.
    pub(crate) rev: u64,
    /// The digests of all images that its pods may need, including the previous revision's.
    needs: Box<[Box<str>]>,
    /// Shared with the map.
    body: Arc<[u8]>,
}

impl AppRecord {
    pub(super) fn new(
        record: &gossip::Record,
        whole: Submission,
        needs: &BTreeSet<String>,
    ) -> Self {
        let (namespace, app, document, images, fallback) = Default::default();
        Self {
            envelope: Box::new(Submission { namespace, app, document, images, fallback, ..whole }),
            operator: record.writer.clone(),
            rev: record.rev,
            needs: needs.iter().map(|digest| digest.as_str().into()).collect(),
            body: record.body.clone().unwrap_or_default(),
        }
    }

    /// Decodes the submission again.
    pub(crate) fn whole(&self) -> Submission {
        // It was read before this was made.
        Submission::from_body(&self.body).unwrap_or_default()
    }

    pub(crate) fn needs(&self, digest: &str) -> bool {
        self.needs.iter().any(|needed| **needed == *digest)
    }

    pub(super) fn into_needs(self) -> BTreeSet<String> {
        self.needs.into_iter().map(String::from).collect()
    }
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
        self.addresses.insert(&key, &app.envelope);
        self.records.insert(key, app);
        old
    }

    pub(super) fn remove(&mut self, key: &AppKey) -> Option<AppRecord> {
        self.records.remove(key).inspect(|old| self.addresses.remove(key, &old.envelope))
    }

    pub(crate) fn addresses(&self) -> &ServiceAddresses {
        &self.addresses
    }

    /// The service address that an app owns.
    pub(crate) fn address_of(&self, key: &AppKey) -> Option<Ipv4Addr> {
        self.addresses.owned(key, &self.records.get(key)?.envelope)
    }
}
