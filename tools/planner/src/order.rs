//! The order in which apps stop.

use crate::App;

fn needs(app: &App, other: &App) -> bool {
    let is_listed = app.spec.as_ref().is_some_and(|it| it.before.contains(&other.submission.app));
    // Any app may use a further name of its dependency.
    app.submission.namespace == other.submission.namespace
        && (is_listed || (app.has_pods() && !other.has_pods()))
}

/// Groups the names of apps for stopping: none is in an earlier group than an app that depends on
/// it. Apps in a cycle are in one group.
#[must_use]
pub fn stop_order(mut apps: Vec<&App>) -> Vec<Vec<String>> {
    let mut groups = Vec::new();
    while !apps.is_empty() {
        let needed = Vec::from_iter(apps.iter().map(|it| apps.iter().any(|app| needs(app, it))));
        let (is_cycle, mut needed) = (!needed.contains(&false), needed.into_iter());
        let group = apps.extract_if(.., |_| is_cycle || needed.next() == Some(false));
        groups.push(group.map(|app| app.name.clone()).collect());
    }
    groups
}
