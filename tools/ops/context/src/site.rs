//! Joins flocks as sites, and reads their state.

pub mod destination;
pub mod known;
mod token;

use std::time::{Duration, Instant};

use addr::SITE_NUMBER_MAX as NUMBER_MAX;
use anyhow::{Result, bail, ensure};
use client::routes;
use client::types::{Nodes, Site, Sites};
use gossip::Record;
use records::{Key, PEER_SITES_MAX, PeerSite, SiteSettings};

use crate::context::Context;
use crate::failure::missing;

/// The gateways and standbys in a token. Any one of them is enough for the first contact.
const TOKEN_CONTACTS_MAX: usize = 4;
/// How long a new site waits for its nodes to stand for election.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// `all` selects every site, and the others have a meaning in DNS.
const RESERVED: [&str; 4] = [known::ALL, "quelea", "localhost", "arpa"];

/// This site's token.
pub struct Token {
    /// The site's name.
    pub name: String,
    /// The text that other sites join with.
    pub token: String,
}

/// Returns this site's gateways and the sites that it has joined.
pub async fn list(context: &Context) -> Result<Sites> {
    Ok(context.endpoint.get(&routes::sites()).await?)
}

/// Returns one of the joined sites.
pub async fn find(context: &Context, name: &str) -> Result<Site> {
    let all = list(context).await?;
    all.sites.into_iter().find(|site| site.name == name).ok_or_else(|| unknown(name))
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
        "too many sites are joined (their tokens exceed {} bytes): run `quelea site leave` first",
        gossip::BODY_MAX_BYTES
    );
    if last.and_then(|last| last.body.as_deref()) != Some(&body) {
        let record = context.operator()?.record(&Key::Sites.to_string(), last, Some(body));
        context.submit(&record).await?;
    }
    known::remember(context, context.bundle_dir()?, settings);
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

/// Names this flock as a site.
pub async fn init(context: &Context, name: &str) -> Result<()> {
    check_name(name)?;
    let (last, mut settings) = settings(context).await?;
    ensure!(
        settings.name == name || settings.peers.is_empty(),
        "other sites know this one as {}: before renaming it, run `quelea site leave` for each",
        settings.name
    );
    name.clone_into(&mut settings.name);
    store(context, last.as_ref(), &settings).await
}

/// Returns this site's token, once its gateways are elected.
pub async fn own_token(context: &Context) -> Result<Token> {
    let (_, settings) = settings(context).await?;
    check_named(&settings)?;
    known::remember(context, context.bundle_dir()?, &settings);
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let gateway = sched::spec::BuildFeature::Gateway.to_string();
    let able = nodes.nodes.iter().filter(|node| !node.built_without.contains(&gateway));
    let alive = able.filter(|node| node.state == "alive").count();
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
    ensure!(
        !contacts.is_empty(),
        "no node can be a gateway to other sites yet: see `quelea node ls`"
    );
    let (name, authority) = (settings.name, context.authority()?);
    let token =
        token::encode(&PeerSite { name: name.clone(), authority, contacts, ..PeerSite::default() });
    Ok(Token { name, token })
}

/// Joins the sites of these tokens. Returns this site's name, and theirs.
pub async fn join(context: &Context, tokens: &[String]) -> Result<(String, Vec<String>)> {
    let peers: Vec<PeerSite> =
        tokens.iter().map(|text| token::decode(text)).collect::<Result<_>>()?;
    let (last, mut settings) = settings(context).await?;
    check_named(&settings)?;
    let authority = context.authority()?;
    for peer in &peers {
        add(&mut settings, authority, peer.clone())?;
    }
    store(context, last.as_ref(), &settings).await?;
    Ok((settings.name, peers.into_iter().map(|peer| peer.name).collect()))
}

/// Adds a site, or refreshes its contacts.
fn add(settings: &mut SiteSettings, own_authority: [u8; 32], mut peer: PeerSite) -> Result<()> {
    let name = peer.name.clone();
    check_name(&name)?;
    ensure!(
        peer.authority != own_authority,
        "this is {name}'s own token: pass the one that \
        `quelea site token` prints at the other site"
    );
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
            "the token's flock has already joined as {0}: to link it under its new site name, run \
             `quelea site leave {0}` first",
            site.name
        ),
        Some(site) => {
            peer.number = site.number;
            remove(settings, &name);
        }
        None => {
            ensure!(
                settings.peers.len() < PEER_SITES_MAX,
                "a site can join at most {PEER_SITES_MAX} others: run `quelea site leave` first"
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
    missing(format!("this flock has not joined a site {name}; see `quelea site ls`"))
}

/// Removes the link to a site. Returns this site's name.
pub async fn leave(context: &Context, name: &str) -> Result<String> {
    let (last, mut settings) = settings(context).await?;
    if !remove(&mut settings, name) {
        return Err(unknown(name));
    }
    store(context, last.as_ref(), &settings).await?;
    Ok(settings.name)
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
