//! What an app needs that runs `quelea` itself inside the flock: the program as an image, a way to
//! the nodes' API, and an operator key in secrets.
//!
//! Such an app is in [`NAMESPACE`], where its own key should have no rights. Each function can be
//! repeated after an interruption.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use abi::Arch;
use anyhow::{Context as _, Result, ensure};
use client::routes;
use client::types::Offers;
use compact::BTreeMap;
use gossip::Record;
pub use records::backup::NAMESPACE;
use records::sealed::Circle;
use records::{Key, KeyRecord, NodeSettings};
use sched::spec::Demand;
use sched::spec::host_access::API;
use zeroize::Zeroizing;

use crate::flock::operator;
use ops_context::context::Context;
use ops_context::input;
use ops_context::workspace::Workspace;
use ops_deploy::list;
use ops_objects::image::owners::Owners;
use ops_objects::image::push;
use ops_objects::values;

/// The files of an operator's bundle.
pub const BUNDLE_FILES: [&str; 4] = ["operator.key", "operator.pem", "ca.pem", "flock.json"];
/// The level of pod features that has the host access `api`.
const API_LEVEL: u64 = 4;
const GRANT_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Imports an image with the one file `/quelea`: `program`, or else the running program.
///
/// # Errors
/// The file is no program for the nodes' architecture; the message advises `--program`.
pub async fn push_program(context: &Context, program: Option<&Path>, image: &str) -> Result<()> {
    push_program_with(context, program, image, |_| Ok(())).await
}

/// As [`push_program`], with the files that `add` puts into the image's directory.
pub async fn push_program_with(
    context: &Context,
    program: Option<&Path>,
    image: &str,
    add: impl FnOnce(&Path) -> Result<()>,
) -> Result<()> {
    let path = program.map_or_else(std::env::current_exe, |path| Ok(path.to_owned()))?;
    let bytes = input::BULK.read(&path);
    let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
    let wanted = push::flock_architectures(context).await;
    ensure!(
        Arch::of_elf(&bytes).is_some_and(|arch| wanted.iter().any(|it| it == arch.name())),
        "{} does not run on the nodes; pass this release's quelea for Linux on {} with --program",
        path.display(),
        wanted.join(" or ")
    );
    let root = Workspace::create()?;
    let copy = root.path().join("quelea");
    std::fs::write(&copy, bytes)
        .and_then(|()| std::fs::set_permissions(&copy, Permissions::from_mode(0o755)))
        .with_context(|| format!("cannot write {}", copy.display()))?;
    add(root.path())?;
    let dir = root.path().to_string_lossy();
    push::push(context, &dir, Some(image), Owners::Root).await.map(drop)
}

/// Has all nodes grant the host access `api` to [`NAMESPACE`], and waits until one does. In a pod
/// with `host_access = ["api"]`, `quelea` then connects to its own node without `--node`.
///
/// # Errors
/// A node is too old for it; nothing was changed.
pub async fn grant_api(context: &Context) -> Result<()> {
    let outdated = list::outdated_nodes(context, |it| Demand::Pods(API_LEVEL).met(it)).await?;
    ensure!(
        outdated.is_empty(),
        "the app needs the host access `api`, which these nodes are too old for: {}; upgrade them \
         with `quelea node upgrade --all`",
        outdated.join(", ")
    );
    grant(context, API).await
}

/// Has all nodes grant a host access to [`NAMESPACE`], and waits until one does.
pub async fn grant(context: &Context, word: &str) -> Result<()> {
    let key = Key::NodeSettings(NodeSettings::ALL).to_string();
    let last = context.record(&key).await?;
    let body = last.as_ref().and_then(|last| last.body.as_deref());
    let old = body.map(NodeSettings::decode).transpose()?.unwrap_or_default();
    let (mut new, change) =
        (old.clone(), format!("grants.namespace.{NAMESPACE}.host_access+={word}"));
    setup::settings::change(&mut new.values, &change)?;
    if new != old {
        context
            .submit(&context.operator()?.record(&key, last.as_ref(), Some(new.encode())))
            .await?;
        context.note(format!("all nodes now grant the host access `{word}` to {NAMESPACE}"));
    }
    let demand = Demand::HostAccess { namespace: NAMESPACE.into(), word: word.into() };
    let start = Instant::now();
    loop {
        let offers: Offers = context.endpoint.get(&routes::offers(NAMESPACE)).await?;
        if offers.nodes.values().any(|features| demand.met(features)) {
            return Ok(());
        }
        ensure!(
            start.elapsed() < GRANT_TIMEOUT,
            "no node has applied the setting {change}; see `quelea node settings NODE`"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// The name of the secret with one of an owner's files. The owner is an app or an operator.
#[must_use]
pub fn secret(owner: &str, file: &str) -> String {
    format!("{owner}.{file}")
}

/// The secrets with an owner's files, by the names of the files.
pub async fn stored_files(context: &Context, owner: &str) -> Result<BTreeMap<String, Record>> {
    let prefix = Key::Sealed(NAMESPACE, &secret(owner, "")).to_string();
    let named = |record: Record| {
        // A name with a slash is that of a page of wrapped keys.
        let rest = record.key.strip_prefix(&prefix).filter(|rest| !rest.contains('/'))?.to_owned();
        record.body.is_some().then_some((rest, record))
    };
    Ok(context.records(&prefix).await?.into_iter().filter_map(named).collect())
}

/// Reads a small local file that may be secret.
pub fn read_file(path: &Path) -> Result<Zeroizing<Vec<u8>>> {
    let bytes = input::SETTINGS.read(path).map(Zeroizing::new);
    bytes.with_context(|| format!("cannot read {}", path.display()))
}

/// Stores a file as the [`secret`] of an owner. Only the nodes of `circle` ([`values::circle`]) can
/// read it, and so run an app that mounts it.
pub async fn store_file(
    context: &Context,
    (owner, file): (&str, &str),
    bytes: &[u8],
    circle: &Circle,
) -> Result<()> {
    let key = Key::Sealed(NAMESPACE, &secret(owner, file)).to_string();
    values::seal_for(context, &key, bytes, circle.clone()).await.map(drop)
}

/// Whether the flock has an operator of this name.
pub async fn has_operator(context: &Context, name: &str) -> Result<bool> {
    Ok(operator::list(context).await?.iter().any(|operator| operator.name == name))
}

/// Adds the operator `name`, and stores its [`BUNDLE_FILES`] for the nodes of `circle`. If that was
/// done before, the key and its rights stay, and the files are sealed for this circle.
///
/// # Errors
/// The flock has such an operator, whose key is not in these secrets; the circle has no node; or
/// the caller may not add operators.
pub async fn add_key(
    context: &Context,
    name: &str,
    granted: &KeyRecord,
    circle: &Circle,
) -> Result<()> {
    circle.readers(NAMESPACE, &context.trust().await?)?;
    let stored = stored_files(context, name).await?;
    let stored = BUNDLE_FILES.map(|file| (file, stored.get(file)));
    if has_operator(context, name).await? {
        for (file, record) in stored {
            let record = record.with_context(|| {
                format!(
                    "the flock has an operator {name}, whose key the app does not have; revoke it \
                     with `quelea flock operator rm {name}`"
                )
            })?;
            if values::staged::circle_of(Some(record)) != *circle {
                let secret = format!("{NAMESPACE}/{}", secret(name, file));
                let bytes = values::get(context, values::Kind::Secret, &secret).await?;
                store_file(context, (name, file), &bytes, circle).await?;
            }
        }
        return Ok(());
    }
    // After an interruption, the files of a revoked key must not pass for the new one's.
    for revoked in stored.into_iter().filter_map(|(_, record)| record) {
        values::delete(context, revoked).await?;
    }
    let workspace = Workspace::create()?;
    let bundle = workspace.path().join("bundle");
    operator::add(context, name, &bundle, granted).await?;
    for file in BUNDLE_FILES {
        store_file(context, (name, file), &read_file(&bundle.join(file))?, circle).await?;
    }
    Ok(())
}

/// The entries of a container's `secrets` that mount the bundle of the operator `name` at `dir`.
/// Each is a line of TOML with a comma.
#[must_use]
pub fn bundle_mounts(name: &str, dir: &str) -> String {
    let entry = |file: &str| {
        let secret = secret(name, file);
        format!("    {{ name = \"{secret}\", mode = \"0400\", path = \"{dir}/{file}\" }},\n")
    };
    BUNDLE_FILES.map(entry).concat()
}
