//! Local volumes move with their pod, never start empty because their node is down, and can be
//! abandoned and restored.

use crate::support::{Flock, eventually};

/// Appends increasing numbers to a file, continuing after a restart.
const WRITER: &str = "i=0; test -f /data/log && while read -r n; do i=$n; done < /data/log; trap 'exit 0' TERM; \
                      while :; do i=$((i+1)); echo $i >> /data/log; sleep 0.01; done";

fn spec(flock: &Flock) -> String {
    let text = format!(
        "app = \"db\"\n[[volume]]\nname = \"data\"\nkind = \"local\"\nsize = \"64Mi\"\n\
         [[container]]\nname = \"c\"\nimage = \"tools\"\ncpu = 0.05\nmemory = \"16Mi\"\n\
         command = [\"/bin/sh\", \"-c\", \"{WRITER}\"]\nmounts = [{{ volume = \"data\", path = \"/data\" }}]\n\
         [update]\nwatch = \"0s\"\n"
    );
    flock.file("db.toml", &text)
}

fn home(flock: &Flock, asked: &str) -> Option<String> {
    let pods = flock.pods(asked, "db");
    let ready = pods.iter().find(|p| p["ready"] == true && p["node_alive"] == true)?;
    Some(ready["node"].as_str().unwrap().to_owned())
}

/// Returns the last number written, checking that none before it is missing.
fn counted(flock: &Flock, asked: &str) -> u64 {
    let log = flock.ok(&["--node", asked, "exec", "db.0", "--", "/bin/cat", "/data/log"]);
    let mut last = 0;
    for line in log.lines() {
        assert_eq!(line.parse::<u64>().unwrap(), last + 1, "a line is missing or there twice");
        last += 1;
    }
    last
}

#[test]
fn files_move_with_their_pod() {
    let flock = Flock::up("move", 3);
    flock.import_tools();
    flock.ok(&["run", &spec(&flock), "--timeout", "30"]);
    let first = home(&flock, "n1").unwrap();
    eventually("it writes", || counted(&flock, "n1") > 20);
    let other = ["n1", "n2", "n3"].into_iter().find(|node| *node != first).unwrap();
    let refused = flock.say(&["volume", "move", "db.0", "--to", "n9"]);
    assert!(refused.code != 0 && refused.err.contains("node n9 not found"), "{refused:?}");
    let refused = flock.say(&["volume", "move", "db.0", "--to", &first]);
    assert!(refused.code != 0 && refused.err.contains("volume is already there"), "{refused:?}");

    let before = counted(&flock, "n1");
    flock.ok(&["volume", "move", "db.0", "--to", other]);
    assert_eq!(home(&flock, "n1").unwrap(), other);
    eventually("it goes on", || counted(&flock, "n1") > before + 20);
    let listed = flock.ok(&["volume", "ls"]);
    assert!(listed.contains(&format!("old copy; the volumes were moved to {other}")), "{listed}");

    // A drain moves the volumes too, and reports when it is done.
    flock.ok(&["drain", other, "--timeout", "60"]);
    assert!(home(&flock, "n1").is_some_and(|node| node != other), "it is not ready elsewhere");
    let last = counted(&flock, "n1");
    eventually("it goes on", || counted(&flock, "n1") > last + 20);
    flock.ok(&["uncordon", other]);
}

#[test]
fn replica_waits_for_a_lost_volume_until_an_operator_decides() {
    let flock = Flock::up("lost", 3);
    flock.import_tools();
    flock.ok(&["run", &spec(&flock), "--timeout", "30"]);
    let first = home(&flock, "n1").unwrap();
    eventually("it writes", || counted(&flock, "n1") > 20);
    let asked = ["n1", "n2", "n3"].into_iter().find(|node| *node != first).unwrap();
    flock.ok(&["dev", "kill", &first]);
    let why = || flock.ok(&["--node", asked, "why", "db"]);
    eventually("why says whose files it waits for", || why().contains("the volume is on"));
    std::thread::sleep(std::time::Duration::from_secs(3));
    assert_eq!(home(&flock, asked), None, "never empty elsewhere: {}", why());
    assert!(why().contains("quelea volume abandon db.0"), "{}", why());

    flock.ok(&["--node", asked, "volume", "abandon", "db.0"]);
    eventually("it begins anew", || home(&flock, asked).is_some());
    assert_ne!(home(&flock, asked).unwrap(), first);
    eventually("it writes", || counted(&flock, asked) > 5);

    // The node returns. The operator's decision made its files older, and they are kept.
    flock.ok(&["dev", "start", &first]);
    eventually("its old files are listed", || {
        let volumes = flock.json(&["--node", asked, "volume", "ls"]);
        volumes.as_array().unwrap().iter().any(|v| v["node"] == first.as_str())
    });
    let second = home(&flock, asked).unwrap();
    assert_ne!(second, first);
    let new = counted(&flock, asked);
    flock.ok(&["--node", asked, "volume", "restore", "db.0", "--from", &first]);
    assert_ne!(home(&flock, asked), Some(second.clone()), "a pod writes to the replaced data");
    eventually("it is back where its old files are", || home(&flock, asked) == Some(first.clone()));
    assert!(counted(&flock, asked) > 20);
    let volumes = flock.json(&["--node", asked, "volume", "ls"]);
    let kept = volumes.as_array().unwrap().iter().any(|v| v["node"] == second.as_str());
    assert!(kept, "what was written meanwhile ({new} lines) is not thrown away: {volumes}");

    // The outdated files do not stand in for those of a dead node.
    flock.ok(&["dev", "kill", &first]);
    let export = flock.say(&["--node", asked, "volume", "export", "db.0", &flock.path("old.tar")]);
    assert!(export.code == 1 && export.err.contains("are outdated"), "{export:?}");
}

/// Only consistent copies are offered: of a stopped replica, or of a finished dump.
#[test]
fn copy_is_consistent_and_can_be_restored() {
    let flock = Flock::up("copies", 3);
    flock.import_tools();
    let file = spec(&flock);
    let text = std::fs::read_to_string(&file).unwrap();
    let dump = "[[volume]]\nname = \"dump\"\nkind = \"local\"\nsize = \"8Mi\"\n[[container]]";
    let mounts = "mounts = [{ volume = \"dump\", path = \"/dump\" }, ";
    flock.file("db.toml", &text.replace("[[container]]", dump).replace("mounts = [", mounts));
    flock.ok(&["run", &file, "--timeout", "30"]);
    let from = home(&flock, "n1").unwrap();
    let to = ["n1", "n2", "n3"].into_iter().find(|node| *node != from).unwrap();
    eventually("it writes", || counted(&flock, "n1") > 20);

    let copy = ["volume", "copy", "db.0", "--to", to];
    let failing = ["--volume", "dump", "--", "/bin/sh", "-c", "exit 3"];
    let refused = flock.say(&[&copy[..], &failing].concat());
    assert!(refused.code != 0 && refused.err.contains("nothing was copied"), "{refused:?}");
    let listed = flock.ok(&["volume", "ls"]);
    assert!(!listed.contains("a copy of"), "{listed}");

    let script = ["--volume", "dump", "--", "/bin/sh", "-c", "echo all of it > /dump/all"];
    for _ in 0..5 {
        flock.ok(&[&copy[..], &script].concat());
    }
    let copies =
        flock.ok(&["volume", "ls"]).matches(&format!("copy of the volumes on {from}")).count();
    assert_eq!(copies, 3, "the newest three");
    assert!(counted(&flock, "n1") > 20, "it ran on");

    // Its node is lost: the copy holds the dump, and nothing of what was being written.
    flock.ok(&["dev", "kill", &from]);
    let restore = flock.say(&["--node", to, "volume", "restore", "db.0", "--from", to]);
    assert!(restore.code == 0 && restore.err.contains("is not in this copy"), "{restore:?}");
    eventually("it goes on there", || home(&flock, to).as_deref() == Some(to));
    let cat = ["--node", to, "exec", "db.0", "--", "/bin/cat", "/dump/all"];
    assert_eq!(flock.ok(&cat), "all of it\n");
}

/// Scheduled copies go to another node or a granted directory, and `ps` shows a failed copy.
#[test]
fn copies_are_made_on_a_schedule_and_say_their_age() {
    let flock = Flock::named("scheduled");
    let (media, backup) = (flock.dir.join("media"), flock.dir.join("backup"));
    for dir in [&media, &backup] {
        std::fs::create_dir(dir).unwrap();
    }
    std::fs::write(media.join("film"), "the end\n").unwrap();
    let grants = format!("host_paths = [\"{}\", \"{}\"]\n", media.display(), backup.display());
    let grants = flock.file("grants.toml", &grants);
    flock.ok(&["dev", "--nodes", "2", "--detach", "--grants", &grants]);
    flock.import_tools();
    let volumes = |run: &str, class: &str| {
        format!(
            "[[volume]]\nname = \"media\"\nkind = \"host\"\npath = \"{}\"\n\
             [[volume]]\nname = \"dump\"\nkind = \"local\"\nsize = \"8Mi\"\n{class}\
             copy = {{ every = \"10s\", run = [\"/bin/sh\", \"-c\", \"{run}\"], keep = 2 }}\n\
             [[volume]]\nname = \"list\"\nkind = \"local\"\nsize = \"8Mi\"\n\
             copy = {{ every = \"10s\", run = [\"/bin/sh\", \"-c\", \"echo all > /list/all\"], to = \"{}\" }}\n[[container]]",
            media.display(),
            backup.display()
        )
    };
    let text = std::fs::read_to_string(spec(&flock)).unwrap();
    let mounts = "mounts = [{ volume = \"dump\", path = \"/dump\" }, { volume = \"list\", path = \"/list\" }, \
                  { volume = \"media\", path = \"/media\", read_only = true }, ";
    let with = |run: &str, class: &str| {
        let text = text.replace("[[container]]", &volumes(run, class));
        flock.file("db.toml", &text.replace("mounts = [", mounts))
    };
    let dump = "cat /data/log > /dump/all";
    let tape = flock.say(&["run", &with(dump, "class = \"tape\"\n"), "--timeout", "3"]);
    assert!(tape.code != 0, "{tape:?}");
    let why = flock.ok(&["why", "db"]);
    assert!(why.contains("of the class tape") && why.contains("disk_class"), "{why}");

    flock.ok(&["run", &with(dump, ""), "--timeout", "30"]);
    assert_eq!(flock.ok(&["exec", "db.0", "--", "/bin/cat", "/media/film"]), "the end\n");
    let on = home(&flock, "n1").unwrap();
    let other = if on == "n1" { "n2" } else { "n1" };
    let own = |volumes: &serde_json::Value| -> serde_json::Value {
        let all = volumes.as_array().unwrap().iter();
        all.clone().find(|v| v["node"] == on.as_str() && v["kept"].is_null()).unwrap().clone()
    };
    eventually("both volumes are copied", || {
        let own = own(&flock.json(&["volume", "ls"]));
        own["copied"]["dump"]["to"] == other && own["copied"]["list"]["at_ms"].is_u64()
    });
    let listed = flock.ok(&["volume", "ls"]);
    assert!(listed.contains(&format!("copy of the volumes on {on}")), "{listed}");
    assert!(listed.contains("s ago, "), "{listed}");
    let all = backup.join("default/db.0/list");
    let copy = std::fs::read_dir(&all).unwrap().flatten().next().unwrap().path();
    assert_eq!(std::fs::read_to_string(copy.join("list/all")).unwrap(), "all\n");

    // Changing the dump command does not restart the replica; a failing one is reported.
    let before = counted(&flock, "n1");
    flock.ok(&["run", &with("cat /nowhere", ""), "--timeout", "30"]);
    eventually("the failure is told", || {
        let why = flock.ok(&["why", "db"]);
        why.contains("volume dump is not copied") && why.contains("No such file")
    });
    assert!(counted(&flock, "n1") > before, "it ran on");
    let late = flock.say(&["volume", "restore", "db.0", "--from", other, "--max-age", "1s"]);
    assert!(late.code != 0 && late.err.contains("older than --max-age"), "{late:?}");

    flock.ok(&["stop", "db"]);
    let path = copy.display().to_string();
    let elsewhere = ["volume", "restore", "db.0", "--from", &on, "--path", "/etc"];
    let refused = flock.say(&elsewhere);
    assert!(refused.code != 0 && refused.err.contains("host_paths"), "{refused:?}");
    eventually("its files come back from the directory", || {
        flock.say(&["volume", "restore", "db.0", "--from", &on, "--path", &path]).code == 0
    });
    flock.ok(&["start", "db"]);
    eventually("it runs", || home(&flock, "n1").is_some());
    assert_eq!(flock.ok(&["exec", "db.0", "--", "/bin/cat", "/list/all"]), "all\n");
}
