//! Rewrites, headers, compression and replicas that speak TLS.

use ingress::options::{Options, Scheme, Sticky};
use rustls::pki_types::PrivateKeyDer;

use super::guards::get;
use super::*;

fn with(name: &str, to: SocketAddrV4, options: Options) -> Ingress {
    let routes = vec![Route { path: "/api".into(), options, ..route("a.test", to, false) }];
    ingress(name, Setup { routes, ..Setup::default() })
}

#[test]
fn paths_and_headers_are_rewritten_and_a_session_gets_its_cookie_once() {
    let (to, _seen) = replica("Server: secret\r\nX-Frame-Options: ALLOW\r\n");
    let pairs =
        |all: &[(&str, &str)]| all.iter().map(|(a, b)| (a.to_string(), b.to_string())).collect();
    let options = Options {
        rewrite: Some("/v2".into()),
        request_headers: pairs(&[("x-env", "live"), ("x-debug", "")]),
        response_headers: pairs(&[("server", ""), ("x-frame-options", "DENY")]),
        sticky: Some(Sticky::Cookie("seat".into())),
        ..Options::default()
    };
    let ingress = with("rewrite", to, options);
    let answer = get(&ingress, "a.test", "/api/x?y", "X_Env: test\r\nX-Debug: 1\r\n");
    for line in [
        "GET /v2/x?y ",
        "x-forwarded-prefix: /api\r",
        "x-env: live\r",
        "options: DENY\r",
        "set-cookie: seat=",
    ] {
        assert!(answer.contains(line), "{line}: {answer}");
    }
    assert!(
        ["secret", "ALLOW", ": test", "debug"].iter().all(|it| !answer.contains(it)),
        "{answer}"
    );
    assert!(!get(&ingress, "a.test", "/api", "Cookie: a=b; seat=1f\r\n").contains("set-cookie"));
    ingress.end();
}

#[test]
fn text_is_compressed_for_clients_that_accept_it() {
    let (to, _seen) = replica("Content-Type: text/plain\r\nETag: \"1\"\r\n");
    let ingress = with("gzip", to, Options { compress: true, ..Options::default() });
    let filler = format!("X-Filler: {}\r\n", "x".repeat(5000));
    let mut client = TcpStream::connect(ingress.http).unwrap();
    write!(
        client,
        "GET /api HTTP/1.0\r\nHost: a.test\r\nAccept-Encoding: br, gzip\r\n{filler}\r\n"
    )
    .unwrap();
    let mut reader = BufReader::new(client);
    let fields = head(&mut reader).unwrap();
    assert!(fields.contains("content-encoding: gzip") && fields.contains("etag: W/"), "{fields}");
    let text = std::io::read_to_string(flate2::bufread::GzDecoder::new(reader)).unwrap();
    assert!(text.starts_with("GET /api ") && text.contains(&filler.to_lowercase()));
    for headers in [
        filler.clone(),
        format!("{filler}Accept-Encoding: gzip;q=0\r\n"),
        "Accept-Encoding: gzip\r\n".into(),
    ] {
        assert!(!get(&ingress, "a.test", "/api", &headers).contains("content-encoding"));
    }
    ingress.end();
}

#[test]
fn a_replica_may_speak_tls_with_any_certificate() {
    let (to, seen) = replica("");
    let pem = with_tls(Setup::default()).0.certificates.remove(0).pem;
    let chain = CertificateDer::pem_slice_iter(pem.as_bytes()).map(Result::unwrap).collect();
    let config = rustls::ServerConfig::builder_with_provider(pki::tls_provider().into());
    let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
    let config =
        config.with_single_cert(chain, PrivateKeyDer::from_pem_slice(pem.as_bytes()).unwrap());
    thread::spawn(move || {
        let tls = rustls::ServerConnection::new(config.unwrap().into()).unwrap();
        let mut stream = rustls::StreamOwned::new(tls, seen.recv_timeout(WAIT).unwrap());
        head(&mut BufReader::new(&mut stream)).unwrap();
        let name = stream.conn.server_name().unwrap().to_owned();
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\n{name}").unwrap();
    });
    let ingress = with("backend", to, Options { scheme: Scheme::Https, ..Options::default() });
    assert!(get(&ingress, "a.test", "/api", "").ends_with("\r\n\r\na.test"));
    ingress.end();
}
