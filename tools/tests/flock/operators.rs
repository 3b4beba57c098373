//! Operators are added, restricted and removed while the flock runs.

use std::path::Path;

use client::{Endpoint, empty};
use hyper::Method;

use crate::support::{Flock, eventually, hello_spec};
use crate::trust::{beside_n1, https, status_of};

#[test]
fn operators_come_go_and_do_what_they_are_granted() {
    let flock = Flock::up("operators", 1);
    let ci = flock.dir.join("ci");
    let ci = ci.to_str().unwrap();
    let granted = ["--verb", "deploy,exec", "--namespace", "ci"];
    flock.ok(&[&["operator", "add", "ci", "--out", ci], &granted[..]].concat());
    let twice = flock.say(&["operator", "add", "ci", "--out", "/nowhere"]);
    assert!(twice.err.contains("operator ci already"), "{}", twice.err);
    let listed = flock.ok(&["operator", "ls"]);
    assert!(listed.contains("deploy, exec in ci"), "{listed}");

    let spec = |app: &str| {
        let text =
            hello_spec(1, "").replace("\"hello\"\nreplicas", &format!("\"{app}\"\nreplicas"));
        flock.file(&format!("{}.toml", app.replace('/', "-")), &text)
    };
    flock.ok(&["--flock", ci, "run", &spec("ci/hello")]);
    let refused = flock.say(&["--flock", ci, "run", &spec("shop/hello")]);
    assert!(refused.err.contains("who may write it"), "{}", refused.err);
    for command in [&["operator", "add", "eve", "--out", "/nowhere"][..], &["keys", "rotate"]] {
        let refused = flock.say(&[&["--flock", ci], command].concat());
        assert!(refused.err.contains("has no ca.key"), "{}", refused.err);
    }

    // Over the network, the certificate allows what was granted and shows only its namespace.
    let ask = |method: Method, path: &str| {
        beside_n1(&flock, |runtime| {
            let caller: Endpoint = https(Path::new(ci), "operator", "n1");
            let sent = runtime.block_on(caller.send(method, path, empty()));
            sent.map(drop).map_err(|error| (status_of(&error), error.to_string()))
        })
    };
    assert_eq!(ask(Method::GET, "/v1/nodes"), Ok(()));
    assert_eq!(ask(Method::GET, "/v1/pods/ci/hello.0/logs"), Ok(()));
    assert_eq!(ask(Method::GET, "/v1/pods/shop/hello.0/logs").unwrap_err().0, 403);
    let (status, why) = ask(Method::POST, "/v1/images").unwrap_err();
    assert!(status == 403 && why.contains("without the grant `image`"), "{why}");
    assert_eq!(ask(Method::POST, "/v1/pods/shop/hello.0/exec").unwrap_err().0, 403);
    // Allowed, but the request has no body.
    assert_eq!(ask(Method::POST, "/v1/pods/ci/hello.0/exec").unwrap_err().0, 400);

    // The operator's records survive a narrower grant and removal, and nothing restarts.
    let before = flock.pods("n1", "ci/hello");
    let narrowed = flock.ok(&["operator", "grant", "ci", "--verb", "exec"]);
    assert!(narrowed.contains("1 record of theirs is now signed by you"), "{narrowed}");
    let image = flock.say(&["--flock", ci, "stop", "ci/hello"]);
    assert_ne!(image.code, 0);
    flock.ok(&["operator", "grant", "ci", "--verb", "deploy"]);
    flock.ok(&["--flock", ci, "run", &spec("shop/hello")]);
    flock.ok(&["--flock", ci, "rm", "shop/hello"]);
    flock.ok(&["operator", "rm", "ci"]);
    let ps = flock.json(&["ps"]);
    assert_eq!(ps["apps"].as_array().unwrap().len(), 1, "{ps}");
    assert_eq!(ps["apps"][0]["operator"], "dev");
    assert_eq!(ps["apps"][0]["generation"], 1, "the same, signed anew");
    let after = flock.pods("n1", "ci/hello");
    assert_eq!(
        (&after[0]["claim"], &after[0]["restarts"]),
        (&before[0]["claim"], &before[0]["restarts"])
    );
    assert_eq!(after[0]["ready"], true);

    eventually("its certificate opens nothing", || {
        ask(Method::GET, "/v1/nodes").is_err_and(|(status, _)| status == 403)
    });
    assert_eq!(ask(Method::GET, "/v1/status").unwrap_err().0, 403);
    let gone = flock.say(&["--flock", ci, "stop", "ci/hello"]);
    assert!(gone.err.contains("ci is not an operator"), "{}", gone.err);
    let me = flock.say(&["operator", "rm", "dev"]);
    assert!(me.err.contains("cannot remove yourself (dev)"), "{}", me.err);
}
