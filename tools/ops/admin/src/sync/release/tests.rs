//! What the files of a commit can and cannot read.

use std::os::unix::fs::symlink;

use super::*;
use ops_context::workspace::Workspace;

const CANARY: &str = "canary-value";

/// A work tree `shop`, beside a directory `private` to which it has links.
fn workspace() -> Workspace {
    let workspace = Workspace::create().unwrap();
    let compose = format!("services: {{ other: {{ image: {CANARY} }} }}");
    let spec = format!("app = 'a'\ncontainer = [{{ name = 'c', image = '{CANARY}' }}]");
    for (name, text) in [
        ("private/key.env", &*format!("VALUE={CANARY}")),
        ("private/compose.yaml", &compose),
        ("private/app.toml", &spec),
        ("shop/conf/own.conf", "own-value"),
        ("shop/specs/README", ""),
    ] {
        let path = workspace.path().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
    for (name, target) in [
        ("out", "../private"),
        ("key.env", "out/key.env"),
        ("specs/app.toml", "../out/app.toml"),
        ("link.conf", "conf/own.conf"),
    ] {
        symlink(target, workspace.path().join("shop").join(name)).unwrap();
    }
    workspace
}

fn read(workspace: &Workspace, path: &str, compose: &str) -> Result<Release> {
    let (root, mut settings) = (workspace.path().join("shop"), Settings::default());
    std::fs::write(root.join("compose.yaml"), compose).unwrap();
    settings.origin.paths = vec![path.into()];
    Release::read(&settings, &root)
}

/// All that would reach the flock or the log.
fn output(change: Result<Change>) -> String {
    let change = match change {
        Ok(change) => change,
        Err(error) => return format!("{error:#}"),
    };
    let values = change.stack.iter().flat_map(|stack| &stack.values);
    let values = values.map(|value| String::from_utf8_lossy(&value.bytes).into_owned());
    values.chain(change.sources.iter().map(|source| source.document.clone())).collect()
}

fn web(keys: &str) -> String {
    format!("services: {{ web: {{ image: i, {keys} }} }}\n")
}

#[test]
fn nothing_outside_the_checkout_is_read() {
    let workspace = workspace();
    let absolute = workspace.path().join("private").display().to_string();
    let variable = std::env::var("PATH").unwrap();
    let mut cases = vec![
        (".", web("environment: [PATH]")),
        (".", web("command: ['${PATH}']")),
        (".", web("secrets: [s]") + "secrets: { s: { environment: PATH } }"),
        (".", web("env_file: key.env")),
        (".", web("volumes: ['./specs:/etc/specs:ro']")),
    ];
    cases.extend(["specs", "specs/app.toml", "out", "out/compose.yaml"].map(|it| (it, web(""))));
    for dir in ["../private", "./out", &absolute] {
        let files = [
            web(&format!("env_file: {dir}/key.env")),
            web(&format!("volumes: ['{dir}/key.env:/key.env:ro']")),
            web(&format!("volumes: ['{dir}:/etc/keys:ro']")),
            web("secrets: [s]") + &format!("secrets: {{ s: {{ file: {dir}/key.env }} }}"),
            web("configs: [c]") + &format!("configs: {{ c: {{ file: {dir}/key.env }} }}"),
            web("") + &format!("include: [{dir}/compose.yaml]"),
            format!("services:\n a:\n  extends: {{ file: {dir}/compose.yaml, service: other }}"),
        ];
        cases.extend(files.map(|file| (".", file)));
    }
    let leaks = |text: &str| text.contains(CANARY) || text.contains(&variable);
    for (path, compose) in cases {
        let confined = output(read(&workspace, path, &compose).map(|release| release.draft));
        assert!(!leaks(&confined), "{path} {compose}: {confined}");
        let what = [workspace.path().join("shop").join(path).display().to_string()];
        let forced = ComposeOptions { force: vec!["links".into()], ..ComposeOptions::default() };
        let open = output(specs::change(&what, &forced, &Notes::default()));
        assert!(leaks(&open), "`run` does not read it either: {path} {compose}: {open}");
    }
}

#[test]
fn an_operators_run_follows_no_link_out_of_the_project_either() {
    let (workspace, options) =
        (workspace(), ComposeOptions { is_final: true, ..Default::default() });
    let file = workspace.path().join("shop/compose.yaml");
    for keys in [
        "env_file: key.env",
        "volumes: ['./key.env:/k']",
        "volumes: ['./out:/k:ro']",
        "volumes: ['./out:/k']",
    ] {
        std::fs::write(&file, web(keys)).unwrap();
        let said =
            output(specs::change(&[file.display().to_string()], &options, &Notes::default()));
        assert!(said.contains("--force links"), "{keys}: {said}");
    }
}

#[test]
fn links_within_the_checkout_work_and_nothing_is_built() {
    let compose = web("build: ../private, volumes: ['${PWD}/link.conf:/etc/a.conf:ro']");
    let release = read(&workspace(), ".", &compose).unwrap();
    assert_eq!(release.namespace, "shop");
    assert_eq!(release.draft.stack.as_ref().unwrap().builds, []);
    assert!(output(Ok(release.draft)).contains("own-value"));
    let copied = read(&workspace(), ".", &web("volumes: ['./conf:/data']")).unwrap();
    assert_eq!(copied.draft.stack.unwrap().copies.len(), 1);
    let daemon = web("volumes: ['./conf:/data'], deploy: { mode: global }");
    let error = read(&workspace(), ".", &daemon).err().unwrap();
    assert!(error.to_string().contains("which no node has"), "{error}");
}

#[test]
fn the_digest_follows_specs_and_values_but_not_the_checkout() {
    let compose = web("volumes: ['./conf:/etc/conf:ro']");
    let digest = |workspace, compose: &str| read(workspace, ".", compose).unwrap().digest(b"key");
    let (first, second) = (workspace(), workspace());
    assert_eq!(digest(&first, &compose), digest(&second, &compose));
    assert_ne!(digest(&first, &compose), digest(&first, &compose.replace(": i", ": j")));
    std::fs::write(second.path().join("shop/conf/own.conf"), "edited").unwrap();
    let copied = web("volumes: ['./conf:/data']");
    assert_ne!(digest(&first, &copied), digest(&second, &copied));
    assert_ne!(digest(&first, &compose), digest(&second, &compose));
}

#[test]
fn a_directory_of_manifests_is_one_release_in_one_namespace() {
    let workspace = workspace();
    let add = |name: &str, namespace: &str| {
        let pod = format!(
            "apiVersion: v1\nkind: Pod\nmetadata: {{ name: {name}, namespace: {namespace} }}\n\
             spec: {{ containers: [{{ name: c, image: i }}] }}"
        );
        std::fs::write(workspace.path().join(format!("shop/conf/{name}.yaml")), pod).unwrap();
        read(&workspace, "conf", "")
    };
    add("a", "blog").unwrap();
    assert_eq!(add("b", "blog").unwrap().draft.sources.len(), 2);
    let error = add("c", "wiki").err().unwrap().to_string();
    assert!(error.contains("several namespaces (blog, wiki)"), "{error}");
}
