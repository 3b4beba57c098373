//! Hooks, the order of replicas, and strict names.

use sched::spec::{Amount, Check, Order};

use super::*;

const HOOKS: &str = "ports: [{ name: admin, containerPort: 81 }], lifecycle: { \
    postStart: { httpGet: { port: admin, path: /up } }, preStop: { sleep: { seconds: 7 } } }";

fn workload(kind: &str, keys: &str, image: &str, container: &str) -> String {
    format!(
        "apiVersion: apps/v1\nkind: {kind}\nmetadata: {{ name: db }}\nspec: {{ {keys} \
         template: {{ spec: {{ containers: [{{ name: c, image: {image}, {container} }}] }} }} }}\n"
    )
}

fn spec_in(text: &str, flock: &Flock, force: &[&str]) -> (sched::Spec, String) {
    let done = in_flock(text, flock, force).unwrap();
    (done.spec("db"), done.notes_text())
}

#[test]
fn a_stateful_set_is_ordered() {
    for (kind, keys, ordered) in [
        ("StatefulSet", "", Order::Always),
        ("StatefulSet", "podManagementPolicy: OrderedReady,", Order::Always),
        ("StatefulSet", "podManagementPolicy: Parallel,", Order::Updates),
        ("Deployment", "", Order::Never),
    ] {
        let (spec, notes) = spec_in(&workload(kind, keys, "i", ""), &Flock::default(), &[]);
        assert_eq!((spec.ordered, spec.strict_names, &*notes), (ordered, true, ""), "{keys}");
        assert_eq!(spec.update.max_unavailable == Amount::Count(1), kind == "StatefulSet");
    }
}

#[test]
fn the_hooks_of_a_manifest_are_converted() {
    let (spec, notes) = spec_in(&workload("Deployment", "", "i", HOOKS), &Flock::default(), &[]);
    let container = &spec.containers[0];
    assert_eq!(container.post_start[0].action, Some(Check::Http { port: 81, path: "/up".into() }));
    assert_eq!((container.pre_stop[0].sleep_ms, &*notes), (7_000, ""));
    // Unlike a probe's command, a hook's has no variables expanded.
    let exec =
        "env: [{ name: A, value: b }], lifecycle: { preStop: { exec: { command: [x, $(A)] } } }";
    let (spec, _) = spec_in(
        &workload("Deployment", "", "i", &exec.replace("$(A)", "'$(A)'")),
        &Flock::default(),
        &[],
    );
    let argv = vec!["x".to_owned(), "$(A)".to_owned()];
    assert_eq!(spec.containers[0].pre_stop[0].action, Some(Check::Exec { argv }));
}

#[test]
fn the_hooks_of_a_compose_file_are_converted() {
    let done = of(
        "  db:\n    image: i\n    post_start:\n      - { command: 'chown \"a b\" /data', user: root }\n\
         \x20   pre_stop:\n      - { command: [flush], working_dir: /d, environment: [A=1] }\n\
         \x20     - { command: [bye], environment: { B: 2 } }\n",
    );
    let spec = done.spec("db");
    let (start, stop) = (&spec.containers[0].post_start, &spec.containers[0].pre_stop);
    let argv = ["chown", "a b", "/data"].map(String::from).to_vec();
    assert_eq!((&start[0].action, &*start[0].user), (&Some(Check::Exec { argv }), "root"));
    assert_eq!((&*stop[0].workdir, &*stop[0].env["A"], &*stop[1].env["B"]), ("/d", "1", "2"));
    assert!(spec.strict_names && !done.notes_text().contains("pre_stop"));
}

#[test]
fn an_upgrade_replaces_no_pod_of_a_file_with_hooks() {
    let text = |image| workload("StatefulSet", "", image, HOOKS);
    let (old, notes) =
        spec_in(&text("i"), &Flock { lacks_lifecycle: true, ..Flock::default() }, &[]);
    assert!(notes.contains("pre_stop") && notes.contains("the order of replicas"), "{notes}");
    assert!(old.demands().is_empty() && old.ordered == Order::Never && !old.strict_names);

    let flock = Flock { specs: vec![old.clone()], ..Flock::default() };
    let (again, notes) = spec_in(&text("i"), &flock, &[]);
    assert_eq!((again.template(), again.ordered), (old.template(), Order::Always));
    assert!(notes.contains("its hooks do not run. `--force reconvert`"), "{notes}");
    for (image, force) in [("i", &["reconvert"][..]), ("newer", &[])] {
        let (new, _) = spec_in(&text(image), &flock, force);
        assert!(new.strict_names && new.containers[0].pre_stop.len() == 1);
    }
}

#[test]
fn a_hook_that_is_added_to_a_deployed_file_applies() {
    let (plain, _) = spec_in(&workload("Deployment", "", "i", ""), &Flock::default(), &[]);
    let flock = Flock { specs: vec![plain], ..Flock::default() };
    let (spec, _) = spec_in(&workload("Deployment", "", "i", HOOKS), &flock, &[]);
    assert_eq!(spec.containers[0].pre_stop.len(), 1);
}

#[test]
fn files_have_the_mode_of_kubernetes_unless_that_would_replace_the_pods() {
    let text = |image: &str| {
        format!(
            "{{ apiVersion: v1, kind: ConfigMap, metadata: {{ name: m }}, data: {{ k: v }} }}\n---\n\
             {{ apiVersion: apps/v1, kind: Deployment, metadata: {{ name: db }}, spec: {{ template: {{ spec: {{\n  \
             volumes: [{{ name: v, configMap: {{ name: m }} }}], containers: [{{ name: c, image: {image},\n  \
             volumeMounts: [{{ name: v, mountPath: /m }}] }}] }} }} }} }}"
        )
    };
    let mode = |spec: &sched::Spec| spec.containers[0].configs[0].mode;
    let (mut old, _) = spec_in(&text("i"), &Flock::default(), &[]);
    assert_eq!(mode(&old), 0o644);
    old.containers.iter_mut().for_each(|it| it.configs[0].mode = 0o444);
    let flock = Flock { specs: vec![old], ..Flock::default() };
    assert_eq!(["i", "j"].map(|image| mode(&spec_in(&text(image), &flock, &[]).0)), [0o444, 0o644]);
}
