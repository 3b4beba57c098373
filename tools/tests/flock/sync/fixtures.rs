//! A repository and its server. That runs in the network of the flock's bridge, which has no way
//! out.

use std::process::Command;
use std::thread;
use std::time::Duration;

use pebble::Daemon;

use crate::support::{CommandOutput, Flock, QUELEA, eventually};

pub(super) const URL: &str = "http://10.77.0.254:8000/shop.git";
pub(super) const TOKEN: &str = "d41c9e07b2a6";

/// A program on the nodes' network, in the test's directory and without the user's settings.
pub(super) fn beside(flock: &Flock, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command.args(["-n", "-t", flock.supervisor().unwrap().trim(), program]);
    command.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_NOSYSTEM", "1");
    flock.of(&mut command).env("no_proxy", "*").current_dir(&flock.dir);
    command
}

pub(super) fn sh(flock: &Flock, script: &str) -> String {
    testkit::output(beside(flock, "sh").args(["-ec", script])).unwrap().trim().to_owned()
}

/// Runs `quelea sync`.
pub(super) fn sync(flock: &Flock, args: &str) -> CommandOutput {
    let mut command = beside(flock, QUELEA);
    let said = CommandOutput::from(command.arg("sync").args(args.split(' ')).output().unwrap());
    assert!(!format!("{said:?}").contains(TOKEN), "{said:?}");
    said
}

/// Starts `git` or `hook`, with its log in the file of that name.
pub(super) fn serve(flock: &Flock, role: &str, port: &str) -> Daemon {
    let mut python = beside(flock, "python3");
    python.args(["-c", include_str!("server.py"), role, port, TOKEN]);
    let server = Daemon::spawn(&mut python, &flock.dir.join(role)).unwrap();
    eventually("it listens", || sh(flock, "ss -ltn").contains(&format!(":{port} ")));
    server
}

/// Creates the repository, its clone `work` and the file `token`, and starts the server.
pub(super) fn repository(flock: &Flock) -> Daemon {
    flock.file("token", &format!("{TOKEN}\n"));
    sh(
        flock,
        "git init -q --bare -b main shop.git; git init -q -b main work; cd work; mkdir deploy
         git config user.name test; git config user.email test@example.com",
    );
    serve(flock, "git", "8000")
}

/// Pushes a commit with this Compose file, and returns its abbreviated id.
pub(super) fn push(flock: &Flock, subject: &str, compose: &str) -> String {
    flock.file("work/deploy/compose.yaml", compose);
    let script = format!(
        "cd work; git add .; git commit -q --allow-empty -m '{subject}'
         git push -qf ../shop.git main; git rev-parse --short=10 HEAD"
    );
    sh(flock, &script)
}

/// A web server with further keys, and a database with a volume and a secret. Both are on n1.
pub(super) fn shop(web: &str) -> String {
    format!(
        "name: shop
x-common: &common
  image: hello
  deploy:
    placement: {{ constraints: [node.hostname == n1] }}
    update_config: {{ monitor: 500ms, order: start-first, failure_action: rollback }}
services:
  web: {{ <<: *common, ports: ['8080:8080'], {web} }}
  db: {{ <<: *common, volumes: ['data:/data'], secrets: [password] }}
volumes: {{ data: {{}} }}
secrets: {{ password: {{ environment: DB_PASSWORD }} }}
"
    )
}

/// Checks that the shop answers ten requests a second for as long as the steps take.
pub(super) fn while_serving(flock: &Flock, steps: impl FnOnce() + Send) {
    thread::scope(|scope| {
        let steps = scope.spawn(steps);
        let client = || {
            while !steps.is_finished() {
                testkit::link::get(([10, 77, 0, 1], 8080).into(), "shop").unwrap();
                thread::sleep(Duration::from_millis(100));
            }
        };
        flock.on_link(client).expect("a request has failed");
    });
}

/// Imports the image `git`, made of this machine's programs.
pub(super) fn import_git(flock: &Flock) {
    sh(
        flock,
        "core=$(git --exec-path); mkdir image
         programs=\"/bin/sh $(which git) $core/git $core/git-remote-http\"
         cp -L --parents -t image $programs $(ldd $programs | grep -o '\\s/[^ ]*' | sort -u)",
    );
    flock.ok(&["image", "push", &flock.path("image"), "--tag", "git"]);
}
