//! The rules of Kubernetes' API server that concern several fields. Each adds one to a map's form.

use super::Form::{self, Rule};
use super::written;
use crate::kube::quantity;
use crate::yaml::Node;

fn field<'a>(map: &'a Node, key: &str) -> Option<&'a Node> {
    map.entries().iter().find(|(own, _)| own.name == key).map(|(_, node)| node)
}

fn text<'a>(map: &'a Node, key: &str) -> &'a str {
    field(map, key).and_then(written).unwrap_or_default()
}

pub(super) const fn toleration(form: &'static Form) -> Form {
    let test = |it: &Node| !text(it, "key").is_empty() || text(it, "operator") == "Exists";
    Rule(form, test, "without a `key`, write `operator: Exists`")
}

pub(super) const fn divisor(form: &'static Form) -> Form {
    let test = |it: &Node| {
        let is_cpu = text(it, "resource").ends_with("cpu");
        let units = if is_cpu { "1m" } else { "1k 1M 1G 1T 1P 1E 1Ki 1Mi 1Gi 1Ti 1Pi 1Ei" };
        ["", "0", "1"].into_iter().chain(units.split(' ')).any(|unit| unit == text(it, "divisor"))
    };
    Rule(form, test, "the `divisor` has to be 1, 1m for CPU, or a unit such as 1Mi for memory")
}

pub(super) const fn nfs(form: &'static Form) -> Form {
    let test = |it: &Node| !text(it, "server").is_empty() && text(it, "path").starts_with('/');
    Rule(form, test, "it needs a `server` and an absolute `path`")
}

pub(super) const fn metric(form: &'static Form) -> Form {
    let test = |it: &Node| {
        let value = field(it, "target").and_then(|it| quantity::value(text(it, "averageValue")));
        let is_memory = text(it, "name") == "memory";
        value.is_none_or(|value| value > 0.0 && (!is_memory || value.fract() == 0.0))
    };
    Rule(form, test, "`averageValue` has to be above 0, and for memory a whole number of bytes")
}

pub(super) const fn service(form: &'static Form) -> Form {
    let test = |it: &Node| {
        field(it, "ports").is_some_and(|ports| !ports.items().is_empty())
            || text(it, "clusterIP") == "None"
            || text(it, "type") == "ExternalName"
    };
    Rule(form, test, "a Service needs `ports`")
}

pub(super) const fn port_range(form: &'static Form) -> Form {
    let test = |it: &Node| {
        let [first, last] = ["port", "endPort"].map(|key| quantity::value(text(it, key)));
        last.is_none() || first <= last
    };
    Rule(form, test, "`endPort` is below `port`")
}

pub(super) const fn path(form: &'static Form) -> Form {
    let test = |it: &Node| {
        !text(it, "path").is_empty() || !matches!(text(it, "pathType"), "Prefix" | "Exact")
    };
    Rule(form, test, "this `pathType` needs a `path`")
}
