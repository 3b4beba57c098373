//! Operators are added, restricted and removed while the flock runs.

use std::path::Path;

use client::{Endpoint, empty};
use hyper::Method;

use crate::support::{CommandOutput, Flock, eventually, hello_spec};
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
    assert!(refused.err.contains("without the grant `deploy` in shop"), "{}", refused.err);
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
    flock.line("operator grant ci --verb deploy,node --namespace shop");
    flock.refuses(&format!("--flock {ci} app spec ci/hello"), "the right to read namespace ci");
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
    assert!(gone.err.contains("operator ci was revoked"), "{}", gone.err);
    let me = flock.say(&["operator", "rm", "dev"]);
    assert!(me.err.contains("cannot remove yourself (dev)"), "{}", me.err);
}

/// Each right, with commands that need it.
const REFUSED: &[(&str, &str)] = &[
    (
        "the grant `deploy` in shop",
        "run shop.toml; plan shop.toml; run hello --name shop/x; stop shop/hello; start shop/hello; \
         restart shop/; scale shop/hello 2; rollback shop/hello; pause shop/hello; \
         resume shop/hello; run-now shop/hello; rm shop/hello; rm --namespace shop; \
         stop shop.toml; rm shop.toml; \
         -n shop stop hello; run-once shop/hello -- x; config set shop/a; config rm shop/a; \
         volume create shop/a; volume rm shop/a; volume resize shop/a 1Gi; volume move shop/a; \
         volume export shop/a; volume import shop/a; volume restore shop/a; \
         volume abandon shop/a; volume copy shop/a --to n1; backup restore shop/a",
    ),
    (
        "the right to read namespace shop",
        "ps shop/hello; -n shop ls; why shop/hello; spec shop/hello; \
         history shop/hello; pod shop/hello.0; top shop/hello; events --project shop; \
         config get shop/a; -n shop secret ls; volume inspect shop/a; -n shop volume ls; \
         backup ls shop/a; net lookup shop/hello.0 x; net trace shop/hello shop/hello:80",
    ),
    ("the right to read logs in shop", "logs shop/hello"),
    ("the right to read logs in the whole flock", "console n1"),
    (
        "the grant `exec` in shop",
        "exec shop/hello -- x; attach shop/hello; port-forward shop/hello 80; cp shop/hello:/a a",
    ),
    (
        "the grant `secret` in ci",
        "secret set ci/a; secret get ci/a; secret rm ci/a; registry logout localhost --namespace ci",
    ),
    ("the grant `image`", "image rm hello; image verify hello; registry unset localhost"),
    (
        "the right to read the whole flock",
        "monitor; alerts silences; ingress addresses; site token; keys; disk ls; rack show; \
         rebalance --dry-run; backup ./dir; backup ls flock; strangers",
    ),
    (
        "the grant `node` in all namespaces",
        "backup now; backup disable; backup enable; backup volume ci/a --live; \
         alerts silence all n1 --for 1m; alerts unsilence all n1; monitor --alert-after 1m; \
         ingress set --email a@b.test; ingress renew a.test; site init a; site leave a; \
         quota set ci --pods 9; quota rm ci; label n1 a=b; taint n1 a=b; cordon n1; uncordon n1; \
         drain n1; retry n1; rebalance; rack apply rack.toml; volume class rm a",
    ),
];

#[test]
fn a_refusal_names_the_missing_right_and_the_command_that_grants_it() {
    let flock = Flock::up("rights", 1);
    let spec = hello_spec(1, "").replacen("\"hello\"", "\"shop/hello\"", 1);
    flock.ok(&["run", &flock.file("shop.toml", &spec)]);
    flock.ok(&["volume", "create", "shop/shared", "--share-with", "ci"]);
    let say = |key: &str, line: &str| -> CommandOutput {
        let mut command = flock.command(&["--flock", &flock.path(key), "--node", "n1@10.77.0.1"]);
        command.arg("--detailed-exitcode").args(line.split(' ')).current_dir(&flock.dir);
        flock.on_link(|| command.output()).unwrap().unwrap().into()
    };
    let keys = [("ci", "--verb=deploy"), ("ann", "--read-only")];
    for (key, verbs) in keys {
        flock.ok(&["operator", "add", key, verbs, "--namespace", "ci", "--out", &flock.path(key)]);
        for line in ["ps", "-n ci ps", "nodes", "alerts", "backup ls", "-n shop volume ls"] {
            let said = say(key, line);
            assert_eq!(said.code, 0, "{key}: {line}: {}", said.err);
        }
    }
    flock.ok(&["volume", "rm", "shop/shared", "--now"]);
    let mut wrong = Vec::new();
    for (key, _) in keys {
        for (right, lines) in REFUSED {
            for line in lines.split("; ") {
                let CommandOutput { code, err, .. } = say(key, line);
                let has_advice = err.contains(&format!("`quelea flock operator grant {key} --"));
                if ![7, 125].contains(&code) || !err.contains(right) || !has_advice {
                    wrong.push(format!("{key}: {line}: exit {code}: {err}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let hidden = say("ci", "-n shop ps");
    assert!(hidden.code == 0 && !hidden.out.contains("hello") && hidden.err.contains("--read-all"));
    flock.ok(&["run", &flock.file("ci.toml", &spec.replace("shop/", "ci/"))]);
    for line in ["history ci/hello", "logs ci/hello", "plan ci.toml", "stop ci.toml", "rm ci/hello"]
    {
        let said = say("ci", line);
        assert_eq!(said.code, 0, "{line}: {}", said.err);
    }
    let bare = say("ci", "logs hello");
    assert!(bare.code == 7 && bare.err.contains("add `-n ci`"), "{bare:?}");
    assert!(!say("ci", "logs shop/hello").err.contains("`-n ci`"));
    let refusal = say("ann", "stop shop/hello").err;
    flock.ok(&Vec::from_iter(refusal.rsplit('`').nth(1).unwrap().split(' ').skip(1)));
    assert_eq!(say("ann", "stop shop/hello").code, 0);
}
