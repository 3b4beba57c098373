//! Which key exchange group a TLS handshake uses.

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::{ClientConfig, ClientConnection, HandshakeKind};

use super::*;

/// Any other group would cost the client a second round trip.
#[test]
fn a_handshake_uses_the_group_that_the_client_prefers() {
    let (to, _seen) = replica("X-App: web\r\n");
    let authority = Authority::new(&[3; 32], "test").unwrap().certificate().unwrap();
    let mutual = Route { client_ca: Some(authority.as_str().into()), ..route("b.test", to, true) };
    let routes = vec![route("a.test", to, true), mutual];
    let (setup, _) = with_tls(Setup { routes, ..Setup::default() });
    let ingress = sized_ingress("groups", setup, MANY_THREADS, Sizes::default());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority.as_bytes()).unwrap()).unwrap();
    for kx_groups in [
        vec![X25519, SECP256R1, SECP384R1],
        vec![SECP256R1, SECP384R1, X25519],
        vec![SECP384R1, X25519],
        vec![SECP384R1],
    ] {
        let preferred = kx_groups[0].name();
        let provider = Arc::new(CryptoProvider { kx_groups, ..pki::tls_provider() });
        for version in rustls::ALL_VERSIONS {
            let config = ClientConfig::builder_with_provider(provider.clone())
                .with_protocol_versions(&[version])
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let config = Arc::new(config);
            for host in ["a.test", "b.test"] {
                let name = ServerName::try_from(host).unwrap();
                let mut tls = ClientConnection::new(config.clone(), name).unwrap();
                let mut stream = TcpStream::connect(ingress.https).unwrap();
                stream.set_read_timeout(Some(WAIT)).unwrap();
                tls.complete_io(&mut stream).unwrap();
                let group = tls.negotiated_key_exchange_group().unwrap().name();
                let expected = (preferred, Some(HandshakeKind::Full));
                assert_eq!((group, tls.handshake_kind()), expected, "{host}, {version:?}");
            }
        }
    }
    ingress.end();
}
