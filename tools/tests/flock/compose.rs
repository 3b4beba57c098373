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
