//! Several specs in one file, with a line `---` between them.

/// One spec of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Part<'a> {
    pub(super) text: &'a str,
    pub(super) lines_before: usize,
}

/// Splits a text into specs. A `---` inside a multi-line string is not a separator.
pub(super) fn split(text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    let (mut begin, mut at, mut open) = (0, 0, None);
    let mut lines_before = 0;
    for (number, line) in text.split_inclusive('\n').enumerate() {
        if open.is_none() && line.trim_end() == "---" {
            parts.push(Part { text: &text[begin..at], lines_before });
            (begin, lines_before) = (at + line.len(), number + 1);
        }
        open = after(line, open);
        at += line.len();
    }
    parts.push(Part { text: &text[begin..], lines_before });
    let is_empty = |part: &Part<'_>| {
        part.text.lines().all(|line| line.trim().is_empty() || line.trim_start().starts_with('#'))
    };
    if parts.len() > 1 {
        parts.retain(|part| !is_empty(part));
    }
    parts
}

/// Returns the delimiter of the multi-line string that is open at the end of the line, if any.
fn after(line: &str, open: Option<&'static str>) -> Option<&'static str> {
    let mut rest = line;
    let mut open = open;
    loop {
        if let Some(quotes) = open {
            let Some(end) = closing(rest, quotes) else { return open };
            (rest, open) = (&rest[end..], None);
            continue;
        }
        let at = rest.find(['"', '\'', '#'])?;
        rest = &rest[at..];
        if rest.starts_with('#') {
            return None;
        }
        let long = ["\"\"\"", "\'\'\'"].into_iter().find(|quotes| rest.starts_with(quotes));
        if long.is_some() {
            (rest, open) = (&rest[3..], long);
            continue;
        }
        let quote = if rest.starts_with('"') { "\"" } else { "'" };
        // The parser reports an unterminated string.
        let end = closing(&rest[1..], quote)?;
        rest = &rest[1 + end..];
    }
}

/// Returns the offset after a string's closing quotes.
fn closing(text: &str, quotes: &str) -> Option<usize> {
    let mut escaped = false;
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' if quotes.starts_with('"') => escaped = true,
            _ if text[at..].starts_with(quotes) => return Some(at + quotes.len()),
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_of_dashes_begins_another_spec() {
        let texts = |text: &str| -> Vec<(String, usize)> {
            split(text).into_iter().map(|part| (part.text.to_owned(), part.lines_before)).collect()
        };
        assert_eq!(texts("a = 1\n"), [("a = 1\n".into(), 0)]);
        assert_eq!(texts(""), [(String::new(), 0)]);
        let two = "# both\n---\na = 1\n---\n\nb = 2\n---\n";
        assert_eq!(texts(two), [("a = 1\n".into(), 2), ("\nb = 2\n".into(), 4)]);
        for whole in [
            "a = '''\n---\n'''\n",
            "a = \"\"\"x\\\"\"\"\n---\n\"\"\"\n",
            "a = \"\\\"\" # it's \"\"\"\nb = ['\"\"\"', '''\n---\n''']\n",
        ] {
            assert_eq!(texts(whole), [(whole.into(), 0)], "{whole}");
        }
    }
}
