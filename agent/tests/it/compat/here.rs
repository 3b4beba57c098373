//! Runs a case as a node does: the image is stored and mounted, and the spec is planned and given
//! to a shim.

use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use containers::grants::Grants;
use containers::shim::{Event, PodFds, Zygote};
use containers::userns::{self, IdMap};
use imagefs::{Image, Mounts, PackOptions, Store, Upper};
use netshim::ipam::PodAddr;
use netshim::podnet::{self, PodConfig};
use pods::plan::{Place, Plan};
use sched::{Claim, ClaimRecord, Spec};

use super::{Case, Observations, behaviours};

const LONG: Duration = Duration::from_secs(30);

pub(crate) struct Bed {
    dir: PathBuf,
    store: Store,
    mounts: Mounts,
    image: Image,
    zygote: Zygote,
    next: u32,
}

impl Bed {
    pub(crate) fn new(dir: &Path) -> Self {
        let layout = dir.join("layout");
        let options = PackOptions {
            reference: "compat:1".into(),
            keep_owners: true,
            ..PackOptions::default()
        };
        imagefs::pack(&dir.join("root"), &layout, &options).expect("pack");
        let store = Store::open(dir.join("store")).expect("store");
        let record = store.import(&layout, None, &mut |_| {}).expect("import");
        let image = store.get(&record.manifest_digest).expect("store").expect("image");
        let mounts = Mounts::new(dir.join("run")).expect("mounts");
        let zygote = Zygote::new(Path::new(env!("CARGO_BIN_EXE_quelead")));
        Self { dir: dir.to_owned(), store, mounts, image, zygote, next: 0 }
    }

    pub(crate) fn run(&mut self, case: &Case) -> Observations {
        let mut image = self.image.clone();
        image.config.user = case.user.to_owned();
        image.config.working_dir = case.workdir.to_owned();
        image.config.entrypoint.clone_from(&case.entrypoint);
        image.config.cmd.clone_from(&case.cmd);
        image.config.env.clone_from(&case.env);
        image.config.volumes =
            case.volumes.iter().map(|path| (path.clone(), Default::default())).collect();
        let text = format!(
            "app = \"compat\"\n{}\n[[container]]\nname = \"main\"\nimage = \"compat:1\"\nrestart = \"never\"\n{}\n",
            case.top, case.spec
        );
        let spec = Spec::parse(&text, case.name).unwrap_or_else(|e| panic!("{}: {e:?}", case.name));
        self.next += 1;
        let id = format!("compat{}", self.next);
        let map = IdMap::slot(std::process::id() % 10_000 + self.next).expect("slot");
        let userns = userns::create(map).expect("user namespace");
        let record = ClaimRecord {
            namespace: "default".into(),
            app: "compat".into(),
            id: id.clone(),
            ..ClaimRecord::default()
        };
        let plan = Plan {
            task: Default::default(),
            claim: Claim { id: id.clone(), spec: Arc::new(spec), record },
            dir: self.dir.join("pods").join(&id),
            addr: PodAddr { ip4: [10, 9, 9, 9].into(), ip6: "fd00::9".parse().expect("address") },
            slot: 1,
            place: Place {
                node: "n1".into(),
                address: [127, 0, 0, 1].into(),
                api_port: 7402,
                labels: Default::default(),
            },
            cgroups: None,
            grants: Arc::new(Grants::default()),
            disk: self.dir.clone(),
            values: Vec::new(),
            network_volumes: Default::default(),
            epoch: 0,
        };
        let container = plan.container_dir("main");
        for dir in [plan.info_dir(), container.clone()] {
            std::fs::create_dir_all(dir).expect("directory");
        }
        for file in ["hostname", "resolv.conf"] {
            std::fs::write(plan.dir.join(file), format!("{}\n", plan.hostname())).expect("file");
        }
        let upper = Upper::Tmpfs { size_bytes: 64 << 20 };
        let root =
            self.mounts.assemble(&self.store, &image, &container, upper, Some(userns.as_fd()));
        let root = root.expect("root").path;
        let pod = plan.pod_spec(&[Some((image, root))], &Default::default()).expect("plan");
        let netns = plan.owns_network().then(|| userns::network(userns.as_fd()).expect("network"));
        let net = podnet::create(&PodConfig {
            ip4: plan.addr.ip4,
            ip6: plan.addr.ip6,
            mtu: 1400,
            offload: false,
            multi_queue: false,
            low_ports: plan.low_ports(),
            resolver: true,
            netns: netns.map(Arc::new),
        })
        .expect("network");
        let fds = PodFds {
            netns: Some(net.netns.as_fd()),
            tun: Some(net.tun.as_fd()),
            userns: Some((userns.as_fd(), map)),
        };
        let mut shim = self.zygote.spawn(&pod, fds).expect("shim");
        let events = shim.wait(LONG, |e| matches!(e, Event::Stopped)).expect("events");
        let code = events.iter().find_map(|event| match event {
            Event::Exited { exit, .. } => Some(exit.shell_code()),
            _ => None,
        });
        if code.is_none() {
            println!("{}: {events:?}", case.name);
        }
        let log = std::fs::read(plan.dir.join("logs/main.log")).unwrap_or_default();
        let mut output = Vec::new();
        let lines = log.split(|b| *b == b'\n').filter_map(containers::log::parse);
        for line in lines.filter(|line| line.stream == containers::log::Stream::Stdout) {
            output.extend_from_slice(line.text);
            if !line.partial {
                output.push(b'\n');
            }
        }
        let _ = shim.quit();
        shim.wait(LONG, |e| matches!(e, Event::Gone)).expect("gone");
        while !shim.reap() {
            std::thread::yield_now();
        }
        self.mounts.release(&container).expect("release");
        behaviours(case, &String::from_utf8_lossy(&output), code)
    }
}
