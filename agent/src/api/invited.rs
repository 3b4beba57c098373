//! The routes for machines that have an invite but no certificate.

use std::io::Read as _;
use std::net::IpAddr;
use std::time::Duration;

use axum::Extension;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse as _, Json, Response};
use client::ErrorCode;
use client::invited::Admission;
use hyper::body::Bytes;
use identity::tls::curl_pin;
use tokio::sync::mpsc;

use crate::body::streamed;
use crate::error::{Answer, ApiError};
use crate::node::Cluster;
use crate::node::command::Admit;
use crate::state::ServerState;

/// The script that downloads `quelead` if needed, and joins.
const SCRIPT: &str = include_str!("invited.sh");
const CHUNK_BYTES: usize = 256 * 1024;
/// If the new key is not on disk by then, the machine is not admitted.
const DURABLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Long enough for a lost SYN.
const CALLBACK_TIMEOUT: Duration = Duration::from_millis(1_800);

/// The address of a caller without a certificate.
#[derive(Clone, Copy)]
pub(super) struct Invitee(pub(super) IpAddr);

#[derive(serde::Deserialize)]
pub(super) struct Own {
    /// The address from which the machine sends.
    address: Option<IpAddr>,
}

async fn check(shared: &ServerState, ticket: String) -> Result<(), ApiError> {
    let invited =
        shared.core.read(move |cluster: &Cluster| cluster.check_invite(&ticket).map(drop)).await?;
    invited.map_err(ApiError::from)
}

/// Quotes a word for the shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "'\\''"))
}

/// A script that prints an error and fails.
fn refusal(message: &str) -> String {
    format!("echo {} >&2\nexit 1\n", quoted(&format!("quelea: {message}")))
}

pub(super) async fn script(
    State(shared): State<ServerState>,
    Path(ticket): Path<String>,
    headers: HeaderMap,
) -> Response {
    // Errors are sent as scripts, because `curl` drops the body of an error response. A machine
    // that was admitted already resumes with the files it has.
    let refused = match check(&shared, ticket.clone()).await {
        Ok(()) => String::new(),
        Err(ApiError(code, message)) if code.status() == 409 => message,
        Err(ApiError(_, message)) => return refusal(&message).into_response(),
    };
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok()).unwrap_or_default();
    // The host is inserted into the script.
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
    let public = shared.trust.node(&shared.name).and_then(|own| own.public.try_into().ok());
    let (Some(public), true) = (public, !host.is_empty() && host.bytes().all(plain)) else {
        return refusal("the inviting node does not know its own key or address yet; try again")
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
pub(super) async fn quelead(
    State(shared): State<ServerState>,
    Path(ticket): Path<String>,
) -> Result<Response, ApiError> {
    check(&shared, ticket).await?;
    let slot = shared.uploads.slots.clone().acquire_owned().await;
    let slot = slot.map_err(|_| ApiError::stopping())?;
    let opened = std::fs::File::open("/proc/self/exe").and_then(|file| {
        let length = file.metadata()?.len();
        Ok((file, length))
    });
    let (mut file, length) = opened.map_err(|error| {
        ApiError(ErrorCode::Internal, format!("cannot read the quelead binary: {error}"))
    })?;
    let (sender, receiver) = mpsc::channel(2);
    std::thread::spawn(move || {
        let _slot = slot;
        loop {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES);
            let read = (&mut file).take(CHUNK_BYTES as u64).read_to_end(&mut chunk);
            let ends = !matches!(read, Ok(1..));
            // An error is sent as the last item.
            if sender.blocking_send(read.map(|_| Bytes::from(chunk))).is_err() || ends {
                return;
            }
        }
    });
    Ok(([(header::CONTENT_LENGTH, length.to_string())], streamed(receiver)).into_response())
}

pub(super) async fn admit(
    State(shared): State<ServerState>,
    Path(ticket): Path<String>,
    Query(Own { address }): Query<Own>,
    from: Option<Extension<Invitee>>,
) -> Answer<Admission> {
    let admitted = shared.core.command(Admit { ticket }).await?;
    let (mut admission, durable) = admitted?;
    let seen = from.map(|Extension(Invitee(ip))| ip);
    admission.seen = seen.filter(|seen| address.is_some_and(|own| own != *seen));
    if let Some(ip) = admission.seen {
        // The machine listens, and so learns whether NAT forwards that address to it.
        let call = tokio::net::TcpStream::connect((ip, client::API_PORT));
        let _ = tokio::time::timeout(CALLBACK_TIMEOUT, call).await;
    }
    match tokio::time::timeout(DURABLE_TIMEOUT, durable).await {
        Ok(Ok(())) => Ok(Json(admission)),
        _ => Err(ApiError(
            ErrorCode::Unavailable,
            format!(
                "node {} could not confirm that the new node's key is on disk; create a new invite with `quelea node invite {}`",
                shared.name, admission.given.name
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    /// sudo-rs ignores `-E`, so the invite would not reach the script.
    #[test]
    fn a_user_who_is_not_root_is_sent_to_a_root_shell() {
        let script = format!("id() {{ echo 1000; }}\n{}", super::SCRIPT);
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        let advice = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && advice.contains("`sudo -i`"), "{advice}");
    }
}
