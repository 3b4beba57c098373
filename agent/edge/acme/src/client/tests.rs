//! Responses that Pebble cannot give. `tools/tests/flock/acme.rs` runs whole orders against it.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::SystemTime;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use super::*;

/// A CA on loopback. `respond` maps a path to status and headers, and a body. Returns the job, and
/// the path and payload of each request.
fn mock(respond: fn(&str) -> (String, Value)) -> (Job, Receiver<(String, Value)>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let base = format!("http://{}", listener.local_addr().unwrap());
    let job = job(&format!("{base}/directory"));
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let head: Vec<String> =
                (&mut stream).lines().map(Result::unwrap).take_while(|l| !l.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();
            let jws: Value = serde_json::from_slice(&body).unwrap_or_default();
            let payload = URL_SAFE_NO_PAD.decode(text(&jws["payload"])).unwrap();
            let path = head[0].split(' ').nth(1).unwrap();
            let _ =
                sender.send((path.into(), serde_json::from_slice(&payload).unwrap_or_default()));
            let (status, mut body) = respond(path);
            for name in ["newNonce", "newAccount", "newOrder", "renewalInfo"] {
                body[name] = format!("{base}/{name}").into();
            }
            let response = format!("HTTP/1.1 {status}\r\nReplay-Nonce: n\r\n\r\n{body}");
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    (job, requests)
}

fn job(directory: &str) -> Job {
    Job {
        node: "n1".into(),
        host: "shop.test".into(),
        settings: IngressSettings { directory: directory.into(), ..IngressSettings::default() },
        account: [1; 32],
        eab_key: Ok(Vec::new()),
        proxy: None,
        addresses: ["192.0.2.1".parse().unwrap()].into(),
        report: Box::new(drop),
    }
}

fn certificate(job: &Job) -> Certificate {
    let authority = pki::authority::Authority::new(&[7; 32], "test").unwrap();
    let chain = authority.issue(std::slice::from_ref(&job.host), 1_798_000_000).unwrap();
    Certificate { chain, directory: job.settings.directory.clone(), ..Certificate::default() }
}

#[test]
fn a_rate_limit_carries_its_time() {
    let (job, _) = mock(|path| match path {
        "/newOrder" => (
            "429 X\r\nRetry-After: 7200".into(),
            json!({ "type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many" }),
        ),
        _ => ("200 OK".into(), Value::Null),
    });
    let failure = order(&job, 0, None).unwrap_err();
    assert_eq!(failure.message, "the ACME CA's rate limit is reached: too many");
    assert_eq!(failure.retry_after_s, Some(7200));
}

#[test]
fn an_order_outlasts_a_lost_answer_a_slow_ca_and_a_late_replica() {
    static CALLS: AtomicUsize = AtomicUsize::new(0);
    let (job, requests) = mock(|path| {
        let step = || CALLS.fetch_add(1, Ordering::Relaxed);
        let (status, state) = match path {
            "/finalize" => ("502 X", ""),
            "/order" => {
                [("404 X", ""), ("200 OK", "processing"), ("503 X", ""), ("200 OK", "processing")]
                    .get(step())
                    .map_or(("200 OK", "valid"), |answer| *answer)
            }
            "/forbidden" => ("403 X", ""),
            _ => ("200 OK", ""),
        };
        (status.into(), json!({ "status": state }))
    });
    let (directory, signer) = (job.settings.directory(), Signer::from_seed(&job.account).unwrap());
    let mut session = Session::open(&job, directory, signer).unwrap();
    let url = |path: &str| directory.replace("/directory", path);
    session.advance((&url("/finalize"), &json!({})), (&url("/order"), "ready")).unwrap();
    assert_eq!(session.wait(&url("/order")).unwrap()["status"], "valid");
    assert_eq!(requests.try_iter().filter(|(path, _)| path == "/finalize").count(), 1);
    assert!(session.fetch(&url("/forbidden")).is_err());
}

#[test]
fn a_wrong_clock_stops_before_the_order() {
    let (job, requests) = mock(|_| {
        let date = httpdate::fmt_http_date(SystemTime::now() - Duration::from_secs(30 * 3600));
        (format!("200 OK\r\nDate: {date}"), Value::Null)
    });
    let failure = order(&job, 0, None).unwrap_err();
    assert!(failure.message.starts_with("the clock of n1 is 30 hours off"), "{failure:?}");
    assert_eq!(requests.try_iter().count(), 1);
}

#[test]
fn renewal_information_is_read_and_a_refused_replacement_is_ordered_plainly() {
    let (job, requests) = mock(|path| {
        let window =
            json!({ "start": "2027-01-01T00:00:00Z", "end": "2027-01-02T01:00:00.5+01:00" });
        let status = if path == "/newOrder" { "403 X" } else { "200 OK" };
        (status.into(), json!({ "suggestedWindow": window }))
    });
    let certificate = certificate(&job);
    let id = ari_id(&certificate).unwrap();
    assert_eq!(id.split('.').map(str::len).collect::<Vec<_>>(), [27, 27], "20 bytes each");
    assert_eq!(window(&job, &certificate), Some((1_798_761_600, 1_798_848_000)));
    assert_eq!(requests.try_iter().last().unwrap().0, format!("/renewalInfo/{id}"));
    order(&job, 0, Some(&certificate)).unwrap_err();
    let orders = requests.try_iter().filter(|(path, _)| path == "/newOrder");
    let replaces: Vec<Value> = orders.map(|(_, order)| order["replaces"].clone()).collect();
    assert_eq!(replaces, [id.into(), Value::Null]);
}

#[test]
fn challenge_types_take_turns() {
    let mut job = job("");
    let first = |job: &Job, failures, last| challenge_types(job, failures, last).map(|t| t[0]).ok();
    assert_eq!([0, 1, 2].map(|failures| first(&job, failures, "").unwrap()), [HTTP, ALPN, HTTP]);
    assert_eq!(first(&job, 0, ALPN), Some(ALPN));
    job.host = "*.shop.test".into();
    assert_eq!(first(&job, 0, ""), None);
    job.settings.dns_hook = "/hook".into();
    assert_eq!(first(&job, 1, ""), Some(DNS));
}

#[test]
fn failed_challenges_name_their_cause() {
    for (kind, address, cause) in [
        ("dns", "", "shop.test has no address in DNS"),
        ("unauthorized", "203.0.113.9", "shop.test resolves to 203.0.113.9, which is not a node"),
        ("connection", "192.0.2.1", "the CA cannot reach the ingress at 192.0.2.1, port 80"),
        ("caa", "203.0.113.9", "a CAA record"),
    ] {
        let challenge = json!({
            "type": HTTP,
            "error": { "type": format!("urn:ietf:params:acme:error:{kind}") },
            "validationRecord": [{ "addressUsed": address }],
        });
        let message = diagnosis::challenge(&job(""), &challenge).message;
        assert!(message.starts_with(cause), "{message}");
    }
}
