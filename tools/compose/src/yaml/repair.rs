//! Repairs layouts that the YAML parser of Docker Compose and kubectl accepts, but YAML 1.2 does
//! not: lines inside brackets or quotes that are not indented beyond their key, and a comment that
//! follows a quote or a bracket without a space.

/// Returns the text with spaces added; every line keeps its number. `None` if the result would
/// have more than `bytes_max` bytes.
pub(super) fn repaired(text: &str, bytes_max: usize) -> Option<String> {
    let mut scanner = Scanner::default();
    let mut done = String::with_capacity(text.len());
    for line in text.split_inclusive('\n') {
        scanner.line(line, &mut done);
        if done.len() > bytes_max {
            return None;
        }
    }
    Some(done)
}

/// The state between lines.
#[derive(Default)]
struct Scanner {
    /// The column of the key or dash that the current value belongs to.
    parent: usize,
    /// Lines beyond `parent` continue a block scalar or a plain scalar.
    is_in_scalar: bool,
    /// The number of open brackets.
    depth: usize,
    /// Inside brackets, a quote in the middle of a plain scalar is an ordinary character.
    is_in_word: bool,
    quote: Option<u8>,
}

impl Scanner {
    fn line(&mut self, line: &str, done: &mut String) {
        let indent = line.len() - line.trim_start_matches(' ').len();
        let is_blank = line.trim().is_empty();
        if matches!(line.split_whitespace().next(), Some("---" | "...")) && indent == 0 {
            *self = Self::default();
        } else if self.depth > 0 || self.quote.is_some() {
            if !is_blank {
                done.push_str(&" ".repeat((self.parent + 2).saturating_sub(indent)));
            }
        } else if is_blank || (self.is_in_scalar && indent > self.parent) {
            done.push_str(line);
            return;
        }
        self.is_in_scalar = false;
        let comment = self.scan(line.as_bytes());
        let (content, comment) = line.split_at(comment.unwrap_or(line.len()));
        let is_tight = !comment.is_empty() && content.ends_with(['"', '\'', ']', '}']);
        done.extend([content, if is_tight { " " } else { "" }, comment]);
    }

    /// Follows the tokens of a line, and returns the start of its comment.
    fn scan(&mut self, line: &[u8]) -> Option<usize> {
        let is_space = |at: usize| line.get(at).is_none_or(u8::is_ascii_whitespace);
        // The first token of a key or value, which may be an anchor or a tag.
        let mut start = None;
        let mut at = 0;
        self.is_in_word &= self.depth > 0;
        while let Some(&byte) = line.get(at) {
            let is_block = self.depth == 0;
            match (self.quote, byte) {
                (Some(b'"'), b'\\') => at += 1,
                (Some(quote), _) if byte == quote => self.quote = None,
                (Some(_), _) => {}
                _ if is_space(at) => {}
                (_, b'#') if !self.is_in_word || at == 0 || is_space(at - 1) => break,
                (_, b':') if is_space(at + 1) || !(is_block || self.is_in_word) => {
                    if is_block {
                        self.parent = start.take().unwrap_or(at);
                    }
                    self.is_in_word = false;
                }
                (_, b',' | b']' | b'}') if !is_block => {
                    self.depth -= usize::from(byte != b',');
                    self.is_in_word = false;
                }
                _ if self.is_in_word => {}
                (_, b'-' | b'?') if is_block && is_space(at + 1) => self.parent = at,
                _ => {
                    start.get_or_insert(at);
                    match byte {
                        b'"' | b'\'' => self.quote = Some(byte),
                        b'[' | b'{' => self.depth += 1,
                        b'&' | b'!' => at += (at + 1..).take_while(|at| !is_space(*at)).count(),
                        _ => self.is_in_word = true,
                    }
                }
            }
            at += 1;
        }
        // The header of a block scalar counts as a word too.
        self.is_in_scalar = self.is_in_word && self.depth == 0;
        (at < line.len()).then_some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_lines_inside_brackets_and_quotes_are_indented() {
        for (text, expected) in [
            ("a: [\n\"x]\", it's,\n] # [\nb: 1\n", "a: [\n  \"x]\", it's,\n  ] # [\nb: 1\n"),
            ("- a: !t 'x''\n  y'#c\n  b: 1\n", "- a: !t 'x''\n    y' #c\n  b: 1\n"),
            ("a:\n  \"x\\\"\n\ny\"\n", "a:\n  \"x\\\"\n\n  y\"\n"),
        ] {
            assert_eq!(repaired(text, 100).as_deref(), Some(expected));
        }
        for text in ["a: |\n  [ \"\n\n  x\nb: c [\n  'd\ne: f\n", "a: \"x\n---\nb: c'#d\n"] {
            assert_eq!(repaired(text, 100).as_deref(), Some(text));
        }
        assert_eq!(repaired("a: [\nx\n]", 8), None);
    }
}
