//! Each field of Compose, and of Kubernetes' PodSpec and Service, set alone to a value that is not
//! its default: it changes the result, gets a note, or is listed as without meaning.
//!
//! In the lists, `NAME < PARENTS = YAML` defines a place for fields. The YAML takes the `@` of each
//! parent, and has an `@` of its own. The indented lines below it have fields, separated by `|`:
//!
//! - `key: value` is put at the `@`;
//! - `old -> new` changes a field that the place needs;
//! - a leading `~` says that the field has no meaning here, and has to change nothing.
//!
//! A field that gets a note as a whole stands for the fields below it.

use super::*;

const FILES: [(&str, &str); 7] = [
    ("a.env", "A='1'"),
    ("b.env", "A=2"),
    ("base.yaml", "services: { one: { user: one }, two: { user: two } }"),
    ("other.yaml", "services: { one: { user: other } }"),
    ("part.yaml", "services: { part: { image: 'i${A:-}', volumes: ['./d:/d'] } }"),
    ("more.yaml", "services: { more: { image: i } }"),
    ("text", "x"),
];

/// All that a user gets from a file, without positions.
fn outcome(text: &str) -> Result<String, Error> {
    let text = text.replace('@', "");
    let files = Memory::new(&[&FILES[..], &[("compose.yaml", &*text)]].concat());
    let request = Request { force: ["all".to_owned()].into(), ..request(&["compose.yaml"]) };
    let done = convert(&files, &request)?;
    let specs = Vec::from_iter(done.apps.iter().map(|app| &app.text));
    let values = Vec::from_iter(done.values.iter().map(|value| &value.bytes));
    let shares = Vec::from_iter(done.shares.iter().map(|it| (it, &it.user, &it.password)));
    Ok(format!(
        "{}{:?}",
        done.notes_text(),
        (specs, values, shares, &done.builds, &done.pull_policies)
    ))
}

/// What is wrong with a field, if anything.
fn fault(place: &str, field: &str) -> Option<String> {
    let (is_inert, field) = (field.starts_with('~'), field.trim_start_matches('~'));
    let text = match field.split_once(" -> ") {
        Some((old, _)) if place.matches(old).count() != 1 => return Some("no unique match".into()),
        Some((old, new)) => place.replace(old, new),
        None => place.replace('@', field),
    };
    match (outcome(place), outcome(&text)) {
        (Err(error), _) | (_, Err(error)) => Some(error.to_string()),
        (Ok(old), Ok(new)) if is_inert => (old != new).then(|| format!("has an effect: {new}")),
        (Ok(old), Ok(new)) => (old == new).then(|| "is ignored silently".into()),
    }
}

fn check(list: &str) {
    let (mut places, mut name) = (BTreeMap::from([("top", vec!["@".to_owned()])]), "top");
    let mut faults = Vec::new();
    for line in list.lines().filter(|line| !line.is_empty()) {
        let mut fields = line;
        if !line.starts_with(' ') {
            let (head, yaml) = line.split_once(" = ").unwrap();
            let (own, parents) = head.split_once(" < ").unwrap();
            let parents = parents.split(' ').flat_map(|parent| &places[parent]);
            let texts = parents.map(|parent| parent.replace('@', yaml)).collect();
            places.insert(own, texts);
            // Each place also reports a key that no reader knows. One with a `*` has no fixed keys.
            (name, fields) = (own, if own.ends_with('*') { "" } else { "futureKey: { inner: 1 }" });
        }
        for field in fields.split('|').map(str::trim).filter(|field| !field.is_empty()) {
            let found = places[name].iter().filter_map(|place| fault(place, field));
            faults.extend(found.map(|fault| format!("{name}: `{field}` {fault}")));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn no_field_of_compose_is_ignored_silently() {
    check(include_str!("fields/compose.txt"));
}

#[test]
fn no_field_of_a_pod_or_a_service_is_ignored_silently() {
    check(include_str!("fields/kubernetes.txt"));
}

#[test]
fn an_unread_key_is_named_with_its_path_and_service() {
    let done =
        of("  a: &a\n    image: i\n    healthcheck: { test: t, retrys: 3, x-own: 1 }\n  b: *a");
    assert_eq!(done.notes_text(), "healthcheck.retrys (a, b): not supported here, and ignored\n");
    assert_eq!(done.notes[0].at.to_string(), "compose.yaml:4:29");
    let keys = Vec::from_iter((0..1000).map(|index| format!("k{index}: 1"))).join(", ");
    assert_eq!(of(&format!("  a: {{ image: i, logging: {{ {keys} }} }}")).notes.len(), 201);
}
