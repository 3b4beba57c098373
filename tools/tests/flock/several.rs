//! Several specs as one change, and the output for scripts: JSON, exit codes and history.

use serde_json::Value;

use crate::support::{Flock, hello_spec};

fn spec(app: &str, more: &str) -> String {
    hello_spec(1, more).replacen("\"hello\"", &format!("\"{app}\""), 1)
}

fn parse(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Returns each app with one field of its outcome.
fn each(outcomes: &Value, field: &str) -> Vec<(String, Value)> {
    let outcomes = outcomes.as_array().unwrap().iter();
    outcomes.map(|o| (o["app"].as_str().unwrap().to_owned(), o[field].clone())).collect()
}

#[test]
fn directory_is_validated_as_a_whole_before_submission() {
    let flock = Flock::up("several", 1);
    std::fs::create_dir(flock.dir.join("specs")).unwrap();
    let dir = flock.dir.join("specs").display().to_string();
    let port = "[[publish]]\nport = 8099\nto = 8080\n";
    flock.file("specs/a.toml", &spec("first", ""));
    flock.file(
        "specs/b.toml",
        &spec("second", "").replace("image = \"hello\"", "image = \"none:1\""),
    );
    flock.file("specs/c.toml", &spec("third", port));
    flock.file("specs/README", "");

    let wrong = flock.say(&["run", &dir]);
    assert!(wrong.code == 1 && wrong.err.contains("b.toml: "), "{wrong:?}");
    assert!(
        wrong.err.contains("nothing was submitted") && wrong.err.contains("README"),
        "{wrong:?}"
    );
    assert_eq!(flock.json(&["ps"])["apps"].as_array().unwrap().len(), 0);

    flock.file("specs/b.toml", &spec("second", ""));
    let plan = flock.json(&["plan", &dir]);
    assert_eq!(each(&plan, "is_new").len(), 3);
    let told = flock.json(&["run", &dir]);
    let names = ["first", "second", "third"];
    let all = |value: &str| names.map(|name| (name.to_owned(), Value::from(value))).to_vec();
    assert_eq!(each(&told, "outcome"), all("served"), "{told}");
    let again = flock.json(&["run", &dir]);
    assert_eq!(each(&again, "outcome"), all("unchanged"), "{again}");
    assert_eq!(each(&again, "generation"), names.map(|name| (name.to_owned(), 1.into())));

    // An app takes the port that a later app of the same change releases.
    let (first, third) = (spec("first", port), spec("third", ""));
    let files = [flock.file("a.toml", &first), flock.file("c.toml", &third)];
    let moved = flock.json(&["run", &files[0], &files[1]]);
    assert_eq!(each(&moved, "outcome").len(), 2, "{moved}");
    assert!(each(&moved, "outcome").iter().all(|(_, outcome)| outcome == "served"), "{moved}");
    // A port conflict with an app outside the change stops the whole change.
    let files = [
        flock.file("b.toml", &spec("second", port)),
        flock.file("c.toml", &third.replace("0.05", "0.06")),
    ];
    let refused = flock.say(&["run", &files[0], &files[1]]);
    assert!(refused.code == 1 && refused.err.contains("published by default/first"), "{refused:?}");
    assert!(!flock.ok(&["spec", "third"]).contains("0.06"));
}

#[test]
fn outcomes_are_reported_as_json_and_exit_codes() {
    let flock = Flock::up("outcomes", 1);
    let file = |more: &str| flock.file("hello.toml", &hello_spec(1, more));
    let told = |args: &[&str]| {
        let said = flock.say(&[args, &["-o", "json"]].concat());
        let outcome = parse(&said.out);
        (said.code, outcome["outcome"].as_str().unwrap().to_owned(), outcome["generation"].clone())
    };
    let is =
        |code: i32, outcome: &str, generation: u64| (code, outcome.to_owned(), generation.into());
    assert_eq!(told(&["run", &file("")]), is(0, "served", 1));
    let bad = "env = { B = 1 }\ncommand = [\"/none\"]\n[update]\nwatch = \"200ms\"\n";
    assert_eq!(told(&["run", &file(bad)]), is(3, "undone", 2));
    let slow = "env = { C = 1 }\n[update]\nwatch = \"1m\"\n";
    assert_eq!(
        told(&["run", &file(slow), "--timeout", "3"]),
        is(5, "undecided", 3),
        "not a failure"
    );
    assert_eq!(told(&["pause", "hello"]), is(0, "submitted", 4));
    assert_eq!(told(&["resume", "hello", "--detach"]), is(0, "submitted", 5));
    assert_eq!(told(&["rollback", "hello", "--generation", "1"]), is(0, "served", 6));
    assert_eq!(told(&["stop", "hello"]), is(0, "stopped", 7));
    assert_eq!(told(&["start", "hello"]), is(0, "served", 8));

    let history = flock.json(&["history", "hello"]);
    let ended: Vec<&str> =
        history.as_array().unwrap().iter().map(|line| line["ended"].as_str().unwrap()).collect();
    let expected =
        ["served", "undone", "served", "paused", "served", "served", "stopped", "served"];
    assert_eq!(ended, expected, "{history:#}");
    assert_eq!(history[2]["changes"][0]["key"], "container.hello.env.C", "against what ran");
    assert_eq!(flock.ok(&["history", "hello", "1"]), hello_spec(1, ""));

    let code = |args: &[&str]| flock.say(&[&["--detailed-exitcode"], args].concat()).code;
    assert_eq!((code(&["stop", "none"]), code(&["exec", "none", "--", "x"])), (6, 125));
    assert_eq!(flock.say(&["stop", "none"]).code, 1, "as before");
}
