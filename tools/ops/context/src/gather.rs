//! Sends one request to many nodes, and says which did not answer.

use std::time::Duration;

use anyhow::Result;
use client::Endpoint;
use client::types::{Node, Nodes};
use serde::Serialize;
use tokio::task::JoinSet;

use crate::context::Context;

/// Half of the tunnels that one node relays at once.
const PARALLEL_MAX: usize = 32;
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// A note names this many nodes.
const NAMED_MAX: usize = 8;

/// A node that did not answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Absence {
    pub node: String,
    pub cause: String,
}

/// The responses of the nodes, and the nodes without one; each list is sorted by node.
pub struct Responses<T> {
    pub answers: Vec<(String, T)>,
    pub absent: Vec<Absence>,
}

/// Calls each of the nodes that is not known to be down. `call` gets its endpoint and its name.
pub async fn from_each<T, F>(
    context: &Context,
    Nodes { answered_by, nodes }: &Nodes,
    call: impl Fn(Endpoint, &str) -> F,
) -> Result<Responses<T>>
where
    T: Send + 'static,
    F: Future<Output = Result<T, client::Error>> + Send + 'static,
{
    let (mut calls, mut results) = (JoinSet::new(), Vec::new());
    // The credentials are read once.
    let relayed = nodes.iter().find(|it| it.name != *answered_by);
    let relayed = relayed.map(|it| context.way_to(answered_by, &it.name));
    for Node { name, state, .. } in nodes {
        let endpoint = match relayed.as_ref().map(|it| it.as_ref().map(Endpoint::transport)) {
            _ if !matches!(state.as_str(), "alive" | "suspect") => Err(format!("it is {state}")),
            Some(Ok(Endpoint::Via { through, tls, .. })) if name != answered_by => {
                let (through, node, tls) = (through.clone(), name.clone(), tls.clone());
                Ok(Endpoint::Via { through, node, tls }.acting_for(context.person.as_deref()))
            }
            Some(Err(error)) if name != answered_by => Err(format!("{error:#}")),
            _ => Ok(context.endpoint.clone()),
        };
        let (response, name) = (endpoint.map(|endpoint| call(endpoint, name)), name.clone());
        if calls.len() >= PARALLEL_MAX {
            results.extend(calls.join_next().await.transpose()?);
        }
        calls.spawn(async move {
            let result = async {
                let timely = tokio::time::timeout(NODE_TIMEOUT, response?).await;
                let response =
                    timely.map_err(|_| format!("no response within {NODE_TIMEOUT:?}"))?;
                response.map_err(|error| error.to_string())
            };
            (name, result.await)
        });
    }
    results.extend(calls.join_all().await);
    results.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut all = Responses { answers: Vec::new(), absent: Vec::new() };
    for (node, result) in results {
        match result {
            Ok(answer) => all.answers.push((node, answer)),
            Err(cause) => all.absent.push(Absence { node, cause }),
        }
    }
    Ok(all)
}

/// One line for each of the first nodes, and one for the rest.
pub fn describe(absent: &[Absence], consequence: &str) -> Vec<String> {
    let line = |Absence { node, cause }: &Absence| {
        format!("node {node} did not answer ({cause}); {consequence}")
    };
    let rest = absent.get(NAMED_MAX..).filter(|rest| !rest.is_empty());
    let rest =
        rest.map(|rest| format!("{} more nodes did not answer; see `quelea node ls`", rest.len()));
    absent.iter().take(NAMED_MAX).map(line).chain(rest).collect()
}
