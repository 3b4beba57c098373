//! Pools that are directories. Renaming one stands for unmounting it.

use std::fs;

use crate::lost_data::visit;
use crate::scheduled_backups::SmallDisk;
use crate::support::{Flock, eventually};

const APPS: [&str; 2] = ["named", "local"];

fn await_text(flock: &Flock, line: &str, words: &str) {
    eventually(&format!("`{line}` says {words:?}"), || {
        let said = flock.say(&Vec::from_iter(line.split(' ')));
        said.out.contains(words) || said.err.contains(words)
    });
}

#[test]
fn volumes_follow_their_pool_and_never_start_empty() {
    let storage = Flock::named("pool-disk");
    let disk = SmallDisk::mount(&storage.dir);
    let [one, two, away] = ["one", "two", "away"].map(|it| disk.0.join(it).display().to_string());
    [&one, &two].iter().for_each(|dir| fs::create_dir(dir).unwrap());
    let flock = Flock::up("pools", 3);
    let ok = |line: &str| flock.ok(&Vec::from_iter(line.split(' ')));
    let visits = || APPS.map(|app| visit(&flock, &format!("{app}.0")));
    let unmount = |dir: &str| {
        fs::rename(dir, &away).and_then(|()| fs::create_dir(dir)).unwrap();
        APPS.iter().for_each(|app| await_text(&flock, &format!("why {app}"), "is offline on"));
    };

    await_text(&flock, &format!("node pool add n2 ssd --path {}", disk.0.display()), "not empty");
    ok(&format!("node pool add n2 ssd --path {one}"));
    await_text(&flock, "volume create big --class ssd --size 1Gi", "not enough disk space");
    for kind in APPS {
        let spec = format!(
            "app = '{kind}'\ndrain = '0s'\nvolume = [{{ name = 'data', kind = '{kind}', class = 'ssd' }}]\n\
             [[container]]\nname = 'c'\nimage = 'hello'\nenv = {{ DATA = '/data' }}\n\
             mounts = [{{ volume = 'data', path = '/data' }}]\n"
        );
        let daemon = flock.file("daemon.toml", &format!("kind = 'daemon'\n{spec}"));
        flock.refuses(&format!("run {daemon} --detach"), "runs on every node");
        flock.ok(&["run", &flock.file("app.toml", &spec), "--timeout", "60"]);
    }
    assert_eq!((visits(), ok("volume ls -o wide").matches(&one).count()), ([1, 1], 2));
    await_text(&flock, "node pool rm n2 ssd", "--force");
    await_text(&flock, &format!("node pool import n3 --path {one}"), "another node uses");

    unmount(&one);
    ok("dev kill n2");
    ok("dev start n2");
    await_text(&flock, "alert ls", "is not mounted");
    // This fails if anything was written to the bare mount point.
    fs::rename(&away, &one).unwrap();
    assert_eq!(visits(), [2, 2]);

    ok(&format!("node pool add n3 ssd --path {two}"));
    ok("volume move data");
    ok("volume move local.0");
    assert_eq!((visits(), ok("volume ls -o wide").matches(&two).count()), ([3, 3], 2));

    // Data that an operator has given up does not come back with its pool.
    unmount(&two);
    await_text(&flock, "node drain n3", "on a pool that is offline");
    ok("node uncordon n3");
    ok("volume abandon data");
    assert_eq!(visit(&flock, "named.0"), 1);
    ok(&format!("node pool import n1 --path {away}"));
    assert_eq!(visits(), [2, 4]);
    assert!(!ok("node pool ls").contains("n3"));
    ok("volume restore data --from n1");
    assert_eq!(visit(&flock, "named.0"), 4);

    // The old node retries its pods while the new one is being chosen.
    ok("node pool rm n1 ssd --force");
    ok(&format!("node pool import n3 --path {away}"));
    assert_eq!(visits(), [5, 5]);
    assert!(!flock.state_dir().join("n1/volumes/default/local").exists());
}

/// Every write to the file system waits until this is dropped.
struct Freeze<'a>(&'a SmallDisk);

impl Freeze<'_> {
    fn set(&self, option: &str) {
        testkit::output(std::process::Command::new("fsfreeze").arg(option).arg(&self.0.0)).unwrap();
    }
}

impl Drop for Freeze<'_> {
    fn drop(&mut self) {
        self.set("--unfreeze");
    }
}

#[test]
fn a_pool_that_hangs_holds_up_only_its_own_pods() {
    let storage = Flock::named("hung-disk");
    let disk = SmallDisk::mount(&storage.dir);
    let flock = Flock::up("hung-pool", 1);
    flock.line(&format!("node pool add n1 ssd --path {}", disk.0.display()));
    let run = |app: &str, keys: &str, option: &str| {
        let spec = format!(
            "app = '{app}'\nupdate.watch = '10ms'\nvolume = [{{ name = 'v', kind = 'local'{keys} }}]\n\
             [[container]]\nname = 'c'\nimage = 'hello'\nenv = {{ DATA = '/v' }}\n\
             mounts = [{{ volume = 'v', path = '/v' }}]\n"
        );
        flock.ok(&["run", &flock.file("app.toml", &spec), option]);
    };
    let frozen = Freeze(&disk);
    frozen.set("--freeze");
    run("stuck", ", class = 'ssd'", "--detach");
    await_text(&flock, "ps stuck", "starting");
    run("other", "", "--timeout=30");
    drop(frozen);
    assert_eq!(visit(&flock, "stuck.0"), 1);
}
