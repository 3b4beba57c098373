//! Conditions of a spec that nothing in the flock meets now: often a name is written where a label is asked for.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use client::types::{Node, Nodes};
use sched::Spec;
use sched::spec::expr::Op;
use sched::spec::{Expr, Kind, PeerSelector};

use crate::context::Context;

/// Values of a label that are named as those there are.
const VALUES_MAX: usize = 5;
/// By these labels pods are spread unless a spec says otherwise, whether nodes have them or not.
const USUAL_LEVELS: [&str; 2] = ["row", "rack"];

/// An app, as conditions see it.
struct App {
    kind: Kind,
    /// Its own, and `app` and `namespace`.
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

/// Tells the operator of conditions that no app or node meets. What they name may be on its way: the specs, which are submitted
/// together, are taken.
pub(crate) async fn tell(context: &Context, specs: &[&Spec]) -> Result<()> {
    let mut told = BTreeSet::new();
    if specs.iter().any(|spec| !spec.before.is_empty() || of_apps(spec).next().is_some()) {
        let mut apps: Vec<App> = specs.iter().map(|spec| App::of(spec)).collect();
        for record in context.records("s/").await? {
            let Some(body) = record.body.as_deref() else { continue };
            let Ok(submission) = records::Submission::from_body(body) else { continue };
            apps.extend(submission.spec().ok().map(|other| App::of(&other)));
        }
        told.extend(specs.iter().flat_map(|spec| unmet_by_apps(spec, &apps)));
    }
    if specs.iter().any(|spec| of_nodes(spec).next().is_some() || !levels(spec).is_empty()) {
        let nodes: Nodes = context.endpoint.get("/v1/nodes").await?;
        told.extend(specs.iter().flat_map(|spec| unmet_by_nodes(spec, &nodes.nodes)));
    }
    told.iter().for_each(|unmet| eprintln!("{unmet}"));
    Ok(())
}

/// The apps that a spec names, each with its conditions.
fn of_apps(spec: &Spec) -> impl Iterator<Item = (&PeerSelector, &[Expr])> {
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

fn of_nodes(spec: &Spec) -> impl Iterator<Item = &Expr> {
    spec.publish.iter().flat_map(|publish| &publish.nodes).chain(&spec.place.require)
}

fn levels(spec: &Spec) -> Vec<&str> {
    let levels = spec.place.spread.iter().map(|spread| spread.by.as_str());
    levels.filter(|level| !USUAL_LEVELS.contains(level)).collect()
}

fn unmet_by_apps(spec: &Spec, apps: &[App]) -> Vec<String> {
    let mut told = Vec::new();
    for (named, all) in of_apps(spec) {
        if !apps.iter().any(|app| named.admits(&spec.namespace, &app.labels)) {
            told.push(format!("{named} is nobody: {}", why_nobody(&spec.namespace, all, apps)));
        }
    }
    for name in &spec.before {
        let found = apps.iter().find(|app| app.is(&spec.namespace, name));
        told.extend(match found.map(|app| app.kind) {
            Some(Kind::Cron) => {
                Some(format!("`before` waits for {name}, a cron app, which is never done"))
            }
            Some(_) => None,
            None => Some(format!(
                "`before` waits for {name}, and {} has no app of that name yet",
                spec.namespace
            )),
        });
    }
    told
}

fn why_nobody(home: &str, all: &[Expr], apps: &[App]) -> String {
    let has = |label: &str| apps.iter().any(|app| app.labels.contains_key(label));
    if let Some(expr) = all.iter().find(|expr| !has(&expr.key)) {
        let word = if expr.op == Op::Has { &expr.key } else { &expr.values[0] };
        // `web.0` and `web.shop` are other names of it.
        let word = word.split('.').next().unwrap_or_default();
        let is_app = expr.op == Op::Has || apps.iter().any(|app| app.labels["app"] == word);
        let help = match is_app && identity::name_is_valid(word) {
            true => format!(". An app is named by `{}`", meant(home, word, apps)),
            false => String::new(),
        };
        return format!("no app in your sight has a label `{}`{help}", expr.key);
    }
    match all {
        [Expr { key, op: Op::Eq, values }] if key == "app" => {
            let meant = meant(home, &values[0], apps);
            match meant.contains(" and ") {
                true => format!("the app of that name is `{meant}`"),
                false => "there is no such app yet".into(),
            }
        }
        _ => "no app in your sight is so".into(),
    }
}

/// How an app of this name is written: one of the namespace, else of another.
fn meant(home: &str, app: &str, apps: &[App]) -> String {
    let elsewhere = apps.iter().find(|other| other.labels["app"] == app);
    match elsewhere.filter(|_| !apps.iter().any(|other| other.is(home, app))) {
        Some(other) => format!("app == {app} and namespace == {}", other.labels["namespace"]),
        None => format!("app == {app}"),
    }
}

fn unmet_by_nodes(spec: &Spec, nodes: &[Node]) -> Vec<String> {
    let meets = |expr: &Expr| nodes.iter().any(|node| expr.holds(&node.labels));
    let values = |label: &str| -> Vec<&str> {
        let all: BTreeSet<&str> =
            nodes.iter().filter_map(|node| node.labels.get(label)).map(String::as_str).collect();
        all.into_iter().collect()
    };
    let mut told: Vec<String> = of_nodes(spec)
        .filter(|expr| !meets(expr))
        .map(|expr| {
            let (word, have) = (expr.values.first().unwrap_or(&expr.key), values(&expr.key));
            let why = match have.as_slice() {
                [] if nodes.iter().any(|node| node.name == *word) => {
                    format!("no node has such a label. The node of that name is `node == {word}`")
                }
                [] => {
                    let value = expr.values.first().map_or("yes", String::as_str);
                    let key = &expr.key;
                    format!("no node has such a label. `quelea label NODE {key}={value}` gives it to one")
                }
                have if have.len() > VALUES_MAX => {
                    format!("nodes have {} and others", have[..VALUES_MAX].join(", "))
                }
                have => format!("nodes have {}", have.join(", ")),
            };
            format!("`{expr}` is nowhere: {why}")
        })
        .collect();
    for publish in spec.publish.iter().filter(|publish| publish.nodes.iter().all(meets)) {
        let together = |node: &Node| publish.nodes.iter().all(|expr| expr.holds(&node.labels));
        if !nodes.iter().any(together) {
            told.push(format!(
                "{} is published nowhere: no node meets all of its `nodes` at once; `node in [n1, n2]` names several",
                publish.name()
            ));
        }
    }
    let unknown = levels(spec).into_iter().filter(|level| values(level).is_empty());
    told.extend(unknown.map(|level| {
        format!("`{level}` is no label of any node: pods are not spread by it. `node` is each node")
    }));
    told
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(text: &str) -> Spec {
        let container = "[[container]]\nname = \"c\"\nimage = \"i\"\n";
        Spec::parse(&format!("{text}{container}"), "db.toml").unwrap()
    }

    #[test]
    fn apps_that_nobody_can_be_are_told_with_what_is_meant() {
        let apps = [
            "app = \"web\"\nlabels = { tier = \"front\" }\n",
            "app = \"shop/jobs\"\n",
            "app = \"migrate\"\nkind = \"job\"\n",
            "app = \"nightly\"\nkind = \"cron\"\nschedule = \"@daily\"\n",
        ];
        let apps = apps.map(|text| App::of(&spec(text)));
        for (from, told) in [
            (
                "web on 80",
                "`web` is nobody: no app in your sight has a label `web`. An app is named by `app == web`",
            ),
            ("jobs", "`app == jobs and namespace == shop`"),
            ("App == web", "has a label `App`. An app is named by `app == web`"),
            ("name == web", "An app is named by `app == web`"),
            ("app == jobs", "the app of that name is `app == jobs and namespace == shop`"),
            ("app == none", "there is no such app yet"),
            ("tier == back", "no app in your sight is so"),
        ] {
            let said = unmet_by_apps(
                &spec(&format!("app = \"db\"\nallow = {{ from = [\"{from}\"] }}\n")),
                &apps,
            );
            assert!(said.len() == 1 && said[0].contains(told), "{from}: {said:?}");
        }
        let fine = "app = \"db\"\nbefore = [\"migrate\"]\nallow = { from = [\"front\", \"tier\", \"app == web\", \"!gpu\", \"app in [web, x]\", \"namespace == shop\", \"0.0.0.0/0\"] }\n";
        let fine = fine.replace("\"front\", ", "");
        assert_eq!(unmet_by_apps(&spec(&fine), &apps), [""; 0]);
        let said = unmet_by_apps(&spec("app = \"db\"\nbefore = [\"nightly\", \"none\"]\n"), &apps);
        assert!(
            said[0].contains("never done") && said[1].contains("no app of that name"),
            "{said:?}"
        );
    }

    #[test]
    fn conditions_that_no_node_meets_are_told_with_what_nodes_have() {
        let node = |name: &str, rack: &str| Node {
            name: name.into(),
            labels: [("node", name), ("rack", rack), ("arch", "amd64")]
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .into(),
            ..Node::default()
        };
        let nodes = [node("n1", "r1"), node("n2", "r2")];
        for (nodes_of, told) in [
            ("\"n1\"", "The node of that name is `node == n1`"),
            ("\"hostname == n1\"", "The node of that name is `node == n1`"),
            ("\"ingress\"", "`quelea label NODE ingress=yes` gives it to one"),
            ("\"disk == ssd\"", "`quelea label NODE disk=ssd` gives it to one"),
            ("\"rack == r9\"", "nodes have r1, r2"),
            ("\"node == n1\", \"node == n2\"", "`node in [n1, n2]` names several"),
        ] {
            let text = format!("app = \"db\"\npublish = [{{ port = 80, nodes = [{nodes_of}] }}]\n");
            let said = unmet_by_nodes(&spec(&text), &nodes);
            assert!(said.len() == 1 && said[0].contains(told), "{nodes_of}: {said:?}");
        }
        let said = "app = \"db\"\nplace = { require = [\"arch == x86_64\"], spread = [{ by = \"zone\" }, { by = \"node\" }] }\n";
        let said = unmet_by_nodes(&spec(said), &nodes);
        assert!(said.len() == 2 && said[0].ends_with("nodes have amd64"), "{said:?}");
        assert!(said[1].starts_with("`zone` is no label of any node"), "{said:?}");
        let fine = "app = \"db\"\nplace = { require = [\"rack != r9\", \"!gpu\", \"node in [n1, n9]\"] }\n";
        assert_eq!(unmet_by_nodes(&spec(fine), &nodes), [""; 0]);
    }
}
