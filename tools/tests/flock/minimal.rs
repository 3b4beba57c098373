//! A node without cargo features among ordinary ones. A failpoint turns the features off.

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::support::{Flock, eventually, hello_spec};

const VOLUME: &str = "mounts = [{ volume = 'data', path = '/data' }]\n\
                      [[volume]]\nname = 'data'\nkind = 'local'\n";
const HOST: &str = "[[publish]]\nhost = 'hello.test'\nto = 8080\ntls = 'none'\n";

fn restart_as_minimal(flock: &Flock, node: &str) {
    std::fs::write(flock.run_dir().join(format!("nodes/{node}/run/fall")), "minimal").unwrap();
    kill(Pid::from_raw(flock.agent_of(node).unwrap().parse().unwrap()), Signal::SIGKILL).unwrap();
}

fn with_minimal_n2(test: &str) -> Flock {
    let flock = Flock::up(test, 2);
    restart_as_minimal(&flock, "n2");
    eventually("n2 is minimal", || flock.line("--node n1 node ls").contains("minimal"));
    flock
}

fn why_says(flock: &Flock, words: &str) {
    eventually(words, || flock.say(&["--node", "n1", "why", "hello"]).out.contains(words));
}

#[test]
fn volumes_stay_off_a_minimal_node() {
    let flock = with_minimal_n2("no-storage");
    flock.refuses("volume create shared --on n2", "feature `storage`");
    flock.line("--node n2 volume create shared");
    flock.refuses("volume move shared --to n2", "feature `storage`");
    assert!(flock.line("--node n2 volume ls").contains("shared"));
    flock.line("--node n2 volume rm shared");

    flock.line("node cordon n1");
    flock.ok(&["run", "--detach", &flock.file("hello.toml", &hello_spec(1, VOLUME))]);
    why_says(&flock, "feature `storage`");
    flock.line("node uncordon n1");
    eventually("it runs on n1", || {
        flock.pods("n2", "hello").iter().any(|pod| pod["ready"] == true && pod["node"] == "n1")
    });

    restart_as_minimal(&flock, "n1");
    let log = || std::fs::read_to_string(flock.run_dir().join("nodes/n1/agent.log")).unwrap();
    eventually("the agent refuses to start", || log().contains("this node has volumes"));
}

#[test]
fn another_node_is_the_ingress_for_the_pods_of_a_minimal_one() {
    let flock = with_minimal_n2("no-ingress");
    let spec = |more: &str| {
        let more = format!("[place]\nrequire = ['node == n2']\n{HOST}{more}");
        flock.file("hello.toml", &hello_spec(1, &more))
    };
    flock.ok(&["run", &spec("")]);
    let get = |node| {
        let request = || testkit::link::get(([127, 0, 0, 1], 80).into(), "hello.test");
        testkit::link::in_netns(&flock.agent_of(node).unwrap(), request).unwrap()
    };
    eventually("n1 serves the pod of n2", || get("n1").is_ok_and(|it| it.contains("n2")));
    assert!(get("n2").is_err());
    flock.refuses("--node n2 ingress ca", "lacks the feature `ingress`");

    flock.ok(&["run", "--detach", &spec("nodes = ['node == n2']")]);
    why_says(&flock, "lack the feature `ingress`");
}
