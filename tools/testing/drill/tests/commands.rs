//! Every command of `quelea` is in the generator, or in `commands.txt` with a reason.

use std::collections::BTreeSet;

use drill::generator;
use drill::step::Step;

/// A test of `quelea` keeps this page equal to its parser.
const REFERENCE: &str = include_str!("../../../../docs/reference/commands.md");
const EXCEPTIONS: &str = include_str!("../commands.txt");

/// The commands that can be run, without the groups that only hold others.
fn documented() -> BTreeSet<String> {
    let sections = REFERENCE.split("### quelea ").skip(1).filter_map(|it| it.split_once('\n'));
    let is_group = |text: &str| {
        let usage = text.lines().find(|line| line.starts_with("Usage: "));
        usage.is_some_and(|line| line.ends_with("[OPTIONS] <COMMAND>"))
    };
    sections.filter(|(_, text)| !is_group(text)).map(|(name, _)| name.into()).collect()
}

fn current_spelling(command: &str) -> String {
    let first = command.split(' ').next().unwrap_or_default();
    let row = format!("| `{first}` | `");
    let mut table = REFERENCE.lines().skip_while(|line| !line.starts_with("| Earlier spelling"));
    let current = table.find_map(|line| line.strip_prefix(&row)?.strip_suffix("` |"));
    command.replacen(first, current.unwrap_or(first), 1)
}

fn played() -> BTreeSet<String> {
    let mut commands = BTreeSet::new();
    for step in (0..200).flat_map(|seed| generator::steps_with_backups(seed, 40)) {
        commands.extend(step.actions().iter().map(|action| action.command()));
        commands.extend((step == Step::Recover).then(|| "backup recover".into()));
        if let Step::Fault(fault) = step {
            commands.extend(fault.commands().iter().map(ToString::to_string));
        }
    }
    commands.iter().map(|command| current_spelling(command)).collect()
}

#[test]
fn every_command_is_played_or_listed_with_a_reason() {
    let (mut known, documented) = (played(), documented());
    for paragraph in EXCEPTIONS.split("\n\n").skip(1) {
        let (_reason, commands) = paragraph.split_once(".\n").expect("a sentence comes first");
        for command in commands.split(',').map(str::trim) {
            assert!(known.insert(command.into()), "`{command}` is played, or listed twice");
        }
    }
    let new = Vec::from_iter(documented.difference(&known));
    assert!(new.is_empty(), "add {new:?} to the generator, or to tools/testing/drill/commands.txt");
    let unknown = Vec::from_iter(known.difference(&documented));
    assert!(unknown.is_empty(), "quelea has no commands {unknown:?}");
}
