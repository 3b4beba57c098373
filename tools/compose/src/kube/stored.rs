//! Objects as the flock keeps them between commands, so that one file can be converted with the
//! others of its project.

use std::path::{Path, PathBuf};

use compact::BTreeMap;

use super::{Cx, Object, claims, disruption, policies, routes};
use crate::yaml::{self, At, Node, Value};
use crate::{Error, Note, Request, Source, ValueObject, app};

/// In place of a file's name, in the positions of stored objects.
const FILE: &str = "(deployed object)";
/// Besides workloads and routes, the kinds that shape a spec.
const KINDS: [&str; 7] = [
    "ConfigMap",
    "Secret",
    "Service",
    "HorizontalPodAutoscaler",
    disruption::KIND,
    policies::KIND,
    claims::CLAIM,
];
const GLOBAL_KINDS: [&str; 3] = ["Namespace", "PriorityClass", claims::VOLUME];

/// One object of a manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceObject {
    pub namespace: String,
    pub kind: String,
    pub name: String,
    /// The app of a workload.
    pub app: Option<String>,
    /// The file of the input that has it.
    pub file: PathBuf,
    /// YAML. Of a Secret it has only the keys.
    pub text: String,
    /// The values of a Secret, by key.
    pub secrets: BTreeMap<String, ValueObject>,
}

impl SourceObject {
    /// Whether it is in no namespace under Kubernetes.
    #[must_use]
    pub fn is_global(&self) -> bool {
        GLOBAL_KINDS.contains(&self.kind.as_str())
    }

    /// Whether a workload that refers to it cannot run without it.
    #[must_use]
    pub fn is_mountable(&self) -> bool {
        ["ConfigMap", "Secret", claims::CLAIM, claims::VOLUME].contains(&self.kind.as_str())
    }
}

pub(crate) fn is_stored(at: &At) -> bool {
    *at.file == *FILE
}

pub(super) fn is_known(note: &Note, request: &Request) -> bool {
    let is_same = |old: &Note| {
        (&old.key, &old.text) == (&note.key, &note.text)
            && note.of.iter().all(|it| old.of.contains(it))
    };
    is_stored(&note.at) && request.known_notes.iter().any(is_same)
}

/// `None` if no later conversion needs the object.
pub(super) fn of(cx: &mut Cx<'_>, object: &Object<'_>, file: &Path) -> Option<SourceObject> {
    let (namespace, kind, name) =
        (object.namespace.clone(), object.kind.clone(), object.name.clone());
    let app = object.template().map(|_| app::name(&name));
    let is_needed = KINDS.iter().chain(&GLOBAL_KINDS).chain(&routes::KINDS).any(|it| *it == kind);
    let is_left_out = kind == policies::KIND && cx.request.force.contains("network-policies");
    if !(is_needed || app.is_some()) || is_left_out {
        return None;
    }
    let (mut text, mut secrets) = (String::new(), BTreeMap::new());
    // An annotation may repeat the values, so nothing else of it is kept.
    if kind == "Secret" {
        let (keys, values_before) = (cx.keys(true, &namespace, &name), cx.values.list.len());
        for key in keys {
            let Some(bytes) = cx.value(true, &namespace, &name, &key) else { continue };
            let (namespace, name) = (namespace.clone(), format!("{name}.{key}"));
            let value =
                ValueObject { is_secret: true, namespace, name, bytes, source: Source::Inline };
            secrets.insert(key, ValueObject { name: cx.values.add(value.clone()), ..value });
        }
        // They were added only for their names.
        cx.values.truncate(values_before);
        let keys = Vec::from_iter(secrets.keys().map(|key| format!("{}: ~", quoted(key))));
        text = format!("{{stringData: {{{}}}}}", keys.join(", "));
    } else {
        write(object.node, &mut text);
    }
    Some(SourceObject { namespace, kind, name, app, file: file.to_owned(), text, secrets })
}

fn quoted(text: &str) -> String {
    let mut out = String::with_capacity(text.len() + 2);
    out.push('"');
    for c in text.chars() {
        match c {
            '"' | '\\' | '\n' | '\t' => out.extend(c.escape_default()),
            _ if c.is_control() || c == '\u{feff}' => out += &format!("\\u{:04x}", u32::from(c)),
            _ => out.push(c),
        }
    }
    out + "\""
}

/// Appends one line of YAML that reads back as the same tree.
fn write(node: &Node, out: &mut String) {
    let separator = |index: usize| if index == 0 { "" } else { ", " };
    match &node.value {
        Value::Null => out.push('~'),
        Value::Plain(text) if text.chars().all(char::is_alphanumeric) && !text.is_empty() => {
            out.push_str(text);
        }
        // With this tag, a quoted scalar is read like a plain one.
        Value::Plain(text) => out.extend(["!!int ", &quoted(text)]),
        Value::Text(text) => out.push_str(&quoted(text)),
        Value::List(list) => {
            out.push('[');
            for (index, item) in list.iter().enumerate() {
                out.push_str(separator(index));
                write(item, out);
            }
            out.push(']');
        }
        Value::Map(map) => {
            out.push('{');
            for (index, (key, value)) in map.iter().enumerate() {
                out.extend([separator(index), &quoted(&key.name), ": "]);
                write(value, out);
            }
            out.push('}');
        }
    }
}

pub(super) fn parse(request: &Request) -> Result<Vec<Node>, Error> {
    let one = |SourceObject { namespace, kind, name, text, .. }: &SourceObject| {
        // After this marker the parser need not look ahead, so no limit on that applies.
        let node = yaml::parse(FILE, &format!("--- {text}")).ok().and_then(|mut all| all.pop());
        node.ok_or_else(|| {
            Error::new(format!(
                "the stored {kind} {namespace}/{name} is damaged; run its file again"
            ))
        })
    };
    request.stored.iter().map(one).collect()
}

pub(super) fn object<'a>((stored, node): (&SourceObject, &'a Node)) -> Object<'a> {
    node.consume();
    Object {
        kind: stored.kind.clone(),
        name: stored.name.clone(),
        namespace: stored.namespace.clone(),
        node,
    }
}

/// The stored Secrets by namespace and name.
pub(super) fn secrets(request: &Request) -> BTreeMap<(&str, &str), &SourceObject> {
    let secrets = request.stored.iter().rev().filter(|it| it.kind == "Secret");
    secrets.map(|it| ((&*it.namespace, &*it.name), it)).collect()
}
