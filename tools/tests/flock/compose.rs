//! A Compose file from `run` to `rm`.

use crate::support::{Flock, eventually};

const FILE: &str = "name: shop
services:
  web:
    image: tools
    command: /bin/hello
    group_add: [109]
    sysctls: { net.core.somaxconn: 777, kernel.msgmax: 888 }
    x-ports: ['shop.test:8080/http']
    depends_on: [db]
  db: { image: tools, command: /bin/hello, volumes: ['data:/data', '/sys:/sys:ro'] }
  one-shot: { image: tools, command: /bin/sleep 0, volumes: ['data:/data'] }
volumes: { data: }
";

#[test]
fn a_stack_runs_with_groups_and_sysctls_and_is_removed_by_its_file() {
    let flock = Flock::up("compose", 1);
    flock.import_tools();
    let file = flock.file("compose.yaml", FILE);
    flock.ok(&["run", &file]);
    let cat = |pod: &str, path: &str| flock.ok(&["exec", pod, "--", "/bin/cat", path]);
    for (path, value) in
        [("/proc/sys/net/core/somaxconn", "777\n"), ("/proc/sys/kernel/msgmax", "888\n")]
    {
        assert_eq!(cat("shop/web.0", path), value);
        assert_ne!(cat("shop/db.0", path), value);
    }
    for process in ["/proc/1/status", "/proc/self/status"] {
        assert!(cat("shop/web.0", process).contains("Groups:\t109"), "{process}");
    }
    assert!(flock.ok(&["ingress", "ls"]).contains("shop.test"));
    assert_eq!(flock.json(&["ls"])[0]["ready"], 2);

    let typos = "name: shop\nservices:
  a: { image: tools, command: /bin/hello, sysctls: { net.core.somaxcon: 1 } }
  b: { image: tools, command: /bin/hello, group_add: [vdieo] }";
    flock.ok(&["run", &flock.file("typos.yaml", typos), "--detach"]);
    for (app, cause) in [("shop/a", "sysctl net.core.somaxcon"), ("shop/b", "group \"vdieo\"")] {
        eventually(cause, || flock.say(&["why", app]).out.contains(cause));
    }

    assert!(flock.say(&["rm", "shop"]).err.contains("--namespace shop"));
    flock.ok(&["rm", &file]);
    assert_eq!(flock.json(&["ls"])[0]["apps"], serde_json::json!(["a", "b"]));
}

#[test]
fn edits_and_removal_of_a_stack_keep_its_volumes() {
    let flock = Flock::up("compose-volumes", 1);
    flock.import_tools();
    let stack = |service: &str, volume: &str, options: &str| {
        let text = format!(
            "name: shop\nvolumes: {{ {volume}: {{ {options} }} }}\nservices:\n  {service}: \
             {{ image: tools, command: /bin/hello, ports: ['8001:8080'], \
             volumes: ['{volume}:/data'] }}\n"
        );
        flock.file("compose.yaml", &text)
    };
    let fails = |args: &[&str], part: &str| {
        let said = flock.say(args);
        assert!(said.code == 1 && said.err.contains(part), "{args:?}: {}", said.err);
    };
    let volumes = || flock.ok(&["volume", "ls", "-o", "name"]);
    fails(&["run", &stack("db", "data", "external: true")], "`quelea volume create shop/");
    let file = stack("db", "data", "");
    assert!(flock.ok(&["plan", &file]).contains("volume shop/data: create on n1"));
    assert_eq!(volumes(), "");
    flock.ok(&["run", &file]);
    flock.ok(&["exec", "shop/db.0", "--", "/bin/sh", "-c", "echo 871 >/data/orders"]);

    let said = flock.say(&["run", &stack("postgres", "data", "")]);
    assert!(said.code == 0 && said.err.contains("shop/db is stopped first"), "{}", said.err);
    assert_eq!(flock.ok(&["exec", "shop/postgres.0", "--", "/bin/cat", "/data/orders"]), "871\n");

    let file = stack("postgres", "other", "");
    for command in ["plan", "run"] {
        fails(&[command, &file, "--force", "all"], "in place of volume shop/data");
    }
    assert!(!volumes().contains("other"));
    let said = flock.say(&["run", &file, "--force", "new-volumes", "--detach"]);
    assert!(said.code == 0 && said.err.contains("shop/data is not mounted"), "{}", said.err);

    flock.ok(&["stop", "shop/postgres"]);
    flock.ok(&["volume", "rm", "shop/data"]);
    fails(&["rollback", "shop/postgres", "--generation", "1"], "does not exist or was deleted");
    assert!(flock.say(&["rm", &file]).err.contains("volume shop/other is kept"));
    assert!(volumes().contains("shop/other"));
}

#[test]
fn mounted_directories_keep_what_is_written_and_restrictions_hold() {
    let flock = Flock::up("compose-directories", 1);
    flock.import_tools();
    let text = "name: shop\nservices:\n  web: { image: tools, command: /bin/hello, \
                volumes: ['./own:/etc/own', './fixed:/fixed:ro'] }";
    let file = flock.file("compose.yaml", text);
    for dir in ["own", "fixed"] {
        std::fs::create_dir(std::path::Path::new(&file).with_file_name(dir)).unwrap();
        flock.file(&format!("{dir}/a.conf"), "1\n");
    }
    flock.ok(&["run", &file]);
    let sh = |line: &str| flock.ok(&["exec", "shop/web.0", "--", "/bin/sh", "-c", line]);
    sh("echo 2 >/etc/own/key && ! echo 3 >/fixed/key");
    flock.ok(&["restart", "shop"]);
    assert_eq!(sh("/bin/cat /etc/own/* /fixed/*"), "1\n2\n1\n");

    // The image's user comes from the node that has its config.
    let pod = "apiVersion: v1\nkind: Pod\nmetadata: { name: a }\nspec: { securityContext: \
               { runAsNonRoot: true }, containers: [{ name: a, image: tools }] }";
    let said = flock.say(&["run", &flock.file("pod.yaml", pod)]);
    assert!(said.code == 1 && said.err.contains("runs as root"), "{}", said.err);
}
