//! One request, as its handler sees it on its worker.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use axum::body::Bytes;
use axum::http::{HeaderMap, Uri, header};
use axum::response::{IntoResponse as _, Response};
use compact::BTreeMap;
use imagefs::Digest;
use tokio::sync::{mpsc, oneshot};

use super::process::{Job, Size};
use super::task::Task;
use super::transcript::Transcript;
use super::upload::RawUpload;
use crate::Server;
use crate::auth::Caller;
use crate::limits::Permit;
use crate::problem::{Problem, bad_request};
use ops_context::context::Context;

pub(super) const KEY_BYTES_MAX: usize = 128;
/// Parts of a streamed body that wait for the client.
const QUEUE_MAX: usize = 16;
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// What the path and the headers say.
pub(super) struct Head {
    pub(super) uri: Uri,
    pub(super) is_json: bool,
    /// Empty for a route without one.
    pub(super) project: String,
    names: BTreeMap<String, String>,
    /// From `If-Match`.
    pub(super) revision: Option<u64>,
    /// From `Idempotency-Key`.
    pub(super) key: Option<String>,
    /// Of the path and the body, if there is a key.
    pub(super) digest: String,
    /// The limits that the body's files have needed so far.
    pub(super) size: Size,
}

impl Head {
    pub(super) fn new(
        mut names: BTreeMap<String, String>,
        uri: Uri,
        headers: &HeaderMap,
        is_json: bool,
    ) -> Result<Self, Problem> {
        // They become parts of a node's paths.
        for (kind, name) in &mut names {
            if kind == "app" {
                *name = ops_deploy::namespace::as_stored(name);
            }
            let (is_valid, form) = match kind.as_str() {
                "revision" => (name.parse::<u64>().is_ok(), "a number"),
                "name" => (sched::spec::bounds::is_value_name(name), "letters, digits, -, _ and ."),
                _ => (identity::name_is_valid(name), "at most 63 of a-z, 0-9 and -"),
            };
            if !is_valid {
                return Err(bad_request(format!("{name:?} is not a valid {kind}; use {form}")));
            }
        }
        let text = |name: &str| headers.get(name).map(|it| it.to_str().unwrap_or_default().trim());
        let revision = text(header::IF_MATCH.as_str()).map(|tag| {
            let wrong = |_| bad_request("If-Match takes a project's revision, such as \"7\"");
            tag.trim_start_matches("W/").trim_matches('"').parse().map_err(wrong)
        });
        let key = text("idempotency-key").map(str::to_owned);
        if key.as_ref().is_some_and(|key| !(1..=KEY_BYTES_MAX).contains(&key.len())) {
            let message = format!("Idempotency-Key takes 1 to {KEY_BYTES_MAX} ASCII characters");
            return Err(bad_request(message));
        }
        let project = names.get("project").cloned().unwrap_or_default();
        let (revision, digest) = (revision.transpose()?, String::new());
        Ok(Self { uri, is_json, project, names, revision, key, digest, size: Size::Small })
    }

    /// A repetition may wait for another time.
    pub(super) fn identify(&mut self, body: &[u8]) {
        let Some(key) = &self.key else { return };
        let pairs = self.uri.query().unwrap_or_default().split('&');
        let query = Vec::from_iter(pairs.filter(|it| !it.is_empty() && !it.starts_with("wait=")));
        let text = format!("{key} {} {} {}", self.uri.path(), query.join("&"), Digest::of(body));
        self.digest = format!("{:.32}", Digest::of(text.as_bytes()).hex());
    }
}

/// A request's places in the queues. It keeps them until it is submitted or answered.
#[derive(Default)]
pub(super) struct Places {
    /// Of its client, and of its body.
    pub(super) _share: Vec<Permit>,
    /// While a change has its turn, it goes on whatever happens to its client.
    pub(super) turn: Option<[Permit; 2]>,
}

/// Where the answer goes.
enum Reply {
    Whole(oneshot::Sender<Response>),
    Stream(mpsc::Sender<Result<Bytes, Problem>>),
    Sent,
}

pub(super) struct Call {
    pub(super) server: Arc<Server>,
    pub(super) caller: Caller,
    pub(super) context: Context,
    pub(super) head: Head,
    places: RefCell<Places>,
    reply: RefCell<Reply>,
    transcript: Arc<Transcript>,
}

impl Call {
    pub(super) fn new(
        server: Arc<Server>,
        caller: Caller,
        mut context: Context,
        head: Head,
        places: Places,
        reply: oneshot::Sender<Response>,
    ) -> Self {
        let transcript = Arc::new(Transcript::default());
        context.reporter = transcript.clone();
        let (places, reply) = (places.into(), Reply::Whole(reply).into());
        Self { server, caller, context, head, places, reply, transcript }
    }

    pub(super) fn project(&self) -> &str {
        &self.head.project
    }

    /// A parameter of the path.
    pub(super) fn name(&self, kind: &str) -> Option<&str> {
        self.head.names.get(kind).map(String::as_str)
    }

    /// The same, as `PROJECT/NAME`.
    pub(super) fn qualified(&self, kind: &str) -> Option<String> {
        self.name(kind).map(|name| format!("{}/{name}", self.project()))
    }

    /// Lets the next change begin, unless the result is kept.
    pub(super) fn leave_queues(&self) -> Places {
        self.places.take()
    }

    /// Takes the notes of the operations so far.
    pub(super) fn notes(&self) -> Vec<String> {
        self.transcript.notes()
    }

    /// Carries out a task in an upload's process, and returns its result as JSON.
    pub(super) async fn run(&self, task: &Task, upload: &RawUpload) -> Result<String> {
        let (limits, client, project) = (&self.server.limits, self.caller.name(), self.project());
        let (report, _) = Job { limits, client, project, upload }.run(task, self.head.size).await?;
        report.notes.iter().for_each(|note| self.context.note(note));
        Ok(report.result?)
    }

    /// Sends the head of a text, unless that is done, and returns the way to its body.
    pub(super) fn stream(&self) -> Option<mpsc::Sender<Result<Bytes, Problem>>> {
        let sender = match self.reply.replace(Reply::Sent) {
            Reply::Whole(reply) => {
                let (sender, mut parts) = mpsc::channel(QUEUE_MAX);
                let parts = futures_util::stream::poll_fn(move |it| parts.poll_recv(it));
                let kind = [(header::CONTENT_TYPE, "text/plain; charset=utf-8")];
                let _ = reply.send((kind, axum::body::Body::from_stream(parts)).into_response());
                sender
            }
            Reply::Stream(sender) => sender,
            Reply::Sent => return None,
        };
        self.reply.replace(Reply::Stream(sender.clone()));
        Some(sender)
    }

    /// Completes when the client has gone or has lost its token, but never during a change.
    pub(super) async fn interruption(&self) -> anyhow::Error {
        while self.places.borrow().turn.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let is_open = || match &*self.reply.borrow() {
            Reply::Whole(reply) => !reply.is_closed(),
            Reply::Stream(sender) => !sender.is_closed(),
            Reply::Sent => false,
        };
        let gone = async {
            while is_open() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        // A job's wait for its release may outlast its token, but a stream of logs may not.
        let is_job = self.caller.member.as_ref().is_some_and(|member| member.is_job);
        let may_outlast = is_job && !self.head.uri.path().ends_with("/logs");
        tokio::select! {
            () = gone => anyhow::anyhow!("the client has gone"),
            problem = self.server.revocation(&self.caller), if !may_outlast => problem.into(),
        }
    }

    pub(super) async fn finish(self, result: Result<Response>) {
        let result = result.map_err(|error| self.transcript.problem(error));
        match (self.reply.into_inner(), result) {
            (Reply::Whole(reply), result) => drop(reply.send(result.into_response())),
            // The body breaks off, so that the client does not take it for complete.
            (Reply::Stream(sender), Err(problem)) => {
                let last = async {
                    let _ = sender.send(Ok(format!("quelea: {problem}\n").into())).await;
                    tokio::time::sleep(POLL_INTERVAL).await;
                    sender.send(Err(problem)).await
                };
                let _ = tokio::time::timeout(quelea_http::IDLE_TIMEOUT, last).await;
            }
            _ => {}
        }
    }
}
