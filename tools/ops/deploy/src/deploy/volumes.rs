//! What a deployment does about volumes: it creates, adopts and grows named ones, finds apps whose
//! data others take over, and refuses to put an empty volume in the place of a full one.
//!
//! [`inventory`] reads the flock. [`decide`], [`adoption`], [`guard`] and [`takeover`] turn that
//! into a [`VolumePlan`] without IO, so all refusals are known before anything changes. Each step
//! of [`VolumePlan::apply`] can be repeated, and the next plan continues where it was interrupted.

mod adoption;
pub mod copies;
mod decide;
mod guard;
pub mod guests;
pub mod inventory;
pub mod network;
mod replicas;
mod stack;
mod takeover;

use crate::release::revisions::Entry;
use std::fmt;

use anyhow::{Result, bail, ensure};
use client::types::{Nodes, PlaceVolumes, PlannedApp, Volume, VolumeLocation, WantedVolume};
use client::{ErrorCode, routes};
use compact::{BTreeMap, BTreeSet};
use planner::Removal;
use records::{Submission, Verb};
use sched::spec::NetworkAccess;
use sched::spec::units::show_size;
use sched::{Owner, Spec};
use serde::Serialize;

pub use self::adoption::Keep;
use self::inventory::Inventory;
use self::stack::Stack;
use self::takeover::Predecessor;
use crate::specs::{Change, Input};
use crate::volumes::classes;
use crate::volumes::named::{self, Request};
use ops_context::context::Context;
use ops_context::failure::{Hazard, refusal};

/// The `--force` word that accepts a new, empty volume in place of data. `all` does not include it,
/// because pipelines pass that for the differences that they know.
const FORCE_WORD: &str = "new-volumes";

/// What happens to a named volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Action {
    Create,
    /// It is created from the files of a local volume.
    Adopt,
    Grow,
    /// It is opened to another namespace.
    Share,
    /// Its files are copied into a replicated volume.
    Replicate,
    /// Those of a replicated volume are copied into a directory.
    Unreplicate,
    /// It gets files from this machine.
    Copy,
}

/// A change to one named volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct VolumeChange {
    pub namespace: String,
    pub name: String,
    pub action: Action,
    /// Empty if it is not known.
    pub node: String,
    /// 0 for no limit.
    pub size_bytes: u64,
    /// The replica whose files are adopted, or the path that is copied.
    pub from: Option<String>,
    /// Its place on network storage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// It has two copies after the change.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub replicated: bool,
}

impl VolumeChange {
    fn owner(&self) -> Owner {
        Owner::named(&self.namespace, &self.name)
    }
}

impl fmt::Display for VolumeChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {}: ", self.owner())?;
        let size = show_size(self.size_bytes);
        match self.action {
            Action::Create if self.size_bytes == 0 => write!(f, "create"),
            Action::Create => write!(f, "create with {size}"),
            Action::Adopt => write!(f, "adopt the files of {}", self.from.as_deref().unwrap_or("")),
            Action::Copy => write!(f, "copy {} into it", self.from.as_deref().unwrap_or("")),
            Action::Grow => write!(f, "grow to {size}"),
            Action::Share => write!(f, "share with another namespace"),
            Action::Replicate => write!(f, "convert to replicas = 2"),
            Action::Unreplicate => write!(f, "convert to replicas = 1"),
        }?;
        if self.replicated && matches!(self.action, Action::Create | Action::Adopt) {
            write!(f, " and replicate it, starting")?;
        }
        match &self.address {
            Some(address) => write!(f, " at {address}"),
            None if self.node.is_empty() => Ok(()),
            None => write!(f, " on {}", self.node),
        }
    }
}

/// A volume with data that the new specs no longer mount.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct UnusedVolume {
    /// The app that mounts it now, as `NAMESPACE/APP`.
    #[serde(skip)]
    pub app: String,
    /// The name of the volume; for a named one, with its namespace.
    pub volume: String,
    /// The replica of a local volume.
    pub replica: Option<String>,
    pub node: String,
}

impl fmt::Display for UnusedVolume {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "volume {}", self.volume)?;
        if let Some(replica) = &self.replica {
            write!(f, " of {replica}")?;
        }
        let node = if self.node.is_empty() { "its node or server" } else { &self.node };
        write!(f, " is not mounted after this change; its data stays on {node}")
    }
}

/// Everything that a change of apps needs done about volumes.
#[derive(Default)]
pub struct VolumePlan {
    pub changes: Vec<VolumeChange>,
    pub unused: Vec<UnusedVolume>,
    /// The apps to stop first.
    pub predecessors: Vec<Predecessor>,
    /// The edits that do not arrive, because a pod has changed its copy.
    pub conflicts: Vec<String>,
    /// The entries of `[[volume]]` that start empty, each after its app.
    pub(super) empty: BTreeSet<(String, String)>,
    warnings: Vec<String>,
    /// Why the change must not be made, each with the way out.
    refusals: Vec<String>,
    /// Those of them that [`FORCE_WORD`] can lift.
    hazards: Vec<String>,
    requests: Vec<Request>,
    copies: Vec<copies::LocalCopy>,
    /// The shares whose storage classes must be saved first.
    shares: Vec<compose::Share>,
}

/// What the operator has decided, and may do.
#[derive(Default)]
struct Choices {
    keep: Vec<Keep>,
    /// Whether [`FORCE_WORD`] was given.
    accepts_empty: bool,
    /// The namespaces of mounted volumes in which the operator may not deploy.
    forbidden: BTreeSet<String>,
    may_add_classes: bool,
}

impl VolumePlan {
    /// Plans the volumes of a change, and reports the warnings. It changes nothing.
    ///
    /// # Errors
    /// The flock does not answer. For refusals, see [`check`](Self::check).
    pub async fn new(
        context: &Context,
        args: &Input,
        change: &Change,
        mut inventory: Inventory,
        mut conflicts: Vec<String>,
    ) -> Result<Self> {
        let force = &args.compose.force;
        let mut choices = Choices {
            keep: args.keep.iter().map(|text| Keep::parse(text)).collect::<Result<_>>()?,
            accepts_empty: force.iter().any(|word| word == FORCE_WORD),
            forbidden: BTreeSet::new(),
            may_add_classes: change.stack.as_ref().is_some_and(|stack| !stack.shares.is_empty())
                && classes::may_add(context).await?,
        };
        let mut others = BTreeSet::new();
        for spec in change.specs() {
            let namespaces = spec.named_volumes().map(|(owner, _)| owner.namespace);
            others.extend(namespaces.filter(|namespace| *namespace != spec.namespace));
        }
        if args.compose.checkout.is_some() {
            // The right to push is for one project, however strong the follower's key is.
            choices.forbidden = others;
        } else if !others.is_empty() {
            let (trust, operator) = (context.trust().await?, context.operator()?);
            others.retain(|other| !trust.allows(operator.name(), Verb::Deploy, Some(other)));
            choices.forbidden = others;
        }
        inventory.read_deletions(context, change).await?;
        let due = copies::due(context, &args.compose, change, &inventory, &mut conflicts).await?;
        inventory.copies = due;
        let plan = decide::plan(&Stack { change, inventory: &inventory }, &choices);
        plan.warnings.iter().chain(&conflicts).for_each(|it| context.reporter().warn(it));
        Ok(Self { conflicts, ..plan })
    }

    /// The volumes that get files of this machine, each with their path.
    pub(super) fn copied(&self) -> compact::BTreeMap<Owner, std::path::PathBuf> {
        self.copies.iter().map(|it| (it.owner.clone(), it.path.clone())).collect()
    }

    /// The volumes whose copied files are replaced, each as `NAMESPACE/NAME`.
    pub(super) fn edited(&self) -> BTreeSet<String> {
        let edits = self.copies.iter().filter(|copy| copy.replaces.is_some());
        edits.map(|copy| format!("{}/{}", copy.owner.namespace, copy.owner.app)).collect()
    }

    /// Fails with all refusals, if there are any.
    pub fn check(&self) -> Result<()> {
        if self.refusals.is_empty() {
            return Ok(());
        }
        let hazards =
            self.hazards.iter().map(|text| Hazard { word: FORCE_WORD, text: text.clone() });
        let message = format!("{}\nnothing was submitted", self.refusals.join("\n"));
        Err(refusal(hazards.collect(), message))
    }

    /// Asks the flock where the new volumes would go. It changes nothing.
    ///
    /// # Errors
    /// No node can hold one, a quota forbids it, or the flock does not support named volumes.
    pub async fn place(&mut self, context: &Context, apps: Vec<PlannedApp>) -> Result<()> {
        let is_missing = |c: &&VolumeChange| matches!(c.action, Action::Create | Action::Adopt);
        if let Some(first) = self.changes.iter().find(is_missing)
            && !self.predecessors.is_empty()
        {
            check_can_create(context, &first.owner()).await?;
        }
        // The flock also checks that it can replicate a volume, before any app is stopped for that.
        let needs_place = |change: &&VolumeChange| match change.action {
            Action::Create => change.address.is_none(),
            action => change.replicated && matches!(action, Action::Adopt | Action::Replicate),
        };
        let on_disk: Vec<Owner> =
            self.changes.iter().filter(needs_place).map(VolumeChange::owner).collect();
        let is_new = |request: &&Request| on_disk.contains(&request.owner);
        let wanted = |request: &Request| WantedVolume {
            namespace: request.owner.namespace.clone(),
            name: request.owner.app.clone(),
            size_bytes: request.create.size_bytes,
            class: request.create.class.clone(),
            replace: false,
            replicated: request.create.replicas == Some(2),
        };
        let volumes: Vec<_> = self.requests.iter().filter(is_new).map(wanted).collect();
        if volumes.is_empty() {
            return Ok(());
        }
        let places = named::place(context, &PlaceVolumes { volumes, apps, node: None }).await?;
        for place in places {
            let owner = Owner::named(&place.namespace, &place.name);
            // One that joins an adopted volume has its node already.
            for change in &mut self.changes {
                if change.owner() == owner && change.node.is_empty() {
                    change.node.clone_from(&place.node);
                }
            }
        }
        Ok(())
    }

    /// Whether it needs the files of apps at rest.
    #[must_use]
    pub fn changes_files(&self) -> bool {
        self.changes
            .iter()
            .any(|it| !matches!(it.action, Action::Create | Action::Grow | Action::Share))
    }

    /// Why the deployed versions could not use their volumes afterwards.
    #[must_use]
    pub fn conversion(&self) -> Option<String> {
        let converts = |it: &&VolumeChange| {
            matches!(it.action, Action::Adopt | Action::Replicate | Action::Unreplicate)
        };
        self.changes.iter().find(converts).map(|it| format!("volume {} is converted", it.owner()))
    }

    fn action(&self, owner: &Owner) -> Option<Action> {
        self.changes.iter().find(|change| change.owner() == *owner).map(|change| change.action)
    }

    /// The changes to the volumes that a spec mounts.
    #[must_use]
    pub fn changes_of(&self, spec: &Spec) -> Vec<VolumeChange> {
        let is_mounted =
            |change: &&VolumeChange| spec.named_volumes().any(|(owner, _)| owner == change.owner());
        self.changes.iter().filter(is_mounted).cloned().collect()
    }

    /// What must become of the predecessors before [`apply`](Self::apply).
    #[must_use]
    pub fn removals(&self) -> BTreeMap<String, Removal> {
        let removal = |old: &Predecessor| match (old.is_member, old.is_deleted) {
            (true, _) => Removal::Stop,
            (false, false) => Removal::Retire,
            (false, true) => Removal::Delete,
        };
        self.predecessors.iter().map(|old| (old.app.clone(), removal(old))).collect()
    }

    /// Names the data that is left behind, and the apps that stop first.
    pub fn report(&self, context: &Context) {
        self.unused.iter().for_each(|unused| context.reporter().warn(&unused.to_string()));
        self.predecessors.iter().filter(|old| !old.is_stopped).for_each(|old| context.note(old));
    }

    /// Prepares the volumes for these submissions.
    ///
    /// # Errors
    /// A step failed. No data is lost, and the same command continues.
    pub async fn apply(
        &self,
        context: &Context,
        submissions: &[Submission],
        revision: Option<&Entry>,
    ) -> Result<()> {
        network::add_classes(context, &self.shares).await?;
        if self.requests.is_empty() {
            return Ok(());
        }
        for copy in &self.copies {
            copy.announce(context).await?;
        }
        let outcomes = named::ensure(context, &self.requests, &planned_apps(submissions)).await?;
        for request in &self.requests {
            confirm_adoption(context, request).await?;
        }
        for change in &self.changes {
            let outcome = outcomes.iter().find(|outcome| outcome.owner == change.owner());
            let node = outcome.map_or(&change.node, |outcome| &outcome.node).clone();
            context.note(VolumeChange { node, ..change.clone() });
        }
        for copy in &self.copies {
            copy.run(context, revision).await?;
        }
        Ok(())
    }
}

/// The submissions that mount named volumes, for their placement.
#[must_use]
pub fn planned_apps(submissions: &[Submission]) -> Vec<PlannedApp> {
    let mounts = |app: &&Submission| app.spec().is_ok_and(|spec| spec.has_named_volumes());
    let is_replicated =
        |(_, access): &(&String, &NetworkAccess)| **access == NetworkAccess::Replicated;
    let planned = |app: &Submission| PlannedApp {
        document: app.document.clone(),
        require: app.require.clone(),
        network_volumes: app.network_volumes.keys().cloned().collect(),
        replicated_volumes: app
            .network_volumes
            .iter()
            .filter(is_replicated)
            .map(|(name, _)| name.clone())
            .collect(),
    };
    submissions.iter().filter(mounts).map(planned).collect()
}

/// Fails if the flock can create no volume now, so that no app is stopped in vain.
async fn check_can_create(context: &Context, owner: &Owner) -> Result<()> {
    let Owner { namespace, app: name, .. } = owner.clone();
    let volumes = vec![WantedVolume { namespace, name, ..WantedVolume::default() }];
    let probe = PlaceVolumes { volumes, ..PlaceVolumes::default() };
    // Other refusals are about room, which adopted files have already.
    match context.endpoint.post::<Vec<VolumeLocation>>(&routes::place_volumes(), &probe).await {
        Err(client::Error::Refused { code: ErrorCode::NoSuchRoute, .. }) => {
            bail!("cannot create volume {owner}: {} needs an upgrade first", context.endpoint)
        }
        Err(error @ client::Error::Refused { code: ErrorCode::UpgradeRequired, .. }) => {
            return Err(error.into());
        }
        _ => {}
    }
    let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
    let live = nodes.count(&["alive", "suspect"]);
    let voters = live + nodes.count(&["dead"]);
    ensure!(
        live * 2 > voters,
        "cannot create volume {owner}: only {live} of {voters} nodes are alive, and a majority \
         must be; check `quelea node ls`, then retry"
    );
    Ok(())
}

/// Fails if a volume that was to adopt files was created without them, as by another operator.
async fn confirm_adoption(context: &Context, request: &Request) -> Result<()> {
    let (Some(from), Some(node)) = (&request.create.adopt, &request.node) else { return Ok(()) };
    let owner = &request.owner;
    let replica = Owner::replica(&owner.namespace, &from.app, from.slot);
    let volumes: Vec<Volume> = context.reach(node).await?.get(&routes::volumes()).await?;
    let has_adopted = |volume: &Volume| {
        Owner::replica(&volume.namespace, &volume.app, volume.slot) == replica
            && volume.adopted.get(&from.volume) == Some(&owner.app)
    };
    ensure!(
        volumes.iter().any(has_adopted),
        "another command created volume {owner} without the files of {replica}, which are still on \
         {node}; see `quelea volume inspect {owner}`"
    );
    Ok(())
}

#[cfg(test)]
mod tests;
