//! Tests the protocol on loopback. There is no flock, so each tag is applied at once.

use std::io::Write as _;
use std::net::TcpStream;

use hyper::service::service_fn;

use super::*;

struct Server {
    port: u16,
    dir: std::path::PathBuf,
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.dir);
    }
}

struct Reply {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl Reply {
    fn header(&self, name: &str) -> &str {
        let mut lines = self.head.lines().filter_map(|line| line.split_once(": "));
        lines.find(|(key, _)| key.eq_ignore_ascii_case(name)).map_or("", |(_, value)| value)
    }

    fn json(&self) -> serde_json::Value {
        serde_json::from_slice(&self.body).unwrap()
    }
}

impl Server {
    fn start(test: &str) -> Self {
        let dir = std::env::temp_dir().join(format!("quelea-{test}-{}", std::process::id()));
        let content = Content::new(dir.join("layout")).unwrap();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        listener.set_nonblocking(true).unwrap();
        std::thread::spawn(move || {
            let content = std::rc::Rc::new(RefCell::new(content));
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let accept = async {
                let listener = tokio::net::TcpListener::from_std(listener).unwrap();
                while let Ok((stream, _)) = listener.accept().await {
                    let content = content.clone();
                    tokio::task::spawn_local(async move {
                        let service = service_fn(|request| answered(&content, request));
                        quelea_http::serve(stream, service, None).await;
                    });
                }
            };
            runtime.unwrap().block_on(tokio::task::LocalSet::new().run_until(accept));
        });
        Self { port, dir }
    }

    fn request(&self, what: &str, headers: &str, body: &[u8]) -> Reply {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        let head = format!(
            "{what} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n{headers}Content-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(&[head.as_bytes(), body].concat()).unwrap();
        let mut answer = Vec::new();
        stream.read_to_end(&mut answer).unwrap();
        let end = answer.windows(4).position(|four| four == b"\r\n\r\n").unwrap();
        let head = String::from_utf8(answer[..end].to_vec()).unwrap();
        let status = head.split(' ').nth(1).unwrap().parse().unwrap();
        Reply { status, head, body: answer[end + 4..].to_vec() }
    }

    fn upload(&self) -> String {
        let begun = self.request("POST /v2/team/web/blobs/uploads/", "", b"");
        assert_eq!(begun.status, 202);
        begun.header("location").to_owned()
    }
}

async fn answered(
    content: &RefCell<Content>,
    request: Request<Incoming>,
) -> Result<Answer, std::convert::Infallible> {
    Ok(match serve(content, request).await {
        Ok((answer, pushed)) => {
            if let Some(pushed) = pushed {
                content.borrow_mut().tag(&pushed.repository, &pushed.tag, pushed.digest);
            }
            answer
        }
        Err(refusal) => refusal.answer(),
    })
}

#[test]
fn pushed_content_can_be_pulled() {
    let server = Server::start("push-back");
    let bytes = vec![7; 300_000];
    let digest = Digest::of(&bytes);
    let put = server.request(&format!("PUT {}?digest={digest}", server.upload()), "", &bytes);
    assert_eq!(
        (put.status, put.header("location")),
        (201, &*format!("/v2/team/web/blobs/{digest}"))
    );
    let blob = format!("/v2/team/web/blobs/{digest}");
    let whole = server.request(&format!("GET {blob}"), "", b"");
    assert!(whole.status == 200 && whole.body == bytes);
    let part = server.request(&format!("GET {blob}"), "Range: bytes=299990-\r\n", b"");
    assert_eq!((part.status, part.body.len()), (206, 10));
    assert_eq!(part.header("content-range"), "bytes 299990-299999/300000");
    let head = server.request(&format!("HEAD {blob}"), "", b"");
    assert_eq!((head.status, head.header("content-length")), (200, "300000"));

    let kind = "application/vnd.oci.image.manifest.v1+json";
    let manifest = serde_json::json!({ "schemaVersion": 2, "mediaType": kind,
        "config": { "mediaType": media::CONFIG, "digest": digest, "size": 300_000 }, "layers": [] });
    let manifest = manifest.to_string().into_bytes();
    let pinned = Digest::of(&manifest).to_string();
    let typed = format!("Content-Type: {kind}\r\n");
    for version in ["1", "2", &pinned] {
        let put =
            server.request(&format!("PUT /v2/team/web/manifests/{version}"), &typed, &manifest);
        assert_eq!((put.status, put.header("docker-content-digest")), (201, &*pinned));
        assert_eq!(put.header("location"), format!("/v2/team/web/manifests/{pinned}"));
        for method in ["GET", "HEAD"] {
            let got =
                server.request(&format!("{method} /v2/team/web/manifests/{version}"), "", b"");
            assert_eq!((got.status, got.header("content-type")), (200, kind));
            assert_eq!(got.header("docker-content-digest"), pinned);
            assert_eq!(got.body, if method == "GET" { manifest.clone() } else { Vec::new() });
        }
    }
    let tags = |query: &str| server.request(&format!("GET /v2/team/web/tags/list{query}"), "", b"");
    assert_eq!(tags("").json()["tags"], serde_json::json!(["1", "2"]));
    assert_eq!(tags("?n=1").json()["tags"], serde_json::json!(["1"]));
    assert!(tags("?n=1").header("link").contains("last=1"));
    assert_eq!(tags("?n=5&last=1").json()["tags"], serde_json::json!(["2"]));
    let all = server.request("GET /v2/_catalog", "", b"").json();
    assert_eq!(all["repositories"], serde_json::json!(["team/web"]));

    let signature = serde_json::json!({ "schemaVersion": 2, "mediaType": kind, "artifactType": "x/y", "layers": [],
        "config": { "mediaType": "application/vnd.oci.empty.v1+json", "digest": digest, "size": 2 },
        "subject": { "mediaType": kind, "digest": pinned, "size": 1 } });
    let put =
        server.request("PUT /v2/team/web/manifests/sig", &typed, signature.to_string().as_bytes());
    assert_eq!(put.header("oci-subject"), pinned);
    let found = server.request(&format!("GET /v2/team/web/referrers/{pinned}"), "", b"").json();
    assert_eq!(found["manifests"][0]["artifactType"], "x/y");
}

#[test]
fn interrupted_upload_resumes() {
    let server = Server::start("push-chunks");
    let place = server.upload();
    let first = server.request(&format!("PATCH {place}"), "Content-Range: 0-3\r\n", b"abcd");
    assert_eq!((first.status, first.header("range")), (202, "0-3"));
    // The response was lost, so the client sends the chunk again.
    let again = server.request(&format!("PATCH {place}"), "Content-Range: 0-3\r\n", b"abcd");
    assert_eq!((again.status, again.header("range")), (416, "0-3"));
    let asked = server.request(&format!("GET {place}"), "", b"");
    assert_eq!((asked.status, asked.header("range")), (204, "0-3"));
    let digest = Digest::of(b"abcdef");
    let put = format!("PUT {place}?digest={digest}");
    let last = server.request(&put, "Content-Range: 4-5\r\n", b"ef");
    assert_eq!(last.status, 201);
    let over = server.request(&put, "", b"");
    assert!(over.status == 404 && over.json()["errors"][0]["code"] == "BLOB_UPLOAD_UNKNOWN");
    let given_up = server.upload();
    assert_eq!(server.request(&format!("DELETE {given_up}"), "", b"").status, 204);
    assert_eq!(server.request(&format!("PATCH {given_up}"), "", b"x").status, 404);
    let mounted = format!("POST /v2/other/blobs/uploads/?mount={digest}&from=team/web");
    assert_eq!(server.request(&mounted, "", b"").status, 201);
    let nowhere = format!("POST /v2/other/blobs/uploads/?mount={}&from=a", Digest::of(b"?"));
    assert_eq!(server.request(&nowhere, "", b"").status, 202);
}

#[test]
fn refusals_have_the_codes_of_the_specification() {
    let server = Server::start("push-refusals");
    let digest = Digest::of(b"another");
    for (what, body, status, code) in [
        (format!("PUT {}?digest={digest}", server.upload()), "x", 400, "DIGEST_INVALID"),
        (format!("PUT {}", server.upload()), "x", 400, "DIGEST_INVALID"),
        ("POST /v2/UPPER/blobs/uploads/".into(), "", 400, "NAME_INVALID"),
        ("PATCH /v2/a/blobs/uploads/99".into(), "x", 404, "BLOB_UPLOAD_UNKNOWN"),
        (format!("GET /v2/a/blobs/{digest}"), "", 404, "BLOB_UNKNOWN"),
        ("GET /v2/a/manifests/1".into(), "", 404, "MANIFEST_UNKNOWN"),
        ("GET /v2/a/tags/list".into(), "", 404, "NAME_UNKNOWN"),
        ("PUT /v2/a/manifests/1".into(), "<html>", 400, "MANIFEST_INVALID"),
        (format!("PUT /v2/a/manifests/{digest}"), "{}", 400, "DIGEST_INVALID"),
        ("GET /v2/a".into(), "", 404, "UNSUPPORTED"),
    ] {
        let reply = server.request(&what, "", body.as_bytes());
        assert_eq!(
            (reply.status, &reply.json()["errors"][0]["code"]),
            (status, &code.into()),
            "{what}"
        );
    }
}

#[test]
fn paths_are_read_with_slashes_in_their_names() {
    for (path, want) in [
        ("/v2/", Some(Target::Version)),
        ("/v2/a/b/blobs/uploads/", Some(Target::Uploads("a/b"))),
        ("/v2/a/blobs/uploads/7", Some(Target::Upload("a", "7"))),
        ("/v2/a/b/manifests/1.0", Some(Target::Manifest("a/b", "1.0"))),
        ("/v2/a/blobs/sha256:1", Some(Target::Blob("a", "sha256:1"))),
        ("/v2/a/b/tags/list", Some(Target::Tags("a/b"))),
        ("/v2/a/b/referrers/sha256:1", Some(Target::Referrers("a/b", "sha256:1"))),
        ("/", None),
        ("/v1/", None),
        ("/v2/a", None),
        ("/v2/a/blobs/x/y", None),
    ] {
        assert_eq!(target(path), want, "{path}");
    }
    let escaped = parameter(Some("a=1&digest=sha256%3Aff"), "digest");
    assert_eq!(escaped.as_deref(), Some("sha256:ff"));
}

#[test]
fn invalid_ranges_are_ignored() {
    for (range, want) in [
        ("bytes=0-0", Some((0, 1))),
        ("bytes=5-", Some((5, 10))),
        ("bytes=-3", Some((7, 10))),
        ("bytes=5-99", Some((5, 10))),
        ("bytes=10-", None),
        ("bytes=3-2", None),
        ("bytes=1-2,4-5", None),
        ("lines=1-2", None),
    ] {
        assert_eq!(bounds(range, 10), want, "{range}");
    }
}
