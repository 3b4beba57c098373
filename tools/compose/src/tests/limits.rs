//! Inputs past a limit. The example `growth` measures what they cost.

use super::*;

/// `text` so many times, with `#` as its number.
fn many(count: usize, text: &str) -> String {
    (0..count).map(|number| text.replace('#', &number.to_string())).collect()
}

fn service(keys: &str) -> String {
    format!("services: {{ a: {{ image: i, {keys} }} }}")
}

fn object(kind: &str, name: &str, rest: &str) -> String {
    format!("---\n{{ apiVersion: v1, kind: {kind}, metadata: {{ name: {name} }}, {rest} }}\n")
}

fn pod(name: &str, container: &str) -> String {
    let spec = format!("spec: {{ containers: [{{ name: c, image: i, {container} }}] }}");
    object("Pod", &format!("{name}, labels: {{ app: {name}, all: x }}"), &spec)
}

fn error_of(text: &str) -> String {
    in_flock(text, &Flock::default(), &[]).map(drop).unwrap_err().to_string()
}

#[test]
fn a_refusal_is_short_and_states_its_limit() {
    let long = "a".repeat(200_000);
    let front =
        format!("spec: {{ selector: {{ all: x }}, ports: [{}] }}", many(2000, "{ port: 1 },"));
    for (text, wanted) in [
        (format!("services:\n  ? {long}\n  : {{ image: i }}"), "longer than 1024 bytes"),
        (format!("name: {long}\n{}", service("")), "longer than 1024 bytes"),
        (pod(&long, ""), "longer than 1024 bytes"),
        (service(&format!("user: {long}")), "`user` is longer than 4096 bytes"),
        (service(&format!("command: {long}")), "`command` is longer than 131072 bytes"),
        (service(&format!("environment: {{ A: {long} }}")), "settings of `a` take more than"),
        (service(&format!("ports: [{long}]")), "is not a valid port"),
        (service(&format!("labels: {{ {} }}", many(2001, "l#: x,"))), "more than 2000 entries"),
        (pod("a", &format!("args: [{}]", many(2001, "a,"))), "more than 2000 entries"),
        (
            service(&format!("user: '{}{}'", many(17, "${A:-"), many(17, "}"))),
            "more than 16 levels",
        ),
        (service(&many(1500, "key#: x,")), "\nand 1450 more"),
        (format!("services: {{}}\nx-a: [[{}]]", many(250_001, "[],")), "500000 punctuation"),
        (format!("{{\"services\": [{}1]}}", "1,".repeat(1_000_000)), "more than 1000000 values"),
        (many(200, &pod("p#", "")) + &object("Service", "s", &front), "more than 5000000 steps"),
    ] {
        let error = error_of(&text);
        assert!(error.contains(wanted) && error.len() < 5000, "{wanted}: {error:.300}");
    }
}

#[test]
fn notes_beyond_the_limit_still_refuse_the_file() {
    let keys = many(1600, "k#: x,");
    let text = pod("a", &keys) + &pod("b", &keys.replace('k', "l")) + &object("Other", "c", "");
    assert!(error_of(&text).contains("--force kinds"));
    assert_eq!(in_flock(&text, &Flock::default(), &["kinds"]).unwrap().notes.len(), 3002);
}

/// A search through all pods for each selector would exceed the budget.
#[test]
fn selectors_use_an_index() {
    let labels = many(20, "l#: x, ");
    let pods = pod("p#", "").replace("all: x", &labels);
    let policy = format!("spec: {{ podSelector: {{ matchLabels: {{ {labels} app: p# }} }} }}");
    let text = many(500, &(pods + &object("NetworkPolicy", "p#", &policy)));
    let done = in_flock(&text, &Flock::default(), &[]).unwrap();
    assert_eq!(done.spec("p499").allow.from, Some(Default::default()));
}

#[test]
fn a_mistake_in_a_spec_is_named_by_the_key_that_caused_it() {
    let ports = service(&format!("ports: [{}]", many(sched::spec::PUBLISH_MAX + 1, "'1#:80',")));
    for (text, wanted) in [
        (ports, "compose.yaml:1:35: `a` cannot run on Quelea: ports: "),
        (service("working_dir: srv"), "compose.yaml:1:41: `a` cannot run on Quelea: working_dir: "),
        (pod("a", "resources: { limits: { memory: 1 } }"), "resources.limits.memory: "),
    ] {
        let error = error_of(&text);
        assert!(
            error.contains(wanted) && !error.contains("[[") && !error.contains(" = "),
            "{error}"
        );
    }
}
