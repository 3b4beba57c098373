//! OpenSSL reads what this crate writes, and the reverse.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use pki::chain::{self, Summary};
use pki::ecdsa::{JwsKey, KeyPair, PublicKeys, alpn_challenge};
use pki::{ed25519, roots};
use ring::signature::{ECDSA_P256_SHA256_FIXED, UnparsedPublicKey};

use crate::releases::{INTERNAL_CA, internal_authority};
use crate::{NOW_S, unhex};

struct Openssl(PathBuf);

impl Openssl {
    fn new(test: &str) -> Self {
        Self(scratch::temp_dir(&format!("pki-{test}")))
    }

    fn write(&self, file: &str, bytes: impl AsRef<[u8]>) {
        fs::write(self.0.join(file), bytes).unwrap();
    }

    fn read(&self, file: &str) -> Vec<u8> {
        fs::read(self.0.join(file)).unwrap()
    }

    fn run(&self, args: &str) -> String {
        let output = Command::new("openssl").args(args.split(' ')).current_dir(&self.0).output();
        let output = output.expect("openssl is installed");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{args}: {errors}");
        // `req -verify` of OpenSSL 3.0 exits with 0 either way.
        assert!(!errors.contains("failure"), "{args}: {errors}");
        String::from_utf8(output.stdout).unwrap()
    }

    /// Makes a key on a curve, and returns its public key in PEM.
    fn key(&self, file: &str, curve: &str) -> String {
        self.run(&format!("genpkey -algorithm EC -pkeyopt ec_paramgen_curve:{curve} -out {file}"));
        self.run(&format!("pkey -in {file} -pubout"))
    }
}

impl Drop for Openssl {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn strict_verification_accepts_an_internal_certificate() {
    let (openssl, authority) = (Openssl::new("verify"), internal_authority());
    openssl.write("leaf.pem", authority.issue(&["a.test".into()], NOW_S).unwrap());
    for ca in [INTERNAL_CA, &authority.certificate().unwrap()] {
        openssl.write("ca.pem", ca);
        let checks = format!("-x509_strict -purpose sslserver -attime {NOW_S}");
        openssl.run(&format!("verify {checks} -verify_hostname a.test -CAfile ca.pem leaf.pem"));
    }
    let text = openssl.run("x509 -in leaf.pem -noout -text");
    assert!(text.contains("Alternative Name: critical") && !text.contains("CA:TRUE"), "{text}");
}

#[test]
fn a_signing_request_names_its_host_and_key() {
    let (openssl, key) = (Openssl::new("request"), KeyPair::generate().unwrap());
    openssl.write("request", key.signing_request("*.a.test").unwrap());
    openssl.write("key.pem", key.pem());
    let text = openssl.run("req -inform der -in request -verify -noout -text -pubkey");
    assert!(text.contains("DNS:*.a.test") && !text.contains("CN "), "{text}");
    assert!(text.contains(&openssl.run("pkey -in key.pem -pubout")), "{text}");

    // The same key signs the certificate's revocation.
    let jws = JwsKey::from_pem(&key.pem()).unwrap();
    let (x, y) = jws.coordinates();
    let public = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, [&[4], x, y].concat());
    public.verify(b"revoke", &jws.sign(b"revoke").unwrap()).unwrap();
}

#[test]
fn an_alpn_challenge_carries_the_digest_in_a_critical_extension() {
    let (openssl, answer) = (Openssl::new("alpn"), alpn_challenge("a.test", "abc").unwrap());
    let contains = |bytes: &[u8]| answer.cert[0].windows(bytes.len()).any(|part| part == bytes);
    assert!(contains(&answer.key.public_key().unwrap()), "the key is the certificate's");
    openssl.write("answer", &answer.cert[0]);
    let text = openssl.run("x509 -inform der -in answer -noout -text -ext subjectAltName");
    assert!(text.contains("DNS:a.test"), "{text}");
    // RFC 8737, section 3, with the SHA-256 of "abc" from FIPS 180.
    let extension = unhex(
        "06082b0601050507011f0101ff04220420\
         ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad",
    );
    assert!(contains(&extension));
}

/// The serial needs a leading zero, the validity ends after 2049, and an extension has a UUID as
/// its OID, which some parsers refuse.
#[test]
fn an_operators_certificate_is_read_with_any_kind_of_key() {
    let openssl = Openssl::new("chain");
    for key in ["rsa:2048", "ed25519", "ec -pkeyopt ec_paramgen_curve:P-384"] {
        openssl.run(&format!(
            "req -x509 -nodes -newkey {key} -keyout key.pem -out cert.pem -subj /CN=a -days 20000 \
             -set_serial 0x80ff -addext subjectAltName=DNS:*.A.test \
             -addext 2.25.329800735698586629295641978511506172918=ASN1:NULL"
        ));
        let chain = String::from_utf8(openssl.read("cert.pem")).unwrap();
        let summary = Summary::of_pem(&chain).unwrap();
        assert_eq!(summary.serial, [0, 0x80, 0xff]);
        assert_eq!(summary.not_after_s - summary.not_before_s, 20_000 * 86_400);
        let both = [chain.clone().into_bytes(), openssl.read("key.pem")].concat();
        assert_eq!(chain::check(&both, &["b.a.test".into()]), Ok(summary.not_after_s));
        assert!(chain::check(&both, &["c.b.a.test".into()]).is_err());
        assert_eq!(pki::pem::chain(&both), chain, "the key is left out");
    }
}

#[test]
fn ed25519_keys_are_encoded_as_openssl_does() {
    let openssl = Openssl::new("ed25519");
    openssl.run("genpkey -algorithm ed25519 -out key.pem");
    openssl.run("pkey -in key.pem -pubout -outform der -out public");
    let seed = ed25519::read_seed(&openssl.read("key.pem")).unwrap();
    assert_eq!(ed25519::key_pem(&seed).into_bytes(), openssl.read("key.pem"));
    let public = ed25519::public_key(&seed);
    assert_eq!(ed25519::public_key_info(&public), openssl.read("public"));
    assert_eq!(ed25519::read_public_key_info(&openssl.read("public")).unwrap(), public);

    // X25519 keys differ only in the last byte of the OID.
    openssl.run("genpkey -algorithm x25519 -out key.pem");
    openssl.run("pkey -in key.pem -pubout -outform der -out public");
    assert!(ed25519::read_seed(&openssl.read("key.pem")).is_err());
    assert!(ed25519::read_public_key_info(&openssl.read("public")).is_err());
}

#[test]
fn public_keys_verify_signatures_and_admit_no_other_block() {
    let openssl = Openssl::new("cosign");
    let (one, two) = (openssl.key("one", "P-256"), openssl.key("two", "P-256"));
    openssl.write("message", "signed");
    openssl.run("dgst -sha256 -sign two -out signature message");
    let keys = |text: &str| PublicKeys::from_pem(text.as_bytes());
    let verifies = |text: &str, message: &str| {
        keys(text).unwrap().verify(message.as_bytes(), &openssl.read("signature"))
    };
    for text in [format!("# ours\n{one}{two}"), two.replace('\n', "\r\n  "), two.replace('\n', "")]
    {
        assert!(verifies(&text, "signed") && !verifies(&text, "other"), "{text}");
    }
    assert!(!verifies(&one, "signed"));
    for other in [
        openssl.key("three", "P-384"),
        openssl.key("four", "secp256k1"),
        openssl.run("ec -in one -pubout -conv_form compressed"),
        openssl.run("pkey -in one"),
        one.replace("PUBLIC KEY", "CERTIFICATE"),
        one[..80].to_owned(),
    ] {
        assert!(keys(&format!("{two}{other}")).is_none(), "{other}");
    }
    assert!(keys("").is_none());
}

#[test]
fn the_first_bundle_with_a_certificate_is_the_trust_store() {
    let dir = Openssl::new("roots");
    let damaged = "-----BEGIN CERTIFICATE-----\nb3Vycw==\n-----END CERTIFICATE-----\n";
    dir.write("damaged", damaged);
    dir.write("one", format!("{damaged}{INTERNAL_CA}"));
    dir.write("two", INTERNAL_CA.repeat(2));
    let bundles = ["missing", "damaged", "one", "two"].map(|file| dir.0.join(file));
    assert_eq!(roots::load(&bundles).len(), 1);
    assert!(roots::are_authorities(INTERNAL_CA));
    assert!(!roots::are_authorities(&format!("{damaged}{INTERNAL_CA}")));
    assert!(!roots::are_authorities(""));
}
