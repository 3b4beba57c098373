use clap::Parser as _;

use super::*;

fn words(line: &str) -> impl Iterator<Item = &str> {
    std::iter::once("quelea").chain(line.split(' '))
}

fn error(line: &str) -> Error {
    parse(words(line), || false).expect_err(line)
}

/// `listed` is parsed without any alias.
#[track_caller]
fn assert_same(typed: &str, listed: &str) {
    let expected = Cli::try_parse_from(words(listed)).expect(listed);
    let parsed = parse(words(typed), || true).expect(typed);
    assert_eq!(format!("{parsed:?}"), format!("{expected:?}"), "{typed}");
}

/// Released commands that are now verbs of a noun.
const MOVED: [(&str, &str); 5] = [
    (
        "app",
        "spec web -g 2, history web 3, pause web, resume web -d, run-now web, \
             run-once web -it -- node ls, convert a.yaml",
    ),
    ("pod", "cp a web.0:/b, attach web.0, port-forward web 80"),
    (
        "node",
        "label n1 a=b, taint n1 a, cordon n1, uncordon n1, drain n1 -d, reboot n1 -w, \
              poweroff n1, upgrade --all, console n1, retry n1, invite n4, strangers --here, \
              adopt m --name n4, install n1, disk wipe n1 S1, forget n1",
    ),
    (
        "flock",
        "doctor, monitor --logs journald, audit -f, operator grant ann --namespace a, \
               quota rm a, net peers, rack apply rack.toml, rebalance -y, restore dir",
    ),
    ("image", "registry login ghcr.io --namespace a"),
];

const RENAMED: [(&str, &str); 18] = [
    ("ls -w", "namespace ls -w"),
    ("namespace", "namespace use"),
    ("namespace shop", "namespace use shop"),
    ("namespace --unset", "namespace use --unset"),
    ("nodes -w", "node ls -w"),
    ("node -o json n1", "node inspect -o json n1"),
    ("pod web.0", "pod inspect web.0"),
    ("remove n1 --purge", "node rm n1 --purge"),
    ("sites", "site ls"),
    ("site show oslo", "site inspect oslo"),
    ("rack show n1", "flock rack inspect n1"),
    ("alerts -w", "alert ls -w"),
    ("alerts silence all", "alert silence all"),
    ("keys", "flock key ls"),
    ("keys rotate --evict n1", "flock key rotate --evict n1"),
    ("init node n1 --out dir", "node init n1 --out dir"),
    ("init flock dir", "flock init dir"),
    ("init --flock node node n1 --out dir", "--flock node node init n1 --out dir"),
];

#[test]
fn each_released_spelling_is_the_same_command_as_its_new_one() {
    let mut pairs = Vec::from(RENAMED.map(|(old, new)| (old, new.to_owned())));
    for (noun, lines) in MOVED {
        pairs.extend(lines.split(", ").map(|old| (old, format!("{noun} {old}"))));
    }
    for (old, new) in &pairs {
        assert_same(old, new);
    }
    for (alias, _) in aliases::RELEASED {
        assert!(pairs.iter().any(|(old, _)| old.starts_with(alias)), "`{alias}` is not tested");
    }
}

#[test]
fn the_value_of_an_option_is_not_taken_for_a_command() {
    for options in ["-n drain", "-ndrain", "-An drain", "-A", "--node=drain", "--sites drain"] {
        assert_same(&format!("{options} drain drain"), &format!("{options} node drain drain"));
    }
}

#[test]
fn synonyms_and_the_verbs_of_other_tools_work() {
    assert_same("app --namespace shop delete web", "-n shop rm web");
    assert_same("app describe web", "app spec web");
    assert_same("pod exec web -- ls", "exec web -- ls");
    assert_same("quota list", "flock quota ls");
    assert_same("volume class remove nas", "volume class rm nas");
}

#[test]
fn each_spelling_takes_the_project_of_the_directory() {
    assert_same("history", "app history .");
    assert_same("app history", "app history .");
    assert_same("app stop", "stop .");
    assert_same("pod logs", "logs .");
    assert_eq!(error("history").kind(), ErrorKind::MissingRequiredArgument);
}

#[test]
fn a_verb_without_its_arguments_may_be_a_name() {
    let cli = parse(words("node console"), || false).unwrap();
    assert_eq!(format!("{:?}", cli.command), r#"Node(Inspect { target: "console" })"#);
    assert_eq!(cli.usage_error.unwrap().kind(), ErrorKind::MissingRequiredArgument);
    assert_same("node -- ls", "node inspect ls");
    assert_eq!(error("namespace ls --unset").exit_code(), 2);
}

#[test]
fn help_uses_the_typed_spelling() {
    for command in ["install", "node install", "rack show", "node"] {
        let help = error(&format!("{command} --help"));
        assert_eq!(help.exit_code(), 0);
        assert!(help.to_string().contains(&format!("Usage: quelea {command} ")), "{help}");
    }
}

#[test]
fn suggestions_name_listed_commands() {
    for (line, suggestion) in [
        ("drian n1", "'node drain'"),
        ("node drian n1", "'drain'"),
        ("volumes", "'volume ls'"),
        ("operators", "'flock operator ls'"),
        ("get alerts", "'alert ls'"),
        ("describe volume v", "'volume inspect'"),
        ("run web --detech", "'--detach'"),
        ("up", "`quelea run .`"),
    ] {
        let error = error(line);
        assert!(error.exit_code() == 2 && error.to_string().contains(suggestion), "{error}");
    }
}

#[test]
fn no_likeness_leads_to_something_destructive() {
    for (line, destructive) in [
        ("root", "reboot"),
        ("ports", "poweroff"),
        ("move", "rm"),
        ("volume print", "prune"),
        ("run web --remote", "--remove-orphans"),
        ("rm --name web", "--namespace"),
        ("node rm n1 --page", "--purge"),
    ] {
        let error = error(line).to_string();
        assert!(!error.contains(&format!("{destructive}'")), "{error}");
        assert!(!error.contains(&format!(" {destructive} ")), "{error}");
    }
}

#[test]
fn power_and_wipe_need_exactly_one_choice_of_machines() {
    for line in ["node power off --bmc f", "node power cycle --force --bmc f", "node disk wipe -y"]
    {
        assert_eq!(error(line).kind(), ErrorKind::MissingRequiredArgument, "{line}");
    }
    for line in [
        "node power off n1 --all --bmc f",
        "node power off --all --rack rack.toml --bmc f",
        "node disk wipe -l rack=a S1",
        "node disk wipe n1 S1 --dry-run",
        "node disk wipe n1 S1 --disk kind=hdd",
    ] {
        assert_eq!(error(line).kind(), ErrorKind::ArgumentConflict, "{line}");
    }
}
