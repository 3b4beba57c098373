//! Creates the named volumes that are missing, and brings the records of the others up to date.

use std::time::Duration;

use client::ErrorCode;
use client::types::{CreateVolume, PlaceVolumes, PlannedApp, WantedVolume};
use compact::{BTreeMap, BTreeSet};
use sched::Owner;
use sched::spec::units::show_size;
use sched::volume::VolumeRecord;

use super::record::await_data;
use super::{Api, Error, POLL_INTERVAL, record, replicated, update};

/// How long a creation is retried while another node creates the same volume.
const CONTENTION_TIMEOUT: Duration = Duration::from_secs(15);
/// Concurrent creations; the others follow. A node takes twice as many.
const CREATIONS_MAX: usize = 32;

/// A volume that must exist.
#[derive(Clone, Debug)]
pub struct Request {
    pub owner: Owner,
    pub create: CreateVolume,
    /// The node for the volume if it is new. An adoption needs it.
    pub node: Option<String>,
    /// Other namespaces whose apps may mount it.
    pub share_with: Vec<String>,
}

/// A volume that exists now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    pub owner: Owner,
    /// The node with its data, which need not be the requested one if it existed before. Empty
    /// on network storage.
    pub node: String,
    /// Whether this call created it.
    pub is_new: bool,
}

/// The node of a volume, and the epoch for its record if its data exists.
type Location = (String, Option<u64>);

/// Makes sure that these volumes exist, with at least the requested sizes and sharing, and returns
/// them in the same order. `apps` are about to be deployed with them. The connected node knows the
/// records afterwards.
///
/// # Errors
/// A volume cannot be placed, created or signed. Those that were created stay, and a repeated call
/// continues with them.
pub async fn ensure<A: Api>(
    api: &A,
    requests: &[Request],
    apps: &[PlannedApp],
) -> Result<Vec<Outcome>, A::Error> {
    // Volumes whose node is given come first, so that the others of their apps join them.
    let mut batches: BTreeMap<_, Vec<&Request>> = BTreeMap::new();
    for request in requests {
        let order = (request.create.adopt.is_none(), request.node.is_none(), &request.node);
        batches.entry(order).or_default().push(request);
    }
    let mut outcomes = BTreeMap::new();
    for mut pending in batches.into_values() {
        let deadline = api.now() + CONTENTION_TIMEOUT;
        while let Some(conflict) = attempt(api, &mut pending, apps, &mut outcomes).await? {
            if api.now() > deadline {
                return Err(conflict);
            }
            api.sleep(2 * POLL_INTERVAL).await;
        }
    }
    Ok(requests.iter().filter_map(|request| outcomes.get(&request.owner).cloned()).collect())
}

/// Places, creates and signs requests for the same node. Those that met a conflict stay in
/// `pending`, and one of their errors is returned.
async fn attempt<A: Api>(
    api: &A,
    pending: &mut Vec<&Request>,
    apps: &[PlannedApp],
    outcomes: &mut BTreeMap<Owner, Outcome>,
) -> Result<Option<A::Error>, A::Error> {
    let mut locations = locate(api, pending, apps).await?;
    let (mut created, mut errors) = (BTreeSet::new(), Vec::new());
    for (owner, result) in create_missing(api, pending, &locations).await? {
        match (result, locations.get_mut(&owner)) {
            (Ok(epoch), Some(location)) => {
                location.1 = Some(epoch);
                created.insert(owner);
            }
            (result, _) => errors.extend(result.err()),
        }
    }
    // The others are signed even if one failed, so that no data is left without a record.
    for request in std::mem::take(pending) {
        let owner = &request.owner;
        let Some((node, Some(epoch))) = locations.get(owner) else {
            pending.push(request);
            continue;
        };
        settle(api, request, node, *epoch).await?;
        let is_new = created.contains(owner);
        if is_new {
            await_data(api, owner, *epoch).await?;
        }
        replicated::convert(api, request, is_new).await?;
        let outcome = Outcome { owner: owner.clone(), node: node.clone(), is_new };
        outcomes.entry(owner.clone()).or_insert(outcome);
    }
    match errors.iter().position(|error| A::code_of(error) != Some(ErrorCode::Conflict)) {
        Some(fatal) => Err(errors.swap_remove(fatal)),
        None => Ok(errors.pop()),
    }
}

async fn locate<A: Api>(
    api: &A,
    requests: &[&Request],
    apps: &[PlannedApp],
) -> Result<BTreeMap<Owner, Location>, A::Error> {
    let (mut locations, mut volumes) = (BTreeMap::new(), BTreeMap::new());
    for Request { owner, create, node, .. } in requests {
        match node.as_ref().filter(|_| create.adopt.is_some()) {
            // Adopted files are on their node already, however full or cordoned it is.
            Some(node) => {
                let location = existing(api, owner).await?;
                locations.insert(owner.clone(), location.unwrap_or_else(|| (node.clone(), None)));
            }
            None => {
                volumes.entry(owner).or_insert_with(|| WantedVolume {
                    namespace: owner.namespace.clone(),
                    name: owner.app.clone(),
                    size_bytes: create.size_bytes,
                    class: create.class.clone(),
                    replace: false,
                    replicated: create.replicas == Some(2),
                });
            }
        }
    }
    if !volumes.is_empty() {
        let node = requests.first().and_then(|request| request.node.clone());
        let volumes = volumes.into_values().collect();
        for found in api.place(&PlaceVolumes { volumes, apps: apps.to_vec(), node }).await? {
            let owner = Owner::named(&found.namespace, &found.name);
            locations.insert(owner, (found.node, found.epoch));
        }
    }
    Ok(locations)
}

/// The location of a volume that has a record, or data from an interrupted creation.
async fn existing<A: Api>(api: &A, owner: &Owner) -> Result<Option<Location>, A::Error> {
    let last = record(api, owner).await?;
    let floor = last.as_ref().map_or(1, |last| last.epoch);
    let copies = api.files_of(owner).await?.nodes.into_iter();
    let newest = copies.filter(|(_, epoch)| *epoch >= floor).max_by_key(|(_, epoch)| *epoch);
    let signed = last.filter(|last| !last.deleted).map(|last| last.node);
    Ok(newest.map(|(node, _)| node).or(signed).map(|node| (node, Some(floor))))
}

/// Creates the volumes that have no data yet. Each takes a vote of the flock, so they overlap.
async fn create_missing<A: Api>(
    api: &A,
    requests: &[&Request],
    locations: &BTreeMap<Owner, Location>,
) -> Result<Vec<(Owner, Result<u64, A::Error>)>, A::Error> {
    let missing = locations.iter().filter(|(_, (_, epoch))| epoch.is_none());
    let missing: Vec<(String, Owner, CreateVolume)> = missing
        .filter_map(|(owner, (node, _))| {
            let request = requests.iter().find(|request| request.owner == *owner)?;
            Some((node.clone(), owner.clone(), request.create.clone()))
        })
        .collect();
    let mut results = Vec::new();
    for batch in missing.chunks(CREATIONS_MAX) {
        let epochs = api.create(batch.to_vec()).await?;
        results.extend(batch.iter().map(|(_, owner, _)| owner.clone()).zip(epochs));
    }
    Ok(results)
}

/// Signs what the record of an existing volume lacks.
async fn settle<A: Api>(
    api: &A,
    request: &Request,
    node: &str,
    epoch: u64,
) -> Result<(), A::Error> {
    let now_ms = api.wall_ms();
    let change = |last: Option<VolumeRecord>| amended(last, request, (epoch, node), now_ms);
    let Request { owner, create, .. } = request;
    let signed = match record(api, owner).await? {
        Some(last) if change(Some(last.clone())) == last => last,
        _ => update(api, owner, node, |last| Ok(change(last))).await?,
    };
    if signed.deleted {
        return Err(Error::JustDeleted(owner.clone()).into());
    }
    if signed.kind() == sched::volume::Kind::Network && create.single_node && !signed.single_node {
        api.note(format!(
            "volume {owner} already exists and may be mounted by several nodes; `single_node` is set \
             only when a volume is created"
        ));
    }
    if signed.size_bytes == 0
        && create.size_bytes > 0
        && !signed.kind().is_mounted()
        && create.replicas != Some(2)
    {
        let size = show_size(create.size_bytes);
        api.note(format!(
            "volume {owner} already exists without a size limit; set one with \
             `quelea volume resize {owner} {size}`"
        ));
    }
    if let Some(class) = create.class.as_ref().filter(|_| create.class != signed.class) {
        api.note(format!(
            "volume {owner} already exists, so the class {class} is not applied; to change its \
             class, export the volume and import it into a new one"
        ));
    }
    Ok(())
}

/// The record that a request asks for. Its data has at least `epoch`, on `node`.
fn amended(
    last: Option<VolumeRecord>,
    Request { create, share_with, .. }: &Request,
    (epoch, node): (u64, &str),
    now_ms: u64,
) -> VolumeRecord {
    let mut record = match last {
        // That deletion came after the data was found, and covers it.
        Some(last) if last.deleted && last.epoch > epoch => return last,
        Some(last) if !last.deleted => last,
        _ => VolumeRecord {
            epoch,
            node: node.to_owned(),
            size_bytes: create.size_bytes,
            class: create.class.clone(),
            created_ms: now_ms,
            ..VolumeRecord::default()
        },
    };
    // No limit is the largest size.
    if record.size_bytes > 0 {
        record.size_bytes = record.size_bytes.max(create.size_bytes);
    }
    record.retain_ms = create.retain_ms.or(record.retain_ms);
    for namespace in share_with {
        if !record.shared_with.contains(namespace) {
            record.shared_with.push(namespace.clone());
        }
    }
    record
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(size_bytes: u64, share_with: &[&str]) -> Request {
        Request {
            owner: Owner::named("shop", "data"),
            create: CreateVolume { size_bytes, ..CreateVolume::default() },
            node: None,
            share_with: share_with.iter().map(|&namespace| namespace.into()).collect(),
        }
    }

    #[test]
    fn a_request_only_adds_to_an_existing_record() {
        let first = amended(None, &request(10, &["a"]), (1, "n1"), 5);
        assert_eq!((first.epoch, first.size_bytes, first.created_ms), (1, 10, 5));
        let restored = VolumeRecord { epoch: 1001, retain_ms: Some(7), ..first };
        for smaller in [request(0, &[]), request(9, &["a"])] {
            assert_eq!(amended(Some(restored.clone()), &smaller, (1, "n2"), 6), restored);
        }
        let grown = amended(Some(restored.clone()), &request(20, &["b"]), (1, "n2"), 6);
        let shared_with = vec!["a".into(), "b".into()];
        assert_eq!(grown, VolumeRecord { size_bytes: 20, shared_with, ..restored });
        let unlimited = amended(None, &request(0, &[]), (1, "n1"), 5);
        assert_eq!(amended(Some(unlimited.clone()), &request(9, &[]), (1, "n1"), 6), unlimited);
    }

    #[test]
    fn a_deleted_volume_passes_nothing_on_and_is_not_revived_by_older_data() {
        let old = amended(None, &request(10, &["a"]), (1, "n1"), 5);
        let deleted = VolumeRecord { epoch: 1001, deleted: true, ..old };
        let new = amended(Some(deleted.clone()), &request(3, &[]), (1001, "n2"), 6);
        assert_eq!((new.epoch, new.size_bytes, new.deleted), (1001, 3, false));
        assert_eq!((new.node.as_str(), new.shared_with.len()), ("n2", 0));
        assert_eq!(amended(Some(deleted.clone()), &request(3, &[]), (1, "n1"), 6), deleted);
    }
}
