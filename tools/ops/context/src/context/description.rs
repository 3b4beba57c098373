//! A context as data, from which another process of this machine can make the same one.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Result, bail};
use client::Endpoint;
use serde::{Deserialize, Serialize};

use super::{Context, Target};
use crate::report::Reporter;

/// It has the path of the keys, and no key.
#[derive(Serialize, Deserialize)]
pub struct Description {
    /// As [`Target::node`].
    first_node: String,
    /// Each is reached through the one before.
    further_nodes: Vec<String>,
    bundle: Option<PathBuf>,
    person: Option<String>,
}

fn hops(endpoint: &Endpoint) -> Result<(String, Vec<String>)> {
    match endpoint.transport() {
        Endpoint::Unix(path) => Ok((format!("unix:{}", path.display()), Vec::new())),
        Endpoint::Https { addr, node, .. } => Ok((format!("{node}@{addr}"), Vec::new())),
        Endpoint::Via { through, node, .. } => {
            hops(through).map(|(first, further)| (first, [further, vec![node.clone()]].concat()))
        }
        other => bail!("{other} is no node of the flock"),
    }
}

impl Context {
    pub fn description(&self) -> Result<Description> {
        let (first_node, further_nodes) = hops(&self.endpoint)?;
        let (bundle, person) = (self.bundle.clone(), self.person.clone());
        Ok(Description { first_node, further_nodes, bundle, person })
    }

    pub fn from_description(it: Description, reporter: Arc<dyn Reporter>) -> Result<Self> {
        let (node, flock, person) = (Some(it.first_node), it.bundle, it.person);
        let mut context =
            Self::find(&Target { node, flock, detailed_exitcode: false, reporter, person })?;
        for node in &it.further_nodes {
            context.endpoint = context.way_to("", node)?;
        }
        Ok(context)
    }
}
