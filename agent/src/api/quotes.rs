//! Removes the output of containers from the answers to a key that may not read logs.
//!
//! Statuses, events and alerts quote a last line. Other nodes and older shims deliver those as
//! finished sentences, so the quotes are found by the words before them.

use axum::body::Body;
use axum::http::header;
use axum::response::Response;
use client::routes::Route;
use http_body_util::BodyExt as _;

/// A quote begins after the first text and then the second, and ends with its line.
const OPENINGS: [(&str, &str); 4] = [
    ("; last output", ": "),
    ("\"last_output\":\"", ""),
    (") failed: the command ", ": "),
    ("the pre-copy command `", ": "),
];
const PLACEHOLDER: &str = "(hidden from this key)";

/// Each frame of a JSON answer has whole values.
pub(super) fn hide(route: Route, mut response: Response) -> Response {
    let is_json =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|it| it == "application/json");
    if !is_json && !matches!(route, Route::Watch) {
        return response;
    }
    response.headers_mut().remove(header::CONTENT_LENGTH);
    let clean = |json: hyper::body::Bytes| {
        hyper::body::Bytes::from(
            OPENINGS.iter().fold(String::from_utf8_lossy(&json).into_owned(), without),
        )
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(clean))))
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_output_of_probes_and_dump_commands_is_removed() {
        let output = r#"a: "b" \n sesame\"#;
        let (program, owner) = ("dump".into(), sched::Owner::named("shop", "db"));
        let hook = crate::node::TransferError::Hook { program, owner, cause: output.into() };
        let text = format!(
            "`live` probe (check) failed: the command exited with code 1: {output}\n{hook}\nstays"
        );
        let clean = OPENINGS.iter().fold(serde_json::to_string(&text).unwrap(), without);
        let clean: String = serde_json::from_str(&clean).unwrap();
        assert!(
            !clean.contains("sesame") && clean.contains("code 1") && clean.ends_with("\nstays"),
            "{clean}"
        );
    }
}
