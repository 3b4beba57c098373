//! Turns a command line in any spelling into a [`Cli`].

use std::ffi::OsString;

use clap::builder::Resettable;
use clap::error::ErrorKind;
use clap::{Arg, Command, CommandFactory as _, Error, FromArgMatches as _};

use super::aliases::{self, DEFAULT_VERBS};
use super::spellings::with_negative_numbers;
use super::{Cli, habits, help, suggestions};

/// The commands that take the project of the current directory, each with that argument.
const PROJECT_ARGUMENTS: [(&str, &str); 8] = [
    ("run", "what"),
    ("plan", "what"),
    ("stop", "app"),
    ("start", "app"),
    ("restart", "app"),
    ("history", "app"),
    ("rollback", "app"),
    ("logs", "app"),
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
    has_project: impl Fn() -> bool,
) -> Result<Cli, Error> {
    let mut args: Vec<OsString> = args.into_iter().map(Into::into).collect();
    let mut root = command();
    let typed = args.iter().skip(1).map(|arg| arg.to_str().map(str::to_owned));
    let typed: Vec<String> = typed.collect::<Option<_>>().unwrap_or_default();
    let bare_command = habits::bare_command(&root, &typed);
    if let Some(at) = bare_command {
        args.insert(at + 1, "--".into());
    }
    let mut cli = match parse_own(&mut root, &args, &has_project) {
        Err(error) if error.use_stderr() => {
            let translation = habits::translate(&root, &typed).ok_or(error)?;
            if !translation.may_run() {
                return Err(Error::raw(ErrorKind::InvalidSubcommand, translation.advice()));
            }
            args.splice(1.., translation.args.iter().map(OsString::from));
            let cli = parse_own(&mut root, &args, &has_project)?;
            Cli { only_creates: translation.only_creates, ..cli }
        }
        result => result?,
    };
    if let super::Command::Run(run) = &mut cli.command {
        run.apps.has_bare_command = bare_command.is_some() && !run.args.is_empty();
    }
    Ok(cli)
}

/// Parses a line in one of our own spellings.
fn parse_own(
    root: &mut Command,
    args: &[OsString],
    has_project: &dyn Fn() -> bool,
) -> Result<Cli, Error> {
    let is_missing = |error: &Error| error.kind() == ErrorKind::MissingRequiredArgument;
    let mut result = parse_with(root, args);
    if result.as_ref().is_err_and(is_missing) && has_project() {
        result = parse_with(&mut in_project(command()), args);
    }
    let error = match result {
        Err(error) if error.use_stderr() => error,
        result => return result,
    };
    let (positions, words): (Vec<usize>, Vec<&str>) = command_words(root, args).into_iter().unzip();
    if let Some((noun, verb)) = DEFAULT_VERBS.iter().find(|(noun, _)| words.first() == Some(noun)) {
        let is_verb = |word: &&str| aliases::find(root, &format!("{noun} {word}")).is_some();
        let is_guess = words.get(1).is_some_and(is_verb);
        let mut longer = args.to_vec();
        longer.insert(positions[0] + 1, verb.into());
        match parse_with(root, &longer) {
            Ok(cli) => return Ok(Cli { usage_error: is_guess.then_some(error), ..cli }),
            Err(help) if !help.use_stderr() && !is_guess => return Err(help),
            Err(_) => {}
        }
    }
    Err(suggestions::improve(error, root, &words))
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
    let mut words = Vec::new();
    let mut rest = args.iter().enumerate().skip(1).take_while(|(_, arg)| *arg != "--");
    while let Some((at, arg)) = rest.next() {
        let Some(arg) = arg.to_str() else { continue };
        if !arg.starts_with('-') {
            words.push((at, arg));
        } else if habits::line::takes_value(root, arg) {
            rest.next();
        }
    }
    words
}

/// Makes the current directory the default of [`PROJECT_ARGUMENTS`].
fn in_project(command: Command) -> Command {
    let argument = PROJECT_ARGUMENTS.into_iter().find(|(name, _)| *name == command.get_name());
    let optional = |arg: Arg| match argument.is_some_and(|(_, id)| arg.get_id() == id) {
        true => arg.required(false).required_unless_present(Resettable::Reset).default_value("."),
        false => arg,
    };
    command.mut_args(optional).mut_subcommands(in_project)
}

#[cfg(test)]
mod tests;
