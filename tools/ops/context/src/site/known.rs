//! The sites whose bundles are on this machine. A bundle's `site.json` has the names, so a site is
//! found without asking any flock, which may be down.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail, ensure};
use client::routes;
use client::types::Sites;
use records::SiteSettings;
use serde::{Deserialize, Serialize};

use crate::context::{Context, Target};
use crate::dev_flocks::{self, DevFlock};
use crate::failure::missing;
use crate::flocks;
use crate::input;

const FILE: &str = "site.json";
/// The value of `--site` that selects every site.
pub const ALL: &str = "all";

/// A copy of the flock's site settings.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct SiteFile {
    name: String,
    /// The joined sites, with their CAs' public keys in hex.
    joined: Vec<(String, String)>,
}

/// A site that this operator has keys for.
#[derive(Clone)]
pub struct KnownSite {
    /// The site's name.
    pub name: String,
    bundle: PathBuf,
    dev: Option<DevFlock>,
}

impl KnownSite {
    /// The options that select this site. `--node` applies if there is no other.
    pub fn options(&self, typed: &Target, is_alone: bool) -> Target {
        let mut node = typed.node.clone().filter(|_| is_alone);
        if let Some(dev) = &self.dev {
            let any = || dev.nodes.iter().find(|node| node.is_up()).or(dev.nodes.first());
            let found = node.as_deref().map_or_else(any, |name| dev.node(name));
            node = found.map(|node| format!("unix:{}", node.socket().display())).or(node);
        }
        Target { node, flock: Some(self.bundle.clone()), ..typed.clone() }
    }
}

/// Connects to a site. Without a list of its nodes a bundle leads to the local agent, which may be
/// another site's, so the name is checked.
pub async fn connect(site: &KnownSite, options: Target) -> Result<(Target, Context)> {
    let options = flocks::choose(options)?;
    let context = Context::find(&options)?;
    let Sites { name, .. } = context.endpoint.get(&routes::sites()).await?;
    ensure!(
        name == site.name,
        "{} is not a node of the site {}: pass one with --node NAME@ADDRESS",
        context.endpoint,
        site.name
    );
    Ok((options, context))
}

/// Records the settings in a bundle. One that is read-only still works without `--site`.
pub(super) fn remember(context: &Context, bundle: &Path, settings: &SiteSettings) {
    let peers = settings.peer_sites().into_iter();
    let joined = peers.map(|site| (site.name, identity::hex::encode(&site.authority))).collect();
    let file = SiteFile { name: settings.name.clone(), joined };
    // Strings always serialize.
    let (path, json) = (bundle.join(FILE), serde_json::to_vec_pretty(&file).unwrap_or_default());
    if let Err(error) = abi::file::replace(&path, &json) {
        context.note(format!(
            "`--site {}` will not work on this machine: cannot write {}: {error}",
            file.name,
            path.display()
        ));
    }
}

fn read(bundle: &Path) -> Option<SiteFile> {
    serde_json::from_slice(&input::SETTINGS.read(bundle.join(FILE)).ok()?).ok()
}

/// Finds the named sites, in the given order. If a flock is selected, only it and the sites that it
/// has joined count. Dev flocks and real ones are never mixed.
pub fn find(names: &[String], target: &Target) -> Result<Vec<KnownSite>> {
    let dev = match &target.flock {
        Some(bundle) => dev_flocks::all().into_iter().find(|dev| dev.bundle == *bundle),
        None => dev_flocks::read(),
    };
    let selected = target.flock.clone().or(dev.as_ref().map(|dev| dev.bundle.clone()));
    let mut bundles: Vec<(PathBuf, Option<DevFlock>)> = match dev {
        Some(_) => {
            dev_flocks::all().into_iter().map(|dev| (dev.bundle.clone(), Some(dev))).collect()
        }
        None => {
            let root = flocks::root().unwrap_or_default();
            flocks::names().iter().map(|name| (root.join(name), None)).collect()
        }
    };
    let mut absent = Vec::new();
    if let Some(selected) = selected {
        let own = bundles.extract_if(.., |(bundle, _)| *bundle == selected).next();
        absent = read(&selected).unwrap_or_default().joined;
        bundles.retain(|(bundle, _)| {
            let authority = identity::tls::authority(bundle).map(|key| identity::hex::encode(&key));
            authority.is_ok_and(|key| absent.extract_if(.., |(_, of)| *of == key).count() > 0)
        });
        bundles.push(own.unwrap_or((selected, None)));
    }
    let named =
        |(bundle, dev): (PathBuf, _)| Some(KnownSite { name: read(&bundle)?.name, bundle, dev });
    let mut known: Vec<KnownSite> = bundles.into_iter().filter_map(named).collect();
    known.sort_by(|a, b| a.name.cmp(&b.name));

    let hint = "run `quelea --flock BUNDLE site token` once to make a site known to --site";
    let mut names = names.to_vec();
    if names.iter().any(|name| name == ALL) {
        names = known.iter().map(|site| site.name.clone()).collect();
        ensure!(!names.is_empty(), "no flock bundle on this machine belongs to a site; {hint}");
        for (name, _) in absent {
            target
                .reporter
                .note(&format!("skipping site {name}: this machine has no bundle for it"));
        }
    }
    let mut found: Vec<KnownSite> = Vec::new();
    for name in names {
        match known.iter().filter(|site| site.name == name).collect::<Vec<_>>()[..] {
            [] => {
                return Err(missing(format!(
                    "this machine has no bundle of a site {name}; {hint}"
                )));
            }
            [_] if found.iter().any(|site| site.name == name) => {}
            [one] => found.push(one.clone()),
            _ => bail!(
                "several flocks on this machine have the site name {name}: pass --flock with the \
                 bundle of a site that is linked to the one you mean"
            ),
        }
    }
    Ok(found)
}
