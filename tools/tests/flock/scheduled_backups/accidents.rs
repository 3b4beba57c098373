//! Disaster recovery: lost nodes, damaged repositories, broken dumps and recovery drills.

use std::io::BufRead as _;

use serde_json::Value;

use super::fixtures::{backup, backup_ok, exec, flock, run_files, sh};
use super::{RESTIC_TIMEOUT, item};
use crate::support::{Flock, within};

/// A directory for a repository, which outlives the flocks that use it.
struct Store(Flock);

impl Store {
    fn new(test: &str) -> Self {
        Self(Flock::named(&format!("{test}-store")))
    }

    fn flock(&self, test: &str, nodes: u8) -> Flock {
        flock(test, nodes, Some(&self.0.dir))
    }

    fn path(&self) -> String {
        self.0.path("repository")
    }

    fn enable(&self, flock: &Flock, keep: u32) {
        backup_ok(flock, &format!("enable {} --image restic --keep last={keep}", self.path()));
        super::await_backup(flock);
        within(RESTIC_TIMEOUT, "the repository is checked", || {
            item(flock, "retention")["state"] == "ok"
        });
    }
}

#[track_caller]
fn fails(flock: &Flock, args: &str, words: &str) -> String {
    let said = backup(flock, args, &[]);
    assert!(said.code == 1 && said.err.contains(words), "{args}: {said:?}");
    said.err
}

/// Runs the first command in a message that restores something.
fn follow_advice(flock: &Flock, text: &str) {
    let mut commands = text.split('`').filter_map(|it| it.strip_prefix("quelea backup "));
    backup_ok(flock, commands.find(|it| it.contains("--from")).expect(text));
}

/// Deploys `shop/NAME`, which mounts the local volumes `data` and `dump`.
fn run_database(flock: &Flock, name: &str, dump: &str, container: &str) {
    let spec = format!(
        "app = 'shop/{name}'\ndrain = '0s'\nupdate = {{ watch = '0s' }}\n\
         [[volume]]\nname = 'data'\nkind = 'local'\n[[volume]]\nname = 'dump'\nkind = 'local'\n{dump}\n\
         [[container]]\nname = 'c'\nimage = 'restic'\ncommand = ['sleep', '9999']\ninit = true\n\
         mounts = [{{ volume = 'data', path = '/data' }}, {{ volume = 'dump', path = '/dump' }}]\n{container}"
    );
    flock.ok(&["run", &flock.file("db.toml", &spec), "--timeout", "60"]);
}

/// The backups that the API lists for a new key, which is limited to one namespace.
fn backups_seen_from(flock: &Flock, namespace: &str) -> Vec<Value> {
    let key = flock.path(&format!("key-{namespace}"));
    let grant = ["--verb", "deploy", "--namespace", namespace];
    flock.ok(&[&["operator", "add", namespace, "--out", &key], &grant[..]].concat());
    let addr = flock.json(&["nodes"])["nodes"][0]["api"].as_str().unwrap().parse().unwrap();
    let tls = identity::tls::client(std::path::Path::new(&key), "operator").unwrap();
    let endpoint = client::Endpoint::Https { addr, node: "n1".into(), tls };
    let list = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(endpoint.get(&client::routes::all_snapshots())).unwrap()
    };
    flock.on_link(list).unwrap()
}

#[test]
fn the_advice_after_a_loss_brings_the_data_back() {
    let store = Store::new("advice");
    let flock = store.flock("advice", 3);
    let others = |verb| ["n1", "n2"].map(|node| flock.ok(&[verb, node]));
    others("cordon");
    run_files(&flock, "shop", "");
    run_database(&flock, "db", "", "");
    others("uncordon");
    exec(&flock, "shop/web.0", "echo photos >/files/table");
    exec(&flock, "shop/db.0", "echo orders >/data/table");
    store.enable(&flock, 1);
    assert!(backups_seen_from(&flock, "shop").iter().any(|it| it["item"] == "shop/files"));
    assert_eq!(backups_seen_from(&flock, "ci"), Vec::<Value>::new());
    flock.ok(&["dev", "kill", "n3"]);
    within(RESTIC_TIMEOUT, "n3 is dead", || flock.ok(&["nodes"]).contains("dead"));
    flock.ok(&["forget", "n3"]);
    assert_ne!(item(&flock, "shop/db.0")["good_ms"], 0);
    follow_advice(&flock, &flock.ok(&["why", "shop/db"]));
    assert_eq!(exec(&flock, "shop/db.0", "cat /data/table"), "orders\n");

    flock.ok(&["volume", "abandon", "shop/files"]);
    let initialise =
        ["exec", "shop/web.0", "--", "/bin/sh", "-c", "echo nothing yet >/files/table"];
    within(RESTIC_TIMEOUT, "it starts empty", || flock.say(&initialise).code == 0);
    backup_ok(&flock, "now");
    fails(&flock, "restore shop/files --as look", "--as shop/look --snapshot");
    follow_advice(&flock, &fails(&flock, "restore shop/ --from latest", "without its data"));
    assert_eq!(exec(&flock, "shop/web.0", "cat /files/table"), "photos\n");

    let sources = flock.json(&["backup", "restore", "shop/files", "--list"]);
    let replaced =
        sources.as_array().unwrap().iter().find(|it| it["kind"] == "superseded").unwrap();
    backup_ok(&flock, &format!("restore shop/files --from {}", replaced["id"].as_str().unwrap()));
    assert_eq!(exec(&flock, "shop/web.0", "cat /files/table"), "nothing yet\n");
}

#[test]
fn the_empty_volume_of_an_interrupted_abandonment_is_not_backed_up() {
    let store = Store::new("abandoning");
    let flock = store.flock("abandoning", 2);
    flock.ok(&["cordon", "n2"]);
    run_files(&flock, "shop", "");
    flock.ok(&["uncordon", "n2"]);
    exec(&flock, "shop/web.0", "echo photos >/files/table");
    store.enable(&flock, 9);
    // The first half of `volume abandon`.
    let mut curl = std::process::Command::new("curl");
    curl.args(["-s", "--fail-with-body", "--json", r#"{"abandon":true}"#, "--unix-socket"]);
    curl.arg(flock.run_dir().join("nodes/n2/run/api.sock"));
    testkit::output(curl.arg("http://node/v1/named-volumes/shop/files")).unwrap();
    backup_ok(&flock, "now");
    within(RESTIC_TIMEOUT, "it is undone, and the volume's backup is good", || {
        std::thread::sleep(std::time::Duration::from_secs(1));
        flock.ok(&["volume", "ls"]).contains("was interrupted")
            && item(&flock, "shop/files")["state"] == "ok"
    });
    let mut backups = backups_seen_from(&flock, "shop");
    backups.retain(|it| it["item"] == "shop/files");
    assert!(backups.len() == 2 && backups.iter().all(|it| it["bytes"] != 0), "{backups:#?}");
}

#[test]
fn the_leftover_of_a_move_can_be_the_latest_source_only_if_the_data_is_lost() {
    let store = Store::new("moved");
    let flock = store.flock("moved", 3);
    let others = |verb| ["n2", "n3"].map(|node| flock.ok(&[verb, node]));
    others("cordon");
    run_database(&flock, "db", "", "");
    others("uncordon");
    exec(&flock, "shop/db.0", "echo orders >/data/table");
    store.enable(&flock, 3);
    let before = item(&flock, "shop/db.0")["snapshot"].clone();
    flock.ok(&["volume", "move", "shop/db.0", "--to", "n2"]);
    // Time for a backup that is not due.
    std::thread::sleep(std::time::Duration::from_secs(25));
    let after = item(&flock, "shop/db.0");
    assert!(after["state"] == "ok" && after["snapshot"] == before, "{after}");
    let is_candidate = || {
        let sources = flock.json(&["backup", "restore", "shop/db.0", "--list"]);
        let moved = sources.as_array().unwrap().iter().find(|it| it["kind"] == "moved");
        moved.unwrap_or_else(|| panic!("{sources}"))["is_candidate"] == true
    };
    assert!(!is_candidate());
    backup_ok(&flock, "now");
    backup_ok(&flock, "restore shop/db.0 --from latest");
    assert!(!is_candidate(), "a repeated restore would choose another source");
    flock.ok(&["dev", "kill", "n2"]);
    within(RESTIC_TIMEOUT, "n2 is dead", || flock.ok(&["nodes"]).contains("dead"));
    assert!(is_candidate());
}

#[test]
fn damage_is_found_and_repaired_and_backups_are_tested() {
    let store = Store::new("damage");
    let (flock, repository) = (store.flock("damage", 1), store.path());
    run_files(&flock, "shop", "");
    let sum = exec(
        &flock,
        "shop/web.0",
        "cd /files; head -c 2100000 /dev/urandom >photo; sha256sum photo >sum; cat sum",
    );
    store.enable(&flock, 1);
    let first = item(&flock, "shop/files")["snapshot"].clone();
    assert_ne!(item(&flock, "shop/files")["verified_ms"], 0);
    let pack = format!("$(find {repository}/data -size +2000k -size -2200k)");
    sh(&flock, &format!("echo rot | dd of={pack} bs=1 seek=9999 conv=notrunc"));
    fails(&flock, "verify", "quelea backup repair");
    assert_eq!(item(&flock, "shop/files")["state"], "damaged");
    assert!(flock.ok(&["alerts"]).contains("quelea backup repair"));
    assert!(backup_ok(&flock, "restore shop/files --list").out.contains("may be damaged"));
    fails(&flock, "restore shop/files --from latest", "nothing was restored");
    backup_ok(&flock, "repair");
    assert_eq!(
        flock.json(&["backup", "ls", "shop/files"])[0]["id"],
        first,
        "the repair has displaced it"
    );

    backup_ok(&flock, &format!("password --new-password-file {}", flock.file("new", "changed\n")));
    sh(
        &flock,
        &format!("restic -r {repository} -p new cat config; ! restic -r {repository} cat config"),
    );
    let check =
        |script| flock.say(&["backup", "test", "shop/files", "--", "/bin/sh", "-ec", script]);
    assert!(check("rm /files/photo; exit 7").err.contains("exit code 7"));
    assert_eq!(item(&flock, "shop/files")["tested_ms"], 0);
    assert_eq!(check("cd /files; sha256sum -c sum").code, 0);
    assert_ne!(item(&flock, "shop/files")["tested_ms"], 0);
    assert!(!flock.ok(&["volume", "ls"]).contains("backup-test"));

    run_files(&flock, "staging", "");
    fails(&flock, "restore shop --into staging --at 24h", "of that time or earlier");
    let said = backup_ok(&flock, "restore shop --into staging").err;
    assert!(said.contains("has the passwords of its source"), "{said}");
    for pod in ["shop/web.0", "staging/web.0"] {
        assert_eq!(exec(&flock, pod, "cd /files; sha256sum photo"), sum);
    }
}

#[test]
fn a_broken_dump_makes_a_partial_backup_which_empties_nothing() {
    let store = Store::new("half-dump");
    let flock = store.flock("half-dump", 1);
    let dump = "copy = { every = '24h', run = ['sh', '-ec', 'echo begin >/dump/all; [ ! -e /data/fail ]; echo end >>/dump/all'] }";
    run_database(&flock, "db", dump, "");
    store.enable(&flock, 1);
    exec(&flock, "shop/db.0", ": >/data/fail");
    fails(&flock, "now", "shop/db.0");
    flock.ok(&["stop", "shop/db"]);
    fails(&flock, "now", "only data is saved");
    assert_eq!(item(&flock, "shop/db.0")["state"], "partial");
    fails(&flock, "restore shop/db.0", "is partial");
    let all = flock.json(&["backup", "ls", "shop/db.0"]);
    backup_ok(&flock, "disable");
    flock.ok(&["start", "shop/db"]);
    for source in ["latest", all[1]["id"].as_str().unwrap()] {
        backup_ok(&flock, &format!("restore shop/db.0 --from {source}"));
        assert_eq!(exec(&flock, "shop/db.0", "cat /dump/all"), "begin\nend\n");
    }
    drop(flock);

    let new = store.flock("half-dump-new", 1);
    let said = backup_ok(&new, &format!("recover {} --image restic", store.path())).err;
    assert!(
        said.contains("stays stopped: the backup of shop/db.0 lacks the volume dump"),
        "{said}"
    );
    assert!(new.pods("n1", "shop/db").is_empty());
}

#[test]
fn a_drill_restores_what_was_serving_where_it_fits() {
    let store = Store::new("serving");
    let old = store.flock("serving-old", 3);
    let nodes = old.json(&["nodes"]);
    let memory = nodes.get("nodes").unwrap_or(&nodes)[0]["memory_bytes"].as_u64().unwrap();
    let memory = format!("memory = '{}Mi'\n", (memory >> 20) * 6 / 10);
    run_files(&old, "shop", &memory);
    for name in ["db", "queue"] {
        run_database(&old, name, "", &memory);
    }
    let release = |version: u8| {
        let text = format!(
            "name: blog\nservices:\n  migrate: {{ image: restic, command: [sh, -c, '[ {version} = 1 ]'] }}\n  \
             web: {{ image: restic, command: sleep 9999, init: true, environment: [V={version}], \
             depends_on: {{ migrate: {{ condition: service_completed_successfully }} }} }}\n"
        );
        old.file("compose.yaml", &text)
    };
    old.ok(&["run", &release(1)]);
    old.ok(&["run", &release(2), "--detach"]);
    let has_failed = |apps: Value| apps["apps"][0]["phase"] == "failed";
    within(RESTIC_TIMEOUT, "the migration fails", || has_failed(old.json(&["ps", "blog/migrate"])));
    old.ok(&["monitor", "--webhook", "http://10.77.0.254:9/production"]);
    store.enable(&old, 1);
    backup_ok(&old, "disable");
    let files = || sh(&old, &format!("find {} -printf '%p %C@\\n'", store.path()));
    let (before, new) = (files(), store.flock("serving-new", 3));
    let recover = format!("recover {} --image restic --timeout 90", store.path());
    backup_ok(&new, &format!("{recover} --drill"));
    assert_eq!(exec(&new, "blog/web.0", "echo $V"), "1\n");
    assert!(!new.ok(&["monitor"]).contains("production"));
    assert!(new.say(&["rollback", "blog"]).err.contains("no earlier revision"));
    fails(&new, &format!("{recover} --drill --at 24h"), "has been recovered as of");
    fails(&new, &recover, "began with --drill");
    fails(&new, "enable", "is a drill");
    assert_eq!(files(), before);
}

#[test]
fn a_repeated_restore_passes_over_the_backups_of_what_it_replaces() {
    let store = Store::new("repeat");
    let flock = store.flock("repeat", 1);
    run_files(&flock, "shop", "");
    exec(&flock, "shop/web.0", "echo good >/files/table");
    store.enable(&flock, 3);
    exec(&flock, "shop/web.0", "echo wrecked >/files/table");
    let mut first = flock.command(&["backup", "restore", "shop/", "--from", "latest"]);
    let mut first = super::Server(first.stderr(std::process::Stdio::piped()).spawn().unwrap());
    let mut notes = std::io::BufReader::new(first.0.stderr.take().unwrap()).lines();
    assert!(notes.any(|line| line.unwrap().contains("accepted by")));
    drop(first);
    assert!(flock.ok(&["why", "shop/web"]).contains("a restore has stopped it"));
    fails(&flock, "restore shop/files --from n1:7", "`quelea start shop/web`");
    backup_ok(&flock, "now");
    assert!(backup_ok(&flock, "restore shop/ --from latest").err.contains("is unfinished"));
    assert_eq!(exec(&flock, "shop/web.0", "cat /files/table"), "good\n");

    for command in ["restore shop/web.0", "restore shop/web.0 --list", "test shop/web.0 -- true"] {
        fails(&flock, command, "name one of its volumes: shop/files");
    }
    let advice = || backup_ok(&flock, "restore shop/ --list").err;
    assert!(advice().contains("--from latest"));
    backup_ok(&flock, "disable");
    flock.line("volume create shop/new");
    assert!(advice().contains("shop/new has no source") && !advice().contains("--from latest"));
}

#[test]
fn a_recovery_reports_a_volume_on_a_dead_node_and_then_takes_another_node() {
    let store = Store::new("stranded");
    let (old, repository) = (store.flock("stranded-old", 1), store.path());
    run_files(&old, "shop", "");
    exec(&old, "shop/web.0", "echo photos >/files/table");
    old.line("rm shop/web");
    store.enable(&old, 3);
    drop(old);

    let new = store.flock("stranded-new", 3);
    ["n1", "n2"].iter().for_each(|node| drop(new.ok(&["cordon", node])));
    let password = new.file("password", "test-password");
    let recover = format!("recover {repository} --image restic --password-file {password}");
    let mut first = new.command(&Vec::from_iter(["backup"].into_iter().chain(recover.split(' '))));
    let mut first = super::Server(first.stderr(std::process::Stdio::piped()).spawn().unwrap());
    let mut notes = std::io::BufReader::new(first.0.stderr.take().unwrap()).lines();
    assert!(notes.any(|line| line.unwrap().contains("shop/files on n3")));
    drop(first);
    new.line("dev kill n3");
    within(RESTIC_TIMEOUT, "n3 is dead", || new.ok(&["nodes"]).contains("dead"));
    // No app stays stopped, so only the volume can tell of the failure.
    fails(&new, &format!("{recover} --skip-failed"), "but:\ncannot restore volume shop/files");
    new.line("uncordon n2");
    backup_ok(&new, &recover);
    run_files(&new, "shop", "");
    assert_eq!(exec(&new, "shop/web.0", "cat /files/table"), "photos\n");
}

#[test]
fn an_empty_successor_and_a_marked_password_keep_no_data_from_a_recovery() {
    let store = Store::new("successor");
    let (old, repository) = (store.flock("successor-old", 2), store.path());
    run_files(&old, "shop", "");
    exec(&old, "shop/web.0", "echo photos >/files/table");
    let password = old.file("password", "\u{feff}test-password\r\n");
    backup_ok(&old, &format!("enable {repository} --image restic --password-file {password}"));
    super::await_backup(&old);
    old.line("stop shop/web");
    old.line("volume abandon shop/files");
    old.line("start shop/web");
    backup_ok(&old, "now");
    backup_ok(&old, "test shop/files -- cat /files/table");
    backup_ok(&old, "disable");
    // Restic drops one mark, so the key is as earlier releases made it.
    old.file("marked", "\u{feff}\u{feff}test-password");
    sh(&old, &format!("restic -r {repository} key passwd --new-password-file marked"));
    sh(&old, &format!("echo rot >{repository}/snapshots/{}", "a".repeat(64)));
    drop(old);

    let new = store.flock("successor-new", 1);
    let said = backup_ok(&new, &format!("recover {repository} --image restic")).err;
    assert!(said.contains("byte order mark") && said.contains("passed over"), "{said}");
    assert!(said.contains("1 of the repository's backups cannot be read"), "{said}");
    assert_eq!(exec(&new, "shop/web.0", "cat /files/table"), "photos\n");
}

#[test]
fn a_huge_sparse_file_holds_up_no_other_volume() {
    let store = Store::new("sparse");
    let flock = store.flock("sparse", 1);
    for namespace in ["a", "b"] {
        run_files(&flock, namespace, "");
    }
    exec(&flock, "a/web.0", "dd if=/dev/null of=/files/holes bs=1M seek=8000000");
    backup_ok(&flock, &format!("enable {} --image restic", store.path()));
    within(RESTIC_TIMEOUT, "the next one is saved", || item(&flock, "b/files")["state"] == "ok");
    assert_eq!(item(&flock, "a/files")["state"], "running");
}

#[test]
fn restic_may_be_slow_but_may_not_take_the_nodes_memory() {
    let store = Store::new("greedy");
    let flock = store.flock("greedy", 1);
    flock.line("node set n1 capacity.memory_mib=512");
    let script = r#"#!/bin/sh
[ -e /cache/slow ] || { : >/cache/slow; busybox timeout 22 sh -c 'while :; do :; done' 2>&-; }
[ "$1" = backup ] && exec dd if=/dev/zero of=/dev/null bs=300M
exec real "$@""#;
    flock.file("script", script);
    sh(&flock, "mv restic/bin/restic restic/bin/real; install script restic/bin/restic");
    super::import(&flock, "restic", &[]);
    backup_ok(&flock, &format!("enable {} --image restic", store.path()));
    fails(&flock, "now", "memory limit of 256 MiB");
}

#[test]
fn an_import_cancels_a_long_backup_which_is_then_repeated() {
    let store = Store::new("busy");
    let flock = store.flock("busy", 1);
    let hang = "grep -qs second /volumes/files/note && sleep 9999";
    flock.file("script", &format!("#!/bin/sh\n{hang}\nexec real \"$@\""));
    sh(&flock, "mv restic/bin/restic restic/bin/real; install script restic/bin/restic");
    super::import(&flock, "restic", &[]);
    run_files(&flock, "shop", "");
    let archive = flock.path("files.tar");
    exec(&flock, "shop/web.0", "echo first >/files/note");
    flock.line(&format!("volume export shop/files {archive}"));
    exec(&flock, "shop/web.0", "echo second >/files/note");
    flock.line("stop shop/web");
    backup_ok(&flock, &format!("enable {} --image restic", store.path()));
    within(RESTIC_TIMEOUT, "the volume is being backed up", || {
        flock.line("volume ls -o json").contains("copying to the backup repository")
    });
    flock.line(&format!("volume import shop/files {archive} --replace"));
    within(RESTIC_TIMEOUT, "the backup is repeated", || {
        flock.json(&["backup", "ls", "shop/files"]) != serde_json::json!([])
    });
    flock.line("start shop/web");
    assert_eq!(exec(&flock, "shop/web.0", "cat /files/note"), "first\n");
    flock.refuses("backup ls shop/web.0", "name one of its volumes: shop/files");
}
