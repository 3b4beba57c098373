//! The other spellings of commands. Each is a copy of its command in the parser, so it has the
//! same options, help and completion. The rest of the program sees only the command itself.

use clap::Command;

/// The spellings of earlier releases, each with its command. The help does not list them.
pub(super) const RELEASED: &[(&str, &str)] = &[
    ("adopt", "node adopt"),
    ("alerts", "alert"),
    ("attach", "pod attach"),
    ("audit", "flock audit"),
    ("console", "node console"),
    ("convert", "app convert"),
    ("cordon", "node cordon"),
    ("cp", "pod cp"),
    ("disk", "node disk"),
    ("doctor", "flock doctor"),
    ("drain", "node drain"),
    ("forget", "node forget"),
    ("history", "app history"),
    ("init flock", "flock init"),
    ("init node", "node init"),
    ("install", "node install"),
    ("invite", "node invite"),
    ("keys", "flock key"),
    ("label", "node label"),
    ("ls", "namespace ls"),
    ("monitor", "flock monitor"),
    ("net", "flock net"),
    ("nodes", "node ls"),
    ("operator", "flock operator"),
    ("pause", "app pause"),
    ("port-forward", "pod port-forward"),
    ("poweroff", "node poweroff"),
    ("quota", "flock quota"),
    ("rack", "flock rack"),
    ("rack show", "flock rack inspect"),
    ("rebalance", "flock rebalance"),
    ("reboot", "node reboot"),
    ("registry", "image registry"),
    ("remove", "node rm"),
    ("restore", "flock restore"),
    ("resume", "app resume"),
    ("retry", "node retry"),
    ("run-now", "app run-now"),
    ("run-once", "app run-once"),
    ("site show", "site inspect"),
    ("sites", "site ls"),
    ("spec", "app spec"),
    ("strangers", "node strangers"),
    ("taint", "node taint"),
    ("uncordon", "node uncordon"),
    ("upgrade", "node upgrade"),
];

/// Everyday verbs that are also listed under their noun.
pub(super) const SYNONYMS: &[(&str, &str)] = &[
    ("app run", "run"),
    ("app scale", "scale"),
    ("app stop", "stop"),
    ("app start", "start"),
    ("app restart", "restart"),
    ("app rollback", "rollback"),
    ("app rm", "rm"),
    ("app logs", "logs"),
    ("pod logs", "logs"),
    ("pod exec", "exec"),
];

/// The verbs that nouns share, each with the words that other tools have for it.
pub(super) const VERBS: [(&str, &[&str]); 3] =
    [("ls", &["list"]), ("inspect", &["show", "describe"]), ("rm", &["remove", "delete"])];

/// The nouns that were released without a verb, each with the verb that is meant then.
pub(super) const DEFAULT_VERBS: [(&str, &str); 5] = [
    ("node", "inspect"),
    ("pod", "inspect"),
    ("namespace", "use"),
    ("alerts", "ls"),
    ("keys", "ls"),
];

/// Returns the subcommand at a path such as `node disk`.
pub(super) fn find<'a>(root: &'a Command, path: &str) -> Option<&'a Command> {
    path.split(' ').try_fold(root, |parent, name| parent.find_subcommand(name))
}

/// If `path` begins with another spelling, returns its number of words and its command.
pub(super) fn resolve(path: &[&str]) -> Option<(usize, &'static str)> {
    (1..=path.len()).rev().find_map(|count| {
        let typed = path[..count].join(" ");
        let (_, target) = RELEASED.iter().chain(SYNONYMS).find(|(alias, _)| *alias == typed)?;
        Some((count, *target))
    })
}

/// Adds all other spellings to the parser.
pub(super) fn add(mut root: Command) -> Command {
    // No command of today has the same verbs as this one.
    let init = Command::new("init").about("Create the keys of a flock or node manually");
    let init = init.subcommand_required(true).arg_required_else_help(true);
    root = root.subcommand(init.hide(true));
    for (table, is_hidden) in [(RELEASED, true), (SYNONYMS, false)] {
        for &(alias, target) in table {
            let original = find(&root, target).expect("a test parses each alias");
            let copy = original.clone().alias(None).display_order(None);
            match alias.split_once(' ') {
                None => root = root.subcommand(copy.name(alias).hide(is_hidden)),
                Some((noun, verb)) => {
                    let noun = root.find_subcommand_mut(noun).expect("nouns precede their verbs");
                    let copy = copy.name(verb).hide(is_hidden && !noun.is_hide_set());
                    *noun = std::mem::take(noun).subcommand(copy);
                }
            }
        }
    }
    root.mut_subcommands(with_verb_aliases)
}

fn with_verb_aliases(mut noun: Command) -> Command {
    for (name, aliases) in VERBS {
        let free = aliases.iter().copied().filter(|alias| noun.find_subcommand(*alias).is_none());
        let free = Vec::from_iter(free);
        if let Some(verb) = noun.find_subcommand_mut(name) {
            *verb = std::mem::take(verb).aliases(free);
        }
    }
    noun.mut_subcommands(with_verb_aliases)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_verbs(noun: &Command) {
        for verb in noun.get_subcommands().filter(|verb| !verb.is_hide_set()) {
            let (name, path) = (verb.get_name(), format!("{noun} {verb}"));
            for (shared, aliases) in VERBS {
                assert!(!aliases.contains(&name), "`{path}` should be named {shared}");
                let has_aliases = aliases.iter().all(|alias| find(noun, alias).is_some());
                assert!(name != shared || has_aliases, "`{path}` lacks an alias");
            }
            check_verbs(verb);
        }
    }

    #[test]
    fn all_nouns_have_the_same_verbs() {
        let quelea = crate::cli::command();
        quelea.clone().debug_assert();
        for noun in quelea.get_subcommands().filter(|it| it.has_subcommands() && !it.is_hide_set())
        {
            check_verbs(noun);
            let has_no_objects = ["flock", "dev", "boot", "serve"].contains(&noun.get_name());
            assert!(has_no_objects || find(noun, "ls").is_some(), "`{noun}` has no ls");
        }
    }
}
