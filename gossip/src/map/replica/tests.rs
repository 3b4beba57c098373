//! Tests of the replica's limits and validation.

use std::net::SocketAddr;

use rand::SeedableRng;
use rand::rngs::Xoshiro256PlusPlus;

use super::*;
use crate::config::Profile;
use crate::frame::Binding;
use crate::member::{Member, Nid, State};
use crate::message::{Message, RecordView};
use crate::trust::{Proof, TrustAll};
use crate::wire::Reader;

/// A replica with one peer and a virtual clock.
struct Fixture {
    map: Replica,
    now_us: u64,
    rng: Xoshiro256PlusPlus,
    net: Outbox,
    out: Vec<Output>,
    table: Table,
    has_unread: bool,
}

fn peer() -> Dest {
    let to = Binding::To { nid: Nid::of("peer"), generation: 1 };
    Dest { addr: SocketAddr::from(([10, 0, 0, 2], 1)), to }
}

fn member(name: &str) -> Member {
    let (addr, state) = (peer().addr, State::Alive);
    Member { name: name.into(), addr, generation: 1, incarnation: 0, state, rtt_us: 0 }
}

impl Fixture {
    fn new() -> Fixture {
        let mut table = Table::new(member("me"));
        table.insert(Nid::of("peer"), member("peer"), false, 0);
        let limits = Limits { writer_records: 60_000, ..Limits::default() };
        let mut one = Fixture {
            map: Replica::new("me", Timing::of(Profile::Lan), limits, Arc::new(TrustAll), None),
            now_us: 1_000_000,
            rng: Xoshiro256PlusPlus::seed_from_u64(1),
            net: Outbox::default(),
            out: Vec::new(),
            table,
            has_unread: false,
        };
        one.map.start(one.now_us);
        one
    }

    fn act<T>(&mut self, what: impl FnOnce(&mut Replica, &mut MapCtx<'_>) -> T) -> T {
        let (now_us, wall_ms, has_unread) = (self.now_us, 1_700_000_000_000, self.has_unread);
        let (rng, net, out, table) = (&mut self.rng, &mut self.net, &mut self.out, &self.table);
        what(
            &mut self.map,
            &mut MapCtx { now_us, wall_ms, rng, net, out, table, excess_us: 0, has_unread },
        )
    }

    /// Lengths of the messages of this kind sent since the last call.
    fn sent(&mut self, kind: u8) -> Vec<usize> {
        self.net.drain().into_iter().filter(|m| m.first() == Some(&kind)).map(|m| m.len()).collect()
    }
}

fn items(count: u64) -> Vec<Item> {
    // Keys are consecutive, and pulls go in key order.
    (1..=count).map(|n| Item { key: n, number: 1, hash: n }).collect()
}

#[test]
fn pulls_in_flight_and_waiting_are_bounded() {
    let mut one = Fixture::new();
    let lacking = items(10_000);
    one.act(|map, ctx| map.on_advert(peer(), &lacking, ctx));
    assert_eq!((one.map.pulls.len(), one.map.waiting.len()), (64, 8_192));
    assert_eq!(one.sent(crate::message::tag::MAP_PULL).len(), 64, "the rest is not asked for yet");
    one.act(|map, ctx| map.on_advert(peer(), &lacking, ctx));
    assert_eq!(one.sent(crate::message::tag::MAP_PULL).len(), 0, "nor anything twice");
    // An unanswered pull is retried a few times, then frees its slot.
    let mut asked = 64;
    for _ in 0..20 {
        one.now_us += 250_000;
        one.act(|map, ctx| map.timer(ctx));
        asked += one.sent(crate::message::tag::MAP_PULL).len();
        assert!(one.map.pulls.len() <= 64);
    }
    // 64 at a time, each four times within two and a half seconds.
    assert!((400..800).contains(&asked), "{asked}");
    assert!(one.map.waiting.len() < 8_192);
}

#[test]
fn serving_pulls_is_rate_limited() {
    let mut one = Fixture::new();
    let mut wanted = Vec::new();
    for n in 0..4_000 {
        let (key, body) = (format!("s/{n}"), vec![7; 700]);
        let put = one.act(|map, ctx| map.put(&key, body, Expect::Any, ctx));
        assert_eq!(put, Ok(()));
        wanted.push(Item { key: key_hash(&key), number: 0, hash: 0 });
    }
    let given = |one: &mut Fixture| {
        one.act(|map, ctx| map.on_pull(peer(), &wanted, ctx));
        one.sent(crate::message::tag::MAP_RECORD).into_iter().sum::<usize>()
    };
    let first = given(&mut one);
    assert!((1_000_000..1_100_000).contains(&first), "{first} bytes");
    assert_eq!(given(&mut one), 0, "the slot is used up");
    one.now_us += 100_000;
    assert!(given(&mut one) > 1_000_000, "the next one is not");
}

#[test]
fn a_peer_that_stores_nothing_is_still_offered_every_record() {
    let (mut one, mut listed) = (Fixture::new(), BTreeSet::new());
    let record = |n| Record::new(&format!("s/{n}"), 1, 1, "w".into(), 0, Some([1].into()));
    one.map.restore((0..10_000).map(record), false);
    for _ in 0..30 {
        one.act(|map, ctx| map.on_digest(peer(), &[0; 1024], ctx));
        for bytes in one.net.drain() {
            let Some(Message::MapList { items, .. }) = Message::next(&mut Reader::new(&bytes))
            else {
                panic!("not a list");
            };
            listed.extend(Item::read_all(items).iter().map(|item| item.key));
        }
    }
    assert_eq!(listed.len(), 10_000);
}

#[test]
fn broadcast_queue_and_round_size_are_bounded() {
    let mut one = Fixture::new();
    for n in 0..10_000 {
        let key = format!("s/{n}");
        assert_eq!(one.act(|map, ctx| map.put(&key, vec![7; 300], Expect::Any, ctx)), Ok(()));
    }
    assert_eq!(one.map.broadcasts.len(), 8_192);
    assert!(one.map.fresh.len() <= 8_192);
    for _ in 0..50 {
        one.now_us += 20_000;
        one.act(|map, ctx| map.timer(ctx));
        let pushed: usize = one.sent(crate::message::tag::MAP_RECORD).into_iter().sum();
        assert!(pushed <= 8 * crate::outbox::ROOM_BYTES + 100, "{pushed} bytes to one peer");
    }
}

#[test]
fn a_writer_beyond_its_quota_is_reported_once() {
    let mut one = Fixture::new();
    one.map = Replica::new(
        "me",
        Timing::of(Profile::Lan),
        Limits { writer_records: 2, ..Limits::default() },
        Arc::new(TrustAll),
        None,
    );
    for n in 0..50 {
        let record =
            Record::new(&format!("s/{n}"), 1, 1, "other".into(), 0, Some([1].as_slice().into()));
        one.act(|map, ctx| {
            map.accept(key_hash(&record.key), record.clone(), (Source::Broadcast, None), ctx)
        });
    }
    let said = one.out.iter().filter(|o| matches!(o, Output::Event(Event::Quota { .. }))).count();
    assert_eq!((one.map.store().len(), said), (2, 1));
}

/// Reassembled pieces must hash to the requested version.
#[test]
fn pieces_with_a_wrong_hash_are_dropped() {
    let mut one = Fixture::new();
    let record = Record::new("s/a", 1, 1, "other".into(), 0, Some(vec![7; 3_000].into()));
    let mut bytes = Vec::new();
    crate::message::put_record(&mut bytes, &record);
    let key = key_hash("s/a");
    let total = bytes.len();
    let send = |one: &mut Fixture, hash: u64, bytes: &[u8]| {
        let item = Item { key, number: 1, hash };
        one.act(|map, ctx| map.on_advert(peer(), &[item], ctx));
        for (at, piece) in bytes.chunks(1_024).enumerate() {
            one.act(|map, ctx| map.on_piece(key, hash, (total, at * 1_024), piece, ctx));
        }
        one.map.store().len()
    };
    assert_eq!(send(&mut one, record.hash ^ 1, &bytes), 0, "another hash");
    let mut damaged = bytes.clone();
    damaged[2_000] ^= 1;
    assert_eq!(send(&mut one, record.hash, &damaged), 0, "other bytes");
    assert!(one.map.pulls.is_empty());
    assert_eq!(send(&mut one, record.hash, &bytes), 1);
    assert_eq!(one.map.store().get("s/a").as_deref(), Some(&record));
}

/// A faulty writer must not make a key unwritable: a higher revision exists, or the error is
/// explicit.
#[test]
fn a_revision_beyond_the_last_is_ignored() {
    let mut one = Fixture::new();
    let written = |rev| Record::new("s/a", rev, 1, "other".into(), 0, None);
    let take = |one: &mut Fixture, rev| {
        let record = written(rev);
        one.act(|map, ctx| map.accept(key_hash("s/a"), record, (Source::Broadcast, None), ctx))
    };
    assert_eq!(take(&mut one, u64::MAX), AcceptOutcome::Untrusted);
    assert_eq!(take(&mut one, REV_MAX + 1), AcceptOutcome::Untrusted);
    assert_eq!(take(&mut one, REV_MAX - 1), AcceptOutcome::New);
    assert_eq!(one.act(|map, ctx| map.put("s/a", vec![1], Expect::Any, ctx)), Ok(()));
    let full = one.act(|map, ctx| map.put("s/a", vec![2], Expect::Any, ctx));
    assert_eq!(full, Err(Error::Exhausted { key: "s/a".to_owned() }));
}

/// Fake signatures: a hash of the writer's name and the statement. `k/<writer>` holds a writer's
/// current key.
#[derive(Debug, Default)]
struct FakeKeys(std::sync::Mutex<BTreeMap<String, u8>>);

impl FakeKeys {
    fn proof(writer: &str, key: u8, statement: &[u8]) -> crate::Proof {
        let mut proof = [key; crate::PROOF_BYTES];
        let hash = crate::wire::hash64(&[writer.as_bytes(), statement]);
        proof[..8].copy_from_slice(&hash.to_le_bytes());
        Arc::new(proof)
    }
}

impl Trust for FakeKeys {
    fn sign(&self, statement: &[u8]) -> Option<crate::Proof> {
        Some(FakeKeys::proof("me", 1, statement))
    }

    fn admits(&self, record: &Record) -> bool {
        let keys = self.0.lock().unwrap();
        let is_key = record.key.starts_with("k/") && &*record.writer != "admin";
        let writer = if is_key { "ca" } else { &record.writer };
        let key = if writer == "ca" { Some(&0) } else { keys.get(writer) };
        let signed = |key: &u8| FakeKeys::proof(writer, *key, &record.statement());
        key.is_some_and(|key| record.proof == Some(signed(key)))
    }

    fn vouches(&self, _: &str, _: &[u8], _: Option<&crate::Proof>) -> bool {
        true
    }

    fn knows(&self, member: &str) -> Option<bool> {
        Some(self.0.lock().unwrap().contains_key(member))
    }

    fn signer_key(&self, record: &Record) -> Option<String> {
        Some(format!("k/{}", record.writer))
    }

    fn learn(&self, record: &Record) -> Option<Arc<str>> {
        let writer = record.key.strip_prefix("k/")?;
        let mut keys = self.0.lock().unwrap();
        match record.body.as_deref() {
            Some([key]) => keys.insert(writer.to_owned(), *key),
            _ => keys.remove(writer),
        };
        Some(writer.into())
    }
}

fn signed(key: &str, rev: u64, writer: &str, with: u8, body: &[u8]) -> Record {
    let body = (!body.is_empty()).then(|| body.into());
    let record = Record::new(key, rev, 1, writer.into(), 0, body);
    let proof = FakeKeys::proof(writer, with, &record.statement());
    record.signed(Some(proof))
}

impl Fixture {
    fn signing(limits: Limits) -> Fixture {
        let trust = Arc::new(FakeKeys::default());
        Fixture {
            map: Replica::new("me", Timing::of(Profile::Lan), limits, trust, None),
            ..Self::new()
        }
    }

    /// Receives a record, and returns the key hashes that this causes to be pulled.
    fn pulls_after(&mut self, record: &Record) -> Vec<u64> {
        let bytes = record.encode();
        let view = RecordView::read(&mut Reader::new(&bytes)).unwrap();
        self.act(|map, ctx| map.on_record(peer(), &view, ctx));
        let pulled = |bytes: Vec<u8>| match Message::next(&mut Reader::new(&bytes)) {
            Some(Message::MapPull(items)) => Item::read_all(items),
            _ => Vec::new(),
        };
        self.net.drain().into_iter().flat_map(pulled).map(|item| item.key).collect()
    }
}

#[test]
fn the_key_of_an_unknown_signer_is_pulled_once_and_within_a_bound() {
    let mut one = Fixture::signing(Limits::default());
    let claim = |writer: &str, with| signed(&format!("a/{writer}/0"), 1, writer, with, b"x");
    assert_eq!(one.pulls_after(&claim("n1", 1)), [key_hash("k/n1")]);
    assert_eq!(one.pulls_after(&claim("n1", 1)), [], "it is in flight");
    one.pulls_after(&signed("k/n1", 1, "ca", 0, &[1]));
    assert_eq!(one.pulls_after(&claim("n1", 2)), [], "a forgery; the key is known");
    let pulled = (0..500).flat_map(|n| one.pulls_after(&claim(&format!("stranger{n}"), 1)));
    assert_eq!(pulled.count(), 64 + 16);
}

#[test]
fn only_keys_with_several_writers_name_the_replaced_version() {
    let mut one = Fixture::signing(Limits { single_writer: &["a/"], ..Limits::default() });
    for (key, has_prev) in [("a/me/0", false), ("s/web", true)] {
        for body in [1, 2] {
            one.act(|map, ctx| map.put(key, vec![body], Expect::Any, ctx)).unwrap();
        }
        assert_eq!(one.map.store.get(key).unwrap().prev != 0, has_prev, "{key}");
    }
}

/// Revoking a compromised node's key drops its records, so even the maximum revision blocks nobody.
#[test]
fn records_of_an_evicted_writer_are_dropped_and_its_key_name_can_be_used_again() {
    let mut one = Fixture::new();
    one.map = Replica::new(
        "me",
        Timing::of(Profile::Lan),
        Limits { permanent_tombstones: &["k/"], ..Limits::default() },
        Arc::new(FakeKeys::default()),
        None,
    );
    let take = |one: &mut Fixture, record: Record| {
        one.act(|map, ctx| {
            map.accept(key_hash(&record.key), record.clone(), (Source::Broadcast, None), ctx)
        })
    };
    let unknown = signed("n/n4", 1, "n4", 7, b"hi");
    assert_eq!(
        take(&mut one, unknown.clone()),
        AcceptOutcome::Untrusted,
        "nobody knows its key yet"
    );
    assert_eq!(take(&mut one, signed("k/n4", 1, "ca", 0, &[7])), AcceptOutcome::New);
    assert_eq!(take(&mut one, unknown), AcceptOutcome::New);
    assert_eq!(take(&mut one, signed("n/n4", 2, "n4", 8, b"no")), AcceptOutcome::Untrusted);
    assert_eq!(take(&mut one, signed("n/n4", REV_MAX, "n4", 7, b"frozen")), AcceptOutcome::New);
    assert_eq!(take(&mut one, signed("k/n4", 2, "ca", 0, &[])), AcceptOutcome::New, "evicted");
    assert!(one.map.store().get("n/n4").is_none());
    assert!(
        one.out.iter().any(|o| matches!(o, Output::Event(Event::Dropped { key }) if key == "n/n4"))
    );
    assert_eq!(take(&mut one, signed("k/n4", 1, "ca", 0, &[7])), AcceptOutcome::Known, "replayed");
    assert_eq!(
        take(&mut one, signed("k/n4", 3, "ca", 0, &[8])),
        AcceptOutcome::New,
        "a new machine"
    );
    assert_eq!(take(&mut one, signed("n/n4", 1, "n4", 8, b"hi")), AcceptOutcome::New);
}

#[test]
fn signature_checks_are_rate_limited() {
    let mut one = Fixture::new();
    let record = |n: u32| Record::new(&format!("s/{n}"), 1, 1, "other".into(), 0, None);
    let taken = (0..2 * CHECKS_MAX).filter(|n| {
        let record = record(*n);
        let take = one.act(|map, ctx| {
            map.accept(key_hash(&record.key), record, (Source::Broadcast, None), ctx)
        });
        take != AcceptOutcome::RateLimited
    });
    assert_eq!(taken.count(), CHECKS_MAX as usize);
    one.now_us += CHECK_SLOT_US;
    let record = record(2 * CHECKS_MAX);
    let take = one
        .act(|map, ctx| map.accept(key_hash(&record.key), record, (Source::Broadcast, None), ctx));
    assert_eq!(take, AcceptOutcome::New);
}

#[test]
fn lost_edit_is_reported_where_it_was_submitted() {
    let mut one = Fixture::new();
    let edit = |writer: &str, rev, prev| Record::new("s/a", rev, 1, writer.into(), prev, None);
    let alice = edit("alice", 1_000, 5);
    assert_eq!(one.act(|map, ctx| map.submit(alice.clone(), ctx)), Ok(()));
    assert_eq!(one.act(|map, ctx| map.submit(alice, ctx)), Ok(()), "again");
    let stale = one.act(|map, ctx| map.submit(edit("carol", 900, 5), ctx));
    assert!(matches!(stale, Err(Error::Stale { .. })));
    let bob = edit("bob", 2_000, 5);
    one.act(|map, ctx| map.accept(key_hash("s/a"), bob, (Source::Broadcast, None), ctx));
    let told = |o: &Output| matches!(o, Output::Event(Event::Superseded { sure: true, .. }));
    assert!(one.out.iter().any(told));
}

#[test]
fn records_wait_behind_unread_datagrams_and_only_their_newest_version_is_merged() {
    let mut one = Fixture::new();
    one.has_unread = true;
    let version =
        |key: &str, rev| Record::new(key, rev, 1, "peer".into(), 0, Some([7; 900].into()));
    let mut receive = |record: Record| {
        let key = key_hash(&record.key);
        one.act(|map, ctx| map.receive_or_queue(peer(), key, record, Source::Broadcast, ctx));
    };
    [1, 3, 2, 3].into_iter().for_each(|rev| receive(version("s/a", rev)));
    (0..2_000).for_each(|n| receive(version(&format!("s/b{n}"), 1)));
    assert_eq!(one.map.store().len(), 0);
    let queued = Item { key: key_hash("s/a"), number: 3, hash: version("s/a", 3).hash };
    one.act(|map, ctx| map.on_advert(peer(), &[queued], ctx));
    assert!(one.map.pulls.is_empty(), "it is here already");
    one.now_us += 1;
    one.act(|map, ctx| map.timer(ctx));
    assert_eq!(one.map.store().len(), 16, "one step is short");
    while !one.map.backlog.is_empty() {
        one.now_us += 20_000;
        one.act(|map, ctx| map.timer(ctx));
    }
    assert!((850..950).contains(&one.map.store().len()), "the rest was dropped");
    assert_eq!(one.map.store().version(queued.key).map(|own| own.rev), Some(3));
    assert_eq!(one.map.store().merged(), one.map.store().len() as u64);
}

/// The body of `app` names the part below it that it needs. Older parts are obsolete.
#[derive(Debug)]
struct Parts;

impl Trust for Parts {
    fn sign(&self, _: &[u8]) -> Option<Proof> {
        None
    }

    fn admits(&self, _: &Record) -> bool {
        true
    }

    fn vouches(&self, _: &str, _: &[u8], _: Option<&Proof>) -> bool {
        true
    }

    fn knows(&self, _: &str) -> Option<bool> {
        None
    }

    fn learn(&self, _: &Record) -> Option<Arc<str>> {
        None
    }

    fn delivery(&self, record: &Record, held: &dyn Fn(&str) -> Option<Record>) -> Delivery {
        let part = |app: &Record| String::from_utf8(app.body.as_deref().unwrap().into()).unwrap();
        match held("app") {
            _ if &*record.key == "app" && held(&part(record)).is_none() => Delivery::Later,
            Some(app) if app.rev > record.rev && part(&app) != *record.key => Delivery::Never,
            _ => Delivery::Now,
        }
    }
}

#[test]
fn a_version_that_repeats_an_earlier_one_gets_the_parts_of_that() {
    let mut one = Fixture::new();
    one.map.trust = Arc::new(Parts);
    let mut accept = |key: &str, rev, body: &str| {
        let record = Record::new(key, rev, 0, "peer".into(), 0, Some(body.as_bytes().into()));
        one.act(|map, ctx| map.accept(key_hash(key), record, (Source::Repair, None), ctx))
    };
    assert_eq!([accept("app/b", 2, ""), accept("app", 2, "app/b")], [AcceptOutcome::New; 2]);
    assert_eq!(accept("app/a", 1, ""), AcceptOutcome::Known);
    assert_eq!(accept("app", 3, "app/a"), AcceptOutcome::Deferred);
    assert_eq!(accept("app/a", 1, ""), AcceptOutcome::New);
    assert_eq!(one.map.store.get("app").unwrap().rev, 3);
    assert!(one.map.store.get("app/b").is_none());
}

#[test]
fn a_key_that_a_revoked_writer_has_certified_is_void_with_its_records() {
    let mut one = Fixture::signing(Limits::default());
    let records = [
        signed("k/admin", 1, "ca", 0, &[1]),
        signed("k/bob", 1, "admin", 1, &[2]),
        signed("k/kept", 1, "admin", 1, &[3]),
        signed("s/bob", 1, "bob", 2, b"x"),
        signed("s/kept", 1, "kept", 3, b"x"),
        signed("k/kept", 2, "ca", 0, &[3]),
    ];
    for record in &records {
        one.pulls_after(record);
        assert!(one.map.store().get(&record.key).is_some(), "{}", record.key);
    }
    one.pulls_after(&signed("k/admin", 2, "ca", 0, &[]));
    one.pulls_after(&records[3]);
    let has = |key| one.map.store().get(key).is_some();
    assert_eq!(["k/bob", "s/bob", "k/kept", "s/kept"].map(has), [false, false, true, true]);
}
