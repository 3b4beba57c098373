//! The server of an unadopted machine: two routes over TLS, and the answer to discovery.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Json;
use axum::routing::{get, post};
use client::strangers::{self, ADOPT_PATH, CARD_PATH, Card};
use client::types::{Adopt, AdoptAnswer};
use client::{API_PORT, ErrorCode};
use limits::{Limit, Limiter, Owner};
use setup::adopt;
use setup::boot_facts::Boot;
use setup::config::NodeFile;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Notify;

use crate::api::server::connection;
use crate::body::json_body;
use crate::boxed;
use crate::error::{Answer, ApiError};

/// Concurrent connections. Beyond that, the address with most loses its oldest.
const CONNECTIONS_MAX: usize = 8;
/// The longest life of a connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// How long an adopted machine keeps listening, so that its response arrives.
pub(crate) const LINGER: Duration = Duration::from_millis(500);
/// The least time between two answers to discovery.
const ANSWER_PAUSE: Duration = Duration::from_millis(20);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

struct Adoption {
    card: Card,
    file: NodeFile,
    path: std::path::PathBuf,
    taken: AtomicBool,
    adopted: Notify,
}

/// Listens until the machine is adopted.
pub(super) async fn serve(
    identity: identity::pinned::Server,
    card: Card,
    file: &NodeFile,
    path: &Path,
) -> anyhow::Result<()> {
    let advice = format!(
        "no configuration: to adopt this machine, type: quelea node adopt {} --fingerprint {} \
         --name {}",
        card.address,
        card.fingerprint,
        file.name.as_deref().unwrap_or("NAME")
    );
    let announce = || {
        tracing::info!("{advice}");
        if !setup::boot_facts::Boot::read(&file.run).state.is_empty() {
            initd::machine::write_kernel_log(&advice);
        }
    };
    let state = Arc::new(Adoption {
        card,
        file: file.clone(),
        path: path.into(),
        taken: AtomicBool::new(false),
        adopted: Notify::new(),
    });
    listen(identity, &state.card, &router(Arc::clone(&state)), &announce, &state.adopted).await
}

/// Serves `app` and answers searches until `done`. It calls `announce` once it listens.
pub(crate) async fn listen(
    identity: identity::pinned::Server,
    card: &Card,
    app: &Router,
    announce: &dyn Fn(),
    done: &Notify,
) -> anyhow::Result<()> {
    use anyhow::Context as _;

    let any = SocketAddr::from((Ipv4Addr::UNSPECIFIED, API_PORT));
    let listener =
        TcpListener::bind(any).await.with_context(|| format!("cannot listen on TCP {any}"))?;
    let socket =
        UdpSocket::bind(any).await.with_context(|| format!("cannot listen on UDP {any}"))?;
    announce();
    let tls = tokio_rustls::TlsAcceptor::from(identity.tls);
    tokio::select! {
        () = done.notified() => {}
        () = answer(&socket, card) => {}
        () = accept(&listener, &tls, app) => {}
    }
    Ok(())
}

async fn answer(socket: &UdpSocket, card: &Card) {
    let mut buffer = [0; strangers::DATAGRAM_BYTES + 1];
    loop {
        if let Ok((length, from)) = socket.recv_from(&mut buffer).await
            && let Some(bytes) = buffer.get(..length).and_then(|b| strangers::answer(b, card))
        {
            // If this is lost, the client repeats its question.
            let _ = socket.send_to(&bytes, from).await;
        }
        tokio::time::sleep(ANSWER_PAUSE).await;
    }
}

async fn accept(listener: &TcpListener, tls: &tokio_rustls::TlsAcceptor, app: &Router) {
    let connections = Limiter::new(Limit::ApiInviteConnections, CONNECTIONS_MAX);
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let lease = connections.enter(Owner::new(None, from.ip()));
        let serving = serve_connection(stream, tls.clone(), app.clone());
        boxed::spawn(async move {
            // A slow client is disconnected and can retry.
            lease.eviction().guard(pin!(tokio::time::timeout(CONNECTION_TIMEOUT, serving))).await;
        });
    }
}

async fn serve_connection(stream: TcpStream, tls: tokio_rustls::TlsAcceptor, app: Router) {
    let Ok(stream) = tls.accept(stream).await else { return };
    // Reuses the agent's HTTP server, which is in the binary anyway.
    connection(stream, app).await;
}

fn router(state: Arc<Adoption>) -> Router {
    Router::new()
        .route(CARD_PATH, get(card))
        .route(ADOPT_PATH, post(adopt))
        .fallback(|request: Request| async move {
            let (method, path) = (request.method(), request.uri().path());
            let why = "this machine belongs to no flock; adopt it with `quelea node adopt`";
            ApiError(ErrorCode::NotAdopted, format!("{method} {path}: {why}"))
        })
        .with_state(state)
}

async fn card(State(state): State<Arc<Adoption>>) -> Json<Card> {
    Json(state.card.clone())
}

/// Only the first valid adoption succeeds.
async fn adopt(State(state): State<Arc<Adoption>>, body: Body) -> Answer<AdoptAnswer> {
    let given: Adopt = json_body(body).await?;
    if state.taken.load(Ordering::Relaxed) {
        let message = "this machine has just been adopted by another request; see `quelea node ls`";
        return Err(ApiError(ErrorCode::Conflict, message.into()));
    }
    let disk = Boot::read(&state.file.run).state == "disk";
    // There is no await between the check and the store, so requests cannot interleave.
    let adopted = adopt::adopt(&given, &state.file, &state.path, None, disk).map_err(|error| {
        let code = if matches!(error, identity::Error::Io { .. }) {
            ErrorCode::Internal
        } else {
            ErrorCode::InvalidRequest
        };
        ApiError::new(code, error)
    })?;
    state.taken.store(true, Ordering::Relaxed);
    let kept = adopted.words(!disk);
    tracing::info!("this machine was adopted as node {}; {kept}", given.name);
    let ended = Arc::clone(&state);
    boxed::spawn(async move {
        // Leaves time for the response to be sent.
        tokio::time::sleep(LINGER).await;
        ended.adopted.notify_one();
    });
    Ok(Json(AdoptAnswer { kept }))
}

#[cfg(test)]
mod tests {
    use bundle::Bundle;
    use client::Endpoint;
    use identity::Credentials;
    use identity::pinned::{self, Fingerprint};

    use super::*;

    #[test]
    fn a_machine_is_adopted_once_by_its_fingerprint() {
        let dir = scratch::temp_dir("stranger");
        let bundle = Bundle::create(&dir.join("bundle"), "test", "alice").unwrap();
        bundle.issue_node("n7", &dir.join("n7")).unwrap();
        let etc = dir.join("etc");
        let file = NodeFile {
            credentials: etc.clone(),
            state: dir.join("state"),
            run: dir.join("run"),
            ..NodeFile::default()
        };
        let given = Adopt {
            name: "n7".into(),
            join: vec!["10.0.0.2:7400".parse().unwrap()],
            labels: [("rack".to_owned(), "r1".to_owned())].into(),
            files: identity::transfer::files_of(&dir.join("n7")).unwrap(),
        };
        let identity = pinned::Server::generate().unwrap();
        let fingerprint = identity.fingerprint;
        let state = Arc::new(Adoption {
            card: Card { fingerprint: fingerprint.to_string(), ..Card::default() },
            file,
            path: etc.join("node.toml"),
            taken: AtomicBool::new(false),
            adopted: Notify::new(),
        });
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let addr = listener.local_addr().unwrap();
            let tls = tokio_rustls::TlsAcceptor::from(identity.tls);
            let app = router(Arc::clone(&state));
            let accepting = tokio::spawn(async move { accept(&listener, &tls, &app).await });
            // Silent connections do not keep the operator out.
            let _silent =
                [(); 8 * CONNECTIONS_MAX].map(|()| std::net::TcpStream::connect(addr).unwrap());
            let of = |fingerprint| Endpoint::Stranger {
                addr,
                tls: pinned::tls(fingerprint).unwrap(),
                through: None,
            };
            let wrong = of(Fingerprint([1; 16])).get::<Card>(CARD_PATH).await;
            assert!(wrong.is_err(), "another machine's key");
            let right = of(fingerprint);
            let card: Card = right.get(CARD_PATH).await.unwrap();
            assert_eq!(card, state.card);
            let error = right.get::<Card>("/v1/nodes").await.unwrap_err().to_string();
            assert!(error.contains("belongs to no flock"), "{error}");
            let mut short = given.clone();
            short.files.remove("node.key");
            let error =
                right.post::<AdoptAnswer>(ADOPT_PATH, &short).await.unwrap_err().to_string();
            assert!(error.contains("node.key"), "{error}");
            assert!(!etc.join("node.toml").exists(), "nothing has changed");
            let huge = Adopt { name: "x".repeat(crate::body::BODY_BYTES_MAX), ..given.clone() };
            assert!(right.post::<AdoptAnswer>(ADOPT_PATH, &huge).await.is_err());
            right.post::<AdoptAnswer>(ADOPT_PATH, &given).await.unwrap();
            state.adopted.notified().await;
            let error =
                right.post::<AdoptAnswer>(ADOPT_PATH, &given).await.unwrap_err().to_string();
            assert!(error.contains("has just been adopted"), "{error}");
            accepting.abort();
        });
        let now = NodeFile::open(&etc.join("node.toml")).unwrap();
        assert_eq!((now.name.as_deref(), now.labels["rack"].as_str()), (Some("n7"), "r1"));
        assert_eq!(now.join, given.join);
        assert_eq!(Credentials::open(&etc).unwrap().node, "n7");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
