//! Hides passwords in messages that quote the user's input. Such output ends up in CI logs.

use std::sync::LazyLock;

use regex_lite::{Captures, Regex};

pub const HIDDEN: &str = "***";
/// The end of the name of a variable, option or parameter that holds a password.
const NAME: &str = r"(?:(?i:pass(?:word|wd|phrase)\d?|(?:\b|_|require)pass|token|[_-](?:pwd?|secret)|(?:api|access|secret|private)[_-]?key)|SECRET|_KEY|\bPW)";
/// A quoted text, whose end may be missing.
const QUOTED: &str = r#""(?:[^"\\\n]|\\.)*"?|'[^'\n]*'?"#;

fn regex(pattern: &str) -> Regex {
    Regex::new(pattern).unwrap_or_else(|error| unreachable!("a constant pattern: {error}"))
}

/// The first group of each is the password.
static PATTERNS: LazyLock<[Regex; 8]> = LazyLock::new(|| {
    [
        // In mount options, a doubled comma is part of the value.
        &format!(r#"(?:{NAME}|\bsecret)=({QUOTED}|(?:,,|[^\s,"'`])+)"#),
        &format!(r#"{NAME}(?:"? += *|= +|": *)({QUOTED}|\d+)"#),
        &format!(r#""--[\w-]*{NAME}", *({QUOTED})"#),
        &format!(r#"--(?:password|requirepass|token) +({QUOTED}|[^\s"'`]+)"#),
        r#"\buser(?:name)?=[^\s,%]*%((?:,,|[^\s,"'`])+)"#,
        r#"//[^\s/:"'`]*:([^\s"`]+)@"#,
        r#"https?://([^\s/:@"'`]+)@"#,
        r#"(?:^|[\s"'`=\[])[\w.-]+:([^\s/"'`]+)@"#,
    ]
    .map(regex)
});

/// Whether what looks like a password is a placeholder, an image's tag, or a user's name.
fn is_harmless(before: &str, value: &str, after: &str) -> bool {
    let variable = value.strip_prefix("${").and_then(|rest| rest.strip_suffix('}'));
    variable.is_some_and(|name| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_'))
        || ["PASSWORD", "password"].contains(&value) && after.starts_with('@')
        || after.starts_with("@sha256:") && !value.contains('@')
        || ["sftp:", "mailto:"].iter().any(|scheme| before.ends_with(scheme))
}

/// The text without the passwords of its URLs, mount options and assignments.
pub fn passwords(text: &str) -> String {
    if !text.contains(['=', '@', '"']) && !text.contains("--") {
        return text.to_owned();
    }
    PATTERNS.iter().fold(text.to_owned(), |text, pattern| {
        let hide = |found: &Captures<'_>| {
            let Some((all, value)) = found.get(0).zip(found.get(1)) else { return String::new() };
            let before = &text[all.start()..value.start()];
            if is_harmless(before, value.as_str(), &text[value.end()..]) {
                return all.as_str().to_owned();
            }
            let quote = value.as_str().get(..1).filter(|it| ["\"", "'"].contains(it)).unwrap_or("");
            format!("{before}{quote}{HIDDEN}{quote}{}", &text[value.end()..all.end()])
        };
        pattern.replace_all(&text, hide).into_owned()
    })
}

/// Whether a variable of this name holds a password.
pub fn is_password_name(name: &str) -> bool {
    static AT_END: LazyLock<Regex> = LazyLock::new(|| regex(&format!("{NAME}$")));
    AT_END.is_match(name)
}

/// One argument of a command. Here a password may have any character.
pub fn argument(word: &str) -> String {
    match word.split_once('=') {
        Some((name, _)) if is_password_name(name) => format!("{name}={HIDDEN}"),
        _ => passwords(word),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_hidden_and_their_surroundings_stay() {
        for text in [
            "o: username=ann,password=§,vers=3.0",
            "`pass=§` and PASSWORD2=§ and name=admin,secret=§",
            "user=ann%§,ro",
            "`mysql --password § shop` \"[ann:§@nas]\"",
            "cannot reach rest:https://ann:§@host:8000/repo",
            "\"redis://:§@cache\" //ann:§@nas/share",
            "ann:§@tcp(db:3306)/shop",
            "ann:§@registry.lan/app:1@sha256:00",
            "https://host/hook?access_token=§",
            "3 | env = { DB_PASSWORD = \"§\", AWS_SECRET_ACCESS_KEY='§', A = 1 }",
            "[\"redis\", \"--requirepass\", \"§\"] {\"password\": \"§\"}",
        ] {
            for password in ["hunter2", "p@ss:w%rd&é", "a,,b"] {
                let shown = passwords(&text.replace('§', password));
                assert_eq!(shown, text.replace('§', HIDDEN), "{password}");
            }
        }
        assert_eq!(passwords("https://ghp_1@git.lan/a.git"), "https://***@git.lan/a.git");
        assert_eq!(passwords("postgres://a:b/c@db/x"), "postgres://a:***@db/x");
        assert_eq!(argument("NPM_TOKEN=a b,c"), "NPM_TOKEN=***");
    }

    #[test]
    fn advice_and_names_are_left_alone() {
        for text in [
            "use o: \"username=NAME,password=${PASSWORD}\"",
            "nginx:1@sha256:00 https://registry.lan:5000/app@sha256:00",
            "--node n1@10.0.0.1:7402, sftp:ann@nas:/backup, ssh://git@host/a",
            "env = { DB_PASSWORD = { secret = \"db\" }, PASSWORD_FILE = \"/run/db\" } bypass=1",
        ] {
            assert_eq!(passwords(text), text);
        }
    }
}
