//! What `why` advises for a host resource makes the app run.

use std::os::unix::net::UnixListener;

use crate::support::{Flock, eventually};

#[test]
fn the_suggested_grants_give_a_pod_files_sockets_devices_and_programs() {
    let flock = Flock::named("grants");
    let path = |name: &str| flock.dir.join(name).display().to_string();
    std::os::unix::fs::symlink(flock.file("Berlin", "Europe/Berlin\n"), path("localtime")).unwrap();
    let _socket = UnixListener::bind(path("socket")).unwrap();
    let mounts = [
        (path("localtime"), "/etc/localtime"),
        (path("socket"), "/run/host.sock"),
        ("/dev/zero".into(), "/dev/sink"),
    ];

    flock.ok(&["dev", "--nodes", "1", "--detach"]);
    let (mut volumes, mut list) = (String::new(), String::new());
    let follow = |demand: sched::spec::Demand| {
        let advice = demand.fix(Some("default")).replace("NODE", "n1");
        let command = advice.split('`').find_map(|it| it.strip_prefix("quelea ")).unwrap();
        flock.ok(&Vec::from_iter(command.split(' ')));
    };
    for (at, (source, target)) in mounts.iter().enumerate() {
        volumes += &format!("[[volume]]\nname = \"v{at}\"\nkind = \"host\"\npath = {source:?}\n");
        list += &format!("{{ volume = \"v{at}\", path = {target:?} }}, ");
        follow(sched::spec::Demand::HostPath(source.clone()));
    }
    follow(sched::spec::Demand::HostTool("/bin/sh".into()));
    flock.import_tools();

    let script =
        "test -S /run/host.sock && test -c /dev/sink && echo x >/dev/sink && cat /etc/localtime";
    let spec = format!(
        "app = \"uses\"\nkind = \"job\"\n{volumes}\
         [[container]]\nname = \"image\"\nimage = \"tools\"\ncommand = [\"sh\", \"-c\", {script:?}]\nmounts = [{list}]\n\
         [[container]]\nname = \"host\"\nexec = [\"/bin/sh\", \"-c\", \"echo from the host\"]\n"
    );
    flock.ok(&["run", &flock.file("uses.toml", &spec), "--timeout", "60"]);
    for (container, line) in [("image", "Europe/Berlin"), ("host", "from the host")] {
        eventually(line, || flock.ok(&["logs", "uses.0", "-c", container]).contains(line));
    }
}
