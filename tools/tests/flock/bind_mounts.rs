//! Bind mounts of a Compose project that have files on the operator's machine.

use std::process::Command;

use crate::support::{Flock, eventually};

const FILES: &str = "mkdir -p data/sub site; echo old >data/row; echo 1 >site/page; : >app.db
    ln data/row data/sub/hard; ln -s row data/link; truncate -s 1G data/sparse; mkfifo data/pipe
    chown -R 33:33 data app.db; chmod 700 data";

fn project(flock: &Flock, mounts: &str) -> String {
    flock.import_tools();
    testkit::output(Command::new("sh").args(["-ec", FILES]).current_dir(&flock.dir)).unwrap();
    let text = format!(
        "name: shop\nservices:\n  db: {{ image: tools, user: web, entrypoint: [/bin/sleep, '999'], \
         deploy: {{ update_config: {{ monitor: 200ms }} }}, volumes: [{mounts}] }}"
    );
    flock.file("compose.yaml", &text)
}

#[test]
fn files_are_copied_into_volumes_and_never_over_newer_data() {
    let flock = Flock::up("copied", 1);
    let file = project(&flock, "./data:/data, ./site:/site, ./app.db:/app.db");
    let sh = |script| flock.ok(&["exec", "shop/db", "--", "sh", "-ec", script]);
    // As an interrupted command leaves it.
    flock.line("volume create shop/dir---data");
    assert_eq!(flock.ok(&["plan", &file]).matches(" into it").count(), 3);
    flock.ok(&["run", &file]);
    assert_eq!(sh("cat /data/link; echo new >/data/row; echo kept >/app.db"), "old\n");
    assert!(
        flock.json(&["volume", "inspect", "shop/dir---data"])["bytes"].as_u64() < Some(1 << 20)
    );

    for name in ["data/row", "site/page", "app.db"] {
        flock.file(name, "edited\n");
    }
    let said = flock.say(&["run", &file]).err;
    assert_eq!(said.matches("may have newer data").count(), 2, "{said}");
    assert_eq!(sh("cat /data/sub/hard /site/page /app.db"), "new\nedited\nkept\n");

    flock.ok(&["rm", &file]);
    assert!(!flock.say(&["run", &file]).err.contains("into it"));
    assert_eq!(sh("cat /data/row /site/page /app.db"), "new\nedited\nkept\n");
}

#[test]
fn mount_points_are_no_writes_and_a_volume_stays_one() {
    let flock = Flock::up("recopied", 1);
    let file = project(&flock, "./data:/data, /data/cache, ./site:/etc/site");
    let sh = |script| flock.ok(&["exec", "shop/db", "--", "sh", "-ec", script]);
    flock.ok(&["run", &file]);
    (0..16).for_each(|number| drop(flock.file(&format!("site/{number}"), "")));
    flock.file("data/row", "edited\n");
    flock.ok(&["run", &file]);
    assert_eq!(sh("cat /data/row /etc/site/page /etc/site/15; : >/data/mark"), "edited\n1\n");

    ["sparse", "pipe"]
        .iter()
        .for_each(|it| std::fs::remove_file(flock.path(&format!("data/{it}"))).unwrap());
    let text = std::fs::read_to_string(&file).unwrap().replace(":/data, /data/cache", ":/data:ro");
    flock.ok(&["run", &flock.file("compose.yaml", &text)]);
    sh("cat /data/mark");
}

#[test]
fn a_granted_directory_ties_its_writer_to_one_node() {
    let flock = Flock::up("tied", 2);
    let file = project(&flock, "./data:/data");
    let grant =
        |node| flock.line(&format!("node set {node} grants.host_paths+={}", flock.path("data")));
    grant("n2");
    eventually("it is a host path", || flock.say(&["plan", &file]).err.contains("tied to node n2"));
    grant("n1");
    eventually("both grant it", || flock.say(&["plan", &file]).err.contains("tied to node n1"));
    flock.line("node drain n1");
    flock.ok(&["run", &file]);
    flock.line("node uncordon n1");
    flock.line("stop shop");
    flock.ok(&["run", &file]);
    assert!(flock.line("app spec shop/db").contains("node == n2"));
    assert_eq!(flock.pods("n1", "shop/db")[0]["node"], "n2");
}

#[test]
fn the_advice_for_a_grant_names_the_node_of_the_volume() {
    let flock = Flock::up("home-grant", 2);
    flock.line("volume create files --on n2");
    let spec = "app = 'web'\nvolume = [{ name = 'files', kind = 'named' }, \
                { name = 'host', kind = 'host', path = '/usr/share' }]\n\
                [[container]]\nname = 'c'\nimage = 'hello'\nmounts = [\
                { volume = 'files', path = '/data' }, { volume = 'host', path = '/host' }]\n";
    flock.ok(&["run", &flock.file("web.toml", spec), "--detach"]);
    eventually("it names n2", || flock.line("why web").contains("`quelea node set n2 grants."));
}

#[test]
fn content_follows_the_revision_and_a_written_file_is_kept() {
    let flock = Flock::up("content", 1);
    flock.file("app.conf", "first\n");
    std::fs::create_dir_all(flock.path("site/sub")).unwrap();
    (0..20).for_each(|number| drop(flock.file(&format!("site/sub/{number}"), "")));
    let file = project(&flock, "./site:/site:ro, ./app.conf:/etc/app.conf");
    let sh = |script| flock.ok(&["exec", "shop/db", "--", "sh", "-ec", script]);
    let deploy = |text| {
        ["site/page", "app.conf"].iter().for_each(|name| drop(flock.file(name, text)));
        flock.say(&["run", &file]).err
    };
    testkit::output(Command::new("chmod").args(["666", &flock.path("app.conf")])).unwrap();
    flock.ok(&["run", &file]);
    assert_eq!(flock.line("volume ls -o name"), "");
    deploy("second\n");
    assert_eq!(sh("cat /site/page /etc/app.conf"), "second\nsecond\n");
    flock.line("rollback shop");
    assert_eq!(sh("cat /site/page /etc/app.conf; echo own >/etc/app.conf"), "1\nfirst\n");
    let said = deploy("third\n");
    assert!(said.contains("warning: conflict"), "{said}");
    assert_eq!(sh("cat /site/page /etc/app.conf"), "third\nown\n");
}

#[test]
fn neither_an_import_nor_files_outside_git_are_overwritten_by_a_deployment() {
    let flock = Flock::up("origins", 1);
    let file = project(&flock, "./site:/site");
    let local = |script| {
        testkit::output(Command::new("sh").args(["-ec", script]).current_dir(&flock.dir)).unwrap()
    };
    let page = || flock.line("exec shop/db -- cat /site/upload");
    local(
        "mkdir clone saved; cp -r site compose.yaml clone; echo photo >site/upload
           echo live >saved/upload; cd clone; git init -q; git add .",
    );
    flock.ok(&["run", &file]);
    assert!(flock.say(&["run", &flock.path("clone/compose.yaml")]).err.contains("conflict"));
    assert_eq!(page(), "photo\n");

    flock.line("stop shop");
    flock.ok(&["volume", "import", "shop/dir---site", &flock.path("saved"), "--replace"]);
    flock.ok(&["run", &file]);
    assert_eq!(page(), "live\n");
}

#[test]
fn a_database_gets_no_second_writer_from_a_copy_or_in_a_host_path() {
    let flock = Flock::up("host-db", 1);
    let file = project(&flock, "./site:/pg");
    flock.file("site/PG_VERSION", "17");
    let two = std::fs::read_to_string(&file).unwrap().replace("user:", "scale: 2, user:");
    flock.refuses(&format!("run {}", flock.file("two.yaml", &two)), "--force writers");

    flock.line(&format!("node set n1 grants.host_paths+={}", flock.path("site")));
    eventually("it is a host path", || flock.say(&["plan", &file]).err.contains("tied to node"));
    flock.ok(&["run", &file]);
    flock.refuses(&format!("run {file} --project staging"), "beside shop/db");
    flock.refuses("scale shop/db 2", "PostgreSQL");
    flock.line(&format!("plan {file} --project staging --force writers"));
}

#[test]
fn missing_content_and_a_changed_file_do_not_go_in_silence() {
    let flock = Flock::up("unsaved", 2);
    flock.file("app.conf", "first\n");
    let file = project(&flock, "./site:/site:ro, ./app.conf:/etc/app.conf");
    flock.ok(&["run", &file]);
    std::fs::remove_dir_all(flock.path("site")).unwrap();
    flock.refuses(&format!("run {file}"), "would replace the deployed files");

    flock.ok(&["exec", "shop/db", "--", "sh", "-c", "echo own >/etc/app.conf"]);
    eventually("an alert names it", || flock.line("alert ls").contains("MountedFileChanged"));
    let node = flock.pods("n1", "shop/db")[0]["node"].as_str().unwrap().to_owned();
    assert!(flock.say(&["node", "drain", &node]).err.contains("has changed /etc/app.conf"));
}
