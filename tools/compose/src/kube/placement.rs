//! Node selectors, affinity, tolerations and priority of a pod template, as `[place]`.

use compact::BTreeSet;
use sched::spec::PRIORITY_MAX;

use super::index::{Index, Selector};
use super::{Cx, Object, texts};
use crate::app;
use crate::load::is_true;
use crate::note::Weight;
use crate::write::{Document, Table, Toml};
use crate::yaml::Node;

/// The keys of a pod that this module reads.
pub(super) const KEYS: [&str; 7] = [
    "affinity",
    "nodeName",
    "nodeSelector",
    "preemptionPolicy",
    "priority",
    "priorityClassName",
    "tolerations",
];
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
const HOSTNAME: &str = "kubernetes.io/hostname";
/// Priorities up to this magnitude keep their value.
const PRIORITY_EXACT_MAX: i64 = 100;

/// Why a required affinity is not translated.
#[derive(Debug, thiserror::Error)]
pub(super) enum AffinityError {
    #[error(
        "only node affinity with a single term of `matchExpressions` is converted; set `require` \
         in [place]"
    )]
    NodeTerms,
    #[error(
        "pod affinity is ignored for a DaemonSet, which runs on every node that matches \
             `require`"
    )]
    Daemon,
    #[error(
        "`namespaceSelector` is not supported; name the namespaces in `with` or `apart` in [place]"
    )]
    NamespaceSelector,
    #[error(
        "the affinity term selects no pods in the input files; set `with` or `apart` in [place]"
    )]
    NoPods,
}

/// One workload among the objects of a translation.
struct Workload<'a> {
    object: &'a Object<'a>,
    pod: &'a Node,
    index: &'a Index<'a>,
}

pub(super) fn translate(cx: &mut Cx<'_>, object: &Object<'_>, document: &mut Document) {
    let Some(pod) = object.template().and_then(|template| template.get("spec")) else { return };
    let (workload, place) = (Workload { object, pod, index: cx.index }, document.table("place"));
    for (key, value) in texts(pod.get("nodeSelector")) {
        if let Some(label) = node_label(&key) {
            place.push("require", format!("{label} == {value}"));
        }
    }
    if let Some(node) = pod.text_at("nodeName") {
        place.push("require", format!("node == {node}"));
    }
    for (key, value) in pod.get("affinity").map(Node::entries).unwrap_or_default() {
        if let Some(preferred) = value.get(PREFERRED) {
            preferred.consume();
            // Pods are spread over racks and nodes anyway.
            cx.needless("affinity: preferred");
        }
        let Some(required) = value.get(REQUIRED) else { continue };
        let mut pod_affinity = |key| {
            let terms = required.items().iter();
            terms.filter_map(|term| workload.affinity(cx, key, term, place).err()).collect()
        };
        let problems: Vec<AffinityError> = match key.name.as_str() {
            "podAffinity" => pod_affinity("with"),
            "podAntiAffinity" => pod_affinity("apart"),
            _ => node_affinity(required, place).err().into_iter().collect(),
        };
        for problem in problems {
            required.consume();
            let name = format!("affinity: {}", key.name);
            cx.notes.add(Weight::Lacking, &name, &object.name, &key.at, problem.to_string());
        }
    }
    tolerations(cx, pod, place);
    workload.priority(cx, place);
}

/// The name that a well-known node label has here. `None`: every node satisfies it.
fn node_label(key: &str) -> Option<&str> {
    match key {
        "kubernetes.io/os" | "beta.kubernetes.io/os" => None,
        "kubernetes.io/arch" | "beta.kubernetes.io/arch" => Some("arch"),
        HOSTNAME => Some("node"),
        key => Some(key),
    }
}

pub(super) fn node_affinity(required: &Node, place: &mut Table) -> Result<(), AffinityError> {
    let [term] = required.items_at("nodeSelectorTerms") else {
        return Err(AffinityError::NodeTerms);
    };
    for expression in term.items_at("matchExpressions") {
        let key = expression.text_at("key").unwrap_or_default();
        let Some(label) = node_label(&key) else {
            expression.consume();
            continue;
        };
        let values = expression.strings_at("values");
        let each = |sign: &str| values.iter().map(|v| format!("{label} {sign} {v}")).collect();
        let conditions: Vec<String> = match expression.text_at("operator").as_deref() {
            Some("In") => vec![one_of(label, values.iter().map(String::as_str))],
            Some("NotIn") => each("!="),
            Some("Gt") => each(">"),
            Some("Lt") => each("<"),
            Some("Exists") => vec![label.to_owned()],
            Some("DoesNotExist") => vec![format!("!{label}")],
            _ => return Err(AffinityError::NodeTerms),
        };
        conditions.into_iter().for_each(|condition| place.push("require", condition));
    }
    if term.items_at("matchFields").is_empty() { Ok(()) } else { Err(AffinityError::NodeTerms) }
}

fn one_of<'a>(label: &str, values: impl IntoIterator<Item = &'a str>) -> String {
    match values.into_iter().collect::<Vec<_>>().as_slice() {
        [value] => format!("{label} == {value}"),
        values => format!("{label} in [{}]", values.join(", ")),
    }
}

fn tolerations(cx: &mut Cx<'_>, pod: &Node, place: &mut Table) {
    let mut entries = BTreeSet::new();
    for toleration in pod.items_at("tolerations") {
        let text = |key| toleration.text_at(key).filter(|text| !text.is_empty());
        match (text("key"), text("value")) {
            // Kubernetes sets these taints itself; no node here has them.
            (Some(key), _) if key.contains(".kubernetes.io/") => cx.needless("tolerations"),
            (Some(key), Some(value)) => drop(entries.insert(format!("{key}={value}"))),
            (key, _) => drop(entries.insert(key.unwrap_or_else(|| "*".into()))),
        }
    }
    entries.into_iter().for_each(|entry| place.push("tolerate", entry));
}

/// Maps a Kubernetes priority (up to 2 × 10⁹) into the range of a spec. The mapping is fixed and
/// never inverts an order, so files that are translated apart agree.
fn scaled_priority(value: i64) -> i64 {
    if value.unsigned_abs() <= PRIORITY_EXACT_MAX.unsigned_abs() {
        return value;
    }
    let decades = (value.unsigned_abs() as f64 / PRIORITY_EXACT_MAX as f64).log10();
    let magnitude = PRIORITY_EXACT_MAX + (decades * 100.0).ceil() as i64;
    value.signum() * magnitude.min(i64::from(PRIORITY_MAX))
}

impl Workload<'_> {
    /// One required term. Pod labels are not translated, so the entry names the matching apps.
    fn affinity(
        &self,
        cx: &mut Cx<'_>,
        key: &str,
        term: &Node,
        place: &mut Table,
    ) -> Result<(), AffinityError> {
        let selected = self.selected(term)?;
        let topology = term.text_at("topologyKey").unwrap_or_else(|| HOSTNAME.into());
        let is_self = matches!(selected[..], [only] if std::ptr::eq(only.node, self.object.node));
        let is_unique = key == "apart" && is_self && topology == HOSTNAME;
        match (self.object.kind == "DaemonSet", is_unique) {
            (true, true) => return Ok(()),
            (true, false) => return Err(AffinityError::Daemon),
            (false, true) => {
                place.set("unique", "host");
                return Ok(());
            }
            (false, false) => {}
        }
        let names: BTreeSet<String> = selected.iter().map(|o| app::name(&o.name)).collect();
        let namespaces: BTreeSet<&str> = selected.iter().map(|o| o.namespace.as_str()).collect();
        let is_local = namespaces.iter().all(|namespace| *namespace == self.object.namespace);
        let by_name = one_of("app", names.iter().map(String::as_str));
        let apps = match names.first() {
            Some(name) if is_local && names.len() == 1 => name.clone(),
            _ if is_local => by_name,
            _ => format!("{by_name} and {}", one_of("namespace", namespaces)),
        };
        if topology == HOSTNAME {
            place.push(key, apps);
        } else {
            let text =
                format!("nodes need the label `{topology}`; set it with `quelea node label`");
            cx.notes.add(Weight::Lacking, "topologyKey", &self.object.name, &term.at, text);
            place.push(key, Table::default().with("apps", apps).with("by", topology));
        }
        Ok(())
    }

    /// The workloads whose pods a term selects; at least one.
    fn selected(&self, term: &Node) -> Result<Vec<&Object<'_>>, AffinityError> {
        let mut namespaces = BTreeSet::from_iter(term.strings_at("namespaces"));
        let any_namespace = match term.get("namespaceSelector").filter(|node| !node.is_null()) {
            Some(selector) if !selector.entries().is_empty() => {
                return Err(AffinityError::NamespaceSelector);
            }
            selector => selector.is_some(),
        };
        if namespaces.is_empty() {
            namespaces.insert(self.object.namespace.clone());
        }
        let selector = Selector::new(term.get("labelSelector").ok_or(AffinityError::NoPods)?);
        let selected = match any_namespace {
            true => self.index.select(None, &selector),
            false => {
                namespaces.iter().flat_map(|it| self.index.select(Some(it), &selector)).collect()
            }
        };
        // The caller copies their names.
        self.index.budget.spend(4 * selected.len());
        let selected = Vec::from_iter(selected.into_iter().map(|at| self.index.workloads[at]));
        if selected.is_empty() {
            return Err(AffinityError::NoPods);
        }
        Ok(selected)
    }

    fn priority(&self, cx: &mut Cx<'_>, place: &mut Table) {
        let (name, at) = (self.pod.text_at("priorityClassName"), &self.pod.at);
        let name = name.filter(|name| !name.is_empty());
        let classes = self.index.of_kind("PriorityClass").iter().copied();
        let mut classes = classes.take_while(|_| self.index.budget.spend(1));
        let class = match &name {
            Some(name) => self.index.find_global("PriorityClass", name),
            None => classes.find(|class| is_true(class.node, "globalDefault")),
        };
        let value =
            self.pod.integer_at::<i64>("priority").or_else(|| class?.node.integer_at("value"));
        let mut note = |weight, key, text: String| {
            cx.notes.add(weight, key, &self.object.name, at, text);
        };
        let priority = match (name.as_deref(), value) {
            (Some("system-node-critical"), _) => i64::from(PRIORITY_MAX),
            (Some("system-cluster-critical"), _) => i64::from(PRIORITY_MAX) - 1,
            (_, Some(value)) => {
                let scaled = scaled_priority(value);
                if scaled != value {
                    let text = format!(
                        "priority {value} becomes {scaled}: Quelea's priorities range from -1000 \
                 to 1000"
                    );
                    note(Weight::Differs, "priority", text);
                }
                scaled
            }
            (Some(name), None) => {
                let text = format!(
                    "PriorityClass `{name}` is not in the input files; set `priority` in [place]"
                );
                return note(Weight::Lacking, "priorityClassName", text);
            }
            (None, None) => 0,
        };
        let policy = self.pod.text_at("preemptionPolicy");
        let policy = policy.or_else(|| class?.node.text_at("preemptionPolicy"));
        if policy.as_deref() == Some("Never") {
            let text = "`preemptionPolicy: Never` is not supported; a pod can always preempt \
                 pods of a lower priority";
            note(Weight::Differs, "preemptionPolicy", text.into());
        }
        if priority != 0 {
            place.set("priority", Toml::Signed(priority));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::scaled_priority;

    #[test]
    fn priorities_keep_their_order_and_fit_the_range() {
        let values = [i64::MIN, -1000, -10, 0, 100, 101, 1000, 1_000_000, 1_000_000_000, i64::MAX];
        assert_eq!(
            values.map(scaled_priority),
            [-1000, -200, -10, 0, 100, 101, 200, 500, 800, 1000]
        );
    }
}
