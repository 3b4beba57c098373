//! Slow and oversized clients, the PROXY protocol and ACME challenges, over HTTP/1.1.

use std::time::Instant;

use super::*;

const GET: &str = "GET / HTTP/1.1\r\nHost: a.test\r\nConnection: close\r\n\r\n";

pub(super) fn impatient(to: SocketAddrV4) -> Setup {
    Setup {
        routes: vec![route("a.test", to, false)],
        client_timeout_ms: Some(1000),
        ..Setup::default()
    }
}

/// Waits until the ingress has closed all connections, running `meanwhile` between checks.
pub(super) fn until_closed(ingress: &mut Ingress, mut meanwhile: impl FnMut()) {
    let start = Instant::now();
    loop {
        thread::sleep(Duration::from_millis(200));
        ingress.control.refresh().unwrap();
        if ingress.control.last.connections == 0 {
            return;
        }
        assert!(start.elapsed() < 2 * WAIT, "a connection stays open");
        meanwhile();
    }
}

/// Answers a request with a body that has no end.
pub(super) fn flood(mut server: TcpStream) {
    head(&mut BufReader::new(&server)).unwrap();
    server.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
    thread::spawn(move || while server.write_all(&[0; 65_536]).is_ok() {});
}

#[test]
fn slow_handshakes_heads_uploads_and_readers_are_cut_off() {
    let (to, seen) = replica("");
    let mut ingress = ingress("slow", impatient(to));
    let open = |to, bytes: &str| {
        let mut stream = TcpStream::connect(to).unwrap();
        stream.write_all(bytes.as_bytes()).unwrap();
        stream
    };
    let _reader = open(ingress.http, GET);
    flood(seen.recv_timeout(WAIT).unwrap());
    let _silent = [open(ingress.http, ""), open(ingress.https, "\x16\x03")];
    let upload = open(ingress.http, "PUT / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 9\r\n\r\nx");
    let mut slowloris = open(ingress.http, "GET / HTTP/1.1\r\nX-Slow: ");
    until_closed(&mut ingress, || drop(slowloris.write(b"a")));
    assert!(head(&mut BufReader::new(upload)).unwrap().starts_with("HTTP/1.1 408"));
    ingress.end();
}

#[test]
fn bodies_over_the_limit_get_413() {
    let (to, _seen) = replica("");
    let routes = vec![Route { body_bytes_max: Some(4), ..route("a.test", to, false) }];
    let ingress = ingress("large", Setup { routes, ..Setup::default() });
    for body in
        ["Content-Length: 5\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n"]
    {
        let answer =
            exchange(ingress.http, format!("PUT / HTTP/1.1\r\nHost: a.test\r\n{body}").as_bytes());
        assert!(answer.starts_with("HTTP/1.1 413"), "{answer}");
    }
    ingress.end();
}

#[test]
fn only_listed_load_balancers_name_the_client() {
    let (to, _seen) = replica("X-App: web\r\n");
    let mut ingress = ingress("proxy", impatient(to));
    let http = ingress.http;
    let get = |header: &[u8]| exchange(http, &[header, GET.as_bytes()].concat());
    let v1 = b"PROXY TCP4 192.0.2.7 192.0.2.1 5000 80\r\n";
    let v2 = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x08\xc0\0\x02\x01\x13\x88\0\x50";
    assert!(get(v1).starts_with("HTTP/1.1 400"));
    ingress
        .control
        .serve(Setup { proxies: vec![(Ipv4Addr::LOCALHOST.into(), 32)], ..impatient(to) })
        .unwrap();
    assert!(get(v1).contains("x-forwarded-for: 192.0.2.7\r\n"));
    assert!(get(v2).contains("x-forwarded-for: 192.0.2.8\r\n"));
    assert!(get(b"PROXY UNKNOWN\r\n").contains("x-forwarded-for: 127.0.0.1\r\n"));
    assert_eq!(get(b""), "");
    ingress.end();
}

#[test]
fn challenges_are_answered_before_redirect_and_rules_but_only_for_acme_hosts() {
    let (to, _seen) = replica("X-App: web\r\n");
    let acme =
        Route { acme: true, from: Some(vec![]), path: "/api".into(), ..route("a.test", to, true) };
    let routes = vec![acme, route("b.test", to, false)];
    let ingress = ingress("acme", Setup { routes, thumbprint: "print".into(), ..Setup::default() });
    let get = |host, token| {
        let request = GET.replace("a.test", host).replacen(
            '/',
            &format!("/.well-known/acme-challenge/{token}"),
            1,
        );
        exchange(ingress.http, request.as_bytes())
    };
    assert!(get("a.test", "To-k_1").ends_with("\r\n\r\nTo-k_1.print"));
    assert!(get("a.test", "%3Cscript%3E").starts_with("HTTP/1.1 404"));
    assert!(get("b.test", "token").contains("x-app: web"));
    ingress.end();
}
