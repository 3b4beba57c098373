//! Checks the advice in messages, help texts and documents: each `quelea` command exists with its
//! options, and so do the spec keys that they refer to.

use std::path::{Path, PathBuf};

use clap::error::ErrorKind;
use regex_lite::Regex;

/// Build output, tests with deliberate mistakes, and the changelog, which names what is gone.
const SKIPPED: [&str; 7] =
    ["target", "tests", "tests.rs", "qemu-tests", "released", "advice.rs", "CHANGELOG.md"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

/// The sources and documents below a directory, without their unit tests.
fn texts(dir: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let (path, name) = (entry.path(), entry.file_name().into_string().unwrap());
        if name.starts_with('.') || SKIPPED.contains(&&*name) {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            texts(&path, found);
        } else if [".rs", ".md", ".js", ".toml", ".yml"].iter().any(|end| name.ends_with(end)) {
            let text = std::fs::read_to_string(&path).unwrap();
            let shipped = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
            found.push((path, shipped.to_owned()));
        }
    }
}

/// The words of the commands in a text: those in backticks, in examples and on lines of their own.
fn commands(text: &str) -> Vec<Vec<String>> {
    let start = r"(?m)(?:`|^[# ]*|Example: |next: |\| |&& )(?:sudo )?quelea ";
    // A command ends at a comment, a pipe, a redirection or the end of its string.
    let command = Regex::new(&format!(r"{start}((?:[^`\n]|\n *///)*)")).unwrap();
    let end = Regex::new(r#"  |\\n|"[,;)]|"$| [#>&]| \\?\|| \\$|;| -- "#).unwrap();
    let (wrap, quoted) =
        (Regex::new(r"\n *///").unwrap(), Regex::new(r#"'[^']*'|"[^"]*""#).unwrap());
    let words = |found: regex_lite::Captures<'_>| {
        let line = wrap.replace_all(&found[1], "");
        let line = quoted.replace_all(&line, "TEXT");
        let words = end.split(&line).next().unwrap().split_whitespace();
        // Options that are computed have tests of their own.
        let words = words.filter(|word| *word != "{flags}");
        words.map(|word| word.trim_matches(['[', ']']).to_owned()).collect()
    };
    // `quelea record v1` and the like are the domains of signatures.
    let is_command = |words: &Vec<String>| words.last().is_none_or(|last| last != "v1");
    command.captures_iter(text).map(words).filter(is_command).collect()
}

/// Why the parser would refuse a command. Arguments may be missing or placeholders.
fn mistake(quelea: &clap::Command, words: &[String]) -> Option<String> {
    let is_placeholder =
        |word: &str| !word.starts_with(|c: char| c.is_ascii_lowercase() || c == '-');
    let (mut command, mut rest) = (quelea, words.iter());
    while let Some(word) = rest.next() {
        let name = word.split('=').next().unwrap();
        let option = command.get_arguments().find(|arg| {
            let longs = arg.get_long_and_visible_aliases().unwrap_or_default();
            name.strip_prefix("--").is_some_and(|name| longs.contains(&name))
                || arg.get_short().is_some_and(|short| name.starts_with(&format!("-{short}")))
        });
        match (option, command.find_subcommand(word)) {
            (Some(option), _) if option.get_action().takes_values() && name == word => {
                rest.next();
            }
            (Some(_), _) => {}
            (None, Some(old)) if old.is_hide_set() => return Some(format!("old spelling {word}")),
            (None, Some(subcommand)) => command = subcommand,
            _ if word.starts_with('-') && word != "-" => return Some(format!("no option {word}")),
            _ if command.has_subcommands() && is_placeholder(word) => return None,
            _ if command.get_positionals().next().is_some() => {}
            _ if command.has_subcommands() => return Some(format!("no subcommand {word}")),
            _ => {}
        }
    }
    if let [_, spec, help, key, ..] = words
        && (&**spec, &**help) == ("spec", "--help")
        && !is_placeholder(key)
        && !key.starts_with('-')
    {
        return sched::spec::keys::help(Some(key)).err().map(|error| error.to_string());
    }
    let all = std::iter::once("quelea").chain(words.iter().map(String::as_str));
    let error = quelea.clone().try_get_matches_from(all).err()?;
    let kinds = [ErrorKind::UnknownArgument, ErrorKind::ArgumentConflict, ErrorKind::TooManyValues];
    kinds.contains(&error.kind()).then(|| error.kind().to_string())
}

fn parser() -> clap::Command {
    let mut quelea = super::command();
    quelea.build();
    quelea
}

#[test]
fn every_suggested_command_exists() {
    let (quelea, mut all) = (parser(), Vec::new());
    texts(&root(), &mut all);
    let (mut seen, mut mistakes) = (compact::BTreeSet::new(), Vec::new());
    for (path, text) in &all {
        let path = path.strip_prefix(root()).unwrap().display();
        let commands = if text.contains("quelea ") { commands(text) } else { Vec::new() };
        for words in commands.into_iter().filter(|words| seen.insert(words.clone())) {
            let why = mistake(&quelea, &words);
            mistakes.extend(why.map(|why| format!("{path}: quelea {}: {why}", words.join(" "))));
        }
    }
    assert!(seen.len() > 300, "only {} commands were found", seen.len());
    assert!(mistakes.is_empty(), "{}", mistakes.join("\n"));
}

#[test]
fn wrong_advice_is_noticed() {
    let quelea = parser();
    for wrong in [
        "see `quelea volumes ls`",
        "see `quelea volume lsit`",
        "see `quelea nodes`",
        "quelea logs {name} --tail {n} --last   # comment",
        "/// Example: quelea ps web db",
        "`quelea node upgrade n1 --all`",
        "`quelea app spec --help nothing`",
    ] {
        assert!(mistake(&quelea, &commands(wrong)[0]).is_some(), "{wrong}");
    }
}

#[test]
fn the_help_of_node_rm_says_that_data_stays_without_purge() {
    let quelea = parser();
    let help =
        super::aliases::find(&quelea, "node rm").unwrap().get_long_about().unwrap().to_string();
    assert!(help.contains("stay in /var/lib/quelea, unless you give --purge"), "{help}");
}
