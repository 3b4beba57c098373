//! Plans a change to apps: the deployed and the wanted state in, steps and hazards out.
//!
//! `quelea run`, `plan`, `rollback`, `start`, `stop`, `rm` and recovery differ only in the
//! [`DesiredState`] that they pass to [`plan`]. Nothing here does IO, so every refusal is known
//! before the first write. [`script`] turns a plan into what the flock carries out.

mod app;
mod exclusive;
mod hazard;
mod order;
mod routes;
pub mod script;
mod secrets;
mod version;
mod volumes;
mod writers;

use compact::{BTreeMap, BTreeSet};
use records::Submission;

pub use self::app::App;
pub use self::exclusive::{VolumeState, Writer};
pub use self::hazard::{Hazard, HazardKind};
pub use self::order::stop_order;
pub use self::secrets::{Secret, SecretChange, SecretOrigin};
pub use self::version::{Fate, is_same_version, original, restored, successor};
pub use self::volumes::UPGRADE_RISK;
pub use self::writers::{has_left, repository};

/// Where the wanted apps come from. It decides which effects the operator has asked for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Cause {
    /// A command names stored versions of apps, which need never have run together.
    #[default]
    Command,
    /// The operator's files, which say what is mounted, shared and published.
    Files,
    /// An earlier revision of a project, whose apps have run together.
    Revision,
}

/// What becomes of a deployed app. A later variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Removal {
    /// If the app is also wanted, it starts again in that version.
    Stop,
    /// It no longer starts with its project. It is deleted if it holds a port that is wanted.
    Retire,
    Delete,
}

/// The state that a command asks for. Apps that it does not name stay as they are. All names are
/// `NAMESPACE/NAME`.
#[derive(Clone, Debug, Default)]
pub struct DesiredState {
    pub cause: Cause,
    /// In the order in which to submit them.
    pub apps: Vec<App>,
    /// Those of them that are deployed like this already.
    pub unchanged: BTreeSet<String>,
    pub removals: BTreeMap<String, Removal>,
    /// The secrets that are replaced or deleted.
    pub secrets: Vec<Secret>,
    /// The apps of services in disabled profiles, which are still in the files.
    pub inactive: BTreeSet<String>,
    /// The apps that their own input has dropped, as far as the stored objects tell.
    pub dropped: BTreeSet<String>,
    /// The apps whose files have routes that cannot be translated, each with their host names.
    pub unpublished: BTreeMap<String, Vec<String>>,
    /// The apps whose images may have upgraded their data, if nobody has asked for other images.
    pub upgraded: BTreeSet<String>,
    /// The same, if the operator has asked for them, and only needs a warning.
    pub downgraded: BTreeSet<String>,
    /// The named volumes that may have several writers. If nobody has asked their nodes, the change
    /// gives no consent that its versions do not have.
    pub volumes: Option<BTreeMap<String, VolumeState>>,
    /// The file of each app.
    pub files: BTreeMap<String, String>,
}

/// A version to submit.
#[derive(Clone, Debug, PartialEq)]
pub struct Update {
    pub submission: Submission,
    /// False if the app's current version must not run again, because its data was handed over.
    pub may_fall_back: bool,
}

/// One step. Each is complete before the next begins, and can be repeated.
#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    /// Stop these apps, and wait until their pods are gone.
    Stop(Vec<String>),
    /// Create, adopt, grow and convert named volumes.
    PrepareVolumes,
    /// Delete these apps, and wait until their pods are gone.
    Delete(Vec<String>),
    /// Store secrets and configs.
    StoreValues,
    Submit(Vec<Update>),
    /// Mark these stopped apps as retired. It comes last, so that a project can still be started
    /// after an interruption.
    Retire(Vec<String>),
}

/// How to reach a wanted state.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    pub hazards: Vec<Hazard>,
    /// The wanted removals, and those that the change needs besides.
    pub removals: BTreeMap<String, Removal>,
    /// Secrets that were to be deleted, and that retained data may need.
    pub kept_secrets: BTreeSet<String>,
}

/// The two states, for the rules.
struct Transition<'a> {
    deployed: BTreeMap<&'a str, &'a App>,
    wanted: &'a DesiredState,
    removals: BTreeMap<String, Removal>,
}

impl<'a> Transition<'a> {
    fn deployed(&self, name: &str) -> Option<&'a App> {
        self.deployed.get(name).copied()
    }

    fn wanted(&self, name: &str) -> Option<&'a App> {
        self.wanted.apps.iter().find(|app| app.name == name)
    }

    /// The deployed apps that the change leaves alone.
    fn bystanders(&self) -> impl Iterator<Item = &'a App> {
        let is_named = |name: &str| self.wanted(name).is_some() || self.removals.contains_key(name);
        self.deployed.values().copied().filter(move |app| !is_named(&app.name))
    }

    /// The deployed apps that are replaced, retired or deleted.
    fn outgoing(&self) -> impl Iterator<Item = &'a App> {
        self.deployed.values().copied().filter(|app| {
            self.wanted(&app.name).is_some() || self.removals.get(&app.name) > Some(&Removal::Stop)
        })
    }

    /// A stopped app keeps its ports and host names.
    fn free_ports(&mut self) {
        let wanted = Vec::from_iter(self.wanted.apps.iter().flat_map(App::publish));
        for (name, removal) in self.removals.iter_mut().filter(|(_, it)| **it == Removal::Retire) {
            let mut held = self.deployed[name.as_str()].publish().iter();
            if held.any(|held| wanted.iter().any(|new| held.clashes(new))) {
                *removal = Removal::Delete;
            }
        }
    }

    fn removed(&self, is_meant: impl Fn(&App, Removal) -> bool) -> Vec<&'a App> {
        let all = self.removals.iter().map(|(name, it)| (self.deployed[name.as_str()], *it));
        all.filter(|(app, removal)| is_meant(app, *removal)).map(|(app, _)| app).collect()
    }

    fn steps(&self, updates: Vec<Update>) -> Vec<Step> {
        let has_apps = !self.wanted.apps.is_empty();
        // A volume can adopt the files of an app only while that exists and is stopped.
        let stopped = self.removed(|app, removal| {
            removal != Removal::Delete || (has_apps && !app.mounts.is_empty())
        });
        let mut steps = Vec::from_iter(stop_order(stopped).into_iter().map(Step::Stop));
        steps.push(Step::PrepareVolumes);
        let deleted = self.removed(|_, removal| removal == Removal::Delete);
        steps.extend(stop_order(deleted).into_iter().map(Step::Delete));
        steps.push(Step::StoreValues);
        steps.extend((!updates.is_empty()).then_some(Step::Submit(updates)));
        let retired = self.removed(|app, it| it == Removal::Retire && !app.submission.retired);
        let retired = Vec::from_iter(retired.iter().map(|app| app.name.clone()));
        steps.extend((!retired.is_empty()).then_some(Step::Retire(retired)));
        steps
    }
}

/// Plans a change. `deployed` has the versions in effect of the apps that `wanted` names, and of
/// those that may share a volume or a secret with them.
#[must_use]
pub fn plan(deployed: &[App], wanted: &DesiredState) -> Plan {
    let deployed = BTreeMap::from_iter(deployed.iter().map(|app| (app.name.as_str(), app)));
    let mut removals = wanted.removals.clone();
    removals.retain(|name, _| deployed.contains_key(name.as_str()));
    let mut transition = Transition { deployed, wanted, removals };
    writers::hand_over(&mut transition);
    transition.free_ports();
    let mut hazards = Vec::new();
    let updates = writers::updates(&transition, &mut hazards);
    volumes::check(&transition, &mut hazards);
    routes::check(&transition, &mut hazards);
    let kept_secrets = secrets::check(&transition, &mut hazards);
    Plan { steps: transition.steps(updates), hazards, removals: transition.removals, kept_secrets }
}
