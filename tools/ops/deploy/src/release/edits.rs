//! Replaces the copied files in a volume, and keeps the way back with the revision.
//!
//! The way back is a [`Patch`]. Only if there can be none does the node keep its whole old copy.

use std::fs::File;
use std::io::{self, BufReader, BufWriter};
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow};
use compact::BTreeSet;
use ops_context::context::{Context, split_namespace};
use ops_context::workspace::Workspace;
use records::Key;
use sched::Owner;
use serde::{Deserialize, Serialize};

use super::objects::{pack, unpack};
use super::revisions::{Entry, REVISIONS_MAX};
use crate::volumes::archive::patch::{Index, Patch};
use crate::volumes::archive::{self, Input, LocalFiles};
use crate::volumes::receipt::{self, Receipt};
use crate::volumes::target::OneVolume;
use crate::volumes::{self, named, remove};

/// The body of `quelea-revision-edit-<slot>-<hash of the volume>`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Edit {
    /// With `at_ms`, it tells whether the slot still belongs to a revision.
    revision: u64,
    at_ms: u64,
    before: Receipt,
    /// The [`Receipt::content`] after it.
    after: String,
    patch: Option<Patch>,
    /// Otherwise the node and number of the old copy.
    copy: Option<(String, String)>,
}

pub enum NewFiles {
    /// With their name in messages.
    Local(String, LocalFiles),
    Tar(PathBuf),
}

fn key(owner: &Owner, revision: u64) -> String {
    let name =
        format!("{}{}-{:016x}", records::Internal::EDITS, revision % REVISIONS_MAX, owner.hash());
    Key::Config(&owner.namespace, &name).to_string()
}

async fn store(context: &Context, owner: &Owner, edit: &Edit) -> Result<()> {
    let (key, body) = (key(owner, edit.revision), pack(edit)?);
    let last = context.record(&key).await?;
    context.submit(&context.operator()?.record(&key, last.as_ref(), Some(body))).await.map(drop)
}

/// The numbered copies of a volume, each with its node.
async fn copies(context: &Context, owner: &Owner) -> Result<BTreeSet<(String, String)>> {
    let (endpoint, _) = volumes::current(context, owner).await?;
    let all = ops_context::volume_api::on_node(&endpoint).await?.into_iter();
    Ok(all
        .filter(|it| volumes::owner(it) == *owner)
        .filter_map(|it| Some((it.node, it.kept?)))
        .collect())
}

impl NewFiles {
    fn index(&self) -> io::Result<Index> {
        match self {
            Self::Tar(path) => Index::of(BufReader::new(File::open(path)?)),
            Self::Local(_, files) => std::thread::scope(|scope| {
                let (reader, writer) = io::pipe()?;
                let packer = scope.spawn(|| files.pack(BufWriter::new(writer)));
                let mut reader = BufReader::new(reader);
                let index = Index::of(&mut reader)?;
                io::copy(&mut reader, &mut io::sink())?;
                packer
                    .join()
                    .map_err(|_| io::Error::other("cannot pack the files"))?
                    .map(|()| index)
            }),
        }
    }

    fn into_input(self, context: &Context) -> io::Result<Input> {
        Ok(match self {
            Self::Tar(path) => Input::new("the former files".into(), File::open(path)?, |_| {}),
            Self::Local(name, files) => {
                let progress = context.reporter().upload(files.bytes);
                Input::of_files(name, files, progress)
            }
        })
    }
}

/// What would turn the new files into the volume's present ones.
async fn patch(context: &Context, volume: &OneVolume, new: &NewFiles) -> Result<Patch> {
    // A node of release 0.5 would show it to keys that may only read.
    let is_old = |version: &str| {
        version
            .strip_prefix("0.")
            .and_then(|it| it.split('.').next()?.parse::<u32>().ok())
            .is_some_and(|minor| minor < 6)
    };
    let nodes = crate::list::nodes(context).await?.nodes;
    anyhow::ensure!(!nodes.iter().any(|node| is_old(&node.version)), "a node is outdated");
    let (index, (reader, mut writer)) = (new.index()?, io::pipe()?);
    let comparison = std::thread::spawn(move || {
        let mut reader = BufReader::new(reader);
        let patch = Patch::between(&mut reader, index)?;
        io::copy(&mut reader, &mut io::sink()).map(|_| patch)
    });
    let exported = archive::export(context, volume, &mut writer).await;
    drop(writer);
    let patch = comparison.join().map_err(|_| anyhow!("cannot compare the files"))?;
    Ok(exported.map(|_| patch)??)
}

/// Copies files into a volume whose apps are stopped, and stores their receipt.
pub async fn replace(
    context: &Context,
    owner: &Owner,
    (new, receipt): (NewFiles, Receipt),
    has_files: bool,
    revision: Option<&Entry>,
) -> Result<()> {
    let (volume, mut edit) = (OneVolume { owner: owner.clone(), local: None }, None);
    if let Some(&Entry { revision, at_ms, .. }) = revision.filter(|_| has_files) {
        let before = receipt::read(context, owner).await?.unwrap_or_default();
        let (after, patch) = (receipt.content.clone(), patch(context, &volume, &new).await.ok());
        let own = Edit { revision, at_ms, before, after, patch, copy: None };
        store(context, owner, &own).await?;
        edit = Some((own, copies(context, owner).await?));
    }
    archive::import(context, &volume, new.into_input(context)?, has_files).await?;
    let Receipt { volume, portable, .. } = receipt::fingerprint(context, owner).await?;
    receipt::store(context, owner, Receipt { volume, portable, ..receipt }).await?;
    let Some((edit, known)) = edit else { return Ok(()) };
    match (copies(context, owner).await?.into_iter().find(|it| !known.contains(it)), &edit.patch) {
        (Some((node, kept)), Some(_)) => {
            let name = format!("{}/{}", owner.namespace, owner.app);
            remove::prune(context, &name, Some(&node), Some(&kept)).await.map(drop)
        }
        (copy, _) => store(context, owner, &Edit { copy, ..edit }).await,
    }
}

/// The way from a volume's present files to those before some revisions.
pub struct Reversal {
    pub owner: Owner,
    /// The old copy to begin with, in place of the present files.
    copy: Option<(String, String)>,
    patch: Patch,
    receipt: Receipt,
}

/// What a rollback does about a volume.
pub enum Plan {
    /// It has those files already.
    Nothing,
    /// Pods have written to it, so it holds data.
    HasData,
    /// An old copy or a patch is gone.
    Incomplete,
    Reverse(Box<Reversal>),
}

/// Plans the return of `NAMESPACE/VOLUME` to its files before these revisions, which are in their
/// order. It changes nothing.
pub async fn plan(context: &Context, volume: &str, later: &[&Entry]) -> Result<Plan> {
    let (namespace, name) = split_namespace(volume);
    let (owner, mut edits) = (Owner::named(namespace, name), Vec::new());
    let now = receipt::read(context, &owner).await?;
    let Some(now) = now.zip(named::find(context, &owner).await?).map(|it| it.0) else {
        return Ok(Plan::Nothing);
    };
    for entry in later.iter().filter(|entry| entry.edited_volumes.contains(volume)) {
        let edit = context.record(&key(&owner, entry.revision)).await?.and_then(|it| unpack(&it));
        edits.extend(
            edit.filter(|it: &Edit| (it.revision, it.at_ms) == (entry.revision, entry.at_ms)),
        );
    }
    let Some(receipt) =
        edits.first().map(|it| it.before.clone()).filter(|it| it.content != now.content)
    else {
        return Ok(Plan::Nothing);
    };
    if !now.is_unwritten(&receipt::fingerprint(context, &owner).await?) {
        return Ok(Plan::HasData);
    }
    let kept = copies(context, &owner).await?;
    // Only the oldest whole copy is needed, and the patches before it.
    let base = edits
        .iter()
        .position(|it| it.patch.is_none() && it.copy.as_ref().is_some_and(|it| kept.contains(it)));
    let rest = edits.split_off(base.unwrap_or(edits.len()));
    let (copy, mut content) = match rest.into_iter().next() {
        Some(edit) => (edit.copy, edit.before.content),
        None => (None, now.content),
    };
    let mut patch = Patch::default();
    // An edit that does not fit was interrupted before its copy.
    for edit in edits.into_iter().rev() {
        if let Some(older) = edit.patch.filter(|_| edit.after == content) {
            patch.then(older);
            content = edit.before.content;
        }
    }
    Ok(match content == receipt.content {
        true => Plan::Reverse(Box::new(Reversal { owner, copy, patch, receipt })),
        false => Plan::Incomplete,
    })
}

impl Reversal {
    /// The volume's apps are stopped.
    pub async fn run(self, context: &Context, revision: &Entry) -> Result<()> {
        let Self { owner, copy, patch, receipt } = self;
        let written = receipt::fingerprint(context, &owner).await?;
        // An app may write when it stops.
        if !receipt::read(context, &owner).await?.is_some_and(|it| it.is_unwritten(&written)) {
            context.reporter().warn(&has_data(&owner.to_string()));
            return Ok(());
        }
        let workspace = Workspace::create()?;
        let [newer, older] = ["newer.tar", "older.tar"].map(|name| workspace.path().join(name));
        let mut out = BufWriter::new(File::create(&newer)?);
        match &copy {
            Some((node, kept)) => {
                archive::export_copy(context, &owner, (node, kept), &mut out).await?
            }
            None => {
                let volume = OneVolume { owner: owner.clone(), local: None };
                archive::export(context, &volume, &mut out).await?;
            }
        }
        patch.apply(BufReader::new(File::open(newer)?), BufWriter::new(File::create(&older)?))?;
        let restored =
            replace(context, &owner, (NewFiles::Tar(older), receipt), true, Some(revision)).await;
        restored.with_context(|| format!("cannot restore the files of volume {owner}"))?;
        context.note(format!("volume {owner}: its former files are restored"));
        Ok(())
    }
}

/// The warning for [`Plan::HasData`].
#[must_use]
pub fn has_data(volume: &str) -> String {
    format!(
        "volume {volume} keeps its files, because pods have written to it since they were copied; to \
         overwrite them, `quelea stop` its apps, run `quelea volume import {volume} DIRECTORY \
         --replace`, and `quelea start` them"
    )
}
