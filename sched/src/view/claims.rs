//! All claims, by id and by app. Those that this node runs or coordinates are read often and stay
//! decoded; those that it knows only from the map are [packed](crate::packed).

use std::collections::BTreeMap;
use std::ops::{Bound, Deref};
use std::sync::Arc;

use super::AppKey;
use crate::packed::{self, ClaimId, OWN_BYTES_MAX};
use crate::record::ClaimRecord;

/// Shapes of one app, which are searched one by one. Claims of further shapes stay decoded.
const SHAPES_MAX: usize = 32;

/// A claim's record, borrowed or unpacked for the caller.
#[derive(Debug)]
pub struct ClaimRef<'a>(Holder<'a>);

#[derive(Debug)]
enum Holder<'a> {
    Borrowed(&'a ClaimRecord),
    Unpacked(Box<ClaimRecord>),
}

impl Deref for ClaimRef<'_> {
    type Target = ClaimRecord;

    fn deref(&self) -> &ClaimRecord {
        match &self.0 {
            Holder::Borrowed(record) => record,
            Holder::Unpacked(record) => record,
        }
    }
}

/// A record, and how this node knows of it.
#[derive(Debug)]
pub(crate) struct KnownClaim<R> {
    pub(crate) record: R,
    /// When its node last confirmed it directly.
    pub(crate) acked_us: Option<u64>,
    /// When this node first heard of it.
    pub(crate) seen_us: u64,
    /// The map has it. A claim known only from messages is valid while its node keeps confirming
    /// it.
    pub(crate) in_map: bool,
}

pub(crate) type ClaimView<'a> = KnownClaim<ClaimRef<'a>>;

#[derive(Debug)]
enum Entry {
    Vacant,
    Decoded(ClaimId, Box<KnownClaim<ClaimRecord>>),
    Packed {
        id: ClaimId,
        node: u16,
        shape: Arc<ClaimRecord>,
        own: [u8; OWN_BYTES_MAX],
        seen_us: u64,
    },
}

// A large flock has 100,000 of them.
const _: () = assert!(size_of::<Entry>() <= 56);

#[derive(Debug, Default)]
struct AppClaims {
    /// Positions in [`Claims::entries`], in order of id.
    by_id: Vec<u32>,
    shapes: Vec<Arc<ClaimRecord>>,
}

#[derive(Debug, Default)]
pub(super) struct Claims {
    entries: Vec<Entry>,
    vacant: Vec<u32>,
    /// Positions in `entries`, in order of id.
    by_id: Vec<u32>,
    by_app: BTreeMap<AppKey, AppClaims>,
    /// The nodes of packed claims by number, and the inverse. The view bounds them.
    node_names: Vec<Arc<str>>,
    node_numbers: BTreeMap<Arc<str>, u16>,
}

impl Claims {
    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }

    pub(super) fn contains(&self, id: ClaimId) -> bool {
        self.position(id).is_some()
    }

    pub(super) fn get(&self, id: ClaimId) -> Option<ClaimView<'_>> {
        self.view(self.position(id)?)
    }

    /// All claims with an id after this text, in order of id.
    pub(super) fn all<'a>(&'a self, after: &str) -> impl Iterator<Item = ClaimView<'a>> + use<'a> {
        self.later_than(&self.by_id, after)
    }

    /// The same for one app.
    pub(super) fn of<'a>(
        &'a self,
        app: &AppKey,
        after: &str,
    ) -> impl Iterator<Item = ClaimView<'a>> + use<'a> {
        self.later_than(self.by_app.get(app).map_or(&[], |app| &app.by_id), after)
    }

    /// The apps that have claims, from the first one after this one on.
    pub(super) fn apps_after<'a>(
        &'a self,
        after: Option<&AppKey>,
    ) -> impl Iterator<Item = &'a AppKey> + use<'a> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_app.range((from, Bound::Unbounded)).map(|(key, _)| key)
    }

    /// Adds a claim with a new id.
    pub(super) fn insert(&mut self, id: ClaimId, key: &AppKey, claim: KnownClaim<ClaimRecord>) {
        let at = self.vacant.pop().unwrap_or_else(|| {
            self.entries.push(Entry::Vacant);
            // The view holds far fewer than 2^32 claims.
            self.entries.len() as u32 - 1
        });
        if !self.by_app.contains_key(key) {
            self.by_app.insert(key.clone(), AppClaims::default());
        }
        let of_app = self.by_app.get_mut(key).map(|app| &mut app.by_id);
        for index in of_app.into_iter().chain([&mut self.by_id]) {
            let (Ok(place) | Err(place)) = search(&self.entries, index, id);
            index.insert(place, at);
        }
        self.store(at, id, key, claim);
    }

    /// Changes a claim, but not its id or app.
    pub(super) fn update<T>(
        &mut self,
        id: ClaimId,
        change: impl FnOnce(&mut KnownClaim<ClaimRecord>) -> T,
    ) -> Option<T> {
        let at = self.position(id)?;
        // A claim that was confirmed directly is never packed again.
        if let Entry::Decoded(_, claim) = &mut self.entries[at as usize]
            && claim.acked_us.is_some()
        {
            return Some(change(claim));
        }
        let mut claim = self.take(at)?;
        let result = change(&mut claim);
        self.store(at, id, &AppKey::of(&claim.record), claim);
        Some(result)
    }

    pub(super) fn remove(&mut self, id: ClaimId) -> Option<ClaimRecord> {
        let at = self.by_id.remove(search(&self.entries, &self.by_id, id).ok()?);
        let record = self.take(at)?.record;
        self.vacant.push(at);
        let key = AppKey::of(&record);
        let app = self.by_app.get_mut(&key)?;
        app.by_id.retain(|other| *other != at);
        if app.by_id.is_empty() {
            self.by_app.remove(&key);
        }
        Some(record)
    }

    fn position(&self, id: ClaimId) -> Option<u32> {
        search(&self.entries, &self.by_id, id).ok().map(|place| self.by_id[place])
    }

    fn later_than<'a>(
        &'a self,
        index: &'a [u32],
        after: &str,
    ) -> impl Iterator<Item = ClaimView<'a>> + use<'a> {
        let is_earlier = |id: ClaimId| id.digits()[..] <= *after.as_bytes();
        let start = match after {
            "" => 0,
            _ => {
                index.partition_point(|at| self.entries[*at as usize].id().is_some_and(is_earlier))
            }
        };
        index[start..].iter().filter_map(|at| self.view(*at))
    }

    fn view(&self, at: u32) -> Option<ClaimView<'_>> {
        match &self.entries[at as usize] {
            Entry::Vacant => None,
            Entry::Decoded(_, claim) => {
                let KnownClaim { acked_us, seen_us, in_map, .. } = **claim;
                let record = ClaimRef(Holder::Borrowed(&claim.record));
                Some(KnownClaim { record, acked_us, seen_us, in_map })
            }
            Entry::Packed { id, node, shape, own, seen_us } => {
                let mut record = Box::new(ClaimRecord::clone(shape));
                packed::join(&mut record, own)?;
                record.id = str::from_utf8(&id.digits()).ok()?.to_owned();
                record.node = (*self.node_names[usize::from(*node)]).to_owned();
                let record = ClaimRef(Holder::Unpacked(record));
                Some(KnownClaim { record, acked_us: None, seen_us: *seen_us, in_map: true })
            }
        }
    }

    /// Leaves the entry vacant, and the indexes as they are.
    fn take(&mut self, at: u32) -> Option<KnownClaim<ClaimRecord>> {
        let KnownClaim { record, acked_us, seen_us, in_map } = self.view(at)?;
        let record = match record.0 {
            Holder::Borrowed(record) => record.clone(),
            Holder::Unpacked(record) => *record,
        };
        self.entries[at as usize] = Entry::Vacant;
        Some(KnownClaim { record, acked_us, seen_us, in_map })
    }

    fn store(&mut self, at: u32, id: ClaimId, key: &AppKey, mut claim: KnownClaim<ClaimRecord>) {
        let packed = self.pack(id, key, &mut claim);
        self.entries[at as usize] = packed.unwrap_or_else(|| Entry::Decoded(id, Box::new(claim)));
    }

    /// Takes the record out of the claim, unless it returns `None`.
    fn pack(
        &mut self,
        id: ClaimId,
        key: &AppKey,
        claim: &mut KnownClaim<ClaimRecord>,
    ) -> Option<Entry> {
        if claim.acked_us.is_some() || !claim.in_map {
            return None;
        }
        let node = self.node_number(&claim.record.node)?;
        let shapes = &mut self.by_app.get_mut(key)?.shapes;
        shapes.retain(|shape| Arc::strong_count(shape) > 1);
        if shapes.len() >= SHAPES_MAX {
            return None;
        }
        let mut own = [0; OWN_BYTES_MAX];
        packed::split(&mut claim.record, &mut own)?;
        let shape = shapes.iter().find(|shape| ***shape == claim.record).cloned();
        let shape = shape.unwrap_or_else(|| {
            let shape = Arc::new(std::mem::take(&mut claim.record));
            shapes.push(shape.clone());
            shape
        });
        Some(Entry::Packed { id, node, shape, own, seen_us: claim.seen_us })
    }

    fn node_number(&mut self, name: &str) -> Option<u16> {
        if let Some(number) = self.node_numbers.get(name) {
            return Some(*number);
        }
        let (number, name) = (self.node_names.len().try_into().ok()?, Arc::<str>::from(name));
        self.node_names.push(name.clone());
        self.node_numbers.insert(name, number);
        Some(number)
    }
}

impl Entry {
    fn id(&self) -> Option<ClaimId> {
        match self {
            Self::Vacant => None,
            Self::Decoded(id, _) | Self::Packed { id, .. } => Some(*id),
        }
    }
}

fn search(entries: &[Entry], index: &[u32], id: ClaimId) -> Result<usize, usize> {
    index.binary_search_by_key(&Some(id), |at| entries[*at as usize].id())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn claim(number: u8, variant: u8) -> (ClaimId, KnownClaim<ClaimRecord>) {
        let record = ClaimRecord {
            app: format!("app{}", number % 2),
            node: format!("n{}", number % 3),
            id: format!("{:012x}", number.reverse_bits()),
            slot: number.into(),
            reason: variant.to_string(),
            // An IPv6 address is not packed.
            ip: if variant == 1 { "fd00::1".into() } else { format!("10.0.{variant}.{number}") },
            ..ClaimRecord::default()
        };
        let (id, acked_us) = (ClaimId::parse(&record.id).unwrap(), (variant == 2).then_some(9));
        (id, KnownClaim { record, acked_us, seen_us: number.into(), in_map: true })
    }

    fn count_packed(claims: &Claims) -> usize {
        claims.entries.iter().filter(|entry| matches!(entry, Entry::Packed { .. })).count()
    }

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_map(
            steps in proptest::collection::vec((0..24u8, proptest::option::of(0..5u8)), 0..150),
            after in "0{0,10}[0-9a-g]{0,3}",
        ) {
            let (mut claims, mut model) = (Claims::default(), BTreeMap::new());
            for (number, variant) in steps {
                let (id, new) = claim(number, variant.unwrap_or(0));
                let old = match variant {
                    Some(variant) => model.insert(id, claim(number, variant).1),
                    None => model.remove(&id),
                };
                let found = match variant {
                    None => claims.remove(id),
                    Some(_) if old.is_some() => claims.update(id, |old| std::mem::replace(old, new).record),
                    Some(_) => {
                        claims.insert(id, &AppKey::of(&new.record), new);
                        None
                    }
                };
                prop_assert_eq!(found, old.map(|old| old.record));
            }
            let later = || model.values().filter(|claim| claim.record.id > after);
            let wanted = |c: &KnownClaim<ClaimRecord>| (c.record.clone(), c.acked_us, c.seen_us);
            let found = |c: ClaimView<'_>| (c.record.clone(), c.acked_us, c.seen_us);
            prop_assert!(claims.all(&after).map(found).eq(later().map(wanted)));
            let app = AppKey::new("", "app1");
            let of_app = later().filter(|claim| app.owns(&claim.record));
            prop_assert!(claims.of(&app, &after).map(found).eq(of_app.map(wanted)));
            model.keys().for_each(|id| drop(claims.remove(*id)));
            prop_assert_eq!((claims.len(), claims.apps_after(None).count()), (0, 0));
        }
    }

    #[test]
    fn shapes_are_bounded_and_unused_ones_make_room() {
        let (mut claims, app) = (Claims::default(), AppKey::new("", "app0"));
        let numbers = || (0..100).map(|n| n * 2);
        for (id, claim) in numbers().map(|number| claim(number, number + 3)) {
            claims.insert(id, &app, claim);
        }
        assert_eq!(count_packed(&claims), SHAPES_MAX);
        for (id, same) in numbers().map(|number| claim(number, 0)) {
            claims.update(id, |claim| *claim = same);
        }
        assert_eq!((count_packed(&claims), claims.by_app[&app].shapes.len()), (100, 1));
    }
}
