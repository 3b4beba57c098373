//! Hints that rewrite a value in the style of Docker or Compose into the form that a spec expects.

use std::fmt;

use toml::de::{DeTable, DeValue};
use toml::value::Datetime;

use super::Spec;
use super::defaults::LEVEL;
use super::keys::Section;
use super::units::{show_duration, show_size};

/// Keys whose list is a program and its arguments.
const ARGV: [&str; 4] = ["command", "exec", "run", "args"];

/// The type that a key expects of its value, or of an item of its list.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueType<'a> {
    String,
    Bool,
    Integer,
    StringList,
    StringItem,
    Map,
    Table,
    /// With the name in the header of such a table.
    TableList(&'a str),
    TableItem,
    MixedList,
    MixedItem,
}

impl fmt::Display for ValueType<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::String => "a string",
            Self::Bool => "true or false",
            Self::Integer => "a whole number",
            Self::StringList => "a list of strings",
            Self::StringItem => "strings",
            Self::Map => "a table like { name = … }",
            Self::Table => "a table",
            Self::TableList(name) => return write!(f, "a list of tables, such as `[[{name}]]`"),
            Self::TableItem => "tables",
            Self::MixedList => "a list of strings or tables",
            Self::MixedItem => "strings or tables",
        })
    }
}

/// For a value of the wrong type: the line that was probably meant if it parses, else the key's
/// example.
pub(super) fn help(
    section: &Section,
    key: &str,
    value: &DeValue<'_>,
    want: ValueType<'_>,
) -> Option<String> {
    let line = rewritten(key, value, want);
    let known = section.keys.iter().find(|known| known.name == key)?;
    let parses = |line: &String| {
        // A hint with several keys cannot be validated here.
        let Some(value) = line.strip_prefix(key).and_then(|rest| rest.strip_prefix(" = ")) else {
            return true;
        };
        let value = value.split_once("; ").map_or(value, |(value, _)| value);
        let text = replaced(&section.whole(known), key, value);
        // The volume of a mount is declared elsewhere.
        key == "mounts" || text.is_some_and(|text| Spec::read_submitted(&text, LEVEL).is_ok())
    };
    let example = || {
        let line = known.example.lines().find(|line| line.contains(key))?;
        Some(format!("for example: {line}"))
    };
    line.filter(parses).or_else(example)
}

/// The span of a key's value, at any depth.
fn value_of(key: &str, table: &DeTable<'_>) -> Option<std::ops::Range<usize>> {
    let below = |value: &DeValue<'_>| match value {
        DeValue::Table(table) => value_of(key, table),
        DeValue::Array(list) => {
            list.iter().find_map(|item| value_of(key, item.get_ref().as_table()?))
        }
        _ => None,
    };
    let own = table.iter().find(|(name, _)| name.get_ref() == key);
    let own = own.map(|(_, value)| value.span());
    own.or_else(|| table.iter().find_map(|(_, value)| below(value.get_ref())))
}

fn replaced(text: &str, key: &str, value: &str) -> Option<String> {
    let at = value_of(key, DeTable::parse(text).ok()?.get_ref())?;
    Some([&text[..at.start], value, &text[at.end..]].concat())
}

/// Whether a key accepts this value, as it is or rewritten from its Compose form.
pub(super) fn takes(section: &Section, key: &str, value: &DeValue<'_>, text: &str) -> bool {
    let Some(known) = section.keys.iter().find(|known| known.name == key) else { return false };
    let parses = |text: &str| {
        let text = replaced(&section.whole(known), key, text);
        text.is_some_and(|text| Spec::read_submitted(&text, LEVEL).is_ok())
    };
    let want = match key {
        _ if !value.is_str() => None,
        "command" | "args" => Some(ValueType::StringList),
        "mounts" | "tmpfs" => Some(ValueType::TableList(key)),
        "ports" => Some(ValueType::Map),
        _ => None,
    };
    parses(text) || want.and_then(|want| rewritten(key, value, want)).is_some()
}

fn rewritten(key: &str, value: &DeValue<'_>, want: ValueType<'_>) -> Option<String> {
    let first = match value {
        DeValue::Datetime(time) if want == ValueType::String => {
            return Some(format!("{key} = \"{}\"", duration(time)?));
        }
        DeValue::Array(list) if key == "cpuset" => {
            let all: Option<Vec<String>> = list.iter().map(|cpu| scalar(cpu.get_ref())).collect();
            return Some(format!("{key} = {:?}", all?.join(",")));
        }
        DeValue::Array(list) => list.iter().next()?.get_ref(),
        other => other,
    };
    let text = scalar(first)?;
    match want {
        ValueType::Integer => published(key, &text),
        ValueType::StringList | ValueType::MixedList => {
            Some(format!("{key} = {}", list(key, &text)))
        }
        ValueType::TableList(_) | ValueType::TableItem => {
            Some(format!("{key} = [{}]", table(key, &text)?))
        }
        ValueType::Map => map(key, &text),
        ValueType::String if !value.is_array() => Some(format!("{key} = {:?}", as_text(key, text))),
        _ => None,
    }
}

/// The string form of a number, for keys that expect more than its digits.
fn as_text(key: &str, text: String) -> String {
    let number = text.replace('_', "").parse::<f64>().ok();
    match (key, number) {
        ("tcp" | "http" | "grpc", Some(_)) => format!(":{text}"),
        ("max_surge" | "max_unavailable" | "min_available", Some(share))
            if (0.0..=1.0).contains(&share) =>
        {
            format!("{}%", (share * 100.0).round())
        }
        ("memory" | "memory_high" | "disk" | "size" | "rate" | "read" | "write", Some(bytes))
            if bytes >= 1.0 =>
        {
            // Whole bytes are exact enough.
            show_size(bytes as u64)
        }
        _ => text,
    }
}

/// A time of day that was meant as a duration.
fn duration(time: &Datetime) -> Option<String> {
    let time = time.time.filter(|_| time.date.is_none())?;
    let seconds = u64::from(time.second.unwrap_or(0));
    let minutes = u64::from(time.hour) * 60 + u64::from(time.minute);
    Some(show_duration((minutes * 60 + seconds) * 1000))
}

/// `"8080:80"`, `"8000-8010"` or `"53/udp"` for the port of a [[publish]].
fn published(key: &str, text: &str) -> Option<String> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (first, second) = ports.split_once([':', '-']).unwrap_or((ports, ports));
    let (first, second) = (first.parse::<u16>().ok()?, second.parse::<u16>().ok()?);
    let mut lines = vec![format!("port = {first}")];
    if ports.contains(':') {
        lines.push(format!("to = {second}"));
    } else if ports.contains('-') {
        lines.push(format!("end_port = {second}"));
    }
    if protocol == "udp" {
        lines.push("protocol = \"udp\"".into());
    }
    (key == "port").then(|| format!("write {}", lines.join(", ")))
}

fn scalar(value: &DeValue<'_>) -> Option<String> {
    Some(match value {
        DeValue::String(text) => text.to_string(),
        DeValue::Integer(n) => n.as_str().to_owned(),
        DeValue::Float(n) => n.as_str().to_owned(),
        DeValue::Boolean(b) => b.to_string(),
        _ => return None,
    })
}

/// A list of one text; a command line becomes a program and its arguments.
fn list(key: &str, text: &str) -> String {
    if !ARGV.contains(&key) || !text.contains(char::is_whitespace) {
        return format!("[{text:?}]");
    }
    command_line(key, text, &[])
}

/// A command line and what follows it, as a program and its arguments.
pub(super) fn command_line(key: &str, text: &str, rest: &[String]) -> String {
    if text.contains(['\'', '"', '$', '|', '&', ';', '<', '>', '*', '`', '\\']) && key != "args" {
        let line = [text, &rest.join(" ")].join(" ");
        return format!("[\"sh\", \"-c\", {:?}]", line.trim_end());
    }
    let rest = rest.iter().map(String::as_str);
    format!("{:?}", text.split_whitespace().chain(rest).collect::<Vec<_>>())
}

/// One entry of a list of tables.
fn table(key: &str, text: &str) -> Option<String> {
    let mut parts = text.split(':');
    let (first, second) = (parts.next().unwrap_or_default(), parts.next());
    Some(match key {
        "tmpfs" => format!("{{ path = {first:?} }}"),
        "mounts" if first.starts_with(['/', '.', '~']) => {
            let path = second.unwrap_or(first);
            format!("{{ volume = \"data\", path = {path:?} }}")
        }
        "mounts" => {
            let read_only = if parts.next() == Some("ro") { ", read_only = true" } else { "" };
            let path = second.unwrap_or("/data");
            format!("{{ volume = {first:?}, path = {path:?}{read_only} }}")
        }
        "secrets" | "configs" => format!("{{ name = {first:?} }}"),
        "volume" => format!("{{ name = {first:?}, size = \"1Gi\" }}"),
        "spread" => format!("{{ by = {first:?} }}"),
        "container" => format!("{{ name = \"main\", image = {text:?} }}"),
        "publish" => {
            let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
            let mut ports = ports.rsplit(':').map(|port| port.parse::<u16>().ok());
            let to = ports.next()??;
            let port = ports.next().unwrap_or(Some(to))?;
            let udp = if protocol == "udp" { ", protocol = \"udp\"" } else { "" };
            format!("{{ port = {port}, to = {to}{udp} }}")
        }
        _ => return None,
    })
}

/// `["NAME=value"]`, as Compose has variables, labels and hosts.
fn map(key: &str, text: &str) -> Option<String> {
    if key == "ports" {
        let port = text.rsplit(':').next()?.parse::<u16>().ok()?;
        return Some(format!(
            "ports = {{ http = {port} }}; use [[publish]] to open a port on the nodes"
        ));
    }
    let (name, value) = text.split_once(['=', ':'])?;
    let plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    let name = if plain { name.to_owned() } else { format!("{name:?}") };
    Some(format!("{key} = {{ {name} = {:?} }}", value.trim()))
}

#[cfg(test)]
mod tests {
    use super::super::Diagnostic;
    use super::super::keys::SECTIONS;
    use super::*;

    fn mistakes(text: &str) -> Vec<Diagnostic> {
        Spec::parse(text, "a.toml").err().unwrap_or_default()
    }

    /// Each key is given values of other kinds, as other tools have them.
    #[test]
    fn suggested_lines_parse() {
        let (mut hints, mut wrong) = (0, Vec::new());
        for (section, key) in SECTIONS.iter().flat_map(|s| s.keys.iter().map(move |key| (s, key))) {
            for value in [
                "5432", "0", "1e9", "0.25", "-1", "true", "01:30:00", "\"80\"", "\"a b\"",
                "[\"a\"]", "[0, 1]",
            ] {
                let Some(text) = replaced(&section.whole(key), key.name, value) else { continue };
                let Some(mistake) = mistakes(&text).into_iter().next() else { continue };
                let line = mistake.help.as_deref().map(|help| {
                    help.trim_start_matches("with a unit: ").trim_start_matches("for example: ")
                });
                let Some((name, line)) = line.and_then(|line| line.split_once(" = ")) else {
                    continue;
                };
                if name != key.name || line.contains("; ") {
                    continue;
                }
                let fixed = replaced(&text, key.name, line).unwrap();
                let left = mistakes(&fixed);
                let same = left.iter().find(|left| {
                    left.message.contains(&format!("`{name}`")) && !left.message.contains("between")
                });
                wrong
                    .extend(same.map(|same| format!("{name} = {value}: {line}: {}", same.message)));
                hints += 1;
            }
        }
        assert!(hints > 100 && wrong.is_empty(), "{hints}: {wrong:#?}");
    }

    #[test]
    fn spec_keys_below_the_env_header_are_reported() {
        let text = |line: &str| {
            format!(
                "app = \"a\"\n[[container]]\nname = \"c\"\nimage = \"i:1\"\n[container.env]\n{line}\n"
            )
        };
        for line in [
            "replicas = \"3\"",
            "pids = \"100\"",
            "memory = 536870912",
            "cpu = \"500m\"",
            "read_only = \"yes\"",
            "ready_after = 10",
            "mounts = \"data:/data\"",
            "command = \"nginx -g x\"",
            "ports = \"8080:80\"",
            "mem_limit = \"1g\"",
            "livenessProbe = \"/x\"",
        ] {
            let found = mistakes(&text(line));
            let message = found.first().map(ToString::to_string).unwrap_or_default();
            assert!(message.contains("is below [container.env]"), "{line}\n{found:#?}");
            let (name, value) = line.split_once(" = ").unwrap();
            assert!(mistakes(&text(&format!("\"{name}\" = {value}"))).is_empty(), "{line}");
        }
        for variable in
            ["log = \"info\"", "ports = \"all\"", "hostname = \"x\"", "MEM_LIMIT = \"1g\""]
        {
            assert!(mistakes(&text(variable)).is_empty(), "{variable}");
        }
    }

    #[test]
    fn foreign_values_get_a_rewritten_hint() {
        let base = "[[container]]\nname = \"c\"\nimage = \"i:1\"\n";
        for (line, help) in [
            ("ready = { tcp = 5432 }", "tcp = \":5432\""),
            ("ready = { tcp = \"localhost:5432\" }", "`:5432`"),
            ("ready = { http = \"http://localhost:8080/healthz\" }", "`:8080/healthz`"),
            ("ready = { http = \"/healthz\" }", "`:80/healthz`"),
            ("ready = { http = \"8080/healthz\" }", "`:8080/healthz`"),
            ("memory = 0", "leave `memory` out"),
            ("memory = \"unlimited\"", "leave the line out"),
            ("cpuset = [0, 1]", "cpuset = \"0,1\""),
            ("stop = { signal = \"quit\" }", "`QUIT`"),
            ("[update]\nmax_surge = 0.25", "max_surge = \"25%\""),
            ("[update]\nmax_surge = \"0.5\"", "`50%`"),
            ("[[publish]]\nport = \"8080:80\"", "write port = 8080, to = 80"),
            ("[[publish]]\nport = \"8000-8010\"", "write port = 8000, end_port = 8010"),
            ("[[publish]]\nport = \"53/udp\"", "write port = 53, protocol = \"udp\""),
            ("[place]\nrequire = [\"disk == ssd or disk == nvme\"]", "`disk in [ssd, nvme]`"),
            ("[allow]\nfrom = [\"app == web:80\"]", "`app == web on 80`"),
            ("[allow]\nto = [\"10.0.0.5:5432\"]", "`192.0.2.7 on 5432`"),
            ("[allow]\nto = [\"https://api.example.com/v1\"]", "the address of that host"),
            ("[allow]\nto = [\"::/0\"]", "IPv4"),
            ("[allow]\nfrom = [\"*\"]", "to match all"),
        ] {
            let found = mistakes(&format!("app = \"a\"\n{base}{line}\n"));
            assert!(found.len() == 1 && found[0].to_string().contains(help), "{line}\n{found:#?}");
        }
        let found = mistakes(&format!("app = \"a\"\nkind = \"job\"\ndeadline = 01:30:00\n{base}"));
        assert_eq!(found[0].help.as_deref(), Some("deadline = \"90m\""));
    }
}
