//! Random edits of a Compose file, each deployed to a model of the flock: a file that Docker would
//! show twice is in one place, and different files are in different places.

use sched::Owner;

use super::*;

const SEEDS: u64 = 150;
const EDITS: usize = 12;
const SOURCES: [&str; 16] = [
    "data",
    "db_data",
    "db-data",
    "DB.data",
    "fixed",
    "./data",
    "./data/a",
    "./data/a/b",
    "./data/b",
    "./data_a",
    "./data-a",
    "./x/data",
    "./x",
    "./Data",
    "../data",
    "../data/a",
];
const VOLUMES: &str = "volumes: { data: , db_data: , db-data: , DB.data: , fixed: { name: data } }";
/// Files that each mount is searched for.
const FILES: [&str; 5] = ["f", "a/f", "a/b/f", "b/f", "data/f"];

struct Random(u64);

impl Random {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = sched::hash::stable(&[&self.0.to_le_bytes()]);
        (self.0 % bound as u64) as usize
    }
}

struct Service {
    name: String,
    replicas: usize,
    /// The nth is mounted at `/mN`.
    sources: Vec<&'static str>,
}

fn edit(services: &mut Vec<Service>, name: String, random: &mut Random) {
    let source = SOURCES[random.below(SOURCES.len())];
    let (one, other) = (random.below(services.len().max(1)), random.below(services.len().max(1)));
    match if services.len() < 2 { 0 } else { random.below(8) } {
        0 => services.insert(one, Service { name, replicas: 1, sources: vec![source] }),
        1 => drop(services.remove(one)),
        2 => services[one].name = name,
        3 => services.swap(one, other),
        4 => services[one].replicas = random.below(4),
        5 => services[one].sources = vec![source],
        _ => services[one].sources.insert(0, source),
    }
}

fn file(services: &[Service]) -> String {
    let service = |Service { name, replicas, sources }: &Service| {
        let mounts = sources.iter().enumerate().map(|(n, source)| format!("\"{source}:/m{n}\""));
        let mounts = mounts.collect::<Vec<_>>().join(", ");
        format!("  {name}: {{ image: i, scale: {replicas}, volumes: [{mounts}] }}\n")
    };
    format!("services:\n{}{VOLUMES}", services.iter().map(service).collect::<String>())
}

/// The volume that a path of the container leads to, and the path in it.
fn resolve(spec: &Spec, path: &Path) -> (Owner, PathBuf) {
    let mounts = spec.containers[0].mounts.iter().filter(|mount| path.starts_with(&mount.path));
    let mount = mounts.max_by_key(|mount| mount.path.len()).unwrap();
    let (owner, _) = spec.named_volumes().find(|(_, entry)| entry.name == mount.volume).unwrap();
    let root = Path::new(mount.subpath.as_deref().unwrap_or_default());
    (owner, root.join(path.strip_prefix(&mount.path).unwrap()))
}

#[test]
fn no_edit_moves_or_merges_files() {
    let (mut subpaths, mut inner_mounts) = (0, 0);
    for seed in 0..SEEDS {
        let (mut random, mut services, mut flock) = (Random(seed), Vec::new(), Flock::default());
        let (mut places, mut files) = (BTreeMap::new(), BTreeMap::new());
        let mut history = String::new();
        for step in 0..EDITS {
            for count in 0..=random.below(3) {
                edit(&mut services, format!("s{step}-{count}"), &mut random);
            }
            let text = file(&services);
            history.push_str(&format!("{text}\n---\n"));
            let done = in_flock(&text, &flock, &[]).unwrap_or_else(|e| panic!("{history}{e}"));
            flock.specs = services.iter().map(|service| done.spec(&service.name)).collect();
            for (service, spec) in services.iter().zip(&flock.specs) {
                flock.named.extend(spec.named_volumes().map(|(owner, _)| owner));
                let mounts = &spec.containers[0].mounts;
                subpaths += mounts.iter().filter(|mount| mount.subpath.is_some()).count();
                inner_mounts += mounts.len() - service.sources.len();
                for (n, source) in service.sources.iter().enumerate() {
                    for name in FILES {
                        let file = format!("{source}/{name}");
                        let place = resolve(spec, Path::new(&format!("/m{n}/{name}")));
                        let known = places.entry(file.clone()).or_insert(place.clone());
                        assert_eq!(*known, place, "seed {seed}: {file} moved\n{history}");
                        let known = files.entry(place).or_insert(file.clone());
                        assert_eq!(*known, file, "seed {seed}: two files are one\n{history}");
                    }
                }
            }
        }
    }
    assert!(subpaths > 50 && inner_mounts > 50, "too few nested: {subpaths}, {inner_mounts}");
}
