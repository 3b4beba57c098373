//! Reads the cases of a peer. Each line of their file is one of these, with values in the flow
//! style of YAML:
//!
//! - `KEY[/VARIANT] {…}`: a part of a [project](super::project), with the fields of [`Case`];
//! - `differs {…}`: a [`Rule`];
//! - `skip {…}`: keys that are not compared, with the reason.

use anyhow::{Context as _, Result};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::Peer;

/// The number of draws for a combined project.
const DRAWS: usize = 8;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Case {
    #[serde(skip)]
    pub(super) name: String,
    /// Cases that share one of these words, or their key, are not combined.
    uses: Vec<String>,
    #[serde(flatten)]
    pub(super) part: Map<String, Value>,
}

impl Case {
    pub(super) fn key(&self) -> &str {
        self.name.split('/').next().unwrap_or_default()
    }

    fn is_timeline(&self) -> bool {
        self.part.get("trial").is_some_and(|trial| trial.get("steps").is_some())
    }

    fn resources(&self) -> impl Iterator<Item = &str> {
        self.uses.iter().map(String::as_str).chain([self.key()])
    }
}

/// A difference by design.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rule {
    /// The cases that show it; empty if any may.
    #[serde(default)]
    pub(super) cases: Vec<String>,
    /// Parts of the lines that report it.
    facts: Vec<String>,
    /// What `quelea run` must print.
    pub(super) note: String,
    /// Its sentence in the manual.
    pub(super) text: String,
}

impl Rule {
    pub(super) fn covers(&self, difference: &str) -> bool {
        self.facts.iter().any(|part| difference.contains(part))
    }
}

#[derive(Default)]
pub(super) struct Catalog {
    pub(super) cases: Vec<Case>,
    pub(super) rules: Vec<Rule>,
    /// Lists of keys by the reason why they are not compared.
    pub(super) omissions: Vec<(String, Value)>,
}

impl Catalog {
    pub(super) fn of(peer: Peer) -> Result<Self> {
        let text = match peer {
            Peer::Compose => include_str!("cases/compose.txt"),
            Peer::Swarm => include_str!("cases/swarm.txt"),
            Peer::Kubernetes => include_str!("cases/kubernetes.txt"),
        };
        let mut catalog = Self::default();
        let lines = text.lines().chain(include_str!("cases/defaults.txt").lines());
        for (name, yaml) in lines.filter_map(|line| line.split_once(' ')) {
            catalog.add(name, &json(yaml)).with_context(|| format!("{name} {yaml}"))?;
        }
        Ok(catalog)
    }

    fn add(&mut self, name: &str, json: &str) -> Result<()> {
        match name {
            "#" => {}
            "differs" => self.rules.push(serde_json::from_str(json)?),
            "skip" => self.omissions.extend(serde_json::from_str::<Map<_, _>>(json)?),
            _ => self.cases.push(Case { name: name.into(), ..serde_json::from_str(json)? }),
        }
        Ok(())
    }

    pub(super) fn rules_for(&self, cases: &[&Case]) -> impl Iterator<Item = &Rule> {
        let applies = |rule: &&Rule| {
            rule.cases.is_empty() || cases.iter().any(|it| rule.cases.contains(&it.name))
        };
        self.rules.iter().filter(applies)
    }

    /// The same seed draws the same cases, while their file is unchanged.
    pub(super) fn combine(&self, seed: u64) -> Vec<&Case> {
        let (mut state, mut chosen) = (seed, Vec::<&Case>::new());
        let cases = Vec::from_iter(self.cases.iter().filter(|case| !case.is_timeline()));
        for _ in 0..DRAWS {
            state = (state ^ (state >> 29)).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let case = cases[(state >> 33) as usize % cases.len()];
            if !chosen
                .iter()
                .flat_map(|it| it.resources())
                .any(|it| case.resources().any(|own| own == it))
            {
                chosen.push(case);
            }
        }
        chosen
    }
}

/// Quotes the bare words. Text with spaces or any of `{}[],:` needs its own double quotes.
fn json(yaml: &str) -> String {
    const SEPARATORS: [char; 7] = ['{', '}', '[', ']', ',', ':', ' '];
    let quote = |piece: &str| {
        let (word, separator) = piece.split_at(piece.trim_end_matches(SEPARATORS).len());
        let is_json = word.is_empty() || serde_json::from_str::<Value>(word).is_ok();
        if is_json { piece.to_owned() } else { format!("\"{word}\"{separator}") }
    };
    let part = |(index, part): (usize, &str)| match index % 2 {
        0 => part.split_inclusive(SEPARATORS).map(quote).collect(),
        _ => format!("\"{part}\""),
    };
    yaml.split('"').enumerate().map(part).collect()
}
