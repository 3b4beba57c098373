//! Which app owns a service address. Pure: nodes that know the same apps reach the same answer,
//! in whatever order the records arrived.

use std::net::Ipv4Addr;
use std::ops::RangeInclusive;

use compact::{BTreeMap, Sort as _};
use records::Envelope;

/// The namespace and name of an app.
pub type AppKey = (String, String);

/// The apps that ask for each service address.
///
/// Two apps can be given one address on the two sides of a partition. The older app keeps it, and
/// of two equally old ones the first by name. The other resolves to its replicas' addresses.
#[derive(Debug, Default)]
pub struct ServiceAddresses {
    /// Sorted by age, so that the owner is first.
    claimants: BTreeMap<Ipv4Addr, Vec<(u64, AppKey)>>,
}

impl ServiceAddresses {
    /// Adds a submission. The app's previous one must have been removed.
    pub fn insert(&mut self, app: &AppKey, submission: Envelope) {
        let Some(ip) = submission.address else { return };
        let claimants = self.claimants.entry(ip).or_default();
        claimants.reserve_exact(1);
        claimants.push((submission.since_ms, app.clone()));
        claimants.stable_sort();
    }

    pub fn remove(&mut self, app: &AppKey, submission: Envelope) {
        let Some(ip) = submission.address else { return };
        let Some(claimants) = self.claimants.get_mut(&ip) else { return };
        claimants.retain(|(_, claimant)| claimant != app);
        if claimants.is_empty() {
            self.claimants.remove(&ip);
        }
    }

    /// The submission's address, if its app owns it.
    #[must_use]
    pub fn owned(&self, app: &AppKey, submission: Envelope) -> Option<Ipv4Addr> {
        submission.address.filter(|ip| self.claimants(*ip).next() == Some(app))
    }

    /// The apps that ask for an address, its owner first.
    pub fn claimants(&self, ip: Ipv4Addr) -> impl Iterator<Item = &AppKey> {
        self.claimants.get(&ip).into_iter().flatten().map(|(_, app)| app)
    }

    /// The addresses of a range that have an owner.
    pub fn taken(&self, range: RangeInclusive<Ipv4Addr>) -> impl Iterator<Item = Ipv4Addr> {
        self.claimants.range(range).map(|(ip, _)| *ip)
    }
}
