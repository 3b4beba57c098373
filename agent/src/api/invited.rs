//! The calls of machines that have an invite and no certificate: nobody else without one is answered.

use std::io::Read as _;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Json, Response};
use axum::routing::get;
use client::invited::Admission;
use hyper::body::Bytes;
use identity::tls::curl_pin;
use tokio::sync::mpsc;

use super::images::streamed;
use super::server::{Answer, Refused, ServerState};
use crate::node::Cluster;
use crate::node::command::Admit;

/// What a new machine runs: it gets `quelead` where that is not installed, and joins.
const SCRIPT: &str = include_str!("invited.sh");
/// Bytes of `quelead` sent in one go.
const CHUNK_BYTES: usize = 256 * 1024;
/// A key record that is not on disk by then lets nobody in.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn router(shared: ServerState) -> Router {
    Router::new()
        .route("/join/{ticket}", get(script).post(admit))
        .route("/join/{ticket}/quelead", get(quelead))
        .fallback(|_: Request| async {
            Refused(403, "without a certificate of this flock only an invite is taken".into())
        })
        .with_state(shared)
}

async fn check(shared: &ServerState, ticket: String) -> Result<(), Refused> {
    let invited =
        shared.core.read(move |cluster: &Cluster| cluster.check_invite(&ticket).map(drop)).await?;
    invited.map_err(|(status, message)| Refused(status, message))
}

/// A word of a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// What `sh` is to say and end with.
fn refusal(message: &str) -> String {
    format!("echo {} >&2\nexit 1\n", quoted(&format!("quelea: {message}")))
}

async fn script(
    State(shared): State<ServerState>,
    Path(ticket): Path<String>,
    headers: HeaderMap,
) -> Response {
    // `curl` shows no page that comes with an error. A machine that was let in already goes on by what it has.
    let refused = match check(&shared, ticket.clone()).await {
        Ok(()) => String::new(),
        Err(Refused(409, message)) => message,
        Err(Refused(_, message)) => return refusal(&message).into_response(),
    };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    // It becomes a part of the script.
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
    let public = shared.trust.node(&shared.name).and_then(|own| own.public.try_into().ok());
    let (Some(public), true) = (public, !host.is_empty() && host.bytes().all(plain)) else {
        return refusal("this node does not know its own key or address yet: try again")
            .into_response();
    };
    let values = [
        ("refused", refused),
        ("ticket", ticket),
        ("at", host.to_owned()),
        ("arch", std::env::consts::ARCH.to_owned()),
        ("pin", curl_pin(&public)),
        ("key", identity::base64::encode_url(&public)),
    ];
    let values: String =
        values.into_iter().map(|(name, value)| format!("{name}={}\n", quoted(&value))).collect();
    (values + SCRIPT).into_response()
}

/// The program that this node runs.
async fn quelead(
    State(shared): State<ServerState>,
    Path(ticket): Path<String>,
) -> Result<Response, Refused> {
    check(&shared, ticket).await?;
    let slot = shared.slots.clone().acquire_owned().await;
    let slot = slot.map_err(|_| Refused(503, "the agent is stopping".into()))?;
    let opened = std::fs::File::open("/proc/self/exe").and_then(|file| {
        let length = file.metadata()?.len();
        Ok((file, length))
    });
    let (mut file, length) =
        opened.map_err(|error| Refused(500, format!("cannot read quelead: {error}")))?;
    let (sender, receiver) = mpsc::channel(2);
    std::thread::spawn(move || {
        let _slot = slot;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let read = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            let ends = !matches!(read, Ok(1..));
            // The last one says how it ended.
            if sender.blocking_send(read.map(|_| Bytes::from(chunk))).is_err() || ends {
                return;
            }
        }
    });
    Ok(([(header::CONTENT_LENGTH, length.to_string())], streamed(receiver)).into_response())
}

async fn admit(State(shared): State<ServerState>, Path(ticket): Path<String>) -> Answer<Admission> {
    let admitted = shared.core.command(Admit { ticket }).await?;
    let (admission, durable) = admitted.map_err(|(status, message)| Refused(status, message))?;
    match tokio::time::timeout(DURABLE_TIMEOUT, durable).await {
        Ok(Ok(())) => Ok(Json(admission)),
        _ => Err(Refused(
            503,
            format!(
                "{} cannot say that the new key is on disk: `quelea invite {}` makes another line",
                shared.name, admission.given.name
            ),
        )),
    }
}
