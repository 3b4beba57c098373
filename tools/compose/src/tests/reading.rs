//! How files are found, decoded and merged. Values are those of `docker compose config`.

use super::*;

#[test]
fn files_from_windows_read_like_clean_ones() {
    let compose = "services:\n  a:\n    image: i:$TAG\n    env_file: [a.env, {path: b.env, format: raw}]\n    \
                   command:\n      - |\n        one\n        two\n";
    let manifest = "apiVersion: v1\nkind: Pod\nmetadata: {name: a}\nspec:\n  containers:\n    \
                    - {name: a, image: i, args: [é]}\n";
    let encodings: [fn(&str) -> Vec<u8>; 4] = [
        |text| format!("\u{feff}{text}").into(),
        |text| text.replace('\n', "\r\n").into(),
        |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.replace('\n', "\r\n").encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for first in [compose, manifest] {
        let files =
            [("a.yaml", first), (".env", "TAG=1\n"), ("a.env", "A=\"x\ny\"\n"), ("b.env", "B=é\n")];
        for encode in encodings {
            let file = |(name, text)| (Path::new("/shop").join(name), encode(text));
            let done = convert(&Memory(files.map(file).into()), &request(&["a.yaml"])).unwrap();
            assert_eq!(done.apps[0].text, converted(&files).apps[0].text);
            assert!(is_foreign(&decode(encode(first)).unwrap()));
        }
    }
}

#[test]
fn a_spec_with_yaml_in_a_variable_is_a_spec() {
    let done = of("  a: { image: i, environment: { SETTINGS: \"x: 1\\nservices:\\n  - mail\" } }");
    assert!(!is_foreign(&format!("# Converted.\n\n{}", done.apps[0].text)));
}

#[test]
fn a_directory_named_dot_env_is_no_file_of_variables() {
    converted(&[("compose.yaml", "services: { a: { image: i } }"), (".env/bin/python", "")]);
}

#[test]
fn lines_inside_brackets_and_quotes_need_no_indentation() {
    let done = of(&format!(
        "  a:\n    image: i\n    entrypoint: \"serve\n    --all\"\n    command: [\n{}]\n",
        "\"x\",\n".repeat(200)
    ));
    assert_eq!(done.container("a").command.unwrap(), ["serve", "--all"]);
    assert_eq!(done.container("a").args.unwrap().len(), 200);
}

#[test]
fn a_tag_decides_the_type_of_a_scalar() {
    let done =
        of("  a: { image: i, environment: { A: !!int '010', B: !x 010, C: !!binary aGk= } }");
    assert_eq!(done.container("a").env.into_values().collect::<Vec<_>>(), ["8", "010", "hi"]);
}

#[test]
fn aliases_cannot_nest_beyond_the_limit_or_copy_long_keys() {
    let levels = (1..100).map(|n| format!("x-{n}: &a{n} [*a{}]\n", n - 1));
    let deep = format!("x-0: &a0 x\n{}", levels.collect::<String>());
    let keys = format!("x-0: &a {{ ? {} }}\nx-1: [{}]", "k".repeat(1 << 20), "*a, ".repeat(999));
    for (text, message) in [(deep, "nested more than 64"), (keys, "aliases expand")] {
        let error = in_flock(&text, &Flock::default(), &[]).unwrap_err();
        assert!(error.message.contains(message), "{error}");
    }
}
