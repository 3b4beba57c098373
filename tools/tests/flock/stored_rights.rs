//! What a key has stored or could read gives nobody a further right.

use crate::support::{Flock, eventually};

fn add_key(flock: &Flock, name: &str, rights: &str) -> String {
    let dir = flock.path(name);
    flock.line(&format!("flock operator add {name} {rights} --out {dir}"));
    dir
}

#[test]
fn a_stored_route_has_the_rights_of_its_author_also_after_its_removal() {
    let flock = Flock::up("author", 1);
    flock.import_tools();
    flock.line("run tools --name shop/web -p shop.test:80 --replicas 0 -d -- sleep 999");
    let blog = add_key(&flock, "blog", "--verb deploy --namespace blog");
    let head = |version, kind| {
        format!("apiVersion: {version}\nkind: {kind}\nmetadata: {{name: site, namespace: blog}}")
    };
    let route = flock.file("route.yaml", &format!(
        "{}\nspec: {{selector: {{app: site}}, ports: [{{port: 80}}]}}\n---\n{}\nspec: {{rules: [{{host: shop.test, http: \
         {{paths: [{{path: /login, pathType: Prefix, backend: {{service: {{name: site, port: {{number: 80}}}}}}}}]}}}}]}}\n",
        head("v1", "Service"),
        head("networking.k8s.io/v1", "Ingress")
    ));
    let site = flock.file("site.yaml", &format!(
        "{}\nspec: {{replicas: 0, template: {{metadata: {{labels: {{app: site}}}}, spec: {{containers: [{{name: c, image: tools}}]}}}}}}\n",
        head("apps/v1", "Deployment")
    ));
    flock.ok(&["--flock", &blog, "run", &route, "--force", "routes", "-d"]);
    flock.refuses(&format!("run {site} -d"), "stored Ingress blog/site");
    flock.line("flock operator rm blog");
    flock.refuses(&format!("plan {site}"), "stored Ingress blog/site");
    assert!(flock.ok(&["plan", &site, &route]).contains("://shop.test/login"));
    flock.ok(&["run", &site, &route, "-d"]);
}

#[test]
fn no_command_shows_a_containers_output_to_a_key_without_logs() {
    let flock = Flock::up("no-logs", 1);
    flock.import_tools();
    let key = add_key(&flock, "wall", "--verb deploy --namespace shop --no-logs");
    let run = |command: &str| {
        let update = "deploy: {update_config: {monitor: 1s, failure_action: rollback}}";
        let service = format!(
            "{{image: tools, restart: always, stop_grace_period: 0s, command: [sh, -c, '{command}'], {update}}}"
        );
        let text = format!("name: shop\nservices:\n  web: {service}\n");
        flock.say(&["--flock", &key, "run", &flock.file("compose.yaml", &text), "--timeout", "20"])
    };
    let look = |output: String| {
        assert!(!output.contains("4242"), "{output}");
        for line in [
            "ps -o json",
            "app ls -o json",
            "app history shop/ -o json",
            "app history shop/web -o json",
            "app spec shop/web",
            "why shop/web",
            "events -o json",
            "alert ls -o json",
            "status",
            "pod inspect shop/web.0",
            "logs shop/web",
            "logs shop/web --previous",
            "flock audit -o json",
            "config get shop/quelea-revision-2",
            "exec shop/web.0 -- sh -c echo${IFS}$((4000+242))",
        ] {
            let said =
                flock.say(&Vec::from_iter(["--flock", &key].into_iter().chain(line.split(' '))));
            assert!(said.code != 2, "no such command: {line}");
            assert!(!said.out.contains("4242") && !said.err.contains("4242"), "{line}: {said:?}");
        }
    };
    assert_eq!(run("sleep 999").code, 0);
    let failed = run("echo card $$((4000+242)); exit 1");
    assert!(flock.line("events").contains("4242"), "an administrator sees it");
    look(failed.err);
    look(run("sleep 998").err);
    // The records themselves are open to that key, so they must not have it either.
    assert!(!flock.line("app history shop/web -o json").contains("4242"));
}

#[test]
fn the_printed_commands_end_all_that_a_removed_administrator_has_copied() {
    let flock = Flock::up("removal", 1);
    flock.import_tools();
    let install = "sync install git://10.77.0.254/shop --project shop --image tools -d";
    flock.line(install);
    let second = add_key(&flock, "second", "--admin");
    let copy = flock.path("copy");
    identity::make_private_dir(copy.as_ref()).unwrap();
    for file in ["ca.pem", "flock.json", "operator.key", "operator.pem"] {
        let text = flock.ok(&[
            "--flock",
            &second,
            "secret",
            "get",
            &format!("quelea-system/sync-shop.{file}"),
        ]);
        let path = flock.file(&format!("copy/{file}"), &text);
        std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(0o600))
            .unwrap();
    }
    add_key(&flock, "role", "--read-only");
    flock.ok(&["--flock", &second, "serve", "token", "add", "screen", "--role", "role"]);
    let value = flock.file("value", "x");
    let works = |key: &str| {
        flock.say(&["--flock", key, "config", "set", "shop/probe", "--from-file", &value]).code == 0
    };
    assert!(works(&copy) && works(&second));

    let advice = flock.say(&["flock", "operator", "rm", "second"]).err;
    assert!(
        advice.contains("`quelea sync rm shop`") && advice.contains("no longer work: screen"),
        "{advice}"
    );
    assert!(!advice.contains("operator.key"), "{advice}");
    flock.line("sync rm shop");
    flock.line(install);
    eventually("no old file works", || !works(&copy) && !works(&second));
}

#[test]
fn an_administrator_forgets_a_dead_node() {
    let flock = Flock::up("forget", 3);
    let second = add_key(&flock, "second", "--admin");
    flock.line("dev kill n3");
    eventually("it is forgotten", || {
        flock.say(&["--flock", &second, "node", "forget", "n3"]).code == 0
    });
    eventually("it is gone", || !flock.line("node ls").contains("n3"));
}

#[test]
fn of_concurrent_additions_of_one_operator_only_one_succeeds() {
    let flock = Flock::up("same-name", 1);
    let add = |dir| {
        let mut command =
            flock.command(&["flock", "operator", "add", "same", "--out", &flock.path(dir)]);
        command.stderr(std::process::Stdio::null()).spawn().unwrap()
    };
    let results = ["a", "b", "c"].map(add).map(|mut child| child.wait().unwrap().success());
    assert_eq!(results.iter().filter(|it| **it).count(), 1);
}
