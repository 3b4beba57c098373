//! Checks that the top-level folders form layers: they do not import each other in a cycle, and
//! the core folders do not import each other at all. Dev-dependencies count.

pub(crate) mod programs;

use std::collections::BTreeSet;
use std::fmt;

const CORES: [&str; 5] = ["gossip", "sched", "netshim", "imagefs", "initd"];

/// Small crates that every folder may import.
const SHARED: [&str; 7] = [
    "initd/compact",
    "initd/abi",
    "initd/failpoint",
    "initd/fstree",
    "initd/skip",
    "initd/scratch",
    "initd/corpus",
];

/// A dependency between two workspace crates, each named by its directory in the repository.
pub(crate) struct Import {
    pub(crate) from: String,
    pub(crate) to: String,
}

impl fmt::Display for Import {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} -> {}", self.from, self.to)
    }
}

fn folder(dir: &str) -> &str {
    dir.split('/').next().unwrap_or(dir)
}

/// Returns one line for each import that breaks a rule.
pub(crate) fn violations(imports: &[Import]) -> Vec<String> {
    let crossing: Vec<&Import> =
        imports.iter().filter(|import| folder(&import.from) != folder(&import.to)).collect();
    let mut violations = Vec::new();
    for import in &crossing {
        let (from, to) = (folder(&import.from), folder(&import.to));
        if CORES.contains(&from) && !SHARED.contains(&import.to.as_str()) {
            violations.push(format!("{import}: the core folder {from} must not import {to}"));
        }
        if let Some(path) = path(&crossing, to, from, &mut BTreeSet::new()) {
            violations.push(format!("{import}: part of the cycle {from} -> {path}"));
        }
    }
    violations
}

/// Finds a chain of imports from one folder to another, depth first.
fn path<'a>(
    imports: &[&'a Import],
    from: &'a str,
    to: &str,
    visited: &mut BTreeSet<&'a str>,
) -> Option<String> {
    if from == to {
        return Some(to.to_owned());
    }
    if !visited.insert(from) {
        return None;
    }
    let mut next = imports.iter().filter(|import| folder(&import.from) == from);
    let rest = next.find_map(|import| path(imports, folder(&import.to), to, visited))?;
    Some(format!("{from} -> {rest}"))
}

#[cfg(test)]
mod tests {
    fn check(imports: &[(&str, &str)]) -> Vec<String> {
        let import =
            |&(from, to): &(&str, &str)| super::Import { from: from.into(), to: to.into() };
        super::violations(&imports.iter().map(import).collect::<Vec<_>>())
    }

    #[test]
    fn folder_cycle_fails_even_if_the_crates_have_none() {
        let layers = [
            ("tools", "images"),
            ("images", "agent/trust/records"),
            ("agent", "agent/trust/records"),
        ];
        assert!(check(&layers).is_empty());
        let found = check(&[&layers[..], &[("agent", "tools/testing/previous")]].concat());
        assert_eq!(found.len(), 3, "{found:?}");
        assert_eq!(
            found[2],
            "agent -> tools/testing/previous: part of the cycle agent -> tools -> images -> agent"
        );
    }

    #[test]
    fn cores_import_only_the_shared_crates() {
        assert!(check(&[("gossip", "initd/skip"), ("netshim/ingress", "netshim")]).is_empty());
        assert_eq!(check(&[("gossip", "sched"), ("imagefs", "initd/containers")]).len(), 2);
    }
}
