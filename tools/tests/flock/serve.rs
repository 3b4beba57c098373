//! `quelea serve`: deployments by HTTP. Each test runs on the flock's own link.

mod access;
mod service;
mod uploads;

use serde_json::json;

use self::service::{Service, role, token};
use crate::support::{Flock, eventually};

/// One service that is watched for a moment only.
fn compose(version: u32, more: &str) -> String {
    format!(
        "services:\n  web:\n    image: hello\n    environment: {{ VERSION: '{version}' }}\n    \
         deploy: {{ update_config: {{ monitor: 200ms, failure_action: rollback }} }}\n{more}"
    )
}

fn generation(flock: &Flock) -> u64 {
    flock.json(&["ps", "shop/web"])["apps"][0]["generation"].as_u64().unwrap()
}

#[test]
fn a_program_deploys_guards_its_revision_and_repeats_a_request_at_another_service() {
    let flock = Flock::up("serve", 2);
    role(&flock, "shop", "--verb deploy,secret --namespace shop");
    let ci = token(&flock, "ci", "shop");
    let test = || {
        let [one, other] = [(); 2].map(|()| Service::start(&flock));
        let (api, twin) = (one.client(&ci), other.client(&ci));
        let data = |name| format!("    volumes: ['{name}:/data']\nvolumes: {{ {name}: }}\n");
        let first =
            api.send("POST shop/deploy?wait=120", &["If-Match: \"0\""], &compose(1, &data("a")));
        assert_eq!(
            (&first.expect(200)["state"], &first.json["revision"]),
            (&json!("succeeded"), &json!(1))
        );

        // A hazard has its name, in a plan and in a refusal.
        let renamed = compose(2, &data("b"));
        let plan = api.send("POST shop/plan", &[], &renamed);
        assert_eq!(plan.expect(200)["hazards"][0]["name"], "new-volumes");
        let changes = plan.json["apps"][0]["changes"].as_array().unwrap();
        assert!(
            changes.iter().any(|it| it["before"] == "\"1\"" && it["after"] == "\"2\""),
            "{changes:?}"
        );
        let refused = api.send("POST shop/deploy", &[], &renamed);
        assert_eq!(refused.expect(409)["hazards"][0]["name"], "new-volumes");
        let forced = "POST shop/deploy?force=new-volumes&wait=120&message=two";
        assert_eq!(
            api.send(forced, &["If-Match: \"0\""], &renamed).expect(412)["code"],
            "revision_changed"
        );
        assert_eq!(generation(&flock), 1);
        assert_eq!(api.send(forced, &["If-Match: \"1\""], &renamed).expect(200)["revision"], 2);

        // A second rollback would go further back, and a second restart would replace the pods.
        for request in
            ["POST shop/rollback?force=volumes&wait=120", "POST shop/apps/web/restart?wait=120"]
        {
            let key = format!("Idempotency-Key: {request}");
            api.send(request, &[&key], "").expect(200);
            let before = generation(&flock);
            twin.send(request, &[&key], "").expect(200);
            twin.send("POST shop/stop", &[&key], "").expect(422);
            assert_eq!(generation(&flock), before, "{request}");
        }
        let history = twin.get("shop/revisions");
        let last = &history.expect(200)[2];
        assert_eq!(
            (&last["person"], &last["key"], &last["restores"]),
            (&json!("token:ci"), &json!("shop"), &json!(1))
        );
        assert_eq!(history.json[1]["message"], "two");
        assert!(flock.line("flock audit").contains("shop for token:ci"));

        // A secret keeps its readers.
        flock.ok(&["secret", "set", "shop/key", "--to", "n2", "--from-command", "echo old"]);
        api.json("PUT shop/secrets/key", &json!({ "value": "new" })).expect(200);
        assert_eq!(flock.line("secret get shop/key"), "new");
        assert_eq!(flock.json(&["secret", "ls", "-n", "shop"])[0]["readers"], json!(["n2"]));

        assert!(api.get("shop/logs?follow=1").text.contains("web.0/web "));
        assert_eq!(api.send("DELETE shop", &[], "").expect(200)["secrets"], json!([]));
        api.get("shop").expect(404);
    };
    flock.on_link(test).unwrap();
}

#[test]
fn a_release_ends_without_its_service_and_a_failure_is_reported() {
    let flock = Flock::up("serve-killed", 2);
    role(&flock, "shop", "--verb deploy --namespace shop");
    let ci = token(&flock, "ci", "shop");
    let test = || {
        let second = |version, command| {
            let watch = "deploy: { update_config: { monitor: 2s, failure_action: rollback } }";
            compose(version, &format!("  api: {{ image: hello, command: [{command}], {watch} }}\n"))
        };
        let service = Service::start(&flock);
        service.client(&ci).send("POST shop/deploy?wait=120", &[], &second(1, "")).expect(200);
        let broken = second(2, "").replace("command: []", "entrypoint: [/absent]");
        assert_eq!(
            service.client(&ci).send("POST shop/deploy", &[], &broken).expect(202)["revision"],
            2
        );
        drop(service);
        eventually("the flock has undone it", || {
            flock.json(&["app", "history", "shop/"])[1]["ended"] == "undone"
        });
        assert!(flock.line("app spec shop/web").contains("VERSION = \"1\""));

        let service = Service::start(&flock);
        let api = service.client(&ci);
        assert_eq!(api.get("shop/revisions/2?wait=120").expect(200)["state"], "undone");
        assert_eq!(api.get("shop/revisions/1").expect(200)["state"], "succeeded");
        assert_eq!(
            api.send("POST shop/deploy?wait=120", &[], &broken).expect(409)["code"],
            "release_failed"
        );
        // The files that run are a success, though the last release has failed.
        api.send("POST shop/deploy?wait=120", &[], &second(1, "")).expect(200);
        flock.line("dev kill n1");
        eventually("another node answers", || api.get("shop").status == 200);
    };
    flock.on_link(test).unwrap();
}

#[test]
fn a_change_has_its_own_result_whatever_other_changes_do() {
    let flock = Flock::up("serve-replaced", 1);
    role(&flock, "shop", "--verb deploy --namespace shop");
    let ci = token(&flock, "ci", "shop");
    let test = || {
        let service = Service::start(&flock);
        let api = service.client(&ci);
        let never = "    healthcheck: { test: [CMD, /absent], interval: 1s, retries: 1000 }\n";
        api.send("POST shop/deploy?wait=120", &[], &compose(1, "")).expect(200);
        for (revision, other) in
            (2..).zip(["rollback shop/web", "scale shop/web 0", "stop shop/web"])
        {
            let (key, text) = (format!("Idempotency-Key: {revision}"), compose(revision, never));
            api.send("POST shop/deploy", &[&key], &text).expect(202);
            flock.line(other);
            eventually("what has followed it has a result", || {
                let history = flock.json(&["app", "history", "shop/web"]);
                let newest = history.as_array().and_then(|all| all.last());
                newest.is_some_and(|it| it["ended"] == "served" || it["ended"] == "stopped")
            });
            api.send("POST shop/deploy?wait=120", &[&key], &text).expect(409);
            let status = api.get(&format!("shop/revisions/{revision}?wait=120"));
            assert_ne!(status.expect(200)["state"], "succeeded", "{other}");
        }
        let scale = || {
            let key = ["Idempotency-Key: scale"];
            api.send("POST shop/apps/far/scale", &key, r#"{"replicas": 2}"#).status
        };
        let far = "app = 'far'\nreplicas = 0\n[[container]]\nname = 'c'\nimage = 'hello'\n";
        let far = format!("{far}[place]\nrequire = ['disk == none']\n");
        api.send("POST shop/deploy?wait=120", &[], &far).expect(200);
        assert_eq!(scale(), 202);
        flock.line("scale shop/far 0");
        eventually("the scale is replaced", || scale() == 409);

        let spec = |head| format!("{head}\n[[container]]\nname = 'c'\nimage = 'hello'\n");
        let job = spec("app = 'job'\nkind = 'job'\nretries = 0") + "args = ['--crash']";
        api.send("POST shop/deploy?wait=120", &[], &job).expect(409);
        let other = spec("app = 'other'\nupdate = { watch = '200ms' }");
        api.send("POST shop/deploy?wait=120", &[], &other).expect(200);
    };
    flock.on_link(test).unwrap();
}

#[test]
fn an_upload_takes_each_format_and_reads_nothing_of_the_server() {
    let flock = Flock::up("serve-upload", 1);
    role(&flock, "all", "--verb deploy,secret");
    let (ci, private) =
        (token(&flock, "ci", "all"), flock.file("private.env", "LEAK=from-the-server\n"));
    let test = || {
        let service = Service::start(&flock);
        let api = service.client(&ci);
        let pod = "apiVersion: v1\nkind: Pod\nmetadata: {name: pod}\nspec: {containers: [{name: c, image: hello}]}";
        let spec = "app = 'spec'\n[[container]]\nname = 'c'\nimage = 'hello'\n";
        for (text, app) in [(pod, "pod"), (spec, "spec")] {
            assert_eq!(
                api.send(&format!("POST {app}/deploy"), &[], text).expect(202)["apps"][0]["name"],
                app
            );
        }
        let files = json!({
            "files": {
                "compose.yaml": "services: { web: { image: hello, env_file: conf/a.env, volumes: ['./conf:/conf:ro'], \
                                 environment: { GIVEN: $GIVEN, OWN: '${LEAK:-unset}' } } }",
                "conf/a.env": "FILE=yes",
            },
            "env": { "GIVEN": "yes" },
        });
        api.json("POST shop/deploy", &files).expect(202);
        let deployed = flock.line("app spec shop/web");
        for part in ["FILE = \"yes\"", "GIVEN = \"yes\"", "OWN = \"unset\""] {
            assert!(deployed.contains(part), "{deployed}");
        }

        let up = format!("{}{private}", "../".repeat(8));
        for path in [&private, &up] {
            for text in [
                format!("services: {{ a: {{ image: hello, env_file: '{path}' }} }}"),
                format!(
                    "services: {{ a: {{ image: hello, secrets: [s] }} }}\nsecrets: {{ s: {{ file: '{path}' }} }}"
                ),
                format!(
                    "services: {{ a: {{ image: hello, configs: [s] }} }}\nconfigs: {{ s: {{ file: '{path}' }} }}"
                ),
                format!("services: {{ a: {{ extends: {{ file: '{path}', service: a }} }} }}"),
                format!("include: ['{path}']\nservices: {{ a: {{ image: hello }} }}"),
            ] {
                let answer = api.send("POST leak/deploy?force=all,links", &[], &text);
                assert!(
                    answer.status == 422 && !answer.text.contains("from-the-server"),
                    "{text}: {}",
                    answer.text
                );
            }
            api.json("POST leak/deploy", &json!({ "files": { "a.toml": spec }, "paths": [path] }))
                .expect(400);
            api.json("POST leak/deploy", &json!({ "files": { path: "overwritten" } })).expect(400);
        }
        let variable = "services: { a: { image: hello, secrets: [s] } }\nsecrets: { s: { environment: LEAK } }";
        let built = "services: { a: { build: { dockerfile_inline: 'FROM scratch' } } }";
        for text in [variable, built, &spec.replace("'spec'", "'shop/web'")] {
            api.send("POST leak/deploy?pull=never", &[], text).expect(422);
        }
        assert!(!flock.dir.join("built").exists(), "a builder was started");
        api.send("POST quelea-system/deploy", &[], spec).expect(403);
        api.send("POST leak/deploy", &[], &" ".repeat((8 << 20) + 1)).expect(413);
        api.get("leak").expect(404);
        assert_eq!(std::fs::read_to_string(&private).unwrap(), "LEAK=from-the-server\n");
    };
    flock.on_link(test).unwrap();
}
