//! Values that do not have the form of their field.

use super::*;

const MANIFEST: &str = "apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: 3
  strategy: { type: Recreate }
  template:
    metadata: { labels: { app: web } }
    spec:
      containers:
        - name: web
          image: i
          args: [a]
          ports: [{ containerPort: 53, hostPort: 5353, protocol: UDP }]
          resources: { limits: { cpu: 500m, memory: 1Gi } }
          securityContext: { readOnlyRootFilesystem: true }
          livenessProbe: { tcpSocket: { port: 53 }, initialDelaySeconds: 300 }
          volumeMounts: [{ name: v, mountPath: /v }]
      volumes: [{ name: v, persistentVolumeClaim: { claimName: c, readOnly: true } }]
---
apiVersion: v1
kind: Service
metadata: { name: web }
spec: { selector: { app: web }, sessionAffinity: ClientIP, ports: [{ port: 80, targetPort: 80 }] }
---
apiVersion: v1
kind: Secret
metadata: { name: s }
data: { k: aGk= }
";
const PROJECT: &str = "services:
  web:
    image: i
    tty: true
    read_only: true
    deploy: { update_config: { order: start-first } }
    networks: [back]
networks: { back: { internal: false } }
";

fn edited(file: &str, (old, new): (&str, &str), flock: &Flock) -> Result<Conversion, Error> {
    assert_eq!(file.matches(old).count(), 1, "{old}");
    in_flock(&file.replace(old, new), flock, &[])
}

fn deployed(file: &str) -> Flock {
    let done = in_flock(file, &Flock::default(), &[]).unwrap();
    Flock { specs: vec![done.spec(&done.apps[0].name)], ..Flock::default() }
}

#[test]
fn an_invalid_value_is_refused_with_its_place_and_the_accepted_forms() {
    for (file, edit, wanted) in [
        (MANIFEST, ("replicas: 3", "replicas: ${N}"), ":5:13: replicas (web): expected a whole"),
        (
            MANIFEST,
            ("Recreate", "recreate"),
            "expected RollingUpdate or Recreate, found `recreate`",
        ),
        (MANIFEST, ("UDP", "udp"), "ports.protocol (web): expected TCP, UDP or SCTP"),
        (MANIFEST, ("500m", "'0,5'"), "limits.cpu (web): expected a quantity such as"),
        (MANIFEST, ("300", "300s"), "livenessProbe.initialDelaySeconds"),
        (MANIFEST, ("args: [a]", "args: a"), "containers.args (web): expected a list"),
        (MANIFEST, ("[a]", "[{ a: b }]"), "expected a string, found a map"),
        (MANIFEST, ("port: 80,", "port: 65536,"), "from 1 to 65535"),
        (MANIFEST, ("aGk=", "hunter2!"), "data.k (s): expected base64, found another value\n"),
        (MANIFEST, ("[a]", "[0755]"), "YAML would change it; write it in quotes"),
        (MANIFEST, ("[a]", "[1.10]"), "YAML would change it"),
        (MANIFEST, ("Filesystem", "FileSystem"), "did you mean `readOnlyRootFilesystem`?"),
        (MANIFEST, ("{ name: s }", "{ name: s, namepsace: a }"), "did you mean `namespace`?"),
        (MANIFEST, ("{ name: v, mount", "{ name: w, mount"), "volumeMounts.name (web)"),
        (MANIFEST, ("kind: Secret", "Kind: Secret"), ":26:1: this manifest lacks"),
        (PROJECT, ("tty: true", "cap_drop: [NET_RAWW]"), "expected a capability"),
        (PROJECT, ("tty: true", "volumes: ['/a:/a:RO']"), "found `RO`"),
        (PROJECT, ("tty: true", "ports: [{ target: 1, hostip: '::1' }]"), "mean `host_ip`?"),
        (PROJECT, ("tty: true", "tty: ture"), ":4:10: tty (web): expected true or false"),
        (PROJECT, ("tty: true", "tty: ${UNSET}"), "is a variable not set?"),
        (PROJECT, ("start-first", "Start-First"), "expected stop-first or start-first"),
        (PROJECT, ("internal: false", "internal: [true]"), "internal (back)"),
    ] {
        let error = edited(file, edit, &Flock::default()).unwrap_err().to_string();
        assert!(error.contains("compose.yaml:") && error.contains(wanted), "{edit:?}: {error}");
    }
}

#[test]
fn a_deployed_app_gets_a_warning_unless_the_value_restricts_it() {
    for (file, edit, restricts) in [
        (MANIFEST, ("300", "300s"), false),
        (MANIFEST, ("ClientIP", "clientIP"), false),
        (MANIFEST, ("Filesystem: true", "Filesystem: ture"), true),
        (MANIFEST, ("500m", "half"), true),
        (PROJECT, ("tty: true", "tty: ture"), false),
        (PROJECT, ("read_only: true", "read_only: ture"), true),
        (PROJECT, ("internal: false", "internal: ture"), true),
    ] {
        match edited(file, edit, &deployed(file)) {
            Ok(done) => {
                assert!(!restricts && done.notes_text().contains("is deployed"), "{edit:?}")
            }
            Err(error) => assert!(restricts, "{edit:?}: {error}"),
        }
        assert!(edited(file, edit, &deployed(&file.replace("web", "other"))).is_err(), "{edit:?}");
    }
}

#[test]
fn a_new_mistake_takes_nothing_from_a_deployed_app() {
    for (edit, loss) in [
        (("replicas: 3", "replicas: ${N}"), "web would lose 2 of its replicas"),
        (("[{ name: v, mountPath: /v }]", "{ name: v, mountPath: /v }"), "its mount /v"),
        (("UDP", "udp"), "its published UDP port 53"),
        (("args: [a]", "args: a"), "its arguments"),
    ] {
        let error = edited(MANIFEST, edit, &deployed(MANIFEST)).unwrap_err().to_string();
        assert!(error.contains(loss) && error.contains("--force invalid-values"), "{error}");
        // As release 0.5 has deployed it.
        let text = MANIFEST.replace(edit.0, edit.1);
        let specs = vec![in_flock(&text, &Flock::default(), &["all"]).unwrap().spec("web")];
        let flock = Flock { specs, ..Flock::default() };
        let done = edited(&text, ("image: i", "image: j"), &flock).unwrap();
        assert!(done.notes_text().contains("is deployed"), "{edit:?}");
    }
    assert!(edited(MANIFEST, ("aGk=", "hunter2!"), &deployed(MANIFEST)).is_err());
}

#[test]
fn a_value_with_one_meaning_keeps_its_spec_and_gets_a_note() {
    let original = in_flock(MANIFEST, &Flock::default(), &[]).unwrap().spec("web");
    for (edit, is_valid) in [
        (("replicas: 3", "replicas: '3'"), false),
        (("Filesystem: true", "Filesystem: 'true'"), false),
        (("1Gi", "1gi"), false),
        (("- name: web", "- name: Web"), false),
        (("replicas: 3", "replicas: 3e0"), true),
        (("readOnly: true", "readOnly: yes"), true),
        (("500m", "500000u"), true),
        (("500m", "'5e-1'"), true),
        (("1Gi", "1073741824000m"), true),
        (("targetPort: 80", "targetPort: 0"), true),
    ] {
        let done = edited(MANIFEST, edit, &Flock::default()).unwrap();
        assert_eq!(done.spec("web"), original, "{edit:?}");
        assert_eq!(done.notes_text().contains("not valid for Kubernetes"), !is_valid, "{edit:?}");
    }
}

#[test]
fn a_probe_of_an_unknown_port_gets_a_note() {
    let done = edited(MANIFEST, ("port: 53", "port: dns"), &Flock::default()).unwrap();
    assert!(done.notes_text().contains("livenessProbe (web): the probe is left out"));
}

fn notes_after(read: impl Fn(&yaml::Node)) -> Vec<Note> {
    use crate::schema::{Checker, Dialect, Form};
    let (root, mut notes) =
        (yaml::parse("f", "{ a: 300, b: 1 }").unwrap().remove(0), note::Notes::default());
    let dialect = Dialect::Kubernetes;
    let mut checker = Checker { dialect, name: "", is_deployed: false, notes: &mut notes };
    checker.check(&Form::Map(&[("a", Form::Integer(0, 999))]), &root).unwrap();
    read(&root);
    checker.check_reads(&root);
    notes.finish(&BTreeSet::new()).1
}

#[test]
fn a_reader_cannot_drop_its_failure() {
    assert!(notes_after(|root| assert_eq!(root.integer_at("a"), Some(300_u16))).is_empty());
    let refused = notes_after(|root| assert_eq!(root.integer_at::<u8>("a"), None));
    assert_eq!(refused[0].to_string(), "a: the value `300` is not supported");
}

#[test]
#[cfg(debug_assertions)]
#[should_panic = "`b` has no form"]
fn a_reader_cannot_read_a_field_without_a_form() {
    notes_after(|root| drop(root.text_at("b")));
}

#[test]
fn an_unknown_key_is_refused_also_with_an_empty_value() {
    let convert = |key| {
        let text = format!("services: {{ a: {{ image: i, {key}: '${{UNSET:-}}' }} }}");
        in_flock(&text, &Flock::default(), &[])
    };
    assert!(convert("usEr").unwrap_err().to_string().contains("unknown service key"));
    convert("hostname").unwrap();
}

#[test]
fn a_clear_value_that_the_original_refuses_gets_a_note() {
    let key = |line| ("tty: true", line);
    for (file, edit, wanted) in [
        (MANIFEST, (", ports: [{ port: 80, targetPort: 80 }]", ""), "a Service needs `ports`"),
        (MANIFEST, ("volumes:", "tolerations: [{ value: a }]\n      volumes:"), "operator: Exists"),
        (PROJECT, key("command: 7"), "write it in quotes"),
        (PROJECT, key("ulimits: { nproc: 500.0 }"), "write it as a whole number"),
        (PROJECT, key("blkio_config: { weight: '300' }"), "without quotes"),
        (PROJECT, key("pids_limit: -100"), "-1 or more"),
        (PROJECT, key("labels: { a: two words }"), "a value is kept only if"),
    ] {
        let notes = edited(file, edit, &Flock::default()).unwrap().notes_text();
        assert!(notes.contains(wanted), "{wanted}: {notes}");
    }
    let error = edited(PROJECT, key("build: 7"), &Flock::default()).err().unwrap();
    assert!(error.to_string().contains("write this value in quotes"), "{error}");
}
