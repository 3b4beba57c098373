//! Checks `docs/events.md` against the source, in both directions.

use std::path::Path;

const PAGE: &str = include_str!("../../../docs/events.md");

/// The code below a directory, without tests.
fn code(dir: &Path) -> String {
    let read = |path: &Path| match path.file_stem().and_then(|stem| stem.to_str()) {
        Some("tests" | "rig" | "page") => String::new(),
        _ if path.is_dir() => code(path),
        _ => {
            let text = std::fs::read_to_string(path).unwrap();
            text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned()
        }
    };
    std::fs::read_dir(dir).unwrap().map(|entry| read(&entry.unwrap().path())).collect()
}

fn source(dir: &str) -> String {
    code(&Path::new(env!("CARGO_MANIFEST_DIR")).join(dir))
}

/// The parts of a message outside its placeholders.
fn fixed_parts(message: &str, [open, close]: [char; 2]) -> impl Iterator<Item = &str> {
    message.split([open, close]).step_by(2).map(|part| part.trim_matches([' ', ':', ';', ',']))
}

/// The string literals in `text` before the parenthesis that closes a call.
fn literals_of_call(text: &str) -> Vec<&str> {
    let (mut depth, mut literals) = (1, Vec::new());
    for (index, part) in text.split('"').enumerate() {
        if index % 2 == 1 {
            literals.push(part);
            continue;
        }
        for byte in part.bytes() {
            depth += i32::from(byte == b'(') - i32::from(byte == b')');
            if depth == 0 {
                return literals;
            }
        }
    }
    literals
}

#[test]
fn every_message_on_the_page_is_in_the_source() {
    let source = source("src") + &source("wiring/src");
    let rows = PAGE.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    for message in rows.flat_map(|cell| cell.split('`').skip(1).step_by(2)) {
        for part in fixed_parts(message, ['<', '>']) {
            assert!(source.contains(part), "no message has {part:?} of {message:?}");
        }
    }
}

/// Finds the messages that are written at the call, which most are.
#[test]
fn every_reported_message_is_on_the_page() {
    let source = source("src");
    let calls = [".event(", ".condition(", ".alert(", "conditions.push("].into_iter();
    let mut literals: Vec<&str> =
        calls.flat_map(|call| source.split(call).skip(1)).flat_map(literals_of_call).collect();
    literals.extend(include_str!("../node/cluster/events.rs").split('"').skip(1).step_by(2));
    assert!(literals.len() > 100, "the search finds too few messages");
    for literal in literals.into_iter().filter(|literal| literal.contains(' ')) {
        let Some(part) = fixed_parts(literal, ['{', '}']).find(|part| part.len() > 4) else {
            continue;
        };
        let start = part.get(..12).unwrap_or(part);
        assert!(PAGE.contains(start), "docs/events.md lacks {literal:?}");
    }
}

#[test]
fn every_alert_has_a_row() {
    let between = |text: &'static str, start: &str, end: &str| {
        text.split_once(start).unwrap().1.split_once(end).unwrap().0.trim().lines()
    };
    let variants = between(include_str!("../node/outbox.rs"), "enum Alert {", "}");
    let rows = between(PAGE, "| clears when |\n|---|---|---|", "\n## ");
    assert_eq!(rows.count(), variants.filter(|line| !line.contains("//")).count());
}
