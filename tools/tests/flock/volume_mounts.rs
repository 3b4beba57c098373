//! What containers see of shared and scratch volumes.

use std::fs;
use std::os::unix::fs::chown;
use std::path::PathBuf;
use std::process::Command;

use crate::support::{Flock, eventually};

const IMPORTS: &str = "import fcntl, os, socket, sqlite3, sys, time";

/// Prints the files that Python needs for [`IMPORTS`], apart from shared libraries.
const LIST_FILES: &str = "
files = [getattr(module, '__file__', None) for module in list(sys.modules.values())]
print(*filter(None, files), sep='\\n')";

/// Holds two kinds of lock, a socket and an open database, as user 33.
const SERVER: &str = "
whole, part = open('/srv/flock', 'w'), open('/srv/lockf', 'w')
fcntl.flock(whole, fcntl.LOCK_EX)
fcntl.lockf(part, fcntl.LOCK_EX)
db = sqlite3.connect('/srv/db', isolation_level=None, timeout=30)
db.executescript('pragma journal_mode=wal; pragma synchronous=off; create table rows(n)')
listener = socket.socket(socket.AF_UNIX)
listener.bind('/srv/socket')
listener.listen()
while True:
    client, _ = listener.accept()
    for n in range(200):
        db.execute('insert into rows values (?)', (n,))
    client.sendall(b'done')";

/// Writes to the database at the same time as the server.
const CLIENT: &str = "
for lock, name in (fcntl.flock, '/data/flock'), (fcntl.lockf, '/data/lockf'):
    try:
        lock(open(name, 'a'), fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        print('locked')
db = sqlite3.connect('/data/db', isolation_level=None, timeout=30)
db.execute('pragma synchronous=off')
server = socket.socket(socket.AF_UNIX)
server.connect('/data/socket')
for n in range(200):
    db.execute('insert into rows values (?)', (n,))
print(server.recv(4).decode())
for query in 'pragma journal_mode', 'select count(*) from rows', 'pragma integrity_check':
    print(*db.execute(query).fetchone())";

/// A node with the image `python`: this machine's Python, and `/srv/seed` of user 33.
fn node(test: &str) -> Flock {
    let flock = Flock::named(test);
    flock.ok(&["dev", "--nodes", "1", "--detach"]);
    let (python, script) = ("/usr/bin/python3", format!("{IMPORTS}{LIST_FILES}"));
    let modules = testkit::output(Command::new(python).args(["-IS", "-c", &script])).unwrap();
    let programs = modules.lines().filter(|file| file.ends_with(".so")).chain([python]);
    let libraries = testkit::output(Command::new("ldd").args(programs)).unwrap();
    let libraries =
        libraries.split_whitespace().filter(|w| w.starts_with('/') && !w.ends_with(':'));
    let root = flock.dir.join("python");
    for file in modules.lines().chain(libraries).chain([python]) {
        let target = root.join(file.trim_start_matches('/'));
        fs::create_dir_all(target.parent().unwrap()).unwrap();
        fs::copy(file, target).unwrap();
    }
    fs::create_dir(root.join("srv")).unwrap();
    fs::write(root.join("srv/seed"), "from the image").unwrap();
    for path in ["srv", "srv/seed"] {
        chown(root.join(path), Some(33), Some(33)).unwrap();
    }
    flock.ok(&["image", "push", &root.display().to_string(), "--tag", "python"]);
    flock
}

/// The table of a container that runs a script.
fn container(name: &str, user: u32, mounts: &str, script: &str) -> String {
    format!(
        "[[container]]\nname = \"{name}\"\nimage = \"python\"\nuser = \"{user}:{user}\"\n\
         cpu = 0.05\nmemory = \"64Mi\"\nstop = {{ grace = \"0s\" }}\nmounts = [{mounts}]\n\
         command = [\"/usr/bin/python3\", \"-IS\", \"-c\", '''{IMPORTS}\n{script}\n''']\n"
    )
}

/// Runs a script in a pod, and returns the words that it prints.
fn run(flock: &Flock, pod: &str, script: &str) -> String {
    let script = format!("{IMPORTS}\n{script}");
    let out = flock.ok(&["exec", pod, "--", "/usr/bin/python3", "-IS", "-c", &script]);
    out.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The file of an app with one container and the named volume `files`.
fn sharing(flock: &Flock, app: &str, user: u32, mount: &str, script: &str) -> String {
    let container = container("c", user, &format!("{{ volume = \"files\", {mount} }}"), script);
    let text =
        format!("app = \"{app}\"\n[[volume]]\nname = \"files\"\nkind = \"named\"\n{container}");
    flock.file(&format!("{app}.toml"), &text)
}

#[test]
fn pods_share_owners_locks_sockets_and_a_database() {
    let flock = node("share");
    let sleep = "time.sleep(999)";
    flock.ok(&["run", &sharing(&flock, "server", 33, "path = \"/srv\"", SERVER)]);
    flock.ok(&["run", &sharing(&flock, "client", 33, "path = \"/data\"", sleep)]);
    flock.ok(&["run", &sharing(&flock, "reader", 0, "path = \"/data\", read_only = true", sleep)]);
    let range = |pod| run(&flock, pod, "print(open('/proc/self/uid_map').read())");
    assert_ne!(range("server.0"), range("client.0"));
    let is_listening = "print(os.path.exists('/data/socket'))";
    eventually("it listens", || run(&flock, "client.0", is_listening) == "True");
    assert_eq!(run(&flock, "client.0", CLIENT), "locked locked done wal 400 ok");
    let owners = "print(*(os.stat('/data/' + name).st_uid for name in ('', 'seed', 'db-wal')))";
    for pod in ["client.0", "reader.0"] {
        assert_eq!(run(&flock, pod, owners), "33 33 33");
    }
    let write = "try: open('/data/seed', 'w')\nexcept OSError as error: print(error.errno)";
    assert_eq!(run(&flock, "reader.0", write), "30", "EROFS");

    // The shim resolves a subpath again at each restart.
    let until_told = "while not os.path.exists('/part/exit'): time.sleep(0.05)";
    flock.ok(&[
        "run",
        &sharing(&flock, "part", 33, "path = \"/part\", subpath = \"a\"", until_told),
    ]);
    let swap = "os.rename('/data/a', '/data/b'); os.symlink('..', '/data/a')\n\
                open('/data/b/exit', 'w')";
    run(&flock, "client.0", swap);
    flock.reason("part", &["subpath a", "leads out of the volume"]);
}

/// The directories of the node's pods that have scratch volumes.
fn scratch_dirs(flock: &Flock) -> Vec<PathBuf> {
    let pods = fs::read_dir(flock.state_dir().join("n1/images/up")).unwrap().flatten();
    pods.map(|pod| pod.path().join(".scratch")).filter(|dir| dir.exists()).collect()
}

#[test]
fn a_scratch_volume_is_shared_on_disk_and_ends_with_its_pod() {
    let flock = node("scratch");
    let fill = "os.mkdir('/all/conf', 0o770); open('/all/conf/a', 'w').write('settings')";
    let init = container("init", 70, "{ volume = \"work\", path = \"/all\" }", fill);
    let mounts = "{ volume = \"work\", path = \"/conf\", subpath = \"conf\" }, \
                  { volume = \"tmp\", path = \"/t\" }";
    let main = container("main", 33, mounts, "time.sleep(999)");
    let text = format!(
        "app = \"web\"\nfs_group = 2000\n[[volume]]\nname = \"work\"\nkind = \"scratch\"\n\
         [[volume]]\nname = \"tmp\"\nsize = \"1Mi\"\n{init}role = \"init\"\n{main}"
    );
    flock.ok(&["run", &flock.file("web.toml", &text)]);
    let look = "print(open('/conf/a').read(), *os.getgroups(), os.stat('/conf/a').st_gid)\n\
                open('/t/new', 'w'); print(os.stat('/t/new').st_gid)";
    assert_eq!(run(&flock, "web.0", look), "settings 2000 2000 2000");
    let dirs = scratch_dirs(&flock);
    assert!(dirs.len() == 1 && dirs[0].join("work/conf/a").exists(), "{dirs:?}");
    flock.ok(&["stop", "web"]);
    eventually("it is deleted", || scratch_dirs(&flock).is_empty());
}
