//! Prints the manual's table of keys from the cases. A run fails if a case differs without a rule,
//! or if a rule no longer applies.

use std::collections::BTreeSet;

use super::Peer;
use super::cases::{Case, Catalog};
use crate::run;

const HEAD: &str = "| Keys of a service | Beside Docker Compose |\n|---|---|\n";

fn rows(catalog: &Catalog) -> Vec<(BTreeSet<&str>, String)> {
    let mut same = BTreeSet::from_iter(catalog.cases.iter().map(Case::key));
    let mut rows = Vec::new();
    for rule in catalog.rules.iter().filter(|rule| !rule.cases.is_empty()) {
        let cases = catalog.cases.iter().filter(|case| rule.cases.contains(&case.name));
        let keys = BTreeSet::from_iter(cases.map(Case::key));
        same.retain(|key| !keys.contains(key));
        rows.push((keys, rule.text.clone()));
    }
    rows.insert(0, (same, "The same.".into()));
    for (reason, keys) in &catalog.omissions {
        let keys = keys.as_array().unwrap().iter().map(|key| key.as_str().unwrap());
        rows.push((keys.collect(), reason.to_string()));
    }
    rows
}

#[test]
fn the_table_of_keys_is_up_to_date() {
    let row = |(keys, text)| format!("| `{}` | {text} |\n", Vec::from_iter(keys).join("`, `"));
    let catalog = Catalog::of(Peer::Compose).unwrap();
    let table = String::from_iter(rows(&catalog).into_iter().map(row));
    let path = run::root().join("docs/reference/compose.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = page.split_once(HEAD).unwrap();
    let wanted = format!("{before}{HEAD}{table}\n{}", rest.split_once("\n\n").unwrap().1);
    if std::env::var_os("UPDATE_DOCS").is_some() {
        return std::fs::write(path, wanted).unwrap();
    }
    assert!(page == wanted, "compose.md is outdated; run this test with UPDATE_DOCS=1");
}

#[test]
fn each_key_of_a_service_is_compared_or_has_a_reason() {
    let fields = include_str!("../../../compose/src/tests/fields/compose.txt");
    let own = fields.lines().skip_while(|line| !line.starts_with("service <")).skip(1);
    let own = own.take_while(|line| line.starts_with(' ')).flat_map(|line| line.split('|'));
    let nested = fields.lines().filter_map(|line| Some(line.split_once("< service = ")?.1));
    let keys =
        own.chain(nested).filter_map(|it| it.trim_start_matches([' ', '~']).split(':').next());
    let catalog = Catalog::of(Peer::Compose).unwrap();
    let listed = BTreeSet::from_iter(rows(&catalog).into_iter().flat_map(|(keys, _)| keys));
    assert_eq!(Vec::from_iter(listed.symmetric_difference(&keys.collect())), [&""; 0]);
    for peer in [Peer::Swarm, Peer::Kubernetes] {
        Catalog::of(peer).unwrap();
    }
}
