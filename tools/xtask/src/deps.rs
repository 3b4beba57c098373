//! Checks the dependency graph: the workspace is layered (see `layers`), and every shipped crate
//! comes from crates.io with a permitted licence. Crates used only by tests may have any licence.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use crate::layers::{self, Import};
use crate::run;

/// Licences that we can ship.
const LICENCES: &[&str] = &[
    "MIT",
    "Apache-2.0",
    "Apache-2.0 WITH LLVM-exception",
    "ISC",
    "BSD-2-Clause",
    "BSD-3-Clause",
    "0BSD",
    "Zlib",
    "Unicode-3.0",
];
/// The libraries of `quelea serve`, which no node carries.
const SERVICE_CRATES: [&str; 3] = ["openidconnect", "oauth2", "schemars"];
/// Libraries, each with the only crate of the client that may use it.
const EXCLUSIVE_LIBRARIES: [(&str, &str); 2] = [("clap", "quelea"), ("openidconnect", "serve")];
/// The only permitted source.
const SOURCE: &str = "registry+https://github.com/rust-lang/crates.io-index";

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
    workspace_members: Vec<String>,
    workspace_root: PathBuf,
    resolve: Resolve,
}

#[derive(Deserialize)]
struct Package {
    id: String,
    name: String,
    version: String,
    /// `None` for a workspace crate.
    source: Option<String>,
    license: Option<String>,
    manifest_path: PathBuf,
    /// As declared in the manifest: of all kinds, targets and features.
    dependencies: Vec<ManifestDependency>,
}

#[derive(Deserialize)]
struct ManifestDependency {
    name: String,
    path: Option<PathBuf>,
}

#[derive(Deserialize)]
struct Resolve {
    nodes: Vec<Node>,
}

#[derive(Deserialize)]
struct Node {
    id: String,
    deps: Vec<Dependency>,
}

#[derive(Deserialize)]
struct Dependency {
    pkg: String,
    dep_kinds: Vec<Kind>,
}

#[derive(Deserialize)]
struct Kind {
    kind: Option<String>,
}

fn metadata() -> Result<Metadata> {
    let platform = "x86_64-unknown-linux-gnu";
    let args = ["metadata", "--format-version", "1", "--locked", "--filter-platform", platform];
    Ok(serde_json::from_str(&run::output(&mut run::cargo(&args))?)?)
}

/// Returns each workspace crate's directory in the repository, and its name.
pub(crate) fn members() -> Result<Vec<(PathBuf, String)>> {
    let Metadata { packages, workspace_root, .. } = metadata()?;
    let member = |package: Package| {
        let dir = package.manifest_path.parent()?.strip_prefix(&workspace_root).ok()?;
        package.source.is_none().then(|| (dir.to_owned(), package.name))
    };
    Ok(packages.into_iter().filter_map(member).collect())
}

/// Returns the third-party notices: the name and licence of each crate, and each text once.
pub(crate) fn notices() -> Result<String> {
    const TEXTS: [&str; 4] = ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"];
    let metadata = metadata()?;
    let shipped = shipped(&metadata);
    let mut notices = String::new();
    let mut texts = BTreeMap::<String, Vec<String>>::new();
    for package in metadata.packages.iter().filter(|package| shipped.contains(&package.id)) {
        let Some(_) = &package.source else { continue };
        let name = format!("{} {}", package.name, package.version);
        writeln!(notices, "{name}: {}", package.license.as_deref().unwrap_or_default())?;
        let dir = package.manifest_path.parent().context("a manifest has a directory")?;
        for entry in std::fs::read_dir(dir)? {
            let path = entry?.path();
            let file = path.file_name().unwrap_or_default().to_string_lossy().to_ascii_uppercase();
            if path.is_file() && TEXTS.iter().any(|text| file.starts_with(text)) {
                let text = String::from_utf8_lossy(&std::fs::read(&path)?).trim().to_owned();
                texts.entry(text).or_default().push(name.clone());
            }
        }
    }
    writeln!(notices, "xterm.js, in the dashboard: MIT")?;
    let licence =
        std::fs::read_to_string(run::root().join("tools/serve/dashboard/vendor/LICENSE"))?;
    texts.entry(licence.trim().to_owned()).or_default().push("xterm.js".into());
    for (text, names) in &mut texts {
        names.dedup();
        write!(notices, "\n\n==== {}\n\n{text}\n", names.join(", "))?;
    }
    Ok(notices)
}

/// Checks the layers, then the sources and licences of all shipped crates.
pub(crate) fn check() -> Result<()> {
    let metadata = metadata()?;
    let imports = imports(&metadata);
    let mut violations = layers::violations(&imports);
    violations.extend(layers::programs::violations(&run::root(), &imports)?);
    for (library, user) in EXCLUSIVE_LIBRARIES {
        let is_client = |it: &&Package| {
            let mut dirs = layers::programs::CLIENT.iter();
            dirs.any(|dir| it.manifest_path.ends_with(Path::new(dir).join("Cargo.toml")))
        };
        let others = metadata.packages.iter().filter(is_client).filter(|it| it.name != user);
        let users = others.filter(|it| it.dependencies.iter().any(|it| it.name == library));
        violations.extend(users.map(|it| format!("{}: only {user} may use {library}", it.name)));
    }
    if !violations.is_empty() {
        bail!("the code is not layered:\n{}", violations.join("\n"));
    }
    let id = |name| metadata.packages.iter().find(|p| p.name == name).map(|p| p.id.as_str());
    let command_line = closure(&metadata, Vec::from_iter(id("quelea")));
    if id("quelead").is_some_and(|agent| command_line.contains(agent)) {
        bail!("quelea must not depend on quelead; see `cargo tree -p quelea -i quelead`");
    }
    let agent = closure(&metadata, Vec::from_iter(id("quelead")));
    if let Some(name) =
        SERVICE_CRATES.iter().find(|name| id(name).is_some_and(|it| agent.contains(it)))
    {
        bail!("quelead must not depend on {name}; see `cargo tree -p quelead -i {name}`");
    }
    let shipped = shipped(&metadata);
    let mut wrong = Vec::new();
    for package in metadata.packages.iter().filter(|package| shipped.contains(&package.id)) {
        let Package { name, version, .. } = package;
        let Some(source) = &package.source else { continue };
        if source != SOURCE {
            wrong.push(format!("{name} {version} comes from {source}, not from crates.io"));
        }
        let licence = package.license.as_deref().unwrap_or_default();
        if !allowed(licence).with_context(|| format!("{name} {version}"))? {
            wrong.push(format!("{name} {version} has the licence {licence:?}"));
        }
    }
    if !wrong.is_empty() {
        bail!("we cannot ship:\n{}", wrong.join("\n"));
    }
    println!("{} crates are shipped", shipped.len());
    Ok(())
}

/// Returns all dependencies between workspace crates.
fn imports(metadata: &Metadata) -> Vec<Import> {
    let relative =
        |dir: &Path| Some(dir.strip_prefix(&metadata.workspace_root).ok()?.to_str()?.to_owned());
    let mut imports = Vec::new();
    for package in metadata.packages.iter().filter(|package| package.source.is_none()) {
        imports.extend(package.dependencies.iter().filter_map(|dependency| {
            let from = relative(package.manifest_path.parent()?)?;
            Some(Import { from, to: relative(dependency.path.as_deref()?)? })
        }));
    }
    imports
}

/// Returns the workspace crates with their normal and build dependencies.
fn shipped(metadata: &Metadata) -> BTreeSet<String> {
    closure(metadata, metadata.workspace_members.iter().map(String::as_str).collect())
}

/// Returns the ids of these crates and of their normal and build dependencies.
fn closure<'a>(metadata: &'a Metadata, mut todo: Vec<&'a str>) -> BTreeSet<String> {
    let nodes: BTreeMap<&str, &Node> =
        metadata.resolve.nodes.iter().map(|node| (node.id.as_str(), node)).collect();
    let mut found = BTreeSet::new();
    while let Some(id) = todo.pop() {
        if !found.insert(id.to_owned()) {
            continue;
        }
        let deps = nodes.get(id).into_iter().flat_map(|node| &node.deps);
        let needed = |d: &&Dependency| d.dep_kinds.iter().any(|k| k.kind.as_deref() != Some("dev"));
        todo.extend(deps.filter(needed).map(|dependency| dependency.pkg.as_str()));
    }
    found
}

/// Whether an SPDX expression can be satisfied with `LICENCES`. Old crates write `/` for `OR`.
fn allowed(licence: &str) -> Result<bool> {
    let mode = spdx::ParseMode {
        allow_slash_as_or_operator: true,
        allow_deprecated: true,
        ..spdx::ParseMode::STRICT
    };
    let parsed = spdx::Expression::parse_mode(licence, mode)
        .map_err(|error| anyhow::anyhow!("the licence {licence:?} is not understood: {error}"))?;
    Ok(parsed.evaluate(|wanted| LICENCES.contains(&wanted.to_string().as_str())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn licence_expressions_are_evaluated() {
        for fine in
            ["MIT", "GPL-3.0 OR MIT", "MIT/Apache-2.0", "(MIT OR Apache-2.0) AND Unicode-3.0"]
        {
            assert!(allowed(fine).unwrap(), "{fine}");
        }
        for not in ["GPL-3.0", "MIT AND GPL-3.0", "MPL-2.0"] {
            assert!(!allowed(not).unwrap(), "{not}");
        }
        assert!(allowed("").is_err());
    }
}
