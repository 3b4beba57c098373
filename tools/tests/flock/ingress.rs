//! The ingress process on real nodes, with internal and own certificates.

use std::fs::{read_link, read_to_string};
use std::path::{Path, PathBuf};

use pebble::{Daemon, in_netns, self_signed};

use crate::support::{CommandOutput, Flock, QUELEA, eventually, hello_spec, pids_with};

const SHOP: &str = "https://shop.test/";

fn spec(flock: &Flock, more: &str) -> String {
    let publish = format!("[[publish]]\nhost = \"shop.test\"\nto = 8080\n{more}\n");
    flock.file("web.toml", &hello_spec(1, &publish))
}

fn curl(flock: &Flock, node: u8, args: &[&str]) -> String {
    let mut curl = in_netns(&flock.run_dir().join("supervisor.pid"), "curl");
    curl.args(["-sSi", "--max-time", "5", "--connect-to", &format!("::10.77.0.{node}:")]);
    let said = CommandOutput::from(curl.args(args).output().unwrap());
    said.out + &said.err
}

fn n1(flock: &Flock) -> PathBuf {
    flock.run_dir().join("nodes/n1")
}

/// Ingress processes of n1; other tests have theirs.
fn processes(flock: &Flock) -> Vec<i32> {
    let netns = |pid: &str| read_link(format!("/proc/{}/ns/net", pid.trim())).ok();
    let own = netns(&read_to_string(n1(flock).join("pid")).unwrap());
    let all = pids_with("quelea-ingress ingress").into_iter();
    all.filter(|pid| netns(&pid.to_string()) == own).collect()
}

#[test]
fn every_node_serves_a_host_by_a_confined_process_that_outlives_the_agent() {
    let flock = Flock::up("https", 2);
    flock.ok(&["run", &spec(&flock, "[allow]\nfrom = [\"10.77.0.0/16\"]")]);
    let ca = flock.file("ca.pem", &flock.ok(&["ingress", "ca"]));
    let serves = |node| curl(&flock, node, &["--cacert", &ca, SHOP]).starts_with("HTTP/2 200");
    for node in 1..=2 {
        eventually(&format!("n{node} answers"), || serves(node));
        let said = curl(&flock, node, &["http://shop.test/x?y"]);
        assert!(said.contains("308") && said.contains("https://shop.test/x?y"), "{said}");
    }
    let [pid] = processes(&flock)[..] else { panic!("one process on n1") };
    let status = read_to_string(format!("/proc/{pid}/status")).unwrap();
    for line in
        ["CapEff:\t0000000000000000", "CapBnd:\t0000000000000000", "NoNewPrivs:\t1", "Seccomp:\t2"]
    {
        assert!(status.contains(line), "{line}: {status}");
    }
    assert!(!status.contains("Uid:\t0\t"), "{status}");

    let agent = format!("quelead agent --config {}", n1(&flock).display());
    let [killed] = pids_with(&agent)[..] else { panic!("one agent on n1") };
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(killed), nix::sys::signal::SIGKILL).unwrap();
    eventually("another agent runs", || pids_with(&agent).iter().any(|pid| *pid != killed));
    eventually("n1 answers again", || serves(1));
    eventually("the counters have kept both redirects", || {
        flock.json(&["--node", "n2", "ingress", "ls"])[0]["traffic"]["responses"][2] == 2
    });
    assert_eq!(processes(&flock), [pid]);

    for command in ["plan", "run"] {
        let said = flock.say(&[command, "hello", "--name", "other", "-p", "shop.test:8080"]);
        assert!(
            said.code == 1 && said.err.contains("shop.test is published by default/hello"),
            "{said:?}"
        );
    }
    for _ in 0..3 {
        let old = processes(&flock)[0];
        nix::sys::signal::kill(nix::unistd::Pid::from_raw(old), nix::sys::signal::SIGKILL).unwrap();
        eventually("another one serves", || !processes(&flock).contains(&old) && serves(1));
    }
    eventually("its crashes are an alert", || {
        flock.line("alert ls -o json").contains("keeps crashing")
    });
    flock.ok(&["rm", "hello"]);
    eventually("the process ends", || processes(&flock).is_empty());
}

#[test]
fn own_and_client_certificates_work_and_each_mistake_is_named() {
    let flock = Flock::up("owncert", 1);
    let why = |words: &str| eventually(words, || flock.ok(&["why", "hello"]).contains(words));
    let set =
        |pem: &str| flock.ok(&["secret", "set", "tls", "--from-file", &flock.file("tls", pem)]);
    let cat = |files: [&String; 2]| files.map(|file| read_to_string(file).unwrap()).concat();
    let [[cert, key], [staff, staff_key], [guest, guest_key]] = ["shop", "staff", "guest"]
        .map(|name| self_signed(&flock.dir.join(name), &format!("DNS:{name}.test")).unwrap());

    let hello = Path::new(QUELEA).with_file_name("hello").display().to_string();
    let mut squatter = in_netns(&n1(&flock).join("pid"), &hello);
    let squatter = Daemon::spawn(squatter.env("PORT", "443"), &flock.dir.join("log")).unwrap();
    eventually("443 is taken", || curl(&flock, 1, &["http://shop.test:443/"]).contains("200 OK"));
    flock.ok(&["run", &spec(&flock, "tls = \"secret:tls\"\nclient_ca = \"config:staff\"")]);
    why("443/tcp is used by");
    drop(squatter);
    why("secret default/tls not found");
    set(&cat([&staff, &staff_key]));
    why("is for staff.test, not for shop.test");
    let authority = pki::authority::Authority::new(&[1; 32], "old").unwrap();
    set(&authority.issue(&["shop.test".into()], 1_600_000_000).unwrap());
    why("the certificate expired");
    set(&cat([&cert, &key]));

    let get = |args: &[&str]| curl(&flock, 1, &[&["--cacert", &cert, SHOP], args].concat());
    let as_staff = ["--cert", &staff, "--key", &staff_key];
    eventually("without its CA the route is closed", || get(&as_staff).starts_with("HTTP/2 403"));
    why("all clients are refused");
    flock.ok(&["config", "set", "staff", "--from-file", &staff]);
    eventually("staff passes", || get(&as_staff).starts_with("HTTP/2 200"));
    assert!(get(&[]).starts_with("HTTP/2 403"));
    assert!(get(&["--cert", &guest, "--key", &guest_key]).starts_with("curl: "));

    set(&cat([&cert, &guest_key]));
    why("the private key does not match");
    assert!(get(&as_staff).starts_with("HTTP/2 200"), "the last good certificate stays");
}

/// Made by `htpasswd -nbm bob sesame`.
const BOB: &str = "bob:$apr1$4XpNU08H$ik0eoHke/aIKLSc4g74CW/";

#[test]
fn a_traefik_project_keeps_its_guards_and_sessions_through_any_node() {
    let flock = Flock::up("guards", 2);
    let compose = |users: &str| {
        let labels = [
            "routers.web.rule=Host(`shop.test`)",
            "services.web.loadbalancer.server.port=8080",
            "services.web.loadbalancer.sticky.cookie.name=seat",
            "routers.staff.rule=Host(`shop.test`) && PathPrefix(`/staff`)",
            "routers.staff.middlewares=staff,bare",
            &format!("middlewares.staff.basicauth.users={}", users.replace('$', "$$")),
            "middlewares.bare.stripprefix.prefixes=/staff",
            "routers.sso.rule=Host(`sso.test`)",
            "routers.sso.middlewares=sso",
            "middlewares.sso.forwardauth.address=http://auth:8080/healthz",
        ]
        .map(|label| format!("traefik.http.{label}"));
        let text = format!(
            "name: shop\nservices:\n  auth: {{ image: hello, networks: [own] }}\n  \
             web: {{ image: hello, deploy: {{ replicas: 4, labels: {labels:?} }} }}\nnetworks: {{ own: {{}} }}"
        );
        flock.file("compose.yaml", &text)
    };
    flock.ok(&["run", &compose(BOB)]);
    let status =
        |node, args: &[&str]| curl(&flock, node, args).get(9..12).unwrap_or_default().to_owned();
    let staff = |user| status(2, &["-u", user, "http://shop.test/staff/info"]);
    for node in 1..=2 {
        eventually("the service admits", || status(node, &["http://sso.test/"]) == "200");
    }
    assert_eq!([staff("bob:sesame"), staff("bob:x")], ["200", "401"]);
    assert_eq!(status(1, &["http://shop.test/staffroom"]), "401");

    let pod = |node, session: u32| {
        let answer = curl(&flock, node, &["-b", &format!("seat={session}"), "http://shop.test/"]);
        answer.split("hello from ").nth(1).unwrap().to_owned()
    };
    let pods = Vec::from_iter((0..16).map(|session| (pod(1, session), pod(2, session))));
    assert!(pods.iter().all(|(one, two)| one == two), "{pods:?}");
    assert!(pods.iter().any(|other| *other != pods[0]), "{pods:?}");

    flock.ok(&["run", &compose(&BOB.replace("bob", "ann")), "--remove-orphans"]);
    eventually("the users have changed", || {
        [staff("ann:sesame"), staff("bob:sesame")] == ["200", "401"]
    });
    flock.ok(&["stop", "shop/auth"]);
    eventually("without its service the route is closed", || {
        status(1, &["http://sso.test/"]) == "503"
    });
    let endless = "[[publish]]\nhost = 'loop.test'\nredirect_to = '/login'";
    let said = flock.say(&["run", &flock.file("loop.toml", &hello_spec(1, endless))]);
    assert!(said.code == 1 && said.err.contains("redirect loop"), "{said:?}");
}
