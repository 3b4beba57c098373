//! The page's actions. Each runs exactly the command that the page has displayed.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};

use super::{Reply, Role, ServerState, failed};
use crate::ops::context::Target;

/// Reads the words of a command, and calls its operation. Both results are the messages.
pub type Interpreter = fn(Target, Vec<String>) -> anyhow::Result<String>;

/// As a main thread's.
const STACK_BYTES: usize = 8 << 20;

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
    let (target, interpret) = (server.target.clone(), server.interpret);
    let (sender, result) = tokio::sync::oneshot::channel();
    // It goes on if the page is closed.
    let work = move || drop(sender.send(interpret(target, words)));
    std::thread::Builder::new().stack_size(STACK_BYTES).spawn(work).map_err(failed)?;
    result.await.map_err(failed)?.map_err(|error| (StatusCode::CONFLICT, format!("{error:#}")))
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
