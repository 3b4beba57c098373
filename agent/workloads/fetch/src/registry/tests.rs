//! The client against registries that demand, redirect, break off, refuse and lie; over TLS, on
//! loopback.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Arc;

use imagefs::oci::{Descriptor, media};
use quelea_http::{Proxy, Url};
use rustls::pki_types::{PrivateKeyDer, PrivatePkcs8KeyDer};
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use zeroize::Zeroizing;

use super::*;

/// The head of a request, in lower case but for its first line.
struct Request {
    path: String,
    head: String,
    body: String,
}

impl Request {
    fn has(&self, text: &str) -> bool {
        self.head.contains(text)
    }
}

/// After a response that ends with this, the server waits for the client to close the connection.
const STALL: &[u8] = b"stall";

type Handler = dyn Fn(&Request) -> Vec<u8> + Send + Sync;

/// An authority and a server certificate for `localhost` that it signed.
struct Keys {
    authority: String,
    server: Arc<ServerConfig>,
}

impl Keys {
    fn new() -> Self {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(vec![]).unwrap();
        params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        let authority = params.self_signed(&key).unwrap();
        let issuer = rcgen::Issuer::new(params, key);
        let own = rcgen::KeyPair::generate().unwrap();
        let names = vec!["localhost".to_owned()];
        let cert = rcgen::CertificateParams::new(names).unwrap().signed_by(&own, &issuer).unwrap();
        let own = PrivateKeyDer::from(PrivatePkcs8KeyDer::from(own.serialize_der()));
        #[expect(deprecated, reason = "ADR 004 says why TLS stays on ring")]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let server = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(vec![cert.der().clone()], own)
            .unwrap();
        Self { authority: authority.pem(), server: Arc::new(server) }
    }

    /// Answers each connection once, with the bytes that `handler` makes of its request;
    /// `localhost:PORT`.
    fn serve(&self, handler: impl Fn(&Request) -> Vec<u8> + Send + Sync + 'static) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let host = format!("localhost:{}", listener.local_addr().unwrap().port());
        let (server, handler): (_, Arc<Handler>) = (self.server.clone(), Arc::new(handler));
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (server, handler) = (server.clone(), handler.clone());
                std::thread::spawn(move || {
                    let tls = ServerConnection::new(server).unwrap();
                    let mut stream = BufReader::new(StreamOwned::new(tls, stream));
                    let mut head = String::new();
                    while !head.ends_with("\r\n\r\n") {
                        if stream.read_line(&mut head).unwrap_or(0) == 0 {
                            return;
                        }
                    }
                    let path = head.split(' ').nth(1).unwrap().to_owned();
                    let length =
                        head.lines().find_map(|line| line.strip_prefix("content-length: "));
                    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
                    stream.read_exact(&mut body).unwrap();
                    let body = String::from_utf8(body).unwrap();
                    let answer = handler(&Request { path, head, body });
                    // Nothing at all: it hangs up in the middle of TLS.
                    if answer.is_empty() {
                        return;
                    }
                    let stream = stream.get_mut();
                    let _ = stream.write_all(&answer);
                    if answer.ends_with(STALL) {
                        let _ = stream.flush().and_then(|()| stream.read(&mut [0]));
                    }
                    stream.conn.send_close_notify();
                    let _ = stream.flush();
                });
            }
        });
        host
    }

    fn client(&self, prefix: &str, login: bool) -> Client {
        let route = Route {
            prefix: prefix.into(),
            authorities: self.authority.clone(),
            ..Route::default()
        };
        let password = Zeroizing::new("secret".to_owned());
        let login = login.then(|| Login { prefix: prefix.into(), user: "ann".into(), password });
        Client::new(Settings {
            routes: vec![route],
            logins: login.into_iter().collect(),
            ..Settings::default()
        })
    }
}

fn answer(status: &str, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = body.len();
    let head = format!("HTTP/1.1 {status}\r\nContent-Length: {length}\r\n{headers}\r\n");
    [head.as_bytes(), body].concat()
}

/// An image of one layer: manifest, config, the layer's blob.
fn image() -> (Vec<u8>, Vec<u8>, Vec<u8>) {
    let layer = vec![0; 200_000];
    let platform = Platform::here();
    let config = serde_json::json!({
        "architecture": platform.architecture, "os": "linux",
        "rootfs": { "type": "layers", "diff_ids": [Digest::of(&layer)] },
    })
    .to_string()
    .into_bytes();
    let blob = |media_type: &str, bytes: &[u8]| serde_json::json!({ "mediaType": media_type, "digest": Digest::of(bytes), "size": bytes.len() });
    let manifest = serde_json::json!({
        "schemaVersion": 2, "mediaType": media::MANIFEST,
        "config": blob(media::CONFIG, &config), "layers": [blob(media::LAYER, &layer)],
    });
    (manifest.to_string().into_bytes(), config, layer)
}

/// This machine's architecture.
fn here() -> Vec<String> {
    vec![Platform::plain().architecture]
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

#[test]
fn private_pull_uses_a_token_follows_a_redirect_and_resumes() {
    let keys = Keys::new();
    let (manifest, config, layer) = image();
    let sent = layer.clone();
    // The store behind the registry breaks off once, and must never see the token.
    let store = keys.serve(move |asked| {
        if asked.has("authorization") {
            return answer("400 Bad Request", "", b"whose token is this?");
        }
        if asked.has("range: bytes=") {
            let from = asked.head.split("range: bytes=").nth(1).unwrap();
            let from: usize = from.split('-').next().unwrap().parse().unwrap();
            return answer("206 Partial Content", "", &sent[from..]);
        }
        let whole = answer("200 OK", "", &sent);
        whole[..whole.len() - 50_000].to_vec()
    });
    let tokens = keys.serve(|asked| {
        // ann:secret
        let known = asked.has("authorization: Basic YW5uOnNlY3JldA==");
        let scoped = asked.path.contains("scope=repository%3Aacme/web%3Apull")
            || asked.path.contains("scope=repository:acme/web:pull");
        match known && scoped && asked.path.contains("service=reg") {
            true => answer("200 OK", "", br#"{"token":"t0k","expires_in":300}"#),
            false => answer("401 Unauthorized", "", br#"{"errors":[{"message":"who?"}]}"#),
        }
    });
    let (m, c, layer_digest) = (manifest.clone(), config.clone(), Digest::of(&layer));
    let registry = keys.serve(move |asked| {
        if !asked.has("authorization: Bearer t0k") {
            let wants = format!(
                "WWW-Authenticate: Bearer realm=\"https://{tokens}/token\",service=\"reg\"\r\n"
            );
            return answer("401 Unauthorized", &wants, b"");
        }
        let last = asked.path.rsplit('/').next().unwrap();
        match last {
            "2" => answer("200 OK", "", &m),
            _ if last == Digest::of(&c).to_string() => answer("200 OK", "", &c),
            _ => answer("307 Temporary Redirect", &format!("Location: https://{store}/x\r\n"), b""),
        }
    });
    let (runtime, reference) = (runtime(), format!("{registry}/acme/web:2"));
    let client = keys.client(&registry, true);
    let record = runtime.block_on(client.resolve(&reference, &here())).unwrap();
    assert_eq!(record.manifest_digest, Digest::of(&manifest));
    assert_eq!((record.reference.as_str(), record.size_bytes()), (reference.as_str(), 200_000));
    let remote = Remote::at(&record.origin, "").unwrap();
    let mut blob = Blob::new(&client, &runtime, remote, &layer_digest, 200_000);
    let mut got = Vec::new();
    blob.read_to_end(&mut got).unwrap();
    assert!(got == layer, "{} bytes, {:?}", got.len(), blob.fault);

    let refused =
        runtime.block_on(keys.client(&registry, false).resolve(&reference, &here())).unwrap_err();
    let text = refused.to_string();
    assert!(
        text.contains("401") && text.contains("who?") && text.contains("refused to issue a token"),
        "{text}"
    );
    // Nobody whom this machine trusts vouches for it.
    let stranger = runtime.block_on(Client::new(Settings::default()).resolve(&reference, &here()));
    let text = stranger.unwrap_err().to_string();
    assert!(text.contains("--ca FILE"), "{text}");
}

#[test]
fn errors_include_the_registrys_message() {
    let keys = Keys::new();
    let (manifest, config, _) = image();
    let foreign = serde_json::json!({ "schemaVersion": 2, "mediaType": media::INDEX, "manifests": [Descriptor {
        media_type: media::MANIFEST.into(),
        digest: Digest::of(b""),
        size: 1,
        platform: Some(Platform {
            architecture: "s390x".into(), os: "linux".into(), variant: None,
        }),
        annotations: Default::default(),
    }]});
    let foreign = foreign.to_string();
    let pinned = Digest::of(b"another").to_string();
    let registry = keys.serve(move |asked| match asked.path.rsplit('/').next().unwrap() {
        "gone" => answer("404 Not Found", "", br#"{"errors":[{"code":"MANIFEST_UNKNOWN"}]}"#),
        "often" => answer("429 Too Many Requests", "Retry-After: 77\r\n", b""),
        "down" => answer("503 Service Unavailable", "", b"<html>"),
        "circle" => answer("302 Found", &format!("Location: {}\r\n", asked.path), b""),
        "foreign" => answer("200 OK", "", foreign.as_bytes()),
        "page" => answer("200 OK", "", b"<html>sign in</html>"),
        "noconfig" | "1" => answer("200 OK", "", &manifest),
        last if last.starts_with("sha256:") && last != Digest::of(&config).to_string() => {
            answer("200 OK", "", &manifest)
        }
        _ => answer("404 Not Found", "", b""),
    });
    let (runtime, client) = (runtime(), keys.client(&registry, false));
    let said = |version: &str| {
        let reference = format!("{registry}/a/b{version}");
        runtime.block_on(client.resolve(&reference, &here())).unwrap_err()
    };
    for (version, words) in [
        (":gone", ["404", "tag or digest gone not found"]),
        (":often", ["429", "rate limit"]),
        (":down", ["503", "returned HTTP"]),
        (":circle", ["more than 5 redirects", "circle"]),
        (":foreign", ["linux/s390x", "no image for"]),
        (":page", ["image manifest", "expected value"]),
        (":noconfig", ["404", "lacks its blob"]),
        (&format!("@{pinned}"), [&pinned, "hashes to"]),
    ] {
        let text = said(version).to_string();
        assert!(words.iter().all(|word| text.contains(word)), "{version}: {text}");
    }
    assert!(matches!(said(":often"), Fault::Refused { status: 429, retry_s: Some(77), .. }));
    assert!(matches!(said(":down"), Fault::Unreachable { .. }));
    let nobody =
        runtime.block_on(client.resolve("localhost:1/a", &here())).unwrap_err().to_string();
    assert!(nobody.contains("localhost:1") && nobody.contains("refused"), "{nobody}");
}

#[test]
fn stalled_truncated_or_corrupt_layers_are_not_stored() {
    let keys = Keys::new();
    let (manifest, config, layer) = image();
    let whole = layer.clone();
    let registry = keys.serve(move |asked| {
        let parts: Vec<&str> = asked.path.split('/').collect();
        match (parts[2], parts[3]) {
            (_, "manifests") => answer("200 OK", "", &manifest),
            _ if parts[4] == Digest::of(&config).to_string() => answer("200 OK", "", &config),
            ("silent", _) => {
                std::thread::sleep(2 * IDLE_TIMEOUT);
                vec![]
            }
            ("resets", _) => vec![],
            ("stops", _) if asked.has("range: bytes=") => {
                answer("206 Partial Content", "", &whole)[..60].to_vec()
            }
            ("stops", _) => answer("200 OK", "", &whole)[..70_000].to_vec(),
            ("stutters", _) if asked.has("range: bytes=") => {
                answer("206 Partial Content", "", &whole)[..9000].to_vec()
            }
            ("stutters", _) => answer("200 OK", "", &whole)[..9000].to_vec(),
            ("lies", _) => answer("200 OK", "", &vec![1; whole.len()]),
            ("longer", _) => answer("200 OK", "", &[&whole[..], b"more"].concat()),
            ("forgot", _) => answer("404 Not Found", "", b""),
            _ => answer("200 OK", "", &whole),
        }
    });
    let dir = std::env::temp_dir().join(format!("quelea-layers-{}", std::process::id()));
    let store = imagefs::Store::open(&dir).unwrap();
    let (runtime, client) = (runtime(), keys.client(&registry, false));
    let get = |repository: &str| {
        let image = runtime
            .block_on(client.resolve(&format!("{registry}/{repository}:1"), &here()))
            .unwrap();
        let (remote, layer) = (Remote::at(&image.origin, "").unwrap(), &image.layers[0]);
        let mut blob = Blob::new(&client, &runtime, remote, &layer.blob, layer.blob_bytes);
        let result = store.unpack(layer, &mut blob, &mut |_| {});
        result.map(drop).map_err(|error| match blob.fault {
            Some(fault) => fault.to_string(),
            None => error.to_string(),
        })
    };
    for (repository, words) in [
        ("silent", "within 1s"),
        ("resets", "close_notify"),
        ("stops", "interrupted 10 times"),
        ("lies", "the bytes hash to"),
        ("forgot", "lacks its blob"),
    ] {
        let said = get(repository).unwrap_err();
        assert!(said.contains(words), "{repository}: {said}");
        for kept in ["layers", "ingest"] {
            assert_eq!(std::fs::read_dir(dir.join(kept)).unwrap().count(), 0, "{repository}");
        }
    }
    get("longer").unwrap();
    let remote = Remote::at(&format!("{registry}/stutters"), "").unwrap();
    let mut blob = Blob::new(&client, &runtime, remote, &Digest::of(&layer), layer.len() as u64);
    assert_eq!(blob.read_to_end(&mut Vec::new()).unwrap(), layer.len(), "progress counts");
    std::fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_rejected_token_reports_clock_skew() {
    let keys = Keys::new();
    let tokens = keys.serve(|_| answer("200 OK", "", br#"{"token":"t0k"}"#));
    let registry = keys.serve(move |_| {
        let late = std::time::SystemTime::now() + Duration::from_secs(7200);
        let wants = format!(
            "WWW-Authenticate: Bearer realm=\"https://{tokens}/token\"\r\nDate: {}\r\n",
            httpdate::fmt_http_date(late)
        );
        answer("401 Unauthorized", &wants, b"")
    });
    let client = keys.client(&registry, false);
    let said = runtime().block_on(client.resolve(&format!("{registry}/a/b"), &here())).unwrap_err();
    assert!(said.to_string().contains("set this machine's clock"), "{said}");
}

/// As `az acr login` leaves one behind.
#[test]
fn an_identity_token_is_exchanged_for_an_access_token() {
    let keys = Keys::new();
    let tokens = keys.serve(|asked| {
        let form = [
            "grant_type=refresh_token",
            "refresh_token=eyJ.x%2By%3D",
            "service=reg",
            "scope=repository:a/b:pull",
        ];
        let whole = form.iter().all(|pair| asked.body.split('&').any(|given| given == *pair));
        match asked.head.starts_with("POST /token ") && whole {
            true => answer("200 OK", "", br#"{"access_token":"short"}"#),
            false => answer("401 Unauthorized", "", b""),
        }
    });
    let host = keys.serve(move |asked| {
        let challenge = format!(
            "WWW-Authenticate: Bearer realm=\"https://{tokens}/token\",service=\"reg\"\r\n"
        );
        match asked.has("Bearer short") {
            true => answer("200 OK", "", b"{}"),
            false => answer("401 Unauthorized", &challenge, b""),
        }
    });
    let mut settings = keys.client(&host, true).settings().clone();
    settings.logins[0].user = IDENTITY.into();
    settings.logins[0].password = Zeroizing::new("eyJ.x+y=".into());
    let remote = Remote::parse(&format!("{host}/a/b:1")).unwrap();
    let got = runtime().block_on(Client::new(settings).manifest(&remote, "1"));
    assert_eq!(got.unwrap(), b"{}");
}

#[test]
fn proxy_gets_its_credentials_and_no_proxy_bypasses_it() {
    let keys = Keys::new();
    let host = keys.serve(|_| answer("200 OK", "", b"{}"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = format!("http://ann:hunter2@{}", listener.local_addr().unwrap());
    let (sender, asked) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let (mut head, mut stream) = (String::new(), BufReader::new(stream));
            while !head.ends_with("\r\n\r\n") {
                stream.read_line(&mut head).unwrap();
            }
            sender.send(head).unwrap();
            stream.get_mut().write_all(b"HTTP/1.1 407 Who are you\r\n\r\n").unwrap();
        }
    });
    let remote = Remote::parse(&format!("{host}/a/b:1")).unwrap();
    let ask = |no_proxy: &str| {
        let mut settings = keys.client(&host, false).settings().clone();
        settings.proxy = Some(Proxy::parse(&proxy).unwrap().without(no_proxy));
        settings.proxy_loopback = true;
        runtime().block_on(Client::new(settings).manifest(&remote, "1"))
    };
    let error = ask("").unwrap_err().to_string();
    assert!(error.contains("407 Who are you") && !error.contains("hunter2"), "{error}");
    // `ann:hunter2`, as `printf ann:hunter2 | base64` has it.
    assert!(asked.recv().unwrap().contains("Proxy-Authorization: Basic YW5uOmh1bnRlcjI=\r\n"));
    assert_eq!(ask("localhost").unwrap(), b"{}");
}

/// Answers by the last part of a path, and keeps each request's first line.
fn counting(
    keys: &Keys,
    answers: impl Fn(&Request, usize) -> Vec<u8> + Send + Sync + 'static,
) -> (String, Arc<Mutex<Vec<String>>>) {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let log = asked.clone();
    let host = keys.serve(move |request| {
        let line = request.head.lines().next().unwrap_or_default();
        let mut log = log.lock().unwrap();
        log.push(line.trim_end_matches(" HTTP/1.1").to_owned());
        let times = log.iter().filter(|known| **known == log[log.len() - 1]).count();
        drop(log);
        answers(request, times)
    });
    (host, asked)
}

#[test]
fn status_429_is_retried_after_retry_after() {
    let keys = Keys::new();
    let (host, asked) = counting(&keys, |request, times| {
        let retry = if request.path.ends_with("/late") {
            "Retry-After: 60\r\n"
        } else {
            "Retry-After: 1\r\n"
        };
        match times {
            1 | 2 => answer("429 Too Many Requests", retry, b""),
            _ => answer("200 OK", "", b"{}"),
        }
    });
    let client = keys.client(&host, false);
    let get = |tag: &str| {
        let remote = Remote::parse(&format!("{host}/a/b:{tag}")).unwrap();
        runtime().block_on(client.manifest(&remote, tag))
    };
    let began = Instant::now();
    assert_eq!(get("soon").unwrap(), b"{}");
    assert!(began.elapsed() >= Duration::from_secs(2));
    let refused = get("late").unwrap_err();
    assert!(matches!(refused, Fault::Refused { status: 429, retry_s: Some(60), .. }), "{refused}");
    assert_eq!(asked.lock().unwrap().len(), 4);
}

#[test]
fn a_mirrors_404_is_not_final_while_the_registry_is_unreachable() {
    let keys = Keys::new();
    let mirror = keys.serve(|_| answer("404 Not Found", "", b""));
    let registry = keys.serve(|request| match request.path.ends_with("/1") {
        true => answer("200 OK", "", b"{}"),
        false => answer("403 Forbidden", "", b""),
    });
    let get = |host: &str, tag: &str, strict: bool| {
        let mut settings = keys.client(host, false).settings().clone();
        settings.routes[0].mirrors = vec![format!("https://{mirror}")];
        settings.routes[0].strict = strict;
        let remote = Remote::parse(&format!("{host}/a/b:{tag}")).unwrap();
        runtime().block_on(Client::new(settings).manifest(&remote, tag))
    };
    let fault = get("localhost:1", "1", false).unwrap_err();
    assert!(matches!(fault, Fault::Unreachable { .. }), "{fault}");
    assert!(
        fault.to_string().contains("tag or digest 1 not found"),
        "what was tried is told: {fault}"
    );
    assert_eq!(get(&registry, "1", false).unwrap(), b"{}");
    let fault = get(&registry, "2", false).unwrap_err();
    assert!(matches!(fault, Fault::Refused { status: 403, .. }), "{fault}");
    // Where the registry is never asked, its mirrors are all there is.
    let fault = get("localhost:1", "1", true).unwrap_err();
    assert!(matches!(fault, Fault::Refused { status: 404, .. }), "{fault}");
}

#[test]
fn a_login_is_checked_without_a_scope() {
    let keys = Keys::new();
    // As Harbor's: with a scope a wrong password is that of nobody, and gets a token.
    let tokens = keys.serve(|asked| match asked.has("authorization: Basic YW5uOnNlY3JldA==") {
        _ if asked.path.contains("scope") => answer("500 Internal Server Error", "", b""),
        true => answer("200 OK", "", br#"{"token":"t0k"}"#),
        false => answer("401 Unauthorized", "", b""),
    });
    let host = keys.serve(move |asked| {
        let wants = format!(
            "WWW-Authenticate: Bearer realm=\"https://{tokens}/token\",service=\"harbor\",scope=\"repository:user/image:pull\"\r\n"
        );
        match asked.has("Bearer t0k") {
            true => answer("200 OK", "", b"{}"),
            false => answer("401 Unauthorized", &wants, b""),
        }
    });
    let greet = |password: &str| {
        let mut settings = keys.client(&host, true).settings().clone();
        settings.logins[0].password = Zeroizing::new(password.to_owned());
        runtime().block_on(Client::new(settings).greet(&format!("{host}/acme")))
    };
    greet("secret").unwrap();
    assert!(matches!(greet("wrong").unwrap_err(), Fault::Refused { status: 401, .. }));
}

/// An index for two architectures, one of them in two variants.
#[test]
fn a_tag_resolves_for_all_platforms_and_is_rechecked_by_head() {
    let keys = Keys::new();
    let mut blobs = BTreeMap::new();
    let mut put = |bytes: String| {
        let (digest, size) = (Digest::of(bytes.as_bytes()), bytes.len());
        blobs.insert(digest.to_string(), bytes);
        (digest, size)
    };
    let mut entry = |architecture: &str, variant: Option<&str>| {
        let config = serde_json::json!({ "architecture": architecture, "os": "linux", "author": variant, "rootfs": { "type": "layers" } });
        let (config, size) = put(config.to_string());
        let manifest = serde_json::json!({ "schemaVersion": 2, "mediaType": media::MANIFEST, "layers": [],
            "config": { "mediaType": media::CONFIG, "digest": config, "size": size } });
        let (digest, size) = put(manifest.to_string());
        serde_json::json!({ "mediaType": media::MANIFEST, "digest": digest, "size": size,
            "platform": { "architecture": architecture, "os": "linux", "variant": variant } })
    };
    let all = [
        entry("amd64", Some("v3")),
        entry("amd64", None),
        entry("arm64", Some("v8")),
        entry("s390x", None),
    ];
    let index =
        serde_json::json!({ "schemaVersion": 2, "mediaType": media::INDEX, "manifests": all })
            .to_string();
    let newer = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let is_newer = newer.clone();
    let (host, asked) = counting(&keys, move |request, _| {
        let last = request.path.rsplit('/').next().unwrap_or_default();
        let body = blobs.get(last).unwrap_or(&index);
        let told = match is_newer.load(std::sync::atomic::Ordering::Relaxed) {
            true => Digest::of(b"newer"),
            false => Digest::of(body.as_bytes()),
        };
        let told = format!("Docker-Content-Digest: {told}\r\n");
        let mut whole = answer("200 OK", &told, body.as_bytes());
        if request.head.starts_with("HEAD") {
            whole.truncate(whole.len() - body.len());
        }
        whole
    });
    let (client, reference) = (keys.client(&host, false), format!("{host}/acme/web:1"));
    let both = ["arm64".to_owned(), "amd64".to_owned()];
    let web = runtime().block_on(client.resolve(&reference, &both)).unwrap();
    let found: Vec<_> = web.platforms().map(|r| (&*r.platform, &*r.says.variant)).collect();
    assert_eq!(found, [("linux/arm64", "v8"), ("linux/amd64", ""), ("linux/amd64", "v3")]);

    let none = runtime().block_on(client.resolve(&reference, &["riscv64".to_owned()]));
    assert!(none.unwrap_err().to_string().contains("linux/riscv64"));

    let web = ImageRecord::decode(&web.encode()).unwrap();
    let begun = asked.lock().unwrap().len();
    let means = |architectures: &[String]| {
        runtime().block_on(client.still_resolves_to(&reference, architectures, &web))
    };
    assert!(means(&both), "nothing has changed");
    assert!(!means(&both[..1]), "other machines");
    newer.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(!means(&both), "another image has the name");
    let path = "HEAD /v2/acme/web/manifests/1".to_owned();
    assert_eq!(asked.lock().unwrap()[begun..], [path.clone(), path.clone(), path]);
}

/// A 401 that names `/token` on the same server.
fn bearer_challenge(request: &Request) -> Vec<u8> {
    let host = request.head.lines().find_map(|line| line.strip_prefix("host: ")).unwrap();
    let header = format!("WWW-Authenticate: Bearer realm=\"https://{host}/token\"\r\n");
    answer("401 Unauthorized", &header, b"")
}

fn get_manifest(keys: &Keys, host: &str) -> Result<Vec<u8>, Fault> {
    let remote = Remote::parse(&format!("{host}/a/b:1")).unwrap();
    runtime().block_on(keys.client(host, false).manifest(&remote, "1"))
}

#[test]
fn the_largest_expires_in_and_retry_after_do_not_overflow() {
    let keys = Keys::new();
    let host = keys.serve(|request| match request.path.starts_with("/token") {
        true => answer("200 OK", "", br#"{"token":"t","expires_in":18446744073709551615}"#),
        false if request.has("Bearer t") => answer("200 OK", "", b"{}"),
        false => bearer_challenge(request),
    });
    assert_eq!(get_manifest(&keys, &host).unwrap(), b"{}");
    let (host, _) = counting(&keys, |_, times| {
        let seconds = if times == 1 { 1 } else { u64::MAX };
        answer("429 Too Many Requests", &format!("Retry-After: {seconds}\r\n"), b"")
    });
    assert!(matches!(get_manifest(&keys, &host), Err(Fault::Refused { status: 429, .. })));
}

#[test]
fn stalled_error_and_token_bodies_time_out() {
    let stalled = |status: &str| {
        [format!("HTTP/1.1 {status}\r\nContent-Length: 99\r\n\r\n").as_bytes(), STALL].concat()
    };
    let keys = Keys::new();
    let host = keys.serve(move |_| stalled("404 Not Found"));
    assert!(matches!(get_manifest(&keys, &host), Err(Fault::Refused { status: 404, .. })));
    let host = keys.serve(move |request| match request.path.starts_with("/token") {
        true => stalled("200 OK"),
        false => bearer_challenge(request),
    });
    let error = get_manifest(&keys, &host).unwrap_err().to_string();
    assert!(error.contains("token server") && error.contains("timed out"), "{error}");
}

#[test]
fn retry_after_of_a_token_server_is_passed_on() {
    let keys = Keys::new();
    let host = keys.serve(|request| match request.path.starts_with("/token") {
        true => answer("429 Too Many Requests", "Retry-After: 90\r\n", b""),
        false => bearer_challenge(request),
    });
    let error = get_manifest(&keys, &host).unwrap_err();
    assert!(matches!(error, Fault::Refused { status: 429, retry_s: Some(90), .. }), "{error}");
}

#[test]
fn a_running_client_follows_the_machines_trust_store() {
    let keys = Keys::new();
    let host = keys.serve(|_| answer("200 OK", "", b""));
    let url = Url::parse(&format!("https://{host}/")).unwrap();
    let bundle = std::env::temp_dir().join(format!("quelea-trust-{}.pem", std::process::id()));
    let http =
        quelea_http::Client::new(None, false, String::new()).with_trust_store(bundle.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let get = || {
        runtime
            .block_on(http.send(Method::GET, &url, &[], &Bytes::new()))
            .map(drop)
            .map_err(|error| error.to_string())
    };
    assert!(get().unwrap_err().contains("install ca-certificates"));
    let other = Keys::new().authority;
    std::fs::write(&bundle, &other).unwrap();
    let refused = get().unwrap_err();
    assert!(refused.contains("not trusted; for a private CA"), "{refused}");
    std::fs::write(&bundle, other.clone() + &keys.authority).unwrap();
    assert_eq!(get(), Ok(()));
    std::fs::write(&bundle, &other).unwrap();
    assert_eq!(get(), Err(refused), "a CA that was removed");
    std::fs::remove_file(&bundle).unwrap();
}

#[test]
fn no_ca_is_advised_for_a_certificate_of_another_name() {
    let keys = Keys::new();
    let host = keys.serve(|_| answer("200 OK", "", b"")).replace("localhost", "127.0.0.1");
    let url = Url::parse(&format!("https://{host}/")).unwrap();
    let http = quelea_http::Client::new(None, false, keys.authority.clone());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let error =
        runtime.block_on(http.send(Method::GET, &url, &[], &Bytes::new())).unwrap_err().to_string();
    assert!(error.contains("not valid for name") && !error.contains("private CA"), "{error}");
}
