//! Which app owns a service address. Pure: nodes that know the same apps reach the same answer,
//! in whatever order the records arrived.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use records::Submission;

/// The namespace and name of an app.
pub type AppKey = (String, String);

/// The service address of each app that has one.
///
/// Two apps can be given one address on the two sides of a partition. The older app keeps it, and
/// of two equally old ones the first by name. The other resolves to its replicas' addresses.
pub fn assign<'a>(
    apps: impl IntoIterator<Item = (&'a AppKey, &'a Submission)>,
) -> BTreeMap<AppKey, Ipv4Addr> {
    let mut owners: BTreeMap<Ipv4Addr, (u64, &AppKey)> = BTreeMap::new();
    for (app, submission) in apps {
        let Ok(ip) = submission.address.parse() else { continue };
        let claim = (submission.since_ms, app);
        let owner = owners.entry(ip).or_insert(claim);
        *owner = claim.min(*owner);
    }
    owners.into_iter().map(|(ip, (_, app))| (app.clone(), ip)).collect()
}
