//! Runs the tutorial and the guides as they are printed, each in one shell beside its own machines.
//!
//! A block of `sh` is run. A block of `text` is an excerpt of the output of the one before it. Any
//! other block is a file, whose name is the comment in its first line. `manual/lab.sh` provides
//! what a page expects its reader to have, and checks what the page has led to.

use std::path::Path;

use crate::scheduled_backups::fixtures::{CREDENTIALS, restic_root, s3_at};
use crate::support::{CommandOutput, QUELEA, eventually};
use crate::systemd::build_deb;
use crate::up::Machines;

const CLONE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
/// Printed before the output of each step.
const SEPARATOR: &str = "--- next step ---";

/// A block of commands, and the excerpt of its output that follows it.
struct Step<'a> {
    script: String,
    excerpt: &'a str,
}

fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::<Step>::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", script) => steps.push(Step { script: script.into(), excerpt: "" }),
            ("text", excerpt) => steps.last_mut().unwrap().excerpt = excerpt,
            (_, file) => {
                let name = file.lines().next().and_then(|line| line.strip_prefix("# "));
                let name = name.unwrap_or_else(|| panic!("this block has no file name:\n{file}"));
                steps.push(Step { script: format!("cat >{name} <<'EOF'\n{file}EOF"), excerpt: "" });
            }
        }
    }
    steps
}

fn single_spaced(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn boot(test: &str, count: usize) -> Machines {
    let mut machines = Machines::new(test);
    (1..=count).for_each(|number| machines.boot(&format!("n{number}")));
    for number in 1..=count {
        eventually("the machine accepts SSH", || machines.on(number, "echo up") == "up\n");
    }
    machines
}

/// Runs a script with the functions of `lab.sh` in an empty directory, and returns its output.
fn in_lab(machines: &Machines, script: &str) -> String {
    let empty = machines.flock.dir.join("empty");
    std::fs::create_dir(&empty).unwrap();
    let script = format!(". \"$CLONE/tools/tests/flock/manual/lab.sh\"\n{script}");
    let mut shell = machines.command("bash");
    shell.args(["-c", &script]).current_dir(empty).env("CLONE", CLONE).envs(CREDENTIALS);
    let CommandOutput { code, out, err } = shell.output().unwrap().into();
    println!("{out}{err}");
    assert_eq!(code, 0, "a command has failed");
    out
}

fn follow(machines: &Machines, page: &str) {
    let text = std::fs::read_to_string(format!("{CLONE}/docs/{page}.md")).unwrap();
    let steps = steps(&text);
    assert!(steps.iter().any(|step| !step.excerpt.is_empty()), "{page} shows no output");
    let mut parts = vec![format!("before {page}")];
    parts.extend(steps.iter().map(|step| step.script.clone()));
    parts.push(format!("after {page}"));
    let output = in_lab(machines, &parts.join(&format!("\necho '{SEPARATOR}'\n")));
    assert_eq!(output.split(SEPARATOR).count(), parts.len(), "the shell has ended early");
    for (Step { script, excerpt }, output) in steps.iter().zip(output.split(SEPARATOR).skip(1)) {
        for line in excerpt.lines() {
            let is_printed = single_spaced(output).contains(&single_spaced(line));
            assert!(is_printed, "{line:?} is not in the output of:\n{script}");
        }
    }
}

fn follow_beside_s3(machines: &Machines, page: &str) {
    let _storage = s3_at(&machines.flock, &machines.flock.dir.join("s3"), "10.0.0.1");
    restic_root(&machines.flock);
    follow(machines, page);
}

#[test]
fn the_tutorial_works_as_printed() {
    follow_beside_s3(&boot("tutorial", 3), "start/tutorial");
}

#[test]
fn a_compose_host_moves_with_its_data() {
    follow(&boot("guide-compose", 3), "guides/from-compose");
}

#[test]
fn manifests_run_and_are_rolled_back() {
    follow(&boot("guide-manifests", 3), "guides/from-kubernetes");
}

#[test]
fn a_recovery_is_rehearsed_on_a_spare_machine() {
    follow_beside_s3(&boot("guide-recovery", 4), "guides/recovery");
}

#[test]
fn a_limited_key_deploys_from_git() {
    follow(&boot("guide-git", 3), "guides/git-and-ci");
}

#[test]
fn a_team_gets_its_service_as_an_app() {
    follow(&boot("guide-team", 3), "guides/team");
}

#[test]
fn curl_and_a_generated_client_deploy_through_a_systemd_unit() {
    follow(&boot("guide-http", 3), "guides/http-api");
}

#[test]
fn an_alert_and_the_metrics_arrive() {
    follow(&boot("guide-alerts", 3), "guides/alerts-and-metrics");
}

#[test]
fn an_upgrade_restarts_no_pod() {
    follow(&boot("guide-upgrade", 3), "guides/upgrade");
}

#[test]
fn a_signed_repository_installs_and_upgrades_and_altered_files_are_refused() {
    let machines = boot("repository", 2);
    let (dir, tree) = (&machines.flock.dir, machines.flock.dir.join("tree"));
    std::fs::create_dir_all(tree.join("usr/bin")).unwrap();
    std::fs::copy(QUELEA, tree.join("usr/bin/quelea")).unwrap();
    let quelead = std::fs::read(Path::new(QUELEA).with_file_name("quelead")).unwrap();
    // Trailing bytes tell the builds apart.
    for (version, mark) in [(1, ""), (2, "two")] {
        let deb = dir.join(format!("quelea_{version}_all.deb"));
        build_deb(&tree, version, &[&quelead, mark.as_bytes()].concat(), &deb);
    }
    in_lab(&machines, ". \"$CLONE/tools/tests/flock/manual/repository.sh\"");
}
