//! The layout of `quelea --help`. clap prints subcommands as one list; this prints them in groups.

use std::fmt::Write as _;

use clap::Command;

/// The first command and the heading of each group. A group runs up to the start of the next, in
/// the order of [`super::Command`], so a new command cannot be left out.
pub(super) const GROUPS: [(&str, &str); 4] =
    [("run", "Deployment"), ("why", "Troubleshooting"), ("app", "Management"), ("dev", "Setup")];

const FOOTER: &str = "\
Get started:
  sudo quelea dev --detach     start three nodes on this machine
  quelea run nginx -p 8080:80  deploy an app, at http://localhost:8080

Run `quelea COMMAND --help` for a command's verbs, its options and the global ones.";

/// Gives the top level its layout. Options are only named, so that it fits on a screen.
pub(super) fn with_layout(command: Command) -> Command {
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
    let options = Vec::from_iter(command.get_arguments().filter_map(clap::Arg::get_long));
    let _ = writeln!(template, "\n{header}Global options:{header:#}");
    let _ = write!(template, "  --{} --version{{after-help}}", options.join(" --"));
    command.help_template(template).after_help(FOOTER)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::cli::{Cli, command};

    #[test]
    fn every_command_is_listed_on_one_line_under_a_heading() {
        let help = command().render_long_help().to_string();
        let listed: Vec<&str> = help
            .split("\n\n")
            .filter(|group| group.lines().next().is_some_and(|line| line.ends_with(" commands:")))
            .flat_map(|group| group.lines().skip(1))
            .collect();
        assert_eq!(listed.len(), Cli::command().get_subcommands().count(), "{help}");
        assert_eq!(help.matches(" commands:").count(), GROUPS.len(), "{help}");
        assert!(listed.len() <= 35, "make the new command a verb of a noun:\n{help}");
        assert!(help.lines().count() <= 60, "{help}");
        for line in listed {
            assert!(line.len() <= 80, "move the details to a second paragraph: {line}");
        }
    }
}
