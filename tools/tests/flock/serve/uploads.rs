//! No upload takes the service, or a project, from its other clients.

use std::io::Write as _;
use std::net::TcpStream;
use std::path::Path;

use nix::sys::signal::{SIGSTOP, kill};
use nix::unistd::Pid;
use serde_json::json;

use super::compose;
use super::service::{Service, role, token};
use crate::support::{Flock, eventually};

/// Sends the head of a deployment and a part of its body, and leaves the connection open.
fn begin(service: &Service, token: &str, part: &str, length: usize) -> TcpStream {
    let mut stream = TcpStream::connect(service.url.trim_start_matches("http://")).unwrap();
    let head = format!(
        "POST /api/v1/projects/shop/deploy HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n\
         Content-Type: application/json\r\nAuthorization: Bearer {token}\r\n\r\n"
    );
    stream.write_all((head + part).as_bytes()).unwrap();
    stream
}

#[test]
fn an_upload_is_limited_holds_no_turn_and_ends_with_its_client() {
    let flock = Flock::up("serve-limits", 1);
    role(&flock, "shop", "--verb deploy --namespace shop");
    let [ann, bob, eve] = ["ann", "bob", "eve"].map(|name| token(&flock, name, "shop"));
    let test = || {
        let service = Service::start(&flock);
        let api = service.client(&ann);
        // Each profile takes at least 24 bytes, and the list is copied several times.
        let with_profiles = |count| json!({ "files": { "compose.yaml": compose(2, "") }, "profiles": vec!["a"; count] });
        let (large, too_large) = (with_profiles(300_000), with_profiles(2_000_000));

        let _slow = begin(&service, &bob, "{", 1000);
        let text = too_large.to_string();
        let endless = begin(&service, &eve, &text, text.len());
        let mut stopped = None;
        eventually("the upload has its large limit", || {
            let has_it = |pid: &i32| {
                let limits = std::fs::read_to_string(format!("/proc/{pid}/limits"));
                limits.is_ok_and(|it| it.contains(&(256 << 20).to_string()))
            };
            stopped = service.children().into_iter().find(has_it);
            stopped.is_some_and(|pid| kill(Pid::from_raw(pid), SIGSTOP).is_ok())
        });
        api.send("POST shop/deploy?wait=60", &[], &compose(1, "")).expect(200);
        let process = format!("/proc/{}", stopped.unwrap());
        assert!(Path::new(&process).exists(), "the deployment has not waited for it");
        drop(endless);
        eventually("the process has ended", || !Path::new(&process).exists());

        assert_eq!(api.json("POST shop/plan", &large).expect(200)["apps"][0]["name"], "web");
        let refusal = api.json("POST shop/deploy", &too_large);
        assert!(refusal.expect(413)["message"].as_str().unwrap().contains("256 MiB of memory"));
        assert_eq!(api.get("shop").expect(200)["revision"], 1);

        let names = std::fs::read_dir(&flock.dir).unwrap().map(|it| it.unwrap().path());
        let left = names.filter(|it| it.to_string_lossy().contains("quelea-sync-"));
        assert!(left.count() <= 1, "only the service's keys may have a directory");
    };
    flock.on_link(test).unwrap();
}
