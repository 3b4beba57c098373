//! What the members of a database rely on: hooks, their names and their addresses.

use crate::support::{Flock, eventually};

/// Each replica writes what happens to it into its volume.
const MANIFEST: &str = r#"
apiVersion: v1
kind: Service
metadata: { name: peers }
spec: { clusterIP: None, selector: { app: db } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  serviceName: peers
  replicas: 2
  selector: { matchLabels: { app: db } }
  volumeClaimTemplates: [{ metadata: { name: data }, spec: { resources: { requests: { storage: 4Mi } } } }]
  template:
    metadata: { labels: { app: db } }
    spec:
      containers:
        - name: db
          image: tools
          command: [sh, -c, "hello get http://peers:8080/ >/dev/null 2>&1 && r=follower || r=founder
            ; echo $r >>/data/log; trap 'echo signal >>/data/log; exit' TERM; hello & wait"]
          volumeMounts: [{ name: data, mountPath: /data }]
          readinessProbe: { tcpSocket: { port: 8080 }, periodSeconds: 1 }
          lifecycle:
            postStart: { exec: { command: [sh, -c, "echo post-start >>/data/hooks"] } }
            preStop: { exec: { command: [sh, -c, "sleep 1; echo pre-stop >>/data/log; exit 3"] } }
"#;

#[test]
fn a_stateful_set_has_one_founder_runs_its_hooks_and_keeps_its_addresses() {
    let flock = Flock::named("stateful");
    flock.line("dev --nodes 1 --detach");
    flock.import_tools();
    let cat = |slot, path: &str| flock.say(&["exec", &format!("db.{slot}"), "--", "cat", path]).out;
    let are_ready = || flock.json(&["ps", "db"])["apps"][0]["ready"] == 2;
    flock.ok(&["run", "--detach", &flock.file("db.yaml", MANIFEST)]);
    eventually("both are ready", are_ready);
    assert_eq!([0, 1].map(|slot| cat(slot, "/data/log")), ["founder\n", "follower\n"]);
    assert_eq!(cat(1, "/data/hooks"), "post-start\n");
    let hosts = [0, 1].map(|slot| cat(slot, "/etc/hosts"));
    assert_eq!(hosts[0].matches(" db-0\n").count(), 1, "only IPv4: {hosts:?}");

    flock.line("restart db --detach");
    eventually("both are replaced", || cat(0, "/data/hooks").lines().count() == 2 && are_ready());
    assert_eq!(cat(0, "/data/log"), "founder\npre-stop\nsignal\nfollower\n");
    let events = flock.line("events --reason ContainerHookFailed");
    assert!(events.contains("`pre_stop` hook (sh -c") && events.contains("code 3"), "{events}");
    assert_eq!([0, 1].map(|slot| cat(slot, "/etc/hosts")), hosts);

    flock.line("dev kill n1");
    flock.line("dev start n1");
    eventually("both run again", || {
        [0, 1].iter().all(|n| cat(*n, "/data/hooks").lines().count() == 3)
    });
    assert_eq!([0, 1].map(|slot| cat(slot, "/etc/hosts")), hosts);
}

#[test]
fn a_cron_app_deploys_through_any_node_during_a_run() {
    let flock = Flock::up("cron-run", 2);
    let deploy = |node: &str, version: u8| {
        let spec = format!(
            "app = 'export'\nkind = 'cron'\nschedule = '30 3 1 1 *'\n[[container]]\nname = 'c'\n\
             image = 'hello'\nenv = {{ V = '{version}' }}\nready = {{ tcp = ':1' }}\n"
        );
        flock.ok(&["--node", node, "run", &flock.file("export.toml", &spec), "--timeout", "30"]);
    };
    deploy("n1", 1);
    flock.line("app run-now export");
    eventually("it runs", || flock.pods("n1", "export").iter().any(|it| it["state"] == "running"));
    let claim = || flock.pods("n1", "export")[0]["claim"].clone();
    let before = claim();
    deploy("n1", 2);
    deploy("n2", 3);
    assert_eq!(claim(), before);
}
