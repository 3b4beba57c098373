//! Finds the output of containers in statuses, events and alerts. Other nodes and older shims
//! deliver those as finished sentences, so the quotes are found by the words before them.

/// A quote begins after the first text and then the second, and ends with its line.
const OPENINGS: [(&str, &str); 4] = [
    ("; last output", ": "),
    ("\"last_output\":\"", ""),
    (") failed: the command ", ": "),
    ("the pre-copy command `", ": "),
];

const PLACEHOLDER: &str = "(hidden from this key)";

fn without(json: String, (opening, separator): &(&str, &str)) -> String {
    let (mut clean, mut rest) = (String::new(), json.as_str());
    while let Some((before, after)) = rest.split_once(opening) {
        let line;
        (line, rest) = after.split_at(line_bytes(after));
        clean.extend([before, opening]);
        match line.split_once(separator) {
            Some((words, _)) => clean.extend([words, separator, PLACEHOLDER]),
            None => clean.push_str(line),
        }
    }
    clean + rest
}

/// The length of the rest of a line inside a JSON string.
fn line_bytes(json: &str) -> usize {
    let mut rest = json.as_bytes();
    loop {
        match rest {
            [] | [b'"', ..] | [b'\\', b'n', ..] => return json.len() - rest.len(),
            [b'\\', _, after @ ..] | [_, after @ ..] => rest = after,
        }
    }
}

/// JSON without the quotes.
#[must_use]
pub fn hide_in_json(json: String) -> String {
    OPENINGS.iter().fold(json, without)
}

/// A text without the quotes, for a record that keys without the right to logs can read.
#[must_use]
pub fn remove(text: &str) -> String {
    let json = hide_in_json(serde_json::Value::from(text).to_string());
    serde_json::from_str::<String>(&json).unwrap_or_default().replace(PLACEHOLDER, "(see the logs)")
}
