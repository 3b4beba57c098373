//! What a replica gets of a request's path and body.

use super::*;

/// One app, which requires a client certificate below `/admin`.
pub(super) fn guarded(to: SocketAddrV4) -> Setup {
    let open = route("a.test", to, false);
    let admin = Route { path: "/admin".into(), client_ca: Some("".into()), ..open.clone() };
    Setup { routes: vec![open, admin], ..Setup::default() }
}

fn send(ingress: &Ingress, line: &str, rest: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n{rest}");
    exchange(ingress.http, request.as_bytes())
}

#[test]
fn a_replica_sees_only_paths_of_the_route_that_was_checked() {
    let (to, _seen) = replica("X-App: web\r\n");
    let ingress = ingress("paths", guarded(to));
    for (target, expected) in [
        ("/admin/users", "\n403 "),
        ("/admin/users/..%2F..%2Fx", "\n400 This path is ambiguous"),
        ("http://a.test/admin;/users", "\n400 This path is ambiguous"),
        ("a.test", "\n400 "),
        ("/admin/users/../../x?a=/../b", "\nGET /x?a=/../b HTTP/1.1\r\n"),
        ("http://a.test/admin/%2e%2e", "\nGET / HTTP/1.1\r\n"),
        ("/projects/a%2Fb", "\nGET /projects/a%2Fb HTTP/1.1\r\n"),
    ] {
        let answer = send(&ingress, &format!("GET {target}"), "X_Original-URL: /admin\r\n\r\n");
        assert!(answer.contains(expected) && !answer.contains("/admin"), "{target}: {answer}");
    }
    ingress.end();
}

#[test]
fn a_body_arrives_whatever_the_method() {
    let (to, seen) = replica("");
    let ingress = ingress("bodies", guarded(to));
    let chunks = "5\r\nquery\r\n0\r\n";
    for method in ["GET", "HEAD", "OPTIONS", "DELETE", "POST", "QUERY"] {
        for (framing, body, forwarded) in [
            ("content-length: 5", "query".to_owned(), "query".to_owned()),
            (
                "transfer-encoding: chunked",
                format!("{chunks}client-cert: :AA==:\r\n\r\n"),
                format!("{chunks}\r\n"),
            ),
        ] {
            let mut client = TcpStream::connect(ingress.http).unwrap();
            let fields = format!("Host: a.test\r\nTrailer: client-cert\r\n{framing}");
            write!(client, "{method} / HTTP/1.1\r\n{fields}\r\n\r\n{body}").unwrap();
            let server = seen.recv_timeout(WAIT).unwrap();
            server.set_read_timeout(Some(WAIT)).unwrap();
            let mut reader = BufReader::new(&server);
            let head = head(&mut reader).unwrap();
            assert!(head.contains(framing), "{head}");
            if matches!(method, "GET" | "HEAD") {
                assert!(head.contains("connection: close"), "an unread body is no request: {head}");
            }
            let mut received = vec![0; forwarded.len()];
            reader.read_exact(&mut received).unwrap();
            assert_eq!(received, forwarded.as_bytes(), "{head}");
            // The body is gone, so the request must not be repeated without it.
            server.shutdown(std::net::Shutdown::Both).unwrap();
            client.set_read_timeout(Some(WAIT)).unwrap();
            let answer = self::head(&mut BufReader::new(client)).unwrap();
            assert!(answer.starts_with("HTTP/1.1 502 "), "{method}: {answer}");
        }
    }
    let coded = format!("Transfer-Encoding: gzip, chunked\r\n\r\n{chunks}\r\n");
    assert!(send(&ingress, "POST /", &coded).starts_with("HTTP/1.1 501 "));
    assert!(seen.try_recv().is_err());
    ingress.end();
}
