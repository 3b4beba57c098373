//! A project's files, and the release from one state of them to another.

use compact::BTreeMap;
use gossip::Record;
use planner::script::{DeployedApp, Draft, OnFailure, Request, Signer, Stamp, Value};
use planner::{App, Cause, DesiredState, Fate, Removal};
use rand::RngExt;
use rand::rngs::Xoshiro256PlusPlus;
use records::Submission;
use releases::{Script, Stage};

use crate::keys;
use crate::node::{AppVersion, Node};
use crate::operator::BAD;
use crate::world::WALL_MS;

const TIMEOUT_MS: u64 = 10_000;
/// It makes a script span several chunks.
const PADDING_BYTES: usize = 1_500;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Files {
    pub(super) namespace: String,
    /// The image of each app.
    pub(super) apps: BTreeMap<String, String>,
    secret: u8,
}

pub(super) fn signed(key: &str, rev: u64, body: Option<Vec<u8>>) -> Record {
    keys::sign(Record::new(key, rev, rev, keys::OPERATOR.into(), 0, body.map(Into::into)))
}

impl Files {
    pub(super) fn first(namespace: String) -> Self {
        let apps =
            ["db", "web", "worker"].map(|app| (format!("{namespace}-{app}"), "img:1".into()));
        Self { namespace, apps: apps.into(), secret: 1 }
    }

    /// Updates an app, and perhaps renames, adds or breaks others, or changes the secret.
    pub(super) fn edit(&self, version: u8, rng: &mut Xoshiro256PlusPlus) -> Self {
        let (mut next, name) = (self.clone(), |app: &str| format!("{}-{app}", self.namespace));
        let mut changed = vec![name(if rng.random_bool(0.5) { "web" } else { "worker" })];
        for (app, chance) in [("web", 0.4), ("db", 0.2)] {
            changed.extend(rng.random_bool(chance).then(|| name(app)));
        }
        if !changed.contains(&name("worker")) && rng.random_bool(0.6) {
            next.apps.remove(&name("worker"));
            changed.push(name(&format!("queue{version}")));
        }
        let bad = rng.random_bool(0.4).then(|| changed[rng.random_range(0..changed.len())].clone());
        changed.extend(rng.random_bool(0.3).then(|| name(&format!("cache{version}"))));
        for app in changed {
            let repository = if bad.as_ref() == Some(&app) { BAD } else { "img" };
            next.apps.insert(app, format!("{repository}:{version}"));
        }
        next.secret = if rng.random_bool(0.5) { version } else { self.secret };
        next
    }

    pub(super) fn is_bad(&self) -> bool {
        self.apps.values().any(|image| image.contains(BAD))
    }

    /// Whether the database has another image, so that there is no way back.
    pub(super) fn upgrades(&self, old: &Self) -> bool {
        let db = format!("{}-db", self.namespace);
        self.apps[&db] != old.apps[&db]
    }

    fn secret_key(namespace: &str) -> String {
        format!("x/{namespace}/password")
    }

    fn submissions(&self) -> impl Iterator<Item = Submission> {
        self.apps.iter().map(|(app, image)| {
            let (namespace, padding) = (self.namespace.clone(), "#".repeat(PADDING_BYTES));
            let replicas = 1 + usize::from(app.ends_with("web"));
            let text = format!(
                "app = '{namespace}/{app}'\nreplicas = {replicas}\n\
                 update.watch = '3s'\n[[container]]\nname = 'main'\nimage = '{image}'\n{padding}"
            );
            let version = AppVersion {
                namespace,
                app: app.clone(),
                text: text.clone(),
                ..AppVersion::default()
            };
            let submission = Submission::from_body(&version.encode()).expect("it was just encoded");
            Submission {
                document: text,
                generation: 1,
                project: "compose.yaml".into(),
                ..submission
            }
        })
    }

    /// The project after its first deployment.
    pub(super) fn records(&self) -> impl Iterator<Item = Record> {
        let apps =
            self.submissions().map(|it| (format!("s/{}/{}", it.namespace, it.app), it.encode()));
        let all = apps.chain([(Self::secret_key(&self.namespace), vec![self.secret])]);
        all.map(|(key, body)| signed(&key, WALL_MS, Some(body)))
    }

    /// What a node runs of a project.
    pub(super) fn in_effect(namespace: &str, node: &Node) -> Self {
        let own = node.sched.apps().filter(|app| app.namespace == namespace && !app.stopped);
        let apps = own.filter_map(|app| {
            let image = app.spec?.containers.iter().next()?.image.clone();
            Some((app.app, image.split('@').next()?.rsplit('/').next()?.to_owned()))
        });
        let secret =
            node.gossip.get(&Self::secret_key(namespace)).and_then(|it| it.body?.first().copied());
        Self { namespace: namespace.into(), apps: apps.collect(), secret: secret.unwrap_or(0) }
    }

    pub(super) fn release(&self, next: &Self, id: u64, node: &str, key: &str) -> Script {
        let before = Vec::from_iter(self.submissions().map(App::wanted));
        let apps = next.submissions().map(App::wanted).collect();
        let mut wanted = DesiredState { cause: Cause::Files, apps, ..DesiredState::default() };
        let mut deployed = BTreeMap::new();
        for version in before.iter().cloned() {
            let (name, newest) = (version.name.clone(), version.submission.clone());
            match next.apps.get(&newest.app) {
                Some(image) if *image == self.apps[&newest.app] => {
                    _ = wanted.unchanged.insert(name.clone())
                }
                Some(_) => {}
                None if id / 128 % 2 == 1 => {
                    _ = wanted.removals.insert(name.clone(), Removal::Delete)
                }
                None => _ = wanted.removals.insert(name.clone(), Removal::Retire),
            }
            let fate = Fate { serves: true, ..Fate::default() };
            deployed.insert(
                name,
                DeployedApp { version, newest, fate, is_healthy: true, is_on_trial: false },
            );
        }
        let pause = OnFailure::Pause("the data may be upgraded".into());
        let draft = Draft::new(&Request {
            deployed: &deployed,
            wanted: &wanted,
            plan: &planner::plan(&before, &wanted),
            on_failure: if next.upgrades(self) { &pause } else { &OnFailure::Undo },
            stamp: Stamp { revision: 2, restores: None, now_ms: id },
            readers: Default::default(),
            inherited: Default::default(),
        });

        let value =
            |stage, of: &Self| Value::new(stage, Self::secret_key(&of.namespace), vec![of.secret]);
        let values = match next.secret == self.secret {
            true => vec![Value { is_kept: true, ..value(Stage::Forward, self) }],
            false => vec![
                value(Stage::Forward, next),
                value(Stage::Undo, self),
                value(Stage::Confirm, next),
            ],
        };
        let stored = Vec::from_iter(self.records());
        let base = &|key: &str| stored.iter().find(|it| *it.key == *key).map_or(0, |it| it.hash);
        let sign = &|key: &str, rev, body| vec![signed(key, rev, body)];
        let signer = Signer {
            id,
            node,
            person: None,
            key,
            timeout_ms: TIMEOUT_MS,
            values: &values,
            base,
            sign,
        };
        draft.sign(&signer).expect("the apps are small")
    }
}
