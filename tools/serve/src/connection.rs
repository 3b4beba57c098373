//! One key's way to the flock. It outlives any node.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use client::types::Status;
use client::{Endpoint, routes};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::problem::{Problem, Reason};
use ops_admin::sync::nodes;
use ops_context::context::{Context, Target};
use ops_context::failure::{Code, failure};
use ops_deploy::list;

/// For this long, a node that has answered is taken for alive, and a failure is not tried again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// The addresses of this many nodes are remembered.
pub(super) const NODES_MAX: usize = 16;

pub(super) struct Connection {
    target: Target,
    /// Root's socket would show a role everything, even after its key is revoked.
    is_role: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last: Option<(Result<Context, Problem>, Instant)>,
    /// Each as `NAME@ADDRESS`: those of the settings, then those that the flock has named.
    nodes: Vec<String>,
    configured: usize,
}

impl Connection {
    /// As each command of that operator would connect.
    pub(super) fn personal(target: Target) -> Self {
        Self { target, is_role: false, state: Mutex::default() }
    }

    pub(super) fn of_role(target: Target, nodes: Vec<String>) -> Self {
        let state = State { last: None, configured: nodes.len(), nodes };
        Self { target, is_role: true, state: state.into() }
    }

    /// Writes a line to the service's log.
    pub(super) fn report(&self, text: &str) {
        self.target.reporter.note(text);
    }

    /// A context of its own, at a node that has just answered. It can block, so it belongs on a
    /// [worker](super::worker).
    pub(super) async fn context(&self) -> Result<Context> {
        let mut state = self.state.lock().await;
        let (result, checked) = match state.last.take() {
            Some((result, checked)) if checked.elapsed() < CHECK_INTERVAL => (result, checked),
            Some((Ok(context), _)) if self.check(&context).await.is_ok() => {
                (Ok(context), Instant::now())
            }
            _ => (self.connect(&mut state).await.map_err(unavailable), Instant::now()),
        };
        let own = result.as_ref().map(|it| it.at(it.endpoint.clone())).map_err(Problem::clone);
        state.last = Some((result, checked));
        Ok(own?)
    }

    async fn connect(&self, state: &mut State) -> Result<Context> {
        let (configured, learned) = state.nodes.split_at_mut(state.configured);
        let first = async {
            let context = nodes::connect(&self.target, configured).await?;
            status(&context).await.map(|status| (context, status))
        };
        let (mut context, own) = match first.await {
            Err(error) if learned.is_empty() => return Err(error),
            Err(_) => {
                let context = nodes::connect(&self.target, learned).await?;
                return self.check(&context).await.map(|()| context);
            }
            Ok(found) => found,
        };
        if context.is_root() && self.is_role {
            // A node relays few connections, so its own address comes first.
            context.endpoint = context.way_to("", &own.name)?;
            context.endpoint = context.without_relay(context.endpoint.clone()).await?;
        } else if self.target.flock.is_some() {
            context.drop_root().await?;
        }
        if matches!(context.endpoint, Endpoint::Https { .. }) && self.is_role {
            state.nodes.truncate(state.configured);
            state.nodes.extend(addresses(&context).await?);
        }
        self.check(&context).await.map(|()| context)
    }

    /// The node answers, and a role has not become an administrator.
    async fn check(&self, context: &Context) -> Result<()> {
        let key = in_time(context, context.own_key()).await?.filter(|_| self.is_role);
        status(context).await?;
        key.map_or(Ok(()), |(role, key)| check_is_limited(&role, &key))
    }
}

/// Fails for a key that could make further ones.
pub(super) fn check_is_limited(role: &str, key: &records::KeyRecord) -> Result<()> {
    let message = format!(
        "the role {role} is an administrator, whose key the service must not hold; add an operator \
         without --admin"
    );
    if key.is_admin() { Err(failure(Code::Forbidden, message)) } else { Ok(()) }
}

/// Some live nodes, each as `NAME@ADDRESS`.
pub(super) async fn addresses(context: &Context) -> Result<Vec<String>> {
    let alive = list::nodes(context).await?.nodes.into_iter().filter(|it| it.state == "alive");
    Ok(alive.take(NODES_MAX).map(|node| format!("{}@{}", node.name, node.api)).collect())
}

async fn status(context: &Context) -> Result<Status> {
    in_time(context, async { Ok(context.endpoint.get(&routes::status()).await?) }).await
}

async fn in_time<T>(context: &Context, request: impl Future<Output = Result<T>>) -> Result<T> {
    let answer = timeout(ANSWER_TIMEOUT, request).await;
    answer.with_context(|| format!("{} does not answer", context.endpoint))?
}

/// Only a node's refusal of the key is more than a flock that cannot be reached.
fn unavailable(error: anyhow::Error) -> Problem {
    let problem = Problem::from(error);
    match problem.code {
        Reason::Forbidden => problem,
        _ => Problem { code: Reason::Unavailable, ..problem },
    }
}
