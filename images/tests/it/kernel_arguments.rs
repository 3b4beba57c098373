//! Checks `docs/reference/kernel-arguments.md` against PID 1's parser.

use compact::BTreeSet;
use initd::machine::cmdline::Cmdline;

const PAGE: &str = include_str!("../../../docs/reference/kernel-arguments.md");
const PARSER: &str = include_str!("../../../initd/src/machine/cmdline.rs");

/// The cells of each argument's row: name, default, meaning, example.
fn rows() -> impl Iterator<Item = Vec<&'static str>> {
    let lines = PAGE.lines().filter(|line| line.starts_with("| `quelea."));
    lines.map(|line| line.split(" | ").map(|cell| cell.trim_matches(['|', ' ', '`'])).collect())
}

#[test]
fn the_page_lists_exactly_the_arguments_that_the_parser_knows() {
    // Every name is a string literal of the parser; the parser says which literals are names.
    let unknown = |key: &str| {
        let warnings = Cmdline::parse(&format!("quelea.{key}=?")).warnings;
        warnings.iter().any(|warning| warning.contains("unknown"))
    };
    let is_word = |text: &&str| text.bytes().all(|b| b.is_ascii_lowercase() || b"._-".contains(&b));
    let known = PARSER.split('"').filter(is_word).filter(|key| !unknown(key));
    let known: BTreeSet<String> = known.map(|key| format!("quelea.{key}")).collect();
    assert_eq!(rows().map(|row| row[0].to_owned()).collect::<BTreeSet<_>>(), known);
}

#[test]
fn every_example_parses_without_a_warning() {
    for row in rows() {
        assert!(row[3].starts_with(row[0]), "{row:?}");
        assert_eq!(Cmdline::parse(row[3]).warnings, [""; 0]);
    }
}

#[test]
fn documented_defaults_of_pid_1_change_nothing() {
    for row in
        rows().filter(|row| ["quelea.ip", "quelea.net.wait", "quelea.watchdog"].contains(&row[0]))
    {
        assert_eq!(Cmdline::parse(&format!("{}={}", row[0], row[1])), Cmdline::default());
    }
}
