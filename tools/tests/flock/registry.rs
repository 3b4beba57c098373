//! Images from a registry: logins, mirrors, one pull per blob, and `image registry serve`.

mod admission;
mod concurrency;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use compact::BTreeMap;

use crate::support::Flock;

/// While a layout has this file, the second half of its larger blobs comes byte by byte.
const SLOW_NAME: &str = "slow";
const SLOW_BYTES_MIN: usize = 1 << 20;

/// The read half of a registry (OCI distribution spec), over an OCI layout; on this machine's
/// loopback, without TLS.
struct Registry {
    port: u16,
    /// Paths asked for, and how often.
    asked: Arc<Mutex<BTreeMap<String, u32>>>,
}

impl Registry {
    fn serve(layout: PathBuf) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let asked: Arc<Mutex<BTreeMap<String, u32>>> = Arc::default();
        let counts = asked.clone();
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let (layout, counts) = (layout.clone(), counts.clone());
                std::thread::spawn(move || answer(&stream, &layout, &counts));
            }
        });
        Self { port, asked }
    }

    fn asked(&self) -> BTreeMap<String, u32> {
        std::mem::take(&mut *self.asked.lock().unwrap())
    }
}

fn answer(
    mut stream: &TcpStream,
    layout: &std::path::Path,
    counts: &Mutex<BTreeMap<String, u32>>,
) -> Option<()> {
    let mut lines = BufReader::new(stream).lines().map_while(Result::ok);
    // A client that tries TLS first sends no text.
    let first = lines.next()?;
    let path = first.split(' ').nth(1)?.to_owned();
    // ann:secret
    let login = "authorization: Basic YW5uOnNlY3JldA==";
    let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let known = head.iter().any(|line| line.eq_ignore_ascii_case(login));
    if !known && (path == "/v2/" || path.starts_with("/v2/private/")) {
        let wants = "HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"r\"\r\nContent-Length: 0\r\n\r\n";
        return stream.write_all(wants.as_bytes()).ok();
    }
    // One that is asked by HEAD counts as no pull.
    let head_only = first.starts_with("HEAD ");
    let counted = if head_only { format!("HEAD {path}") } else { path.clone() };
    *counts.lock().unwrap().entry(counted).or_default() += 1;
    let body = match path.split('/').collect::<Vec<_>>().as_slice() {
        ["", "v2", ""] => Some(b"{}".to_vec()),
        ["", "v2", _, "hello", "manifests", "1"] => {
            let index = std::fs::read(layout.join("index.json")).ok()?;
            let index: serde_json::Value = serde_json::from_slice(&index).ok()?;
            blob(layout, index["manifests"][0]["digest"].as_str()?)
        }
        ["", "v2", _, "hello", "manifests" | "blobs", digest] => blob(layout, digest),
        _ => None,
    };
    let (status, body) = match body {
        Some(body) => ("200 OK", body),
        None => ("404 Not Found", br#"{"errors":[{"code":"MANIFEST_UNKNOWN"}]}"#.to_vec()),
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Length: {}\r\nDocker-Content-Digest: {}\r\n\r\n",
        body.len(),
        imagefs::Digest::of(&body)
    );
    stream.write_all(head.as_bytes()).ok()?;
    if head_only {
        return Some(());
    }
    let (first, rest) = body.split_at(body.len() / 2);
    stream.write_all(first).ok()?;
    let mut rest = rest.iter();
    while body.len() > SLOW_BYTES_MIN && layout.join(SLOW_NAME).exists() {
        stream.write_all(&[*rest.next()?]).ok()?;
        std::thread::sleep(std::time::Duration::from_millis(50));
    }
    stream.write_all(rest.as_slice()).ok()
}

fn blob(layout: &std::path::Path, digest: &str) -> Option<Vec<u8>> {
    std::fs::read(layout.join("blobs").join(digest.replace(':', "/"))).ok()
}

/// An image that no node has, in a layout of its own.
fn fresh(flock: &Flock, name: &str) -> PathBuf {
    let root = flock.dir.join("root");
    std::fs::write(root.join("more"), name).unwrap();
    let layout = flock.dir.join(format!("{name}.oci"));
    let (root, out) = (root.display().to_string(), layout.display().to_string());
    flock.ok(&["image", "pack", &root, "--out", &out, "--tag", name, "--entrypoint", "/hello"]);
    layout
}

#[test]
fn a_private_image_comes_by_the_login_of_its_namespace_and_is_for_no_other() {
    let flock = Flock::up("registry-login", 2);
    let layout = fresh(&flock, "private");
    let index = std::fs::read(layout.join("index.json")).unwrap();
    let index: serde_json::Value = serde_json::from_slice(&index).unwrap();
    let digest = index["manifests"][0]["digest"].as_str().unwrap().to_owned();
    let registry = Registry::serve(layout);
    let (prefix, image) = (
        format!("localhost:{}/private", registry.port),
        format!("localhost:{}/private/hello:1", registry.port),
    );
    let run = |namespace: &str| {
        let name = format!("{namespace}/web");
        let args = ["run", &image, "--pull", "missing", "--replicas", "2", "--port", "8080"];
        flock.say(&[&args[..], &["--name", &name, "--env", "PORT=8080"]].concat())
    };
    let refused = run("shop");
    assert!(
        refused.code == 1 && refused.err.contains("quelea image registry login"),
        "{refused:?}"
    );

    let password = |text: &str| {
        let path = flock.dir.join("password");
        std::fs::write(&path, format!("{text}\n")).unwrap();
        path.display().to_string()
    };
    let login = |file: &str| {
        let to = ["--user", "ann", "--namespace", "shop", "--from-file", file];
        flock.say(&[&["registry", "login", &prefix], &to[..]].concat())
    };
    let wrong = login(&password("wrong"));
    assert!(wrong.code == 1 && wrong.err.contains("nothing was changed"), "{wrong:?}");
    let taken = login(&password("secret"));
    assert!(taken.code == 0 && taken.out.contains("n1, n2"), "{taken:?}");
    let listed = flock.ok(&["registry", "ls"]);
    assert!(
        listed.contains(&prefix) && listed.contains("shop") && listed.contains("ann"),
        "{listed}"
    );
    assert!(!listed.contains("secret") && !flock.ok(&["secret", "ls"]).contains("registry"));

    let ran = run("shop");
    assert!(ran.code == 0, "{ran:?}");
    // Its digest opens it to nobody else, though both nodes have it.
    let spec = format!(
        "app = \"other/thief\"\n[[container]]\nname = \"c\"\nimage = \"localhost:{}/private/hello@{digest}\"\n",
        registry.port
    );
    let path = flock.dir.join("thief.toml");
    std::fs::write(&path, spec).unwrap();
    let thief = flock.say(&["run", &path.display().to_string()]);
    assert!(thief.code == 1 && thief.err.contains("a login of the namespace shop"), "{thief:?}");

    flock.ok(&["registry", "logout", &prefix, "--namespace", "shop"]);
    assert!(!flock.ok(&["registry", "ls"]).contains("ann"));
    flock.ok(&["rm", "shop/web"]);
}

#[test]
fn logins_come_from_credential_helpers_the_environment_and_podman() {
    use std::os::unix::fs::PermissionsExt as _;

    let flock = Flock::named("registry-helpers");
    flock.ok(&["dev", "--nodes", "1", "--detach"]);
    let host = format!("localhost:{}", Registry::serve(flock.dir.clone()).port);
    let helper = flock.dir.join("docker-credential-test");
    let script = "#!/bin/sh\nread -r host\necho '{\"Username\":\"ann\",\"Secret\":\"secret\"}'\n";
    std::fs::write(&helper, script).unwrap();
    std::fs::set_permissions(&helper, std::fs::Permissions::from_mode(0o755)).unwrap();
    let auths = format!(r#"{{"auths":{{"{host}":{{"username":"ann","password":"secret"}}}}}}"#);
    let cases = [
        ("DOCKER_CONFIG", "config.json", r#"{"credsStore":"test"}"#.to_owned()),
        ("DOCKER_CONFIG", "config.json", format!(r#"{{"credHelpers":{{"{host}":"test"}}}}"#)),
        ("XDG_RUNTIME_DIR", "containers/auth.json", auths.clone()),
        ("XDG_CONFIG_HOME", "containers/auth.json", auths.clone()),
        ("DOCKER_AUTH_CONFIG", "", auths),
    ];
    for (number, (variable, file, text)) in cases.into_iter().enumerate() {
        let dir = flock.dir.join(number.to_string());
        std::fs::create_dir_all(dir.join("containers")).unwrap();
        let mut login = flock.command(&["registry", "login", &host]);
        // Hide the logins of the user who runs the test.
        login.env_remove("DOCKER_AUTH_CONFIG").env_remove("REGISTRY_AUTH_FILE");
        for name in ["DOCKER_CONFIG", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME"] {
            login.env(name, &flock.dir);
        }
        if file.is_empty() {
            login.env(variable, &text);
        } else {
            std::fs::write(dir.join(file), &text).unwrap();
            login.env(variable, &dir);
        }
        let output = login.env("PATH", &flock.dir).output().unwrap();
        assert!(output.status.success(), "{variable} {text}: {output:?}");
        assert!(flock.ok(&["registry", "ls"]).contains("ann"));
        flock.ok(&["registry", "logout", &host]);
    }
}

#[test]
fn an_image_comes_through_the_mirror_that_an_operator_named() {
    let flock = Flock::up("registry-mirror", 2);
    let registry = Registry::serve(fresh(&flock, "mirrored"));
    let mirror = format!("http://localhost:{}", registry.port);
    // Nobody has this name: only its mirror can answer.
    flock.ok(&["registry", "set", "registry.invalid", "--mirror", &mirror, "--only-mirrors"]);
    let image = "registry.invalid/team/hello:1";
    let args = ["run", image, "--pull", "missing", "--replicas", "2", "--port", "8080"];
    flock.ok(&[&args[..], &["--name", "web", "--env", "PORT=8080"]].concat());
    assert!(registry.asked().len() >= 4, "tag, manifest, config, layer");
    flock.ok(&["registry", "unset", "registry.invalid"]);
    let said = flock.say(&["image", "pull", "registry.invalid/team/hello:2"]);
    assert!(said.code == 1 && said.err.contains("registry.invalid"), "{said:?}");
    flock.ok(&["rm", "web"]);
}

#[test]
fn a_flock_asks_a_registry_once_for_each_blob() {
    let flock = Flock::up("registry", 3);
    // What `up` imported is another image by its digest: nobody has this one.
    let registry = Registry::serve(fresh(&flock, "fresh"));
    let image = format!("localhost:{}/team/hello:1", registry.port);
    let spread = ["--replicas", "3", "--port", "8080", "--name", "web", "--env", "PORT=8080"];
    flock.ok(&[&["--node", "n1", "run", &image, "--pull", "missing"], &spread[..]].concat());
    let pods = flock.pods("n1", "web");
    let nodes: compact::BTreeSet<_> = pods.iter().map(|p| p["node"].as_str()).collect();
    assert_eq!(nodes.len(), 3, "one on each node: {pods:?}");

    let mut asked = registry.asked();
    assert_eq!(asked.remove("/v2/team/hello/manifests/1"), Some(1), "the operator's program");
    // The operator's program reads the config to know the layers, the flock gets it for itself.
    assert_eq!(asked.len(), 3, "manifest, config, layer: {asked:?}");
    let many: Vec<_> = asked.iter().filter(|(_, times)| **times > 1).collect();
    assert!(many.len() == 1 && *many[0].1 == 2, "the config alone twice: {asked:?}");

    let again = [&["run", &image, "--pull", "missing"], &spread[..]].concat();
    flock.ok(&[&["--node", "n2"], &again[..]].concat());
    let path = "HEAD /v2/team/hello/manifests/1".to_owned();
    assert_eq!(registry.asked(), [(path, 1)].into(), "an unchanged run pulls nothing");

    let other = format!("localhost:{}/team/other", registry.port);
    let said = flock.say(&["run", &other, "--pull", "missing"]);
    assert!(said.code == 1 && said.err.contains("404") && said.err.contains("latest"), "{said:?}");
    flock.ok(&["--node", "n1", "rm", "web"]);
}

/// One request of a client that pushes, and the answer's head.
fn ask(port: u16, what: &str, headers: &str, body: &[u8]) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let length = body.len();
    let head = format!(
        "{what} HTTP/1.1\r\nHost: localhost:{port}\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes()).unwrap();
    stream.write_all(body).unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn a_pushed_image_runs_under_its_name() {
    let flock = Flock::up("registry-push", 1);
    let layout = fresh(&flock, "pushed");
    let mut serve = flock.command(&["registry", "serve", "--port", "0"]);
    let mut serve = serve.stdout(std::process::Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(serve.stdout.take().unwrap()).lines();
    let first = said.next().unwrap().unwrap();
    let port = first.split("localhost:").nth(1).unwrap().split('/').next().unwrap();
    let port: u16 = port.parse().unwrap();

    // As docker does it: is it there, where may it go, the bytes, their digest; the manifest last.
    let index = std::fs::read(layout.join("index.json")).unwrap();
    let index: serde_json::Value = serde_json::from_slice(&index).unwrap();
    let manifest = blob(&layout, index["manifests"][0]["digest"].as_str().unwrap()).unwrap();
    let read: serde_json::Value = serde_json::from_slice(&manifest).unwrap();
    assert!(ask(port, "GET /v2/", "", b"").starts_with("HTTP/1.1 200"));
    for descriptor in [&read["config"], &read["layers"][0]] {
        let digest = descriptor["digest"].as_str().unwrap();
        let head = format!("HEAD /v2/team/web/blobs/{digest}");
        assert!(ask(port, &head, "", b"").starts_with("HTTP/1.1 404"));
        let upload = || {
            let begun = ask(port, "POST /v2/team/web/blobs/uploads/", "", b"");
            assert!(begun.starts_with("HTTP/1.1 202"), "{begun}");
            begun.split("location: ").nth(1).unwrap().split("\r\n").next().unwrap().to_owned()
        };
        let (bytes, place) = (blob(&layout, digest).unwrap(), upload());
        let (one, two) = bytes.split_at(bytes.len() / 2);
        let taken = ask(port, &format!("PATCH {place}"), "", one);
        assert!(taken.contains(&format!("range: 0-{}", one.len() - 1)), "{taken}");
        let whole = ask(port, &format!("PUT {place}?digest={digest}"), "", two);
        assert!(whole.starts_with("HTTP/1.1 201"), "{whole}");
        assert!(ask(port, &head, "", b"").starts_with("HTTP/1.1 200"));
        let lie = ask(port, &format!("PUT {}?digest={digest}", upload()), "", b"other bytes");
        assert!(lie.starts_with("HTTP/1.1 400") && lie.contains("digest mismatch"), "{lie}");
    }
    let kind = "Content-Type: application/vnd.oci.image.manifest.v1+json\r\n";
    let named = ask(port, "PUT /v2/team/web/manifests/1", kind, &manifest);
    assert!(named.starts_with("HTTP/1.1 201"), "{named}");
    let told = said.next().unwrap().unwrap();
    assert!(told.starts_with("team/web:1 sha256:"), "{told}");
    let back = ask(port, "GET /v2/team/web/manifests/1", "", b"");
    assert!(
        back.starts_with("HTTP/1.1 200") && back.ends_with(&*String::from_utf8_lossy(&manifest))
    );
    let lacks = ask(port, "PUT /v2/team/other/manifests/1", kind, b"{}");
    assert!(lacks.starts_with("HTTP/1.1 400") && lacks.contains("errors"), "{lacks}");
    serve.kill().unwrap();
    serve.wait().unwrap();
    flock.ok(&["run", "team/web:1", "--port", "8080", "--name", "web", "--env", "PORT=8080"]);
    flock.ok(&["rm", "web"]);
}
