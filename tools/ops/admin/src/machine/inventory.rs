//! The hardware of many machines.

use anyhow::Result;
use client::types::{MachineDetail, Node};
use compact::BTreeMap;
use futures_util::{StreamExt as _, stream};
use ops_context::context::Context;
use sched::spec::Selector;
use serde::Serialize;
use tokio::time::{Duration, timeout};

/// Nodes that are asked at once. Each may wait for its BMC.
const REQUESTS_MAX: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A node and its machine.
#[derive(Serialize)]
pub struct Entry {
    pub node: String,
    pub state: String,
    pub labels: BTreeMap<String, String>,
    /// `None` if the node has not answered.
    pub machine: Option<MachineDetail>,
}

/// The machines of the selected nodes. One that does not answer is listed too, and reported.
pub async fn list(context: &Context, selector: Option<&Selector>) -> Result<Vec<Entry>> {
    let entry = async |Node { name, state, labels, .. }| {
        let answer = match state == "alive" {
            true => timeout(TIMEOUT, super::detail(context, &name)).await.ok(),
            false => None,
        };
        let machine = match answer {
            Some(Ok(Some(machine))) => Ok(machine),
            Some(Ok(None)) => Err("its build is too old".to_owned()),
            Some(Err(error)) => Err(format!("{error:#}")),
            None if state == "alive" => Err("it does not answer".to_owned()),
            None => Err(format!("it is {state}")),
        };
        let report = |why: &String| context.note(format!("no inventory of {name}: {why}"));
        Entry { machine: machine.inspect_err(report).ok(), node: name, state, labels }
    };
    let nodes = crate::node::select::all(context, selector).await?;
    Ok(stream::iter(nodes).map(entry).buffered(REQUESTS_MAX).collect().await)
}
