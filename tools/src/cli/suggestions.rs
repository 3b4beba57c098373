//! Suggestions for a misspelled command or option.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, Error};

use super::aliases;

/// These delete, overwrite or shut down something, so a mere likeness must not lead to them.
const DESTRUCTIVE: &str = "rm remove delete prune wipe forget abandon reboot poweroff kill stop \
    install replace restore recover rollback leave disable rotate unshare unset logout off cycle \
    --remove-orphans --purge --force --replace --evict --wipe --yes --namespace";

fn is_destructive(suggestion: &str) -> bool {
    suggestion.split([' ', '\'']).any(|word| DESTRUCTIVE.split(' ').any(|it| it == word))
}

/// Corrects clap's suggestions. `words` are the arguments that are not options.
pub(super) fn improve(mut error: Error, root: &Command, words: &[&str]) -> Error {
    let is_unknown = error.kind() == ErrorKind::InvalidSubcommand
        && words.first().is_some_and(|first| root.find_subcommand(first).is_none());
    let mut similar = match error.remove(ContextKind::SuggestedSubcommand) {
        Some(ContextValue::Strings(similar)) => similar,
        _ => Vec::new(),
    };
    similar.retain(|command| !is_destructive(command));
    if is_unknown {
        let spellings = noun_first(root, words).map_or(similar, |command| vec![command]);
        similar = spellings.iter().map(|spelling| listed(spelling)).collect();
        similar.dedup();
    }
    if !similar.is_empty() {
        error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
    }
    for kind in [ContextKind::SuggestedArg, ContextKind::Suggested] {
        if error.get(kind).is_some_and(|it| is_destructive(&it.to_string())) {
            error.remove(kind);
            // It includes the suggested option.
            error.remove(ContextKind::Usage);
        }
    }
    if words == ["up"] {
        let tip = "to deploy a Compose project, use `quelea run .`";
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

/// The command for a plural (`pods`), or for a verb before its noun (`describe node`).
fn noun_first(root: &Command, words: &[&str]) -> Option<String> {
    let (verb, noun) = match *words {
        [noun] | ["get", noun, ..] => ("ls", noun),
        [verb, noun, ..] => (verb, noun),
        [] => return None,
    };
    let singular = noun.strip_suffix('s').and_then(|noun| root.find_subcommand(noun));
    let noun = singular.or(root.find_subcommand(noun))?;
    Some(format!("{noun} {}", noun.find_subcommand(verb)?))
}

/// The spelling that the help lists. clap also suggests hidden ones.
fn listed(spelling: &str) -> String {
    let mut path = Vec::from_iter(spelling.split(' '));
    if let Some((count, target)) = aliases::resolve(&path) {
        path.splice(..count, [target]);
    }
    path.join(" ")
}
