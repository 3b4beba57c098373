//! `quelea volume` on named volumes, and apps that share them.

use std::path::Path;
use std::process::Stdio;

use scratch::trees::{nest, path_of};
use serde_json::Value;

use crate::disk_space::SmallDisk;
use crate::support::{Flock, eventually};

/// Writes the spec of an idle app that mounts each of these named volumes at `/NAME`.
fn app(flock: &Flock, name: &str, volumes: &[&str]) -> String {
    let mut text = format!("app = \"{name}\"\n");
    let mut mounts = Vec::new();
    for source in volumes {
        let name = source.rsplit('/').next().unwrap();
        text +=
            &format!("[[volume]]\nname = \"{name}\"\nkind = \"named\"\nsource = \"{source}\"\n");
        mounts.push(format!("{{ volume = \"{name}\", path = \"/{name}\" }}"));
    }
    text += &format!(
        "[[container]]\nname = \"c\"\nimage = \"tools\"\ncpu = 0.05\nmemory = \"16Mi\"\n\
         command = [\"/bin/sleep\", \"999\"]\nstop = {{ grace = \"0s\" }}\nmounts = [{}]\n",
        mounts.join(", ")
    );
    flock.file(&format!("{}.toml", name.replace('/', "-")), &text)
}

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

fn ok(flock: &Flock, command: &str) -> String {
    flock.ok(&words(command))
}

#[track_caller]
fn refused(flock: &Flock, command: &str, message: &str) {
    let said = flock.say(&words(command));
    assert!(said.code != 0 && said.err.contains(message), "{command}: {said:?}");
}

/// Runs a script in an app's first replica, through a node that stays up.
fn shell(flock: &Flock, node: &str, app: &str, script: &str) -> String {
    flock.ok(&["--node", node, "exec", app, "--", "/bin/sh", "-c", script])
}

fn inspect(flock: &Flock, volume: &str) -> Value {
    flock.json(&["volume", "inspect", volume])
}

/// Reads a file of a volume on its node.
fn read(flock: &Flock, volume: &str, file: &str) -> Option<String> {
    let path = inspect(flock, volume)["path"].as_str().unwrap().to_owned();
    std::fs::read_to_string(Path::new(&path).join(file)).ok()
}

fn runs_on(flock: &Flock, asked: &str, app: &str, node: &str) -> bool {
    let pods = flock.pods(asked, app);
    pods.iter().any(|pod| pod["ready"] == true && pod["node_alive"] == true && pod["node"] == node)
}

/// Writes a tar with these files. Their paths are not checked.
fn tar(flock: &Flock, name: &str, files: &[(&str, &[u8])]) -> String {
    let path = flock.dir.join(name);
    let mut builder = tar::Builder::new(std::fs::File::create(&path).unwrap());
    for (path, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_size(bytes.len() as u64);
        header.set_mode(0o640);
        header.set_uid(33);
        header.set_gid(34);
        header.set_mtime(1_700_000_000);
        header.set_cksum();
        builder.append(&header, *bytes).unwrap();
    }
    builder.finish().unwrap();
    path.display().to_string()
}

fn one_node(test: &str) -> Flock {
    let flock = Flock::named(test);
    ok(&flock, "dev --nodes 1 --detach");
    flock
}

#[test]
fn local_volumes_are_inspected_exported_in_use_and_imported_one_at_a_time() {
    let flock = Flock::up("local-tar", 1);
    flock.import_tools();
    let spec = std::fs::read_to_string(app(&flock, "db", &["a", "b"])).unwrap();
    let spec = spec.replace("\"named\"\nsource", "\"local\"\nsize = \"8Mi\"\n#");
    flock.ok(&["run", &flock.file("db.toml", &spec)]);
    shell(&flock, "n1", "db", "echo first > /a/file; echo first > /b/file");
    let (volumes, out) = (inspect(&flock, "db.0"), flock.path("a.tar"));
    assert!(volumes["kind"] == "local" && volumes["bytes"] != 0, "{volumes}");
    refused(&flock, &format!("volume export db.0 {out}"), "has the volumes a, b");
    refused(&flock, "volume resize db.0 1Gi", "change `size` in the app's spec");
    ok(&flock, &format!("volume export db.0 {out} --volume a"));
    shell(&flock, "n1", "db", "echo second > /a/file; echo second > /b/file");
    let import = format!("volume import db.0 {out} --volume a");
    refused(&flock, &import, "is still running");
    ok(&flock, "stop db");
    refused(&flock, &import, "is not empty");
    ok(&flock, &format!("{import} --replace"));
    let full = tar(&flock, "full.tar", &[("big", &vec![1; 7700 << 10]), ("file", b"third\n")]);
    assert_eq!(read(&flock, "db.0", "b/file").unwrap(), "second\n");
    ok(&flock, &format!("volume import db.0 {full} --volume b --replace"));
    ok(&flock, "start db");
    assert_eq!(shell(&flock, "n1", "db", "cat /a/file /b/file"), "first\nthird\n");
    eventually("the full volume raises an alert", || {
        flock.say(&["alerts"]).out.contains("volume default/db.0/b is 9")
    });
}

#[test]
fn a_volume_is_managed_without_any_app() {
    let flock = one_node("named");
    assert_eq!(ok(&flock, "volume create a --size 8Mi"), "created volume a on node n1\n");
    assert!(ok(&flock, "volume create a --size 4Mi --share-with ci").contains("already exists"));
    let volume = inspect(&flock, "a");
    assert_eq!(
        (&volume["size_bytes"], &volume["shared_with"][0]),
        (&(8 << 20).into(), &"ci".into())
    );
    refused(&flock, "volume create my:data", "not a valid volume name");
    refused(&flock, "volume create b --on n9", "node n9 not found");
    refused(&flock, "volume inspect b", "no volume b");

    let big = vec![7; 2 << 20];
    let files = tar(&flock, "files.tar", &[("dir/one", b"first"), ("big", &big)]);
    ok(&flock, &format!("volume import a {files}"));
    assert_eq!(read(&flock, "a", "dir/one").unwrap(), "first");
    refused(&flock, &format!("volume import a {files}"), "--replace");
    refused(&flock, "volume resize a 1Mi", "it uses 2.0 MiB");
    assert_eq!(inspect(&flock, "a")["size_bytes"], 8 << 20);
    ok(&flock, "volume resize a 4Mi");
    assert_eq!(flock.json(&["volume", "ls"])[0]["size_bytes"], 4 << 20, "the node has applied it");

    // Through a pipe into a volume that does not exist yet, with owners and modes.
    let mut export = flock.command(&words("volume export a"));
    let mut export = export.stdout(Stdio::piped()).spawn().unwrap();
    let mut import = flock.command(&words("volume import shop/b"));
    assert!(import.stdin(export.stdout.take().unwrap()).output().unwrap().status.success());
    assert!(export.wait().unwrap().success());
    let out = flock.dir.join("b.tar");
    ok(&flock, &format!("volume export shop/b {}", out.display()));
    let mut archive = tar::Archive::new(std::fs::File::open(out).unwrap());
    let mut entries = archive.entries().unwrap().map(Result::unwrap);
    let one = entries.find(|entry| entry.path().unwrap().ends_with("dir/one")).unwrap();
    let header = one.header();
    assert_eq!((header.uid().unwrap(), header.gid().unwrap()), (33, 34));
    assert_eq!(header.mode().unwrap() & 0o777, 0o640);

    let outside = tar(&flock, "outside.tar", &[("dir/one", b"second"), ("../../out", b"x")]);
    refused(&flock, &format!("volume import a {outside} --replace"), "outside the volume");
    assert_eq!(read(&flock, "a", "dir/one").unwrap(), "first");
    refused(&flock, &format!("volume import c {outside}"), "outside the volume");
    assert!(!ok(&flock, "volume ls -o name").lines().any(|name| name == "c"));

    let second = tar(&flock, "second.tar", &[("dir/one", b"second")]);
    ok(&flock, &format!("volume import a {second} --replace"));
    assert_eq!(read(&flock, "a", "big"), None);
    ok(&flock, "volume rm a");
    refused(&flock, "volume inspect a", "no volume a");
    // A failed import under the same name leaves the deleted data alone.
    refused(&flock, &format!("volume import a {outside}"), "outside the volume");
    ok(&flock, "volume restore a");
    assert_eq!(read(&flock, "a", "dir/one").unwrap(), "second");
    ok(&flock, "volume rm a --now");
    ok(&flock, "volume create a");
    assert_eq!(read(&flock, "a", "dir/one"), None, "a new volume has no files of the old one");
    assert_eq!(ok(&flock, "volume ls -o name"), "a\nshop/b\n");
}

#[test]
fn an_import_that_does_not_fit_the_disk_changes_nothing() {
    let flock = one_node("named-full");
    let disk = SmallDisk::new(&flock, "n1", 64);
    let small = tar(&flock, "small.tar", &[("one", b"first")]);
    eventually("it imports", || flock.say(&["volume", "import", "a", &small]).code == 0);
    let large = tar(&flock, "large.tar", &[("big", &vec![7; 64 << 20])]);
    let free_bytes = disk.free_bytes();
    refused(&flock, &format!("volume import a {large} --replace"), "disk");
    refused(&flock, &format!("volume import b {large}"), "disk");
    assert_eq!(ok(&flock, "volume ls -o name"), "a\n");
    assert_eq!(inspect(&flock, "a")["copies"][0]["written_ms"], 1_700_000_000_000_u64);
    eventually("the space is free again", || disk.free_bytes() + (8 << 20) > free_bytes);
}

#[test]
fn a_volume_of_another_namespace_needs_the_right() {
    let flock = one_node("named-rights");
    flock.import_tools();
    let ci = flock.dir.join("ci").display().to_string();
    ok(&flock, &format!("operator add ci --out {ci} --verb deploy,exec --namespace ci"));
    let files = tar(&flock, "files.tar", &[("one", b"first")]);
    ok(&flock, &format!("volume import shop/data {files}"));
    let reader = app(&flock, "ci/reader", &["shop/data"]);
    refused(&flock, &format!("--flock {ci} run {reader}"), "shop/data");
    refused(&flock, &format!("--flock {ci} volume create shop/data --share-with ci"), "shop");
    refused(&flock, &format!("--flock {ci} volume rm shop/data"), "`deploy` in shop");
    let volume = inspect(&flock, "shop/data");
    assert_eq!((&volume["apps"][0], &volume["shared_with"][0]), (&Value::Null, &Value::Null));

    ok(&flock, "volume create shop/data --share-with ci");
    ok(&flock, &format!("--flock {ci} run {reader} --timeout 30"));
    assert_eq!(shell(&flock, "n1", "ci/reader", "cat /data/one"), "first");
    refused(&flock, &format!("--flock {ci} volume unshare shop/data --with ci"), "shop");
    ok(&flock, "volume unshare shop/data --with ci");
    eventually("the reader has no pod", || flock.pods("n1", "ci/reader").is_empty());

    // The volumes that an operator signed outlast the operator.
    ok(&flock, &format!("--flock {ci} volume create ci/own"));
    ok(&flock, "operator rm ci");
    assert_eq!(inspect(&flock, "ci/own")["node"], "n1");
}

#[test]
fn apps_that_share_volumes_move_as_a_group() {
    let flock = Flock::named("named-group");
    ok(&flock, "dev --nodes 2 --detach");
    flock.import_tools();
    // Two operators create the same volume, each on another node.
    let racers = ["n1", "n2"].map(|node| {
        let command = format!("--node {node} volume create idle --on {node} --share-with {node}");
        flock.command(&words(&command)).stdout(Stdio::null()).spawn().unwrap()
    });
    let pinned = ["volume create a --on n1", "volume create b --on n2"]
        .map(|command| flock.command(&words(command)).stdout(Stdio::null()).spawn().unwrap());
    for mut command in racers.into_iter().chain(pinned) {
        assert!(command.wait().unwrap().success());
    }
    let idle = inspect(&flock, "idle");
    assert_eq!(idle["copies"].as_array().unwrap().len(), 1, "{idle}");
    assert_eq!(idle["shared_with"].as_array().unwrap().len(), 2, "{idle}");

    flock.ok(&["run", &app(&flock, "db", &["a"]), "--timeout", "30"]);
    shell(&flock, "n1", "db", "echo shared > /a/file");
    flock.ok(&["run", &app(&flock, "web", &["a", "b"]), "--detach"]);
    let mut why = String::new();
    eventually("why prints a move", || {
        why = ok(&flock, "why web");
        why.contains("`quelea volume move ")
    });
    assert!(why.contains("a on n1") && why.contains("b on n2"), "{why}");
    ok(
        &flock,
        why.split("`quelea ")
            .find(|c| c.starts_with("volume move"))
            .unwrap()
            .split('`')
            .next()
            .unwrap(),
    );
    let home = inspect(&flock, "a")["node"].as_str().unwrap().to_owned();
    let other = if home == "n1" { "n2" } else { "n1" };
    eventually("web runs", || runs_on(&flock, "n1", "web", &home));
    assert_eq!(shell(&flock, "n1", "web", "cat /a/file; echo own > /b/file"), "shared\n");
    refused(&flock, "volume rm a", "mounted by db, web");

    // A replica stands for its named volumes.
    let moved = ok(&flock, &format!("volume move db.0 --to {other}"));
    assert!(moved.contains("volumes: a, b") && moved.contains("apps: db, web"), "{moved}");
    assert!(["db", "web"].iter().all(|app| runs_on(&flock, "n1", app, other)));

    ok(&flock, &format!("drain {other} --timeout 60"));
    for volume in ["a", "b", "idle"] {
        assert_eq!(inspect(&flock, volume)["node"], home.as_str(), "{volume}");
    }
    eventually("web is back", || runs_on(&flock, "n1", "web", &home));
    assert_eq!(shell(&flock, "n1", "web", "cat /a/file /b/file"), "shared\nown\n");
}

#[test]
fn a_lost_volume_is_restored_abandoned_or_deleted() {
    let flock = Flock::named("named-lost");
    ok(&flock, "dev --nodes 3 --detach");
    flock.import_tools();
    let creations = ["data", "dump", "cache", "spare"].map(|name| {
        let mut command = flock.command(&["volume", "create", name, "--on", "n3"]);
        command.stdout(Stdio::null()).spawn().unwrap()
    });
    for mut creation in creations {
        assert!(creation.wait().unwrap().success());
    }
    flock.ok(&["run", &app(&flock, "db", &["data", "dump"]), "--timeout", "30"]);
    shell(&flock, "n1", "db", "echo rows > /data/table");
    let dump = ["--", "/bin/sh", "-c", "cat /data/table > /dump/all"];
    flock.ok(&[&words("volume copy db.0 --to n2 --volume dump")[..], &dump].concat());
    flock.ok(&[&words("volume copy dump --to n2")[..], &dump].concat());
    assert_eq!(inspect(&flock, "dump")["copies"].as_array().unwrap().len(), 3);

    ok(&flock, "dev kill n3");
    eventually("all know that n3 is dead", || {
        let is_dead = |node| flock.json(&["--node", node, "nodes"])["nodes"][2]["state"] == "dead";
        is_dead("n1") && is_dead("n2")
    });
    let lost = inspect(&flock, "data");
    assert_eq!((&lost["node"], &lost["copies"][0]["state"]), (&"n3".into(), &"unreachable".into()));
    // As with local volumes, those that are not in the copy start empty.
    ok(&flock, "volume restore db.0 --from n2");
    eventually("db runs again", || runs_on(&flock, "n1", "db", "n2"));
    assert_eq!(shell(&flock, "n1", "db", "cat /dump/all; echo /data/*"), "rows\n/data/*\n");
    refused(&flock, "volume abandon cash", "no volume cash");
    assert!(ok(&flock, "volume abandon cache").contains("the old data is kept on n3"));
    let removed = flock.say(&words("volume rm spare"));
    assert!(removed.code == 0 && removed.err.contains("node n3 does not answer"), "{removed:?}");

    ok(&flock, "dev start n3");
    eventually("its copies have diverged", || {
        ok(&flock, "volume ls").matches("diverged").count() == 4
    });
    refused(&flock, "volume rm data --on n2", "has the current data");
    ok(&flock, "volume rm dump --on n3 --now");
    assert_eq!(shell(&flock, "n1", "db", "cat /dump/all"), "rows\n");
    ok(&flock, "volume rm spare");
    assert_eq!(ok(&flock, "volume ls").matches("diverged").count(), 2);
}

#[test]
fn a_deep_volume_moves_and_beyond_the_limit_each_transfer_names_the_cause() {
    let flock = Flock::named("deep");
    ok(&flock, "dev --nodes 2 --detach");
    ok(&flock, "volume create v --on n1");
    let bottom = |depth| {
        nest(inspect(&flock, "v")["path"].as_str().unwrap().as_ref(), &"d".repeat(255), depth)
    };
    std::fs::write(path_of(&bottom(200)).join("file"), "deep").unwrap();
    let tar = flock.path("v.tar");
    ok(&flock, &format!("volume export v {tar}"));
    ok(&flock, &format!("volume import v {tar} --replace"));
    ok(&flock, "volume move v --to n2");
    assert_eq!(std::fs::read(path_of(&bottom(200)).join("file")).unwrap(), b"deep");
    bottom(1030);
    for command in ["move v --to n1", "copy v --to n1", "export v /dev/null"] {
        refused(&flock, &format!("volume {command}"), "a path exceeds 256 KiB");
    }
}

#[test]
fn files_that_cannot_be_deleted_are_set_aside_and_reported() {
    let flock = one_node("undeletable");
    ok(&flock, "volume create v");
    let dir = inspect(&flock, "v")["path"].as_str().unwrap().to_owned();
    let file = std::fs::File::create(format!("{dir}/stuck")).unwrap();
    let flags = rustix::fs::ioctl_getflags(&file).unwrap();
    rustix::fs::ioctl_setflags(&file, flags | rustix::fs::IFlags::IMMUTABLE).unwrap();
    ok(&flock, "volume rm v --now");
    let is_reported = || ok(&flock, "node n1").contains("v/stuck: Operation not permitted");
    eventually("the condition", is_reported);
    ok(&flock, "volume create v");
    ok(&flock, "volume rm v --now");
    rustix::fs::ioctl_setflags(&file, flags).unwrap();
}
