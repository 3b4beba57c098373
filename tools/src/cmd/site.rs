//! `quelea site`.

use anyhow::Result;
use client::types::{Site, SiteApp};
use serde_json::json;

use crate::cli::SiteAction;
use crate::ops::context::Context;
use crate::ops::site;
use crate::output::{self, Column, Format, column, wide};

/// `quelea site`.
pub(super) async fn run(context: &Context, format: Format, action: SiteAction) -> Result<()> {
    match action {
        SiteAction::Ls => list(context, format).await,
        SiteAction::Init { name } => {
            site::init(context, &name).await?;
            token(context, format).await
        }
        SiteAction::Token => token(context, format).await,
        SiteAction::Join { tokens } => join(context, format, &tokens).await,
        SiteAction::Leave { name } => leave(context, format, &name).await,
        SiteAction::Inspect { name } => show(context, format, &name).await,
    }
}

async fn token(context: &Context, format: Format) -> Result<()> {
    let site::Token { name, token } = site::own_token(context).await?;
    if format == Format::Json {
        return output::json(&json!({ "name": name, "token": token }));
    }
    println!("{token}");
    eprintln!(
        "this is the token of site {name}; to link the sites, run `quelea site join TOKEN` \
        with it at each other site"
    );
    Ok(())
}

async fn join(context: &Context, format: Format, tokens: &[String]) -> Result<()> {
    let (own, names) = site::join(context, tokens).await?;
    if format == Format::Json {
        return output::json(&json!({ "name": own, "joined": names }));
    }
    for name in names {
        eprintln!(
            "joined {name}; the link between the sites comes up once {name} has run \
             `quelea site join` with the token of {own}: see `quelea site ls`"
        );
    }
    Ok(())
}

async fn leave(context: &Context, format: Format, name: &str) -> Result<()> {
    let own = site::leave(context, name).await?;
    if format == Format::Json {
        return output::json(&json!({ "name": own, "left": name }));
    }
    eprintln!("removed the link to site {name}");
    Ok(())
}

fn links(site: &Site) -> String {
    let links: Vec<String> =
        site.links.iter().map(|link| format!("{}-{}", link.node, link.peer)).collect();
    if links.is_empty() { "-".into() } else { links.join(", ") }
}

const SITES: &[Column<Site>] = &[
    column("SITE", |site| site.name.clone()),
    column("STATE", |site| if site.up { "up" } else { "down" }.into()),
    column("RTT", |site| match site.links.iter().map(|link| link.rtt_ms).min() {
        Some(rtt_ms) => format!("{rtt_ms} ms"),
        None => "-".into(),
    }),
    column("LINKS", links),
    column("IMPORTS", |site| site.imports.len().to_string()),
    column("EXPORTS", |site| site.exports.len().to_string()),
    wide("ALIASES", |site| site.aliases.clone()),
];

const IMPORTS: &[Column<SiteApp>] = &[
    column("IMPORT", |app| app.app.clone()),
    column("READY", |app| format!("{}/{}", app.ready, app.replicas)),
    column("ADDRESS", |app| app.address.clone()),
];

/// `quelea site ls`.
async fn list(context: &Context, format: Format) -> Result<()> {
    let all = site::list(context).await?;
    if format == Format::Json {
        return output::json(&all);
    }
    if all.name.is_empty() {
        eprintln!("this flock is not a site; `quelea site init NAME` makes it one");
        return Ok(());
    }
    output::list(format, &all.sites, SITES, |site| site.name.clone())?;
    let gateways = all.gateways.iter().filter(|gateway| !gateway.standby);
    let gateways: Vec<String> = gateways.map(|g| format!("{} ({})", g.node, g.address)).collect();
    eprintln!("this site is {}; its gateways are {}", all.name, gateways.join(", "));
    for site in all.sites.iter().filter(|site| !site.up) {
        eprintln!(
            "the link to site {0} is down: check that {0} has joined {1}, and that \
             UDP port {2} is open between the gateways",
            site.name,
            all.name,
            records::SITE_PORT
        );
    }
    Ok(())
}

async fn show(context: &Context, format: Format, name: &str) -> Result<()> {
    let site = &site::find(context, name).await?;
    if format == Format::Json {
        return output::json(site);
    }
    let exports = if site.exports.is_empty() { "-".into() } else { site.exports.join(", ") };
    let state = if site.up { "up" } else { "down" }.to_owned();
    let aliases = site.aliases.clone();
    for (field, value) in
        [("state", state), ("links", links(site)), ("aliases", aliases), ("exports", exports)]
    {
        println!("{field:9}{}", client::printable::printable(&value));
    }
    if !site.imports.is_empty() {
        println!();
        output::list(format, &site.imports, IMPORTS, |app| app.app.clone())?;
    }
    Ok(())
}
