use gossip::Trust as _;
use proptest::prelude::*;

use super::*;
use crate::key::AUTHORITY;
use crate::keyring::Signatures;

const BIND: Bind<'static> = Bind { namespace: "shop", name: "db", generation: 7 };

fn secret(number: usize) -> SealingSecret {
    let mut seed = [0; 32];
    seed[..8].copy_from_slice(&number.to_le_bytes());
    SealingSecret::from_seed(&seed)
}

fn readers(numbers: std::ops::Range<usize>) -> Vec<Reader> {
    numbers.map(|number| Reader(secret(number).public())).collect()
}

fn labels(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn row(row: &str) -> Circle {
    Circle(vec![Rule::Labels(labels(&[("row", row)]))])
}

/// Like `unwrap_err`, which needs a `Debug` that `Plaintext` lacks.
fn refusal(result: Result<Plaintext, SealError>) -> SealError {
    result.err().expect("it opened")
}

/// A keyring of nodes (name, secret number, row) and operators.
fn ring(nodes: &[(&str, usize, &str)], operators: &[(&str, usize, &[&str])]) -> Keyring {
    let ring = Keyring::new([0; 32], Signatures::ed25519(None));
    let learn = |key: String, record: KeyRecord| {
        let body = Some(record.encode().into());
        ring.learn(&gossip::Record::new(&key, 1, 1, AUTHORITY.into(), 0, body));
    };
    for (name, number, row) in nodes {
        let sealing = secret(*number).public().to_vec();
        let labels = labels(&[("row", row)]);
        learn(format!("k/n/{name}"), KeyRecord { sealing, labels, ..KeyRecord::default() });
    }
    for (name, number, verbs) in operators {
        let sealing = secret(*number).public().to_vec();
        let verbs = verbs.iter().map(|verb| (*verb).to_owned()).collect();
        learn(format!("k/o/{name}"), KeyRecord { sealing, verbs, ..KeyRecord::default() });
    }
    ring
}

#[test]
fn a_value_opens_for_its_readers_and_nobody_else() {
    let (sealed, pages) = seal(b"hunter2", row("3"), &readers(0..3), &BIND).unwrap();
    assert!(pages.is_empty());
    let sealed = SealedValue::decode(&sealed.encode()).unwrap();
    for number in 0..3 {
        let opened = sealed.open(&[], &secret(number), &BIND).expect("a reader");
        assert_eq!(opened.as_bytes(), b"hunter2");
    }
    let error = refusal(sealed.open(&[], &secret(3), &BIND));
    assert!(matches!(error, SealError::NotAReader { .. }));
    assert!(
        error.to_string().contains("shop/db (revision 7)") && error.to_string().contains("row=3")
    );
}

#[test]
fn value_opens_only_with_its_own_binding() {
    let (sealed, _) = seal(b"hunter2", row("3"), &readers(0..1), &BIND).unwrap();
    let key = sealed.data_key(&[], &secret(0), &BIND).expect("a reader");
    for other in [
        Bind { namespace: "sho", ..BIND },
        Bind { name: "db2", ..BIND },
        Bind { namespace: "shopd", name: "b", ..BIND },
        Bind { generation: 6, ..BIND },
    ] {
        assert!(matches!(
            refusal(sealed.open(&[], &secret(0), &other)),
            SealError::NotAReader { .. }
        ));
        // The binding is checked even with the data key at hand.
        assert!(matches!(refusal(sealed.open_with(&key, &other)), SealError::Altered { .. }));
    }
    let wider = SealedValue { circle: row("4"), ..sealed.clone() };
    assert!(matches!(refusal(wider.open(&[], &secret(0), &BIND)), SealError::Altered { .. }));
}

#[test]
fn every_flipped_byte_is_refused() {
    let (sealed, _) = seal(b"hunter2", row("3"), &readers(0..2), &BIND).unwrap();
    let bytes = sealed.encode();
    for at in 0..bytes.len() {
        for bit in 0..8 {
            let mut bad = bytes.clone();
            bad[at] ^= 1 << bit;
            let Ok(bad) = SealedValue::decode(&bad) else { continue };
            // Both readers must notice a change, even one in the other's wrapped key.
            for number in 0..2 {
                let opened = bad.open(&[], &secret(number), &BIND);
                assert!(opened.is_err(), "byte {at} bit {bit} flipped and still opened");
            }
        }
    }
}

#[test]
fn readers_without_room_in_the_record_are_on_pages() {
    let value = vec![7; FIRST_FORMAT_BYTES_MAX];
    let everybody = readers(0..600);
    let (sealed, pages) = seal(&value, row("3"), &everybody, &BIND).unwrap();
    let here = sealed.keys.keys.len() / WRAP_BYTES;
    assert!(here >= 68, "{here}");
    assert_eq!((usize::from(sealed.pages), pages.len()), (3, 3));
    let bodies = [sealed.encode()].into_iter().chain(pages.iter().map(WrappedKeys::encode));
    for body in bodies {
        assert!(body.len() <= gossip::BODY_MAX_BYTES, "{}", body.len());
    }
    for number in (0..600).step_by(37) {
        assert!(sealed.open(&pages, &secret(number), &BIND).is_ok(), "{number}");
    }
    let (small, pages) = seal(&value[..10 << 10], row("3"), &everybody[..100], &BIND).unwrap();
    assert!(pages.is_empty() && small.encode().len() <= gossip::BODY_MAX_BYTES);
}

#[test]
fn oversized_value_and_circle_are_refused() {
    let error = seal(&vec![0; VALUE_BYTES_MAX + 1], row("3"), &[], &BIND).unwrap_err();
    assert!(error.to_string().contains("1048577 bytes; the limit is 1048576"), "{error}");
    let names = (0..1000).map(|n| Rule::Node(format!("node-{n:020}"))).collect();
    let error = seal(b"x", Circle(names), &[], &BIND).unwrap_err();
    assert!(matches!(error, SealError::TooWide { .. }));
    let error = seal(b"x", row("3"), &[Reader([0; 32])], &BIND).unwrap_err();
    assert!(matches!(error, SealError::BadKey { .. }));
}

#[test]
fn readers_are_the_circle_and_operators_with_the_secret_verb() {
    let nodes = [("n1", 1, "3"), ("n2", 2, "3"), ("n3", 3, "4")];
    let ring = ring(&nodes, &[("alice", 4, &[]), ("ci", 5, &["deploy"])]);
    let sorted = |circle: &Circle| {
        let mut readers = circle.readers("shop", &ring).unwrap();
        readers.sort_unstable();
        readers
    };
    let expected = |numbers: &[usize]| {
        let mut readers: Vec<_> = numbers.iter().map(|n| Reader(secret(*n).public())).collect();
        readers.sort_unstable();
        readers
    };
    assert_eq!(sorted(&row("3")), expected(&[1, 2, 4]));
    assert_eq!(sorted(&Circle(vec![Rule::Node("n3".into())])), expected(&[3, 4]));
    let everybody = Circle(vec![Rule::Labels(BTreeMap::new())]);
    assert_eq!(sorted(&everybody), expected(&[1, 2, 3, 4]));
    let unknown = Circle(vec![Rule::Node("n1".into()), Rule::Node("n9".into())]);
    assert_eq!(unknown.readers("shop", &ring), Err(SealError::NoKey { who: "n9".into() }));
    assert!(matches!(row("5").readers("shop", &ring), Err(SealError::Empty { .. })));
}

#[test]
fn a_newcomer_gets_the_key_only_if_the_circle_admits_it() {
    let before = ring(&[("n1", 1, "3")], &[]);
    let circle = row("3");
    let readers = circle.readers("shop", &before).unwrap();
    let (sealed, _) = seal(b"hunter2", circle, &readers, &BIND).unwrap();
    let key = sealed.data_key(&[], &secret(1), &BIND).expect("a reader");

    let now = ring(&[("n1", 1, "3"), ("n2", 2, "3"), ("n3", 3, "4")], &[]);
    let page = sealed.wrap_for(&key, "n2", &now, &BIND).unwrap();
    let page = WrappedKeys::decode(&page.encode()).unwrap();
    let opened = sealed.open(std::slice::from_ref(&page), &secret(2), &BIND);
    assert_eq!(opened.expect("a newcomer").as_bytes(), b"hunter2");
    assert!(sealed.open(&[page], &secret(3), &BIND).is_err(), "it was wrapped for n2 alone");

    let error = sealed.wrap_for(&key, "n3", &now, &BIND).unwrap_err();
    assert!(matches!(error, SealError::NotAdmitted { .. }), "{error}");
    let evicted = ring(&[("n1", 1, "3")], &[]);
    let error = sealed.wrap_for(&key, "n2", &evicted, &BIND).unwrap_err();
    assert_eq!(error, SealError::NoKey { who: "n2".into() });
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn sealing_round_trips(
        value in proptest::collection::vec(any::<u8>(), 0..2000),
        count in 1usize..5,
        name in "[a-z]{1,8}",
        generation in any::<u64>(),
    ) {
        let bind = Bind { namespace: "n", name: &name, generation };
        let (sealed, _) = seal(&value, row("3"), &readers(0..count), &bind).unwrap();
        let sealed = SealedValue::decode(&sealed.encode()).unwrap();
        let opened = sealed.open(&[], &secret(count - 1), &bind).ok();
        prop_assert_eq!(opened.as_ref().map(Plaintext::as_bytes), Some(&value[..]));
    }

    #[test]
    fn no_bytes_panic_and_altered_ones_do_not_open(
        noise in proptest::collection::vec(any::<u8>(), 0..300),
        at in any::<proptest::sample::Index>(),
        cut in any::<bool>(),
    ) {
        if let Ok(sealed) = SealedValue::decode(&noise) {
            prop_assert!(sealed.open(&[], &secret(0), &BIND).is_err());
        }
        let (sealed, _) = seal(b"hunter2", row("3"), &readers(0..1), &BIND).unwrap();
        let mut bytes = sealed.encode();
        let at = at.index(bytes.len());
        let end = if cut { bytes.len() } else { (at + noise.len()).min(bytes.len()) };
        bytes.splice(at..end, noise);
        if bytes != sealed.encode()
            && let Ok(altered) = SealedValue::decode(&bytes)
            && altered != sealed
        {
            prop_assert!(altered.open(&[], &secret(0), &BIND).is_err());
        }
    }
}

/// A value as 0.1.0 sealed it.
const RELEASED: &str = "010901010103726f770133029201207b70c2d87d80a4523a1ed24d83f47c15483d0e49c3e636b5e01c3797a753423f70b86fc32a97671ca277c29d3bc1c1b346dc60c2871e05b90cb6a8a7e387c69b3f1868811c11103afd63db65c83804a34de13271694c66e15bbeb8bd13a1ca222a5455a2b37b9044527b9a4fa99d4ccb11f22d3af4151930249b2a388360b41eeef1a8f3211675d71e806847c8b40dd35e041817bc1226d5fb0f3a208120fcdb1e02c34838f89c5209bed2";

#[test]
fn a_value_that_the_first_release_sealed_opens() {
    let body = crate::hex::decode(RELEASED).unwrap();
    let sealed = SealedValue::decode(&body).unwrap();
    assert_eq!(sealed.encode(), body);
    for number in 0..2 {
        assert_eq!(sealed.open(&[], &secret(number), &BIND).unwrap().as_bytes(), b"hunter2");
    }
}

#[test]
fn long_value_opens_with_unknown_envelope_fields() {
    let value = vec![7; VALUE_BYTES_MAX];
    let everybody = readers(0..1000);
    let circle = Circle(vec![Rule::Node("n1".into()), row("3").0.remove(0)]);
    let (sealed, pages) = seal(&value, circle.clone(), &everybody, &BIND).unwrap();
    assert!(pages.is_empty());
    let sealed = SealedValue::decode(&sealed.encode()).unwrap();
    assert_eq!(sealed.circle(), circle);
    for number in [0, 500, 999] {
        assert!(sealed.open(&[], &secret(number), &BIND).unwrap().as_bytes() == value);
    }
    assert!(matches!(
        refusal(sealed.open(&[], &secret(1000), &BIND)),
        SealError::NotAReader { .. }
    ));

    // Fields that this build does not know: in the envelope, and beside the wrapped keys.
    let key = DataKey(random().unwrap());
    let keys = WrappedKeys::new(&key, &readers(0..1), &BIND).unwrap();
    let envelope = Envelope::new(&circle, &keys);
    let envelope = Envelope { keys: [keys.encode(), vec![9, 1, 5]].concat(), ..envelope };
    let seal_later = |more: &[u8]| {
        let envelope = [envelope.encode(), more.to_vec()].concat();
        let mut later = SealedValue { envelope, ..SealedValue::default() };
        let (cipher, nonce) = key.cipher();
        later.ciphertext = b"hunter2".to_vec();
        let associated_data = Aad::from(later.associated_data(&BIND));
        cipher.seal_in_place_append_tag(nonce, associated_data, &mut later.ciphertext).unwrap();
        later
    };
    let later = seal_later(&[9, 1, 5]);
    assert_eq!(later.open(&[], &secret(0), &BIND).unwrap().as_bytes(), b"hunter2");
    let altered = SealedValue { envelope: seal_later(&[9, 1, 6]).envelope, ..later.clone() };
    assert!(matches!(refusal(altered.open(&[], &secret(0), &BIND)), SealError::Altered { .. }));
}
