//! Warns about selectors and constraints that match no app or node. A common cause is a name
//! written where a label is expected.

use anyhow::Result;
use client::routes;
use client::types::{Node, Nodes};
use compact::{BTreeMap, BTreeSet};
use sched::Spec;
use sched::spec::expr::Op;
use sched::spec::{Expr, Kind, PeerSelector};

use ops_context::context::Context;

/// The number of existing label values listed in a warning.
const VALUES_MAX: usize = 5;
/// The default spread labels, which need not exist on any node.
const DEFAULT_SPREAD_LABELS: [&str; 2] = ["row", "rack"];

/// The parts of an app that selectors match.
struct App {
    kind: Kind,
    /// The spec's labels, plus `app` and `namespace`.
    labels: BTreeMap<String, String>,
}

impl App {
    fn of(spec: &Spec) -> Self {
        let mut labels = spec.labels.clone();
        labels.insert("app".into(), spec.app.clone());
        labels.insert("namespace".into(), spec.namespace.clone());
        Self { kind: spec.kind, labels }
    }

    fn is(&self, namespace: &str, app: &str) -> bool {
        self.labels["namespace"] == namespace && self.labels["app"] == app
    }
}

/// Reports a warning for each selector that matches nothing. It is not an error, because the target
/// may come later. The `specs` of one change count as existing apps.
pub(super) async fn warn_unmet(context: &Context, specs: &[&Spec]) -> Result<()> {
    let mut warnings = BTreeSet::new();
    if specs.iter().any(|spec| !spec.before.is_empty() || app_selectors(spec).next().is_some()) {
        let mut apps: Vec<App> = specs.iter().map(|spec| App::of(spec)).collect();
        for record in context.records("s/").await? {
            let Some(body) = record.body.as_deref() else { continue };
            let Ok(submission) = records::Submission::from_body(body) else { continue };
            apps.extend(submission.spec().ok().map(|other| App::of(&other)));
        }
        warnings.extend(specs.iter().flat_map(|spec| unmet_by_apps(spec, &apps)));
    }
    if specs.iter().any(|spec| node_constraints(spec).next().is_some() || !levels(spec).is_empty())
    {
        let nodes: Nodes = context.endpoint.get(&routes::nodes()).await?;
        warnings.extend(specs.iter().flat_map(|spec| unmet_by_nodes(spec, &nodes.nodes)));
    }
    warnings.iter().for_each(|unmet| context.note(unmet));
    Ok(())
}

/// Returns a spec's app selectors, each with its expressions.
fn app_selectors(spec: &Spec) -> impl Iterator<Item = (&PeerSelector, &[Expr])> {
    let allowed = [&spec.allow.from, &spec.allow.to].into_iter().flatten().flatten();
    allowed.chain(&spec.serve.apps).filter_map(|named| match named {
        PeerSelector::Apps(all) => Some((named, all.as_slice())),
        PeerSelector::On(who, _) => match &**who {
            PeerSelector::Apps(all) => Some((&**who, all.as_slice())),
            _ => None,
        },
        PeerSelector::Range(..) => None,
    })
}

fn node_constraints(spec: &Spec) -> impl Iterator<Item = &Expr> {
    spec.publish.iter().flat_map(|publish| &publish.nodes).chain(&spec.place.require)
}

fn levels(spec: &Spec) -> Vec<&str> {
    let levels = spec.place.spread.iter().map(|spread| spread.by.as_str());
    levels.filter(|level| !DEFAULT_SPREAD_LABELS.contains(level)).collect()
}

fn unmet_by_apps(spec: &Spec, apps: &[App]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (named, all) in app_selectors(spec) {
        // Only that site knows its apps' labels.
        let names_site = named.named_sites().next().is_some();
        if !names_site && !apps.iter().any(|app| named.admits(&spec.namespace, &app.labels)) {
            warnings.push(format!(
                "{named} matches no app: {}",
                mismatch_reason(&spec.namespace, all, apps)
            ));
        }
    }
    for name in &spec.before {
        let found = apps.iter().find(|app| app.is(&spec.namespace, name));
        warnings.extend(match found.map(|app| app.kind) {
            Some(Kind::Cron) => {
                Some(format!("`before` waits for {name}, a cron app, which never completes"))
            }
            Some(_) => None,
            None => Some(format!(
                "`before` waits for {name}, but the namespace {} has no app of that name yet",
                spec.namespace
            )),
        });
    }
    warnings
}

fn mismatch_reason(home: &str, all: &[Expr], apps: &[App]) -> String {
    let has = |label: &str| apps.iter().any(|app| app.labels.contains_key(label));
    if let Some(expr) = all.iter().find(|expr| !has(&expr.key)) {
        let word = if expr.op == Op::Has { &expr.key } else { &expr.values[0] };
        // `web.0` and `web.shop` refer to the app `web`.
        let word = word.split('.').next().unwrap_or_default();
        let is_app = expr.op == Op::Has || apps.iter().any(|app| app.labels["app"] == word);
        let help = match is_app && identity::name_is_valid(word) {
            true => format!(". To select an app by name, use `{}`", selector_for(home, word, apps)),
            false => String::new(),
        };
        return format!("no app visible to you has a label `{}`{help}", expr.key);
    }
    match all {
        [Expr { key, op: Op::Eq, values }] if key == "app" => {
            match other_namespace(home, &values[0], apps).is_some() {
                true => {
                    format!(
                        "the app is in another namespace; select it with `{}`",
                        selector_for(home, &values[0], apps)
                    )
                }
                false => "no app of that name exists yet".into(),
            }
        }
        _ => "no app visible to you has these labels".into(),
    }
}

/// Returns the selector for an app name, preferring the spec's own namespace.
fn selector_for(home: &str, app: &str, apps: &[App]) -> String {
    match other_namespace(home, app, apps) {
        Some(namespace) => format!("app == {app} and namespace == {namespace}"),
        None => format!("app == {app}"),
    }
}

/// Returns the namespace of an app of this name, unless `home` has one.
fn other_namespace<'a>(home: &str, app: &str, apps: &'a [App]) -> Option<&'a str> {
    let elsewhere = apps.iter().find(|other| other.labels["app"] == app)?;
    (!apps.iter().any(|other| other.is(home, app))).then(|| elsewhere.labels["namespace"].as_str())
}

fn unmet_by_nodes(spec: &Spec, nodes: &[Node]) -> Vec<String> {
    let meets = |expr: &Expr| nodes.iter().any(|node| expr.holds(&node.labels));
    let values = |label: &str| -> Vec<&str> {
        let all: BTreeSet<&str> =
            nodes.iter().filter_map(|node| node.labels.get(label)).map(String::as_str).collect();
        all.into_iter().collect()
    };
    let mut warnings: Vec<String> = node_constraints(spec)
        .filter(|expr| !meets(expr))
        .map(|expr| {
            let (word, have) = (expr.values.first().unwrap_or(&expr.key), values(&expr.key));
            let why = match have.as_slice() {
                [] if nodes.iter().any(|node| node.name == *word) => {
                    format!(
                        "no node has this label. To select the node by name, use `node == {word}`"
                    )
                }
                [] => {
                    let value = expr.values.first().map_or("yes", String::as_str);
                    let key = &expr.key;
                    format!(
                        "no node has this label. Set it with `quelea node label NODE {key}={value}`"
                    )
                }
                have if have.len() > VALUES_MAX => {
                    format!(
                        "the nodes have other values for this label, such as {}",
                        have[..VALUES_MAX].join(", ")
                    )
                }
                have => format!("the values of this label on the nodes are {}", have.join(", ")),
            };
            format!("`{expr}` matches no node: {why}")
        })
        .collect();
    for publish in spec.publish.iter().filter(|publish| publish.nodes.iter().all(meets)) {
        let together = |node: &Node| publish.nodes.iter().all(|expr| expr.holds(&node.labels));
        if !nodes.iter().any(together) {
            warnings.push(format!(
                "{} is published nowhere: no node matches all constraints in `nodes`; to select several nodes, use `node in [n1, n2]`",
                publish.name()
            ));
        }
    }
    let unknown = levels(spec).into_iter().filter(|level| values(level).is_empty());
    warnings.extend(unknown.map(|level| {
        format!("no node has the label `{level}`, so pods are not spread by it. To spread over nodes, use `node`")
    }));
    warnings
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(text: &str) -> Spec {
        let container = "[[container]]\nname = \"c\"\nimage = \"i\"\n";
        Spec::parse(&format!("{text}{container}"), "db.toml").unwrap()
    }

    #[test]
    fn unmatched_app_selectors_get_a_suggestion() {
        let apps = [
            "app = \"web\"\nlabels = { tier = \"front\" }\n",
            "app = \"shop/jobs\"\n",
            "app = \"migrate\"\nkind = \"job\"\n",
            "app = \"nightly\"\nkind = \"cron\"\nschedule = \"@daily\"\n",
        ];
        let apps = apps.map(|text| App::of(&spec(text)));
        for (from, warnings) in [
            (
                "web on 80",
                "`web` matches no app: no app visible to you has a label `web`. To select an app by name, use `app == web`",
            ),
            ("jobs", "`app == jobs and namespace == shop`"),
            ("App == web", "has a label `App`. To select an app by name, use `app == web`"),
            ("name == web", "To select an app by name, use `app == web`"),
            (
                "app == jobs",
                "the app is in another namespace; select it with `app == jobs and namespace == shop`",
            ),
            ("app == none", "no app of that name exists yet"),
            ("tier == back", "no app visible to you has these labels"),
        ] {
            let found = unmet_by_apps(
                &spec(&format!("app = \"db\"\nallow = {{ from = [\"{from}\"] }}\n")),
                &apps,
            );
            assert!(found.len() == 1 && found[0].contains(warnings), "{from}: {found:?}");
        }
        let fine = "app = \"db\"\nbefore = [\"migrate\"]\nallow = { from = [\"front\", \"tier\", \"app == web\", \"!gpu\", \"app in [web, x]\", \"namespace == shop\", \"0.0.0.0/0\"] }\n";
        let fine = fine.replace("\"front\", ", "");
        assert_eq!(unmet_by_apps(&spec(&fine), &apps), [""; 0]);
        let found = unmet_by_apps(&spec("app = \"db\"\nbefore = [\"nightly\", \"none\"]\n"), &apps);
        assert!(
            found[0].contains("never completes") && found[1].contains("no app of that name"),
            "{found:?}"
        );
    }

    #[test]
    fn unmatched_node_constraints_list_existing_labels() {
        let node = |name: &str, rack: &str| Node {
            name: name.into(),
            labels: [("node", name), ("rack", rack), ("arch", "amd64")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..Node::default()
        };
        let nodes = [node("n1", "r1"), node("n2", "r2")];
        for (nodes_of, warnings) in [
            ("\"n1\"", "by name, use `node == n1`"),
            ("\"hostname == n1\"", "by name, use `node == n1`"),
            ("\"ingress\"", "`quelea node label NODE ingress=yes`"),
            ("\"disk == ssd\"", "`quelea node label NODE disk=ssd`"),
            ("\"rack == r9\"", "on the nodes are r1, r2"),
            ("\"node == n1\", \"node == n2\"", "use `node in [n1, n2]`"),
        ] {
            let text = format!("app = \"db\"\npublish = [{{ port = 80, nodes = [{nodes_of}] }}]\n");
            let found = unmet_by_nodes(&spec(&text), &nodes);
            assert!(found.len() == 1 && found[0].contains(warnings), "{nodes_of}: {found:?}");
        }
        let found = "app = \"db\"\nplace = { require = [\"arch == x86_64\"], spread = [{ by = \"zone\" }, { by = \"node\" }] }\n";
        let found = unmet_by_nodes(&spec(found), &nodes);
        assert!(found.len() == 2 && found[0].ends_with("on the nodes are amd64"), "{found:?}");
        assert!(found[1].starts_with("no node has the label `zone`"), "{found:?}");
        let fine = "app = \"db\"\nplace = { require = [\"rack != r9\", \"!gpu\", \"node in [n1, n9]\"] }\n";
        assert_eq!(unmet_by_nodes(&spec(fine), &nodes), [""; 0]);
    }
}
