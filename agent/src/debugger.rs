//! `quelead debug`: the parent of a program that `quelea pod debug` or `node debug` has started.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use containers::debug::Target;
use serde::{Deserialize, Serialize};

/// The first argument of `quelead` that selects this role.
pub const ROLE: &str = "debug";
/// The variable with the [`Tool`]. Arguments would show its environment to every user of the host.
const VARIABLE: &str = "TOOL";

/// Of the link to its cgroup, which a session has beside its directory.
pub(crate) const LINK_EXTENSION: &str = "debug-cgroup";

/// What to run. The first fields are those of [`Target`].
#[derive(Serialize, Deserialize)]
pub(crate) struct Tool {
    pub(crate) root: PathBuf,
    pub(crate) container: Option<u32>,
    pub(crate) ids: (u32, u32),
    pub(crate) devpts: Option<i32>,
    /// It is created, and has all processes of the session.
    pub(crate) cgroup: Option<PathBuf>,
    pub(crate) argv: Vec<String>,
    pub(crate) env: Vec<(String, String)>,
    pub(crate) workdir: String,
}

impl Tool {
    /// The process ends with the calling thread.
    pub(crate) fn spawn(&self, [stdin, stdout, stderr]: [OwnedFd; 3]) -> io::Result<Child> {
        let encoded = postcard::to_vec(self).map_err(io::Error::other)?;
        let mut command = Command::new("/proc/self/exe");
        command.arg(ROLE).env_clear().env(VARIABLE, identity::hex::encode(&encoded));
        command.stdin(stdin).stdout(stdout).stderr(stderr).spawn()
    }
}

/// Sends SIGINT to the process group of the program that this `quelead debug` has started.
pub(crate) fn interrupt(parent: u32) {
    use rustix::process::{Pid, Signal, kill_process_group};

    let child = std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children"));
    // Otherwise the client gives up, which kills it.
    if let Some(child) = child.ok().and_then(|it| Pid::from_raw(it.trim().parse().ok()?)) {
        let _ = kill_process_group(child, Signal::INT);
    }
}

/// Kills what the sessions of an earlier agent have started in the background.
pub(crate) fn kill_leftovers(run: &Path) {
    let paths = std::fs::read_dir(run).into_iter().flatten().flatten().map(|entry| entry.path());
    for link in paths.filter(|path| path.extension().is_some_and(|it| it == LINK_EXTENSION)) {
        std::thread::spawn(move || {
            if let Ok(Err(error)) = link.canonicalize().map(|it| containers::cgroup::clear(&it)) {
                tracing::warn!(%error, "cannot end the processes of a debug session");
            }
            std::fs::remove_file(link)
        });
    }
}

/// Returns the exit code.
#[must_use]
pub fn main() -> i32 {
    let run = || {
        let encoded = std::env::var(VARIABLE).ok().and_then(|it| identity::hex::decode(&it));
        let Tool { root, container, ids, devpts, cgroup, argv, env, workdir } =
            postcard::from_bytes(&encoded.unwrap_or_default()).map_err(io::Error::other)?;
        if let Some(cgroup) = cgroup {
            std::fs::create_dir(&cgroup)?;
            std::fs::write(cgroup.join("cgroup.procs"), "0")?;
        }
        // The tool goes first when memory runs out, and does not inherit the agent's priority.
        std::fs::write("/proc/self/oom_score_adj", "1000")?;
        containers::sys::reset_priority();
        let mut command = Command::new(argv.first().map_or("sh", String::as_str));
        command.args(argv.iter().skip(1)).env_clear().envs(env);
        command.current_dir(Path::new("/").join(workdir));
        containers::debug::run(&Target { root, container, ids, devpts }, &mut command)
    };
    run().inspect_err(|error| eprintln!("cannot start the tool: {error}")).unwrap_or(125)
}
