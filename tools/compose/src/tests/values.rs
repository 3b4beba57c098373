//! Secrets and configs arrive byte for byte, or not at all.

use super::*;

/// The bytes that an app's first container finds at each path.
fn mounted(converted: &Conversion, app: &str) -> BTreeMap<String, Vec<u8>> {
    let container = converted.container(app);
    let file = |given: &sched::spec::ValueMount| {
        let value = converted.values.iter().find(|value| value.name == given.name).unwrap();
        (given.path.clone().unwrap(), value.bytes.clone())
    };
    container.configs.iter().chain(&container.secrets).map(file).collect()
}

/// A pod that mounts a ConfigMap at /in.
fn pod_with(map: &str, data: &str) -> String {
    format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{ name: {map} }}\n{data}\n---\n\
         apiVersion: v1\nkind: Pod\nmetadata: {{ name: web }}\nspec:\n  \
         volumes: [{{ name: v, configMap: {{ name: {map} }} }}]\n  \
         containers: [{{ name: c, image: i, volumeMounts: [{{ name: v, mountPath: /in }}] }}]\n"
    )
}

#[test]
fn a_large_file_is_stored_whole_or_refused() {
    let seed = "insert into t;\n".repeat(90_000);
    let file = |section: &str| {
        format!(
            "services: {{ db: {{ image: i, {section}: [seed] }} }}\n{section}: {{ seed: {{ file: ./seed.sql }} }}"
        )
    };
    let whole = converted(&[("compose.yaml", &file("configs")), ("seed.sql", &seed)]);
    assert!(mounted(&whole, "db")["/seed"] == seed.as_bytes());
    for (section, seed) in [("secrets", seed.clone()), ("configs", seed.repeat(2))] {
        let files = Memory::new(&[("compose.yaml", &file(section)), ("seed.sql", &seed)]);
        let error = convert(&files, &request(&["compose.yaml"])).unwrap_err().to_string();
        assert!(error.contains("seed.sql") && error.contains("into the image"), "{error}");
    }
    let inline = pod_with("big", &format!("data: {{ a: {} }}", "x".repeat(2_000_001)));
    let error = convert(&Memory::new(&[("k.yaml", &inline)]), &request(&["k.yaml"])).unwrap_err();
    assert_eq!(error.message, "the config default/big.a has more than 2000000 bytes");
}

#[test]
fn the_end_of_a_large_env_file_counts() {
    let env = format!("{}LAST=1\n", format!("# {}\n", "x".repeat(60)).repeat(40_000));
    let file = "services: { web: { image: i, env_file: big.env } }";
    let web = converted(&[("compose.yaml", file), ("big.env", &env)]).container("web");
    assert_eq!(web.env["LAST"], "1");
}

#[test]
fn only_copies_by_aliases_are_bounded() {
    let list = format!("[{}]", "1,".repeat(250_000));
    assert_eq!(yaml::parse("crds.yaml", &list).unwrap()[0].items().len(), 250_000);
    let text = format!("a: &a {}\nb: [{}]", "x".repeat(1 << 20), "*a,".repeat(200));
    assert!(yaml::parse("a.yaml", &text).unwrap_err().message.contains("aliases"));
}

#[test]
fn values_whose_names_coincide_keep_their_own_bytes() {
    let objects = pod_with(&"m".repeat(62), "data: { one: a, two: b }");
    let files = mounted(&converted(&[("k.yaml", &objects)]), "web");
    assert_eq!((&files["/in/one"][..], &files["/in/two"][..]), (&b"a"[..], &b"b"[..]));

    let file = "services:\n  a: { image: i, volumes: [./site.conf:/site.conf] }\n  \
                b: { image: i, configs: [site.conf] }\nconfigs: { site.conf: { content: b } }";
    let both = converted(&[("compose.yaml", file), ("site.conf", "a")]);
    assert_eq!(mounted(&both, "a")["/site.conf"], b"a");
    assert_eq!(mounted(&both, "b")["/site.conf"], b"b");
}

#[test]
fn data_is_not_read_as_a_number_or_a_date() {
    let data =
        "data: { pin: 0123, day: 2026-01-31, version: 1.10, empty: }\nbinaryData: { raw: 0100 }";
    let converted = converted(&[("k.yaml", &pod_with("m", data))]);
    let files = mounted(&converted, "web");
    for (key, bytes) in [
        ("pin", &b"0123"[..]),
        ("day", b"2026-01-31"),
        ("version", b"1.10"),
        ("empty", b""),
        ("raw", b"\xd3\x5d\x34"),
    ] {
        assert_eq!(files[&format!("/in/{key}")], bytes, "{key}");
    }
    assert!(converted.notes_text().contains("data.pin (m): not valid for Kubernetes"));
}
