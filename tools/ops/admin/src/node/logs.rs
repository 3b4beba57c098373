//! The logs of a node's agent and kernel.

use std::time::Duration;

use anyhow::{Context as _, Result};
use client::routes;
use client::types::Console;

use ops_context::context::Context;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(15);

/// The end of a log.
pub async fn read(context: &Context, node: &str, of_kernel: bool) -> Result<Console> {
    let path = if of_kernel { routes::console() } else { routes::agent_log() };
    let read = async { Ok(context.reach(node).await?.get(&path).await?) };
    let answer = tokio::time::timeout(TIMEOUT, read).await;
    answer.ok().with_context(|| format!("node {node} does not answer"))?
}

/// Passes on the lines that follow `seen`, without end. It waits for a node that reboots.
pub async fn follow(
    context: &Context,
    node: &str,
    of_kernel: bool,
    mut seen: String,
    print: fn(&str),
) {
    let mut is_away = false;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match read(context, node, of_kernel).await {
            Ok(Console { text, .. }) => {
                print(after(&seen, &text).unwrap_or_else(|| {
                    context.note(format!("{node} has rebooted, or lines were lost"));
                    &text
                }));
                (seen, is_away) = (text, false);
            }
            Err(_) if std::mem::replace(&mut is_away, true) => {}
            Err(error) => context.note(format!("{error:#}; waiting")),
        }
    }
}

/// What `new` has beyond `old`; `None` if they do not overlap. Lines carry their time.
fn after<'a>(old: &str, new: &'a str) -> Option<&'a str> {
    let Some(last) = old.split_inclusive('\n').next_back() else { return Some(new) };
    let ends = new.rmatch_indices(last).map(|(at, _)| new.split_at(at + last.len()));
    ends.filter(|(known, _)| old.ends_with(known)).map(|(_, rest)| rest).next()
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_new_lines_follow() {
        assert_eq!(super::after("1\n2\nx\n", "2\nx\n3\nx\n"), Some("3\nx\n"));
        assert_eq!(super::after("1\n", "1\n"), Some(""));
        assert_eq!(super::after("", "1\n"), Some("1\n"));
        assert_eq!(super::after("1\n", "3\n"), None);
    }
}
