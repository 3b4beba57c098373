//! Two operators who change one app at once: one of them wins, and the other one has to hear it.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use gossip::Record;
use records::Submission;

use crate::context::Context;

/// A record is with every node after this: until then somebody may have handed in another one elsewhere.
const SPREAD: Duration = Duration::from_millis(700);
/// Lines told of what differs.
const LINES_MAX: usize = 8;

/// Fails if another submission than `ours`, which was handed in at `since`, counts now. Waits until that can be known, but for an
/// app that was only just made.
pub(crate) async fn check(context: &Context, ours: &Record, since: Instant) -> Result<()> {
    if ours.prev != 0 {
        tokio::time::sleep(SPREAD.saturating_sub(since.elapsed())).await;
    }
    let Some(newest) = context.record(&ours.key).await? else { return Ok(()) };
    if newest.hash == ours.hash {
        return Ok(());
    }
    let name = ours.key.trim_start_matches("s/");
    let by = &newest.writer;
    let read = |record: &Record| Submission::from_body(record.body.as_deref()?).ok();
    match (read(&newest), read(ours)) {
        (Some(theirs), Some(ours)) => bail!(
            "{name}: {by} submitted another spec at the same time, and that one counts (generation {}). Theirs has:{}\nlook at both with `quelea history`, and submit yours anew if it should count",
            theirs.generation,
            difference(&ours.document, &theirs.document)
        ),
        _ => bail!("{name}: {by} deleted it at the same time"),
    }
}

/// The first lines that only one of two texts has, as `diff` shows them.
pub(crate) fn difference(ours: &str, theirs: &str) -> String {
    if ours == theirs {
        return "\n  the same text; it was stopped or started, or its images differ".into();
    }
    if is_same_but_blanks(ours, theirs) {
        return "\n  only blanks or line ends differ".into();
    }
    let only = |sign: char, a: &str, b: &str| -> Vec<String> {
        let lines = a.lines().filter(|line| !b.lines().any(|other| other == *line));
        lines.map(|line| format!("\n  {sign} {line}")).collect()
    };
    let mut lines = only('-', ours, theirs);
    lines.extend(only('+', theirs, ours));
    if lines.is_empty() {
        return "\n  the same lines in another order, or more or fewer of them".into();
    }
    let more = lines.len().saturating_sub(LINES_MAX);
    lines.truncate(LINES_MAX);
    let more = if more > 0 { format!("\n  … {more} more lines") } else { String::new() };
    lines.concat() + &more
}

/// Whether two specs say the same and look alike: an editor of another system has saved one of them.
pub(crate) fn is_same_but_blanks(ours: &str, theirs: &str) -> bool {
    let bare = |text: &str| -> String {
        text.trim_start_matches('\u{feff}').chars().filter(|c| !c.is_whitespace()).collect()
    };
    // In a text of several lines a line end is part of the value.
    let value = |text: &str| text.replace("\r\n", "\n").parse::<toml::Table>().ok();
    bare(ours) == bare(theirs) && value(ours) == value(theirs)
}

#[cfg(test)]
mod tests {
    #[test]
    fn what_differs_is_told_line_by_line() {
        let told = super::difference("a = 1\nb = 2\n", "a = 1\nb = 3\n");
        assert_eq!(told, "\n  - b = 2\n  + b = 3");
        assert!(super::difference("a", "a").contains("the same text"));
        let blanks = super::difference("a = 1\nb = \"x y\"\n", "\u{feff}a=1\r\n\r\nb = \"x y\"");
        assert_eq!(blanks, "\n  only blanks or line ends differ");
        assert!(super::difference("a = \"x y\"", "a = \"xy\"").contains("+ a = \"xy\""));
        assert!(super::difference("a = 1\n# b\n", "# b\na = 1\n").contains("another order"));
        let long: String = (0..20).map(|n| format!("{n}\n")).collect();
        assert!(super::difference(&long, "").ends_with("… 12 more lines"));
    }
}
