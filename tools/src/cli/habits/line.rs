//! A command line, split into options and other words before any parser has accepted it.

use clap::{Arg, Command};

/// An option in any spelling, with its value if it has one.
pub(super) struct Flag {
    pub(super) name: String,
    pub(super) value: Option<String>,
}

#[derive(Default)]
pub(super) struct Line {
    pub(super) words: Vec<String>,
    pub(super) flags: Vec<Flag>,
    /// What follows `--`, or would.
    pub(super) command: Vec<String>,
}

impl Line {
    /// `starts_command` gets the words so far and the next one.
    pub(super) fn split(
        args: &[String],
        has_value: impl Fn(&[String], &str) -> bool,
        starts_command: impl Fn(&[String], &str) -> bool,
    ) -> Self {
        let (mut line, mut rest) = (Self::default(), args.iter().cloned());
        while let Some(arg) = rest.next().filter(|arg| arg != "--") {
            if arg.len() > 1 && arg.starts_with('-') {
                line.flags.push(match arg.split_once('=') {
                    Some((name, value)) => Flag { name: name.into(), value: Some(value.into()) },
                    None if has_value(&line.words, &arg) => Flag { name: arg, value: rest.next() },
                    None => Flag { name: arg, value: None },
                });
            } else if starts_command(&line.words, &arg) {
                line.command.push(arg);
                break;
            } else {
                line.words.push(arg);
            }
        }
        line.command.extend(rest);
        line
    }
}

/// The command that the first words name, and their number.
pub(super) fn descend<'a>(root: &'a Command, words: &[impl AsRef<str>]) -> (&'a Command, usize) {
    match words.first().and_then(|word| root.find_subcommand(word.as_ref())) {
        Some(next) => {
            let (command, depth) = descend(next, &words[1..]);
            (command, depth + 1)
        }
        None => (root, 0),
    }
}

/// Whether the next argument is the value of this option of a command, such as `--user` or `-itu`.
pub(in crate::cli) fn takes_value(command: &Command, option: &str) -> bool {
    let options = || command.get_arguments().filter(|it| it.get_action().takes_values());
    let is_long = |it: &Arg, name: &str| {
        it.get_long_and_visible_aliases().is_some_and(|all| all.contains(&name))
    };
    let is_short = |letter| options().any(|it| it.get_short() == Some(letter));
    match option.strip_prefix("--") {
        Some(name) => options().any(|it| is_long(it, name)),
        None => option.find(is_short) == Some(option.len() - 1),
    }
}
