//! PodDisruptionBudgets.

use super::*;

fn workload(kind: &str, name: &str, replicas: &str) -> String {
    format!(
        "---\napiVersion: apps/v1\nkind: {kind}\nmetadata: {{ name: {name} }}\n\
         spec: {{ {replicas} template: {{ metadata: {{ labels: {{ role: {name} }} }}, \
         spec: {{ containers: [{{ name: c, image: i }}] }} }} }}\n"
    )
}

/// `web` with five replicas, `db` with three, and budgets, each a version and a spec.
fn manifest(budgets: &[(&str, &str)]) -> String {
    let mut text = workload("Deployment", "web", "replicas: 5,");
    text += &workload("StatefulSet", "db", "replicas: 3,");
    for (n, (version, spec)) in budgets.iter().enumerate() {
        text += &format!(
            "---\napiVersion: policy/{version}\nkind: PodDisruptionBudget\n\
             metadata: {{ name: b{n} }}\nspec: {{ {spec} }}\n"
        );
    }
    text
}

#[track_caller]
fn check(budgets: &[(&str, &str)], wanted: [Option<u32>; 2], note: &str) {
    let done = converted(&[("all.yaml", &manifest(budgets))]);
    assert_eq!(["web", "db"].map(|app| done.spec(app).disruption_budget()), wanted);
    let notes = done.notes_text();
    assert!(notes.contains(note), "{notes}");
    assert_eq!(notes.contains("PodDisruptionBudget"), !note.is_empty(), "{notes}");
}

fn of_web(keys: &str) -> String {
    format!("{keys}, selector: {{ matchLabels: {{ role: web }} }}")
}

#[test]
fn a_budget_becomes_disruption() {
    for version in ["v1", "v1beta1"] {
        for (keys, budget) in [
            ("minAvailable: 4", 1),
            ("minAvailable: 50%", 2),
            ("maxUnavailable: '2', minAvailable: null", 2),
            ("maxUnavailable: 50%, unhealthyPodEvictionPolicy: AlwaysAllow", 3),
        ] {
            check(&[(version, &of_web(keys))], [Some(budget), None], "");
        }
    }
    let others = "minAvailable: 2, \
        selector: { matchExpressions: [{ key: role, operator: NotIn, values: [web] }] }";
    check(&[("v1", others)], [None, Some(1)], "");
    check(&[("v1", &of_web("maxUnavailable: 0"))], [Some(0), None], "lets no replica stop");
}

#[test]
fn a_budget_that_does_not_fit_one_app_gets_a_note() {
    let all = "minAvailable: 7, selector: {}";
    check(&[("v1", all)], [Some(1), Some(1)], "(b0): selects several workloads");
    check(&[("v1beta1", all)], [None, None], "matches no workload");
    check(&[("v1", "minAvailable: 1")], [None, None], "matches no workload");
    for keys in ["minAvailable: 1, maxUnavailable: 1", "minAvailable: ~"] {
        check(&[("v1", &of_web(keys))], [None, None], "set either");
    }
    let [strict, loose] = ["minAvailable: 4", "maxUnavailable: 3"].map(of_web);
    for [first, second] in [[&strict, &loose], [&loose, &strict]] {
        check(&[("v1", first), ("v1", second)], [Some(1), None], "(web): several budgets");
    }
    let daemon = manifest(&[("v1", all)]) + &workload("DaemonSet", "agent", "");
    let done = converted(&[("all.yaml", &daemon)]);
    assert_eq!(done.spec("agent").disruption, None);
    assert!(done.notes_text().contains("does not apply to DaemonSets"));
}

#[test]
fn older_nodes_get_the_specs_without_budgets() {
    let text = manifest(&[("v1", &of_web("minAvailable: 4"))]);
    let old = in_flock(&text, &Flock { lacks_budgets: true, ..Flock::default() }, &[]).unwrap();
    let [without, new] = [&manifest(&[]), &text].map(|it| in_flock(it, &Flock::default(), &[]));
    assert_eq!(old.apps[0].text, without.unwrap().apps[0].text);
    assert!(old.notes_text().contains("before 0.6"), "{}", old.notes_text());
    assert_eq!(old.spec("web").template(), new.unwrap().spec("web").template());
}

#[test]
fn a_stored_budget_applies_to_a_workload_that_is_run_alone() {
    let all = converted(&[("all.yaml", &manifest(&[("v1", &of_web("minAvailable: 80%"))]))]);
    let stored = all.objects.into_iter().filter(|it| it.app.is_none()).collect();
    let web = workload("Deployment", "web", "replicas: 10,");
    let request = Request { stored, ..request(&["web.yaml"]) };
    let done = convert(&Memory::new(&[("web.yaml", &web)]), &request).unwrap();
    assert_eq!(done.spec("web").disruption_budget(), Some(2));
}
