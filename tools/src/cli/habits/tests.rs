use clap::Parser as _;

use super::*;
use crate::cli::{self, Cli, parse};

fn words(line: &str) -> impl Iterator<Item = &str> {
    std::iter::once("quelea").chain(line.split(' '))
}

/// What a line does or prints, without the traces of its spelling.
fn meaning(parsed: Result<Cli, clap::Error>) -> String {
    let shown = parsed.map(|cli| format!("{:?} {:?}", cli.command, cli.global));
    shown
        .unwrap_or_else(|error| error.to_string())
        .replace("bare_command: true", "bare_command: false")
}

/// Checks a line in the form of lines.txt.
fn fault(line: &str) -> Option<String> {
    let (typed, own) = line.split_once(" = ").or(line.split_once(" > ")).unwrap_or((line, line));
    let found = meaning(parse(words(typed), || true));
    let is_right = match line.contains(" > ") {
        true => {
            found.contains(&format!("  quelea {own}\n"))
                && cli::command().try_get_matches_from(words(own)).is_ok()
        }
        false => !found.starts_with("error") && found == meaning(Cli::try_parse_from(words(own))),
    };
    (!is_right).then(|| format!("{line}\n{found}\n"))
}

#[test]
fn common_lines_work_or_name_their_command() {
    let lines = include_str!("lines.txt").lines();
    let lines = Vec::from_iter(lines.filter(|line| !line.is_empty() && !line.starts_with('#')));
    let faults = String::from_iter(lines.iter().copied().filter_map(fault));
    assert!(faults.is_empty(), "{faults}");
    assert!(lines.len() >= 80 && lines.iter().filter(|line| !line.contains(" > ")).count() >= 40);
}

#[test]
fn no_argument_changes_its_meaning() {
    let lines = [
        "run a.toml b -d",
        "run src tests",
        "run missing b.yaml",
        "run nginx --port 80 -e A=b -- -g x",
        "run -f a.yaml -f b.yaml = run a.yaml b.yaml",
        "-n exec exec web -itu root sh -- -c --help = -n exec exec web -itu root -- sh -- -c --help",
        "apply -f nginx = run ./nginx",
        "--detailed-exitcode apply -f a.yaml = --detailed-exitcode run a.yaml",
        "-f a.yaml up -d web > run a.yaml -d",
        "-f a.yaml stop web > stop web",
        "-f a.yaml rm > rm a.yaml",
        "rm -f a.yaml web > rm web",
        "rm -f a b = rm b a",
        "secret create pw - = secret set pw",
        "compose exec db sh > exec -it db -- sh",
        "compose exec -T --index 2 db ls > exec db -i -- ls",
        "compose up -d --dry-run > plan .",
        "apply -f a.yaml --dry-run=client > plan a.yaml",
        "delete job -l a=b > ps -l a=b",
        "delete svc web > rm FILE",
        "compose down web > rm PROJECT/web",
        "compose -p shop down web > rm web -n shop",
        "compose pause db > stop db",
        "kill -s HUP web > exec APP -- kill -SIGNAL PID",
    ];
    assert_eq!(String::from_iter(lines.into_iter().filter_map(fault)), "");
    let hint = meaning(parse(words("compose up -d --force-recreate web"), || true));
    assert!(hint.ends_with("leaves out --force-recreate web\n"), "{hint}");
    for line in [
        "rm -f",
        "rm -l owner!=a@b",
        "rm -f --namespace shop",
        "rm -l a=b --namespace shop",
        "stop -l a=b web",
    ] {
        assert!(parse(words(line), || true).is_err(), "{line}");
    }
}

#[test]
fn each_row_leads_to_a_command_and_none_runs_a_deletion() {
    let mut root = cli::command();
    for (_, own, answer) in COMMANDS.iter().chain(PREFIXED_COMMANDS) {
        let accepts = |more: &str| {
            let line = format!("{}{more}", own.trim_end_matches(" !"));
            !root.try_get_matches_from_mut(words(&line)).is_err_and(|error| error.use_stderr())
        };
        assert!(["", " 1", " 1 1", " 1 -- 1", " 1 --image 1"].into_iter().any(accepts), "{own}");
        assert!(*answer != Answer::Run || !own.contains("rm"), "{own}");
    }
}
