//! `quelea site` and `quelea sites`: joining flocks as sites, and their state.

pub(super) mod destination;
mod known;
pub(super) mod several;
mod token;

use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use clap::Subcommand;
use client::routes;
use client::types::{Nodes, Site, SiteApp, Sites};
use gossip::Record;
use netshim::sites::NUMBER_MAX;
use records::{Key, PEER_SITES_MAX, PeerSite, SiteSettings};
use serde_json::json;

use crate::cli::Format;
use crate::context::Context;
use crate::exit::missing;
use crate::output::{self, Column, column, wide};

/// The gateways and standbys in a token. Any one of them is enough for the first contact.
const TOKEN_CONTACTS_MAX: usize = 4;
/// How long a new site waits for its nodes to stand for election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// `all` selects every site, and the others have a meaning in DNS.
const RESERVED: [&str; 4] = [known::ALL, "quelea", "localhost", "arpa"];

#[derive(Subcommand, Debug)]
pub enum SiteAction {
    /// Name this flock as a site and print its token
    Init {
        /// Site name, as in db.shop.berlin
        name: String,
    },
    /// Print this site's token
    ///
    /// The token holds public keys and the gateways' addresses, and no secret.
    Token,
    /// Link this site to others
    ///
    /// A link comes up when both sites have joined each other. No app is reachable until its
    /// `[allow] from` names the other site. Joining again refreshes the gateways' addresses.
    Join {
        /// Output of `quelea site token` at the other site
        #[arg(required = true, value_name = "TOKEN")]
        tokens: Vec<String>,
    },
    /// Remove the link to a site
    Leave {
        /// Site name
        name: String,
    },
    /// Show a site's links, and the apps that are open in each direction
    Show {
        /// Site name
        name: String,
    },
}

/// `quelea site`.
pub(super) async fn run(context: &Context, format: Format, action: SiteAction) -> Result<()> {
    match action {
        SiteAction::Init { name } => init(context, format, &name).await,
        SiteAction::Token => print_token(context, format).await,
        SiteAction::Join { tokens } => join(context, format, &tokens).await,
        SiteAction::Leave { name } => leave(context, format, &name).await,
        SiteAction::Show { name } => show(context, format, &name).await,
    }
}

async fn settings(context: &Context) -> Result<(Option<Record>, SiteSettings)> {
    let last = context.record(&Key::Sites.to_string()).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let settings = body.map(SiteSettings::decode).transpose()?.unwrap_or_default();
    Ok((last, settings))
}

async fn store(context: &Context, last: Option<&Record>, settings: &SiteSettings) -> Result<()> {
    let body = settings.encode();
    ensure!(
        body.len() <= gossip::BODY_MAX_BYTES,
        "the tokens of all sites together exceed {} bytes: leave a site first",
        gossip::BODY_MAX_BYTES
    );
    if last.and_then(|last| last.body.as_deref()) != Some(&body) {
        let record = context.operator()?.record(&Key::Sites.to_string(), last, Some(body));
        context.submit(&record).await?;
    }
    known::remember(context.bundle_dir()?, settings);
    Ok(())
}

fn check_name(name: &str) -> Result<()> {
    ensure!(
        identity::name_is_valid(name),
        "{name:?} is not a valid site name: use at most 63 lower-case letters, digits and dashes"
    );
    ensure!(!RESERVED.contains(&name), "the site name {name:?} is reserved: choose another");
    Ok(())
}

fn check_named(settings: &SiteSettings) -> Result<()> {
    ensure!(
        !settings.name.is_empty(),
        "this flock is not a site yet: name it with `quelea site init NAME`"
    );
    Ok(())
}

async fn init(context: &Context, format: Format, name: &str) -> Result<()> {
    check_name(name)?;
    let (last, mut settings) = settings(context).await?;
    ensure!(
        settings.name == name || settings.peers.is_empty(),
        "other sites know this one as {}: before renaming it, run `quelea site leave` for each",
        settings.name
    );
    name.clone_into(&mut settings.name);
    store(context, last.as_ref(), &settings).await?;
    print_token(context, format).await
}

async fn print_token(context: &Context, format: Format) -> Result<()> {
    let (_, settings) = settings(context).await?;
    check_named(&settings)?;
    known::remember(context.bundle_dir()?, &settings);
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let alive = nodes.nodes.iter().filter(|node| node.state == "alive").count();
    let began = Instant::now();
    let gateways = loop {
        let Sites { gateways, .. } = context.endpoint.get(&routes::sites()).await?;
        if gateways.len() >= alive.min(TOKEN_CONTACTS_MAX) || began.elapsed() > ELECTION_TIMEOUT {
            break gateways;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    };
    let mut contacts = Vec::new();
    for gateway in gateways.iter().take(TOKEN_CONTACTS_MAX) {
        let key = context.record(&Key::NodeKey(&gateway.node).to_string()).await?;
        contacts.extend(key.map(|key| (key.encode(), gateway.address.clone())));
    }
    ensure!(!contacts.is_empty(), "no node can be a gateway yet: see `quelea nodes`");
    let (name, authority) = (settings.name, context.authority()?);
    let token =
        token::encode(&PeerSite { name: name.clone(), authority, contacts, ..PeerSite::default() });
    if format == Format::Json {
        return output::json(&json!({ "name": name, "token": token }));
    }
    println!("{token}");
    eprintln!("at each other site, run `quelea site join TOKEN` with this token of {name}");
    Ok(())
}

async fn join(context: &Context, format: Format, tokens: &[String]) -> Result<()> {
    let peers: Vec<PeerSite> =
        tokens.iter().map(|text| token::decode(text)).collect::<Result<_>>()?;
    let (last, mut settings) = settings(context).await?;
    check_named(&settings)?;
    let authority = context.authority()?;
    for peer in &peers {
        add(&mut settings, authority, peer.clone())?;
    }
    store(context, last.as_ref(), &settings).await?;
    let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    if format == Format::Json {
        return output::json(&json!({ "name": settings.name, "joined": names }));
    }
    for name in names {
        eprintln!(
            "joined {name}; the link comes up once {name} has joined {} too: see `quelea sites`",
            settings.name
        );
    }
    Ok(())
}

/// Adds a site, or refreshes its contacts.
fn add(settings: &mut SiteSettings, own_authority: [u8; 32], mut peer: PeerSite) -> Result<()> {
    let name = peer.name.clone();
    check_name(&name)?;
    ensure!(peer.authority != own_authority, "this is {name}'s own token: use the other site's");
    ensure!(
        name != settings.name,
        "both sites are named {name}: rename one with `quelea site init NAME`"
    );
    let known = settings.peer_sites();
    match known.iter().find(|site| site.name == name || site.authority == peer.authority) {
        Some(site) if site.authority != peer.authority => bail!(
            "another flock has already joined as {name}: rename the new one, or replace the old one after `quelea site leave {name}`"
        ),
        Some(site) if site.name != name => bail!(
            "that flock has already joined as {0}: run `quelea site leave {0}` first",
            site.name
        ),
        Some(site) => {
            peer.number = site.number;
            remove(settings, &name);
        }
        None => {
            ensure!(
                settings.peers.len() < PEER_SITES_MAX,
                "a site can join at most {PEER_SITES_MAX} others: leave one first"
            );
            peer.number = settings.last_number % NUMBER_MAX + 1;
            while known.iter().any(|site| site.number == peer.number) {
                peer.number = peer.number % NUMBER_MAX + 1;
            }
            settings.last_number = peer.number;
        }
    }
    settings.peers.push(peer.encode());
    Ok(())
}

/// Returns false if there is no such site.
fn remove(settings: &mut SiteSettings, name: &str) -> bool {
    let before = settings.peers.len();
    settings.peers.retain(|bytes| !PeerSite::decode(bytes).is_ok_and(|site| site.name == name));
    settings.peers.len() < before
}

fn unknown(name: &str) -> anyhow::Error {
    missing(format!("this flock has not joined a site {name}; see `quelea sites`"))
}

async fn leave(context: &Context, format: Format, name: &str) -> Result<()> {
    let (last, mut settings) = settings(context).await?;
    if !remove(&mut settings, name) {
        return Err(unknown(name));
    }
    store(context, last.as_ref(), &settings).await?;
    if format == Format::Json {
        return output::json(&json!({ "name": settings.name, "left": name }));
    }
    eprintln!("left {name}");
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

/// `quelea sites`.
pub(super) async fn list(context: &Context, format: Format) -> Result<()> {
    let all: Sites = context.endpoint.get(&routes::sites()).await?;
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
            "{0} is down: check that {0} has joined {1}, and that UDP port {2} is open between the gateways",
            site.name,
            all.name,
            sites::PORT
        );
    }
    Ok(())
}

async fn show(context: &Context, format: Format, name: &str) -> Result<()> {
    let all: Sites = context.endpoint.get(&routes::sites()).await?;
    let site = all.sites.iter().find(|site| site.name == name).ok_or_else(|| unknown(name))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn site(name: &str, authority: u8) -> PeerSite {
        PeerSite { name: name.into(), authority: [authority; 32], ..PeerSite::default() }
    }

    #[test]
    fn a_name_and_a_flock_belong_together() {
        let mut settings = SiteSettings { name: "berlin".into(), ..SiteSettings::default() };
        add(&mut settings, [1; 32], site("oslo", 2)).unwrap();
        let before = settings.clone();
        for (peer, words) in [
            (site("berlin", 1), "own token"),
            (site("berlin", 3), "both sites are named berlin"),
            (site("oslo", 3), "another flock has already joined as oslo"),
            (site("bergen", 2), "already joined as oslo"),
            (site("quelea", 3), "reserved"),
            (site("a.b", 3), "not a valid site name"),
        ] {
            let error = add(&mut settings, [1; 32], peer).unwrap_err().to_string();
            assert!(error.contains(words), "{error}");
        }
        add(&mut settings, [1; 32], site("oslo", 2)).unwrap();
        assert_eq!(settings, before);
    }

    #[test]
    fn numbers_rotate_and_skip_those_in_use() {
        let mut settings = SiteSettings { name: "berlin".into(), ..SiteSettings::default() };
        add(&mut settings, [1; 32], site("oslo", 2)).unwrap();
        for expected in (2..=NUMBER_MAX).chain([2]) {
            add(&mut settings, [1; 32], site("paris", 3)).unwrap();
            assert_eq!(settings.peer_sites()[1].number, expected);
            assert!(remove(&mut settings, "paris"));
        }
    }
}
