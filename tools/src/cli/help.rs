//! The layout of `quelea --help`. clap prints subcommands as one list; this prints them in groups.

use std::fmt::Write as _;

use clap::{Command, CommandFactory as _};

use super::Cli;
use super::spellings::with_negative_numbers;

/// The first command and the heading of each group. A group runs up to the start of the next, in
/// the order of [`super::Command`], so a new command cannot be left out.
pub(super) const GROUPS: [(&str, &str); 8] = [
    ("run", "App"),
    ("why", "Troubleshooting"),
    ("ingress", "Network"),
    ("image", "Image"),
    ("secret", "Data"),
    ("nodes", "Node"),
    ("dev", "Flock"),
    ("completion", "Other"),
];

const FOOTER: &str = "\
Get started:
  quelea dev --detach          start three nodes on this machine
  quelea run nginx --port 80   deploy an app

Run `quelea COMMAND --help` for more information on a command.";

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

/// Returns the argument parser for a directory that has a Compose project.
#[must_use]
pub fn command_in_project() -> Command {
    command().mut_subcommands(|sub| {
        let argument = PROJECT_ARGUMENTS.into_iter().find(|(name, _)| *name == sub.get_name());
        sub.mut_args(|arg| match argument.is_some_and(|(_, id)| arg.get_id() == id) {
            true => arg.required(false).default_value("."),
            false => arg,
        })
    })
}

/// Returns the argument parser of `quelea`.
#[must_use]
pub fn command() -> Command {
    let command = with_negative_numbers(Cli::command());
    let (header, literal) = (command.get_styles().get_header(), command.get_styles().get_literal());
    let width = command.get_subcommands().map(|sub| sub.get_name().len()).max().unwrap_or(0);
    let mut template = String::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
        let name = sub.get_name();
        if let Some((_, heading)) = GROUPS.iter().find(|(first, _)| *first == name) {
            let _ = writeln!(template, "\n{header}{heading} commands:{header:#}");
        }
        let about = sub.get_about().map(ToString::to_string).unwrap_or_default();
        let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
    }
    let _ = write!(template, "\n{header}Global options:{header:#}\n{{options}}{{after-help}}");
    command.help_template(template).after_help(FOOTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_is_listed_on_one_line_under_a_heading() {
        let help = command().render_help().to_string();
        let listed: Vec<&str> = help
            .split("\n\n")
            .filter(|group| group.lines().next().is_some_and(|line| line.ends_with(" commands:")))
            .flat_map(|group| group.lines().skip(1))
            .collect();
        assert_eq!(listed.len(), Cli::command().get_subcommands().count(), "{help}");
        assert_eq!(help.matches(" commands:").count(), GROUPS.len(), "{help}");
        for line in listed {
            assert!(line.len() <= 80, "move the details to a second paragraph: {line}");
        }
    }
}
