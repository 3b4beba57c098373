//! The problems of an app that `quelea why` adds to its placement.

use super::{Cluster, limits, path_condition};

/// The reached limits that one alert or `quelea why` lists.
pub(crate) const LIMITS_MAX: usize = 6;

/// The broken paths that one alert lists.
pub(crate) const PATHS_MAX: usize = 4;

/// Lines for `quelea why` about failed runs, reached limits, and closed ports of an app's nodes.
pub(super) fn problems(cluster: &Cluster, namespace: &str, app: &str) -> Vec<String> {
    let pods = || cluster.sched.claims_of(namespace, app, None);
    let mut lines =
        Vec::from_iter(cluster.sched.run_problem(namespace, app, cluster.clock.wall_ms()));
    if !lines.is_empty() {
        let failed = pods().filter(|pod| pod.state == sched::ClaimState::Broken);
        lines.extend(failed.map(|pod| format!("  on {}: {}", pod.node, pod.reason)));
    }
    let paths = cluster.sched.broken_paths().iter();
    let paths = paths.filter(|path| pods().any(|pod| path.peer_of(&pod.node).is_some()));
    lines.extend(paths.take(PATHS_MAX).map(|path| path_condition(path, cluster).to_string()));
    let name = format!("{namespace}/{app}");
    let reached = limits::reached(cluster).into_iter().filter(|it| it.app == Some(&name));
    lines.extend(reached.take(LIMITS_MAX).map(|it| it.to_string()));
    lines
}
