//! Containers behave as under podman. Each case runs through this node's own path from image and
//! spec to pod, and under crun and runc with the `config.json` that podman wrote
//! (`tools/examples/record_podman.rs`).
//!
//! `cargo xtask compat` runs it and prints all comparisons. A behaviour that differs from both must
//! be listed in `docs/reference/defaults.md`, with the key that enables it or the risk that forbids
//! it.

mod cases;
mod here;
mod peer;

use cases::Case;
use compact::{BTreeMap, BTreeSet};

/// A container's output: the value of each behaviour.
type Observations = BTreeMap<String, String>;

/// The most behaviours that may differ by design.
const DIFFERENT_MAX: usize = 12;

/// Parses lines of a name and a value. The exit code is a behaviour too.
fn behaviours(case: &Case, output: &str, code: Option<i32>) -> Observations {
    let lines = output.lines().map(|line| line.trim_end_matches('\r'));
    let pairs =
        lines.filter_map(|line| line.split_once(' ').or((!line.is_empty()).then_some((line, ""))));
    let mut said: Observations = pairs
        .map(|(name, value)| (format!("{}/{name}", case.name), value.trim().to_owned()))
        .collect();
    let end = match code {
        Some(code) => format!("code {code}"),
        None => "does not start".to_owned(),
    };
    said.insert(format!("{}/ends", case.name), end);
    said
}

/// A file of this source tree.
fn source(path: &str) -> String {
    let path = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}

/// The behaviours in the table of differences; `*` matches anything.
fn documented() -> Vec<String> {
    let text = source("../docs/reference/defaults.md");
    let section = text.lines().skip_while(|line| *line != "## Differences from podman");
    let rows = section.filter_map(|line| line.strip_prefix("| `"));
    rows.filter_map(|row| Some(row.split_once("` |")?.0.to_owned())).collect()
}

fn means(pattern: &str, name: &str) -> bool {
    pattern.split("`, `").any(|one| match one.split_once('*') {
        Some((before, after)) => {
            name.len() >= before.len() + after.len()
                && name.starts_with(before)
                && name.ends_with(after)
        }
        None => one == name,
    })
}

#[test]
fn volumes_of_an_image_are_writable_in_a_read_only_root() {
    if !nix::unistd::geteuid().is_root() {
        return skip::because("compat", "needs root");
    }
    let dir = std::env::temp_dir().join(format!("quelea-volumes-{}", std::process::id()));
    std::fs::create_dir_all(dir.join("root")).expect("directory");
    cases::fill(&dir.join("root")).expect("the image's files; busybox has to be installed, static");
    let look = "touch /srv/www/x; echo there $? $(ls /srv/www); touch /new/x; echo new $?; touch /srv/x 2>/dev/null; echo root $?; \
        touch /run/x; echo through-link $?";
    let case = Case {
        volumes: ["/srv/www", "/new", "/var/run"].map(str::to_owned).into(),
        spec: "read_only = true".to_owned(),
        ..cases::script("volume/own", look)
    };
    let said = here::Bed::new(&dir).run(&case);
    std::fs::remove_dir_all(&dir).expect("clean up");
    let said: Vec<String> = said.iter().map(|(name, value)| format!("{name} {value}")).collect();
    let expected = ["ends code 0", "new 0", "root 1", "there 0 here x", "through-link 0"];
    assert_eq!(said, expected.map(|line| format!("volume/own/{line}")));
}

#[test]
fn containers_behave_as_podmans_do() {
    if !nix::unistd::geteuid().is_root() {
        return skip::because("compat", "needs root");
    }
    let dir = std::env::temp_dir().join(format!("quelea-compat-{}", std::process::id()));
    let _ = std::fs::remove_dir_all(&dir);
    std::fs::create_dir_all(dir.join("root")).expect("directory");
    cases::fill(&dir.join("root")).expect("the image's files; busybox has to be installed, static");
    let cases = cases::all();
    let only = std::env::var("QUELEA_COMPAT").unwrap_or_default();
    let cases: Vec<Case> = cases.into_iter().filter(|case| case.name.starts_with(&only)).collect();
    // Each half keeps one processor busy.
    let (ours, peers) = std::thread::scope(|scope| {
        let peers = scope.spawn(|| {
            let bed = peer::Bed::new(&dir);
            let run = |case: &Case| ["crun", "runc"].map(|who| bed.run(who, case));
            cases.iter().map(run).collect::<Vec<[Observations; 2]>>()
        });
        let mut bed = here::Bed::new(&dir);
        let ours: Vec<Observations> = cases.iter().map(|case| bed.run(case)).collect();
        (ours, peers.join().expect("crun and runc"))
    });
    std::fs::remove_dir_all(&dir).expect("clean up");

    let rows = documented();
    let (mut wrong, mut used, mut groups) = (Vec::new(), BTreeSet::new(), BTreeMap::new());
    for (said, [crun, runc]) in ours.iter().zip(&peers) {
        let names: BTreeSet<&String> = said.keys().chain(crun.keys()).chain(runc.keys()).collect();
        for name in names {
            let of =
                |said: &Observations| said.get(name).cloned().unwrap_or_else(|| "-".to_owned());
            let (here, crun, runc) = (of(said), of(crun), of(runc));
            *groups.entry(name.split('/').next().unwrap_or_default().to_owned()).or_insert(0) += 1;
            let same = here == crun || here == runc;
            println!(
                "{} {name}: {here}{}",
                if same { "same" } else { "DIFFERENT" },
                if same { String::new() } else { format!(" | crun: {crun} | runc: {runc}") }
            );
            match rows.iter().position(|row| means(row, name)) {
                _ if same => {}
                Some(row) => drop(used.insert(row)),
                None => wrong.push(format!("{name}: {here} | crun: {crun} | runc: {runc}")),
            }
        }
    }
    let count: usize = groups.values().sum();
    println!(
        "{count} behaviours compared: {groups:?}; {} wrong, {} different by design",
        wrong.len(),
        used.len()
    );
    assert!(wrong.is_empty(), "{} wrong:\n{}", wrong.len(), wrong.join("\n"));
    if only.is_empty() {
        assert!(
            count >= 150 && groups.len() >= 12 && groups.values().all(|n| *n >= 8),
            "too little is compared"
        );
        let idle: Vec<&String> = rows
            .iter()
            .enumerate()
            .filter(|(n, _)| !used.contains(n))
            .map(|(_, row)| row)
            .collect();
        assert!(
            idle.is_empty(),
            "docs/reference/defaults.md names what is no difference: {idle:?}"
        );
        assert!(rows.len() <= DIFFERENT_MAX, "{} differences", rows.len());
    }
}
