//! Checks the order inside the two programs: of the client's crates, and of the agent's modules.

use std::path::{Path, PathBuf};

use anyhow::Result;

use super::Import;

/// Each crate may import only those before it.
pub(crate) const CLIENT: [&str; 8] = [
    "tools/ops/bmc",
    "tools/ops/context",
    "tools/ops/dev",
    "tools/ops/objects",
    "tools/ops/deploy",
    "tools/ops/admin",
    "tools/serve",
    "tools",
];
/// With comments and without tests.
const CLIENT_CRATE_LINES_MAX: usize = 22_000;

/// A module may import those of its own layer and of the layers before it.
const AGENT: [(&str, &str); 5] = [
    (
        "the base",
        "audit body boxed console copier crashes debugger decompressor error event_loop events \
         features gateway host_usage join logging namespace overlay prober sys sysctl",
    ),
    ("the node", "node"),
    (
        "background work",
        "backups calls clean machine monitor moves pools problems replicas retained state volume",
    ),
    ("the API", "api"),
    ("start-up", "lib machine_start main rig runtime stranger"),
];

/// Returns one line for each import that points upwards, and for each crate that is too large.
pub(crate) fn violations(root: &Path, imports: &[Import]) -> Result<Vec<String>> {
    let place = |dir: &str| CLIENT.iter().position(|it| *it == dir);
    let upward =
        imports.iter().filter(|it| place(&it.from).is_some_and(|at| place(&it.to) > Some(at)));
    let mut found = Vec::from_iter(upward.map(|import| format!("{import}: it points upwards")));
    for dir in CLIENT {
        let sources = sources(&root.join(dir).join("src"))?;
        let lines: usize = sources.iter().map(|(_, text)| text.lines().count()).sum();
        println!("{dir} has {lines} lines");
        if lines > CLIENT_CRATE_LINES_MAX {
            found.push(format!("{dir} has more than {CLIENT_CRATE_LINES_MAX} lines; split it"));
        }
    }
    let agent = root.join("agent/src");
    for (path, text) in sources(&agent)? {
        found.extend(upward_imports(&path.strip_prefix(&agent)?.to_string_lossy(), &text));
    }
    Ok(found)
}

/// `file` is relative to `agent/src`.
fn upward_imports(file: &str, text: &str) -> Vec<String> {
    let layer = |name: &str| AGENT.iter().position(|it| it.1.split(' ').any(|own| own == name));
    let module = file.split(['/', '.']).next().unwrap_or_default();
    let Some(own) = layer(module) else {
        return vec![format!("agent/src/{file}: add its module to a layer in {}", file!())];
    };
    let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
    let mut code = String::from_iter(code);
    if !file.trim_end_matches("/mod.rs").contains('/') {
        code = code.replace("super::", "crate::");
    }
    let paths = code.split("crate::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(group) => Vec::from_iter(group.split(';').next().unwrap_or_default().split(',')),
        None => vec![rest],
    });
    let names =
        paths.filter_map(|it| it.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next());
    let upward = names.filter(|name| layer(name) > Some(own));
    upward
        .map(|name| format!("agent/src/{file}: {} must not import {name}", AGENT[own].0))
        .collect()
}

/// The Rust files below a directory, without tests.
fn sources(dir: &Path) -> Result<Vec<(PathBuf, String)>> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.file_stem().is_some_and(|stem| stem == "tests") {
            continue;
        }
        if path.is_dir() {
            found.extend(sources(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path)?;
            let shipped = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
            found.push((path, shipped.to_owned()));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_module_imports_no_later_layer() {
        for (file, text, count) in [
            ("api/pods.rs", "use crate::node::Cluster;", 0),
            ("node/pods.rs", "// See crate::api.\nuse super::machine;", 0),
            ("node/pods.rs", "let x = crate::api::read();", 1),
            ("node/pods.rs", "use crate::{boxed, machine, monitor::start};", 2),
            ("features.rs", "use super::node::Node;", 1),
            ("new.rs", "", 1),
        ] {
            assert_eq!(upward_imports(file, text).len(), count, "{file}: {text}");
        }
    }
}
