//! Malformed keys and certificates are refused, with their cause.

use pki::authority::Authority;
use pki::chain::{self, ChainError, Summary};
use pki::{ed25519, pem};

use crate::{NOW_S, unhex};

#[test]
fn certificate_errors_name_their_cause() {
    let authority = Authority::new(&[7; 32], "test").unwrap();
    let [one, other] = [(); 2].map(|()| authority.issue(&["a.com".into()], NOW_S).unwrap());
    let (leaf, key) = one.split_at(one.find("-----BEGIN PRIVATE").unwrap());
    let other_key = other.split_at(other.find("-----BEGIN PRIVATE").unwrap()).1;
    let error = |pem: &str| chain::read(pem.as_bytes()).err();
    assert_eq!(error(&one), None);
    assert_eq!(error(leaf), Some(ChainError::NoKey));
    assert_eq!(error(key), Some(ChainError::NoCertificate));
    assert_eq!(error(&format!("{leaf}{other_key}")), Some(ChainError::KeyMismatch));
    assert_eq!(error(&one.replace('\n', " ")), Some(ChainError::Pem));
    let mismatch = ChainError::NameMismatch { names: vec!["a.com".into()], host: "b.com".into() };
    assert_eq!(chain::check(one.as_bytes(), &["b.com".into()]), Err(mismatch));

    let der = pem::read_certificate(leaf.as_bytes()).unwrap();
    for len in 1..der.len() {
        let cut = pem::certificate(&der[..len]);
        assert_eq!(Summary::of_pem(&cut), None, "{len}");
        assert!(matches!(error(&format!("{cut}{key}")), Some(ChainError::Malformed(_))), "{len}");
    }
}

#[test]
fn a_certificate_with_a_malformed_or_early_date_is_refused() {
    let pem = Authority::new(&[7; 32], "test").unwrap().certificate().unwrap();
    let der = pem::read_certificate(pem.as_bytes()).unwrap().to_vec();
    let at = der.windows(13).position(|part| part == b"260101000000Z").unwrap();
    for (date, is_valid) in
        [("700101000000Z", true), ("691231235959Z", false), ("26xx01000000Z", false)]
    {
        let der = [&der[..at], date.as_bytes(), &der[at + 13..]].concat();
        assert_eq!(Summary::of_pem(&pem::certificate(&der)).is_some(), is_valid, "{date}");
    }
}

#[test]
fn only_a_whole_ed25519_key_has_a_seed() {
    let seed = |hex: String| {
        let text = pem::certificate(&unhex(&hex)).replace("CERTIFICATE", "PRIVATE KEY");
        ed25519::read_seed(text.as_bytes()).ok()
    };
    let nines = "09".repeat(32);
    assert_eq!(seed(format!("302e020100300506032b657004220420{nines}")), Some([9; 32]));
    for (flaw, hex) in [
        ("truncated", format!("302e020100300506032b657004220420{}", &nines[2..])),
        ("version 3", format!("302e020102300506032b657004220420{nines}")),
        ("parameters", format!("3030020100300706032b6570050004220420{nines}")),
        ("a bare seed", format!("302c020100300506032b65700420{nines}")),
        ("33 bytes", format!("302f020100300506032b657004230421{nines}09")),
    ] {
        assert_eq!(seed(hex), None, "{flaw}");
    }
}
