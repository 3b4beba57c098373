//! Runs the commands of `docs/tutorial.md` as they are printed.
//!
//! No registry is reachable, so each flock is given images with the tutorial's names as soon as it
//! is up: `hello` stands in for the web servers, and Debian's PostgreSQL for the official image.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::scheduled_backups::fixtures::{CREDENTIALS, restic_root, s3_at};
use crate::support::{CommandOutput, eventually};
use crate::up::{Machines, run};

const PAGE: &str = include_str!("../../../docs/tutorial.md");

const POSTGRES_ENTRYPOINT: &str = r#"#!/bin/sh
set -e
[ -s "$PGDATA/PG_VERSION" ] || initdb --no-sync --locale=C --pwfile="$POSTGRES_PASSWORD_FILE"
exec postgres -c listen_addresses='*'
"#;

/// A block of commands, and the excerpt of its output that follows it.
struct Step<'a> {
    script: &'a str,
    excerpt: &'a str,
}

fn steps(page: &str) -> Vec<Step<'_>> {
    let mut steps = Vec::<Step>::new();
    for block in page.split("```").skip(1).step_by(2) {
        match block.split_once('\n').unwrap() {
            ("sh", script) => steps.push(Step { script, excerpt: "" }),
            ("text", excerpt) => steps.last_mut().unwrap().excerpt = excerpt,
            (language, _) => panic!("a block of {language:?} would not be checked"),
        }
    }
    steps
}

fn single_spaced(text: &str) -> String {
    Vec::from_iter(text.split_whitespace()).join(" ")
}

fn import(machines: &Machines, root: &str, tag: &str, options: &str) {
    let image = machines.flock.path(&format!("{}.oci", tag.replace([':', '/'], "-")));
    let pack = ["image", "pack", root, "--out", &image, "--tag", tag];
    machines.ok(&Vec::from_iter(pack.into_iter().chain(options.split(' '))));
    machines.ok(&["image", "import", &image]);
}

fn import_web_server(machines: &Machines, tag: &str, port: u16) {
    let root = machines.flock.path("web");
    std::fs::create_dir_all(&root).unwrap();
    let hello = machines.flock.program().with_file_name("hello");
    std::fs::copy(hello, Path::new(&root).join("hello")).unwrap();
    import(machines, &root, tag, &format!("--entrypoint /hello --env PORT={port}"));
}

fn import_postgres(machines: &Machines) {
    let root = machines.flock.path("postgres");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../images/examples/postgres-root.sh");
    run("sh", &format!("{script} {root}"));
    run("install", &format!("-d -m 1777 {root}/dump {root}/var/run/postgresql"));
    let entrypoint = Path::new(&root).join("entrypoint");
    std::fs::write(&entrypoint, POSTGRES_ENTRYPOINT).unwrap();
    std::fs::set_permissions(entrypoint, std::fs::Permissions::from_mode(0o755)).unwrap();
    let options = "--entrypoint /entrypoint --user postgres --env PATH=/pg:/bin";
    import(machines, &root, "postgres:17", options);
}

#[test]
fn the_tutorial_works_as_printed() {
    let mut machines = Machines::new("tutorial");
    for name in ["n1", "n2", "n3"] {
        machines.boot(name);
    }
    for number in 1..=3 {
        eventually("the machine accepts SSH", || machines.on(number, "echo up") == "up\n");
    }
    let _storage = s3_at(&machines.flock, &machines.flock.dir.join("s3"), "10.0.0.1");
    restic_root(&machines.flock);
    let empty = machines.flock.dir.join("empty");
    std::fs::create_dir(&empty).unwrap();
    let steps = steps(PAGE);
    assert!(steps.len() > 10, "the page has only {} blocks of commands", steps.len());
    for Step { script, excerpt } in steps {
        let mut shell = machines.command("bash");
        shell.args(["-e", "-o", "pipefail", "-c", script]).current_dir(&empty).env("no_proxy", "*");
        let CommandOutput { code, out, err } = shell.envs(CREDENTIALS).output().unwrap().into();
        println!("{script}{err}{out}");
        assert_eq!(code, 0, "these commands failed:\n{script}");
        for line in excerpt.lines() {
            assert!(
                single_spaced(&out).contains(&single_spaced(line)),
                "no {line:?} in the output"
            );
        }
        if script.contains("quelea dev --detach") {
            import_web_server(&machines, "nginx", 80);
        } else if script.contains("quelea up ") {
            import_postgres(&machines);
            import(
                &machines,
                &machines.flock.path("restic"),
                "restic/restic:0.18.1",
                "--env PATH=/bin",
            );
            import_web_server(&machines, "adminer", 8080);
        }
    }
}
