//! Shortens the error of a spec, which may quote a line or a value of any length.

use sched::spec::Diagnostic;

use ops_context::text::shortened;

/// The characters of the line that are shown on each side of the error's start.
const CONTEXT_CHARS_MAX: usize = 100;
const MESSAGE_BYTES_MAX: usize = 600;

/// The error as text, in at most a few kilobytes.
pub(super) fn excerpt(mut error: Diagnostic) -> String {
    let (column, skipped) = (error.column, (error.column - 1).saturating_sub(CONTEXT_CHARS_MAX));
    error.source = error.source.chars().skip(skipped).take(2 * CONTEXT_CHARS_MAX).collect();
    error.column -= skipped;
    error.width = error.width.min(2 * CONTEXT_CHARS_MAX + 1 - error.column);
    error.message = shortened(&error.message, MESSAGE_BYTES_MAX);
    error.help = error.help.map(|help| shortened(&help, MESSAGE_BYTES_MAX));
    // The position is still that in the whole line.
    let position = |column| format!("{}:{}:{column}\n", error.file, error.line);
    error.to_string().replacen(&position(error.column), &position(column), 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_caret_stays_under_the_mistake_of_a_long_line() {
        let text = format!("labels = {{ {}wrong = 1 }}", " ".repeat(5000));
        let errors = sched::Spec::parse(&text, "a.toml").unwrap_err();
        let shown = excerpt(errors.into_iter().find(|it| it.message.contains("wrong")).unwrap());
        let lines = Vec::from_iter(shown.lines());
        assert_eq!(lines[1], " --> a.toml:1:5020");
        assert_eq!(lines[3].rfind('1'), lines[4].find('^'));
        assert!(shown.len() < 500, "{shown}");
    }
}
