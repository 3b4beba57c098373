//! What was true when a node was set up or started does not outlast the facts.

use std::fs;

use crate::support::{Flock, eventually, hello_spec};

#[test]
fn the_last_node_of_a_flock_starts_its_app_once_a_late_host_path_is_there() {
    let flock = Flock::named("shrunk");
    let (media, away) = (flock.path("media"), flock.path("away"));
    fs::create_dir(&media).unwrap();
    let grants = flock.file("grants.toml", &format!("host_paths = [{media:?}]"));
    flock.ok(&["dev", "--nodes", "2", "--grants", &grants, "--detach"]);
    flock.import_hello();
    flock.ok(&["node", "drain", "n2"]);
    let mount = format!(
        "mounts = [{{ volume = 'media', path = '/media' }}]\n[[volume]]\nname = 'media'\nkind = 'host'\npath = {media:?}\n"
    );
    flock.ok(&["run", &flock.file("hello.toml", &hello_spec(1, &mount))]);
    flock.ok(&["dev", "kill", "n2"]);
    eventually("n2 is forgotten", || flock.say(&["node", "forget", "n2"]).code == 0);
    flock.ok(&["dev", "kill", "n1"]);
    fs::rename(&media, &away).unwrap();
    flock.ok(&["dev", "start", "n1"]);
    let is_missing = || flock.say(&["status"]).out.contains("is missing on this node");
    eventually("the node reports the path", is_missing);
    fs::rename(&away, &media).unwrap();
    let request = ["exec", "hello.0", "--", "/hello", "get", "http://127.0.0.1:8080/healthz"];
    eventually("the app answers", || flock.say(&request).code == 0);
    assert!(!is_missing());
}
