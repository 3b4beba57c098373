//! Flocks of earlier releases keep their keys. The files in `data` are copies from the test flocks
//! in `tools/released`, and are named after the release that wrote them.

use pki::authority::{Authority, VALID_S};
use pki::ecdsa::JwsKey;
use pki::flock::{self, Role};
use pki::{chain, ed25519, pem};

use crate::{NOW_S, seed, unhex, verify};

/// The output of `quelea ingress ca`.
pub(crate) const INTERNAL_CA: &str = include_str!("data/5157855-internal-ca.pem");
const CA: &str = include_str!("data/5157855-ca.pem");
const CA_KEY: &str = include_str!("data/5157855-ca.key");
const NODE_KEY: &str = include_str!("data/5157855-node.key");

/// The internal CA of the flock that exported [`INTERNAL_CA`].
pub(crate) fn internal_authority() -> Authority {
    let secret = seed("737b41f55e857ef72f3ade59b1bcc513f7ee20d17d6703124375cf03e3cee51e");
    Authority::new(&secret, "berlin").unwrap()
}

fn seed_of(key: &str) -> [u8; 32] {
    ed25519::read_seed(key.as_bytes()).unwrap()
}

fn issue(ca: &str, ca_key: &str, role: Role, names: &[&str], key: &str) -> String {
    let ca = pem::read_certificate(ca.as_bytes()).unwrap();
    let ca_key = ed25519::read_pair(ca_key.as_bytes()).unwrap();
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    pem::certificate(
        &flock::issue(&ca, ca_key, role, &names, &ed25519::public_key(&seed_of(key))).unwrap(),
    )
}

#[test]
fn the_exported_internal_ca_verifies_new_certificates() {
    let hosts = ["shop.example.com".to_owned(), "*.example.org".to_owned()];
    let pem = internal_authority().issue(&hosts, NOW_S).unwrap();
    for host in ["shop.example.com", "a.example.org"] {
        verify(INTERNAL_CA, &pem, host, NOW_S).unwrap();
    }
    assert!(verify(INTERNAL_CA, &pem, "other.example.com", NOW_S).is_err());
    assert!(verify(INTERNAL_CA, &pem, "a.example.org", NOW_S + VALID_S + 1).is_err(), "expired");
    let other = Authority::new(&[8; 32], "berlin").unwrap().certificate().unwrap();
    assert!(verify(&other, &pem, "a.example.org", NOW_S).is_err(), "another flock's CA");
    assert_eq!(chain::check(pem.as_bytes(), &hosts), Ok(NOW_S + VALID_S));
    let id = chain::Summary::of_pem(&pem).unwrap().authority_key_id;
    assert_eq!(id, Some(unhex("7f444f70ab019f7acda8161580918bb6d6a243fd")));
}

/// So a CA certificate that a new node exports also verifies what older nodes issue.
#[test]
fn the_internal_ca_has_the_fields_of_the_exported_one() {
    let fields = |text: &str| {
        let der = pem::read_certificate(text.as_bytes()).unwrap();
        let (_, ca) = x509_parser::parse_x509_certificate(&der).unwrap();
        let extensions = ca.extensions().iter();
        let mut extensions: Vec<_> =
            extensions.map(|one| (one.oid.to_string(), one.critical, one.value.to_vec())).collect();
        extensions.sort();
        let raw =
            [ca.raw_serial(), ca.subject().as_raw(), ca.issuer().as_raw(), ca.public_key().raw];
        (raw.map(<[u8]>::to_vec), ca.validity().clone(), extensions)
    };
    assert_eq!(fields(&internal_authority().certificate().unwrap()), fields(INTERNAL_CA));
}

/// Ed25519 signatures are deterministic, so the files are equal to the byte.
#[test]
fn a_flocks_certificates_and_keys_are_those_of_the_release() {
    // Only the CA's path length has changed, to allow for administrators.
    let fields = |text: &str| {
        let der = pem::read_certificate(text.as_bytes()).unwrap();
        let (_, ca) = x509_parser::parse_x509_certificate(&der).unwrap();
        let path_length = ca.basic_constraints().unwrap().unwrap().value.path_len_constraint;
        ([ca.subject().as_raw(), ca.public_key().raw].map(<[u8]>::to_vec), path_length)
    };
    let new = flock::authority("berlin", &seed_of(CA_KEY)).unwrap();
    assert_eq!(fields(&new), (fields(CA).0, Some(1)));
    let node = issue(CA, CA_KEY, Role::Node, &["n1.node.quelea", "node.quelea"], NODE_KEY);
    assert_eq!(node, include_str!("data/5157855-node.pem"));
    let key = include_str!("data/5157855-operator.key");
    let operator = issue(CA, CA_KEY, Role::Operator, &["ann.operator.quelea"], key);
    assert_eq!(operator, include_str!("data/5157855-operator.pem"));
    assert_eq!(ed25519::key_pem(&seed_of(NODE_KEY)), NODE_KEY);
}

/// Release 0346279 wrote version 2 of PKCS #8.
#[test]
fn keys_of_the_first_release_are_read_and_its_ca_still_issues() {
    let key = include_str!("data/0346279-node.key");
    let own = seed("dd01b421bf64126fc133afc0b996ee26d62abf0fa9c749389088b3289272386f");
    assert_eq!(seed_of(key), own);
    let public = seed("ce6bfbcaeb02e279afa2b2a34889e58585ae3f0eb8dde6a3a7b98c1710f7a300");
    assert_eq!(ed25519::public_key(&own), public);
    let (ca, ca_key) = (include_str!("data/0346279-ca.pem"), include_str!("data/0346279-ca.key"));
    let node = issue(ca, ca_key, Role::Node, &["n9.node.quelea"], key);
    verify(ca, &node, "n9.node.quelea", NOW_S).unwrap();
}

/// A flock's internal CA and its ACME account must survive an upgrade. The last three seeds are
/// out of range.
#[test]
fn derived_keys_are_those_of_the_releases() {
    for (secret, x, y) in [
        (
            "0707070707070707070707070707070707070707070707070707070707070707",
            "1e18532fd4754c02f3041d9c75ceb33b83ffd81ac7ce4fe882ccb1c98bc5896e",
            "a46c311c4e2ff40dd96a3653e6e45445d32dfe486eced75c7a90c6a18881c0a3",
        ),
        (
            "0000000000000000000000000000000000000000000000000000000000000001",
            "6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296",
            "4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5",
        ),
        (
            "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632550",
            "6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296",
            "b01cbd1c01e58065711814b583f061e9d431cca994cea1313449bf97c840ae0a",
        ),
        (
            "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
            "f27015864c735f9966230b40a18569ee0fff6863067f437de338e8359ef08b40",
            "22e66569a241d222f2b7aea148fa4781fc4cbac95c1ac94391fb332eb3ff658f",
        ),
        (
            "0000000000000000000000000000000000000000000000000000000000000000",
            "893829bebc73eb4d24d7ed2f1444c907080834bd33671436269280bc603037af",
            "3358543f1950b9a59242219f1405929127f77ffc1a23cdd9a0dcdcb90d750f19",
        ),
        (
            "ffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffff",
            "875977008e19851c57d237978f5c40b67bdd16dfc66ac95c55e5638076633d51",
            "87d404842d21480472981ba032d4000d76e444813497dcf2ff1ac723011e97ef",
        ),
    ] {
        let key = JwsKey::from_seed(&seed(secret)).unwrap();
        assert_eq!(key.coordinates(), (&unhex(x)[..], &unhex(y)[..]));
    }
}
