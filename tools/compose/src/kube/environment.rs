//! A container's variables, and `$(NAME)` in their values and in its arguments.

use compact::BTreeMap;
use sched::spec::template;

use super::container::Pod;
use super::{Cx, inline};
use crate::budget::Budget;
use crate::load::is_true;
use crate::note::Weight;
use crate::vars::EXPANSION_BYTES_MAX;
use crate::write::Table;
use crate::yaml::{At, Node};
use crate::{Error, values};

/// Variables of one container; a spec takes far fewer.
const VARIABLES_MAX: usize = 10_000;
/// The longest argument that Linux takes.
const WORD_BYTES_MAX: usize = 128 << 10;

/// A part of a value.
#[derive(Clone)]
enum Piece {
    Text(String),
    /// The node fills it in, such as `{{ pod.ip }}`.
    Placeholder(&'static str),
    /// The value of this variable, which comes from a secret and must not appear in the spec.
    Secret(String),
}

impl Piece {
    /// The text for a spec.
    fn written(&self, escape: fn(&str) -> String) -> String {
        match self {
            Self::Text(text) => escape(text),
            Self::Placeholder(placeholder) => (*placeholder).to_owned(),
            Self::Secret(variable) => format!("{{{{ {}{variable} }}}}", template::VARIABLE),
        }
    }
}

struct Variable {
    name: String,
    pieces: Vec<Piece>,
    /// The list (`secrets` or `configs`) and the name of the object that holds the value.
    object: Option<(&'static str, String)>,
}

impl Variable {
    fn new(name: &str, pieces: Vec<Piece>) -> Self {
        Self { name: name.to_owned(), pieces, object: None }
    }

    fn stored(name: &str, object: (&'static str, String)) -> Self {
        let pieces = vec![Piece::Secret(name.to_owned())];
        Self { object: Some(object), ..Self::new(name, pieces) }
    }
}

/// The variables in the order of their first definitions.
#[derive(Default)]
pub(super) struct Environment {
    variables: Vec<Variable>,
    index: BTreeMap<String, usize>,
}

/// Splits a text as Kubernetes does: `$(NAME)` is a reference, and `$$` a single `$`. Each part is
/// its text and, for a reference, the name.
fn parts(mut rest: &str) -> impl Iterator<Item = (&str, Option<&str>)> {
    let mut has_closer = true;
    std::iter::from_fn(move || {
        if let Some(after) = rest.strip_prefix("$$") {
            rest = after;
            return Some(("$", None));
        }
        let first = rest.chars().next()?.len_utf8();
        let mut closer = None;
        if has_closer && rest.starts_with("$(") {
            closer = rest.find(')');
            has_closer = closer.is_some();
        }
        let next = || rest[first..].find('$').map_or(rest.len(), |at| first + at);
        let (text, after) = rest.split_at(closer.map_or_else(next, |at| at + 1));
        rest = after;
        Some((text, closer.map(|at| &text[2..at])))
    })
}

/// Expands `$(NAME)` from a table, up to a length that no spec accepts.
pub(super) fn expanded(text: &str, env: &Table, budget: &Budget) -> String {
    let mut done = String::new();
    for (text, name) in parts(text) {
        let has_room = done.len() <= WORD_BYTES_MAX;
        let value = name.filter(|_| has_room).and_then(|name| env.text(name));
        done.push_str(value.filter(|value| budget.spend_bytes(value.len())).unwrap_or(text));
    }
    done
}

impl Environment {
    /// Reads `envFrom`, then `env`. A later definition replaces an earlier one.
    pub(super) fn new(cx: &mut Cx<'_>, pod: &Pod<'_>, container: &Node) -> Result<Self, Error> {
        let mut all = Self::default();
        for from in container.items_at("envFrom") {
            let prefix = from.text_at("prefix").unwrap_or_default();
            for (kind, is_secret) in [("configMapRef", false), ("secretRef", true)] {
                let Some(reference) = from.get(kind) else { continue };
                let Some(map) = reference.text_at("name") else { continue };
                let is_optional = is_true(reference, "optional");
                if !cx.has_map(is_secret, &pod.object.namespace, &map) {
                    let note = "the ConfigMap or Secret is not in the input files, so its \
                                variables would be missing";
                    match is_optional {
                        true => cx.notes.add(Weight::Differs, kind, &map, &from.at, note),
                        false => cx.notes.change("missing-files", kind, &map, &from.at, note),
                    }
                }
                for key in cx.keys(is_secret, &pod.object.namespace, &map) {
                    let variable =
                        of_key(cx, pod, &format!("{prefix}{key}"), (is_secret, &map, &key));
                    all.set(cx, variable, &from.at)?;
                }
            }
        }
        for item in container.items_at("env") {
            let Some(name) = item.text_at("name") else { continue };
            let variable = match item.get("valueFrom").filter(|from| !from.is_null()) {
                Some(from) => of_source(cx, pod, container, &name, from),
                None => {
                    let text = item.get("value").and_then(Node::literal).unwrap_or_default();
                    Some(Variable::new(&name, all.expand(cx, text, &item.at)?))
                }
            };
            variable.into_iter().try_for_each(|variable| all.set(cx, variable, &item.at))?;
        }
        Ok(all)
    }

    fn set(&mut self, cx: &mut Cx<'_>, mut variable: Variable, at: &At) -> Result<(), Error> {
        spend(cx, &variable.pieces, at)?;
        cx.index.budget.spend_bytes(128 + variable.name.len());
        cx.index.budget.check(at)?;
        self.keep_secret(&mut variable, &cx.index.budget);
        let place = *self.index.entry(variable.name.clone()).or_insert(self.variables.len());
        match self.variables.get_mut(place) {
            Some(old) => *old = variable,
            None if place < VARIABLES_MAX => self.variables.push(variable),
            None => {
                let message = format!("a container has more than {VARIABLES_MAX} variables");
                return Err(Error::at(at, message));
            }
        }
        Ok(())
    }

    /// Gives a secret another name if `new` replaces its variable while values still contain it.
    fn keep_secret(&mut self, new: &mut Variable, budget: &Budget) {
        let old = self.index.get(&new.name).and_then(|place| self.variables.get(*place));
        let Some(object) = old.and_then(|old| old.object.clone()) else { return };
        let (name, other) = (new.name.clone(), format!("{}_{}", new.name, self.variables.len()));
        let plain = self.variables.iter_mut().chain([new]).filter(|it| it.object.is_none());
        let mut is_used = false;
        let plain = plain.take_while(|it| budget.spend(1 + it.pieces.len() / 8));
        for piece in plain.flat_map(|variable| &mut variable.pieces) {
            if matches!(piece, Piece::Secret(variable) if *variable == name) {
                (*piece, is_used) = (Piece::Secret(other.clone()), true);
            }
        }
        if is_used {
            self.variables.push(Variable::stored(&other, object));
        }
    }

    /// A reference to an unknown variable stays as it is written.
    fn expand(&self, cx: &mut Cx<'_>, text: &str, at: &At) -> Result<Vec<Piece>, Error> {
        let mut done = Vec::new();
        for (text, name) in parts(text) {
            let own = [Piece::Text(text.to_owned())];
            let variable = name.and_then(|name| self.variables.get(*self.index.get(name)?));
            let pieces = variable.map_or(&own[..], |variable| &variable.pieces);
            spend(cx, pieces, at)?;
            for piece in pieces {
                match (done.last_mut(), piece) {
                    (Some(Piece::Text(last)), Piece::Text(text)) => last.push_str(text),
                    _ => done.push(piece.clone()),
                }
            }
        }
        Ok(done)
    }

    /// Adds the variables from secrets and configs to a container, and returns the others.
    pub(super) fn write(&self, container: &mut Table) -> Table {
        let (mut env, mut known) = (Table::default(), compact::BTreeSet::new());
        for Variable { name, pieces, object } in &self.variables {
            let Some((list, value)) = object else {
                let pieces =
                    pieces.iter().map(|piece| piece.written(|text| text.replace("{{", "{{{{")));
                env.0.push((name.clone(), pieces.collect::<String>().into()));
                continue;
            };
            let mut entry =
                inline(&[("name", value.as_str().into()), ("env", name.as_str().into())]);
            // Each entry is also a file, and two cannot have the same path.
            if !known.insert(object) {
                entry.set("path", format!("/run/variables/{}", values::value_name(name)));
            }
            container.push(list, entry);
        }
        env
    }

    /// Sets `command` and `args`.
    pub(super) fn write_program(
        &self,
        cx: &mut Cx<'_>,
        container: &Node,
        table: &mut Table,
    ) -> Result<(), Error> {
        let mut words = |key: &str| -> Result<Vec<Vec<Piece>>, Error> {
            let words = container.strings_at(key);
            words.iter().map(|word| self.expand(cx, word, &container.at)).collect()
        };
        let (command, args) = (words("command")?, words("args")?);
        for (key, words) in [("command", &command), ("args", &args)] {
            let word = |pieces: &Vec<Piece>| {
                pieces.iter().map(|piece| piece.written(template::escape)).collect()
            };
            // Unlike in a spec, an empty list selects the image's default.
            if !words.is_empty() {
                table.set(key, words.iter().map(word).collect::<Vec<String>>());
            }
        }
        Ok(())
    }
}

fn spend(cx: &mut Cx<'_>, pieces: &[Piece], at: &At) -> Result<(), Error> {
    let bytes = |piece: &Piece| match piece {
        Piece::Text(text) => text.len(),
        Piece::Placeholder(_) => 0,
        Piece::Secret(variable) => variable.len(),
    };
    cx.expanded_bytes += size_of_val(pieces) + pieces.iter().map(bytes).sum::<usize>();
    if cx.expanded_bytes > EXPANSION_BYTES_MAX {
        let message = format!("the variables expand to more than {EXPANSION_BYTES_MAX} bytes");
        return Err(Error::at(at, message));
    }
    Ok(())
}

/// A variable with `valueFrom`; `None` if it stays unset.
fn of_source(
    cx: &mut Cx<'_>,
    pod: &Pod<'_>,
    container: &Node,
    name: &str,
    from: &Node,
) -> Option<Variable> {
    for (kind, is_secret) in [("configMapKeyRef", false), ("secretKeyRef", true)] {
        let Some(reference) = from.get(kind) else { continue };
        let Some((map, key)) = reference.text_at("name").zip(reference.text_at("key")) else {
            break;
        };
        let namespace = &pod.object.namespace;
        let is_unset = is_true(reference, "optional")
            && cx.has_map(is_secret, namespace, &map)
            && !cx.has_key(is_secret, namespace, &map, &key);
        return (!is_unset).then(|| of_key(cx, pod, name, (is_secret, &map, &key)));
    }
    let piece = match from.text_at("fieldRef.fieldPath") {
        Some(path) => field(pod, &path).or_else(|| {
            let note =
                format!("the field {path} is not available to pods; the variable is not set");
            cx.notes.add(Weight::Lacking, "fieldRef", &pod.object.name, &from.at, note);
            None
        }),
        None => resource(pod, container, from).map(Piece::Text).or_else(|| {
            from.consume();
            let note = "this `valueFrom` source of an environment variable is not supported; set \
                        `value` instead";
            cx.notes.add(Weight::Lacking, "env.valueFrom", &pod.object.name, &from.at, note);
            None
        }),
    };
    Some(Variable::new(name, vec![piece?]))
}

fn field(pod: &Pod<'_>, path: &str) -> Option<Piece> {
    Some(match path {
        // The pod's host name, from which programs build the names of their peers.
        "metadata.name" => Piece::Placeholder(match pod.object.kind.as_str() {
            "DaemonSet" => "{{ app.name }}-{{ node.name }}",
            "Pod" => "{{ app.name }}",
            _ => "{{ app.name }}-{{ pod.slot }}",
        }),
        "metadata.namespace" => Piece::Placeholder("{{ app.namespace }}"),
        "status.podIP" | "status.podIPs" => Piece::Placeholder("{{ pod.ip }}"),
        "spec.nodeName" => Piece::Placeholder("{{ node.name }}"),
        "spec.serviceAccountName" => Piece::Text(super::api::service_account(pod.spec)),
        "metadata.labels['apps.kubernetes.io/pod-index']"
        | "metadata.labels['batch.kubernetes.io/job-completion-index']"
        | "metadata.annotations['batch.kubernetes.io/job-completion-index']" => {
            Piece::Placeholder("{{ pod.slot }}")
        }
        _ => {
            let (section, key) = path.strip_suffix("']")?.split_once("['")?;
            Piece::Text(
                pod.object
                    .template()?
                    .at_path(section)
                    .filter(|_| section.starts_with("metadata."))?
                    .get(key)?
                    .scalar()?,
            )
        }
    })
}

/// A `resourceFieldRef`, rounded up. Without a limit it would be the node's capacity.
fn resource(pod: &Pod<'_>, container: &Node, from: &Node) -> Option<String> {
    let reference = from.get("resourceFieldRef")?;
    let container = match reference.text_at("containerName").filter(|name| !name.is_empty()) {
        None => container,
        name => {
            pod.spec.items_at("containers").iter().find(|other| other.text_at("name") == name)?
        }
    };
    let path = reference.text_at("resource")?;
    let is_cpu = path.ends_with(".cpu");
    let amount = |node: &Node| if is_cpu { node.milli() } else { node.bytes() };
    let value = |path: &str| amount(container.get("resources")?.at_path(path)?);
    // A request defaults to its limit.
    let value = value(&path).or_else(|| value(&path.replace("requests", "limits")));
    let value = value.or_else(|| path.starts_with("requests").then_some(0))?;
    let divisor = reference.get("divisor").and_then(amount).filter(|divisor| *divisor > 0);
    Some(value.div_ceil(divisor.unwrap_or(if is_cpu { 1000 } else { 1 })).to_string())
}

/// A variable that a ConfigMap or a Secret holds.
fn of_key(
    cx: &mut Cx<'_>,
    pod: &Pod<'_>,
    name: &str,
    (is_secret, map, key): (bool, &str, &str),
) -> Variable {
    let namespace = &pod.object.namespace;
    let bytes = (!is_secret).then(|| cx.value(false, namespace, map, key)).flatten();
    if let Some(text) = bytes.and_then(|bytes| String::from_utf8(bytes).ok()) {
        return Variable::new(name, vec![Piece::Text(text)]);
    }
    let (word, list) = if is_secret { ("secret", "secrets") } else { ("config", "configs") };
    let value = cx.given(is_secret, namespace, map, key).unwrap_or_else(|| {
        let value = values::value_name(&format!("{map}.{key}"));
        let note = format!(
            "the {word} `{value}` must exist; create it with: quelea {word} set {namespace}/{value}"
        );
        cx.notes.add(Weight::Lacking, list, &pod.object.name, &pod.object.node.at, note);
        value
    });
    Variable::stored(name, (list, value))
}
