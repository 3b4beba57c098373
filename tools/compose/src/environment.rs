//! A service's variables, and the escapes that keep its texts from being read as placeholders.

use std::path::PathBuf;

use compact::BTreeMap;

use crate::app::Cx;
use crate::load::{in_env_file, is_true, variable};
use crate::note::Weight;
use crate::write::Table;
use crate::yaml::{FILE_BYTES_MAX, Node};
use crate::{Error, dotenv, encoding};

/// The environment: `env_file` first, overridden by `environment`.
pub(crate) fn environment(cx: &mut Cx<'_>, service: &Node) -> Result<Table, Error> {
    let vars = &cx.project.vars;
    let entries = service.get("environment").map(Node::entries).unwrap_or_default();
    let own: BTreeMap<&str, &Node> =
        entries.iter().map(|(key, value)| (key.name.as_str(), value)).collect();
    let own_value = |name: &str| own.get(name)?.scalar();
    let (mut names, mut values) = (Vec::new(), BTreeMap::new());
    for item in service.items_at("env_file") {
        let Some((path, text)) = env_file(cx, item)? else { continue };
        let is_raw = item.text_at("format").as_deref() == Some("raw");
        let parse = if is_raw { dotenv::parse_raw } else { dotenv::parse };
        let parsed = parse(&text, vars, &own_value, &mut values);
        let parsed = parsed.map_err(|mistake| in_env_file(&path, mistake))?;
        cx.project.budget.spend(4 * parsed.len());
        cx.project.budget.check(&item.at)?;
        names.extend(parsed);
    }
    for (key, value) in entries {
        let value = match value.scalar() {
            None => variable(vars, &key.name, &key.at)?,
            value => value,
        };
        if let Some(value) = value {
            values.insert(key.name.clone(), value);
            names.push(key.name.clone());
            continue;
        }
        values.remove(&key.name);
        let note = "the variable is not set in the shell or in .env, so it is not passed to the \
                    container; a value from the image stays";
        cx.notes.add(Weight::Needless, "environment", &key.name, &key.at, note);
    }
    // Each variable keeps the place of its first definition.
    let entries = names.iter().filter_map(|name| values.remove_entry(name));
    Ok(Table(entries.map(|(name, value)| (name, templated(&value).into())).collect()))
}

/// The variables of a hook, from a map or a list of `NAME=VALUE`.
pub(crate) fn of_hook(node: Option<&Node>) -> Table {
    let mut table = Table::default();
    for (name, value) in node.map(Node::entries).unwrap_or_default() {
        value.scalar().into_iter().for_each(|value| table.set(&name.name, value));
    }
    for line in node.map(Node::items).unwrap_or_default().iter().filter_map(Node::scalar) {
        line.split_once('=').into_iter().for_each(|(name, value)| table.set(name, value));
    }
    table
}

/// The path and text of an entry of `env_file`; `None` for an optional file that is missing.
fn env_file(cx: &Cx<'_>, item: &Node) -> Result<Option<(PathBuf, String)>, Error> {
    let path = PathBuf::from(item.text_at("path").unwrap_or_default());
    if cx.files.stat(&path).is_none() {
        if item.get("required").is_some() && !is_true(item, "required") {
            return Ok(None);
        }
        let error = Error::at(&item.at, format!("the env_file {} does not exist", path.display()));
        return Err(error.help(
            "create the file, from the project's example file if there is one; it may be empty",
        ));
    }
    let unreadable = |cause: &dyn std::fmt::Display| {
        Error::at(&item.at, format!("cannot read {}: {cause}", path.display()))
    };
    let bytes = cx.files.read(&path, FILE_BYTES_MAX).map_err(|error| unreadable(&error))?;
    // Every service that names the file reads it again.
    let spent = cx.project.vars.spend(bytes.len());
    spent.map_err(|fault| unreadable(&dotenv::EntryError::from(fault)))?;
    let text = encoding::decode_env_file(bytes).map_err(|error| unreadable(&error))?;
    Ok(Some((path, text)))
}

/// Translates Swarm's node and task templates, and escapes all other braces.
pub(crate) fn templated(value: &str) -> String {
    if !value.contains("{{") {
        return value.to_owned();
    }
    let names = [
        (".Node.Hostname", "node.name"),
        (".Node.ID", "node.name"),
        (".Service.Name", "app.name"),
        (".Task.Name", "pod.name"),
        (".Task.ID", "pod.name"),
    ];
    let mut value = value.replace("{{", "{{{{");
    for (theirs, ours) in names {
        for written in [format!("{{{{{{{{{theirs}}}}}"), format!("{{{{{{{{ {theirs} }}}}")] {
            value = value.replace(&written, &format!("{{{{ {ours} }}}}"));
        }
    }
    value
}
