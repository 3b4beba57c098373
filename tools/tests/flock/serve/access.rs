//! Who may do what through the service.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, Ordering};

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine as _};
use pki::ecdsa::JwsKey;
use serde_json::{Value, json};

use super::service::{Service, role, token};
use crate::support::{Flock, eventually};

const JSON: &str = "Content-Type: application/json";

/// The role that is just enough for a route. The table is written out, so that a new route fails
/// this test until somebody has decided on it.
fn least_role(id: &str) -> &'static str {
    match id {
        "get_session" | "sign_out" | "list_nodes" | "list_apps" => "any",
        "get_project" | "list_revisions" | "get_revision" | "list_events" | "get_app" => "wall",
        "list_secrets" | "list_configs" | "get_config" | "get_files" => "wall",
        "get_logs" => "viewer",
        "plan" | "deploy" | "delete_project" | "delete_app" | "scale_app" => "deployer",
        "stop_project" | "start_project" | "restart_project" | "rollback_project" => "deployer",
        "stop_app" | "start_app" | "restart_app" | "rollback_app" => "deployer",
        "set_config" | "delete_config" => "deployer",
        "set_secret" | "delete_secret" => "keeper",
        other => panic!("no row for {other}"),
    }
}

/// Each request of the API with its least role and a valid body, then those of the page.
fn requests(schema: &Value) -> Vec<(String, &'static str, String)> {
    let mut all = Vec::new();
    for (path, methods) in schema["paths"].as_object().unwrap() {
        let path = path.replace("{app}", "web").replace("{name}", "key").replace("{revision}", "1");
        for (method, operation) in methods.as_object().unwrap() {
            let id = operation["operationId"].as_str().unwrap();
            let body = match id {
                "plan" | "deploy" => {
                    r#"{"files":{"a.toml":"app = 'web'\n[service]\nexternal = 'a.example'"}}"#
                }
                "scale_app" => r#"{"replicas":0}"#,
                "set_secret" | "set_config" => r#"{"value":"changed"}"#,
                _ => "",
            };
            all.push((
                format!("{} {path}", method.to_uppercase()),
                least_role(id),
                body.to_owned(),
            ));
        }
    }
    for (request, least, body) in [
        ("GET /v1/nodes", "any", ""),
        ("GET /view/spec?name={project}/web", "wall", ""),
        ("GET /view/about?name={project}/web", "wall", ""),
        ("GET /view/logs?name={project}/web", "viewer", ""),
        ("POST /command", "deployer", r#"["stop","{project}/web"]"#),
        ("POST /command", "nobody", r#"["node","cordon","n1"]"#),
    ] {
        all.push((request.into(), least, body.into()));
    }
    all
}

#[test]
fn no_route_gives_more_than_the_role() {
    let flock = Flock::up("serve-roles", 1);
    flock.line("run hello --name shop/web");
    for kind in ["secret", "config"] {
        flock.ok(&[kind, "set", "shop/key", "--from-command", "echo original"]);
    }
    let roles = [
        ("wall", "--read-only --no-logs", &["any", "wall"][..]),
        ("viewer", "--read-only", &["any", "wall", "viewer"]),
        ("deployer", "--verb deploy", &["any", "wall", "viewer", "deployer"]),
        ("keeper", "--verb secret", &["any", "wall", "viewer", "keeper"]),
    ];
    for (name, rights, _) in roles {
        role(&flock, name, &format!("{rights} --namespace shop,spare"));
    }
    role(&flock, "neighbour", "--verb deploy,secret,exec --namespace blog");
    let tokens = roles.map(|(name, _, allowed)| (token(&flock, name, name), allowed));
    let neighbour = token(&flock, "neighbour", "neighbour");

    let other = Flock::up("serve-foreign", 1);
    role(&other, "deployer", "--verb deploy --namespace shop");
    let expired = flock.line("serve token add expired --role deployer --expires 1s");
    let (revoked, foreign) =
        (token(&flock, "revoked", "deployer"), token(&other, "deployer", "deployer"));
    flock.line("serve token rm revoked");
    eventually("it has expired", || flock.line("serve token ls").matches("expired").count() == 2);
    let state = || {
        ["app history shop/web", "secret get shop/key", "config get shop/key", "node ls -o name"]
            .map(|it| flock.line(it))
    };
    let before = state();

    let test = || {
        let service = Service::start(&flock);
        for (request, least, body) in requests(&service.client("").get("/openapi.json").json) {
            let send = |token: &str, project, more: &[&str]| {
                let [request, body] = [&request, &body].map(|it| it.replace("{project}", project));
                service.client(token).send(&request, &[&[JSON], more].concat(), &body)
            };
            for token in ["", "nonsense", expired.trim(), &revoked, &foreign, "qs_AAAA", "a.b.c"] {
                assert_eq!(send(token, "shop", &[]).status, 401, "{request} with {token:?}");
            }
            for header in ["Origin: https://elsewhere.example", "Sec-Fetch-Site: cross-site"] {
                assert_eq!(
                    send(&tokens[2].0, "shop", &[header]).status,
                    403,
                    "{request} with {header}"
                );
            }
            for (token, allowed) in tokens.iter().chain([&(neighbour.clone(), &["any"][..])]) {
                // What is allowed is tried on another project, so that this one must not change.
                let is_allowed = allowed.contains(&least);
                let answer = send(token, if is_allowed { "spare" } else { "shop" }, &[]);
                // A command's failure has one status, and the page's views hide what exists.
                let is_refused = answer.status == 403
                    || answer.status == 404 && request.contains("/view/") && !is_allowed
                    || answer.status == 409 && answer.text.contains("may not do this");
                assert!(
                    is_refused != is_allowed && answer.status < 500,
                    "{request} with {token}: {} {}",
                    answer.status,
                    answer.text
                );
            }
        }
        assert!(!service.client(&neighbour).get("/api/v1/apps").text.contains("shop"));
    };
    flock.on_link(test).unwrap();
    assert_eq!(state(), before);
}

#[test]
fn a_token_ends_with_its_issuer_and_a_stream_with_its_token() {
    let flock = Flock::up("serve-tokens", 1);
    flock.line("run hello --name shop/web");
    role(&flock, "shop", "--verb deploy,secret --namespace shop");
    role(&flock, "viewer", "--read-only --namespace shop");
    let ann = flock.path("ann");
    flock.line(&format!("flock operator add ann --verb deploy --namespace shop --out {ann}"));
    flock.refuses(&format!("--flock {ann} serve token add wider --role shop"), "which you lack");
    let by_ann = flock.line(&format!("--flock {ann} serve token add screen --role viewer"));
    role(&flock, "later", "--verb deploy");
    let later = token(&flock, "later", "later");
    let (own, kept) = (token(&flock, "own", "shop"), token(&flock, "kept", "shop"));
    let test = || {
        let service = Service::start(&flock);
        let status = |token: &str| service.client(token.trim()).get("shop").status;
        assert_eq!((status(&by_ann), status(&own), status(&later)), (200, 200, 200));
        service.client(&own).send("DELETE shop/configs/quelea-token-kept", &[], "").expect(422);
        // It signs her records again, and so the config of her token.
        flock.line("flock operator rm ann");
        eventually("her token has ended", || status(&by_ann) == 401);
        flock.refuses(&format!("--flock {ann} ps"), "ann");

        std::thread::scope(|scope| {
            let follower = scope.spawn(|| service.client(&own).get("shop/logs?follow=3600"));
            std::thread::sleep(std::time::Duration::from_secs(2));
            flock.line("serve token rm own");
            let text = follower.join().unwrap().text;
            assert!(text.contains("the token is unknown or revoked"), "{text}");
        });
        assert_eq!(status(&kept), 200);
        flock.line("flock operator grant later --admin");
        eventually("an administrator is no role", || status(&later) == 401);
        // Root's socket would still answer.
        flock.line("flock operator rm shop");
        eventually("the role has ended", || matches!(status(&kept), 401 | 403));
    };
    flock.on_link(test).unwrap();

    let bundle = flock.run_dir().join("flock");
    std::os::unix::fs::symlink(&bundle, flock.path("team/admin")).unwrap();
    flock.refuses(&format!("serve {}", flock.path("team")), "must never hold");
}

fn signed(key: &JwsKey, claims: &Value) -> String {
    let header = json!({ "alg": "ES256", "kid": "1" });
    let text = [&header, claims].map(|part| BASE64.encode(part.to_string())).join(".");
    format!("{text}.{}", BASE64.encode(key.sign(text.as_bytes()).unwrap()))
}

/// Publishes a key as GitHub does, with less than a provider for people would, until `is_down`.
fn forge(listener: &TcpListener, issuer: &str, key: &JwsKey, is_down: &AtomicBool) {
    let (x, y) = key.coordinates();
    let key = json!({ "kty": "EC", "crv": "P-256", "kid": "1", "x": BASE64.encode(x), "y": BASE64.encode(y) });
    let body = json!({ "issuer": issuer, "jwks_uri": format!("{issuer}/keys"), "keys": [key] })
        .to_string();
    for stream in listener.incoming().take_while(|_| !is_down.load(Ordering::Relaxed)) {
        let mut stream = stream.unwrap();
        BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    }
}

#[test]
fn a_job_signs_in_with_its_forges_token_and_tokens_outlast_the_provider() {
    static IS_DOWN: AtomicBool = AtomicBool::new(false);
    let flock = Flock::up("serve-ci", 1);
    role(&flock, "shop", "--verb deploy --namespace shop");
    let plain = token(&flock, "plain", "shop");
    let test = || {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (issuer, key) =
            (format!("http://{address}"), |seed| JwsKey::from_seed(&[seed; 32]).unwrap());
        let (own, url) = (key(1), issuer.clone());
        let server = std::thread::spawn(move || forge(&listener, &url, &own, &IS_DOWN));
        let settings = format!(
            "url = 'http://localhost'\n\
             oidc = {{ issuer = '{issuer}', client_id = 'quelea', roles = {{ devs = 'shop' }} }}\n\
             [[ci]]\nissuer = '{issuer}'\naudience = 'quelea'\nrepository = 'acme/shop'\nbranch = 'main'\nrole = 'shop'"
        );
        let service = Service::with_settings(&flock, &settings);
        let now_s = setup::host::wall_ms() / 1000;
        let claims = json!({
            "iss": issuer, "aud": "quelea", "sub": "job", "iat": now_s, "exp": now_s + 600,
            "repository": "acme/shop", "ref": "refs/heads/main", "actor": "ann", "event_name": "push",
        });
        let session = |token: &str| service.client(token).get("/api/v1/session");
        let job = signed(&key(1), &claims);
        assert_eq!(session(&job).expect(200)["person"], "ci:acme/shop@main:ann");
        for (name, value) in [
            ("exp", json!(now_s - 1)),
            ("nbf", json!(now_s + 500)),
            ("aud", json!("another")),
            ("iss", json!(format!("{issuer}/other"))),
            ("repository", json!("eve/shop")),
            ("ref", json!("refs/heads/feature")),
        ] {
            let mut claims = claims.clone();
            claims[name] = value;
            assert_eq!(session(&signed(&key(1), &claims)).status, 401, "{name}");
        }
        session(&signed(&key(2), &claims)).expect(401);
        let unsigned = [json!({ "alg": "none" }), claims].map(|it| BASE64.encode(it.to_string()));
        session(&format!("{}.", unsigned.join("."))).expect(401);

        IS_DOWN.store(true, Ordering::Relaxed);
        drop((std::net::TcpStream::connect(address), server.join()));
        session(&job).expect(200);
        let restarted = Service::with_settings(&flock, &settings);
        restarted.client("").get("/login").expect(503);
        restarted.client(&job).get("/api/v1/session").expect(503);
        restarted.client(&plain).get("/api/v1/session").expect(200);
    };
    flock.on_link(test).unwrap();
}
