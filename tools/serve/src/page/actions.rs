//! The page's actions. Each runs exactly the command that the page has displayed.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use futures_util::future::LocalBoxFuture;

use super::{Reply, ServerState, failed};
use crate::auth::Caller;
use crate::problem::Problem;
use crate::worker;
use ops_context::context::Context;

/// Reads the words of a command, and calls its operation. Both results are the messages.
pub type Interpreter = fn(Context, Vec<String>) -> LocalBoxFuture<'static, anyhow::Result<String>>;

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
    // A command would read such a word as a file.
    let is_path = |word: &String| word.starts_with(['/', '.']) || word.contains("..");
    COMMANDS.iter().any(is_meant)
        && options.all(|word| OPTIONS.contains(&word.as_str()))
        && !words.iter().any(is_path)
}

pub(super) async fn run(
    State(server): ServerState,
    Extension(caller): Extension<Caller>,
    Json(words): Json<Vec<String>>,
) -> Reply<String> {
    caller.require_operator().map_err(Problem::into_text)?;
    if !is_allowed(&words) {
        return Err((StatusCode::FORBIDDEN, "The dashboard has no such command.".into()));
    }
    let mut names = words.iter().flat_map(|word| word.split(['/', '=', ',']));
    names.try_for_each(|name| caller.check_namespace(name)).map_err(Problem::into_text)?;
    let slot = server.limits.slot(caller.name()).map_err(Problem::into_text)?;
    let (sender, result) = tokio::sync::oneshot::channel();
    // It goes on if the page is closed.
    let work = async move || {
        let command = async { (server.interpret)(caller.context().await?, words).await };
        drop((sender.send(command.await), slot));
    };
    worker::start(work).map_err(Problem::into_text)?;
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
            "stop /etc/compose.yaml",
            "rollback shop/../../a.toml",
        ] {
            assert!(!runs(line), "{line}");
        }
    }
}
