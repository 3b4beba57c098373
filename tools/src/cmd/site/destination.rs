//! `--to site:NAME[/NODE]`: another site as the destination of a copy. The data passes through this
//! machine, because only the operator has keys for both sites.

use anyhow::{Context as _, Result, ensure};
use client::routes;
use client::types::{Nodes, Sites};

use super::{check_named, known, settings, several};
use crate::cli::Global;
use crate::context::Context;

pub(crate) const PREFIX: &str = "site:";

pub(crate) struct Destination {
    /// The site that the copy comes from.
    pub(crate) source: String,
    pub(crate) site: String,
    pub(crate) node: String,
    /// Connected to that node.
    pub(crate) context: Context,
}

impl Destination {
    /// `typed`: the global options as the user gave them.
    pub(crate) async fn connect(here: &Context, typed: &Global, to: &str) -> Result<Self> {
        let to = to.strip_prefix(PREFIX).with_context(|| format!("write --to {PREFIX}{to}"))?;
        let (site, node) = to.split_once('/').map_or((to, None), |(site, node)| (site, Some(node)));
        check_named(&settings(here).await?.1)?;
        let Sites { name: source, .. } = here.endpoint.get(&routes::sites()).await?;
        ensure!(site != known::ALL, "a copy goes to one site at a time: name one");
        ensure!(site != source, "this is {source} itself: name another site");
        let known = known::find(&[site.to_owned()], typed)?.pop().context("no such site")?;
        let connected = several::connect(&known, known.options(typed, false)).await;
        let (_, mut context) = connected.with_context(|| site.to_owned())?;
        let node = match node {
            Some(node) => {
                context.endpoint = context.reach(node).await.with_context(|| site.to_owned())?;
                node.to_owned()
            }
            None => context.endpoint.get::<Nodes>(&routes::nodes()).await?.answered_by,
        };
        Ok(Self { source, site: site.to_owned(), node, context })
    }
}
