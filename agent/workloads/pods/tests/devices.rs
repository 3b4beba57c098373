//! From CDI specs on disk, through a pod's plan, to running containers.
//!
//! The devices are nodes with the numbers of `/dev/null`. The test has its own `main` because the
//! binary also serves as the shim.

#![allow(clippy::unwrap_used, reason = "a failure is a failed test")]

use std::fs;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use compact::BTreeMap;
use containers::grants::Grants;
use containers::shim::{Event, PodFds, Shim};
use containers::userns::{self, IdMap};
use netshim::ipam::PodAddr;
use nix::sys::stat::{Mode, SFlag, makedev, mknod};
use pods::cdi::Inventory;
use pods::plan::{Place, Plan};
use sched::{Claim, ClaimRecord, Spec};

const TEST: &str = "containers_get_exactly_their_assigned_devices";
const TIMEOUT: Duration = Duration::from_secs(30);

const CDI_SPEC: &str = r#"
cdiVersion: 0.7.0
kind: example.test/gpu
containerEdits:
  env: [DRIVER=1.2]
  deviceNodes:
  - {path: /dev/gpuctl, hostPath: DIR/ctl}
  mounts:
  - {hostPath: DIR/libgpu.so.1.2, containerPath: /opt/gpu/libgpu.so.1.2, options: [ro, bind]}
  hooks:
  - hookName: createContainer
    path: /bin/sh
    args:
    - sh
    - -ec
    - |
      bundle=$(sed 's/.*"bundle":"\([^"]*\)".*/\1/')
      root=$(sed 's/.*"path":"\([^"]*\)".*/\1/' "$bundle/config.json")
      ln -s libgpu.so.1.2 "$root/opt/gpu/libgpu.so"
devices:
- name: 0
  containerEdits:
    additionalGids: [44]
    deviceNodes:
    - {path: /dev/gpu/0, hostPath: DIR/0}
- name: 1
  containerEdits:
    deviceNodes:
    - {path: /dev/gpu/1, hostPath: DIR/1}
- name: 2
  containerEdits:
    deviceNodes:
    - {path: /dev/gpu/2, hostPath: DIR/2}
"#;

const CONTAINER: &str = r#"
user = "1000:1000"
restart = "never"
exec = ["/usr/bin/sh", "-c", '''
for node in /dev/gpuctl /dev/gpu/*; do [ -c $node ] && echo x >$node && printf '%s ' $node; done
echo "driver=$DRIVER groups=$(id -G) library=$(cat /opt/gpu/libgpu.so 2>/dev/null)"''']
"#;

fn main() -> ExitCode {
    let has_argument = |word: &str| std::env::args().any(|argument| argument == word);
    if std::env::args().nth(1).is_some_and(|role| role == "shim") {
        std::process::exit(containers::shim::main());
    } else if has_argument("--ignored") {
        // There are no ignored tests to list or run.
    } else if has_argument("--list") {
        println!("{TEST}: test");
    } else if skip::root(TEST) {
        let dir = scratch::temp_dir("devices");
        containers_get_exactly_their_assigned_devices(&dir);
        fs::remove_dir_all(dir).unwrap();
    }
    ExitCode::SUCCESS
}

fn containers_get_exactly_their_assigned_devices(dir: &Path) {
    // Only root can open these on the host.
    for name in ["ctl", "0", "1", "2"] {
        mknod(&dir.join(name), SFlag::S_IFCHR, Mode::S_IRUSR, makedev(1, 3)).unwrap();
    }
    fs::write(dir.join("libgpu.so.1.2"), "code").unwrap();
    fs::write(dir.join("gpu.yaml"), CDI_SPEC.replace("DIR", dir.to_str().unwrap())).unwrap();
    let inventory = Inventory::load(&[dir]);
    assert_eq!(inventory.problems, [""; 0]);
    assert_eq!(inventory.kinds["example.test/gpu"].len(), 3);

    let mut plan = plan(dir, &["two", "one", "none"]);
    let assign = |container: &str, names: &[&str]| {
        let qualified = names.iter().map(|name| format!("example.test/gpu={name}"));
        (container.to_owned(), qualified.collect())
    };
    assert_eq!(
        plan.assign_devices(&inventory, &[assign("one", &["7"])].into()).unwrap_err().to_string(),
        "container one: device example.test/gpu=7 is not available on this node"
    );
    let assigned = [assign("two", &["0", "2"]), assign("one", &["1"])].into();
    plan.assign_devices(&inventory, &assigned).unwrap();

    let events = run(&plan);
    for (container, expected) in [
        ("two", "/dev/gpuctl /dev/gpu/0 /dev/gpu/2 driver=1.2 groups=1000 44 library=code"),
        ("one", "/dev/gpuctl /dev/gpu/1 driver=1.2 groups=1000 library=code"),
        ("none", "driver= groups=1000 library="),
    ] {
        let log = fs::read(plan.dir.join(format!("logs/{container}.log"))).unwrap();
        let lines = log.split(|byte| *byte == b'\n').filter_map(containers::log::parse);
        let lines = Vec::from_iter(lines.map(|line| String::from_utf8_lossy(line.text)));
        assert_eq!(lines, [expected], "{events:#?}");
    }
}

/// A pod whose containers run the host's shell.
fn plan(dir: &Path, containers: &[&str]) -> Plan {
    let tables = containers.iter().map(|name| format!("[[container]]\nname = {name:?}{CONTAINER}"));
    let text = format!("app = \"gpu\"\n{}", String::from_iter(tables));
    let spec = Arc::new(Spec::parse(&text, "gpu").unwrap());
    let tools = ["/usr", "/lib", "/lib64"].map(PathBuf::from).into_iter().filter(|p| p.exists());
    let host_paths = [(pods::grants::HOST_TOOLS.to_owned(), tools.collect())].into();
    Plan {
        task: Default::default(),
        claim: Claim { id: "gpu-1".into(), spec, record: ClaimRecord::default() },
        dir: dir.join("pod"),
        addr: PodAddr { ip4: [127, 0, 0, 1].into(), ip6: std::net::Ipv6Addr::LOCALHOST },
        slot: std::process::id() % IdMap::SLOTS_MAX + 1,
        place: Place {
            node: "n1".into(),
            address: [127, 0, 0, 1].into(),
            api_port: 7402,
            labels: BTreeMap::new(),
        },
        cgroups: None,
        grants: Arc::new(Grants { host_paths, ..Grants::default() }),
        disk: dir.into(),
        values: Vec::new(),
        network_volumes: Default::default(),
        epoch: 0,
    }
}

/// Runs the pod to its end and returns its events.
fn run(plan: &Plan) -> Vec<Event> {
    fs::create_dir_all(plan.info_dir()).unwrap();
    for file in ["hostname", "resolv.conf"] {
        fs::write(plan.dir.join(file), "").unwrap();
    }
    let pod = plan.pod_spec(&[None, None, None], &Default::default()).unwrap();
    let map = IdMap::slot(plan.slot).unwrap();
    let userns = userns::create(map).unwrap();
    let netns = userns::network(userns.as_fd()).unwrap();
    let fds = PodFds { netns: Some(netns.as_fd()), tun: None, userns: Some((userns.as_fd(), map)) };
    let mut shim = Shim::spawn(&std::env::current_exe().unwrap(), &pod, fds).unwrap();
    let events = shim.wait(TIMEOUT, |event| matches!(event, Event::Stopped)).unwrap();
    shim.quit().unwrap();
    scratch::eventually("the shim's exit", || shim.reap());
    events
}
