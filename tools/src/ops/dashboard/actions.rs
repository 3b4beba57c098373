//! The page's actions. Each runs exactly the command that the page has displayed.

use std::process::{Command, Stdio};

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};

use super::{Reply, Role, ServerState, failed};

const COMMANDS: [&str; 18] = [
    "scale",
    "stop",
    "start",
    "restart",
    "rollback",
    "app pause",
    "app resume",
    "app run-now",
    "node cordon",
    "node uncordon",
    "node drain",
    "backup now",
    "backup restore",
    "volume move",
    "volume resize",
    "ingress renew",
    "alert silence",
    "alert unsilence",
];
const OPTIONS: [&str; 8] =
    ["--detach", "--generation", "--revision", "--snapshot", "--from", "--as", "--to", "--for"];

fn is_allowed(words: &[String]) -> bool {
    let is_meant = |command: &&str| {
        command.split(' ').enumerate().all(|(at, word)| words.get(at).is_some_and(|it| it == word))
    };
    let mut options = words.iter().filter(|word| word.starts_with('-'));
    COMMANDS.iter().any(is_meant) && options.all(|word| OPTIONS.contains(&word.as_str()))
}

pub(super) async fn run(
    State(server): ServerState,
    Extension(role): Extension<Role>,
    Json(words): Json<Vec<String>>,
) -> Reply<String> {
    role.require_operator()?;
    if !is_allowed(&words) {
        return Err((StatusCode::FORBIDDEN, "The dashboard has no such command.".into()));
    }
    // Linux's link still works after an upgrade has replaced the file.
    let mut command = Command::new(match cfg!(target_os = "linux") {
        true => "/proc/self/exe".into(),
        false => std::env::current_exe().map_err(failed)?,
    });
    command.envs(server.target.node.iter().map(|node| ("QUELEA_NODE", node)));
    command.envs(server.target.flock.iter().map(|dir| ("QUELEA_FLOCK", dir)));
    command.env(crate::ops::namespace::VARIABLE, "").args(&words).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output())
        .await
        .map_err(failed)?
        .map_err(failed)?;
    let text = String::from_utf8_lossy(&[output.stderr, output.stdout].concat()).into_owned();
    if output.status.success() { Ok(text) } else { Err((StatusCode::CONFLICT, text)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_all_buttons_are_allowed() {
        let views = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/dashboard/views"));
        let text = String::from_iter(
            views.unwrap().map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()),
        );
        let words = text.lines().filter(|it| it.contains("action(")).flat_map(|it| it.split('\''));
        let options = Vec::from_iter(words.filter(|word| word.starts_with("--")));
        assert!(options.contains(&"--from"));
        assert!(options.iter().all(|option| OPTIONS.contains(option)), "{options:?}");
    }

    #[test]
    fn only_listed_commands_and_options_run() {
        let runs = |line: &str| is_allowed(&Vec::from_iter(line.split(' ').map(String::from)));
        assert!(runs("rollback shop/web --generation 3") && runs("backup now --detach"));
        for line in [
            "",
            "secret get a",
            "node rm n1",
            "backup /tmp",
            "backup",
            "stop web --flock /x",
            "stop -n a",
        ] {
            assert!(!runs(line), "{line}");
        }
    }
}
