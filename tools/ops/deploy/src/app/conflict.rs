//! Detects concurrent changes to one app: one submission wins, and the other operator is told.

use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use gossip::Record;
use records::Submission;
use releases::Stage;

use ops_context::context::Context;

/// The time for a record to reach every node. Until then a rival submission may be undetected.
const PROPAGATION_TIME: Duration = Duration::from_millis(700);
/// The number of diff lines shown.
const LINES_MAX: usize = 8;

/// Fails if another submission has superseded `ours`, which was submitted at `since`. Waits for
/// rivals to propagate, unless the app was just created.
pub async fn check(context: &Context, ours: &Record, since: Instant) -> Result<()> {
    if ours.prev != 0 {
        tokio::time::sleep(PROPAGATION_TIME.saturating_sub(since.elapsed())).await;
    }
    let Some(newest) = context.record(&ours.key).await? else { return Ok(()) };
    if newest.hash == ours.hash || later_stage(ours, newest.rev).is_some() {
        return Ok(());
    }
    let name = ours.key.trim_start_matches("s/");
    let by = &newest.writer;
    let read = |record: &Record| Submission::from_body(record.body.as_deref()?).ok();
    match (read(&newest), read(ours)) {
        (Some(theirs), Some(ours)) => bail!(
            "{name}: {by} submitted another spec at the same time, and theirs won (generation {}). The difference:{}\ncompare them with `quelea app history`, and submit yours again if it should apply",
            theirs.generation,
            difference(&ours.document, &theirs.document)
        ),
        _ => bail!("{name}: the operator {by} deleted the app during this rollout"),
    }
}

/// The stage of a later record of the app, if that belongs to the same release as `ours`.
pub(super) fn later_stage(ours: &Record, rev: u64) -> Option<Stage> {
    let version = Submission::from_body(ours.body.as_deref().filter(|_| rev > ours.rev)?).ok()?;
    Stage::of(&version, ours.rev).and(Stage::of(&version, rev))
}

/// Returns the first lines that differ between two texts, in `diff` style.
pub fn difference(ours: &str, theirs: &str) -> String {
    if ours == theirs {
        return "\n  the spec has the same text; the app was stopped or started, or its images differ".into();
    }
    if differs_only_in_whitespace(ours, theirs) {
        return "\n  only whitespace differs".into();
    }
    let only = |sign: char, a: &str, b: &str| -> Vec<String> {
        let lines = a.lines().filter(|line| !b.lines().any(|other| other == *line));
        lines.map(|line| format!("\n  {sign} {line}")).collect()
    };
    let mut lines = only('-', ours, theirs);
    lines.extend(only('+', theirs, ours));
    if lines.is_empty() {
        return "\n  the spec has the same lines in another order, or repeats some of them".into();
    }
    let more = lines.len().saturating_sub(LINES_MAX);
    lines.truncate(LINES_MAX);
    let more = if more > 0 { format!("\n  … {more} more lines") } else { String::new() };
    lines.concat() + &more
}

/// Whether two specs differ only in whitespace, as after saving with another editor.
pub fn differs_only_in_whitespace(ours: &str, theirs: &str) -> bool {
    let bare = |text: &str| -> String {
        text.trim_start_matches('\u{feff}').chars().filter(|c| !c.is_whitespace()).collect()
    };
    // In a multi-line string, line endings are part of the value.
    let value = |text: &str| text.replace("\r\n", "\n").parse::<toml::Table>().ok();
    bare(ours) == bare(theirs) && value(ours) == value(theirs)
}

#[cfg(test)]
mod tests {
    #[test]
    fn difference_lists_changed_lines() {
        let diff = super::difference("a = 1\nb = 2\n", "a = 1\nb = 3\n");
        assert_eq!(diff, "\n  - b = 2\n  + b = 3");
        assert!(super::difference("a", "a").contains("the same text"));
        let blanks = super::difference("a = 1\nb = \"x y\"\n", "\u{feff}a=1\r\n\r\nb = \"x y\"");
        assert_eq!(blanks, "\n  only whitespace differs");
        assert!(super::difference("a = \"x y\"", "a = \"xy\"").contains("+ a = \"xy\""));
        assert!(super::difference("a = 1\n# b\n", "# b\na = 1\n").contains("another order"));
        let long: String = (0..20).map(|n| format!("{n}\n")).collect();
        assert!(super::difference(&long, "").ends_with("… 12 more lines"));
    }
}
