//! A route: its handler's types give its schemas, and say how a request is read.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::body::Bytes;
use axum::extract::{FromRequestParts as _, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{Method, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodFilter, on};
use axum::{Extension, Json, Router};
use compact::BTreeMap;
use futures_util::future::LocalBoxFuture;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Body as _;
use records::{Right, Verb};
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::oneshot;

use super::PREFIX;
use super::call::{Call, Head, Places};
use super::process::{Job, Size};
use super::task::Task;
use super::upload::RawUpload;
use crate::auth::Caller;
use crate::problem::{Problem, Reason, bad_request};
use crate::{Server, ServerState, worker};

pub(super) const BODY_BYTES_MAX: usize = 8 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(60);

/// The right that a route needs in its project. Nodes enforce it too, but request by request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Permission {
    /// It has no project, and the node leaves out what the key may not read.
    Nothing,
    Read,
    Logs,
    /// The right to deploy, for a request that changes nothing.
    Plan,
    Deploy,
    Secret,
}

impl Permission {
    fn right(self, project: &str) -> Option<Right<'_>> {
        Some(match self {
            Self::Nothing => return None,
            Self::Read => Right::Read(Some(project)),
            Self::Logs => Right::Logs(Some(project)),
            Self::Plan | Self::Deploy => Right::Verb(Verb::Deploy, Some(project)),
            Self::Secret => Right::Verb(Verb::Secret, Some(project)),
        })
    }

    fn is_queued(self) -> bool {
        matches!(self, Self::Plan | Self::Deploy | Self::Secret)
    }
}

/// The parameters of a route that takes none.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NoQuery {}

/// What a handler takes as the request's body.
pub(super) trait Body: Sized {
    const IS_UPLOAD: bool = false;

    /// The schemas by media type; `None` if there is no body.
    fn content(generator: &mut SchemaGenerator) -> Option<Value>;
    fn read(is_json: bool, bytes: Bytes) -> Result<Self, Problem>;
}

impl Body for () {
    fn content(_: &mut SchemaGenerator) -> Option<Value> {
        None
    }

    /// A body could name an app or a revision, and the request would then do something else.
    fn read(_: bool, bytes: Bytes) -> Result<Self, Problem> {
        let is_empty = matches!(bytes.trim_ascii(), b"" | b"{}");
        is_empty.then_some(()).ok_or_else(|| bad_request("this route takes no body"))
    }
}

impl<T: DeserializeOwned + JsonSchema> Body for Json<T> {
    fn content(generator: &mut SchemaGenerator) -> Option<Value> {
        Some(json!({ "application/json": { "schema": generator.subschema_for::<T>() } }))
    }

    fn read(_: bool, bytes: Bytes) -> Result<Self, Problem> {
        // A struct could also be read from a list.
        if !bytes.trim_ascii().starts_with(b"{") {
            return Err(bad_request("the body must be a JSON object; see /openapi.json"));
        }
        let parsed = serde_json::from_slice(&bytes);
        parsed.map(Json).map_err(|error| bad_request(format!("invalid JSON body: {error}")))
    }
}

/// What a handler returns.
pub(super) trait Answer {
    /// The successful responses, by status.
    fn responses(generator: &mut SchemaGenerator) -> Value;
    fn respond(self) -> Response;
}

impl<T: Serialize + JsonSchema> Answer for Json<T> {
    fn responses(generator: &mut SchemaGenerator) -> Value {
        let content = json!({ "application/json": { "schema": generator.subschema_for::<T>() } });
        json!({ "200": { "description": "Success.", "content": content } })
    }

    fn respond(self) -> Response {
        self.into_response()
    }
}

type Handler =
    dyn for<'a> Fn(&'a Call, Bytes) -> LocalBoxFuture<'a, Result<Response>> + Send + Sync;

/// The schemas of a route.
pub(super) struct Shapes {
    pub(super) query: Value,
    pub(super) body: Option<Value>,
    pub(super) responses: Value,
}

pub(super) struct Route {
    pub(super) method: Method,
    pub(super) path: &'static str,
    pub(super) need: Permission,
    pub(super) id: &'static str,
    pub(super) summary: &'static str,
    pub(super) shapes: fn(&mut SchemaGenerator) -> Shapes,
    takes_upload: bool,
    handler: Box<Handler>,
}

fn shapes<Q: JsonSchema, B: Body, A: Answer>(generator: &mut SchemaGenerator) -> Shapes {
    let query = Q::json_schema(generator).into();
    Shapes { query, body: B::content(generator), responses: A::responses(generator) }
}

impl Route {
    pub(super) fn new<Q: DeserializeOwned + JsonSchema, B: Body, A: Answer>(
        method: Method,
        path: &'static str,
        need: Permission,
        (id, summary): (&'static str, &'static str),
        handler: impl AsyncFn(&Call, Q, B) -> Result<A> + Copy + Send + Sync + 'static,
    ) -> Self {
        let handler: Box<Handler> = Box::new(move |call, bytes| {
            Box::pin(async move {
                let query = Query::try_from_uri(&call.head.uri);
                let Query(query) = query.map_err(|error| bad_request(error.body_text()))?;
                let body = B::read(call.head.is_json, bytes)?;
                Ok(handler(call, query, body).await?.respond())
            })
        });
        let (shapes, takes_upload) = (shapes::<Q, B, A>, B::IS_UPLOAD);
        Self { method, path, need, id, summary, shapes, takes_upload, handler }
    }

    pub(super) fn add_to(self, router: Router<Arc<Server>>) -> Router<Arc<Server>> {
        let filter = MethodFilter::try_from(self.method.clone()).unwrap_or(MethodFilter::GET);
        let (path, route) = (format!("{PREFIX}{}", self.path), Arc::new(self));
        let serve = async move |State(server): ServerState,
                                Extension(caller): Extension<Caller>,
                                request: Request| {
            route.serve(server, caller, request).await.into_response()
        };
        router.route(&path, on(filter, serve))
    }

    async fn head(&self, mut parts: Parts) -> Result<Head, Problem> {
        let names = match self.path.contains('{') {
            true => Path::<BTreeMap<String, String>>::from_request_parts(&mut parts, &()).await,
            false => Ok(Path(BTreeMap::new())),
        };
        let Path(names) = names.map_err(|error| bad_request(error.body_text()))?;
        let kind = parts.headers.get(header::CONTENT_TYPE).and_then(|it| it.to_str().ok());
        let is_json =
            kind.is_some_and(|it| it.to_ascii_lowercase().starts_with("application/json"));
        Head::new(names, parts.uri, &parts.headers, is_json)
    }

    async fn serve(
        self: Arc<Self>,
        server: Arc<Server>,
        caller: Caller,
        request: Request,
    ) -> Result<Response, Problem> {
        caller.require_operator()?;
        let slot = server.limits.slot(caller.name())?;
        let (parts, body) = request.into_parts();
        let mut head = self.head(parts).await?;
        let (places, bytes) = match self.need.is_queued() {
            true => self.enqueue(&server, &caller, &mut head, body).await?,
            false => Default::default(),
        };
        head.identify(&bytes);

        let (reply, response) = oneshot::channel();
        worker::start(async move || {
            let _slot = slot;
            let context = match caller.context().await {
                Ok(context) => context,
                Err(error) => return drop(reply.send(Problem::from(error).into_response())),
            };
            let call = Call::new(server, caller, context, head, places, reply);
            let work = async {
                if !self.need.is_queued() {
                    self.require(&call.context, call.project()).await?;
                }
                (self.handler)(&call, bytes).await
            };
            let result = tokio::select! {
                result = work => result,
                error = call.interruption() => Err(error),
            };
            call.finish(result).await;
        })?;
        response.await.map_err(|_| Problem::internal())
    }

    /// Reads the body of a change or a plan, and waits until it may begin. A project's turn comes
    /// last, so that neither a slow client nor a costly file holds it.
    async fn enqueue(
        self: &Arc<Self>,
        server: &Server,
        caller: &Caller,
        head: &mut Head,
        body: axum::body::Body,
    ) -> Result<(Places, Bytes)> {
        caller.check_namespace(&head.project)?;
        // Whoever lacks the right takes no place in a queue.
        let (route, project) = (self.clone(), head.project.clone());
        server.read(caller, async move |it: &_| route.require(it, &project).await).await?;

        let (limits, client, project) = (&server.limits, caller.name(), head.project.as_str());
        let mut share = Vec::from(limits.share(client, project).await?);
        let length = body.size_hint().upper().and_then(|it| usize::try_from(it).ok());
        let length = length.unwrap_or(BODY_BYTES_MAX).min(BODY_BYTES_MAX);
        share.push(limits.body(length).await?);
        let body = read_body(body, length).await?;
        if self.need == Permission::Plan {
            return Ok((Places { _share: share, turn: None }, body));
        }
        if self.takes_upload {
            let upload = &RawUpload { is_json: head.is_json, body: body.clone() };
            let job = Job { limits, client, project, upload };
            let (report, size) = job.run(&Task::Check, Size::Small).await?;
            report.result?;
            head.size = size;
        }
        Ok((Places { _share: share, turn: Some(limits.turn(project).await?) }, body))
    }

    async fn require(&self, context: &ops_context::context::Context, project: &str) -> Result<()> {
        match self.need.right(project) {
            Some(right) => context.require(right).await,
            None => Ok(()),
        }
    }
}

async fn read_body(body: axum::body::Body, length: usize) -> Result<Bytes, Problem> {
    let (mut body, mut bytes) = (Limited::new(body, BODY_BYTES_MAX), Vec::with_capacity(length));
    let read = async {
        while let Some(frame) = body.frame().await {
            bytes.extend_from_slice(&frame?.into_data().unwrap_or_default());
        }
        Ok::<_, axum::BoxError>(())
    };
    match tokio::time::timeout(BODY_TIMEOUT, read).await {
        Ok(Ok(())) => Ok(bytes.into()),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Err(Problem::new(
            Reason::TooLarge,
            format!(
                "the body is larger than {} MiB; put large files into an image, or use `quelea run`",
                BODY_BYTES_MAX >> 20
            ),
        )),
        Ok(Err(error)) => Err(bad_request(format!("cannot read the body: {error}"))),
        Err(_) => Err(bad_request(format!("the body took more than {BODY_TIMEOUT:?} to arrive"))),
    }
}
