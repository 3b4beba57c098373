//! The recovery file: the part of a bundle that no node has. The rest is fetched from the flock,
//! so the file does not get out of date.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use bundle::Bundle;
use client::types::GossipKeys;
use client::{full, routes};
use compact::BTreeMap;
use hyper::Method;
use identity::{FlockInfo, rotation, write_secret};
use serde::{Deserialize, Serialize};

use ops_context::context::{Context, Target};
use ops_context::flocks::{self, Host, Hosts};
use ops_context::input;
use ops_deploy::list;

const VERSION: u32 = 1;
const FILES: [&str; 5] = ["ca.key", "ca.pem", "operator.key", "operator.pem", "flock.json"];

/// No `Debug`: it holds private keys.
#[derive(Serialize, Deserialize)]
struct RecoveryFile {
    quelea_recovery: u32,
    files: BTreeMap<String, String>,
    hosts: Hosts,
}

impl RecoveryFile {
    fn of(bundle: &Path) -> Result<Self> {
        Bundle::open(bundle)?.authority()?;
        let read = |name: &str| Ok((name.to_owned(), identity::read_text(&bundle.join(name))?));
        let files = FILES.into_iter().map(read).collect::<Result<_>>()?;
        Ok(Self { quelea_recovery: VERSION, files, hosts: Hosts::read(bundle)? })
    }

    fn read(path: &Path) -> Result<Self> {
        if path.is_dir() {
            return Self::of(&path.join("flock"));
        }
        let shown = path.display();
        let text =
            input::SETTINGS.read_text(path).with_context(|| format!("cannot read {shown}"))?;
        // The parser's error might quote a key.
        let file = serde_json::from_str::<Self>(&text).ok();
        let file = file.filter(|it| FILES.iter().all(|name| it.files.contains_key(*name)));
        let file = file.with_context(|| format!("{shown} is not a whole recovery file"))?;
        ensure!(file.quelea_recovery == VERSION, "{shown} needs a newer version of quelea");
        Ok(file)
    }
}

/// The bundle that commands would use. No node has to answer.
pub fn bundle_of(target: &Target) -> Result<PathBuf> {
    let found = Context::find(target).and_then(|context| Ok(context.bundle_dir()?.to_owned()));
    found.or_else(|_| flocks::directory(target))
}

/// What to do with a new recovery file.
#[must_use]
pub fn advice(file: &Path) -> String {
    format!(
        "store the recovery file {} away from this computer and the nodes, like a password: \
         without it, lost keys cannot be replaced",
        file.display()
    )
}

/// Writes the recovery file of a bundle, which must have `ca.key`.
pub fn export(bundle: &Path, file: &Path) -> Result<()> {
    let bytes = serde_json::to_vec_pretty(&RecoveryFile::of(bundle)?)?;
    ensure!(file.symlink_metadata().is_err(), "{} exists; choose another name", file.display());
    Ok(write_secret(file, &bytes)?)
}

/// Builds a whole bundle from a recovery file and a running node. Returns its directory.
pub fn recover(target: &Target, path: &Path, out: Option<PathBuf>) -> Result<PathBuf> {
    let RecoveryFile { files, hosts, .. } = RecoveryFile::read(path)?;
    let info =
        FlockInfo::parse(&files["flock.json"]).filter(|it| identity::name_is_valid(&it.name));
    let info = info.with_context(|| format!("{} is damaged", path.display()))?;
    let dir = out.map_or_else(|| flocks::root().map(|root| root.join(&info.name)), Ok)?;
    let is_free = !std::fs::read_dir(&dir).is_ok_and(|mut entries| entries.next().is_some());
    ensure!(is_free, "{} is not empty; choose another directory with --out", dir.display());
    // One level deeper, it is not taken for a flock if the command is killed.
    let staging = std::path::absolute(&dir)?.with_file_name(format!(".recovering-{}", info.name));
    let build = || {
        let new = staging.join("flock");
        identity::make_private_dir(&new)?;
        FILES.iter().try_for_each(|name| write_secret(&new.join(name), files[*name].as_bytes()))?;
        hosts.write(&new)?;
        let target = flocks::choose(Target { flock: Some(new.clone()), ..target.clone() })?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(complete(&Context::find(&target)?, &new, hosts))?;
        std::fs::rename(new, &dir).with_context(|| format!("cannot create {}", dir.display()))
    };
    let built = build().context("the keys are not recovered");
    fstree::remove(&staging)?;
    built.map(|()| dir)
}

/// Fetches the key records, the gossip keys and the addresses of the nodes.
async fn complete(context: &Context, dir: &Path, old: Hosts) -> Result<()> {
    identity::write_keyring(dir, &context.all_records("k/").await?)?;
    let operator = identity::tls::public_key(&identity::read_cert(&dir.join("operator.pem"))?)?;
    let authority = identity::signing_key(&dir.join("ca.key"))?;
    let proof = identity::sign(&authority, &rotation::recovery_statement(&operator)).to_vec();
    let GossipKeys { key, ring } =
        context.endpoint.json(Method::POST, &routes::recover_keys(), full(proof)).await?;
    write_secret(&dir.join("gossip.key"), key.as_bytes())?;
    write_secret(&dir.join(rotation::FILE), ring.as_bytes())?;
    Bundle::open(dir)?.keys()?;
    let mut hosts = Hosts::default();
    // The list is of the nodes that `quelea up` manages, and those have no init of Quelea's.
    let nodes = list::nodes(context).await?.nodes.into_iter();
    for node in nodes.filter(|node| !ops_deploy::list::is_machine(node) && node.phase.is_empty()) {
        let Ok(api) = node.api.parse::<std::net::SocketAddr>() else { continue };
        let (name, address) = (node.name, api.ip());
        let known = old.nodes.iter().find(|it| it.name == name && it.address == address).cloned();
        hosts.put(known.unwrap_or(Host {
            name,
            address,
            advertise: [node.nat_addresses.clone(), node.other_addresses].concat(),
            hostname: None,
            ssh: format!("root@{}", node.nat_addresses.first().unwrap_or(&address)),
            translated: node.nat_addresses,
        }));
    }
    hosts.write(dir)
}
