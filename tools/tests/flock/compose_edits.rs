//! Random edits of a Compose file: every mount of a volume shows all files written to it before.
//!
//! `QUELEA_EDITS` sets the number of edits and `QUELEA_EDITS_SEED` the seed. A failure prints both.

use compact::BTreeMap;

use crate::support::{Flock, eventually};

/// The two directories have the same last component.
const VOLUMES: [&str; 6] = ["data", "up_loads", "cache", "./a/state", "./b/state", "./files"];
const PATHS: [&str; 4] = ["/data", "/srv", "/var/a", "/var/b"];
const SERVICES_MAX: usize = 4;
const EDIT_KINDS: usize = 7;

/// SplitMix64, so that a seed means the same edits in every build.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % bound as u64) as usize
    }

    fn mount(&mut self) -> Mount {
        Mount { volume: VOLUMES[self.below(VOLUMES.len())], read_only: self.below(4) == 0 }
    }
}

#[derive(Clone, Copy)]
struct Mount {
    volume: &'static str,
    read_only: bool,
}

#[derive(Clone)]
struct Service {
    name: String,
    replicas: usize,
    /// By path in the container.
    mounts: BTreeMap<&'static str, Mount>,
}

impl Service {
    fn volumes(&self) -> Vec<String> {
        let mode = |mount: &Mount| if mount.read_only { "ro" } else { "rw" };
        self.mounts.iter().map(|(path, m)| format!("{}:{path}:{}", m.volume, mode(m))).collect()
    }

    fn writes(&self) -> bool {
        self.mounts.values().any(|mount| !mount.read_only)
    }
}

fn compose_file(services: &[Service]) -> String {
    let mut text = "name: shop\nvolumes: { data: , up_loads: , cache: }\nservices:\n".to_owned();
    for service in services {
        let Service { name, replicas, .. } = service;
        let volumes = service.volumes();
        text += &format!(
            "  {name}:\n    image: tools\n    command: /bin/hello\n    restart: always\n    \
             deploy: {{ replicas: {replicas} }}\n    environment: {{ MOUNTS: '{}' }}\n    \
             volumes: {volumes:?}\n",
            volumes.join(",")
        );
    }
    text
}

/// Makes one edit. Returns the old name of a renamed service that writes to a volume.
fn edit(
    services: &mut Vec<Service>,
    random: &mut Random,
    kind: usize,
    name: String,
) -> Option<String> {
    let (index, path) = (random.below(services.len()), PATHS[random.below(PATHS.len())]);
    match kind {
        0 if services.len() < SERVICES_MAX => {
            let mut mounts = services[index].mounts.clone();
            mounts.insert(path, random.mount());
            services.insert(random.below(services.len()), Service { name, replicas: 1, mounts });
        }
        1 => {
            let old = std::mem::replace(&mut services[index].name, name);
            return services[index].writes().then_some(old);
        }
        2 => services.rotate_left(1),
        3 => services[index].replicas = services[index].replicas % 3 + 1,
        4 => {
            let mounts = &mut services[index].mounts;
            let old = mounts.keys().next().copied().unwrap_or(path);
            mounts.insert(old, random.mount());
            mounts.insert(path, random.mount());
        }
        5 => {
            let mounts = &mut services[index].mounts;
            let first = mounts.pop_first().filter(|_| random.below(2) == 0);
            mounts.extend(first.map(|(_, mount)| (path, mount)));
        }
        _ if services.len() > 1 => drop(services.remove(index)),
        _ => {}
    }
    None
}

/// The flock, and what its volumes must contain.
struct Model {
    flock: Flock,
    /// By volume, the lines of its files in the order of their names.
    contents: BTreeMap<&'static str, String>,
    files: usize,
    refusals: usize,
}

impl Model {
    fn deploy(&mut self, services: &[Service]) {
        let file = self.flock.file("compose.yaml", &compose_file(services));
        let before = self.generations();
        let said = self.flock.say(&["run", &file, "--detach"]);
        if said.code != 0 {
            assert!(said.err.contains("--force new-volumes"), "{}", said.err);
            let is_old = |(app, now): (&String, &u64)| before.get(app) == Some(now);
            assert!(self.generations().iter().all(is_old), "a refusal changes nothing");
            self.refusals += 1;
            self.flock.ok(&["run", &file, "--detach", "--force", "new-volumes"]);
        }
    }

    fn generations(&self) -> BTreeMap<String, u64> {
        let ps = self.flock.json(&["ps"]);
        let entry = |app: &serde_json::Value| {
            (app["app"].as_str().unwrap().to_owned(), app["generation"].as_u64().unwrap())
        };
        ps["apps"].as_array().unwrap().iter().map(entry).collect()
    }

    /// Reads every mount of a replica, and adds a file to each writable one.
    fn visit(&mut self, service: &Service, slot: usize) {
        let pod = format!("shop/{}.{slot}", service.name);
        // A pod of the previous version has other mounts.
        let mut script = format!("[ \"$MOUNTS\" = '{}' ] || exit 9\n", service.volumes().join(","));
        let (mut expected, mut writes) = (String::new(), String::new());
        let known = self.contents.clone();
        for (path, mount) in &service.mounts {
            script += &format!("echo {path}; /bin/cat {path}/file-* 2>&-\n");
            expected += &format!("{path}\n{}", known.get(mount.volume).map_or("", String::as_str));
            if !mount.read_only {
                self.files += 1;
                let line = format!("{} {}", mount.volume, self.files);
                writes += &format!("echo {line} >{path}/file-{:06} || exit\n", self.files);
                *self.contents.entry(mount.volume).or_default() += &format!("{line}\n");
            }
        }
        let guard = script.lines().next().unwrap().to_owned();
        let run = |script: String| {
            let mut out = String::new();
            eventually(&format!("{pod} runs its new version"), || {
                let said = self.flock.say(&["exec", &pod, "--", "/bin/sh", "-c", &script]);
                out = said.out;
                said.code == 0
            });
            out
        };
        assert_eq!(run(script + "true"), expected, "the files that {pod} sees");
        run(format!("{guard}\n{writes}"));
    }
}

fn variable(name: &str, default: u64) -> u64 {
    std::env::var(name).map_or(default, |value| value.parse().unwrap())
}

#[test]
fn every_mount_shows_the_files_written_before_an_edit() {
    let edits = variable("QUELEA_EDITS", EDIT_KINDS as u64) as usize;
    let seed = variable("QUELEA_EDITS_SEED", 1);
    println!("replay with QUELEA_EDITS={edits} QUELEA_EDITS_SEED={seed}");
    let flock = Flock::up("edits", 2);
    flock.import_tools();
    let mut model = Model { flock, contents: BTreeMap::new(), files: 0, refusals: 0 };
    let mut random = Random(seed);
    let service = |name: &str, volume| {
        let mounts = [("/data", volume), ("/srv", "up_loads")];
        let mounts = mounts.map(|(path, volume)| (path, Mount { volume, read_only: false }));
        Service { name: name.into(), replicas: 1, mounts: mounts.into() }
    };
    let mut services = vec![service("db", "./a/state"), service("web", "./b/state")];
    for step in 0..=edits {
        // A short run makes each kind of edit once.
        let kind = if step <= EDIT_KINDS { step.wrapping_sub(1) } else { random.below(EDIT_KINDS) };
        let renamed = match step {
            0 => None,
            _ => edit(&mut services, &mut random, kind, format!("s{step}")),
        };
        println!("--- edit {step}\n{}", compose_file(&services));
        model.deploy(&services);
        if let Some(old) = renamed {
            let pods = model.flock.pods("n1", &format!("shop/{old}"));
            assert!(pods.is_empty(), "{old} still runs beside its successor: {pods:?}");
        }
        for service in &services {
            (0..service.replicas).for_each(|slot| model.visit(service, slot));
        }
        let is_orphan = |app: &String| services.iter().all(|service| service.name != *app);
        for orphan in model.generations().into_keys().filter(is_orphan) {
            model.flock.ok(&["rm", &format!("shop/{orphan}"), "--detach"]);
        }
    }
    println!("{edits} edits, {} files, {} edits needed --force", model.files, model.refusals);
}
