//! Finds out who has sent a request.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use imagefs::Digest;

use super::connection::Connection;
use super::problem::{Problem, Reason, forbidden};
use super::team::Team;
use super::{Server, ServerState, api, page, random_secret, worker};
use ops_context::context::Context;

/// How often the token of a lasting request is checked again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Its apps hold the keys of this service and of `sync`, so a role could widen itself there.
const SYSTEM_NAMESPACE: &str = records::backup::NAMESPACE;

/// Who may use the server.
pub(super) enum Access {
    /// Whoever has a link of `quelea dashboard`.
    Links(LinkTokens),
    Team(Box<Team>),
}

/// The links to the page, each with its token.
pub struct Links {
    /// The link that allows commands; `None` outside loopback.
    pub operator: Option<String>,
    /// The read-only link.
    pub viewer: String,
}

/// It has the tokens' hashes, so that comparing them leaks no timing information.
pub(super) struct LinkTokens {
    connection: Arc<Connection>,
    operator: Option<Digest>,
    viewer: Digest,
}

impl LinkTokens {
    pub(super) fn new(connection: Connection, address: SocketAddr) -> Result<(Self, Links)> {
        let token = |role| random_secret().map(|secret| format!("{role}-{secret:.32}"));
        let operator = address.ip().is_loopback().then_some(token("operate")?);
        let (viewer, link) =
            (token("view")?, |token: &String| format!("http://{address}/#{token}"));
        let links = Links { operator: operator.as_ref().map(link), viewer: link(&viewer) };
        let hash = |token: String| Digest::of(token.as_bytes());
        let connection = Arc::new(connection);
        Ok((Self { connection, operator: operator.map(hash), viewer: hash(viewer) }, links))
    }

    fn caller(&self, token: &str) -> Result<Caller, Problem> {
        let hash = Digest::of(token.as_bytes());
        if Some(hash) != self.operator && hash != self.viewer {
            return Err(forbidden("Open the link that `quelea dashboard` printed."));
        }
        let (connection, is_viewer) = (self.connection.clone(), hash == self.viewer);
        Ok(Caller { connection, token: token.into(), member: None, is_viewer })
    }
}

/// A person or a job that has signed in to the service.
#[derive(Clone, Debug, Default)]
pub(super) struct Member {
    pub(super) person: String,
    pub(super) role: String,
    /// The roles that another sign-in would give.
    pub(super) other_roles: Vec<String>,
    pub(super) expires_ms: u64,
    /// A forge's token lasts some minutes, and cannot be revoked.
    pub(super) is_job: bool,
}

/// The sender of a request.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) connection: Arc<Connection>,
    pub(super) token: Arc<str>,
    /// `None` for a link of `quelea dashboard`.
    pub(super) member: Option<Member>,
    /// The read-only link sees no logs and no specs, and changes nothing.
    pub(super) is_viewer: bool,
}

impl Caller {
    /// The name that limits apply to.
    pub(super) fn name(&self) -> &str {
        let link = if self.is_viewer { "the read-only link" } else { "this link" };
        self.member.as_ref().map_or(link, |member| &member.person)
    }

    pub(super) fn require_operator(&self) -> Result<(), Problem> {
        if self.is_viewer { Err(forbidden("This link is read-only.")) } else { Ok(()) }
    }

    /// Fails if this caller may change nothing in the namespace, whatever its key allows.
    pub(super) fn check_namespace(&self, namespace: &str) -> Result<(), Problem> {
        if self.member.is_none() || namespace != SYSTEM_NAMESPACE {
            return Ok(());
        }
        Err(forbidden(format!("{namespace} holds keys; change it with `quelea` and your own key")))
    }

    /// As [`Connection::context`], in the caller's name.
    pub(super) async fn context(&self) -> Result<Context> {
        let mut context = self.connection.context().await?;
        context.person = self.member.as_ref().map(|member| member.person.clone());
        // This also gives the endpoint the person.
        Ok(context.at(context.endpoint.clone()))
    }
}

impl Server {
    async fn caller(&self, token: &str) -> Result<Caller, Problem> {
        match &self.access {
            Access::Links(links) => links.caller(token),
            Access::Team(team) => team.caller(token).await,
        }
    }

    /// Completes when the caller's token has expired or is revoked, or if that cannot be told.
    pub(super) async fn revocation(&self, caller: &Caller) -> Problem {
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            if let Err(problem) = self.caller(&caller.token).await {
                return problem;
            }
        }
    }

    /// Runs an operation that changes nothing.
    pub(super) async fn read<T: Send + 'static>(
        &self,
        caller: &Caller,
        operation: impl AsyncFnOnce(&Context) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let (_slot, caller) = (self.limits.slot(caller.name())?, caller.clone());
        worker::run(async move || operation(&caller.context().await?).await).await
    }
}

/// Whether a browser has sent the request for a page of another site or port.
fn is_cross_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).map(|value| value.to_str().unwrap_or_default());
    // Browsers send this only to secure origins. It stays right behind a proxy that changes `Host`.
    if let Some(site) = text("sec-fetch-site") {
        return site != "same-origin";
    }
    text("origin").is_some_and(|it| it.split_once("://").map(|(_, host)| host) != text("host"))
}

fn token(headers: &HeaderMap) -> &str {
    let words = |name, between| headers.get(name)?.to_str().ok()?.split_once(between);
    let bearer = words(header::AUTHORIZATION, " ").filter(|it| it.0.eq_ignore_ascii_case("bearer"));
    // A page cannot add other headers to the request for a WebSocket.
    let protocol = words(header::SEC_WEBSOCKET_PROTOCOL, ", ");
    let protocol = protocol.filter(|(name, _)| *name == page::TERMINAL_PROTOCOL);
    bearer.or(protocol).map_or("", |(_, token)| token.trim())
}

/// Refuses a request, or adds its [`Caller`].
pub(super) async fn authorize(
    State(server): ServerState,
    mut request: Request,
    next: Next,
) -> Response {
    let (is_foreign, token) = (is_cross_origin(request.headers()), token(request.headers()));
    let caller = match is_foreign {
        true => Err(Problem::new(Reason::Forbidden, "Requests from other origins are refused.")),
        false => server.caller(token).await,
    };
    let admitted = |caller: Caller| match caller.member {
        Some(_) => server.limits.admit(caller.name(), Instant::now()).map(|()| caller),
        None => Ok(caller),
    };
    let mut response = match caller.and_then(admitted) {
        Ok(caller) => {
            request.extensions_mut().insert(caller);
            next.run(request).await
        }
        Err(problem) if request.uri().path().starts_with(api::PREFIX) => problem.into_response(),
        Err(problem) => problem.into_text().into_response(),
    };
    let headers = response.headers_mut();
    headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-store"));
    headers.insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
