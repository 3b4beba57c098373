//! Turns a command line in any spelling into a [`Cli`].

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, CommandFactory as _, Error, FromArgMatches as _};

use super::aliases::{self, DEFAULT_VERBS};
use super::spellings::with_negative_numbers;
use super::{Cli, help};

/// The commands that take the project of the current directory, each with that argument.
const PROJECT_ARGUMENTS: [(&str, &str); 8] = [
    ("run", "what"),
    ("plan", "what"),
    ("stop", "app"),
    ("start", "app"),
    ("restart", "app"),
    ("history", "app"),
    ("rollback", "app"),
    ("logs", "pod"),
];

/// Returns the argument parser of `quelea`, with all spellings.
#[must_use]
pub fn command() -> Command {
    aliases::add(help::with_layout(with_negative_numbers(Cli::command())))
}

/// Parses a command line. Where an app or file is missing and `has_project` says so, it takes the
/// Compose project of the current directory.
///
/// # Errors
/// The usage is invalid, or the user asked for help.
pub fn parse(
    args: impl IntoIterator<Item = impl Into<OsString>>,
    has_project: impl FnOnce() -> bool,
) -> Result<Cli, Error> {
    let args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    let mut root = command();
    let is_missing = |error: &Error| error.kind() == ErrorKind::MissingRequiredArgument;
    let mut result = parse_with(&mut root, &args);
    if result.as_ref().is_err_and(is_missing) && has_project() {
        result = parse_with(&mut in_project(command()), &args);
    }
    let error = match result {
        Err(error) if error.use_stderr() => error,
        result => return result,
    };
    let (positions, words): (Vec<usize>, Vec<&str>) =
        command_words(&root, &args).into_iter().unzip();
    if let Some((noun, verb)) = DEFAULT_VERBS.iter().find(|(noun, _)| words.first() == Some(noun)) {
        let is_verb = |word: &&str| aliases::find(&root, &format!("{noun} {word}")).is_some();
        let is_guess = words.get(1).is_some_and(is_verb);
        let mut longer = args.clone();
        longer.insert(positions[0] + 1, verb.into());
        match parse_with(&mut root, &longer) {
            Ok(cli) => return Ok(Cli { usage_error: is_guess.then_some(error), ..cli }),
            Err(help) if !help.use_stderr() && !is_guess => return Err(help),
            Err(_) => {}
        }
    }
    Err(with_suggestions(error, &root, &words))
}

/// Checks the line as it was typed, so that help and errors use the user's words. If those are an
/// alias, it then parses the line with the command's own name.
fn parse_with(root: &mut Command, args: &[OsString]) -> Result<Cli, Error> {
    let matches = root.try_get_matches_from_mut(args)?;
    let levels = std::iter::successors(matches.subcommand(), |(_, level)| level.subcommand());
    let Some((count, target)) = aliases::resolve(&Vec::from_iter(levels.map(|(name, _)| name)))
    else {
        return Cli::from_arg_matches(&matches);
    };
    // The name replaces the alias's last word, because `--namespace` means something else after
    // `rm` than before it.
    let (mut renamed, mut name) = (args.to_vec(), target.split(' ').map(OsString::from));
    for (at, _) in command_words(root, args).into_iter().take(count).rev() {
        renamed.splice(at..=at, name.by_ref());
    }
    Cli::from_arg_matches(&root.try_get_matches_from_mut(renamed)?)
}

/// The arguments that are neither options nor the values of global ones, with their positions.
fn command_words<'a>(root: &Command, args: &'a [OsString]) -> Vec<(usize, &'a str)> {
    let options = || root.get_arguments().filter(|option| option.get_action().takes_values());
    let is_long = |option: &Arg, name: &str| {
        option.get_long_and_visible_aliases().is_some_and(|names| names.contains(&name))
    };
    let is_short = |letter: char| options().any(|option| option.get_short() == Some(letter));
    let mut words = Vec::new();
    let mut rest = args.iter().enumerate().skip(1).take_while(|(_, arg)| *arg != "--");
    while let Some((at, arg)) = rest.next() {
        let Some(arg) = arg.to_str() else { continue };
        let value_follows = match arg.strip_prefix("--") {
            Some(name) => options().any(|option| is_long(option, name)),
            None if arg.starts_with('-') => arg.find(is_short) == Some(arg.len() - 1),
            None => {
                words.push((at, arg));
                false
            }
        };
        if value_follows {
            rest.next();
        }
    }
    words
}

/// Makes the current directory the default of [`PROJECT_ARGUMENTS`].
fn in_project(command: Command) -> Command {
    let argument = PROJECT_ARGUMENTS.into_iter().find(|(name, _)| *name == command.get_name());
    let optional = |arg: Arg| match argument.is_some_and(|(_, id)| arg.get_id() == id) {
        true => arg.required(false).default_value("."),
        false => arg,
    };
    command.mut_args(optional).mut_subcommands(in_project)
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

/// Suggests the listed spellings for an unknown first word. clap would suggest hidden ones.
fn with_suggestions(mut error: Error, root: &Command, words: &[&str]) -> Error {
    let is_unknown = words.first().is_some_and(|first| root.find_subcommand(first).is_none());
    if error.kind() != ErrorKind::InvalidSubcommand || !is_unknown {
        return error;
    }
    let similar = match (noun_first(root, words), error.get(ContextKind::SuggestedSubcommand)) {
        (Some(command), _) => vec![command],
        (None, Some(ContextValue::Strings(similar))) => similar.clone(),
        (None, _) => return error,
    };
    let listed = |spelling: &String| {
        let mut path = Vec::from_iter(spelling.split(' '));
        if let Some((count, target)) = aliases::resolve(&path) {
            path.splice(..count, [target]);
        }
        path.join(" ")
    };
    let mut similar = Vec::from_iter(similar.iter().map(listed));
    similar.dedup();
    error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(similar));
    error
}

#[cfg(test)]
mod tests;
