//! Variables in manifests, and the objects that Helm charts add.

use super::*;

/// Converts objects, each given in flow style without its braces and `apiVersion`.
pub(super) fn objects(objects: &[&str], force: &[&str]) -> Result<Conversion, Error> {
    let text: String =
        objects.iter().map(|keys| format!("--- {{ apiVersion: v1, {keys} }}\n")).collect();
    in_flock(&text, &Flock::default(), force)
}

const SECRET: &str = "kind: Secret, metadata: { name: db }, stringData: { pw: sesame }";
const PASSWORD: &str = "{ name: PW, valueFrom: { secretKeyRef: { name: db, key: pw } } }";

fn pod(container: &str) -> String {
    format!(
        "kind: Pod, metadata: {{ name: web, labels: {{ tier: front }} }}, \
         spec: {{ containers: [{{ name: c, image: i, {container} }}] }}"
    )
}

#[test]
fn references_expand_as_in_kubernetes() {
    let web =
        pod("args: ['$(IP)', '$$(DAY) $$ $(NONE) $(', 2024-06-01, '$(LATER)', '{{ app.name }}'],
        resources: { limits: { cpu: 1500m, memory: 64Mi } },
        livenessProbe: { exec: { command: [check, '$(DAY)'] } },
        env: [
          { name: DAY, value: 2024-06-01 },
          { name: IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } },
          { name: TIER, valueFrom: { fieldRef: { fieldPath: \"metadata.labels['tier']\" } } },
          { name: CPUS, valueFrom: { resourceFieldRef: { resource: limits.cpu } } },
          { name: MIB, valueFrom: { resourceFieldRef: { resource: limits.memory, divisor: 1Mi } } },
          { name: ALL, value: '$(IP) $(TIER) $(CPUS) $(MIB) $(LATER) {{' },
          { name: LATER, value: '$$(DAY)' } ]");
    let container = objects(&[&web], &[]).unwrap().container("web");
    assert_eq!(container.env["ALL"], "{{ pod.ip }} front 2 64 $(LATER) {{{{");
    let args = ["{{ pod.ip }}", "$(DAY) $ $(NONE) $(", "2024-06-01", "$(DAY)", "{{{{ app.name }}"];
    assert_eq!(container.args.unwrap(), args);
    let argv = vec!["check".into(), "2024-06-01".into()];
    assert_eq!(container.live.unwrap().check, sched::spec::Check::Exec { argv });
}

#[test]
fn a_secret_reaches_variables_and_arguments_but_not_the_spec() {
    let web = pod(&format!(
        "command: [sh, -c, 'echo \"$0 $1\"'], args: ['--pw=$(PW)', \"it's\"], env: [{PASSWORD}, {},
         {{ name: URL, value: 'db://ann:$(PW)@db' }}]",
        PASSWORD.replace("PW", "SAME")
    ));
    let done = objects(&[SECRET, &web], &[]).unwrap();
    assert!(!done.apps[0].text.contains("sesame") && done.notes.is_empty());
    let container = done.container("web");
    let variables = container.secrets.iter().map(|secret| secret.env.as_deref().unwrap());
    assert_eq!(Vec::from_iter(variables), ["PW", "SAME"]);
    assert_eq!(container.env["URL"], "db://ann:{{ pod.env.PW }}@db");
    assert_eq!(container.args.unwrap(), ["--pw={{ pod.env.PW }}", "it's"]);
}

#[test]
fn later_variables_win_and_optional_ones_may_be_missing() {
    let web =
        pod("envFrom: [{ secretRef: { name: db } }, { secretRef: { name: x, optional: true } }],
        env: [{ name: pw, value: own },
          { name: B, valueFrom: { secretKeyRef: { name: db, key: none, optional: true } } }]");
    let container = objects(&[SECRET, &web], &[]).unwrap().container("web");
    assert_eq!((container.env["pw"].as_str(), container.secrets.len()), ("own", 0));
}

#[test]
fn variables_that_double_are_refused() {
    let env = (1..50).map(|n| format!("{{ name: A{n}, value: '$(A{0})$(A{0})' }}, ", n - 1));
    let error = objects(&[&pod(&format!("env: [{}]", env.collect::<String>()))], &[]).unwrap_err();
    assert!(error.message.contains("variables expand"), "{error}");
}

#[test]
fn only_rights_that_a_workload_has_need_force() {
    let role = |rules| format!("kind: Role, metadata: {{ name: r }}, rules: [{rules}]");
    let binding = "kind: RoleBinding, metadata: { name: b }, roleRef: { kind: Role, name: r }, \
                   subjects: [{ kind: ServiceAccount, name: default }]";
    let account =
        "kind: ServiceAccount, metadata: { name: default }, automountServiceAccountToken: false";
    let (reader, web) =
        (role("{ verbs: [get], resources: [pods] }"), pod("lifecycle: { postStart: {} }"));
    for unused in
        [&[&*reader, &web][..], &[&role(""), binding, &web], &[&reader, binding, account, &web]]
    {
        assert!(
            objects(unused, &[]).unwrap().notes_text().contains("no workload of the input uses")
        );
    }
    let error = objects(&[&reader, binding, &web], &[]).unwrap_err().to_string();
    assert!(error.contains("RBAC (web)") && error.ends_with("--force kubernetes-api"), "{error}");
    let done = objects(&[&reader, binding, &web], &["kubernetes-api"]).unwrap();
    assert_eq!(done.notes[0].weight, Weight::Blocker);
}

#[test]
fn a_service_that_cannot_work_leads_the_notes() {
    let text = "services: { a: { image: i, typo: 1 }, \
                b: { image: i, volumes: [/var/run/docker.sock:/s] } }";
    assert_eq!(
        in_flock(text, &Flock::default(), &["all"]).unwrap().notes[0].key,
        "volumes: docker.sock"
    );
}

#[test]
fn hooks_are_ordered_jobs() {
    let hook = |name: &str, events: &str, weight: i32| {
        format!(
            "kind: Pod, metadata: {{ name: {name}, annotations: {{ helm.sh/hook: '{events}', \
             helm.sh/hook-weight: '{weight}' }} }}, \
             spec: {{ restartPolicy: Never, containers: [{{ name: c, image: i }}] }}"
        )
    };
    let all = [
        hook("a", "pre-install,pre-upgrade", 5),
        hook("b", "pre-install", -1),
        hook("c", "post-install, pre-upgrade", -9),
        hook("wipe", "pre-delete", 0),
        hook("check", "test", 0),
        "kind: Deployment, metadata: { name: db, annotations: { helm.sh/hook: pre-install } }, \
         spec: { template: { spec: { containers: [{ name: c, image: i }] } } }"
            .to_owned(),
        pod(""),
    ];
    let done = objects(&all.each_ref().map(String::as_str), &[]).unwrap();
    let before = |app: &App| format!("{}<{}", app.name, done.spec(&app.name).before.join(","));
    assert_eq!(
        done.apps.iter().map(before).collect::<Vec<_>>(),
        ["a<b", "b<", "c<b,a", "db<b", "web<b,a"]
    );
    assert_eq!(done.spec("c").kind, sched::spec::Kind::Job);
}

#[test]
fn a_projected_volume_has_the_files_of_its_sources() {
    let web = "kind: Pod, metadata: { name: web }, spec: {
        containers: [{ name: c, image: i, volumeMounts: [{ name: v, mountPath: /etc/web }] }],
        volumes: [{ name: v, projected: { defaultMode: 0440, sources: [
          { configMap: { name: settings } }, { serviceAccountToken: { path: token } },
          { secret: { name: db, items: [{ key: pw, path: db/pw, mode: 0400 }] } } ] } }] }";
    let settings = "kind: ConfigMap, metadata: { name: settings }, data: { a.conf: x }";
    let done = objects(&[SECRET, settings, web], &[]).unwrap();
    let container = done.container("web");
    let files = [&container.configs[0], &container.secrets[0]];
    let files = files.map(|file| (file.path.as_deref().unwrap(), file.mode));
    assert_eq!(files, [("/etc/web/a.conf", 0o440), ("/etc/web/db/pw", 0o400)]);
    assert!(done.notes_text().contains("projected: serviceAccountToken"));
}
