//! Adapts the apps of a backup to new machines.

use anyhow::Result;
use compact::{BTreeMap, BTreeSet};
use gossip::Record;
use records::{Key, Submission};

use ops_deploy::app::deployment::rolled_back;

/// The apps of a backup as they are to be restored, by `NAMESPACE/APP`.
pub(super) struct Apps(BTreeMap<String, RestoredApp>);

pub(super) struct RestoredApp {
    pub(super) submission: Submission,
    /// What the operator should know about it; empty if nothing.
    pub(super) note: String,
    /// The apps that it waits for (`before`).
    dependencies: Vec<String>,
    has_completed: bool,
}

impl Apps {
    /// `completed` and `undone` hold the keys and revisions that the backup lists as such.
    pub(super) fn new(
        records: &[Record],
        completed: &BTreeSet<(String, u64)>,
        undone: &BTreeSet<(String, u64)>,
    ) -> Result<Self> {
        let mut apps = BTreeMap::new();
        for record in records {
            let (Some(Key::App(namespace, app)), Some(body)) =
                (Key::parse(&record.key), &record.body)
            else {
                continue;
            };
            let (name, version) =
                (format!("{namespace}/{app}"), (record.key.to_string(), record.rev));
            let (mut submission, mut note) = (Submission::from_body(body)?, String::new());
            if undone.contains(&version) && !submission.fallback.is_empty() {
                submission = rolled_back(&submission)?;
                note = format!(
                    "{name} is restored with its previous version, because its last update did not serve"
                );
            }
            let before = submission.spec().map(|spec| spec.before).unwrap_or_default();
            let dependencies = before.iter().map(|app| format!("{namespace}/{app}")).collect();
            let (submission, has_completed) =
                (for_new_flock(submission)?, completed.contains(&version));
            apps.insert(name, RestoredApp { submission, note, dependencies, has_completed });
        }
        let mut apps = Self(apps);
        apps.stop_completed();
        Ok(apps)
    }

    pub(super) fn get(&self, name: &str) -> Option<&RestoredApp> {
        self.0.get(name)
    }

    pub(super) fn submissions(&self) -> impl Iterator<Item = &Submission> {
        self.0.values().map(|app| &app.submission)
    }

    pub(super) fn submissions_mut(&mut self) -> impl Iterator<Item = &mut Submission> {
        self.0.values_mut().map(|app| &mut app.submission)
    }

    /// Stops a failed job, such as the migration of a release that never served. The apps of the
    /// `previous` release have restored data, and need not wait for it.
    pub(super) fn skip_failed_job(&mut self, name: &str, previous: &BTreeSet<&str>) -> Result<()> {
        let mut is_awaited = false;
        for (own, app) in
            self.0.iter_mut().filter(|(_, app)| app.dependencies.iter().any(|it| it == name))
        {
            if previous.contains(own.as_str()) {
                let mut spec: toml::Table = app.submission.document.parse()?;
                if let Some(before) = spec.get_mut("before").and_then(toml::Value::as_array_mut) {
                    before.retain(|it| it.as_str() != name.rsplit('/').next());
                }
                app.dependencies.retain(|it| it != name);
                (app.submission.document, is_awaited) = (spec.to_string(), true);
            }
        }
        if let Some(job) = self.0.get_mut(name).filter(|_| is_awaited) {
            job.submission.stopped = true;
            job.note = format!("{name} had failed and stays stopped; deploy its project again");
        }
        Ok(())
    }

    /// Stops the apps of `quelea sync install`, whose keys a flock with a new CA does not know.
    pub(super) fn stop_followers(&mut self) {
        for (name, RestoredApp { submission: app, note, .. }) in &mut self.0 {
            if app.namespace == records::backup::NAMESPACE && app.app == "serve" {
                app.stopped = true;
                *note = format!(
                    "{name} stays stopped: it has keys of the old flock; add its roles again with \
                     `quelea flock operator add`, repeat `quelea serve install`, and make new tokens"
                );
            }
            if !app.stopped
                && app.namespace == records::backup::NAMESPACE
                && app.app.starts_with("sync-")
            {
                app.stopped = true;
                *note = format!(
                    "{name} stays stopped: it has a key of the old flock; repeat `quelea sync install`"
                );
            }
        }
    }

    /// A new flock has no earlier versions, so each namespace's history begins with one revision.
    pub(super) fn merge_revisions(&mut self) {
        let mut newest = BTreeMap::<String, (u64, u64)>::new();
        for app in self.submissions() {
            let own = newest.entry(app.namespace.clone()).or_default();
            *own = (*own).max((app.revision, app.revision_ms));
        }
        for app in self.submissions_mut() {
            if app.revision > 0 || app.has_project() {
                (app.revision, app.revision_ms) = newest[&app.namespace];
            }
            (app.restores, app.origin) = (None, 0);
        }
    }

    /// Stops the apps that had completed, unless one that starts waits for them: the volumes are
    /// new, so a migration has to run again.
    fn stop_completed(&mut self) {
        let starting =
            self.0.iter().filter(|(_, app)| !app.submission.stopped && !app.has_completed);
        let awaited = self.dependencies_of(starting.map(|(name, _)| name.as_str()));
        for (name, app) in self.0.iter_mut().filter(|(_, app)| app.has_completed) {
            if awaited.contains(name) {
                app.note =
                    format!("{name} had completed, and runs again because other apps wait for it");
            } else {
                (app.submission.stopped, app.submission.ended) = (true, "completed".into());
                app.note = format!(
                    "{name} had completed and stays stopped; `quelea start {name}` runs it again"
                );
            }
        }
    }

    /// Returns the apps that these wait for, also indirectly.
    pub(super) fn dependencies_of<'a>(
        &'a self,
        apps: impl Iterator<Item = &'a str>,
    ) -> BTreeSet<String> {
        let (mut found, mut unvisited) = (BTreeSet::new(), Vec::from_iter(apps));
        while let Some(name) = unvisited.pop() {
            let app = self.0.get(name).filter(|app| !app.submission.stopped);
            for dependency in app.into_iter().flat_map(|app| &app.dependencies) {
                if found.insert(dependency.clone()) {
                    unvisited.push(dependency);
                }
            }
        }
        found
    }
}

/// Clears volume decisions and manual runs, which refer to the old flock.
fn for_new_flock(app: Submission) -> Result<Submission> {
    let fallback = app.fallback()?;
    let old = |app: &Submission| app.run > 0 || !app.files.is_empty();
    if !old(&app) && !fallback.as_ref().is_some_and(old) {
        return Ok(app);
    }
    let renewed = |app: Submission| Submission { run: 0, files: BTreeMap::new(), ..app };
    Ok(renewed(app).or_else(fallback.map(renewed)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn submission(app: &str, top: &str) -> Submission {
        let document =
            format!("app = \"{app}\"\n{top}\n[[container]]\nname = \"c\"\nimage = \"i\"\n");
        Submission {
            namespace: "default".into(),
            app: app.into(),
            document,
            ..Submission::default()
        }
    }

    fn restored(apps: &[Submission], completed: &[&str], undone: &[&str]) -> Apps {
        let key = |app: &str| Key::App("default", app).to_string();
        let record = |app: &Submission| {
            Record::new(&key(&app.app), 1, 1, "ann".into(), 0, Some(app.encode().into()))
        };
        let list = |apps: &[&str]| apps.iter().map(|app| (key(app), 1)).collect();
        Apps::new(&Vec::from_iter(apps.iter().map(record)), &list(completed), &list(undone))
            .unwrap()
    }

    #[test]
    fn completed_jobs_run_again_only_for_apps_that_start() {
        let job = |app, before| submission(app, &format!("kind = \"job\"\nbefore = [{before}]"));
        let apps = [
            submission("web", "before = [\"seed\"]"),
            job("seed", "\"migrate\""),
            job("migrate", ""),
            job("report", "\"export\""),
            job("export", ""),
            Submission { stopped: true, ..submission("admin", "before = [\"report\"]") },
        ];
        let apps = restored(&apps, &["seed", "migrate", "report", "export"], &[]);
        let starting = apps.0.values().filter(|app| !app.submission.stopped);
        assert_eq!(
            Vec::from_iter(starting.map(|app| &app.submission.app)),
            ["migrate", "seed", "web"]
        );
    }

    #[test]
    fn a_failed_update_is_not_tried_again() {
        let good = submission("web", "replicas = 2");
        let apps = restored(&[submission("web", "").or_else(Some(good.clone()))], &[], &["web"]);
        assert_eq!(apps.get("default/web").unwrap().submission, good);
    }

    #[test]
    fn restored_app_does_not_refer_to_the_old_machines() {
        let plain = submission("db", "");
        assert_eq!(for_new_flock(plain.clone()).unwrap(), plain, "it goes as it was signed");
        let files = BTreeMap::from([(0, (7, "n3".to_owned()))]);
        let chosen = Submission { files, run: 29_000_000, ..plain.clone() };
        assert_eq!(for_new_flock(chosen.clone()).unwrap(), plain);
        // The rollback target is cleared too.
        let updated = for_new_flock(plain.clone().or_else(Some(chosen))).unwrap();
        assert_eq!(updated.fallback().unwrap(), Some(plain));
    }

    #[test]
    fn a_follower_does_not_start_with_the_key_of_the_old_flock() {
        let follower = Submission { namespace: "quelea-system".into(), ..submission("sync-a", "") };
        let mut apps = restored(&[follower, submission("sync-b", "")], &[], &[]);
        apps.stop_followers();
        assert_eq!(Vec::from_iter(apps.submissions().map(|it| it.stopped)), [true, false]);
    }
}
