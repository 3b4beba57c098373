//! The volumes of Kubernetes objects.

use sched::spec::Amount;

use super::*;

fn object(kind: &str, name: &str, spec: &str) -> String {
    format!(
        "---\napiVersion: v1\nkind: {kind}\n\
         metadata: {{ name: {name}, namespace: shop, labels: {{ id: {name} }} }}\nspec: {{ {spec} }}\n"
    )
}

fn claim(name: &str, keys: &str) -> String {
    let spec = format!("resources: {{ requests: {{ storage: 1Gi }} }}, {keys}");
    object("PersistentVolumeClaim", name, &spec)
}

fn persistent(name: &str, size: &str, keys: &str) -> String {
    let spec = format!("capacity: {{ storage: {size} }}, hostPath: {{ path: /{name} }}, {keys}");
    object("PersistentVolume", name, &spec)
}

/// A pod spec that mounts the volume `v` at /v.
fn pod(volume: &str, mount: &str) -> String {
    format!(
        "volumes: [{{ name: v, {volume} }}], containers: [{{ name: c, image: i, env: [\
         {{ name: A, value: a }}, {{ name: P, valueFrom: {{ fieldRef: {{ fieldPath: metadata.name }} }} }}], \
         volumeMounts: [{{ name: v, mountPath: /v, {mount} }}] }}]"
    )
}

const FILES: &str = "persistentVolumeClaim: { claimName: files }";

fn workload(kind: &str, name: &str, keys: &str, mount: &str) -> String {
    object(kind, name, &format!("template: {{ spec: {{ {} }} }}, {keys}", pod(FILES, mount)))
}

fn objects(texts: &[String], flock: &Flock) -> Conversion {
    in_flock(&texts.concat(), flock, &[]).unwrap_or_else(|error| panic!("{error}"))
}

fn fresh(texts: &[String]) -> Conversion {
    objects(texts, &Flock::default())
}

fn error(texts: &[String], flock: &Flock) -> String {
    in_flock(&texts.concat(), flock, &[]).unwrap_err().to_string()
}

#[test]
fn every_workload_mounts_the_one_volume_of_a_claim() {
    let job = format!("template: {{ spec: {{ {} }} }}", pod(FILES, ""));
    let done = fresh(&[
        claim("files", ""),
        claim("spare.one", ""),
        workload("Deployment", "web", "replicas: 2", ""),
        workload("StatefulSet", "set", "", ""),
        object("Job", "job", &job),
        object(
            "CronJob",
            "cron",
            &format!("schedule: 0 3 * * *, jobTemplate: {{ spec: {{ {job} }} }}"),
        ),
        object("Pod", "pod", &pod(FILES, "")),
        object("HorizontalPodAutoscaler", "h", "scaleTargetRef: { name: web }, maxReplicas: 5"),
    ]);
    for app in ["web", "set", "job", "cron", "pod"] {
        assert_eq!(done.mounts(app), ["/v shop/files"]);
        let volume = done.spec(app).volumes.remove(0);
        assert_eq!((volume.size_bytes, volume.fill, volume.external), (1 << 30, false, false));
    }
    assert_eq!(done.spec("web").scale.map(|scale| scale.max), Some(5));
    let [spare] = &done.unmounted[..] else { panic!("{:?}", done.unmounted) };
    assert_eq!((spare.size_bytes, spare.local_name.as_str()), (1 << 30, "spare-one"));
}

#[test]
fn a_claim_outside_the_input_is_external_unless_it_has_files_to_adopt() {
    let web = [workload("Deployment", "web", "", "")];
    assert!(fresh(&web).spec("web").volumes[0].external);
    let flock = with_local("shop/web", &[("c", "files", "/v")]);
    assert!(!objects(&web, &flock).spec("web").volumes[0].external);
}

#[test]
fn claims_bind_to_persistent_volumes() {
    let others = [persistent("small", "1Mi", ""), persistent("slow", "1Gi", "storageClassName: s")];
    for (keys, volumes, expected) in [
        ("", vec![], "shop/files"),
        ("volumeName: small", vec![], "Host(/small)"),
        ("storageClassName: s", vec![], "Host(/slow)"),
        ("", vec![persistent("b", "9Gi", ""), persistent("a", "2Gi", "")], "Host(/a)"),
        ("accessModes: [ReadWriteMany]", vec![persistent("a", "2Gi", "")], "shop/files"),
        ("", vec![persistent("a", "2Gi", "claimRef: { name: other }")], "shop/files"),
        (
            "",
            vec![persistent("a", "2Gi", ""), persistent("b", "9Gi", "claimRef: { name: files }")],
            "Host(/b)",
        ),
        (
            "selector: { matchLabels: { id: b } }",
            vec![persistent("a", "2Gi", ""), persistent("b", "9Gi", "")],
            "Host(/b)",
        ),
    ] {
        let own = [claim("files", keys), workload("Deployment", "web", "", "")];
        let done = fresh(&[&own[..], &others[..], &volumes[..]].concat());
        assert_eq!(done.mounts("web"), [format!("/v {expected}")], "{keys} {volumes:?}");
    }
}

#[test]
fn a_persistent_volume_is_on_its_node_or_refused() {
    let with = |source: &str| {
        let volume = object("PersistentVolume", "pv", source);
        [claim("files", "volumeName: pv"), workload("Deployment", "web", "", "subPath: x"), volume]
    };
    let local = with(
        "local: { path: /disk }, nodeAffinity: { required: { nodeSelectorTerms: [{ matchExpressions: \
         [{ key: kubernetes.io/hostname, operator: In, values: [n2] }] }] } }",
    );
    assert_eq!(fresh(&local).mounts("web"), ["/v Host(/disk):x"]);
    assert!(fresh(&local).apps[0].text.contains("node == n2"));
    let nfs = with("nfs: { server: nas, path: /x }");
    assert!(error(&with("fc: { lun: 0 }"), &Flock::default()).ends_with("--force shares"));
    for texts in [local, nfs] {
        assert_eq!(
            objects(&texts, &with_named(&["shop/files"])).mounts("web"),
            ["/v shop/files:x"]
        );
    }
}

#[test]
fn subpaths_are_parts_of_their_volume() {
    let of =
        |volume: &str, mount: &str| [claim("files", ""), object("Pod", "p", &pod(volume, mount))];
    for (volume, mount, expected) in [
        (FILES, "subPath: a/b", "shop/files:a/b"),
        (FILES, "subPathExpr: x/$(A)", "shop/files:x/a"),
        ("persistentVolumeClaim: { claimName: files, readOnly: true }", "", "shop/files ro"),
        ("emptyDir: {}", "subPath: a", "Scratch(v):a"),
        ("emptyDir: { medium: Memory }", "", "Empty(v)"),
        ("hostPath: { path: /srv }", "subPath: a", "Host(/srv/a)"),
    ] {
        assert_eq!(fresh(&of(volume, mount)).mounts("p"), [format!("/v {expected}")]);
    }
    assert!(
        error(&of(FILES, "subPathExpr: $(P)"), &Flock::default()).ends_with("--force subpaths")
    );
    assert!(error(&of(FILES, "subPath: ../x"), &Flock::default()).contains("../x"));
    let whole = with_local("shop/p", &[("c", "files", "/v")]);
    assert!(error(&of(FILES, "subPathExpr: $(A)"), &whole).contains("move them into /v/a"));
}

#[test]
fn subpaths_of_the_release_keep_their_files() {
    let web = [claim("files", ""), workload("Deployment", "web", "", "subPath: a")];
    let before = objects(&web, &with_local("shop/web", &[("c", "files-a", "/v")]));
    assert_eq!(before.spec("web").volumes[0].name, "files-a");
    for done in [before, objects(&web, &with_named(&["shop/part---files---a"]))] {
        assert_eq!(done.mounts("web"), ["/v shop/part---files---a"]);
    }
    let templates = "volumeClaimTemplates: [{ metadata: { name: v } }]";
    let set = [workload("StatefulSet", "set", templates, "subPath: a"), claim("v-set-0", "")];
    assert_eq!(fresh(&set).mounts("set"), ["/v Local(v):a"]);
    assert!(fresh(&set).unmounted.is_empty());
    let flock = with_local("shop/set", &[("c", "v-a", "/v")]);
    assert_eq!(objects(&set, &flock).mounts("set"), ["/v Local(v-a)"]);
}

#[test]
fn only_an_explicit_surge_runs_two_writers() {
    let surge = |rolling: &str, mount: &str| {
        let keys = format!("strategy: {{ rollingUpdate: {{ {rolling} }} }}");
        let done = fresh(&[claim("files", ""), workload("Deployment", "web", &keys, mount)]);
        done.spec("web").update.max_surge
    };
    assert_eq!([surge("", ""), surge("maxUnavailable: 0", "")], [Amount::Count(0); 2]);
    assert_eq!(surge("maxUnavailable: 0, maxSurge: 1", ""), Amount::Count(1));
    assert_ne!(surge("maxUnavailable: 0", "readOnly: true"), Amount::Count(0));
}

#[test]
fn a_daemon_set_shares_no_claim_and_fs_group_is_kept() {
    let daemon = [claim("files", ""), workload("DaemonSet", "d", "", "")];
    assert_eq!(fresh(&daemon).mounts("d"), ["/v Local(files)"]);
    let shared = [daemon.concat(), workload("Deployment", "web", "", "")];
    assert!(error(&shared, &Flock::default()).ends_with("--force separate-volumes"));

    let group = |id: u32| {
        let spec = format!("securityContext: {{ fsGroup: {id} }}, {}", pod("emptyDir: {}", ""));
        fresh(&[object("Pod", "p", &spec)]).spec("p").fs_group
    };
    assert_eq!([group(2000), group(1_000_000)], [Some(2000), None]);
}

#[test]
fn a_claim_goes_to_its_storage_class_if_the_flock_has_it() {
    let nas = Flock { classes: ["nas".into()].into(), ..Flock::default() };
    let on_disk = Flock { classes: nas.classes.clone(), ..with_named(&["shop/files"]) };
    for (mode, flock, expected) in [
        ("ReadWriteMany", &nas, (Some("nas"), false)),
        ("ReadWriteOnce", &nas, (Some("nas"), true)),
        ("ReadWriteMany", &Flock::default(), (None, false)),
        ("ReadWriteMany", &on_disk, (None, false)),
    ] {
        let keys = format!("storageClassName: nas, accessModes: [{mode}]");
        let done = objects(&[claim("files", &keys), workload("Deployment", "web", "", "")], flock);
        let volume = done.spec("web").volumes.remove(0);
        assert_eq!((volume.class.as_deref(), volume.single_node), expected, "{mode}");
    }
}

#[test]
fn a_replicating_storage_class_applies_to_claims_and_to_their_templates() {
    let flock = Flock { replicated_classes: ["safe".into()].into(), ..Flock::default() };
    let template = "volumeClaimTemplates: [{ metadata: { name: own }, spec: { storageClassName: safe, \
                    resources: { requests: { storage: 1Gi } } } }]";
    let set = workload("StatefulSet", "db", template, "}, { name: own, mountPath: /own");
    let volumes =
        objects(&[claim("files", "storageClassName: safe"), set], &flock).spec("db").volumes;
    assert_eq!(Vec::from_iter(volumes.iter().map(|volume| volume.replicas)), [Some(2); 2]);
}

#[test]
fn an_iscsi_volume_takes_its_chap_secret() {
    let secret = "---\napiVersion: v1\nkind: Secret\nmetadata: { name: chap, namespace: shop }\n\
                  data: { node.session.auth.username: YQ==, node.session.auth.password: Yg== }\n";
    let lun = "iscsi: { targetPortal: 'san:3260', iqn: iqn.a, lun: 2, chapAuthSession: true, \
               secretRef: { name: chap } }";
    let done = fresh(&[secret.into(), object("Pod", "db", &pod(lun, ""))]);
    assert_eq!(format!("{:?}", done.shares), "[iscsi san:3260:iqn.a/2 ]");
    assert_eq!((&*done.shares[0].user, done.shares[0].password.as_deref()), ("a", Some("b")));
}

#[test]
fn nfs_and_rbd_volumes_name_their_servers() {
    let secret = "---\napiVersion: v1\nkind: Secret\nmetadata: { name: ceph, namespace: shop }\n\
                  data: { key: QVE9PQ== }\n";
    let rbd = "rbd: { monitors: ['a:6789', b], image: db, user: app, secretRef: { name: ceph } }";
    let done = fresh(&[
        secret.into(),
        claim("files", "volumeName: pv"),
        object("PersistentVolume", "pv", "nfs: { server: nas, path: /x }, mountOptions: [soft]"),
        workload("Deployment", "web", "", ""),
        object("Pod", "db", &pod(rbd, "")),
        object("Pod", "dump", &pod(rbd, "")),
    ]);
    assert_eq!(format!("{:?}", done.shares), "[nfs nas:/x soft, rbd a:6789,b:rbd/db ]");
    assert_eq!(
        (done.shares[1].user.as_str(), done.shares[1].password.as_deref()),
        ("app", Some("AQ=="))
    );
    assert_eq!(done.mounts("db"), done.mounts("dump"), "one image is one volume");
}
