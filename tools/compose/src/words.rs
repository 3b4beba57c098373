//! A command line as its words, without a shell: `command: nginx -g 'daemon off;'`.

/// A command line that ends inside a quote or after a backslash.
#[derive(Debug, thiserror::Error)]
#[error("the command `{line}` has an unclosed quote or a trailing backslash")]
pub(crate) struct UnclosedQuote {
    line: String,
}

/// Splits as Docker Compose does: quotes and backslashes count, and `;`, `&`, `|`, `<` and `>` end
/// the line.
///
/// # Errors
/// A quote is never closed.
pub(crate) fn split(text: &str) -> Result<Vec<String>, UnclosedQuote> {
    let (mut words, mut word) = (Vec::new(), None::<String>);
    let (mut quote, mut escaped) = (None, false);
    for c in text.chars() {
        if escaped {
            let c = match c {
                'n' => '\n',
                't' => '\t',
                c => c,
            };
            word.get_or_insert_default().push(c);
            escaped = false;
            continue;
        }
        match (c, quote) {
            ('\\', None | Some('"' | '`' | ')')) => escaped = true,
            (c, Some(open)) if c == open => {
                quote = None;
                if matches!(c, '`' | ')') {
                    word.get_or_insert_default().push(c);
                }
            }
            ('\'' | '"', None) => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            // Command substitutions are kept verbatim.
            ('`', None) => {
                quote = Some(c);
                word.get_or_insert_default().push(c);
            }
            ('(', None) if word.as_ref().is_some_and(|word| word.ends_with('$')) => {
                quote = Some(')');
                word.get_or_insert_default().push(c);
            }
            (' ' | '\t' | '\r' | '\n', None) => words.extend(word.take()),
            (';' | '&' | '|' | '<' | '>', None) => {
                // The number of a stream: `2>&1`.
                let is_stream = |word: &String| word.bytes().all(|byte| byte.is_ascii_digit());
                word = word.filter(|word| c != '>' || !is_stream(word));
                break;
            }
            _ => word.get_or_insert_default().push(c),
        }
    }
    if quote.is_some() || escaped {
        return Err(UnclosedQuote { line: text.to_owned() });
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each as `docker compose config` prints it.
    #[test]
    fn command_lines_are_split_as_docker_compose_splits_them() {
        for (text, words) in [
            ("echo \"a b\" $HOME 'c d' \\\"x", &["echo", "a b", "$HOME", "c d", "\"x"][..]),
            ("sh -c \"a b\" && x", &["sh", "-c", "a b"]),
            ("a  b\n c", &["a", "b", "c"]),
            ("", &[]),
            ("a '' b", &["a", "", "b"]),
            ("a\\b \"c\\d\" 'e\\f'", &["ab", "cd", "e\\f"]),
            ("a \"x \\\" y\" z", &["a", "x \" y", "z"]),
            ("x>y z", &["x"]),
            ("a 2>&1", &["a"]),
            ("a 2b>c", &["a", "2b"]),
            ("a `b c` $(d e)", &["a", "`b c`", "$(d e)"]),
            ("a#b #c 'd'\"e\"", &["a#b", "#c", "de"]),
            ("a \"\\n\"", &["a", "\n"]),
        ] {
            assert_eq!(split(text).unwrap(), words, "{text}");
        }
        assert!(split("a 'b").is_err());
    }
}
