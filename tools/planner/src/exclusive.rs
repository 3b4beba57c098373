//! The rules for exclusive volumes that go beyond pairs of known apps: replicas, and the apps of
//! other namespaces (ADR 045).

use compact::{BTreeMap, BTreeSet};

use crate::writers::second_writer;
use crate::{App, Hazard, HazardKind, Transition};

/// A named volume as its node sees it.
#[derive(Clone, Debug, Default)]
pub struct VolumeState {
    /// The directories in which a further writer needs consent, each with the reason. The root is
    /// the empty path.
    pub exclusive: BTreeMap<String, String>,
    /// The apps of all namespaces that write it now, and have neither stopped nor completed.
    pub writers: BTreeMap<String, Writer>,
}

/// One of those apps.
#[derive(Clone, Debug, Default)]
pub struct Writer {
    /// The exclusive directories that it can write to.
    pub directories: Vec<String>,
    pub co_writers: Vec<String>,
}

impl VolumeState {
    /// Why `app` may not write it beside a writer of these directories, if it may not.
    pub fn reason(
        &self,
        volume: &str,
        app: &App,
        is_written: impl Fn(&String) -> bool,
    ) -> Option<&str> {
        let found =
            self.exclusive.iter().find(|(dir, _)| app.writes_at(volume, dir) && is_written(dir));
        found.map(|(_, reason)| reason.as_str())
    }
}

impl Transition<'_> {
    pub(crate) fn volume(&self, name: &str) -> Option<&VolumeState> {
        self.wanted.volumes.as_ref()?.get(name)
    }

    /// Why two apps need consent to write a volume together, if they do.
    pub(crate) fn exclusion(&self, one: &App, two: &App, volume: &str) -> Option<&str> {
        self.volume(volume)?.reason(volume, one, |dir| two.writes_at(volume, dir))
    }
}

/// Returns an app's co-writers in other namespaces, and the hazards of the new ones.
pub(crate) fn foreign_writers(
    transition: &Transition<'_>,
    new: &App,
    hazards: &mut Vec<Hazard>,
) -> BTreeSet<(String, String)> {
    let is_foreign = |app: &str| {
        app.split('/').next() != Some(&new.submission.namespace)
            && transition.deployed(app).is_none()
    };
    let now = transition.deployed(&new.name);
    let known = now.unwrap_or(new).submission.co_writers.iter().flatten();
    let mut pairs = BTreeSet::from_iter(
        known.filter(|(volume, app)| new.writes(volume) && is_foreign(app)).cloned(),
    );
    for (volume, state) in transition.wanted.volumes.iter().flatten().filter(|it| new.writes(it.0))
    {
        for (other, writer) in state.writers.iter().filter(|(app, _)| is_foreign(app)) {
            let pair = (volume.clone(), other.clone());
            let has_joined = now.filter(|it| it.writes(volume)).is_some_and(|now| {
                pairs.contains(&pair)
                    || writer.co_writers.contains(&new.name)
                    || (now.submission.writing_pods == 0 && now.runs())
            });
            if !has_joined && new.runs() {
                let reason = state.reason(volume, new, |dir| writer.directories.contains(dir));
                hazards.push(second_writer(&new.name, other, volume, reason));
            }
            pairs.extend((has_joined || new.runs()).then_some(pair));
        }
    }
    pairs
}

/// Returns how many pods of an app may write at once, and the hazard if that number rises.
pub(crate) fn writing_pods(
    transition: &Transition<'_>,
    new: &App,
    hazards: &mut Vec<Hazard>,
) -> u32 {
    let Some(volumes) = &transition.wanted.volumes else { return new.submission.writing_pods };
    let (name, now, (pods, surge)) =
        (&new.name, transition.deployed(&new.name), new.pods_and_surge());
    let pod = |app: &App| (app.spec.as_ref().map(sched::Spec::template), app.submission.digests());
    let rolls = now.is_some_and(|now| now.runs() && pod(now) != pod(new))
        && !transition.removals.contains_key(name);
    let (needed, mut most) = (if rolls { pods + surge } else { pods }, pods);
    for volume in volumes.keys() {
        let Some(reason) = transition.exclusion(new, new, volume) else { continue };
        let allowed =
            now.filter(|it| transition.exclusion(it, new, volume).is_some()).map_or(1, |now| {
                match now.submission.writing_pods {
                    0 => now.pods_and_surge().0,
                    count => count,
                }
            });
        most = most.max(allowed.clamp(needed, pods + surge));
        let remedy = match pods > allowed {
            true => "give each replica a volume of its own, or mount it read-only",
            false => "let the old pod stop first: remove `max_surge`, `maxSurge` or `start-first`",
        };
        hazards.extend((needed > allowed).then(|| Hazard {
            kind: HazardKind::Writers,
            object: name.clone(),
            effect: format!(
                "{needed} pods of {name} would write volume {volume} at once; {reason}"
            ),
            remedy: Some(remedy.to_owned()),
        }));
    }
    most
}
