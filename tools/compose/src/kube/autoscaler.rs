//! HorizontalPodAutoscalers (`autoscaling/v1` and `v2`), as `[scale]` of their targets.

use compact::BTreeMap;
use sched::Spec;
use sched::spec::{Kind, Role, units};

use super::{Cx, Object};
use crate::note::Weight;
use crate::write::{Document, Table, Toml};
use crate::yaml::Node;

const KIND: &str = "HorizontalPodAutoscaler";
/// The target of an autoscaler without metrics, in Kubernetes.
const CPU_PERCENT_DEFAULT: u64 = 80;

/// Why an entry of `metrics` has no target in `[scale]`.
#[derive(Debug, thiserror::Error)]
enum MetricError {
    #[error("an unsupported metric is ignored; see `quelea app spec --help scale` for the targets")]
    Unsupported,
    #[error(
        "a Pods metric needs the pod annotation prometheus.io/port; add it, or set `metric` in \
         [scale]"
    )]
    NoPort,
    #[error("a memory target needs a memory limit on every container; set `limits.memory`")]
    NoMemoryLimit,
}

/// Runs after Ingress objects are translated: `min = 0` depends on a published host name.
pub(super) fn autoscalers(cx: &mut Cx<'_>, apps: &mut [(&Object<'_>, Document)]) {
    let index = cx.index;
    let mut by_name = BTreeMap::<(&str, String), Vec<usize>>::new();
    for (at, object) in index.workloads.iter().enumerate() {
        by_name.entry((&object.namespace, object.name.clone())).or_default().push(at);
    }
    for autoscaler in index.of_kind(KIND) {
        let target = |key| autoscaler.spec().get("scaleTargetRef")?.text_at(key);
        let named = target("name").and_then(|name| by_name.get(&(&autoscaler.namespace, name)));
        let kind = target("kind");
        let is_target =
            |at: &&usize| kind.as_ref().is_none_or(|it| *it == index.workloads[**at].kind);
        let found =
            named.into_iter().flatten().take_while(|_| index.budget.spend(1)).find(is_target);
        let problems = match found.and_then(|at| apps.get_mut(*at)) {
            Some((_, document)) if !index.budget.spend(document.size_bytes() / 4) => return,
            Some((object, document)) => apply(autoscaler.spec(), object, document),
            None => vec![
                "the autoscaler's target is not in the input files; add [scale] to that app".into(),
            ],
        };
        for text in problems {
            autoscaler.node.consume();
            cx.notes.add(Weight::Lacking, KIND, &autoscaler.name, &autoscaler.node.at, text);
        }
    }
}

/// Writes `[scale]` and returns what could not be translated.
fn apply(autoscaler: &Node, object: &Object<'_>, document: &mut Document) -> Vec<String> {
    // An invalid document is reported when all apps are checked.
    let Ok(spec) = Spec::parse(&document.text(), "") else { return Vec::new() };
    if spec.kind != Kind::Service {
        return vec![
            "only long-running replicated apps can be autoscaled, not DaemonSets or jobs".into(),
        ];
    }
    let has_host = spec.publish.iter().any(|publish| publish.web.is_some());
    let min = autoscaler.integer_at::<u64>("minReplicas").unwrap_or(1).max(u64::from(!has_host));
    let max = autoscaler.integer_at::<u64>("maxReplicas").unwrap_or(min).max(min).max(1);
    document.top.set("replicas", u64::from(spec.replicas).clamp(min, max));
    if spec.has_data() {
        return vec![
            "an app with a volume per replica is not autoscaled; change its replicas with `quelea \
             scale`"
                .into(),
        ];
    }
    let (mut targets, mut problems) = (Table::default(), Vec::new());
    let metrics = autoscaler.items_at("metrics");
    if metrics.is_empty() {
        let percent = autoscaler.integer_at::<u64>("targetCPUUtilizationPercentage");
        targets.set("cpu", format!("{}%", percent.unwrap_or(CPU_PERCENT_DEFAULT)));
    }
    for metric in metrics {
        match target(metric, object, &spec) {
            Ok((key, _)) if targets.get(key).is_some() => {
                problems
                    .push(format!("[scale] supports only one `{key}` target; the first is used"));
            }
            Ok((key, value)) => targets.set(key, value),
            Err(problem) => problems.push(problem.to_string()),
        }
    }
    if targets.is_empty() {
        problems
            .push("none of the metrics could be converted, so the app is not autoscaled".into());
        return problems;
    }
    let scale = document.table("scale");
    *scale = Table::default().with("min", min).with("max", max);
    scale.0.extend(targets.0);
    if let Some(seconds) =
        autoscaler.integer_at::<u64>("behavior.scaleDown.stabilizationWindowSeconds")
    {
        scale.set("down_after", units::show_duration(seconds.clamp(1, 86_400) * 1000));
    }
    problems
}

/// One entry of `metrics`, as a key of `[scale]` and its value.
fn target(
    metric: &Node,
    object: &Object<'_>,
    spec: &Spec,
) -> Result<(&'static str, Toml), MetricError> {
    if let Some(pods) = metric.get("pods") {
        let name = pods.text_at("metric.name").ok_or(MetricError::Unsupported)?;
        let milli = pods.at_path("target.averageValue").and_then(Node::milli);
        let port = object.pod_annotation("prometheus.io/port").ok_or(MetricError::NoPort)?;
        let path = object.pod_annotation("prometheus.io/path").unwrap_or_else(|| "/metrics".into());
        let table = Table::default().with("http", format!(":{port}{path}")).with("name", name);
        return Ok((
            "metric",
            table.with("target", Toml::milli(milli.ok_or(MetricError::Unsupported)?)).into(),
        ));
    }
    let resource = metric.get("resource").ok_or(MetricError::Unsupported)?;
    let utilization = resource
        .integer_at::<u64>("target.averageUtilization")
        .or_else(|| resource.integer_at::<u64>("targetAverageUtilization"));
    let average = resource.at_path("target.averageValue");
    let share = |part: u64, whole: u64| part.saturating_mul(100).div_ceil(whole.max(1));
    match resource.text_at("name").as_deref() {
        Some("cpu") => {
            let milli = average.and_then(Node::milli);
            let percent = utilization.or_else(|| Some(share(milli?, spec.cpu_milli())));
            Ok(("cpu", format!("{}%", percent.ok_or(MetricError::Unsupported)?).into()))
        }
        Some("memory") => {
            if spec.containers.iter().any(|c| c.role != Role::Init && c.memory_bytes.is_none()) {
                return Err(MetricError::NoMemoryLimit);
            }
            // Kubernetes' utilization is a share of the request, ours of the limit.
            let bytes = match utilization {
                Some(percent) => memory_request_bytes(object).saturating_mul(percent) / 100,
                None => average.and_then(Node::bytes).ok_or(MetricError::Unsupported)?,
            };
            let percent = share(bytes, spec.memory_bytes()).clamp(1, 100);
            Ok(("memory", format!("{percent}%").into()))
        }
        _ => Err(MetricError::Unsupported),
    }
}

/// The sum of the containers' memory requests; a missing request equals the limit.
fn memory_request_bytes(object: &Object<'_>) -> u64 {
    let request = |container: &Node| {
        let paths = ["resources.requests.memory", "resources.limits.memory"];
        paths.iter().find_map(|path| container.at_path(path)?.bytes())
    };
    let containers = object.template().map(|t| t.items_at("spec.containers")).unwrap_or_default();
    containers.iter().filter_map(request).fold(0, u64::saturating_add)
}
