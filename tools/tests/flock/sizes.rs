//! Each list of a spec runs at its limit.

use pebble::in_netns;
use sched::spec::{MOUNTS_MAX, PUBLISH_MAX, VALUES_MAX, VOLUMES_MAX};

use crate::support::{CommandOutput, Flock, eventually};

fn list(count: usize, entry: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(entry)).join(",")
}

fn sh(flock: &Flock, pod: &str, script: &str) -> String {
    flock.ok(&["exec", pod, "--", "/bin/sh", "-c", script]).trim().to_owned()
}

/// A script that prints the number of files which match, and have this line.
fn count(pattern: &str, line: &str) -> String {
    format!(
        "n=0; for f in {pattern}; do read l <$f; [ \"$l\" = {line} ] && n=$((n+1)); done; echo $n"
    )
}

#[test]
fn a_pod_runs_with_the_most_volumes_mounts_and_values() {
    let flock = Flock::up("sizes-mounts", 1);
    flock.import_tools();
    flock.ok(&["secret", "set", "s", "--from-command", "echo secret"]);
    flock.ok(&["config", "set", "c", "--from-file", &flock.file("c", "config\n")]);
    let kinds = ["scratch", "scratch", "named", "empty"];
    let text = format!(
        "app = 'full'\nupdate.watch = '1s'\nvolume = [{}]\n[[container]]\nname = 'c'\n\
         image = 'tools'\ncommand = ['/bin/hello']\nmounts = [{}]\ntmpfs = [{}]\nsecrets = [{}]\n\
         configs = [{}]\n",
        list(VOLUMES_MAX, |n| format!("{{name='v{n}',kind='{}'}}", kinds[n % 4])),
        list(MOUNTS_MAX, |n| format!("{{volume='v{}',path='/v/{n}'}}", n % VOLUMES_MAX)),
        list(MOUNTS_MAX, |n| format!("{{path='/t/{n}'}}")),
        list(VALUES_MAX, |n| format!("{{name='s',path='/s/{n}'}}")),
        list(VALUES_MAX, |n| format!("{{name='c',path='/c/{n}'}}")),
    );
    flock.ok(&["run", &flock.file("full.toml", &text)]);
    let write = "for d in /v/* /t/*; do echo x >$d/f; done";
    let all = [("/v/*/f", "x"), ("/t/*/f", "x"), ("/s/*", "secret"), ("/c/*", "config")];
    let script = format!("{write}; {}", all.map(|(files, line)| count(files, line)).join("; "));
    let expected = format!("{MOUNTS_MAX}\n{MOUNTS_MAX}\n{VALUES_MAX}\n{VALUES_MAX}");
    assert_eq!(sh(&flock, "full", &script), expected);

    let more = text.replace("configs = [", "configs = [{name='c'},");
    flock.refuses(
        &format!("plan {}", flock.file("more.toml", &more)),
        "at most 512 configs, not 513",
    );
}

#[test]
fn the_most_ports_and_host_names_answer() {
    let flock = Flock::up("sizes-ports", 1);
    let spec = |app: &str, publish: String| {
        let text = format!(
            "app = '{app}'\nupdate.watch = '1s'\npublish = [{publish}]\n\
             container = [{{ name = 'c', image = 'hello' }}]\n"
        );
        flock.file(&format!("{app}.toml"), &text)
    };
    let ports = spec("ports", list(PUBLISH_MAX, |n| format!("{{port={},to=8080}}", 21000 + n)));
    let route = |n: usize| {
        let hosts = list(if n == 0 { 128 } else { 1 }, |m| format!("'h{}.test'", n * 128 + m));
        format!("{{host=[{hosts}],to=8080}}")
    };
    flock.ok(&["run", &ports, &spec("hosts", list(PUBLISH_MAX, route))]);
    let ca = flock.file("ca.pem", &flock.ok(&["ingress", "ca"]));
    let (last_port, last_host) = (21000 + PUBLISH_MAX - 1, (PUBLISH_MAX - 1) * 128);
    for (urls, count) in [
        (format!("http://n1:[21000-{last_port}]/"), PUBLISH_MAX),
        ("https://h[0-127].test/".into(), 128),
        (format!("https://h[0-{last_host}:128].test/"), PUBLISH_MAX),
    ] {
        eventually(&urls, || {
            let mut curl = in_netns(&flock.run_dir().join("supervisor.pid"), "curl");
            curl.args(["-sf", "--fail-early", "--noproxy", "*", "-m", "5", "--cacert", &ca]);
            let output = curl.args(["--connect-to", "::10.77.0.1:", &urls]).output().unwrap();
            CommandOutput::from(output).out.lines().count() == count
        });
    }
}

#[test]
fn hundreds_of_variables_and_files_of_a_manifest_reach_their_pods_and_are_updated() {
    let flock = Flock::up("sizes-values", 2);
    flock.import_tools();
    let manifest = |value: &str| {
        let app = |name: &str, container: &str, pod: &str| {
            format!(
                "---\napiVersion: v1\nkind: Pod\nmetadata: {{ name: {name} }}\nspec: {{ {pod} \
                 containers: [{{ name: c, image: tools, command: [/bin/hello], {container} }}] }}\n"
            )
        };
        let text = format!(
            "apiVersion: v1\nkind: Secret\nmetadata: {{ name: settings }}\nstringData: {{ {} }}\n\
             ---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{ name: rules }}\ndata: {{ {} }}\n{}{}",
            list(VALUES_MAX, |n| format!("SETTING_{n}: {value}")),
            list(VALUES_MAX, |n| format!("rule{n}.yml: {value}")),
            app("env", "envFrom: [{ secretRef: { name: settings } }]", ""),
            app(
                "files",
                "volumeMounts: [{ name: rules, mountPath: /etc/rules }]",
                "volumes: [{ name: rules, configMap: { name: rules } }],"
            ),
        );
        flock.file("values.yaml", &text)
    };
    for value in ["one", "two"] {
        flock.ok(&["run", &manifest(value), "--timeout", "300"]);
        let variables = sh(&flock, "env", "set");
        let set = variables.lines().filter(|it| it.starts_with("SETTING_") && it.contains(value));
        assert_eq!(set.count(), VALUES_MAX);
        assert_eq!(sh(&flock, "files", &count("/etc/rules/*", value)), VALUES_MAX.to_string());
    }
}

#[test]
fn a_service_has_the_most_volumes_or_mounted_directories() {
    let flock = Flock::up("sizes-volumes", 2);
    flock.import_tools();
    for n in 0..VOLUMES_MAX {
        // With so many files, each directory becomes an image.
        std::fs::create_dir_all(flock.dir.join(format!("shop/d{n}"))).unwrap();
        (0..20).for_each(|file| drop(flock.file(&format!("shop/d{n}/f{file}"), "x\n")));
    }
    let service = "image: tools, command: /bin/hello, deploy: { update_config: { monitor: 1s } }";
    let text = format!(
        "services:\n  data: {{ {service}, volumes: [{}] }}\n  site: {{ {service}, volumes: [{}] }}\n\
         volumes: {{ {} }}\n",
        list(VOLUMES_MAX, |n| format!("'v{n}:/v/{n}'")),
        list(VOLUMES_MAX, |n| format!("'./d{n}:/d/{n}:ro'")),
        list(VOLUMES_MAX, |n| format!("v{n}: {{}}")),
    );
    flock.ok(&["run", &flock.file("shop/compose.yaml", &text), "--timeout", "300"]);
    assert_eq!(sh(&flock, "shop/site", &count("/d/*/f0", "x")), VOLUMES_MAX.to_string());
    sh(&flock, "shop/data", "for d in /v/*; do echo x >$d/f; done");
    let from = flock.json(&["ps", "shop/data"])["pods"][0]["node"].clone();
    flock.line(&format!("volume move shop/v0 --to {}", if from == "n1" { "n2" } else { "n1" }));
    eventually("the pod runs on the other node", || {
        let pod = &flock.json(&["ps", "shop/data"])["pods"][0];
        pod["node"] != from && pod["ready"] == true
    });
    assert_eq!(sh(&flock, "shop/data", &count("/v/*/f", "x")), VOLUMES_MAX.to_string());
}
