//! `--to site:NAME[/NODE]`: another site as the destination of a copy. The data passes through this
//! machine, because only the operator has keys for both sites.

use anyhow::{Context as _, Result, ensure};
use client::routes;
use client::types::{Nodes, Sites};

use super::{check_named, known, settings};
use crate::context::{Context, Target};

/// Marks a destination as a site.
pub const PREFIX: &str = "site:";

/// A node of another site, and a connection to it.
pub struct Destination {
    /// The site that the copy comes from.
    pub source: String,
    pub site: String,
    pub node: String,
    /// Connected to that node.
    pub context: Context,
}

impl Destination {
    /// `typed`: the target as the user gave it.
    pub async fn connect(here: &Context, typed: &Target, to: &str) -> Result<Self> {
        let to = to
            .strip_prefix(PREFIX)
            .with_context(|| format!("invalid destination: write --to {PREFIX}{to}"))?;
        let (site, node) = to.split_once('/').map_or((to, None), |(site, node)| (site, Some(node)));
        check_named(&settings(here).await?.1)?;
        let Sites { name: source, .. } = here.endpoint.get(&routes::sites()).await?;
        ensure!(
            site != known::ALL,
            "cannot copy to all sites; a copy goes to one site at a time: name one"
        );
        ensure!(site != source, "the destination {source} is this site itself: name another site");
        let known = known::find(&[site.to_owned()], typed)?
            .pop()
            .with_context(|| format!("no site {site}"))?;
        let connected = known::connect(&known, known.options(typed, false)).await;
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
