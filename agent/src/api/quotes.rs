//! Removes the output of containers from the answers to a key that may not read logs.

use axum::body::Body;
use axum::http::header;
use axum::response::Response;
use client::routes::Route;
use http_body_util::BodyExt as _;

/// Each frame of a JSON answer has whole values.
pub(super) fn hide(route: Route, mut response: Response) -> Response {
    let is_json =
        response.headers().get(header::CONTENT_TYPE).is_some_and(|it| it == "application/json");
    if !is_json && !matches!(route, Route::Watch) {
        return response;
    }
    response.headers_mut().remove(header::CONTENT_LENGTH);
    let clean = |json: hyper::body::Bytes| {
        hyper::body::Bytes::from(client::quotes::hide_in_json(
            String::from_utf8_lossy(&json).into_owned(),
        ))
    };
    response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(clean))))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_output_of_probes_and_dump_commands_is_removed() {
        let output = r#"a: "b" \n sesame\"#;
        let (program, owner) = ("dump".into(), sched::Owner::named("shop", "db"));
        let hook = crate::node::TransferError::Hook { program, owner, cause: output.into() };
        let text = format!(
            "`live` probe (check) failed: the command exited with code 1: {output}\n{hook}\nstays"
        );
        let clean = client::quotes::hide_in_json(serde_json::to_string(&text).unwrap());
        let clean: String = serde_json::from_str(&clean).unwrap();
        assert!(
            !clean.contains("sesame") && clean.contains("code 1") && clean.ends_with("\nstays"),
            "{clean}"
        );
    }
}
