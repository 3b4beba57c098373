//! `quelea sync`, from a Git server beside the flock.

mod fixtures;

use std::time::Duration;

use records::Submission;
use serde_json::Value;

use self::fixtures::{
    TOKEN, URL, import_git, push, repository, serve, sh, shop, sync, while_serving,
};
use crate::migration::resubmit;
use crate::support::{CommandOutput, Flock, QUELEA, eventually, hello_spec, pids_with, within};

const APP: &str = "quelea-system/sync-shop";
const OPTIONS: &str = "deploy --project shop --token-file token --variables variables";
const PASSWORD: &str = "7f3b19c0e5";
/// `hello` exits at once with these arguments.
const CRASH: &str = "command: [get, 'http://127.0.0.1:1/']";
/// A pass, a rollout and an alert, beside other tests.
const STEP_TIMEOUT: Duration = Duration::from_secs(120);

fn version(number: u32) -> String {
    shop(&format!("environment: {{ RELEASE: v{number} }}"))
}

/// The database would start on an empty volume.
fn hazard(number: u32) -> String {
    version(number).replace("data:", "other:")
}

fn generations(flock: &Flock) -> Vec<Value> {
    let apps = flock.json(&["app", "ls", "-n", "shop"]);
    let apps = apps.as_array().unwrap().iter();
    apps.map(|app| app["generation"].as_u64().unwrap().into()).collect()
}

fn runs(flock: &Flock, number: u32) -> bool {
    flock.ok(&["app", "spec", "shop/web"]).contains(&format!("\"v{number}\""))
}

#[track_caller]
fn expect(said: &CommandOutput, code: i32, words: &[&str]) {
    let text = format!("{}{}", said.out, said.err);
    assert!(said.code == code && words.iter().all(|word| text.contains(word)), "{said:?}");
}

#[test]
fn a_pass_deploys_a_commit_once_and_consents_to_no_hazard() {
    let flock = Flock::up("sync-once", 1);
    let _server = repository(&flock);
    flock.file("variables", &format!("DB_PASSWORD={PASSWORD}\n"));
    let once = || sync(&flock, &format!("{URL} {OPTIONS} --once"));
    let first = push(&flock, "Open the shop", &version(1));
    expect(&once(), 0, &["in sync", &first]);
    assert_eq!(flock.ok(&["secret", "get", "shop/password"]), PASSWORD);
    assert!(flock.ok(&["app", "history", "shop"]).contains(&format!("{first} Open the shop")));

    let before = generations(&flock);
    for (compose, cause) in [
        (hazard(2), "--force new-volumes"),
        (shop(&format!("env_file: {}", flock.path("variables"))), "variables"),
        (shop("image: missing"), "missing"),
    ] {
        let commit = push(&flock, "Refuse this", &compose);
        expect(&once(), 1, &[&commit, "is refused", cause]);
    }
    assert_eq!(generations(&flock), before);

    push(&flock, "Crash", &shop(CRASH));
    expect(&once(), 1, &["has failed", "exited"]);
    let after = generations(&flock);
    let unrelated = push(&flock, "Change nothing", &shop(CRASH));
    expect(&once(), 1, &[&unrelated, "has failed", "exited"]);
    assert_eq!(generations(&flock), after, "it was deployed again");

    sh(&flock, &format!("cd work; git reset -q --hard {first}"));
    let rewritten = push(&flock, "Rewrite the history", &version(3));
    expect(&once(), 0, &[&rewritten]);
    assert!(runs(&flock, 3));

    flock.line(&format!("flock operator add ci --verb deploy --out {}", flock.path("ci")));
    flock.file("variables", "DB_PASSWORD=rotated\n");
    push(&flock, "Rotate the password", &version(4));
    let limited = sync(&flock, &format!("{URL} {OPTIONS} --once --flock ./ci --api n1@10.77.0.1"));
    expect(&limited, 1, &["is refused", "without the grant `secret`"]);
    assert!(runs(&flock, 3));
}

#[test]
fn each_clone_of_a_commit_is_the_same_whatever_its_times_and_the_umask() {
    let flock = Flock::up("sync-clones", 1);
    flock.import_tools();
    let _server = repository(&flock);
    sh(&flock, "cd work/deploy; mkdir site; echo page >site/index; truncate -s 9M site/video");
    let compose = "name: site
services:
  web:
    image: tools
    user: '33'
    command: [sleep, '999']
    volumes: ['./site:/site:ro']
    deploy: { update_config: { monitor: 200ms } }";
    push(&flock, "Add a site", compose);
    let pass = |umask: &str| {
        sh(&flock, &format!("umask {umask}; {QUELEA} sync {URL} deploy --token-file token --once"));
        flock.pods("n1", "site/web")[0]["claim"].clone()
    };
    let first = pass("027");
    assert_eq!(flock.line("exec site/web.0 -- cat /site/index"), "page\n");
    // The time of a large file counts in seconds.
    std::thread::sleep(Duration::from_secs(1));
    assert_eq!(pass("022"), first);
    push(&flock, "Change nothing", compose);
    assert_eq!(pass("022"), first);
    sh(&flock, "printf x | dd of=work/deploy/site/video conv=notrunc status=none");
    push(&flock, "Edit the video", compose);
    pass("022");
    assert!(flock.line("exec site/web.0 -- cat /site/video").starts_with('x'));
}

#[test]
fn drift_and_the_failures_of_git_are_named() {
    let flock = Flock::up("sync-drift", 1);
    let server = repository(&flock);
    flock.file("work/hello.toml", &hello_spec(1, "").replacen("hello", "default/hello", 1));
    push(&flock, "Add a spec", "");
    sh(&flock, "cd work; git tag -am tag v1; git push -q ../shop.git v1");
    let once = |more: &str| sync(&flock, &format!("{URL} --token-file token --once{more}"));
    expect(&once(" --project shop"), 1, &["default", "--project"]);
    expect(&once(" --branch v1"), 0, &["default is in sync", "travels unencrypted"]);
    flock.ok(&["scale", "hello", "2"]);
    expect(&once(""), 1, &["has drifted", "replicas 2 → 1"]);
    assert!(flock.ok(&["sync", "ls"]).contains("drifted"));
    flock.ok(&["sync", "retry", "default"]);
    expect(&once(""), 0, &["deploying"]);
    resubmit(&flock, "default", "hello", |it| Submission {
        stopped: true,
        stopped_for_restore: true,
        ..it
    });
    expect(&once(" --self-heal"), 1, &["a restore has stopped hello"]);
    flock.ok(&["stop", "hello"]);
    expect(&once(""), 1, &["hello is stopped"]);
    expect(&once(" --self-heal"), 0, &["deploying"]);
    assert!(flock.pods("n1", "hello").iter().any(|pod| pod["ready"] == true));

    flock.ok(&["rm", "--namespace", "default", "--yes"]);
    assert!(flock.ok(&["sync", "ls"]).contains("its apps were deleted"));

    expect(&once(" --branch next"), 1, &["no branch or tag next"]);
    expect(&once(" --username other"), 1, &["cannot fetch"]);
    expect(&sync(&flock, "--once status"), 1, &["neither a repository's URL"]);
    let with_token = URL.replace("//", &format!("//git:{TOKEN}@"));
    expect(&sync(&flock, &with_token), 1, &["--token-file"]);
    expect(&sync(&flock, &format!("install {with_token}")), 1, &["--token-file"]);
    let hanging = URL.replace("shop", &format!("hang-{}", std::process::id()));
    expect(&sync(&flock, &format!("{hanging} --once --git-timeout 1")), 1, &["after 1s"]);
    eventually("git and its helper have ended", || pids_with(&hanging).is_empty());
    drop(server);
    expect(&once(""), 1, &["cannot fetch"]);
}

/// Whether the last thing that the webhook heard about an alert has these words.
fn last_post(flock: &Flock, subject: &str, words: &[&str]) -> bool {
    let log = std::fs::read_to_string(flock.dir.join("hook")).unwrap();
    let last = log.lines().rfind(|line| line.contains(&format!("\"subject\":\"{subject}\"")));
    last.is_some_and(|line| words.iter().all(|word| line.contains(word)))
}

fn lists_alert(flock: &Flock, words: &[&str]) -> bool {
    let alerts = flock.ok(&["alert", "ls"]);
    alerts.lines().any(|line| line.contains(APP) && words.iter().all(|word| line.contains(word)))
}

fn fires(flock: &Flock, words: &[&str]) {
    within(STEP_TIMEOUT, &format!("an alert says {words:?}"), || {
        last_post(flock, APP, &[words, &["firing"]].concat()) && lists_alert(flock, words)
    });
}

fn recovers(flock: &Flock, commit: &str) {
    within(STEP_TIMEOUT, &format!("{commit} is deployed and the alert is resolved"), || {
        let status = &flock.json(&["sync", "ls"])[0];
        status["state"] == "synced"
            && status["deployed"].as_str().unwrap().starts_with(commit)
            && !last_post(flock, APP, &["firing"])
            && !lists_alert(flock, &[])
    });
}

fn install(flock: &Flock, options: &str) -> CommandOutput {
    let app = "--image git --program quelea --interval 2";
    sync(flock, &format!("install {URL} {options} {app}"))
}

/// The sync's node dies while a commit has failed.
fn lose_node(flock: &Flock, failed: &str) {
    let (before, node) = (generations(flock), flock.pods("n1", APP)[0]["node"].clone());
    flock.ok(&["dev", "kill", node.as_str().unwrap()]);
    within(STEP_TIMEOUT, "another node reports the same failure", || {
        let has_it = |pod: &Value| pod["node"] != node && pod.to_string().contains(failed);
        last_post(flock, node.as_str().unwrap(), &["NodeDown", "firing"])
            && flock.pods("n1", APP).iter().any(has_it)
    });
    assert_eq!(generations(flock), before, "the failed commit was deployed again");
}

fn check_key_and_credentials(flock: &Flock) {
    let operators = flock.json(&["flock", "operator", "ls"]);
    let own = operators.as_array().unwrap().iter().find(|it| it["name"] == "sync-shop").unwrap();
    assert_eq!(own["verbs"].to_string(), r#"["deploy","secret"]"#);
    assert_eq!(own["namespaces"].to_string(), r#"["shop"]"#);
    for args in [&["app", "spec", APP][..], &["logs", APP], &["events"], &["sync", "ls", "-ojson"]]
    {
        let shown = flock.ok(args);
        assert!(shown.contains(URL), "{shown}");
        assert!(!shown.contains(TOKEN) && !shown.contains(PASSWORD), "{shown}");
    }
}

#[test]
fn the_app_serves_through_every_failure_and_each_raises_an_alert() {
    let flock = Flock::named("sync-app");
    let grants = "namespace = { quelea-system = { interfaces = { nodes = 'eth0' } } }\n";
    flock.ok(&["dev", "--grants", &flock.file("grants.toml", grants), "--detach"]);
    flock.import_hello();
    import_git(&flock);
    sh(&flock, &format!("strip -o quelea {QUELEA}; echo DB_PASSWORD={PASSWORD} > variables"));
    let (server, _hook) = (repository(&flock), serve(&flock, "hook", "8001"));
    flock.ok(&["flock", "monitor", "--webhook", "http://10.77.0.254:8001/", "--alert-after", "0s"]);
    let first = push(&flock, "Open the shop", &version(1));
    sh(&flock, &format!("DB_PASSWORD={PASSWORD} {QUELEA} run work/deploy"));
    let by_hand = generations(&flock);
    // The node that will be lost must not be that of the database.
    flock.ok(&["node", "cordon", "n1"]);
    let on_lan = format!("{OPTIONS} --branch typo --lan nodes=10.77.0.200/24");
    expect(&install(&flock, &on_lan), 1, &["no branch or tag typo"]);
    assert!(!flock.line("node settings").contains("host_access"));
    expect(&install(&flock, "deploy --project shop"), 1, &["installed with --token-file"]);
    expect(&install(&flock, OPTIONS), 0, &[APP]);
    flock.ok(&["node", "uncordon", "n1"]);
    recovers(&flock, &first);
    assert_eq!(generations(&flock), by_hand, "the project was not adopted as it ran");

    while_serving(&flock, || {
        let good = push(&flock, "A good commit", &version(2));
        recovers(&flock, &good);
        fires(&flock, &[&push(&flock, "A hazard", &hazard(3)), "--force new-volumes"]);
        assert!(runs(&flock, 2));
        sh(&flock, &format!("cd work; git reset -q --hard {first}"));
        let forced = push(&flock, "A force push", &version(4));
        recovers(&flock, &forced);
        assert!(runs(&flock, 4));

        drop(server);
        fires(&flock, &["cannot fetch"]);
        check_key_and_credentials(&flock);
        let _server = serve(&flock, "git", "8000");
        recovers(&flock, &forced);
        flock.ok(&["scale", "shop/web", "2"]);
        fires(&flock, &["has drifted", "replicas"]);
        flock.ok(&["sync", "retry", "shop"]);
        recovers(&flock, &forced);

        let broken = push(&flock, "A broken commit", &shop(CRASH));
        fires(&flock, &[&broken, "has failed", "exited"]);
        lose_node(&flock, &broken);
        recovers(&flock, &push(&flock, "A fix", &version(5)));
        flock.ok(&["sync", "rm", "shop"]);
    });
    assert!(runs(&flock, 5));
    for list in ["app ls", "secret ls", "config ls", "flock operator ls"] {
        let listed = flock.ok(&Vec::from_iter(list.split(' ')));
        assert!(!listed.contains("sync"), "{listed}");
    }
}
