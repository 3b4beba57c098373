//! Stacks of release 5157855, whose volumes were all local, get named volumes.
//!
//! The stacks are deployed as the specs which that release generated. With `QUELEA_RELEASE=DIR`,
//! its own `quelea` and `quelead` in DIR deploy the Compose files, and the nodes are then upgraded.

use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use records::Submission;
use tools::ops::app::deployment::newest;
use tools::ops::app::submit::submit;
use tools::ops::context::{Context, Target};
use tools::ops::report::Silent;

use crate::support::{Flock, QUELEA, eventually};

/// A Compose service with volumes, each mounted at `/NAME`.
#[derive(Clone, Copy)]
struct Service {
    name: &'static str,
    volumes: &'static [&'static str],
    replicas: u32,
    port: Option<u16>,
}

fn service(name: &'static str, volumes: &'static [&'static str]) -> Service {
    Service { name, volumes, replicas: 1, port: None }
}

fn compose_file(flock: &Flock, project: &str, services: &[Service]) -> String {
    let mut text = format!("name: {project}\nvolumes: {{ data: , files: }}\nservices:\n");
    for (index, Service { name, volumes, replicas, port }) in services.iter().enumerate() {
        let volumes: Vec<String> = volumes.iter().map(|v| format!("{v}:/{v}")).collect();
        let ports = port.map(|port| format!("    ports: ['{port}:{}']\n", 8080 + index));
        text += &format!(
            "  {name}:\n    image: tools\n    command: [/bin/sh, -c, '{IDLE}']\n    \
             restart: always\n    deploy: {{ replicas: {replicas} }}\n    \
             volumes: {volumes:?}\n{}",
            ports.unwrap_or_default()
        );
    }
    flock.file(&format!("{project}.yaml"), &text)
}

/// A program that ends at once when it is stopped, and listens on no port.
const IDLE: &str = "trap exit TERM; /bin/sleep 9999 & wait";

/// The spec of the release for services that share their volumes: one pod, named after the first.
fn merged_spec(project: &str, services: &[Service]) -> String {
    let Service { name, replicas, volumes, .. } = services[0];
    let mut text = format!("app = \"{project}/{name}\"\nreplicas = {replicas}\n");
    for volume in volumes {
        text += &format!("[[volume]]\nname = \"{volume}\"\nkind = \"local\"\n");
    }
    for (index, Service { name, volumes, port, .. }) in services.iter().enumerate() {
        let mounts = volumes.iter().map(|v| format!("{{ volume = \"{v}\", path = \"/{v}\" }}"));
        text += &format!(
            "[[container]]\nname = \"{name}\"\nimage = \"tools\"\n\
             command = [\"/bin/sh\", \"-c\", \"{IDLE}\"]\nmounts = [{}]\n",
            mounts.collect::<Vec<_>>().join(", ")
        );
        if let Some(port) = port {
            text += &format!("[[publish]]\nport = {port}\nto = {}\n", 8080 + index);
        }
    }
    text
}

/// Returns an upgraded flock with these projects, each one pod of the release. Every volume has a
/// file `mark` with the name of its replica.
fn upgraded_flock(test: &str, nodes: u8, projects: &[(&str, Vec<Service>)]) -> Flock {
    let flock = Flock::named(test);
    let release = std::env::var_os("QUELEA_RELEASE").map(PathBuf::from);
    let programs = release.as_deref().map(|_| flock.dir.join("release"));
    if let (Some(from), Some(to)) = (&release, &programs) {
        std::fs::create_dir(to).unwrap();
        for program in ["quelea", "quelead"] {
            std::fs::copy(from.join(program), to.join(program)).unwrap();
        }
    }
    let quelea = programs.as_ref().map_or(QUELEA.into(), |dir| dir.join("quelea"));
    let old = |args: &[&str]| testkit::output(flock.of(Command::new(&quelea).args(args))).unwrap();
    old(&["dev", "--nodes", &nodes.to_string(), "--detach"]);
    old(&["image", "import", &flock.pack_tools()]);
    for (project, services) in projects {
        let file = match release {
            Some(_) => compose_file(&flock, project, services),
            None => flock.file("old.toml", &merged_spec(project, services)),
        };
        old(&["run", &file, "--detach"]);
        if release.is_none() {
            forget_project(&flock, project, services[0].name);
        }
    }
    for (project, services) in projects {
        let Service { name, volumes, replicas, .. } = services[0];
        for pod in (0..replicas).map(|slot| format!("{project}/{name}.{slot}")) {
            let writes = volumes.iter().map(|volume| format!("echo {pod} >/{volume}/mark"));
            let script = writes.collect::<Vec<_>>().join(" && ");
            eventually(&format!("{pod} runs"), || {
                flock.say(&["exec", &pod, "--", "/bin/sh", "-c", &script]).code == 0
            });
        }
    }
    if let Some(dir) = programs {
        std::fs::copy(Path::new(QUELEA).with_file_name("quelead"), dir.join("next")).unwrap();
        std::fs::rename(dir.join("next"), dir.join("quelead")).unwrap();
        for node in (1..=nodes).map(|n| format!("n{n}")) {
            // No app is stopped for a migration that an old node would refuse.
            let (project, services) = &projects[0];
            let said = flock.say(&["run", &compose_file(&flock, project, services)]);
            assert!(said.code == 1 && !said.err.contains("stopped"), "{}", said.err);
            flock.ok(&["dev", "kill", &node]);
            flock.ok(&["dev", "start", &node]);
            await_nodes(&flock);
        }
    }
    flock
}

/// Signs an app again as the release did, without the record of its file.
fn forget_project(flock: &Flock, namespace: &str, app: &str) {
    resubmit(flock, namespace, app, |last| Submission { project: String::new(), ..last });
}

/// Submits an app again with a change that no command makes by itself.
pub(crate) fn resubmit(
    flock: &Flock,
    namespace: &str,
    app: &str,
    edit: fn(Submission) -> Submission,
) {
    let dev = std::fs::read(flock.run_dir().join("flock.json")).unwrap();
    let dev: serde_json::Value = serde_json::from_slice(&dev).unwrap();
    let target = Target {
        node: Some(format!("unix:{}/nodes/n1/run/api.sock", flock.run_dir().display())),
        flock: dev["bundle"].as_str().map(PathBuf::from),
        detailed_exitcode: false,
        person: None,
        reporter: Arc::new(Silent),
    };
    let context = Context::find(&target).unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let last = newest(&context, namespace, app).await.unwrap().unwrap();
        submit(&context, edit(last)).await.unwrap();
    });
}

fn await_nodes(flock: &Flock) {
    eventually("all nodes answer", || {
        let said = flock.say(&["volume", "ls", "-o", "json"]);
        said.code == 0 && said.err.is_empty()
    });
}

#[track_caller]
fn assert_sees(flock: &Flock, pod: &str, volume: &str, writer: &str) {
    let mark = format!("/{volume}/mark");
    eventually(&format!("{pod} sees the files of {writer} in {volume}"), || {
        flock.say(&["exec", pod, "--", "/bin/cat", &mark]).out.trim() == writer
    });
}

/// The inodes of all files `mark` below a directory. A copy would have another.
fn marks(dir: &Path) -> Vec<u64> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            found.extend(marks(&entry.path()));
        } else if entry.file_name() == "mark" {
            found.push(metadata.ino());
        }
    }
    found.sort_unstable();
    found
}

fn all_marks(flock: &Flock) -> Vec<u64> {
    let of = |node| marks(&flock.state_dir().join(node).join("volumes"));
    let found = ["n1", "n2", "n3"].map(of).concat();
    assert!(!found.is_empty());
    found
}

#[test]
fn merged_renamed_and_split_stacks_keep_their_files() {
    let open = |port, service| Service { port: Some(port), ..service };
    let merged = vec![
        open(8001, service("site", &["data", "files"])),
        open(8002, service("admin", &["files"])),
    ];
    let split = vec![Service { replicas: 2, ..service("web", &["data"]) }];
    let projects = [
        ("merged", merged.clone()),
        ("renamed", vec![open(8003, service("db", &["data"]))]),
        ("split", split.clone()),
    ];
    let flock = upgraded_flock("migration", 3, &projects);
    let before = all_marks(&flock);

    let file = compose_file(&flock, "merged", &merged);
    let plan = flock.ok(&["plan", &file]);
    assert!(plan.contains("volume merged/files: adopt the files of merged/site.0 on n"), "{plan}");
    assert!(!flock.ok(&["volume", "ls", "-o", "name"]).contains("merged/files"));
    flock.ok(&["run", &file, "--detach"]);
    assert_sees(&flock, "merged/admin.0", "files", "merged/site.0");
    assert_sees(&flock, "merged/site.0", "data", "merged/site.0");
    assert!(flock.ok(&["spec", "merged/admin"]).contains("8002"));
    assert!(!flock.say(&["rollback", "merged/site"]).err.contains("rolling"), "no fallback");
    let said = flock.say(&["rollback", "merged/site", "--generation", "1"]);
    assert!(said.code == 1 && said.err.contains("belong to the named volume"), "{}", said.err);

    let renamed = [open(8003, service("postgres", &["data"])), service("backup", &["data"])];
    let file = compose_file(&flock, "renamed", &renamed);
    let node = flock.pods("n1", "renamed/db")[0]["node"].as_str().unwrap().to_owned();
    flock.ok(&["dev", "kill", &node]);
    let said = flock.say(&["run", &file]);
    assert!(said.code == 1 && said.err.contains(&format!("db.0 on node {node}")), "{}", said.err);
    flock.ok(&["dev", "start", &node]);
    await_nodes(&flock);
    flock.ok(&["run", &file, "--detach"]);
    assert_sees(&flock, "renamed/postgres.0", "data", "renamed/db.0");
    assert_sees(&flock, "renamed/backup.0", "data", "renamed/db.0");

    let file = compose_file(&flock, "split", &split);
    let said = flock.say(&["run", &file]);
    assert!(said.code == 1 && said.err.contains("--keep data=web.1"), "{}", said.err);
    assert_sees(&flock, "split/web.0", "data", "split/web.0");
    for _ in 0..2 {
        flock.ok(&["run", &file, "--keep", "data=web.1", "--detach"]);
    }
    assert_sees(&flock, "split/web.0", "data", "split/web.1");
    assert_sees(&flock, "split/web.1", "data", "split/web.1");
    assert_eq!(all_marks(&flock), before, "no file is copied or deleted");
}

/// Where the agent crashes. A fifth crash within a minute would put the node into maintenance.
const FAILPOINTS: [&str; 4] = ["adopt-staged", "adopt-recorded", "adopt-renamed", "adopt-live"];
/// The command is killed when it has printed this.
const MESSAGES: [&str; 4] = ["is being stopped", "db is stopped\n", "adopt the files", "/web gen"];

#[test]
fn an_interrupted_migration_continues_with_the_same_command() {
    let steps = [FAILPOINTS, MESSAGES].concat();
    let names: Vec<String> = (0..steps.len()).map(|step| format!("step{step}")).collect();
    let db = service("db", &["data", "files"]);
    let projects: Vec<_> = names.iter().map(|name| (name.as_str(), vec![db])).collect();
    let flock = upgraded_flock("interrupted", 1, &projects);
    let before = all_marks(&flock);
    let failpoint = flock.run_dir().join("nodes/n1/run/fall");
    for (step, project) in steps.iter().zip(&names) {
        let file = compose_file(&flock, project, &[service("web", &["files"]), db]);
        let run = ["run", &file, "--detach"];
        if FAILPOINTS.contains(step) {
            std::fs::write(&failpoint, step).unwrap();
            assert_ne!(flock.say(&run).code, 0, "{step}");
            assert!(!failpoint.exists(), "the agent did not reach {step}");
            await_nodes(&flock);
        } else {
            let mut command = flock.command(&run).stderr(Stdio::piped()).spawn().unwrap();
            let mut lines = BufReader::new(command.stderr.take().unwrap()).lines();
            assert!(lines.any(|line| (line.unwrap() + "\n").contains(step)), "{step}");
            command.kill().unwrap();
            command.wait().unwrap();
        }
        flock.ok(&run);
    }
    flock.ok(&["dev", "kill", "n1"]);
    flock.ok(&["dev", "start", "n1"]);
    for project in &names {
        let db = format!("{project}/db.0");
        assert_sees(&flock, &db, "data", &db);
        assert_sees(&flock, &db, "files", &db);
        assert_sees(&flock, &format!("{project}/web.0"), "files", &db);
    }
    assert_eq!(all_marks(&flock), before, "no file is copied or deleted");
}
