//! Projects as a unit, and what their programs expect of Docker and Kubernetes.

use std::time::Duration;

use crate::support::{CommandOutput, Flock, eventually, within};

fn sh(flock: &Flock, pod: &str, script: &str) -> String {
    flock.ok(&["exec", pod, "--", "/bin/sh", "-c", script])
}

/// Runs a command that must succeed, and returns all that it has printed.
fn printed(flock: &Flock, args: &[&str]) -> String {
    let said = flock.say(args);
    assert_eq!(said.code, 0, "{args:?}: {}{}", said.out, said.err);
    said.out + &said.err
}

fn flock(name: &str) -> Flock {
    let flock = Flock::up(name, 1);
    flock.import_tools();
    flock
}

const QUICK: &str =
    "stop_grace_period: 1s, deploy: { update_config: { monitor: 2s, failure_action: rollback } }";

#[test]
fn versions_of_a_project_include_its_config_files() {
    let flock = flock("project");
    let stack = |config: &str, more: &str| {
        flock.file("app.conf", config);
        let web = "image: tools, command: /bin/sh /app.conf, volumes: ['./app.conf:/app.conf:ro']";
        flock.file(
            "compose.yaml",
            &format!("name: shop\nservices:\n  web: {{ {web}, {QUICK} }}\n{more}"),
        )
    };
    let version = |number: u8| format!("echo version {number}; exec /bin/sleep 999");
    let runs = |number| assert_eq!(sh(&flock, "shop/web.0", "cat /app.conf"), version(number));
    let mailer = format!(
        "  mailer: {{ image: tools, command: /bin/hello, secrets: [key], {QUICK} }}\nsecrets: {{ key: {{ file: key }} }}"
    );
    flock.file("key", "sesame");
    flock.ok(&["run", &stack(&version(1), "")]);

    let file = stack(&version(2), &mailer);
    let plan = printed(&flock, &["plan", &file]);
    for part in [
        "config shop/app.conf changes",
        "secret shop/key is new",
        "0 pods stay, 1 start (1 on n1), 1 end",
    ] {
        assert!(plan.contains(part), "{plan}");
    }
    flock.ok(&["run", &file]);
    runs(2);
    assert_eq!(flock.ok(&["config", "ls", "-o", "name"]), "shop/app.conf\n");
    let logs = flock.ok(&["logs", "shop"]);
    assert!(logs.contains("web.0/web version 2") && logs.contains("mailer.0/mailer "), "{logs}");

    assert_eq!(flock.say(&["run", &stack("exit 1", &mailer)]).code, 3);
    flock.ok(&["restart", "shop/web"]);
    runs(2);
    let history = flock.json(&["history", "shop"]);
    let ended =
        Vec::from_iter(history.as_array().unwrap().iter().map(|it| it["ended"].as_str().unwrap()));
    assert_eq!(ended, ["served", "served", "undone"]);

    assert!(
        printed(&flock, &["rollback", "shop", "--revision", "1"]).contains("shop/mailer was added")
    );
    runs(1);
    assert_eq!(flock.ok(&["config", "get", "shop/app.conf"]), version(1));
    assert!(flock.pods("n1", "shop/mailer").is_empty());
    assert!(flock.say(&["rollback", "shop"]).err.contains("no earlier revision"));

    let by_hand = flock.file("by-hand", &version(3));
    flock.ok(&["config", "set", "shop/app.conf", "--from-file", &by_hand]);
    flock.ok(&["restart", &file]);
    runs(3);

    let file = stack(&version(3), "");
    for command in ["plan", "run"] {
        assert!(
            printed(&flock, &[command, &file]).contains("shop/mailer is no longer in the file")
        );
    }
    flock.ok(&["run", &file, "--remove-orphans"]);
    assert_eq!(flock.json(&["ls"])[0]["apps"], serde_json::json!(["web"]));
    assert_eq!(flock.ok(&["secret", "ls", "-o", "name"]), "");
}

#[test]
fn the_rollback_of_one_app_leaves_a_shared_config_to_the_others() {
    let flock = flock("shared");
    let app = format!("{{ image: tools, command: /bin/hello, configs: [conf], {QUICK} }}");
    let stack = format!(
        "name: shop\nservices:\n  a: {app}\n  b: {app}\nconfigs: {{ conf: {{ file: conf }} }}"
    );
    for content in ["old", "new"] {
        flock.file("conf", content);
        flock.ok(&["run", &flock.file("compose.yaml", &stack)]);
    }
    flock.ok(&["rollback", "shop/a"]);
    flock.ok(&["restart", "shop"]);
    assert_eq!(["shop/a.0", "shop/b.0"].map(|pod| sh(&flock, pod, "cat /conf")), ["old", "new"]);
}

#[test]
fn dependencies_start_first_and_stop_last_also_across_a_reboot() {
    let flock = flock("order");
    let service = |name: &str, start_s: u8, stop_s: u8| {
        let script = format!(
            "trap '/bin/sleep {stop_s}; echo {name} stops >>/log/all; exit' TERM; /bin/sleep {start_s}; \
             echo {name} starts >>/log/all; : >/up; /bin/sleep 999 & wait"
        );
        format!(
            "  {name}:\n    image: tools\n    command: [/bin/sh, -c, \"{script}\"]\n    volumes: ['log:/log']\n    \
             healthcheck: {{ test: [CMD, /bin/cat, /up], interval: 200ms, retries: 100 }}\n    \
             deploy: {{ update_config: {{ monitor: 200ms }} }}\n"
        )
    };
    let (db, web) = (service("db", 3, 0), service("web", 0, 1));
    let text = format!(
        "name: shop\nvolumes: {{ log: }}\nservices:\n{db}{web}    \
         depends_on: {{ db: {{ condition: service_healthy }} }}\n"
    );
    flock.ok(&["run", &flock.file("compose.yaml", &text)]);
    let log_is = |expected: &str| {
        let log = || flock.say(&["exec", "shop/web.0", "--", "/bin/cat", "/log/all", "/up"]);
        within(Duration::from_secs(60), "web is up", || log().code == 0);
        assert_eq!(log().out, expected);
        sh(&flock, "shop/web.0", ": >/log/all");
    };
    log_is("db starts\nweb starts\n");
    flock.ok(&["stop", "shop"]);
    flock.ok(&["start", "shop"]);
    log_is("web stops\ndb stops\ndb starts\nweb starts\n");
    flock.ok(&["dev", "kill", "n1"]);
    flock.ok(&["dev", "start", "n1"]);
    log_is("db starts\nweb starts\n");
}

const MANIFEST: &str = r#"apiVersion: v1
kind: Secret
metadata: { name: db }
stringData: { password: sesame }
---
apiVersion: v1
kind: Service
metadata: { name: api }
spec: { selector: { app: db }, ports: [{ port: 80, targetPort: http }] }
---
apiVersion: v1
kind: Service
metadata: { name: db }
spec: { clusterIP: None, selector: { app: db } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: db }
spec:
  serviceName: db
  replicas: 2
  template:
    metadata: { labels: { app: db } }
    spec:
      containers:
        - name: db
          image: tools
          args: [/bin/sh, -c, 'echo "$0 $URL"; exec /bin/hello', $(PASSWORD)]
          ports: [{ name: http, containerPort: 8080 }]
          env:
            - { name: PASSWORD, valueFrom: { secretKeyRef: { name: db, key: password } } }
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: URL, value: "db://$(PASSWORD)@$(POD)" }
          readinessProbe:
            periodSeconds: 1
            httpGet: { port: http, path: /healthz, httpHeaders: [{ name: Host, value: db.test }] }
"#;

#[test]
fn the_names_ports_and_variables_of_kubernetes_work() {
    let flock = flock("kube-names");
    flock.ok(&["run", &flock.file("objects.yaml", MANIFEST), "--project", "shop"]);
    let own = "db-1.db.shop.svc.cluster.local";
    assert!(sh(&flock, "shop/db.1", "cat /etc/hosts").contains(&format!(" {own} db-1\n")));
    let get = |url: &str| flock.ok(&["exec", "shop/db.0", "--", "/bin/hello", "get", url]);
    for name in [own, "db-1.db", "db-1"] {
        assert!(get(&format!("http://{name}:8080/")).contains("db.1"), "{name}");
    }
    for url in ["http://api/", "http://api.shop.svc.cluster.local:80/", "http://api:8080/"] {
        assert!(get(url).contains("db."), "{url}");
    }
    assert!(flock.ok(&["logs", "shop/db.1"]).starts_with("sesame db://sesame@db-1\n"));
    assert!(!flock.ok(&["spec", "shop/db"]).contains("sesame"));
}

#[test]
fn a_one_off_command_repairs_a_crashing_service_and_files_are_copied() {
    let flock = flock("one-off");
    let text = format!(
        "name: shop\nvolumes: {{ data: }}\nnetworks: {{ back: {{ internal: true }} }}\nservices:
  db: {{ image: tools, command: /bin/hello, hostname: db.shop.test, networks: [back], {QUICK} }}
  web: {{ image: tools, entrypoint: [/bin/sh, -c], command: ['/bin/cat /data/fixed && exec /bin/hello'],
    environment: [WORD=given], volumes: ['data:/data'], networks: [back], restart: always }}"
    );
    flock.ok(&["run", &flock.file("compose.yaml", &text), "--detach"]);
    flock.reason("shop/web", &["exited"]);
    eventually("db is ready", || {
        flock.pods("n1", "shop/db").iter().any(|pod| pod["ready"] == true)
    });
    let repair = "/bin/hello get http://db.shop.test:8080/healthz; echo $WORD >/data/fixed; echo oh >&2; exit 7";
    let said = flock.say(&["run-once", "shop/web", "--", repair]);
    assert_eq!((said.code, said.out.trim()), (7, "ok"), "{}", said.err);
    assert!(said.err.contains("oh\n"), "{}", said.err);
    assert_eq!(flock.json(&["ls"])[0]["apps"], serde_json::json!(["db", "web"]));
    assert_eq!(sh(&flock, "shop/db.0", "cat /proc/sys/kernel/hostname"), "db.shop.test\n");
    within(Duration::from_secs(60), "web runs", || {
        flock.pods("n1", "shop/web")[0]["ready"] == true
    });

    let (dir, large) = (flock.path("copied"), "x".repeat(3 << 20));
    flock.ok(&["cp", "shop/web:/data", &dir]);
    assert_eq!(std::fs::read_to_string(format!("{dir}/fixed")).unwrap(), "given\n");
    flock.file("copied/large", &large);
    flock.ok(&["cp", &dir, "shop/db.0:/etc"]);
    assert_eq!(
        sh(&flock, "shop/db.0", "echo y >>/etc/copied/fixed; cat /etc/copied/large").len(),
        large.len()
    );
    // The link in the image leads to the root of a process, which is not the host's.
    for (from, to, cause) in [
        ("shop/db.0:/nothing", &*dir, "No such file"),
        ("shop/db.0:/out/../etc/os-release", &dir, "cannot copy"),
        (&dir, "shop/db.0:/sys", "Read-only"),
        (&dir, &dir, "must be in a replica"),
    ] {
        let said = flock.say(&["cp", from, to]);
        assert!(said.code == 1 && said.err.contains(cause), "{from} {to}: {}", said.err);
    }
}

#[test]
fn the_names_of_a_compose_file_work_in_its_directory() {
    let flock = flock("own-names");
    let dir = flock.dir.join("My_Notes");
    std::fs::create_dir(&dir).unwrap();
    let text = format!(
        "services:\n  my_db: {{ image: tools, command: /bin/hello, volumes: ['db_data:/data'], \
         secrets: [db_key], {QUICK} }}\n  web: {{ image: tools, command: /bin/hello, {QUICK} }}\n  \
         app.test: {{ image: tools, command: /bin/hello, {QUICK} }}\n\
         volumes: {{ db_data: }}\nsecrets: {{ db_key: {{ file: key }} }}\n"
    );
    flock.file("My_Notes/compose.yaml", &text);
    let dump = flock.file("My_Notes/key", "word\n");
    let command = |line: &str| {
        let mut command = flock.command(&Vec::from_iter(line.split(' ')));
        command.current_dir(&dir);
        command
    };
    let say = |line: &str| CommandOutput::from(command(line).output().unwrap());
    let check = |line: &str, code: i32, words: &str| {
        let said = say(line);
        assert!(
            said.code == code && (said.out.clone() + &said.err).contains(words),
            "{line}: {said:?}"
        );
    };
    check("run compose.yaml my_db", 0, "my-notes/my-db");
    check("ps web", 1, "no app my-notes/web");
    check("run compose.yaml web --remove-orphans", 0, "my-notes/web");
    for (line, words) in [
        ("logs my_notes", "my-db"),
        ("logs My_Notes/my_db", ""),
        ("ps -n my_notes", "my-db"),
        ("why my_db", "my-db"),
        ("app history my_notes", "web"),
        ("volume inspect db_data", "my-notes/db--data"),
        ("volume inspect my_db.0", "my-notes/db--data"),
        ("secret get db_key", "word"),
        ("secret get my_notes/db_key", "word"),
        ("exec my_db.0 /bin/cat /run/secrets/db_key", "word"),
    ] {
        check(line, 0, words);
    }
    check("logs my_dbb", 1, "my-notes has no app my-dbb, only my-db, web");
    check("run compose.yaml app.test", 0, "my-notes/app-test");
    check("why app.test", 0, "my-notes/app-test");
    check("exec app.test.0 /bin/cat /etc/hostname", 0, "");
    // A directory never chooses what is deleted.
    check("volume rm db_data", 1, "this directory's is my-notes/db_data");
    check("rm web", 1, "this directory's is my-notes/web");

    // A redirected file reaches the command, and a script that reads it loses nothing.
    let mut file = std::fs::File::open(dump).unwrap();
    let cat = |file: &std::fs::File| {
        let output = command("exec web /bin/cat").stdin(file.try_clone().unwrap()).output();
        CommandOutput::from(output.unwrap())
    };
    assert_eq!(cat(&file).out, "word\n");
    std::io::Read::read_exact(&mut file, &mut [0]).unwrap();
    let said = cat(&file);
    assert!(said.out.is_empty() && said.err.contains("pass -i"), "{said:?}");
}
