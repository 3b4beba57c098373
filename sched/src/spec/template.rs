//! `{{ pod.ip }}` in environment values and arguments; `{{{{` is `{{` itself.

use super::ValueError;

/// Names that a value may use.
pub const NAMES: [&str; 10] = [
    "pod.name",
    "pod.ip",
    "pod.slot",
    "node.name",
    "node.row",
    "node.rack",
    "node.power",
    "app.name",
    "app.namespace",
    "app.generation",
];

/// The start of a name that stands for a variable from a secret or config.
pub const VARIABLE: &str = "pod.env.";

fn is_known(name: &str) -> bool {
    NAMES.contains(&name) || name.strip_prefix(VARIABLE).is_some_and(|name| !name.is_empty())
}

/// The variables that a text names.
#[must_use]
pub fn variables(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    if text.contains(VARIABLE) {
        fill(text, |name| {
            found.extend(name.strip_prefix(VARIABLE).map(str::to_owned));
            None
        });
    }
    found
}

/// Checks every `{{ … }}` of a value.
///
/// # Errors
/// The text is not valid.
pub fn check(value: &str) -> Result<(), ValueError> {
    render(value, |name| is_known(name).then(String::new)).map(drop)
}

/// Replaces every `{{ name }}` with the result of `lookup`.
///
/// # Errors
/// An unclosed `{{`, or a name that `lookup` does not know.
pub fn render(value: &str, lookup: impl Fn(&str) -> Option<String>) -> Result<String, ValueError> {
    let mut done = String::with_capacity(value.len());
    let mut rest = value;
    while let Some((before, after)) = rest.split_once("{{") {
        done.push_str(before);
        if let Some(after) = after.strip_prefix("{{") {
            done.push_str("{{");
            rest = after;
            continue;
        }
        let (name, next) = after.split_once("}}").ok_or(ValueError::UnclosedPlaceholder)?;
        let name = name.trim();
        let text =
            lookup(name).ok_or_else(|| ValueError::UnknownPlaceholder { name: name.to_owned() })?;
        done.push_str(&text);
        rest = next;
    }
    done.push_str(rest);
    Ok(done)
}

/// Whether a name is in one of our scopes, even if mistyped. Programs have their own templates,
/// such as `{{ .Names }}`.
fn is_ours(name: &str) -> bool {
    let word = |part: &str| {
        !part.is_empty() && part.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let is_scoped = |(of, rest)| matches!(of, "pod" | "node" | "app") && word(rest);
    is_known(name) || name.split_once('.').is_some_and(is_scoped)
}

/// Checks our names in an argument and leaves the program's own templates alone.
///
/// # Errors
/// The text is not valid.
pub fn check_argument(value: &str) -> Result<(), ValueError> {
    let mut wrong = None;
    let _ = fill(value, |name| {
        if !is_known(name) && wrong.is_none() {
            wrong = check(&format!("{{{{ {name} }}}}")).err();
        }
        None
    });
    wrong.map_or(Ok(()), Err)
}

/// Replaces our names in an argument with the result of `lookup`, and keeps all other text.
pub fn fill(value: &str, mut lookup: impl FnMut(&str) -> Option<String>) -> String {
    let mut done = String::with_capacity(value.len());
    let mut rest = value;
    while let Some((before, after)) = rest.split_once("{{") {
        done.push_str(before);
        let inner = after.strip_prefix("{{");
        let next = inner.unwrap_or(after).split_once("}}");
        let ours = next.map(|(name, next)| (name.trim(), next)).filter(|(name, _)| is_ours(name));
        match (ours, inner) {
            (Some(_), Some(inner)) => {
                done.push_str("{{");
                rest = inner;
            }
            (Some((name, next)), None) if let Some(text) = lookup(name) => {
                done.push_str(&text);
                rest = next;
            }
            _ => {
                done.push_str("{{");
                rest = after;
            }
        }
    }
    done.push_str(rest);
    done
}

/// Escapes what a node would take for a placeholder in an argument, such as `{{ app.name }}`. Other
/// braces need no escape there.
#[must_use]
pub fn escape(word: &str) -> String {
    let is_placeholder =
        |name: &str| fill(&format!("{{{{{name}}}}}"), |_| Some(String::new())).is_empty();
    let mut parts = word.split("{{");
    let mut done = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_escaped = part.split_once("}}").is_some_and(|(name, _)| is_placeholder(name));
        done.extend([if is_escaped { "{{{{" } else { "{{" }, part]);
    }
    done
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_keep_templates_of_their_programs() {
        let lookup = |name: &str| (name == "pod.ip").then(|| "100.64.0.2".to_owned());
        for (text, filled) in [
            ("http://{{ pod.ip }}:80/{{pod.ip}}", "http://100.64.0.2:80/100.64.0.2"),
            ("{{ .Names }} {{{{ x }} }} {{", "{{ .Names }} {{{{ x }} }} {{"),
            ("{{{{ pod.ip }} {{{{{{", "{{ pod.ip }} {{{{{{"),
            ("{{ pod.hostname }}", "{{ pod.hostname }}"),
        ] {
            assert_eq!(fill(text, lookup), filled, "{text}");
        }
        assert!(check_argument("{{ .Names }} {{ node.name }} {{{{ pod.x }}").is_ok());
        assert!(
            check_argument("{{ .Names }} {{ pod.hostname }}")
                .unwrap_err()
                .to_string()
                .contains("pod.name")
        );
    }

    #[test]
    fn a_program_gets_the_braces_of_escaped_arguments() {
        let words = ["{{ app.name }}", "{{pod.x}} {{ .A }}", "{{{{ pod.ip }}", "{{{ pod.ip }} {{"];
        for word in words.into_iter().chain(["{{ pod.env.A }}"]) {
            assert_eq!(fill(&escape(word), |_| Some("filled".into())), word);
        }
        assert_eq!(escape("{{ .Names }}"), "{{ .Names }}");
    }

    #[test]
    fn renders_and_refuses() {
        let lookup = |n: &str| (n == "pod.ip").then(|| "100.64.0.2".to_owned());
        assert_eq!(
            render("http://{{ pod.ip }}:80/{{pod.ip}}", lookup).unwrap(),
            "http://100.64.0.2:80/100.64.0.2"
        );
        assert_eq!(render("plain } { }}", lookup).unwrap(), "plain } { }}");
        assert_eq!(
            render("{{{{ .Extension }} {{ pod.ip }}", lookup).unwrap(),
            "{{ .Extension }} 100.64.0.2"
        );
        let message = check("{{ .Extension }}").unwrap_err().to_string();
        assert!(message.ends_with("write `{{{{ .Extension }}`"), "{message}");
        assert!(render("{{ pod.ip", lookup).is_err());
        assert!(check("{{ secret.db.url }}").is_err());
        assert!(check("{{ node.rack }}").is_ok());
    }
}
