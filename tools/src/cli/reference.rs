//! Generates docs/reference/commands.md from the help texts.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Arg, ArgAction, Command};

use super::aliases::{RELEASED, SYNONYMS, VERBS};
use super::help::GROUPS;

const INTRODUCTION: &str = "\
# Command reference

This page has the texts of `quelea COMMAND --help`. To regenerate it, run
`UPDATE_DOCS=1 cargo test -p quelea --lib reference`. Exit codes and output for scripts are in
[scripts.md](scripts.md).
";

const EARLIER_SPELLINGS: &str = "
The spellings of earlier releases keep working. Without a verb, `node NAME` and `pod NAME` stand for
`inspect`, `namespace [NAME]` for `use`, and `alerts` and `keys` for `ls`. A name that is itself a
complete command, such as `ls`, needs the verb.

| Earlier spelling | Command |
|---|---|
";

/// Escapes what Markdown would take for markup, except in code spans.
fn markdown(text: &str) -> String {
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "\\<"),
        _ => part.to_owned(),
    };
    text.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`")
}

/// Puts a text on one line of a table.
fn cell(text: &str) -> String {
    markdown(text).replace("\n\n", ". ").replace('|', "\\|")
}

/// An argument as it is typed: `-o, --output OUTPUT`.
fn synopsis(arg: &Arg) -> String {
    let named = arg.get_value_names().and_then(<[_]>::first).map(ToString::to_string);
    let value = named.unwrap_or_else(|| arg.get_id().as_str().to_uppercase());
    if arg.is_positional() {
        return value;
    }
    let longs = arg.get_long_and_visible_aliases().unwrap_or_default();
    let short = arg.get_short().map(|short| format!("-{short}"));
    let names: Vec<_> = short.into_iter().chain(longs.iter().map(|l| format!("--{l}"))).collect();
    match arg.get_action().takes_values() {
        true => format!("{} {value}", names.join(", ")),
        false => names.join(", "),
    }
}

/// An argument's help with its values, default and environment variable.
fn description(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).map(ToString::to_string);
    let mut text = help.unwrap_or_default().trim_end_matches('.').to_owned();
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values();
        let values = values.iter().map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({help})", value.get_name()),
            None => format!("`{}`", value.get_name()),
        });
        let values: Vec<String> = values.collect();
        if !values.is_empty() {
            write!(text, ". Values: {}", values.join(", ")).unwrap();
        }
        if let Some(default) = arg.get_default_values().first()
            && !default.is_empty()
            && !arg.is_hide_default_value_set()
        {
            write!(text, " [default: `{}`]", default.to_string_lossy()).unwrap();
        }
    }
    if let Some(variable) = arg.get_env() {
        write!(text, " [env: `{}`]", variable.to_string_lossy()).unwrap();
    }
    text
}

/// Appends the table of a command's global arguments, or of its own.
fn arguments(page: &mut String, command: &Command, global: bool) {
    let is_built_in = |arg: &Arg| matches!(arg.get_action(), ArgAction::Help | ArgAction::Version);
    let mut args: Vec<&Arg> = command.get_arguments().collect();
    args.retain(|arg| arg.is_global_set() == global && !arg.is_hide_set() && !is_built_in(arg));
    args.sort_by_key(|arg| !arg.is_positional());
    if !args.is_empty() {
        page.push_str("\n| Argument | Description |\n|---|---|\n");
    }
    for arg in args {
        let (name, text) = (format!("`{}`", synopsis(arg)), description(arg));
        assert!(!text.is_empty(), "{name} of `{}` has no help", command.get_name());
        writeln!(page, "| {} | {} |", cell(&name), cell(&text)).unwrap();
    }
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set() && sub.get_name() != "help")
}

fn about(command: &Command) -> String {
    let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
    let paragraph = |text: &str| match text.split_once("Example: ") {
        Some((before, example)) => format!("{before}Example: `{example}`"),
        None => text.to_owned(),
    };
    markdown(&about.split("\n\n").map(paragraph).collect::<Vec<_>>().join("\n\n"))
}

/// Appends the sections of a command and its subcommands. `parent` is what is typed before it.
fn section(page: &mut String, parent: &str, command: &Command) {
    let name = format!("{parent} {}", command.get_name());
    let typed = name.trim_start_matches("quelea ");
    if let Some((_, target)) = SYNONYMS.iter().find(|(synonym, _)| *synonym == typed) {
        writeln!(page, "\n#### {name}\n\nThe same as [`{target}`](#quelea-{target}).").unwrap();
        return;
    }
    let usage = command.clone().render_usage().to_string();
    let usage: Vec<&str> = usage.trim_start_matches("Usage:").lines().map(str::trim).collect();
    let level = if parent == "quelea" { "###" } else { "####" };
    writeln!(page, "\n{level} {name}\n\n{}", about(command)).unwrap();
    writeln!(page, "\n```text\nUsage: {}\n```", usage.join("\nUsage: ")).unwrap();
    arguments(page, command, false);
    if let Some(more) = command.get_after_help() {
        for paragraph in more.to_string().split("\n\n") {
            match paragraph.contains('\n') {
                true => writeln!(page, "\n```text\n{paragraph}\n```").unwrap(),
                false => writeln!(page, "\n{}", markdown(paragraph)).unwrap(),
            }
        }
    }
    subcommands(command).for_each(|sub| section(page, &name, sub));
}

fn page() -> String {
    let mut quelea = super::command();
    quelea.build();
    let (mut contents, mut sections) = (String::new(), String::new());
    for command in subcommands(&quelea) {
        let name = command.get_name();
        if let Some((_, group)) = GROUPS.iter().find(|(first, _)| *first == name) {
            write!(contents, "\n| {group} commands | |\n|---|---|\n").unwrap();
            writeln!(sections, "\n## {group} commands").unwrap();
        }
        let summary = cell(&command.get_about().unwrap().to_string());
        writeln!(contents, "| [`{name}`](#quelea-{name}) | {summary} |").unwrap();
        section(&mut sections, "quelea", command);
    }
    let about = about(&quelea);
    let (_, connection) = about.split_once("\n\n").unwrap();
    let mut page = format!("{INTRODUCTION}{contents}\n## Global options\n\n{connection}\n");
    arguments(&mut page, &quelea, true);
    page + &sections + &other_spellings()
}

fn other_spellings() -> String {
    let mut text = String::from("\n## Other spellings\n\n| Verb | Aliases |\n|---|---|\n");
    for (verb, aliases) in VERBS {
        writeln!(text, "| `{verb}` | `{}` |", aliases.join("`, `")).unwrap();
    }
    text.push_str(EARLIER_SPELLINGS);
    for (old, new) in RELEASED {
        writeln!(text, "| `{old}` | `{new}` |").unwrap();
    }
    text
}

#[test]
fn the_command_reference_is_current() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/commands.md");
    let page = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).is_ok_and(|stored| stored == page),
        "docs/reference/commands.md is stale: UPDATE_DOCS=1 cargo xtask check reference"
    );
}

#[test]
fn global_options_are_listed_once_and_hidden_ones_never() {
    let page = page();
    assert_eq!(page.matches("| `-o, --output OUTPUT` |").count(), 1);
    assert!(
        page.contains("\n#### quelea flock key rotate\n") && page.contains("| `--evict NODE` |")
    );
    assert!(!page.contains("--supervise"));
}
