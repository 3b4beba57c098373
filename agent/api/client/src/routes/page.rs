//! Prints `docs/reference/api.md` from the table of routes and from the source of the JSON types.

use std::fmt::Write as _;

use compact::Sort as _;

use super::{Access, Audit, Route};
use crate::ErrorCode;

const INTRODUCTION: &str = "\
# The nodes' API

Every node serves the API over HTTP/1.1: on TCP port 7402 with mutual TLS, and on a unix socket for
root. `quelea` uses nothing else. Any node answers for the whole flock; a route that speaks of
\"this node\" has to be sent to the node in question, directly or through the relay route.

Use it to read and to watch. Changes are records that only `quelea` can sign, so a program deploys through
[`quelea serve`](serve.md). To connect, take an [operator's](operators.md) bundle. Each node's certificate has the
name `node.quelea`:

```sh
curl --cacert ann/ca.pem --cert ann/operator.pem --key ann/operator.key \\
    --resolve node.quelea:7402:10.0.0.11 https://node.quelea:7402/v1/apps
sudo curl --unix-socket /run/quelea/api.sock http://localhost/v1/apps    # on a node
```

Bodies are JSON unless a row says otherwise. Both sides ignore unknown fields, so versions can mix.
An error has a 4xx or 5xx status and a [Failure](#failure) as its body. `?name` is a query
parameter; a switch is written `?follow=true`. After an \"HTTP 101 upgrade\" the connection carries another protocol.

| access | callers |
|---|---|
| member | nodes and operators; the routes under \"Between nodes\" refuse operators |
| operator | any operator; lists hold only what their grants let them read |
| scraper | any operator, and keys that may only scrape metrics |
| read | operators who may read the path's namespace, or the whole flock if it has none |
| logs | like read, except keys that were made with `--no-logs` |
| `deploy`, `exec`, `image`, `node` | operators with this grant in the path's namespace, or in the whole flock if it has none |
| invite | a machine without a certificate that presents an invite |
| unadopted | served by a machine that belongs to no flock yet |

This page is printed from `agent/api/client/src/routes.rs` by
`UPDATE_DOCS=1 cargo test -p client page`.
";

const SOURCES: [&str; 15] = [
    include_str!("../types.rs"),
    include_str!("../types/apps.rs"),
    include_str!("../types/pods.rs"),
    include_str!("../types/images.rs"),
    include_str!("../types/volumes.rs"),
    include_str!("../types/named_volumes.rs"),
    include_str!("../types/backups.rs"),
    include_str!("../types/nodes.rs"),
    include_str!("../types/network.rs"),
    include_str!("../types/sites.rs"),
    include_str!("../types/usage.rs"),
    include_str!("../types/monitoring.rs"),
    include_str!("../history.rs"),
    include_str!("../invited.rs"),
    include_str!("../strangers.rs"),
];

/// A JSON type and its fields, each with name, Rust type and doc comment.
struct Type {
    name: &'static str,
    doc: String,
    fields: Vec<(&'static str, &'static str, String)>,
}

/// The structs in a source file that derive `Serialize`. It relies on rustfmt's layout.
fn structs(source: &'static str) -> Vec<Type> {
    let (mut types, mut doc) = (Vec::<Type>::new(), Vec::new());
    let (mut serialized, mut inside, mut flattened) = (false, false, false);
    let mut renamed = None;
    for line in source.lines().map(str::trim) {
        if let Some(text) = line.strip_prefix("/// ") {
            doc.push(text.replace("[`", "`").replace("`]", "`"));
        } else if line.starts_with("#[") {
            serialized |= line.contains("Serialize");
            flattened |= line.contains("flatten");
            let name = line.split_once("rename = \"").and_then(|(_, rest)| rest.split('"').next());
            renamed = renamed.or(name);
        } else {
            let doc = std::mem::take(&mut doc).join(" ");
            let name = line.strip_prefix("pub struct ").and_then(|rest| rest.strip_suffix(" {"));
            let field = line.strip_prefix("pub ").and_then(|rest| rest.split_once(": "));
            if let Some(name) = name.filter(|_| serialized) {
                types.push(Type { name, doc, fields: Vec::new() });
                inside = true;
            } else if let Some((name, kind)) = field.filter(|_| inside) {
                let name = if flattened { "" } else { renamed.unwrap_or(name) };
                types.last_mut().unwrap().fields.push((name, kind.trim_end_matches(','), doc));
            } else {
                inside = false;
            }
            (serialized, flattened, renamed) = (false, false, None);
        }
    }
    types
}

/// Links the names of types in a text.
fn linked(text: &str, types: &[Type]) -> String {
    let link = |word: &str| {
        let name = word.trim_matches(['[', ']']);
        if word.starts_with('?') {
            format!("`{word}`")
        } else if name != word {
            format!("array of {}", linked(name, types))
        } else if name == "News" || types.iter().any(|known| known.name == name) {
            format!("[{name}](#{})", name.to_lowercase())
        } else {
            word.to_owned()
        }
    };
    text.split(' ').map(link).collect::<Vec<_>>().join(" ")
}

fn json_type(rust: &str, types: &[Type]) -> String {
    let rust = rust.trim_start_matches("std::collections::").trim_start_matches("std::net::");
    let inner =
        |prefix: &str| Some(json_type(rust.strip_prefix(prefix)?.strip_suffix('>')?, types));
    let container = inner("Option<")
        .map(|inner| format!("{inner}, optional"))
        .or_else(|| Some(format!("array of {}", inner("Vec<")?)))
        .or_else(|| Some(format!("map of {}", inner("BTreeMap<String, ")?)));
    container.unwrap_or_else(|| match rust {
        "String" | "ErrorCode" | "SocketAddr" | "IpAddr" | "sched::spec::NetworkAccess" => {
            "string".into()
        }
        "releases::Report" => "object".into(),
        "bool" => "boolean".into(),
        "u16" | "u32" | "u64" | "i32" => "integer".into(),
        pair if pair.starts_with('(') => "pair".into(),
        array if array.starts_with("[u") => "array of integer".into(),
        name => linked(name, types),
    })
}

const ERROR_CODES: &str = "
## Error codes

Match the `code` of a [Failure](#failure), not its text: codes are stable, texts change. Treat a
missing or unknown code as the first one of its status.

| code | status | meaning |
|---|---|---|
";

const NEWS: &str = "
### News

A line of a watch stream is one of:

| value | meaning |
|---|---|
| `\"resync\"` | The cursor is unknown here. All apps follow; those that do not are deleted. |
| `{\"app\": {\"namespace\", \"app\", \"summary\", \"pods\"}}` | The current [App](#app) and its [Pod](#pod)s; `summary` is null if it is deleted. |
| `{\"now\": {\"cursor\"}}` | The stream has caught up. The cursor resumes it as `since`, at the same node. |
";

fn page() -> String {
    let mut types: Vec<Type> = SOURCES.into_iter().flat_map(structs).collect();
    types.stable_sort_by_key(|known| known.name);
    let (mut page, mut last_section) = (INTRODUCTION.to_owned(), "");
    for &route in Route::ALL {
        let [section, summary, request, response] = route.documentation();
        if std::mem::replace(&mut last_section, section) != section {
            writeln!(page, "\n## {section}\n").unwrap();
            page += "| route | purpose | request | response | access | audited |\n";
            page += "|---|---|---|---|---|---|\n";
        }
        let access = match route.access() {
            Access::Grant(verb) => format!("`{}`", verb.as_str()),
            other => format!("{other:?}").to_lowercase(),
        };
        let audit = match route.audit() {
            Audit::Never => String::new(),
            Audit::ByHandler => "yes".into(),
            Audit::Entry(verb, _) => format!("as `{verb}`"),
        };
        let (request, response) = (linked(request, &types), linked(response, &types));
        let route = format!("`{} {}`", route.method(), route.pattern());
        writeln!(page, "| {route} |{summary} | {request} | {response} | {access} | {audit} |")
            .unwrap();
    }
    page += ERROR_CODES;
    for (code, status, meaning) in ErrorCode::TABLE {
        writeln!(page, "| `{code:?}` | {status} |{meaning} |").unwrap();
    }
    page += "\n## Types\n";
    for Type { name, doc, fields } in &types {
        let doc = if doc.is_empty() { String::new() } else { format!("{doc}\n\n") };
        writeln!(page, "\n### {name}\n\n{doc}| field | type | meaning |\n|---|---|---|").unwrap();
        for (name, rust, doc) in fields {
            let name = if name.is_empty() { "all fields of".into() } else { format!("`{name}`") };
            writeln!(page, "| {name} | {} | {doc} |", json_type(rust, &types)).unwrap();
        }
    }
    page + NEWS
}

#[test]
fn the_page_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/reference/api.md");
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, page()).unwrap();
    }
    let current = std::fs::read_to_string(path).unwrap() == page();
    assert!(current, "docs/reference/api.md is stale: UPDATE_DOCS=1 cargo test -p client page");
}
