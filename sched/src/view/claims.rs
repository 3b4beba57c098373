//! All claims, by id and by app. Those that this node runs or coordinates are read often and stay
//! decoded; those that it knows only from the map are [packed](crate::packed).

use std::net::Ipv4Addr;
use std::ops::{Bound, Deref};

use compact::{Arena, BTreeMap, BTreeSet, Handle, Interner, Item, Symbol, insert_tight};
use serde::{Deserialize, Serialize};

use super::AppKey;
use crate::packed::{self, ClaimId};
use crate::record::{ClaimRecord, id_prefix};

const ENCODES: &str = "internal error: cannot encode a pod record";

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
    /// When this node first heard of it, to the millisecond.
    pub(crate) seen_us: u64,
    /// The map has it. A claim known only from messages is valid while its node keeps confirming
    /// it.
    pub(crate) in_map: bool,
}

pub(crate) type ClaimView<'a> = KnownClaim<ClaimRef<'a>>;

/// The start of a packed claim. Its [own fields](packed::split) follow.
#[derive(Serialize, Deserialize)]
struct Head {
    id: [u8; 6],
    /// The symbol of its subnet followed by its node's name.
    node: u32,
    /// The symbol of its shape.
    shape: u32,
    seen_ms: u64,
}

type Entries = Arena<(ClaimId, Box<KnownClaim<ClaimRecord>>)>;

#[derive(Debug, Default)]
pub(super) struct Claims {
    entries: Entries,
    /// In order of id.
    by_id: Vec<Handle>,
    /// Each in order of id.
    by_app: BTreeMap<AppKey, Vec<Handle>>,
    /// The nodes and shapes of packed claims.
    strings: Interner,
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

    /// A claim's IPv4 address, without unpacking the rest.
    pub(super) fn address(&self, id: ClaimId) -> Option<Ipv4Addr> {
        match self.entries.get(self.position(id)?) {
            Item::Whole((_, claim)) => claim.record.ip.parse().ok(),
            Item::Packed(bytes) => {
                let (head, own): (Head, _) = postcard::take_from_bytes(bytes).ok()?;
                packed::address(*self.strings.get(Symbol(head.node))?.first_chunk()?, own)
            }
        }
    }

    /// All claims, in order of id.
    pub(super) fn all(&self) -> impl Iterator<Item = ClaimView<'_>> {
        self.by_id.iter().filter_map(|at| self.view(*at))
    }

    /// An app's claims with an id after this text, in order of id.
    pub(super) fn of<'a>(
        &'a self,
        app: &AppKey,
        after: &str,
    ) -> impl Iterator<Item = ClaimView<'a>> + use<'a> {
        let index = self.by_app.get(app).map_or(&[][..], Vec::as_slice);
        let is_earlier = |at: &Handle| id_at(&self.entries, *at).digits()[..] <= *after.as_bytes();
        let start = if after.is_empty() { 0 } else { index.partition_point(is_earlier) };
        index[start..].iter().filter_map(|at| self.view(*at))
    }

    /// An app's claims in these slots. The others stay packed.
    pub(super) fn in_slots<'a>(
        &'a self,
        app: &AppKey,
        slots: &'a BTreeSet<u32>,
    ) -> impl Iterator<Item = ClaimView<'a>> + use<'a> {
        let slot = |at: &Handle| match self.entries.get(*at) {
            Item::Whole((_, claim)) => Some(claim.record.slot),
            Item::Packed(bytes) => packed::slot(postcard::take_from_bytes::<Head>(bytes).ok()?.1),
        };
        let index = self.by_app.get(app).into_iter().flatten();
        let wanted = index.filter(move |at| slot(at).is_some_and(|slot| slots.contains(&slot)));
        wanted.filter_map(|at| self.view(*at))
    }

    /// An app's claims on one node.
    pub(super) fn at<'a>(
        &'a self,
        app: &AppKey,
        node: &'a str,
    ) -> impl Iterator<Item = ClaimRef<'a>> + use<'a> {
        let index = self.by_app.get(app).map_or(&[][..], Vec::as_slice);
        let [.., high, low] = id_prefix(node).to_be_bytes();
        let (Ok(start) | Err(start)) =
            search(&self.entries, index, ClaimId([high, low, 0, 0, 0, 0]));
        let has_prefix = move |at: &&Handle| id_at(&self.entries, **at).0.starts_with(&[high, low]);
        let claims = index[start..].iter().take_while(has_prefix).filter_map(|at| self.view(*at));
        claims.map(|claim| claim.record).filter(move |record| record.node == node)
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
    pub(super) fn insert(&mut self, id: ClaimId, key: &AppKey, mut claim: KnownClaim<ClaimRecord>) {
        let packed = self.pack(id, &mut claim);
        let at = self.entries.insert(entry(id, packed.as_deref(), claim));
        for index in [self.by_app.entry(key.clone()).or_default(), &mut self.by_id] {
            let (Ok(place) | Err(place)) = search(&self.entries, index, id);
            insert_tight(index, place, at);
        }
    }

    /// Changes a claim, but not its id or app.
    pub(super) fn update<T>(
        &mut self,
        id: ClaimId,
        change: impl FnOnce(&mut KnownClaim<ClaimRecord>) -> T,
    ) -> Option<T> {
        let at = self.position(id)?;
        // A claim that was confirmed directly is never packed again.
        if let Some((_, claim)) = self.entries.whole_mut(at)
            && claim.acked_us.is_some()
        {
            return Some(change(claim));
        }
        let mut claim = self.owned(at)?;
        let (key, result) = (AppKey::of(&claim.record), change(&mut claim));
        let packed = self.pack(id, &mut claim);
        self.release(at);
        if let Some(new) = self.entries.replace(at, entry(id, packed.as_deref(), claim)) {
            self.repoint(id, &key, new);
            self.free(at);
        }
        Some(result)
    }

    pub(super) fn remove(&mut self, id: ClaimId) -> Option<ClaimRecord> {
        let at = self.by_id.remove(search(&self.entries, &self.by_id, id).ok()?);
        let record = self.owned(at)?.record;
        let key = AppKey::of(&record);
        let of_app = self.by_app.get_mut(&key)?;
        of_app.retain(|other| *other != at);
        if of_app.is_empty() {
            self.by_app.remove(&key);
        }
        self.release(at);
        self.free(at);
        Some(record)
    }

    fn position(&self, id: ClaimId) -> Option<Handle> {
        search(&self.entries, &self.by_id, id).ok().map(|place| self.by_id[place])
    }

    fn view(&self, at: Handle) -> Option<ClaimView<'_>> {
        match self.entries.get(at) {
            Item::Whole((_, claim)) => {
                let KnownClaim { acked_us, seen_us, in_map, .. } = **claim;
                let record = ClaimRef(Holder::Borrowed(&claim.record));
                Some(KnownClaim { record, acked_us, seen_us, in_map })
            }
            Item::Packed(bytes) => {
                let (head, own): (Head, _) = postcard::take_from_bytes(bytes).ok()?;
                let string = |symbol| self.strings.get(Symbol(symbol));
                let mut record: Box<ClaimRecord> =
                    postcard::from_bytes(string(head.shape)?).ok()?;
                let (subnet, node) = string(head.node)?.split_first_chunk()?;
                packed::join(&mut record, *subnet, own)?;
                record.id = str::from_utf8(&ClaimId(head.id).digits()).ok()?.to_owned();
                record.node = str::from_utf8(node).ok()?.to_owned();
                let (record, seen_us) = (ClaimRef(Holder::Unpacked(record)), head.seen_ms * 1000);
                Some(KnownClaim { record, acked_us: None, seen_us, in_map: true })
            }
        }
    }

    fn owned(&self, at: Handle) -> Option<KnownClaim<ClaimRecord>> {
        let KnownClaim { record, acked_us, seen_us, in_map } = self.view(at)?;
        let record = match record.0 {
            Holder::Borrowed(record) => record.clone(),
            Holder::Unpacked(record) => *record,
        };
        Some(KnownClaim { record, acked_us, seen_us, in_map })
    }

    /// Leaves only the shape in the claim, unless it returns `None`. The result has to go back to
    /// [`Claims::release`].
    fn pack(&mut self, id: ClaimId, claim: &mut KnownClaim<ClaimRecord>) -> Option<Vec<u8>> {
        if claim.acked_us.is_some() || !claim.in_map {
            return None;
        }
        let node = claim.record.node.clone();
        let (subnet, own) = packed::split(&mut claim.record, Vec::new())?;
        let node = [&subnet, node.as_bytes()].concat();
        let shape = postcard::to_vec(&claim.record).expect(ENCODES);
        let [node, shape] = [node, shape].map(|bytes| self.strings.acquire(bytes).0);
        let head = Head { id: id.0, node, shape, seen_ms: claim.seen_us / 1000 };
        Some([postcard::to_vec(&head).expect(ENCODES), own].concat())
    }

    fn release(&mut self, at: Handle) {
        if let Item::Packed(bytes) = self.entries.get(at)
            && let Ok((Head { node, shape, .. }, _)) = postcard::take_from_bytes(bytes)
        {
            self.strings.release(Symbol(node));
            self.strings.release(Symbol(shape));
        }
    }

    /// Makes the indexes name another entry for a claim.
    fn repoint(&mut self, id: ClaimId, key: &AppKey, at: Handle) {
        for index in self.by_app.get_mut(key).into_iter().chain([&mut self.by_id]) {
            if let Ok(place) = search(&self.entries, index, id) {
                index[place] = at;
            }
        }
    }

    /// Removes an entry that is in no index.
    fn free(&mut self, at: Handle) {
        if let Some(moved) = self.entries.successor(at)
            && let Some(key) = self.view(moved).map(|claim| AppKey::of(&claim.record))
        {
            self.repoint(id_at(&self.entries, moved), &key, at);
        }
        self.entries.swap_remove(at);
    }
}

fn entry(
    id: ClaimId,
    packed: Option<&[u8]>,
    claim: KnownClaim<ClaimRecord>,
) -> Item<'_, (ClaimId, Box<KnownClaim<ClaimRecord>>)> {
    packed.map_or_else(|| Item::Whole((id, Box::new(claim))), Item::Packed)
}

fn id_at(entries: &Entries, at: Handle) -> ClaimId {
    match entries.get(at) {
        Item::Whole((id, _)) => *id,
        Item::Packed(bytes) => ClaimId(bytes.first_chunk().copied().unwrap_or_default()),
    }
}

fn search(entries: &Entries, index: &[Handle], id: ClaimId) -> Result<usize, usize> {
    index.binary_search_by_key(&id, |at| id_at(entries, *at))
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
            // Changes the packed length.
            offer: (variant % 2).into(),
            reason: variant.to_string(),
            // An IPv6 address is not packed.
            ip: if variant == 1 {
                "fd00::1".into()
            } else {
                format!("10.0.{}.{number}", u8::from(variant == 3))
            },
            ..ClaimRecord::default()
        };
        let (id, acked_us) = (ClaimId::parse(&record.id).unwrap(), (variant == 2).then_some(9));
        (id, KnownClaim { record, acked_us, seen_us: u64::from(number) * 1000, in_map: true })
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
            prop_assert!(claims.all().map(found).eq(model.values().map(wanted)));
            let app = AppKey::new("", "app1");
            let of_app = later().filter(|claim| app.owns(&claim.record));
            prop_assert!(claims.of(&app, &after).map(found).eq(of_app.map(wanted)));
            prop_assert!(model.iter().all(|(id, it)| claims.address(*id) == it.record.ip.parse().ok()));
            let slots = BTreeSet::from([1, 2, 7]);
            let in_slots = model.values().filter(|it| app.owns(&it.record) && slots.contains(&it.record.slot));
            prop_assert!(claims.in_slots(&app, &slots).map(found).eq(in_slots.map(wanted)));
            model.keys().for_each(|id| drop(claims.remove(*id)));
            prop_assert_eq!((claims.len(), claims.apps_after(None).count()), (0, 0));
            prop_assert_eq!((claims.strings.count(), claims.entries.packed_bytes()), (0, 0));
        }
    }

    #[test]
    fn replicas_share_a_shape_and_keep_a_few_bytes_each() {
        let (mut claims, app) = (Claims::default(), AppKey::new("", "app0"));
        let numbers = || (0..100).map(|n| n * 2);
        for (id, claim) in numbers().map(|number| claim(number, number + 4)) {
            claims.insert(id, &app, claim);
        }
        // There are three nodes.
        assert_eq!((claims.entries.whole_count(), claims.strings.count()), (0, 3 + 100));
        for (id, same) in numbers().map(|number| claim(number, 0)) {
            claims.update(id, |claim| *claim = same);
        }
        assert_eq!((claims.entries.whole_count(), claims.strings.count()), (0, 3 + 1));
        assert!(claims.entries.packed_bytes() <= 100 * 17, "{}", claims.entries.packed_bytes());
    }
}
