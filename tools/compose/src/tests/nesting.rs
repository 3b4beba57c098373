//! Files for programs that need user namespaces, shared mounts or sysctls of the node.

use super::*;

fn pod(spec: &str) -> Result<Conversion, Error> {
    let text = format!("apiVersion: v1\nkind: Pod\nmetadata: {{ name: a }}\nspec: {{ {spec} }}");
    in_flock(&text, &Flock::default(), &[])
}

#[test]
fn no_seccomp_filter_asks_for_user_namespaces_unless_there_is_more_access() {
    let access =
        |keys: &str| of(&format!("  a: {{ image: a, {keys} }}")).spec("a").host_access.to_vec();
    let option = "security_opt: [seccomp=unconfined]";
    assert_eq!(access(option), ["userns"]);
    assert_eq!(access(&format!("{option}, privileged: true")), ["privileged"]);
    assert_eq!(access(&format!("privileged: true, {option}")), ["privileged"]);

    let profile = |kind| format!("securityContext: {{ seccompProfile: {{ type: {kind} }} }}");
    let (open, closed) = (profile("Unconfined"), profile("RuntimeDefault"));
    let containers = format!("[{{ name: a, image: a }}, {{ name: b, image: a, {closed} }}]");
    let spec = pod(&format!("{open}, containers: {containers}")).unwrap().spec("a");
    assert!(spec.containers.iter().map(|it| it.has_host_access("userns")).eq([true, false]));
}

#[test]
fn a_sidecars_mount_is_shared_or_the_file_is_refused() {
    let convert = |volume: &str, app: &str| {
        let container = |name, way| {
            let mount = format!("{{ name: v, mountPath: /v, mountPropagation: {way} }}");
            format!("{{ name: {name}, image: a, volumeMounts: [{mount}] }}")
        };
        let containers = [container("app", app), container("fuse", "Bidirectional")].join(", ");
        pod(&format!("volumes: [{{ name: v, {volume} }}], containers: [{containers}]"))
    };
    let shared = convert("emptyDir: {}", "HostToContainer").unwrap();
    assert!(shared.spec("a").volumes[0].propagate);
    assert!(!shared.notes_text().contains("not visible"), "{}", shared.notes_text());
    assert_eq!(
        convert("emptyDir: {}", "None").unwrap().spec("a").volumes[0].kind,
        VolumeKind::Scratch
    );
    let error = convert("hostPath: { path: /mnt }", "HostToContainer").unwrap_err().to_string();
    assert!(error.contains("would not appear in the others"), "{error}");
}

#[test]
fn a_sysctl_of_the_node_gets_the_command_that_sets_it() {
    let command = "`quelea node set all sysctl.vm.max_map_count=262144`";
    let notes = of("  a: { image: a, sysctls: { vm.max_map_count: 262144 } }").notes_text();
    assert!(notes.contains(command), "{notes}");
    let init = |argv: &str| {
        let init =
            format!("name: i, image: a, securityContext: {{ privileged: true }}, command: {argv}");
        let spec = format!("initContainers: [{{ {init} }}], containers: [{{ name: a, image: a }}]");
        pod(&spec).unwrap().notes_text()
    };
    assert!(init("[sysctl, -w, vm.max_map_count=262144]").contains(command));
    let notes = init("[sh, -c, 'sysctl -w fs.file-max=\"$N\"; sysctl -w net.core.somaxconn=9']");
    assert!(notes.contains("sysctl.fs.file-max=VALUE`") && !notes.contains("somaxconn"), "{notes}");
}
