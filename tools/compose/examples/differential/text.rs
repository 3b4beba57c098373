//! Scalars, texts with variables, command lines and files of variables.

use crate::random::Random;

/// So few names that definitions often override and refer to each other.
pub(crate) const NAMES: [&str; 7] = ["A", "B", "C", "DB_URL", "_x1", "EMPTY", "lower"];
const WORDS: [&str; 20] = [
    "word",
    "a b",
    "x=y",
    "é",
    "1",
    "0644",
    "a:b",
    "a#b",
    " #c",
    "/p/q",
    "-",
    "?",
    "+",
    "%s",
    "@",
    "*",
    "{{ .Name }}",
    "{{ app.name }}",
    "{\"k\":1}",
    " ",
];

/// A scalar without quotes that is, or almost is, a number, a date or a boolean.
pub(crate) fn scalar(random: &mut Random) -> String {
    let parts: &[&[&str]] = match random.below(4) {
        0 => &[&["true", "False", "TRUE", "yes", "No", "on", "y", "null", "~", "1.2.3", "22:22"]],
        1 => &[
            &["2024", "1999", "24"],
            &["-02", "-1", "-13"],
            &["-29", "-3", "-31"],
            &["", "", "T10:20:30", " 1:02:03", "t23:59:59.250", " 24:00:00"],
            &["", "", "Z", "+02:00", "-00:30"],
        ],
        _ => &[
            &["", "", "", "-", "+"],
            &["", "", "0", "0x", "0o", "0B", ".", "_"],
            &["0", "1", "17", "089", "1_000", "1234567", "9223372036854775808", "1F"],
            &["", "", "", ".", ".0", ".10", "e3", "E-7", "_"],
        ],
    };
    parts.iter().map(|choices| random.pick(choices)).collect()
}

/// A text with references of all forms, nested up to `depth` levels.
pub(crate) fn template(random: &mut Random, depth: usize) -> String {
    let part = |random: &mut Random| {
        let name = match random.below(12) {
            0 => "COMPOSE_PROJECT_NAME",
            1 => "UNSET",
            _ => random.pick(&NAMES),
        };
        match random.below(12) {
            0 => format!("${name}"),
            1 | 2 => format!("${{{name}}}"),
            3..=5 if depth > 0 => {
                let modifier = random.pick(&[":-", ":-", "-", ":+", "+"]);
                format!("${{{name}{modifier}{}}}", template(random, depth - 1))
            }
            6 => random.pick(&["$$", "$$A", "$${A}", "$ ", "$1", "$(x)", "{}", "}", "{a}"]).into(),
            7 if random.percent(2) => format!("${{{name}?needed}}"),
            _ => random.pick(&WORDS).to_owned(),
        }
    };
    random.several(3, part).concat()
}

/// A fixed value, or a reference whose default it is.
pub(crate) fn setting(random: &mut Random, choices: &[&str]) -> String {
    let value = random.pick(choices);
    if random.percent(25) { format!("${{UNSET:-{value}}}") } else { value.to_owned() }
}

pub(crate) fn command_line(random: &mut Random) -> String {
    const PARTS: [&str; 24] = [
        " ",
        " ",
        " ",
        "  ",
        "\n",
        "run",
        "--flag=1",
        "'a b'",
        "\"c d\"",
        "\"e \\\" f\"",
        "'g\\h'",
        "\\ ",
        "\\n",
        "''",
        "$$HOME",
        "\"$$(i j)\"",
        "`k l`",
        " && m",
        " 2>&1",
        "2x>y",
        ";",
        "#",
        "é",
        "'{{ pod.ip }}'",
    ];
    format!("serve {}", random.several(6, |random| random.pick(&PARTS)).concat())
}

/// Lines for `.env` or `env_file`.
pub(crate) fn env_file(random: &mut Random) -> String {
    const ESCAPES: [&str; 10] =
        ["", "", "\\n", "\\t", "\\$A", "\\\\", "\\\"", "\\'", "\\0101", "\\x"];
    let line = |random: &mut Random| {
        let (start, name) = (random.pick(&["", "", "", "export ", "  "]), random.pick(&NAMES));
        let sign = random.pick(&["=", "=", "=", "=", " = ", ": ", "=\t"]);
        let (text, escape) = (template(random, 1).replace('"', ""), random.pick(&ESCAPES));
        let value = match random.below(10) {
            0 => return format!("{start}{name}\n"),
            1 => return random.pick(&["\n", "# it's a comment\n", "  #A=1\n"]).to_owned(),
            2 | 3 => format!("\"{text}{escape}{}\"", random.pick(&["", "", "\nsecond line"])),
            4 => format!("'{text}{escape}'"),
            5 => scalar(random),
            6 => String::new(),
            _ => format!("{text}{escape}"),
        };
        format!(
            "{start}{name}{sign}{value}{}\n",
            random.pick(&["", "", "", " # note", "\t#x", " "])
        )
    };
    random.several(6, line).concat()
}

/// The bytes of such a file, sometimes as an editor on Windows saves it.
pub(crate) fn saved(random: &mut Random, text: &str) -> Vec<u8> {
    match random.below(12) {
        0 => format!("\u{feff}{text}").into(),
        // Docker Compose keeps a carriage return inside quotes; the converter does not.
        1 if !text.contains("\nsecond line") => text.replace('\n', "\r\n").into(),
        2 => [b"# f\xfcr alle\n", text.as_bytes()].concat(),
        _ => text.into(),
    }
}
