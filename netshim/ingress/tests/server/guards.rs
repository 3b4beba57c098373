//! Every guard against generated spellings of its path and of the headers that it relies on.

use ingress::options::{ForwardAuth, Guards, Options, RateLimit};

use super::*;

/// Made by `htpasswd -nbs cat sesame`, and that user's header.
const USERS: &str = "cat:{SHA}CEo1Ae3vaEXy8eQZjsOiuBz1xrw=";
const LOGIN: &str = "Authorization: Basic Y2F0OnNlc2FtZQ==\r\n";

pub(super) fn get(ingress: &Ingress, host: &str, path: &str, headers: &str) -> String {
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{headers}Connection: close\r\n\r\n");
    exchange(ingress.http, request.as_bytes())
}

/// Admits requests with the cookie `ok`, and returns what it was asked in a refusal.
fn auth_service() -> ForwardAuth {
    let (to, seen) = replica("");
    thread::spawn(move || {
        for mut stream in seen {
            let Some(asked) = head(&mut BufReader::new(&stream)) else { continue };
            let answer = match asked.contains("cookie: ok") {
                true => "200 OK\r\nRemote-User: ann\r\nRemote-Other: x\r\n\r\n".to_owned(),
                false => format!("401 No\r\n\r\n{}", asked.replace("GET", "asked")),
            };
            let answer = answer.replacen("\r\n", "\r\nSet-Cookie: a=1\r\nSet-Cookie: b=2\r\n", 1);
            let _ = write!(stream, "HTTP/1.0 {answer}");
            let _ = stream.shutdown(std::net::Shutdown::Both);
        }
    });
    let headers = vec!["remote-user".into(), "remote-groups".into()];
    ForwardAuth { to: Some(to), host: "auth".into(), path: "/check".into(), headers, signin: None }
}

fn guarded(host: &str, to: SocketAddrV4, guards: Guards) -> Route {
    let options = Options { guards, ..Options::default() };
    Route { path: "/admin".into(), options, ..route(host, to, false) }
}

/// How a lenient app reads a path: it decodes repeatedly, ignores case, parameters and empty
/// segments, takes `\` for `/`, and resolves dots.
fn first_segment(path: &str) -> Option<String> {
    let mut path = path.to_lowercase();
    for (code, plain) in
        [("%25", "%"), ("%2e", "."), ("%2f", "/"), ("%5c", "/"), ("\\", "/"), ("%61", "a")]
    {
        path = path.replace(code, plain);
    }
    let mut kept = Vec::new();
    for segment in path.split('/').filter_map(|it| it.split([';', '%', '?']).next()) {
        match segment {
            "" | "." => {}
            ".." => drop(kept.pop()),
            name => kept.push(name.trim_end_matches('.')),
        }
    }
    kept.first().map(|name| (*name).to_owned())
}

#[test]
fn no_spelling_gets_past_a_guard() {
    let (to, _seen) = replica("X-App: web\r\n");
    let hosts = ["range.test", "basic.test", "forward.test", "certificate.test"];
    let mut routes = Vec::from_iter(hosts.map(|host| route(host, to, false)));
    routes.extend([
        guarded(
            hosts[0],
            to,
            Guards { from: Some(vec![([10, 0, 0, 0].into(), 8)]), ..Guards::default() },
        ),
        guarded(hosts[1], to, Guards { basic_auth: Some(USERS.into()), ..Guards::default() }),
        guarded(hosts[2], to, Guards { forward_auth: Some(auth_service()), ..Guards::default() }),
        Route { client_ca: Some("CA".into()), ..guarded(hosts[3], to, Guards::default()) },
    ]);
    let ingress = ingress("spellings", Setup { routes, ..Setup::default() });
    let starts = [
        "/",
        "//",
        "/./",
        "/x/../",
        "/x/%2e%2e/",
        "/x/..;/",
        "/x%2f..%2f",
        "/;a/",
        "/\\",
        "/%2f",
        "/x/%252e%252e/",
    ];
    let names = ["admin", "ADMIN", "%61dmin", "%2561dmin"];
    let ends = ["", "/", ";x", ".", "%00", "%2fx", "\\x", "/x/..", "/../admin", "?x"];
    let claims = [
        "X-Forwarded-For",
        "X_Forwarded_For",
        "x.forwarded.for",
        "X-Real-IP",
        "Forwarded",
        "Client-Cert",
        "Client_Cert",
        "X-Original-URL",
        "X-Rewrite_URL",
        "X-Forwarded-Uri",
    ];
    let paths = starts
        .iter()
        .flat_map(|a| names.iter().flat_map(move |b| ends.map(|c| format!("{a}{b}{c}"))));
    let (mut forwarded, claims) = (0, claims.map(|name| format!("{name}: 10.9.9.9\r\n")).concat());
    for (path, host) in
        paths.chain(["/x/admin".into()]).flat_map(|path| hosts.map(|host| (path.clone(), host)))
    {
        for host in [host.to_owned(), format!("{}.:80", host.to_uppercase())] {
            let answer = get(&ingress, &host, &path, &claims);
            let Some((_, seen)) = answer.split_once("\r\n\r\nGET ") else { continue };
            let seen_path = seen.split(' ').next().unwrap();
            assert_ne!(first_segment(seen_path).as_deref(), Some("admin"), "{host}{path}: {seen}");
            assert!(!seen.contains("10.9.9.9"), "{host}{path}: {seen}");
            forwarded += 1;
        }
    }
    assert!(forwarded >= 8, "open paths are served");
    for login in [
        "",
        "Authorization: Basic Y2F0Og==\r\n",
        "Authorization: Bearer Y2F0OnNlc2FtZQ==\r\n",
        "Proxy-Authorization: Basic Y2F0OnNlc2FtZQ==\r\n",
        &format!("{LOGIN}Authorization: Basic cm9vdDp4\r\n"),
    ] {
        let answer = get(&ingress, hosts[1], "/admin", login);
        assert!(answer.starts_with("HTTP/1.1 401") && answer.contains("www-authenticate: Basic"));
    }
    assert!(get(&ingress, hosts[1], "/admin", LOGIN).starts_with("HTTP/1.1 200"));
    ingress.end();
}

#[test]
fn forward_auth_alone_names_the_user_and_its_absence_denies() {
    let (to, _seen) = replica("X-App: web\r\n");
    let with =
        |host, auth| guarded(host, to, Guards { forward_auth: Some(auth), ..Guards::default() });
    let (auth, gone) = (auth_service(), "127.0.0.1:1".parse().ok());
    let routes = vec![
        with("a.test", auth.clone()),
        with("signin.test", ForwardAuth { signin: Some("/login".into()), ..auth.clone() }),
        with("down.test", ForwardAuth { to: gone, ..auth.clone() }),
        with("none.test", ForwardAuth { to: None, ..auth }),
    ];
    let ingress = ingress("forward", Setup { routes, ..Setup::default() });
    let forged = "Remote-User: root\r\nRemote_Groups: root\r\nremote.user: root\r\n\
                  X-Original-Method: root\r\nX-Forwarded-Host: root\r\nConnection: Remote-User\r\n";
    let refusal = get(&ingress, "a.test", "/admin/x?y", forged);
    for line in [
        "HTTP/1.1 401",
        "asked /check",
        "x-forwarded-uri: /admin/x?y\r",
        "x-forwarded-host: a.test\r",
    ] {
        assert!(refusal.contains(line) && !refusal.contains("root"), "{line}: {refusal}");
    }
    let forged = forged.replace("X-Original-Method: root", "Cookie: ok");
    let answer = get(&ingress, "a.test", "/admin", &forged);
    assert!(answer.contains("remote-user: ann\r\n"), "{answer}");
    assert!(!answer.contains("root") && !answer.contains("remote-other"), "{answer}");
    let location = "location: /login?rd=http%3A%2F%2Fsignin.test%2Fadmin\r\n";
    assert!(get(&ingress, "signin.test", "/admin", "").contains(location));
    for host in ["down.test", "none.test"] {
        assert!(get(&ingress, host, "/admin", "Cookie: ok\r\n").starts_with("HTTP/1.1 503"));
    }
    ingress.end();
}

#[test]
fn every_response_carries_the_cookies_of_forward_auth() {
    let (to, _seen) = replica("Set-Cookie: a=app\r\n");
    let with = |host, to, auth| {
        guarded(host, to, Guards { forward_auth: Some(auth), ..Guards::default() })
    };
    let auth = auth_service();
    let routes = vec![
        with("a.test", to, auth.clone()),
        with("down.test", "127.0.0.1:1".parse().unwrap(), auth.clone()),
        with("signin.test", to, ForwardAuth { signin: Some("/login".into()), ..auth }),
    ];
    let ingress = ingress("cookies", Setup { routes, ..Setup::default() });
    for (host, cookie, status, expected) in [
        ("a.test", "ok", "200", "a=1 b=2 a=app"),
        ("a.test", "old", "401", "a=1 b=2"),
        ("signin.test", "old", "302", "a=1 b=2"),
        ("down.test", "ok", "50", "a=1 b=2"),
    ] {
        let answer = get(&ingress, host, "/admin", &format!("Cookie: {cookie}\r\n"));
        let cookies = answer.lines().filter_map(|line| line.strip_prefix("set-cookie: "));
        assert_eq!(Vec::from_iter(cookies).join(" "), expected, "{answer}");
        assert!(answer[9..].starts_with(status), "{answer}");
    }
    ingress.end();
}

#[test]
fn ranges_and_rates_apply_to_the_client_behind_a_trusted_proxy() {
    let (to, _seen) = replica("X-App: web\r\n");
    let guards = Guards {
        from: Some(vec![("2001:db8::".parse().unwrap(), 32)]),
        rate_limit: Some(RateLimit { interval_us: 60_000_000, burst: 2 }),
        ..Guards::default()
    };
    let routes = vec![Route { redirect: true, ..guarded("a.test", to, guards) }];
    let trusted_proxies = vec![(Ipv4Addr::LOCALHOST.into(), 32)];
    let ingress = ingress("trusted", Setup { routes, trusted_proxies, ..Setup::default() });
    let status = |clients: &str| {
        let headers = format!("X-Forwarded-Proto: https\r\nX-Forwarded-For: {clients}\r\n");
        get(&ingress, "a.test", "/admin", &headers)[9..12].to_owned()
    };
    assert_eq!(status("2001:db8::1, 192.0.2.1"), "403");
    let clients = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8:1::1"];
    assert_eq!(clients.map(status), ["200", "200", "429", "200"]);
    assert!(get(&ingress, "a.test", "/admin", "").starts_with("HTTP/1.1 308"));
    ingress.end();
}
