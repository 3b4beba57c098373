//! Keys that restrict access, and keys whose meaning is easy to miss.

mod at_run_time;

use super::*;

/// A Pod with further keys of its spec and of its container.
fn pod(spec: &str, container: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{ name: a, labels: {{ app: a }} }}\n\
         spec: {{ containers: [{{ name: c, image: i, {container} }}], {spec} }}\n"
    )
}

fn load_balancer(annotations: &str) -> String {
    format!(
        "{}---\napiVersion: v1\nkind: Service\nmetadata: {{ name: a, annotations: {{ {annotations} }} }}\n\
         spec: {{ type: LoadBalancer, selector: {{ app: a }}, ports: [{{ port: 80 }}, {{ port: 443 }}] }}\n",
        pod("", "")
    )
}

fn fresh(text: &str) -> Conversion {
    converted(&[("compose.yaml", text)])
}

#[test]
fn an_unenforced_restriction_is_refused_unless_it_is_deployed() {
    let service = |keys: &str| format!("services: {{ a: {{ image: i, {keys} }} }}\n");
    let network = |option: &str| {
        let options = format!("driver_opts: {{ com.docker.network.bridge.{option} }}");
        format!("{}networks: {{ default: {{ {options} }} }}", service(""))
    };
    for text in [
        service("security_opt: [apparmor=tight]"),
        service("security_opt: [seccomp=tight.json]"),
        service("runtime: runsc"),
        service("devices: ['/dev/sda:/dev/sda:r']"),
        service("tmpfs: ['/t:ro']"),
        network("host_binding_ipv4: 127.0.0.1"),
        network("enable_icc: 'false'"),
        pod("runtimeClassName: gvisor", ""),
        pod("securityContext: { seccompProfile: { type: Localhost, localhostProfile: p } }", ""),
        pod("", "securityContext: { seLinuxOptions: { level: s0 } }"),
        load_balancer("networking.gke.io/load-balancer-type: Internal"),
    ] {
        let error = in_flock(&text, &Flock::default(), &[]).unwrap_err().to_string();
        assert!(error.ends_with("--force restrictions"), "{error}");
        let specs = vec![in_flock(&text, &Flock::default(), &["restrictions"]).unwrap().spec("a")];
        let flock = Flock { specs, ..Flock::default() };
        assert!(in_flock(&text, &flock, &[]).unwrap().notes_text().contains("not enforced"));
        assert!(in_flock(&text.replace("image: i", "image: j"), &flock, &[]).is_err());
    }
}

#[test]
fn run_as_non_root_checks_the_user_that_would_run() {
    for (own, of_image, runs) in [
        ("", Some("65532:0"), true),
        ("", Some(""), false),
        ("", Some("0:5"), false),
        ("", Some("app"), false),
        ("", None, false),
        ("runAsUser: 5", None, true),
        ("runAsUser: 0", Some("5"), false),
        ("runAsNonRoot: false", Some(""), true),
    ] {
        let text = pod(
            "securityContext: { runAsNonRoot: true }",
            &format!("securityContext: {{ {own} }}"),
        );
        let image = Image { user: of_image.map(str::to_owned), ..Image::default() };
        let flock = Flock { images: [("i".into(), image)].into(), ..Flock::default() };
        let notes = in_flock(&text, &flock, &[]).map(|done| done.notes_text());
        assert_eq!(notes.ok(), runs.then(String::new), "{own} {of_image:?}");
    }
}

#[test]
fn restricted_ports_and_volumes_stay_restricted() {
    let port = |ip: &str| {
        pod("", &format!("ports: [{{ containerPort: 80, hostPort: 81, hostIP: '{ip}' }}]"))
    };
    for ip in ["127.0.0.1", "::1"] {
        assert_eq!(fresh(&port(ip)).spec("a").publish[0].address, Some([127, 0, 0, 1].into()));
    }
    assert!(in_flock(&port("fd00::1"), &Flock::default(), &[]).is_err());
    let ranges = "service.beta.kubernetes.io/load-balancer-source-ranges: 192.0.2.0/24";
    assert!(fresh(&load_balancer(ranges)).apps[0].text.contains("192.0.2.0/24 on 80"));
    let done = of("  a: { image: i, volumes: ['v:/v'] }\n\
                   volumes: { v: { driver_opts: { type: none, o: 'bind,ro', device: /srv } } }");
    assert_eq!(done.mounts("a"), ["/v Host(/srv) ro"]);
    let claim = pod(
        "volumes: [{ name: v, persistentVolumeClaim: { claimName: v } }]",
        "volumeMounts: [{ name: v, mountPath: /v }]",
    );
    let done = fresh(&format!(
        "{claim}---\napiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {{ name: v }}\n---\n\
         apiVersion: v1\nkind: PersistentVolume\nmetadata: {{ name: v }}\n\
         spec: {{ nfs: {{ server: nas.test, path: /v, readOnly: true }} }}"
    ));
    assert_eq!(done.mounts("a"), ["/v default/v ro"]);
}

#[test]
fn a_load_balancer_leaves_the_ingress_its_ports() {
    for (tls, plain) in [("", &[443][..]), ("tls: [{}]", &[])] {
        let done = fresh(&format!(
            "{}---\napiVersion: v1\nkind: Ingress\nmetadata: {{ name: a }}\nspec: {{ rules: [{{ host: \
             a.test, http: {{ paths: [{{ backend: {{ serviceName: a, servicePort: 80 }} }}] }} }}], {tls} }}",
            load_balancer("")
        ));
        let (routes, ports): (Vec<_>, Vec<_>) =
            done.spec("a").publish.into_iter().partition(|it| it.web.is_some());
        assert_eq!((routes.len(), &*Vec::from_iter(ports.iter().map(|it| it.port))), (1, plain));
    }
}

#[test]
fn a_plain_dependency_need_not_be_healthy() {
    let text = "services:
  worker: { image: i, depends_on: [api, cache] }
  api: { image: i, healthcheck: { test: t }, depends_on: { db: { condition: service_healthy } } }
  db: { image: i, healthcheck: { test: t } }
  cache: { image: i, healthcheck: { test: [NONE] } }";
    let mut worker = fresh(text).spec("worker");
    assert_eq!(worker.before, ["cache", "db"], "api starts only after db");
    worker.before = vec!["api".into(), "cache".into()];
    let flock = Flock { specs: vec![worker], ..Flock::default() };
    assert_eq!(in_flock(text, &flock, &[]).unwrap().spec("worker").before, ["api", "cache"]);
}

#[test]
fn every_empty_entrypoint_clears_that_of_the_image() {
    for empty in ["''", "[]", "['']", "['${UNSET:-}']"] {
        let done = of(&format!("  a: {{ image: i, entrypoint: {empty}, command: c }}"));
        assert_eq!(done.container("a").command, Some(Vec::new()), "{empty}");
    }
}
