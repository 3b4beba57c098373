//! Matches packages against advisories in the Open Source Vulnerability format.

use std::cmp::Reverse;
use std::fs::{self, File};
use std::io::BufReader;
use std::path::Path;
use std::str::FromStr;

use anyhow::{Context as _, Result, ensure};
use compact::BTreeMap;
use serde::Serialize;
use serde_json::Value;

use crate::{Inventory, Kind, Package, manifests, version};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    None,
    /// The advisory has no rating.
    Unknown,
    Low,
    Medium,
    High,
    Critical,
}

impl FromStr for Severity {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        Ok(match text.to_lowercase().as_str() {
            "none" => Self::None,
            "low" | "negligible" | "unimportant" => Self::Low,
            "medium" | "moderate" => Self::Medium,
            "high" | "important" => Self::High,
            "critical" => Self::Critical,
            _ => return Err("unknown severity; use none, low, medium, high or critical"),
        })
    }
}

impl Severity {
    #[must_use]
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    pub id: String,
    pub severity: Severity,
    pub summary: String,
    pub package: Package,
    /// The version that fixes it, or empty.
    pub fixed: String,
}

/// Reads a JSON file or a directory of them. The most severe findings come first.
///
/// # Errors
/// A file is unreadable or not OSV, or there is no advisory: that must not look like a clean image.
pub fn findings(inventory: &Inventory, database: &Path) -> Result<Vec<Finding>> {
    let mut matcher = Matcher::new(inventory);
    matcher.read(database)?;
    ensure!(matcher.advisories > 0, "{} contains no OSV advisories", database.display());
    Ok(matcher.finish())
}

pub(crate) struct Matcher<'a> {
    inventory: &'a Inventory,
    by_name: BTreeMap<&'a str, Vec<&'a Package>>,
    advisories: usize,
    findings: Vec<Finding>,
}

fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

impl<'a> Matcher<'a> {
    pub(crate) fn new(inventory: &'a Inventory) -> Self {
        let mut by_name: BTreeMap<&str, Vec<_>> = BTreeMap::new();
        for package in inventory.packages.iter().filter(|package| !package.version.is_empty()) {
            by_name.entry(&package.source).or_default().push(package);
            // Some RPM distributions name binary packages.
            if package.kind == Kind::Rpm {
                by_name.entry(&package.name).or_default().push(package);
            }
        }
        Self { inventory, by_name, advisories: 0, findings: Vec::new() }
    }

    fn read(&mut self, path: &Path) -> Result<()> {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                let path = entry?.path();
                if path.is_dir()
                    || path.extension().is_some_and(|end| end == "json" || end == "jsonl")
                {
                    self.read(&path)?;
                }
            }
            return Ok(());
        }
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut documents = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter();
        documents.try_for_each(|document| self.add(&document?)).with_context(|| {
            format!(
                "{} is not JSON in the OSV format; for a zip archive, unpack it and pass the \
                 directory",
                path.display()
            )
        })
    }

    /// One advisory, an array of them, or the `vulns` of OSV's API.
    pub(crate) fn add(&mut self, document: &Value) -> Result<()> {
        if let Some(list) = document.get("vulns").unwrap_or(document).as_array() {
            return list.iter().try_for_each(|advisory| self.add(advisory));
        }
        let id = document["id"].as_str().context(
            "an advisory in the OSV vulnerability data has \
            no `id`",
        )?;
        self.advisories += usize::from(document["affected"].is_array());
        for affected in
            items(&document["affected"]).iter().filter(|_| document["withdrawn"].is_null())
        {
            let [ecosystem, name] =
                ["ecosystem", "name"].map(|key| text(&affected["package"][key]));
            let name =
                if ecosystem == "PyPI" { manifests::python_name(name) } else { name.to_owned() };
            for package in self.by_name.get(&*name).into_iter().flatten() {
                if covers(ecosystem, package.kind, self.inventory)
                    && let Some(fixed) = affects(affected, package)
                {
                    let (severity, summary) =
                        (severity(document, affected), text(&document["summary"]).into());
                    self.findings.push(Finding {
                        id: id.into(),
                        severity,
                        summary,
                        package: (*package).clone(),
                        fixed: fixed.into(),
                    });
                }
            }
        }
        Ok(())
    }

    pub(crate) fn finish(mut self) -> Vec<Finding> {
        self.findings
            .sort_by_cached_key(|f| (Reverse(f.severity), f.id.clone(), f.package.clone()));
        self.findings.dedup_by(|a, b| (&a.id, &a.package) == (&b.id, &b.package));
        self.findings
    }
}

/// Ecosystems are written `npm`, `Debian:12`, `Alpine:v3.20` or `Ubuntu:Pro:22.04:LTS`.
fn covers(ecosystem: &str, kind: Kind, inventory: &Inventory) -> bool {
    let mut parts = ecosystem.split(':');
    let wanted = match (kind, inventory.distro.as_str()) {
        (Kind::Pypi, _) => "PyPI",
        (Kind::Npm, _) => "npm",
        (Kind::Golang, _) => "Go",
        (Kind::Cargo, _) => "crates.io",
        (Kind::Deb, "" | "raspbian") => "Debian",
        (Kind::Apk, "") => "Alpine",
        (_, "rocky") => "Rocky Linux",
        (_, "" | "rhel" | "centos") => "Red Hat",
        (_, distro) => distro,
    };
    if !parts.next().is_some_and(|name| name.eq_ignore_ascii_case(wanted)) {
        return false;
    }
    let release = parts
        .map(|part| part.trim_start_matches('v'))
        .find(|part| part.starts_with(|c: char| c.is_ascii_digit()));
    inventory.release.is_empty()
        || release.is_none_or(|release| {
            release.split('.').zip(inventory.release.split('.')).all(|(a, b)| a == b)
        })
}

/// If the package is affected: the fixing version, or an empty string.
fn affects<'a>(affected: &'a Value, package: &Package) -> Option<&'a str> {
    // "0" stands before every version, pre-releases of 0 too.
    let order = |a: &str, b: &str| {
        (a != "0").cmp(&(b != "0")).then_with(|| version::compare(package.kind, a, b))
    };
    let installed = package.source_version.as_str();
    for range in items(&affected["ranges"]).iter().filter(|range| range["type"] != "GIT") {
        let events = |kind: &'static str| {
            items(&range["events"]).iter().filter_map(move |event| event[kind].as_str())
        };
        let introductions = events("introduced").filter(|at| order(at, installed).is_le());
        let Some(start) = introductions.max_by(|a, b| order(a, b)) else { continue };
        let fixed =
            events("fixed").filter(|at| order(at, start).is_gt()).min_by(|a, b| order(a, b));
        let is_past = events("last_affected")
            .any(|at| order(at, start).is_ge() && order(at, installed).is_lt());
        if !is_past && fixed.is_none_or(|at| order(installed, at).is_lt()) {
            return Some(fixed.unwrap_or_default());
        }
    }
    items(&affected["versions"])
        .iter()
        .any(|listed| order(text(listed), installed).is_eq())
        .then_some("")
}

/// The publisher's own rating, else the highest by CVSS.
fn severity(advisory: &Value, affected: &Value) -> Severity {
    let scores = || {
        [affected, advisory]
            .into_iter()
            .flat_map(|owner| items(&owner["severity"]))
            .map(|entry| text(&entry["score"]))
    };
    let own = [
        &affected["ecosystem_specific"]["urgency"],
        &affected["ecosystem_specific"]["severity"],
        &advisory["database_specific"]["severity"],
    ];
    let by_vector = scores().filter_map(|vector| {
        let v3 = cvss::v3::Vector::from_str(vector).ok().map(|it| it.score().severity());
        let rating =
            v3.or_else(|| Some(cvss::v4::Vector::from_str(vector).ok()?.score().severity()))?;
        rating.as_str().parse().ok()
    });
    let rated = own.into_iter().map(text).chain(scores()).find_map(|word| word.parse().ok());
    rated.or_else(|| by_vector.max()).unwrap_or(Severity::Unknown)
}
