//! The decoded app records, with indexes of their service addresses and host names.

use std::net::Ipv4Addr;
use std::ops::Deref;
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use imagefs::Digest;
use records::{Envelope, Submission};
use wiring::addresses::{AppKey, ServiceAddresses};
use wiring::hosts::HostOwners;

/// An app as an operator submitted it.
pub(crate) struct AppRecord {
    /// See also [`AppRecord::whole`].
    pub(crate) envelope: Envelope,
    pub(crate) operator: Arc<str>,
    /// The revision of the record, which the scheduler calls the generation.
    pub(crate) rev: u64,
    /// The digests of all images that its pods may need, including the previous revision's.
    needs: Box<[Digest]>,
    /// Shared with the map.
    body: Arc<[u8]>,
}

impl AppRecord {
    pub(super) fn new(
        record: &gossip::Record,
        envelope: Envelope,
        needs: BTreeSet<Digest>,
    ) -> Self {
        Self {
            envelope,
            operator: record.writer.clone(),
            rev: record.rev,
            needs: needs.into_iter().collect(),
            body: record.body.clone().unwrap_or_default(),
        }
    }

    /// Decodes the submission again.
    pub(crate) fn whole(&self) -> Submission {
        // It was read before this was made.
        Submission::from_body(&self.body).unwrap_or_default()
    }

    pub(crate) fn needs(&self, digest: &str) -> bool {
        digest.parse().is_ok_and(|digest| self.needs.contains(&digest))
    }

    pub(super) fn needed(&self) -> BTreeSet<String> {
        self.needs.iter().map(Digest::to_string).collect()
    }
}

/// Reads as a map; changes go through its methods, which keep the index.
#[derive(Default)]
pub(crate) struct Apps {
    records: BTreeMap<AppKey, AppRecord>,
    addresses: ServiceAddresses,
    /// The apps with host names in their spec or their fallback.
    host_owners: BTreeMap<AppKey, HostOwners>,
}

impl Deref for Apps {
    type Target = BTreeMap<AppKey, AppRecord>;

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl Apps {
    /// Returns the app's previous record.
    pub(super) fn insert(
        &mut self,
        key: AppKey,
        app: AppRecord,
        hosts: Option<HostOwners>,
    ) -> Option<AppRecord> {
        let old = self.remove(&key);
        self.addresses.insert(&key, app.envelope);
        self.host_owners.extend(hosts.map(|owners| (key.clone(), owners)));
        self.records.insert(key, app);
        old
    }

    pub(super) fn remove(&mut self, key: &AppKey) -> Option<AppRecord> {
        self.host_owners.remove(key);
        self.records.remove(key).inspect(|old| self.addresses.remove(key, old.envelope))
    }

    pub(crate) fn addresses(&self) -> &ServiceAddresses {
        &self.addresses
    }

    pub(crate) fn host_owners(&self) -> &BTreeMap<AppKey, HostOwners> {
        &self.host_owners
    }

    /// The service address that an app owns.
    pub(crate) fn address_of(&self, key: &AppKey) -> Option<Ipv4Addr> {
        self.addresses.owned(key, self.records.get(key)?.envelope)
    }
}
