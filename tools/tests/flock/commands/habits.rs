//! What a user of Docker or kubectl expects in the first minutes.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};

use crate::support::{CommandOutput, Flock, QUELEA, eventually};

fn get(mut stream: impl Read + Write, path: &str) -> String {
    let mut response = String::new();
    let _ = write!(stream, "GET {path} HTTP/1.0\r\n\r\n")
        .and_then(|()| stream.read_to_string(&mut response));
    response
}

#[test]
fn labels_and_several_names_select_apps() {
    let flock = Flock::up("labels", 1);
    let deploy = |project: &str, tiers: [&str; 3]| {
        let services = ["a", "b", "c"].into_iter().zip(tiers).map(|(name, labels)| {
            format!("  {name}: {{ image: hello, labels: [{labels}], deploy: {{ update_config: {{ monitor: 100ms }} }} }}\n")
        });
        let file =
            flock.file("compose.yaml", &format!("services:\n{}", String::from_iter(services)));
        flock.ok(&["apply", "-f", &file, "-n", project]);
    };
    let apps = |line: &str| {
        let list = flock.json(&Vec::from_iter(line.split(' ')));
        let list = list.as_array().or(list["pods"].as_array()).unwrap();
        compact::BTreeSet::from_iter(list.iter().map(|it| it["app"].as_str().unwrap()))
            .into_iter()
            .collect::<String>()
    };
    let claim = || flock.json(&["ps", "shop/a"])["pods"][0]["claim"].clone();
    deploy("shop", [""; 3]);
    flock.line("restart shop/a shop/b");
    let before = claim();
    deploy("shop", ["tier=front", "tier=front", "app=db"]);
    assert_eq!(claim(), before, "a label replaces no pod");
    assert_eq!([apps("ps -l tier=front"), apps("top -l app=db")], ["ab", "c"]);
    for list in ["logs -l tier", "logs shop/a shop/b", "events -l tier"] {
        let text = flock.line(list);
        assert!(text.contains("a.0") && text.contains("b.0") && !text.contains("c.0"), "{text}");
    }
    flock.line("logs -n shop deployment/a");
    let api = |path: &str| {
        get(UnixStream::connect(flock.run_dir().join("nodes/n1/run/api.sock")).unwrap(), path)
    };
    for list in ["apps", "pods"] {
        assert_eq!(
            api(&format!("/v1/{list}?selector=tier=front")).matches("\"labels\"").count(),
            2
        );
        assert!(api(&format!("/v1/{list}?selector=")).contains(" 400 "));
    }
    flock.refuses("rm shop/c shop/d", "no app shop/d");
    flock.line("run -d --name db hello");
    flock.refuses("run --name db hello echo", "default/db runs already");
    flock.refuses("ps shop", "ps -n shop");
    let stack = "services: { a: { image: hello, volumes: [v:/v], deploy: { replicas: 2 } } }\n\
                 volumes: { v: { name: 'v-{{.Task.Slot}}' } }";
    flock.refuses(&format!("run {}", flock.file("stack.yaml", stack)), "share one volume");
    flock.refuses("rm -l app=db", "namespaces default, shop");
    assert_eq!(flock.line("rm -A -l app=db -o name").lines().count(), 2);
    assert_eq!([apps("stop -l tier"), apps("start -d -l app!=a")], ["ab", "b"]);
    flock.line("scale -d shop/b=2 shop/b=3");
    assert!(flock.line("app spec shop/b").contains("replicas = 3"));

    flock.ok(&["secret", "create", "pw", &flock.file("pw", "first")]);
    flock.refuses(&format!("secret create pw {}", flock.file("pw", "second")), "exists already");
    assert_eq!(flock.line("secret get pw"), "first");
}

#[test]
fn a_dev_flock_belongs_to_its_user_and_answers_on_localhost() {
    let flock = Flock::named("owner");
    nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNET).unwrap();
    testkit::output(Command::new("ip").args(["link", "set", "lo", "up"])).unwrap();
    testkit::output(flock.command(&["dev", "-d", "--nodes", "2"]).env("SUDO_UID", "4001")).unwrap();
    flock.import_hello();
    // The clone may be closed to other users.
    std::fs::copy(QUELEA, flock.path("quelea")).unwrap();
    let user = |uid: &str, line: &str| {
        let mut command = Command::new("setpriv");
        command
            .args(["--reuid", uid, "--regid", uid, "--clear-groups", "./quelea"])
            .args(line.split(' '));
        CommandOutput::from(
            flock.of(command.current_dir(&flock.dir).env("HOME", &flock.dir)).output().unwrap(),
        )
    };
    let other = TcpListener::bind("127.0.0.1:8001").unwrap();
    let spec = "app = 'web'\npublish = [{ port = 8000, to = 8080 }, { port = 8001, to = 8080, address = '127.0.0.1' }]\n\
                [[container]]\nname = 'c'\nimage = 'hello'";
    let run = user("4001", &format!("run {}", flock.file("web.toml", spec)));
    assert!(
        run.err.contains("http://localhost:8000") && !run.err.contains("localhost:8001"),
        "{run:?}"
    );
    drop(other);
    let answers = |port| {
        TcpStream::connect(("127.0.0.1", port)).is_ok_and(|it| get(it, "/").contains(" 200 "))
    };
    eventually("both ports answer", || answers(8000) && answers(8001));

    let mut forward = flock
        .command(&["port-forward", "web", "8000:8080"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    forward.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("port-forward gets the port");
    forward.kill().and_then(|()| forward.wait()).unwrap();

    for line in ["ps", "--node n2 ps", "dev kill n2"] {
        assert!(user("4002", line).err.contains("no permission"), "{line}");
    }
    let succeeds = |line| {
        assert_eq!(Some(user("4001", line)).filter(|it| it.code != 0).map(|it| it.err), None)
    };
    ["logs web", "rm web", "dev kill n2", "dev start n2", "--node n2 ps"]
        .into_iter()
        .for_each(succeeds);
    eventually("the port is free", || TcpListener::bind("127.0.0.1:8001").is_ok());
    succeeds("dev stop");
    assert!(!flock.state_dir().exists());
}
