//! Translates the command lines of `docker`, `docker compose` and `kubectl`. Only a line that has
//! no meaning as it is gets here, so no row of [`table`] can change that of a released one.

pub(super) mod line;
mod table;

use std::path::Path;

use clap::Command;

use self::line::{Flag, Line, descend, takes_value};
use self::table::{Answer, COMMANDS, OPTIONS, PREFIXED_COMMANDS, PREFIXES, WORKLOADS};

/// Our line for a foreign one.
pub(super) struct Translation {
    /// Without the program's name.
    pub(super) args: Vec<String>,
    /// The user wrote `create`.
    pub(super) only_creates: bool,
    /// Of each row that applied.
    answers: Vec<Answer>,
    /// The typed words that our line has nothing for.
    left_out: Vec<String>,
}

impl Translation {
    pub(super) fn may_run(&self) -> bool {
        self.answers.iter().all(|answer| *answer == Answer::Run)
    }

    /// The message for a line that is not run.
    pub(super) fn advice(&self) -> String {
        let is_plain = |c: char| c.is_alphanumeric() || "-_./:=,@+".contains(c);
        let mut text = String::from("Quelea has another command for this:\n\n  quelea");
        for arg in &self.args {
            match !arg.is_empty() && arg.chars().all(is_plain) {
                true => text += &format!(" {arg}"),
                false => text += &format!(" '{}'", arg.replace('\'', r"'\''")),
            }
        }
        text.push('\n');
        for answer in compact::BTreeSet::from_iter(&self.answers) {
            if let Answer::Explain(remark) = answer {
                text += &format!("\nnote: {remark}\n");
            }
        }
        if !self.left_out.is_empty() {
            text += &format!("\nnote: this line leaves out {}\n", self.left_out.join(" "));
        }
        text
    }
}

fn is_among(alternatives: &str, word: &str) -> bool {
    alternatives
        .split('|')
        .any(|it| if it == "KIND" { is_among(WORKLOADS, word) } else { it == word })
}

fn is_noun_among(alternatives: &str, word: &str) -> bool {
    is_among(alternatives, word)
        || word.strip_suffix('s').is_some_and(|it| is_among(alternatives, it))
}

/// Splits kubectl's `deployment/web`.
pub(crate) fn split_kind(word: &str) -> Option<(&str, &str)> {
    word.split_once('/').filter(|(kind, name)| is_noun_among("KIND|pod", kind) && !name.is_empty())
}

fn is_input(word: &str) -> bool {
    word == "-" || [".toml", ".yaml", ".yml", ".json"].iter().any(|end| word.ends_with(end))
}

/// Keeps `-f FILE` from changing its meaning when it becomes an argument.
fn guard_files(
    command: &str,
    flags: &mut Vec<Flag>,
    arguments: &mut Vec<String>,
) -> Option<Answer> {
    let is_file = |flag: &Flag| is_among("-f|--file|--filename", &flag.name);
    if is_among("run|plan", command) && flags.iter().any(is_file) {
        // A missing directory must not be taken for an image.
        let values = flags.iter_mut().filter(|it| is_file(it)).filter_map(|it| it.value.as_mut());
        values
            .filter(|it| !is_input(it) && !it.starts_with(['.', '/', '-']))
            .for_each(|it| it.insert_str(0, "./"));
        let has_services = arguments.extract_if(.., |it| !is_input(it)).count() > 0;
        return has_services.then_some(Answer::Explain("it applies to all services of the file"));
    }
    // `-f FILE stop web` stops one service, not the file's apps as well. `rm -f web` has no file.
    let is_forced = |it: &Flag| {
        command == "rm" && it.name == "-f" && !it.value.as_deref().is_some_and(is_input)
    };
    let count = flags.len();
    flags.retain(|it| arguments.is_empty() || !is_file(it) || it.value.is_none() || is_forced(it));
    (flags.len() < count).then_some(table::PROJECT)
}

/// Whether `next` begins the container's command, after these arguments of one of our commands.
fn starts_command(command: &Command, arguments: &[String], next: &str) -> bool {
    let is_path = |word: &str| word.starts_with(['.', '/']) || Path::new(word).exists();
    match (command.get_name(), arguments) {
        ("exec" | "run-once", [_]) => true,
        ("run", [image]) => !is_path(image) && !is_input(image) && !is_input(next),
        _ => false,
    }
}

/// Where `--` is missing in `exec web ls -l` or `run busybox ls -l`.
pub(super) fn bare_command(root: &Command, args: &[String]) -> Option<usize> {
    let line = Line::split(
        args,
        |words, flag| takes_value(root, flag) || takes_value(descend(root, words).0, flag),
        |words, next| {
            let (command, depth) = descend(root, words);
            starts_command(command, &words[depth..], next)
        },
    );
    let at = args.len() - line.command.len();
    (at < args.len() && args[at - 1] != "--").then_some(at)
}

/// The number of words that the left side of a row covers, if it matches.
fn matches(pattern: &str, words: &[String], flags: &[Flag]) -> Option<usize> {
    let (options, parts): (Vec<_>, Vec<_>) = pattern.split(' ').partition(|it| it.starts_with('-'));
    let mut pairs = parts.iter().zip(words.get(..parts.len())?);
    let is_match = pairs.next().is_some_and(|(part, word)| is_among(part, word))
        && pairs.all(|(part, word)| is_noun_among(part, word))
        && options.iter().all(|part| flags.iter().any(|flag| is_among(part, &flag.name)));
    is_match.then_some(parts.len())
}

/// The right side of the row for a line, or else the line's own command; with the number of words
/// that it replaces.
fn find_command(root: &Command, line: &Line, answers: &mut Vec<Answer>) -> Option<(String, usize)> {
    let find = |rows: &[(&str, &'static str, Answer)], from: usize| {
        rows.iter().find_map(|&(pattern, own, answer)| {
            Some((own, from + matches(pattern, &line.words[from..], &line.flags)?, answer))
        })
    };
    let skipped = line.words.iter().take_while(|word| is_among(PREFIXES, word)).count();
    let prefixed = find(PREFIXED_COMMANDS, skipped.saturating_sub(1));
    answers.extend((skipped > usize::from(prefixed.is_some())).then_some(Answer::Suggest));
    if let Some((own, count, answer)) = prefixed.or_else(|| find(COMMANDS, skipped)) {
        answers.push(answer);
        return Some((own.to_owned(), count));
    }
    let count = skipped + descend(root, &line.words[skipped..]).1;
    (count > skipped).then(|| (line.words[skipped..count].join(" "), count))
}

/// The row for an option of one of our commands.
fn find_option(command: &str, name: &str) -> Option<(bool, &'static str, Answer)> {
    OPTIONS.iter().find_map(|&(commands, names, own, answer)| {
        let is_it = is_among(commands, command) && is_among(names.trim_end_matches('='), name);
        is_it.then_some((names.ends_with('='), own, answer))
    })
}

/// Gives the options between `compose` and its verb their long names: `-f` and `-p` mean something
/// else after it. Splits `deployment/web` where a row expects a kind.
fn normalise(root: &Command, args: &[String]) -> Vec<String> {
    let has_kinds = args
        .iter()
        .any(|it| is_among("get|describe|delete|edit|rollout", it) || it.starts_with("--replicas"))
        && !args.iter().any(|it| is_among("run|exec|-f|--filename", it));
    let (mut done, mut before_verb) = (Vec::<String>::new(), true);
    for arg in args {
        let is_switch = |flag: &str| {
            let mut switches = root.get_arguments().filter(|it| !it.get_action().takes_values());
            switches.any(|it| it.get_long().is_some_and(|it| flag.strip_prefix("--") == Some(it)))
        };
        let is_value = done.last().is_some_and(|last| last.starts_with('-') && !is_switch(last));
        before_verb &= is_value || arg.starts_with('-') || is_among(PREFIXES, arg);
        match (arg.as_str(), split_kind(arg)) {
            ("-f", _) if before_verb => done.push("--file".into()),
            ("-p" | "--project-name", _) if before_verb => done.push("-n".into()),
            (_, Some((kind, name))) if has_kinds => done.extend([kind.into(), name.into()]),
            _ => done.push(arg.clone()),
        }
    }
    done
}

/// `None` if the tables have nothing for this line.
pub(super) fn translate(root: &Command, typed: &[String]) -> Option<Translation> {
    let (args, mut answers) = (normalise(root, typed), Vec::new());
    let is_shared = |flag: &str| {
        takes_value(root, flag) || is_among("--file|--profile|--env-file|--replicas", flag)
    };
    // Which options have values depends on the command, so the line is split twice.
    let draft = Line::split(&args, |_, flag| is_shared(flag), |_, _| false);
    let (own, count) = find_command(root, &draft, &mut answers)?;
    let mut done = Vec::from_iter(own.split(' ').map(str::to_owned));
    let (command, depth) = descend(root, &done);
    let path = done[..depth].join(" ");
    let has_value = |_: &[String], flag: &str| match find_option(&path, flag) {
        Some((has_value, ..)) => has_value,
        None => is_shared(flag) || takes_value(command, flag),
    };
    let mut line = Line::split(&args, has_value, |words, next| {
        starts_command(command, words.get(count..).unwrap_or_default(), next)
    });
    let mut arguments = line.words.get(count..)?.to_vec();
    let ending = done.pop_if(|last| last == "." || last == "!");
    let mut left_out = Vec::new();
    if ending.as_deref() == Some("!") {
        // What is left selects the flock and the project.
        let flags = line.flags.extract_if(.., |flag| {
            !is_shared(&flag.name) || is_among("-o|--output|--replicas|--file", &flag.name)
        });
        let names =
            flags.map(|it| it.name).filter(|it| !is_among("-d|--detach|--build|--wait", it));
        left_out = names.chain(std::mem::take(&mut arguments)).collect();
        // A line with placeholders cannot be run by mistake.
        left_out.retain(|_| done.iter().any(|word| word == "."));
        line.command.clear();
    }
    // `rm` does not look for a name in the project of the directory.
    let is_of_compose =
        line.words[..count].iter().any(|it| is_among("compose|docker-compose|down", it));
    if path == "rm" && is_of_compose && line.flags.iter().all(|flag| flag.name != "-n") {
        arguments.iter_mut().for_each(|service| service.insert_str(0, "PROJECT/"));
    }
    let (mut options, of_command) = (Vec::new(), answers.len());
    answers.extend(guard_files(&path, &mut line.flags, &mut arguments));
    for Flag { name, value } in line.flags {
        let Some((_, own, answer)) = find_option(&path, &name) else {
            // After `rm`, the long name would select a namespace to delete.
            let name = if name == "--namespace" && path == "rm" { "-n".into() } else { name };
            options.extend([name].into_iter().chain(value));
            continue;
        };
        answers.push(answer);
        let list = if own == "{}" { &mut arguments } else { &mut options };
        for word in own.split_whitespace() {
            list.push(if word == "{}" {
                value.clone().filter(|it| it == "-" || !it.starts_with('-'))?
            } else {
                word.to_owned()
            });
        }
    }
    let only_creates = line.words[..count].iter().any(|word| word == "create");
    let is_reshaped = reshape(&path, only_creates, &mut arguments);
    let is_renamed = line.words[..count] != done[..];
    if !is_renamed && !is_reshaped && answers.len() == of_command {
        return None;
    }
    done.extend(ending.filter(|it| it == "." && arguments.is_empty()));
    done.extend(arguments.into_iter().chain(options));
    done.extend((!line.command.is_empty()).then(|| "--".to_owned()));
    done.extend(line.command);
    Some(Translation { args: done, only_creates, answers, left_out })
}

/// Rewrites `scale web=2` and `secret create NAME FILE`. Returns whether it did.
fn reshape(command: &str, only_creates: bool, arguments: &mut Vec<String>) -> bool {
    match (command, arguments.as_slice()) {
        ("scale", [first, ..]) if first.contains('=') => {
            let parts = Vec::from_iter(first.splitn(2, '=').map(str::to_owned));
            arguments.splice(..1, parts);
        }
        ("secret set" | "config set", [_, file]) if only_creates => match file.as_str() {
            "-" => arguments.truncate(1),
            _ => arguments.insert(1, "--from-file".into()),
        },
        _ => return false,
    }
    true
}

#[cfg(test)]
mod tests;
