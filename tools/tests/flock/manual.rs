//! Runs the tutorial and the guides as they are printed, each in one shell beside its own machines.

mod examples;
mod page;

use std::path::Path;

use self::page::Page;
use crate::scheduled_backups::fixtures::{CREDENTIALS, restic_root, s3_at};
use crate::support::{CommandOutput, QUELEA, eventually};
use crate::systemd::build_deb;
use crate::up::Machines;

const CLONE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

pub(crate) fn boot(test: &str, count: usize) -> Machines {
    let mut machines = Machines::new(test);
    (1..=count).for_each(|number| machines.boot(&format!("n{number}")));
    for number in 1..=count {
        eventually("the machine accepts SSH", || machines.on(number, "echo up") == "up\n");
    }
    machines
}

/// Runs a script with the functions of `lab.sh` in an empty directory, and returns its output.
pub(crate) fn in_lab(machines: &Machines, script: &str) -> String {
    let empty = machines.flock.dir.join("empty");
    std::fs::create_dir(&empty).unwrap();
    let script = format!(". \"$CLONE/tools/tests/flock/manual/lab.sh\"\n{script}");
    let mut shell = machines.command("bash");
    shell.args(["-c", &script]).current_dir(empty).env("CLONE", CLONE).envs(CREDENTIALS);
    shell.env("MACHINES", machines.pids());
    let CommandOutput { code, out, err } = shell.output().unwrap().into();
    println!("{out}{err}");
    assert_eq!(code, 0, "a command has failed");
    out
}

fn follow(machines: &Machines, page: &str) {
    let page = Page::read(CLONE, page).unwrap();
    page.check(&in_lab(machines, &page.script())).unwrap();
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
fn a_chart_of_redis_is_updated_and_drained() {
    follow(&boot("guide-chart", 3), "guides/clustered-database");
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
fn a_rack_is_maintained_and_lost() {
    follow(&boot("guide-racks", 0), "guides/rack-maintenance");
}

#[test]
fn servers_at_three_providers_and_an_office_form_one_flock() {
    follow(&boot("guide-providers", 4), "guides/providers");
}

/// The QEMU scenario `debian_repository` does the same with apt.
#[test]
fn the_script_installs_a_signed_tarball_and_refuses_an_altered_one() {
    let machines = boot("repository", 1);
    let (dir, tree) = (&machines.flock.dir, machines.flock.dir.join("tree"));
    std::fs::create_dir_all(tree.join("usr/bin")).unwrap();
    std::fs::copy(QUELEA, tree.join("usr/bin/quelea")).unwrap();
    let quelead = std::fs::read(Path::new(QUELEA).with_file_name("quelead")).unwrap();
    // Trailing bytes tell the builds apart.
    for (version, mark) in [(1, ""), (2, "two")] {
        let deb = dir.join(format!("quelea_{version}_all.deb"));
        build_deb(&tree, version, &[&quelead, mark.as_bytes()].concat(), &deb);
    }
    in_lab(
        &machines,
        r#". "$CLONE/tools/tests/flock/manual/repository.sh"
        serve_releases 10.0.0.1
        by_tarball() { ssh root@10.0.0.11 sh -s -- --tarball <install.sh; }
        offer forged
        is_refused by_tarball 'not signed'
        offer altered
        is_refused by_tarball checksum
        ssh root@10.0.0.11 '! test -e /usr/bin/quelead'
        offer second
        by_tarball
        [ "$(ssh root@10.0.0.11 tail -c 3 /usr/bin/quelead)" = two ]"#,
    );
}
