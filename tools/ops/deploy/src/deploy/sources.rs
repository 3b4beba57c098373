//! A project's stored set of source objects (ADR 045).
//!
//! A command merges its input into the set, and the whole is converted. [`inputs`] finds what
//! leaves, [`affected`] the apps to deploy, and [`store`] has the records. A Compose project is
//! always given whole, so it stores no objects.

mod affected;
mod authors;
pub mod files;
mod inputs;
mod store;

use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use compose::{Conversion, Note, SourceObject, Weight};
use records::Verb;

pub use self::store::forget;
use self::store::{Entries, Entry};
use crate::release::State;
use crate::specs::foreign::{ComposeOptions, convert_stored};
use crate::specs::{self, Change, Input};
use ops_context::context::Context;

/// The oldest notes beyond this number are shown again.
const NOTES_MAX: usize = 100;

/// The objects of some namespaces, before and after a command.
#[derive(Clone, Debug, Default)]
pub struct SourceSet {
    namespaces: BTreeSet<String>,
    before: Entries,
    after: Entries,
    /// Those of the command's files.
    given: Entries,
    is_removal: bool,
    /// The versions in effect, by `NAMESPACE/APP`.
    deployed: BTreeMap<String, records::Submission>,
    /// The apps that the command does not deploy, each with whether it has left its input.
    fates: BTreeMap<String, bool>,
    /// The hashes of the harmless notes that were shown, before and after.
    notes: [Vec<u32>; 2],
    /// The records as they are stored, their signers, and the key of this command.
    bodies: BTreeMap<String, String>,
    signers: BTreeMap<String, String>,
    operator: Option<String>,
    /// The key and the new body of the project's [`files`].
    files: Option<(String, Option<String>)>,
}

impl SourceSet {
    /// A spec that was never run with others is no part of a set: scripts reuse one file for many.
    pub(super) async fn of_spec(context: &Context, args: &Input, change: &Change) -> Result<Self> {
        let given =
            if specs::is_spec(&args.what) { inputs::entries(args, change) } else { Entries::new() };
        for key in given.keys() {
            if context.record(key).await?.is_some_and(|it| !it.is_tombstone()) {
                return Self::merge(context, args, change).await;
            }
        }
        Ok(Self::default())
    }

    /// Merges the input, converted alone as `draft`, into the stored objects. It changes nothing.
    pub(super) async fn merge(context: &Context, args: &Input, draft: &Change) -> Result<Self> {
        let (mut given, limits, own) =
            (inputs::entries(args, draft), context.limits().await?, draft.namespaces());
        // Beside apps, objects for other namespaces count only where the command may reach.
        given.retain(|_, Entry { namespace, .. }| {
            let may_deploy =
                limits.as_ref().is_none_or(|(_, it)| it.allow(Verb::Deploy, Some(namespace)));
            let is_open = args.compose.project.is_none() && args.compose.checkout.is_none();
            own.is_empty() || own.contains(namespace.as_str()) || (may_deploy && is_open)
        });
        let namespaces = given
            .values()
            .map(|it| it.namespace.clone())
            .chain(own.into_iter().map(str::to_owned))
            .collect();
        let mut set =
            Self { namespaces, given, is_removal: args.compose.is_removal, ..Self::default() };
        set.read(context).await?;
        if !set.given.is_empty() {
            let state = State::read(context, set.namespaces().collect()).await?;
            set.deployed
                .extend(state.apps.into_iter().map(|(name, it)| (name, it.version.submission)));
        }
        set.apply(args, draft).iter().for_each(|warning| context.reporter().warn(warning));
        set.note_strays(context, args, draft);
        set.note_left_routes(context, args);
        Ok(set)
    }

    /// Names the running apps that the operator may take for part of this input. After many edits
    /// in other checkouts, or a rollback, nothing proves that they were.
    fn note_strays(&self, context: &Context, args: &Input, draft: &Change) {
        let is_whole = !args.more.is_empty() || !inputs::directories(args).is_empty();
        let entries =
            BTreeMap::from_iter(self.before.values().filter_map(|it| Some((it.app()?, it))));
        let strays = self.deployed.iter().filter(|(app, now)| {
            let is_in_doubt = match entries.get(*app) {
                Some(entry) if entry.is_orphan => true,
                _ if now.namespace == "default" || now.revision == 0 => false,
                Some(_) => is_whole || args.remove_orphans,
                None => now.spec().is_ok_and(|it| !it.containers.is_empty()),
            };
            let is_own = |it: &specs::Source| {
                it.app() == **app || now.has_project() && it.project == now.project
            };
            is_in_doubt
                && !now.stopped
                && self.has_left(app) != Some(true)
                && !draft.sources.iter().any(is_own)
        });
        let names = Vec::from_iter(strays.map(|(app, _)| app.as_str())).join(", ");
        if !names.is_empty() && !self.is_removal {
            context.note(format!(
                "not in these files, and left running: {names}; `quelea rm APP` deletes one"
            ));
        }
    }

    /// Names the routes that stay, although the workloads of their file now come from another.
    fn note_left_routes(&self, context: &Context, args: &Input) {
        let is_replaced = |route: &Entry| {
            let same_file = self
                .before
                .iter()
                .filter(|(_, it)| (&it.file, it.directory) == (&route.file, route.directory));
            let mut apps = same_file.filter(|(_, it)| it.app.is_some()).peekable();
            apps.peek().is_some() && apps.all(|(key, _)| self.given.contains_key(key))
        };
        let others =
            self.after.iter().filter(|(key, _)| !self.given.contains_key(*key) && !self.is_removal);
        let routes = others
            .map(|(_, it)| it)
            .filter(|it| it.kind.contains("Ingress") || it.kind.ends_with("Route"));
        for route in
            routes.filter(|it| is_replaced(it) || args.remove_orphans && !self.given.is_empty())
        {
            context.reporter().warn(&format!(
                "{route} of {} is not in these files, and is still served; `quelea rm` of a file \
                 with that object removes it",
                route.file
            ));
        }
    }

    /// As [`Self::merge`], on a flock that has deployed `old` as these apps.
    #[cfg(test)]
    pub(super) fn between(args: &Input, old: &Change, apps: &[planner::App], new: &Change) -> Self {
        let [before, given] = [old, new].map(|it| inputs::entries(args, it));
        let deployed = apps.iter().map(|it| (it.name.clone(), it.submission.clone())).collect();
        let mut set = Self { before, given, deployed, ..Self::default() };
        set.apply(args, new);
        set
    }

    /// Works out `after` and `fates`, and returns the warnings.
    fn apply(&mut self, args: &Input, draft: &Change) -> Vec<String> {
        let dropped = inputs::dropped(
            &self.before,
            &self.given,
            &inputs::directories(args),
            args.remove_orphans,
        );
        let mut warnings = Vec::new();
        for (key, entry) in self.before.iter().filter(|(key, _)| !self.given.contains_key(*key)) {
            let has_left = dropped.contains(key);
            match entry.app() {
                // Its record lets a later `--remove-orphans` find it.
                Some(app) if let Some(now) = self.deployed.get(&app) => {
                    let has_label = now.has_project()
                        && draft.sources.iter().any(|it| {
                            it.project == now.project && it.spec.namespace == now.namespace
                        });
                    self.fates.insert(app, has_left || has_label);
                    self.after.insert(
                        key.clone(),
                        Entry { is_orphan: entry.is_orphan || has_left, ..entry.clone() },
                    );
                }
                Some(_) if has_left || entry.is_orphan => {}
                None if has_left && (!self.is_removal || args.remove_orphans) => {
                    warnings.push(format!(
                        "{entry} is no longer in {}, and leaves the project",
                        entry.file
                    ));
                }
                _ => drop(self.after.insert(key.clone(), entry.clone())),
            }
        }
        if !self.is_removal {
            self.after.extend(self.given.clone());
            return warnings;
        }
        let mountable = self
            .before
            .iter()
            .filter(|(key, it)| !self.after.contains_key(*key) && it.object().is_mountable());
        let mountable = Vec::from_iter(mountable.map(|(key, it)| (key.clone(), it.clone())));
        self.after.extend(mountable.clone());
        let result = |set: &Self| {
            convert_stored(set.others(), &args.compose).ok().map(|it| (it.apps, it.values))
        };
        let needed = result(self);
        for (key, entry) in mountable {
            self.after.remove(&key);
            if result(self) != needed {
                warnings.push(format!(
                    "{entry} is kept, because another object of the project uses it"
                ));
                self.after.insert(key, entry);
            }
        }
        warnings
    }

    /// The manifests among these entries, without the workloads of deleted and retired apps.
    fn objects<'a>(&self, entries: impl Iterator<Item = &'a Entry>) -> Vec<SourceObject> {
        let is_deployed = |app: String| self.deployed.get(&app).is_some_and(|it| !it.retired);
        let mut live = Vec::from_iter(
            entries.filter(|it| !it.is_spec() && !it.is_orphan && it.app().is_none_or(is_deployed)),
        );
        live.sort_by_key(|it| (&it.file, &it.kind, &it.name));
        live.dedup_by(|one, two| one.text == two.text && one.object().is_global());
        let has_manifests = self.given.values().any(|it| !it.is_spec());
        live.into_iter().filter(|_| has_manifests).map(Entry::object).collect()
    }

    /// The stored objects to convert with the input.
    pub(super) fn others(&self) -> Vec<SourceObject> {
        let others =
            self.after.iter().filter(|(key, _)| self.is_removal || !self.given.contains_key(*key));
        self.objects(
            others
                .map(|(_, it)| it)
                .filter(|it| it.app().and_then(|app| self.has_left(&app)) != Some(true)),
        )
    }

    /// The project as it was stored, and after the opposite of this command. Where the result
    /// differs from either, the command has a say; so it can be repeated after a failure.
    pub(super) fn bases(&self, options: &ComposeOptions) -> Vec<Conversion> {
        let with_input =
            Entries::from_iter(self.after.clone().into_iter().chain(self.given.clone()));
        let opposite =
            if self.is_removal { self.objects(with_input.values()) } else { self.others() };
        let all =
            [self.objects(self.before.values()), opposite].into_iter().filter(|it| !it.is_empty());
        all.flat_map(|objects| convert_stored(objects, options)).collect()
    }

    /// Whether an app that the command does not deploy has left its input; `None` if unknown.
    #[must_use]
    pub fn has_left(&self, app: &str) -> Option<bool> {
        self.fates.get(app).copied()
    }

    pub(super) fn left(&self) -> impl Iterator<Item = &String> {
        self.fates.iter().filter(|(_, has_left)| **has_left).map(|(app, _)| app)
    }

    /// The apps of the project that stay as they are.
    pub(super) fn bystanders(&self) -> impl Iterator<Item = &String> {
        self.fates.iter().filter(|(_, has_left)| !**has_left).map(|(app, _)| app)
    }

    pub fn namespaces(&self) -> impl Iterator<Item = &str> {
        self.namespaces.iter().map(String::as_str)
    }

    /// Whether the flock has one of the input's objects.
    pub(super) fn knows_input(&self) -> bool {
        self.given.keys().any(|key| self.before.contains_key(key))
    }

    /// The objects besides workloads that leave the project.
    pub(super) fn removed(&self) -> impl Iterator<Item = String> {
        let gone = self
            .before
            .iter()
            .filter(|(key, it)| !self.after.contains_key(*key) && it.app.is_none());
        gone.map(|(_, it)| it.to_string())
    }

    /// Leaves out the harmless notes that an earlier deployment has shown.
    pub(super) fn drop_repeated(&mut self, notes: &mut Vec<Note>) {
        let [before, after] = &mut self.notes;
        notes.retain(|note| {
            let hash = sched::hash::stable(&[note.to_string().as_bytes()]) as u32;
            let is_new = !before.contains(&hash);
            after.extend((is_new && note.weight >= Weight::Differs).then_some(hash));
            is_new
        });
        after.drain(..after.len().saturating_sub(NOTES_MAX));
    }
}
