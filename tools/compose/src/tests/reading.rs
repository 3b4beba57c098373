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
    let keys = format!("x-0: &a {{ ? {} }}\nx-1: [{}]", "k".repeat(1024), "*a, ".repeat(40_000));
    for (text, message) in [(deep, "nested more than 64"), (keys, "aliases expand")] {
        let error = in_flock(&text, &Flock::default(), &[]).unwrap_err();
        assert!(error.message.contains(message), "{error}");
    }
}

/// Converts the directory /shop with these variables in the shell.
fn in_shell(files: &[(&str, &str)], vars: &[(&str, &str)]) -> Result<Conversion, Error> {
    let vars = vars.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    convert(&Memory::new(files), &Request { vars, ..request(&[""]) })
}

fn env(done: &Conversion, app: &str) -> String {
    let variables = done.container(app).env.into_iter();
    variables.map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

#[test]
fn settings_select_the_files_of_a_directory() {
    let files = [
        ("compose.yaml", "services: { a: { image: i, environment: { A: $A } } }"),
        ("docker-compose.override.yml", "services: { a: { environment: { B: override } } }"),
        ("prod.yaml", "services: { a: { environment: { B: prod } } }"),
        (".env", "A=dot"),
        ("prod.env", "A=named\nCOMPOSE_FILE=compose.yaml:prod.yaml"),
        ("sub/c.yaml", "services: { a: { image: i, environment: { A: $A, B: $B } } }"),
        ("sub/.env", "A=sub\nB=sub-$A"),
    ];
    for (vars, expected) in [
        (&[][..], "A=dot B=override"),
        (&[("COMPOSE_FILE", "compose.yaml")], "A=dot"),
        (
            &[("COMPOSE_FILE", "compose.yaml;prod.yaml"), ("COMPOSE_PATH_SEPARATOR", ";")],
            "A=dot B=prod",
        ),
        (&[("COMPOSE_ENV_FILES", ".env,prod.env")], "A=named B=prod"),
        (&[("COMPOSE_DISABLE_ENV_FILE", "true")], "A= B=override"),
        (&[("COMPOSE_FILE", "sub/c.yaml")], "A=dot B=sub-dot"),
    ] {
        assert_eq!(env(&in_shell(&files, vars).unwrap(), "a"), expected, "{vars:?}");
    }
    let error = in_shell(&files, &[("COMPOSE_FILE", "none.yaml")]).unwrap_err();
    assert!(error.message.contains("COMPOSE_FILE names `none.yaml`"), "{error}");
    let is_found = |files| is_project(&Memory::new(files), Path::new("/shop"), &request(&[]));
    assert!(is_found(&[("a.yaml", ""), (".env", "COMPOSE_FILE=a.yaml")]));
    assert!(!is_found(&[("a.yaml", "")]));
}

#[test]
fn the_profile_option_replaces_the_variable() {
    let text = "services: { a: { image: i, profiles: [a] }, b: { image: i, profiles: [b] } }";
    let files = Memory::new(&[("compose.yaml", text), (".env", "COMPOSE_PROFILES=a")]);
    let done = convert(&files, &Request { profiles: vec!["b".into()], ..request(&[""]) }).unwrap();
    assert_eq!(done.inactive, ["a".to_owned()].into());
}

#[test]
fn programs_get_the_project_name_of_docker_and_volumes_keep_theirs() {
    let with = |volume: &str| {
        of(&format!(
            "  a: {{ image: i, environment: [A=$COMPOSE_PROJECT_NAME], volumes: ['v:/v'] }}\n\
             name: My_shop.1\nvolumes: {{ v: {{ name: '{volume}-v' }} }}"
        ))
    };
    let done = with("${COMPOSE_PROJECT_NAME}");
    assert_eq!((done.namespace.as_str(), env(&done, "a").as_str()), ("my-shop-1", "A=my_shop1"));
    assert_eq!(done.mounts("a"), with("my-shop-1").mounts("a"));
}

#[test]
fn an_env_file_sees_the_service_and_earlier_files() {
    let done = converted(&[
        (
            "compose.yaml",
            "services: { a: { image: i, env_file: [e, f, ./f, f], environment: [OWN=own] } }",
        ),
        ("e", "USER=ann\nOWN=file"),
        ("f", "URL=$USER:$OWN\nN=$N+"),
    ]);
    assert_eq!(env(&done, "a"), "N=++ OWN=own URL=ann:own USER=ann");
}

#[test]
fn overrides_merge_by_the_rules_of_each_key() {
    let base = "services:
  debug: { image: i }
  a:
    build: ./app
    user: ann
    command: serve
    secrets: [{ source: old, target: key }]
    tmpfs: ['/run:size=1m']
    logging: { driver: local, options: { max-size: 1m } }
    ulimits: { nofile: { soft: 1, hard: 2 } }
secrets: { old: { environment: SET }, new: { environment: SET } }";
    let over = "services:
  debug: !reset null
  a:
    build: { args: [A=1] }
    user:
    command:
    secrets: [{ source: new, target: key, mode: 0o440 }]
    tmpfs: ['/run:size=2m']
    logging: { options: { max-file: 2 } }
    ulimits: { nofile: 3 }";
    let files = [("compose.yaml", base), ("compose.override.yaml", over)];
    let done = in_shell(&files, &[("SET", "v")]).unwrap();
    assert_eq!((done.apps.len(), done.builds[0].context.as_str()), (1, "/shop/app"));
    for line in [
        "user = \"ann\"",
        "secrets = [{ name = \"new\", path = \"/run/secrets/key\", mode = \"0440\" }]",
        "tmpfs = [{ path = \"/run\", size = \"2Mi\" }]",
        "log = { size = \"1Mi\", files = 2 }",
        "rlimits = { nofile = 3 }",
    ] {
        assert!(done.apps[0].text.contains(line), "{line}\n{}", done.apps[0].text);
    }
    assert_eq!(done.container("a").args, None);
}

#[test]
fn a_reset_applies_to_earlier_files_and_to_the_extended_service() {
    let files = [
        ("compose.yaml", "services: { a: { image: i, environment: [A=1] } }"),
        (
            "compose.override.yaml",
            "services:\n  b: { image: i, environment: [B=1] }\n  \
             a: { extends: b, environment: !override [C=1] }",
        ),
    ];
    assert_eq!(env(&in_shell(&files, &[]).unwrap(), "a"), "C=1");
}

#[test]
fn included_projects_are_overridden_and_extended_and_have_their_own_variables() {
    let done = converted(&[
        (
            "compose.yaml",
            "include: [part/a.yaml, volumes.yaml]\n\
             services: { a: { environment: [B=2], volumes: ['v:/v'] }, b: { extends: a } }",
        ),
        (
            "part/a.yaml",
            "services: { a: { image: i, environment: [A, B=1], secrets: [s] } }\n\
             secrets: { s: { environment: A } }",
        ),
        ("part/.env", "A=part"),
        ("volumes.yaml", "volumes: { v: }"),
    ]);
    assert_eq!([env(&done, "a"), env(&done, "b")], ["A=part B=2", "A=part B=2"]);
    assert_eq!(done.values[0].bytes, b"part");
}

#[test]
fn an_extended_file_is_read_once() {
    let services = (0..2000).map(|n| format!("  s{n}: {{ extends: {{ file: b, service: b }} }}\n"));
    let text = format!("services:\n{}", services.collect::<String>());
    let base = "services: { b: { image: i, profiles: [off] } }";
    assert_eq!(converted(&[("compose.yaml", &text), ("b", base)]).inactive.len(), 2000);
}

#[test]
fn files_that_expand_without_bound_are_refused() {
    let lines = |count, line: fn(usize) -> String| (1..count).map(line).collect::<String>();
    let refusal = |files: &[(&str, &str)]| in_shell(files, &[]).unwrap_err().message;
    let doubling = format!("A0=x\n{}", lines(40, |n| format!("A{n}=$A{0}$A{0}\n", n - 1)));
    assert!(refusal(&[("compose.yaml", ""), (".env", &doubling)]).contains("variables expand"));
    let chain = lines(600, |n| format!("  s{n}: {{ extends: s{} }}\n", n + 1));
    assert!(refusal(&[("compose.yaml", &format!("services:\n{chain}"))]).contains("500 services"));
    let copies = lines(600, |n| format!("  s{n}: {{ extends: b }}\n"));
    let copies = format!("services:\n  b: {{ command: [{}] }}\n{copies}", "x,".repeat(1000));
    assert!(refusal(&[("compose.yaml", &copies)]).contains("500000 values"));
    let ports = format!("services: {{ a: {{ ports: [{}] }} }}", lines(3000, |n| format!("{n},")));
    assert!(refusal(&[("compose.yaml", &ports)]).contains("`ports` has more than 2000"));
    let includes = (0..40).map(|n| (n.to_string(), format!("include: [{0}, {0}]", n + 1)));
    let includes: Vec<(String, String)> = includes.collect();
    let mut files: Vec<(&str, &str)> = includes.iter().map(|(n, text)| (&**n, &**text)).collect();
    files.extend([("40", "{}"), ("compose.yaml", "include: [0]")]);
    assert!(refusal(&files).contains("1000 files"));
    files.push(("40", "include: [./x/../7]"));
    assert!(refusal(&files).contains("/shop/7 includes itself"));
}

#[test]
fn the_settings_in_dot_env_are_read_before_its_variables() {
    let files = [
        ("compose.yaml", "services: { a: { image: i, environment: [A=$A] } }"),
        (".env", "A=1\nCOMPOSE_DISABLE_ENV_FILE=1\nCOMPOSE_PROJECT_NAME=blog"),
    ];
    let done = in_shell(&files, &[]).unwrap();
    assert_eq!((done.namespace.as_str(), env(&done, "a").as_str()), ("blog", "A="));
    let files = [files[0], (".env", "A=$COMPOSE_PROJECT_NAME\nCOMPOSE_PROJECT_NAME=blog")];
    assert_eq!(env(&in_shell(&files, &[]).unwrap(), "a"), "A=blog");
}

#[test]
fn rare_forms_of_ports_hosts_and_mounts_are_read() {
    let done = of("  a:
    image: i
    ports: ['8091:91', '8090-8092:90-92', '8092:92', '8092:92/udp']
    extra_hosts: { db: [10.0.0.1] }
    volumes: ['/v/', 'v:/v:ro,rw']
volumes: { v: }");
    let spec = done.spec("a");
    assert_eq!(spec.publish.iter().map(|publish| publish.port).collect::<Vec<_>>(), [8090, 8092]);
    assert_eq!(spec.hosts["db"].to_string(), "10.0.0.1");
    assert_eq!(done.mounts("a"), ["/v shop/v"]);
}

#[test]
fn an_extended_service_reads_each_env_file_once() {
    let done = converted(&[
        ("compose.yaml", "services: { a: { extends: { file: base.yaml, service: b } } }"),
        ("base.yaml", "services: { b: { image: i, env_file: [e, ./e] } }"),
        ("e", "N=$N+"),
    ]);
    assert_eq!(env(&done, "a"), "N=+");
}

#[test]
fn the_labels_of_deploy_may_be_a_list() {
    let rule = "traefik.http.routers.a.rule";
    let port = "traefik.http.services.a.loadbalancer.server.port";
    let with = |labels: String| of(&format!("  a: {{ image: i, deploy: {{ labels: {labels} }} }}"));
    let list = with(format!("['{rule}=Host(`a.example.com`)', {port}=80]"));
    let map = with(format!("{{ {rule}: 'Host(`a.example.com`)', {port}: 80 }}"));
    assert_eq!((list.spec("a").publish.len(), &list.apps[0].text), (1, &map.apps[0].text));
}
