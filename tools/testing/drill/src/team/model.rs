//! What a team does, and what its project must then run. It has no IO.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

/// The flock keeps so many revisions.
const REVISIONS_MAX: usize = 20;

/// The part of the project that a step edits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// A variable of the Compose service `web`.
    Web,
    /// Its read-only directory, which becomes an image.
    Site,
    /// The writable directory of the Compose service `app`, which is copied into a volume.
    Source,
    /// The spec of `report`, which is run alone.
    Report,
    /// The Deployment `api`, and its ConfigMap, each in a file of its own.
    Api,
    Setting,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Way {
    Administrator,
    LimitedKey,
    Http,
    Git,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    None,
    /// The new version exits at once.
    Crash,
    /// It also leaves data on which the former version exits.
    Poison,
    /// The release adds a service that exits for some seconds.
    Late,
}

#[derive(Clone, Copy, Debug)]
pub enum Step {
    Deploy(Part, Way, Fault),
    Rollback(Way),
    ExpireContent,
    /// The limited key stores a route on another namespace's host name.
    ForeignRoute,
}

/// The steps of a seed, without end.
pub fn steps(seed: u64) -> impl Iterator<Item = Step> {
    (0_u64..).map(move |at| {
        let pick = |what: u8, count: u64| {
            (BuildHasherDefault::<DefaultHasher>::default().hash_one((seed, at, what)) % count)
                as usize
        };
        let part = [Part::Web, Part::Site, Part::Source, Part::Report, Part::Api, Part::Setting]
            [pick(0, 6)];
        let way = [Way::Administrator, Way::LimitedKey, Way::Http, Way::Git][pick(1, 4)];
        // A repository and an upload would drop the other files of their manifests.
        let is_compose = matches!(part, Part::Web | Part::Site | Part::Source);
        let own_way = if is_compose || way == Way::Administrator { way } else { Way::LimitedKey };
        match pick(2, 100) {
            0..25 => Step::Rollback(if way == Way::Git { Way::Http } else { way }),
            25..27 => Step::ExpireContent,
            27..30 => Step::ForeignRoute,
            30..32 => Step::Deploy(Part::Web, way, Fault::Poison),
            32..34 => Step::Deploy(Part::Web, way, Fault::Late),
            34..46 => Step::Deploy(part, own_way, Fault::Crash),
            _ => Step::Deploy(part, own_way, Fault::None),
        }
    })
}

/// The version of each [`Part`]. One that ends with `!` is broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    parts: [String; 6],
    /// The service that was last added with [`Fault::Late`].
    pub late: Option<u32>,
}

impl Default for Versions {
    fn default() -> Self {
        Self { parts: std::array::from_fn(|_| "0".into()), late: None }
    }
}

impl Versions {
    #[must_use]
    pub fn of(&self, part: Part) -> &str {
        &self.parts[part as usize]
    }
}

struct Revision {
    versions: Versions,
    has_worked: bool,
    restores: Option<usize>,
}

pub struct Model {
    pub running: Versions,
    /// The newest revision's, as the HTTP API names it.
    pub state: &'static str,
    /// The set-up makes one for each format, of which the last has the whole project.
    revisions: Vec<Revision>,
    number: u32,
}

impl Default for Model {
    fn default() -> Self {
        let first = Revision { versions: Versions::default(), has_worked: true, restores: None };
        Self { running: Versions::default(), state: "succeeded", revisions: vec![first], number: 0 }
    }
}

impl Model {
    pub fn next_number(&mut self) -> u32 {
        self.number += 1;
        self.number
    }

    /// The files after an edit of what runs.
    pub fn edit(&mut self, part: Part, fault: Fault) -> Versions {
        let (mut wanted, number) = (self.running.clone(), self.next_number());
        wanted.parts[part as usize] =
            format!("{number}{}", if fault == Fault::Crash { "!" } else { "" });
        wanted.late = (fault == Fault::Late).then_some(number).or(wanted.late);
        wanted
    }

    /// Returns the state that the front end must report.
    pub fn deploy(&mut self, wanted: Versions, part: Part, fault: Fault) -> &'static str {
        let has_worked = matches!(fault, Fault::None | Fault::Late);
        if has_worked {
            self.running = wanted;
        }
        self.revisions.push(Revision {
            versions: self.running.clone(),
            has_worked,
            restores: None,
        });
        self.state = match fault {
            Fault::None | Fault::Late => "succeeded",
            Fault::Poison => "failed",
            Fault::Crash if part == Part::Source => {
                self.roll_back(self.revisions.len() - 2);
                return "restored";
            }
            Fault::Crash => "undone",
        };
        self.state
    }

    /// Where a plain rollback leads, if that is a change within the kept revisions.
    #[must_use]
    pub fn rollback_target(&self) -> Option<usize> {
        let mut current = self.revisions.len() - 1;
        while let Some(earlier) = self.revisions[current].restores {
            current = earlier;
        }
        let target = self.revisions[..current].iter().rposition(|it| it.has_worked)?;
        let is_change = self.revisions[target].versions != self.running;
        (is_change && self.revisions.len() - target < REVISIONS_MAX).then_some(target)
    }

    #[must_use]
    pub fn may_lack_content(&self, target: usize) -> bool {
        self.revisions[target].versions.of(Part::Site) != self.running.of(Part::Site)
    }

    pub fn roll_back(&mut self, target: usize) {
        (self.running, self.state) = (self.revisions[target].versions.clone(), "succeeded");
        let versions = self.running.clone();
        self.revisions.push(Revision { versions, has_worked: true, restores: Some(target) });
    }
}
