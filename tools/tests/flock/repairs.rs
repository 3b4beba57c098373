//! Runs the commands of docs/guides/repairs.md as they are printed.

use crate::support::{CommandOutput, Flock, eventually, hello_spec};
use crate::up::{Machines, root};

const PAGE: &str = include_str!("../../../docs/guides/repairs.md");

fn commands() -> impl Iterator<Item = &'static str> {
    PAGE.split("```sh\n").skip(1).flat_map(|rest| rest.split("```").next().unwrap().lines())
}

#[test]
fn the_commands_of_the_repair_page_work() {
    let mut machines = Machines::new("repairs");
    for number in 1..=3 {
        machines.boot(&format!("n{number}"));
        eventually("it lets the operator in", || machines.on(number, "echo up") == "up\n");
    }
    let (dir, mut commands) = (&machines.flock.dir, commands());
    let mut follow = |word: &str| {
        let line = commands.next().filter(|line| line.contains(word)).unwrap();
        let said: CommandOutput =
            machines.command("sh").args(["-c", line]).current_dir(dir).output().unwrap().into();
        assert_eq!(said.code, 0, "{line}: {}{}", said.out, said.err);
    };
    let await_nodes = |expected: &str| {
        eventually(expected, || {
            let all: serde_json::Value =
                serde_json::from_str(&machines.ok(&["node", "ls", "-o", "json"])).unwrap();
            let alive = all["nodes"].as_array().unwrap().iter().filter(|it| it["state"] == "alive");
            let ends = alive.map(|it| it["address"].as_str().unwrap()[7..9].to_owned());
            Vec::from_iter(ends).join(" ") == expected
        });
    };
    assert!(machines.quelea(&["up", &root(1), &root(2)]).err.contains("recovery.json"));
    machines.import_hello();
    let spec = hello_spec(1, "[place]\nrequire = ['node == n1']\n");
    machines.ok(&["run", &machines.flock.file("hello.toml", &spec)]);
    let pod = machines.on(1, "ls /run/quelea/pods");

    follow("export");
    machines.ok(&["up", &root(3)]);
    machines.ok(&["flock", "key", "rotate"]);
    machines.ok(&["secret", "set", "token", "--from-file", &machines.flock.file("token", "kept")]);
    std::fs::rename(dir.join(".config/quelea"), dir.join("lost")).unwrap();
    follow("recover");
    assert_eq!(machines.ok(&["secret", "get", "token"]).trim(), "kept");

    machines.on(3, "systemctl stop quelea quelea-pods; rm -rf /etc/quelea/* /var/lib/quelea/*");
    await_nodes("11 12");
    follow("--replace");
    await_nodes("11 12 13");

    machines.on(
        2,
        "sysctl -w net.ipv4.conf.eth0.promote_secondaries=1; ip address add 10.0.0.22/24 dev eth0",
    );
    machines.on(12, "ip address del 10.0.0.12/24 dev eth0");
    follow("10.0.0.22");
    await_nodes("11 22 13");
    machines.ok(&["flock", "key", "rotate"]);

    follow("rm");
    machines.on(12, "systemctl stop quelea");
    await_nodes("11");
    follow("forget");
    assert_eq!(machines.ok(&["node", "ls", "-o", "name"]), "n1\n");
    assert_eq!(machines.on(1, "ls /run/quelea/pods"), pod, "the app has run throughout");
    assert_eq!(commands.next(), None);
}

#[test]
fn both_sides_report_a_rejected_node() {
    let flock = Flock::up("rejected", 4);
    assert!(flock.line("node rm n4").contains("switched off"));
    flock.line("dev kill n3");
    eventually("n3 is dead", || flock.line("node ls").contains("dead"));
    flock.line("flock key rotate --without n3");
    let causes = [("n3", "missed a rotation"), ("n4", "revoked or replaced")];
    causes.iter().for_each(|(node, _)| drop(flock.say(&["dev", "start", node])));
    for (node, cause) in causes {
        for (at, text) in
            [(node, "rejects this node".to_owned()), ("n1", format!("rejected node {node}"))]
        {
            eventually(&text, || {
                let status = flock.say(&["--node", at, "status"]).out;
                status.lines().any(|line| line.contains(&text) && line.contains(cause))
            });
        }
    }
    flock.line("dev kill n4");
    flock.reconfigure("n3", |file| {
        file.insert("join".into(), vec!["10.77.0.1:7400"].into());
        fstree::remove(flock.state_dir().join("n3")).unwrap();
    });
    eventually("with a blank disk it says why", || {
        flock.line("--node n3 status").contains("key rotate")
    });
}
