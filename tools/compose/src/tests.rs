//! Small files with the keys and traps of real ones. Values are what `docker compose config` makes
//! of them.

mod claims;
mod corpus;
mod disruption;
mod edits;
mod fields;
mod invalid;
mod isolation;
mod lifecycle;
mod limits;
mod manifests;
mod meaning;
mod mounts;
mod nesting;
mod reading;
mod routes;
mod scheduling;
mod values;
mod volumes;

use std::path::Path;

use compact::BTreeMap;
use sched::Spec;
use sched::spec::{Container, Restart, Role, VolumeKind};

use super::*;
use crate::fuzz::Memory;

impl Memory {
    fn new(files: &[(&str, &str)]) -> Self {
        let file =
            |(path, text): &(&str, &str)| (Path::new("/shop").join(path), text.as_bytes().to_vec());
        Self(files.iter().map(file).collect())
    }
}

fn request(files: &[&str]) -> Request {
    let vars = [("HOME", "/home/ann"), ("SET", "v")].map(|(k, v)| (k.to_owned(), v.to_owned()));
    let files = files.iter().map(|file| Path::new("/shop").join(file)).collect();
    Request { files, vars: vars.into(), ..Request::default() }
}

fn converted(files: &[(&str, &str)]) -> Conversion {
    let done = convert(&Memory::new(files), &request(&[files[0].0]));
    done.unwrap_or_else(|error| panic!("{error}"))
}

/// One file of services alone.
pub(crate) fn of(services: &str) -> Conversion {
    converted(&[("compose.yaml", &format!("services:\n{services}"))])
}

fn refused(services: &str) -> String {
    let text = format!("services:\n{services}");
    convert(&Memory::new(&[("compose.yaml", &text)]), &request(&["compose.yaml"]))
        .unwrap_err()
        .to_string()
}

/// Converts one file for a flock.
fn in_flock(text: &str, flock: &Flock, force: &[&str]) -> Result<Conversion, Error> {
    let force = force.iter().map(|word| (*word).to_owned()).collect();
    let request = Request { flock: flock.clone(), force, ..request(&["compose.yaml"]) };
    convert(&Memory::new(&[("compose.yaml", text)]), &request)
}

/// A flock with these named volumes, each `NAMESPACE/NAME`.
fn with_named(volumes: &[&str]) -> Flock {
    let parts = volumes.iter().map(|volume| volume.split_once('/').unwrap());
    let named = parts.map(|(namespace, name)| sched::Owner::named(namespace, name)).collect();
    Flock { named, ..Flock::default() }
}

/// A flock in which one app has local volumes, each given as its container, name and path.
fn with_local(app: &str, mounts: &[(&str, &str, &str)]) -> Flock {
    let (mut text, mut flock) = (format!("app = \"{app}\"\n"), Flock::default());
    let (namespace, app) = app.split_once('/').unwrap();
    for (container, name, path) in mounts {
        text.push_str(&format!(
            "[[volume]]\nname = \"{name}\"\nkind = \"local\"\n[[container]]\n\
             name = \"{container}\"\nimage = \"i\"\n\
             mounts = [{{ volume = \"{name}\", path = \"{path}\" }}]\n"
        ));
        let (namespace, app, name) = (namespace.into(), app.into(), (*name).into());
        flock.local.push(LocalVolume { namespace, app, name, adopted_by: None });
    }
    flock.specs.push(Spec::parse(&text, "").unwrap());
    flock
}

impl Conversion {
    pub(crate) fn spec(&self, app: &str) -> Spec {
        let app = self.apps.iter().find(|other| other.name == app);
        let app = app.unwrap_or_else(|| panic!("{:?}", self.apps));
        Spec::parse(&app.text, "").unwrap_or_else(|mistakes| panic!("{}", mistakes[0]))
    }

    pub(crate) fn container(&self, app: &str) -> Container {
        self.spec(app).containers.remove(0)
    }

    /// An app's mounts, each as `PATH VOLUME[:SUBPATH][ ro]`. A named volume is shown by its
    /// identity, any other as `KIND(NAME OR PATH)`.
    fn mounts(&self, app: &str) -> Vec<String> {
        let spec = self.spec(app);
        let mounts = spec.containers.iter().flat_map(|container| &container.mounts);
        let shown = |mount: &sched::spec::Mount| {
            let volume = spec.volumes.iter().find(|volume| volume.name == mount.volume).unwrap();
            let volume = match volume.owner(&spec.namespace) {
                Some(owner) => format!("{}/{}", owner.namespace, owner.app),
                None => {
                    format!("{:?}({})", volume.kind, volume.path.as_ref().unwrap_or(&volume.name))
                }
            };
            let subpath = mount.subpath.as_ref().map(|path| format!(":{path}")).unwrap_or_default();
            format!("{} {volume}{subpath}{}", mount.path, if mount.read_only { " ro" } else { "" })
        };
        mounts.map(shown).collect()
    }

    fn notes_text(&self) -> String {
        self.notes.iter().map(|note| format!("{note}\n")).collect()
    }
}

#[test]
fn a_file_becomes_specs_that_a_person_would_write() {
    let files = [
        (
            "compose.yaml",
            r#"
services:
  web:
    image: nginx:1
    command: nginx -g 'daemon off;'
    restart: always
    ports: ["127.0.0.1:8080:80"]
    depends_on: { db: { condition: service_healthy } }
    volumes: ["./nginx.conf:/etc/nginx/nginx.conf:ro"]
  db:
    image: postgres:17
    restart: unless-stopped
    environment: { POSTGRES_PASSWORD: "${PW:-secret}" }
    volumes: ["data:/var/lib/postgresql"]
    healthcheck: { test: pg_isready, interval: 5s, timeout: 3s, retries: 5 }
volumes: { data: }
"#,
        ),
        ("nginx.conf", "events {}\n"),
    ];
    let done = converted(&files);
    assert_eq!(done.namespace, "shop");
    let texts: Vec<&str> = done.apps.iter().map(|app| app.text.as_str()).collect();
    let expected = [
        r#"app = "shop/web"
before = ["db"]
strict_names = true

[[publish]]
port = 8080
to = 80
address = "127.0.0.1"

[[container]]
name = "web"
image = "nginx:1"
args = ["nginx", "-g", "daemon off;"]
profile = "compat"
configs = [{ name = "nginx.conf", path = "/etc/nginx/nginx.conf" }]
"#,
        r#"app = "shop/db"
strict_names = true

[[volume]]
name = "data"
kind = "named"

[[container]]
name = "db"
image = "postgres:17"
ready = { exec = ["sh", "-c", "pg_isready"], every = "5s", timeout = "3s", fail = 5 }
profile = "compat"
mounts = [{ volume = "data", path = "/var/lib/postgresql" }]

[container.env]
POSTGRES_PASSWORD = "secret"
"#,
    ];
    assert_eq!(texts, expected);
    assert_eq!(done.values[0].bytes, b"events {}\n");
    assert!(done.notes.is_empty(), "{}", done.notes_text());
}

#[test]
fn values_are_those_of_docker_compose() {
    let files = [
        (
            "compose.yaml",
            r#"
x-env: &env { A: 0644, B: yes }
services:
  a:
    image: "i:${TAG-1}"
    restart: no
    env_file: a.env
    environment:
      <<: *env
      C: 1.10
      D: $$SET ${SET}
      P: $COMPOSE_PROJECT_NAME
      E:
      F: a#b
      G: "{{ .Name }}"
      memory: 1G
    ports: [22:22]
"#,
        ),
        ("a.env", "A=over\nX=$SET # note\nY='$SET'\nE=file\n"),
        (".env", "TAG=2\nSET=dotenv\n"),
    ];
    let done = converted(&files);
    let container = done.container("a");
    let env: Vec<(&str, &str)> =
        container.env.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    let expected = [
        ("A", "420"),
        ("B", "yes"),
        ("C", "1.1"),
        ("D", "$SET v"),
        ("F", "a#b"),
        ("G", "{{{{ .Name }}"),
        ("P", "shop"),
        ("X", "v"),
        ("Y", "$SET"),
        ("memory", "1G"),
    ];
    assert_eq!(env, expected);
    assert_eq!((container.image.as_str(), container.restart), ("i:2", Restart::Never));
    assert_eq!(done.spec("a").publish[0].port, 22);
}

#[test]
fn overrides_includes_and_extends_merge() {
    let files = Memory::new(&[
        (
            "compose.yaml",
            r#"
include: [ { path: more/compose.yaml } ]
services:
  base: { image: b, environment: { A: 1, B: 2 }, ports: ["1:1"], command: a b, volumes: ["./x:/x"] }
  web: { extends: base, environment: [A=3], ports: ["2:2"], volumes: ["data:/x"] }
  tool: { image: t, profiles: [debug] }
  far: { extends: { file: more/other.yaml, service: far } }
volumes: { data: }
"#,
        ),
        (
            "over.yaml",
            "services: { web: { command: c, ports: !override [\"5:5\"] }, base: { command: !reset null } }",
        ),
        ("more/compose.yaml", "services: { inner: { image: \"i${V}\", env_file: e.env } }"),
        ("more/.env", "V=5"),
        ("more/e.env", "E=1"),
        ("more/other.yaml", "services: { far: { image: f, working_dir: /w } }"),
    ]);
    let asked = request(&["compose.yaml", "over.yaml"]);
    let done = convert(&files, &asked).unwrap_or_else(|error| panic!("{error}"));
    let names: Vec<&str> = done.apps.iter().map(|app| app.name.as_str()).collect();
    assert_eq!(names, ["base", "web", "far", "inner"]);
    let web = done.container("web");
    assert_eq!((web.env["A"].as_str(), web.env["B"].as_str()), ("3", "2"));
    assert_eq!((web.args, web.mounts[0].volume.as_str()), (Some(vec!["c".into()]), "data"));
    let ports: Vec<u16> = done.spec("web").publish.iter().map(|publish| publish.port).collect();
    assert_eq!((ports, done.container("base").args), (vec![5], None));
    assert_eq!(
        (done.container("inner").image.as_str(), done.container("inner").env["E"].as_str()),
        ("i5", "1")
    );
    assert_eq!(done.container("far").workdir.as_deref(), Some("/w"));

    let with = Request { profiles: vec!["debug".into()], project: Some("My_Shop".into()), ..asked };
    let done = convert(&files, &with).unwrap();
    assert_eq!((done.apps.len(), done.namespace.as_str()), (5, "my-shop"));
}

#[test]
fn only_services_with_one_network_or_pid_namespace_are_one_pod() {
    let done = of(r#"
  app: { image: php, volumes: ["html:/var/www"], depends_on: { seed: { condition: service_completed_successfully } } }
  web: { image: nginx, volumes: ["html:/srv:ro"], networks: { n: { aliases: [www] } } }
  seed: { image: busybox, command: chown 1 /x, volumes: ["html:/x"] }
  trace: { image: t, pid: "service:web" }
  vpn: { image: vpn, depends_on: { routes: { condition: service_completed_successfully } } }
  routes: { image: r, network_mode: "service:vpn" }
  torrent: { image: t, network_mode: "service:vpn" }
  client: { image: c, environment: { URL: "http://torrent:9000" } }
volumes: { html: }
networks: { n: }
"#);
    let names: Vec<&str> = done.apps.iter().map(|app| app.name.as_str()).collect();
    assert_eq!(names, ["app", "web", "seed", "vpn", "client", "torrent", "www"]);
    assert_eq!(done.spec("seed").kind, sched::spec::Kind::Job);
    let (web, vpn) = (done.spec("web"), done.spec("vpn"));
    let roles: Vec<(&str, Role)> =
        vpn.containers.iter().map(|c| (c.name.as_str(), c.role)).collect();
    assert_eq!(roles, [("routes", Role::Init), ("vpn", Role::Main), ("torrent", Role::Main)]);
    assert!(web.share_pid && web.containers.len() == 2 && vpn.hosts.is_empty());
    assert_eq!(web.hosts["trace"].to_string(), "127.0.0.1", "as if it had an address of its own");
}

#[test]
fn the_project_is_named_however_the_file_is_written() {
    let services = "services: { web: { image: i } }";
    for text in [
        format!("\u{feff}name: blog\n{services}"),
        format!("name: blog\t# ours\n{services}"),
        format!("name: &project blog\n{services}"),
        format!("  name: blog\n  {services}"),
        r#"{"name": "blog", "services": {"web": {"image": "i"}}}"#.to_owned(),
    ] {
        assert_eq!(converted(&[("compose.yaml", &text)]).namespace, "blog", "{text}");
        assert!(is_foreign(&text), "{text}");
    }
    assert!(!is_foreign("app = \"services\"\nhelp = \"\"\"\n  services: x\n\"\"\"\n"));
    // Release 5157855 named this project after its directory.
    let text = format!("\u{feff}name: blog\n{services}");
    let mut flock = with_local("shop/web", &[("web", "data", "/data")]);
    let error = in_flock(&text, &flock, &[]).unwrap_err().to_string();
    assert!(error.contains("--project shop"), "{error}");
    assert!(in_flock(&text[3..], &flock, &[]).is_ok());
    flock.named.insert(sched::Owner::named("blog", "data"));
    assert!(in_flock(&text, &flock, &[]).is_ok());
}

#[test]
fn completed_dependency_becomes_a_job() {
    let done = of(
        "  web: { image: w, depends_on: { migrate: { condition: service_completed_successfully }, db: {} } }
  migrate: { image: w, command: migrate, depends_on: [db] }
  db: { image: d }
",
    );
    assert_eq!(done.spec("web").before, ["db", "migrate"]);
    let job = done.spec("migrate");
    assert_eq!((job.kind, job.before.as_slice()), (sched::spec::Kind::Job, &["db".to_owned()][..]));
    assert_eq!(job.containers[0].retries, Some(0), "Compose runs it once");
}

#[test]
fn local_files_become_values_and_volumes() {
    let files = [
        (
            "compose.yaml",
            r#"
services:
  a:
    image: i
    volumes: [ "./init:/docker-entrypoint-initdb.d", "./tls.key:/tls.key", "./data:/data", "./full:/full", "/srv/media:/media" ]
    secrets: [pw]
    configs: [ { source: motd, target: /etc/motd, mode: 0440 } ]
secrets: { pw: { file: pw.txt } }
configs: { motd: { content: "hi ${SET}" } }
"#,
        ),
        ("init/1.sql", "create"),
        ("init/2.sql", "insert"),
        ("tls.key", "k"),
        ("full/db.bin", "x"),
        ("pw.txt", "pw"),
    ];
    let done = converted(&files);
    let spec = done.spec("a");
    let kinds: Vec<(&str, VolumeKind)> =
        spec.volumes.iter().map(|v| (v.name.as_str(), v.kind)).collect();
    let expected = [
        ("init", VolumeKind::Named),
        ("data", VolumeKind::Named),
        ("full", VolumeKind::Named),
        ("media", VolumeKind::Named),
    ];
    assert_eq!(kinds, expected);
    let container = &spec.containers[0];
    let given = |given: &[sched::spec::ValueMount]| -> Vec<String> {
        given.iter().map(|g| format!("{} {}", g.name, g.path.clone().unwrap_or_default())).collect()
    };
    assert_eq!(
        given(&container.configs),
        [
            "motd /etc/motd",
            "1.sql /docker-entrypoint-initdb.d/1.sql",
            "2.sql /docker-entrypoint-initdb.d/2.sql"
        ]
    );
    assert_eq!(container.configs[0].mode, 0o440);
    assert_eq!(
        given(&container.secrets),
        ["pw ", "tls.key /tls.key"],
        "what nobody else may read is sealed"
    );
    assert!(done.values.iter().any(|value| value.name == "motd" && value.bytes == b"hi v"));
    assert_eq!(Vec::from_iter(done.copies.values()), [std::path::Path::new("/shop/full")]);
}

#[test]
fn a_change_of_meaning_needs_force() {
    for (services, word, message) in [
        ("  a: { image: i, ports: [\"[fd00::1]:80:80\"] }\n", "ports", "open on all IPv4"),
        (
            "  a: { image: i, volumes: [\"./a.conf:/etc/a.conf\"] }\n",
            "missing-files",
            "./a.conf): the file does not exist",
        ),
        ("  a: { image: i, enviroment: {} }\n", "unknown-keys", "unknown service key"),
        (
            "  a: { image: i, volumes: [\"v:/v\"] }\nvolumes: { v: { driver: ceph } }\n",
            "shares",
            "ceph is not supported",
        ),
    ] {
        let error = refused(services);
        assert!(error.contains(message) && error.ends_with(&format!("--force {word}")), "{error}");
        let files = Memory::new(&[("compose.yaml", &format!("services:\n{services}"))]);
        let request = Request { force: [word.to_owned()].into(), ..request(&["compose.yaml"]) };
        let done = convert(&files, &request).unwrap_or_else(|error| panic!("{error}"));
        assert_eq!(done.notes[0].weight, Weight::Change);
    }
}

#[test]
fn a_misspelt_restart_policy_gets_a_note() {
    let notes = |word: &str| of(&format!("  a: {{ image: i, restart: '{word}' }}\n")).notes_text();
    assert!(notes("allways").contains("\"allways\" is no restart policy"), "{}", notes("allways"));
    assert_eq!(["", "no", "always", "on-failure", "unless-stopped"].map(notes).concat(), "");
}

#[test]
fn notes_are_merged_and_sorted_by_weight() {
    let service = |name: &str| {
        format!(
            "  {name}: {{ image: i, ipc: host, annotations: {{ a: b }}, dns: 1.1.1.1, volumes: [\"/var/run/docker.sock:/s\"], \
             labels: {{ traefik.enable: true, traefik.x: y, other: z }} }}\n"
        )
    };
    let done = of(&["a", "b", "c", "d", "e", "f", "g"].map(service).concat());
    let message = done.notes_text();
    assert_eq!(message.lines().count(), 5, "{message}");
    assert!(
        message
            .starts_with("volumes: docker.sock (a, b, c, d, e, f and 1 more): the Docker socket"),
        "{message}"
    );
    assert!(message.ends_with("annotations: ignored; not needed on Quelea\n"), "{message}");
}

#[test]
fn errors_have_a_position_and_a_hint() {
    for (services, parts) in [
        (
            "  a: { image: i, depends_on: [b] }\n  b: { image: i, depends_on: [a] }\n",
            &["cycle: a → b → a", ":2:"][..],
        ),
        ("  a: { image: i, depends_on: [c] }\n", &["`c`, which is not a service"]),
        ("  a:\n    image: ${TAG:?choose one}\n", &["compose.yaml:3:12", "TAG", "choose one"]),
        ("  a:\n    image: i\n   b: c\n", &["compose.yaml:4:", "invalid YAML"]),
        ("  a:\n    image: i\n    image: j\n", &["compose.yaml:4:5", "duplicate key `image`"]),
        ("  a:\n    image:\u{a0}i\n    user: u\n", &["no-break space"]),
        ("  a: { image: i }\n```\n", &["Markdown"]),
        ("  a:\n\timage: i\n", &["compose.yaml:3:", "tabs"]),
        ("  a:\n    image: {{ .Values.image }}\n", &["helm template"]),
        ("  a: { image: i, ports: [\"80:x\"] }\n", &["`80:x` is not a valid port"]),
        ("  a: { image: i, mem_limit: lots }\n", &["mem_limit (a): expected a size", "`lots`"]),
        ("  a: { command: x }\n", &["neither `image` nor `build`"]),
        ("  a: { image: i, env_file: none.env }\n", &["/shop/none.env does not exist"]),
        ("  a: text\n", &["not a map"]),
        ("  a: { image: i, volumes: { x: /x } }\n", &["`volumes` expects a list, found a map"]),
        ("  a: { image: i, labels: [{ a: b }] }\n", &["expected a string, found a map"]),
        ("  a: { image: i, environment: A=b }\n", &["`environment` expects a map"]),
        ("  a: { image: [i] }\n", &["`image` expects a single value"]),
        ("  a: { image: i, volumes: [\"data:/data\"] }\n", &["`data` is not declared", "./data"]),
        ("  a: { image: i, networks: [back] }\n", &["`back` is not declared"]),
        ("  a: { image: i }\nrestart: always\n", &["top-level key `restart`"]),
        (
            "  a_b: { image: i }\n  a-b: { image: i }\n",
            &["two services would both get the app name `a-b`"],
        ),
    ] {
        let error = refused(services);
        assert!(parts.iter().all(|part| error.contains(part)), "{services}{error}");
    }
    let of = |text: &str| {
        convert(&Memory::new(&[("compose.yaml", text)]), &request(&["compose.yaml"]))
            .unwrap_err()
            .to_string()
    };
    assert!(of("apiVersion: v1\nkind: Pod\n").contains("no `metadata.name`"));
    assert!(of("").contains("has no `services`"));
    assert!(of("include: [compose.yaml]\nservices: {}").contains("includes itself"));
    assert!(of("services: { a: { extends: b }, b: { extends: a } }").contains("extends itself"));
}

#[test]
fn anchors_and_sizes_are_bounded() {
    let mut bomb = "a0: &a0 [x, x, x, x, x, x, x, x, x, x]\n".to_owned();
    for level in 1..12 {
        let aliases = vec![format!("*a{}", level - 1); 10].join(", ");
        bomb.push_str(&format!("a{level}: &a{level} [{aliases}]\n"));
    }
    let deep = format!("a: {}{}", "[".repeat(100), "]".repeat(100));
    let large = format!("# {}\nservices: {{ a: {{ image: i }} }}", "x".repeat(FILE_BYTES_MAX));
    for (text, message) in [
        (bomb, "more than 200000 values"),
        (deep, "nested more than 64 levels"),
        (large, "split the file"),
    ] {
        let files = Memory::new(&[("compose.yaml", &text)]);
        let error = convert(&files, &request(&["compose.yaml"])).unwrap_err().to_string();
        assert!(error.contains(message), "{error}");
    }
}

#[test]
fn outdented_bracket_parses_and_scripts_stay_intact() {
    let done = of(
        "  a:\n    image: i\n    command: [\n      x,\n    ]\n    entrypoint:\n      - sh\n      - -c\n      - |\n        # note\n        f() {\n        }\n",
    );
    let container = done.container("a");
    assert_eq!(container.args, Some(vec!["x".into()]));
    assert_eq!(container.command.unwrap()[2], "# note\nf() {\n}\n");
}

#[test]
fn objects_of_kubernetes_are_apps_with_their_services_and_values() {
    let objects = r#"
apiVersion: v1
kind: Namespace
metadata: { name: shop }
---
apiVersion: apps/v1
kind: Deployment
metadata: { name: web, namespace: shop }
spec:
  replicas: 3
  strategy: { rollingUpdate: { maxUnavailable: 0, maxSurge: 25% } }
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web, tier: front } }
    spec:
      nodeSelector: { kubernetes.io/os: linux, kubernetes.io/arch: arm64 }
      securityContext: { runAsUser: 1000, runAsGroup: 2000 }
      initContainers: [ { name: wait, image: busybox, command: [sh, -c, "until nc -z db.shop.svc.cluster.local 5432; do sleep 1; done"] } ]
      containers:
        - name: web
          image: web:1
          args: ["--port=$(PORT)"]
          ports: [ { name: http, containerPort: 8080 } ]
          env:
            - { name: PORT, value: "8080" }
            - { name: IP, valueFrom: { fieldRef: { fieldPath: status.podIP } } }
            - { name: PW, valueFrom: { secretKeyRef: { name: db, key: password } } }
            - { name: MODE, valueFrom: { configMapKeyRef: { name: settings, key: mode } } }
          readinessProbe: { httpGet: { path: /ready, port: http }, initialDelaySeconds: 5, periodSeconds: 3 }
          resources: { requests: { cpu: 100m, memory: 64Mi }, limits: { cpu: "1", memory: 128Mi } }
          securityContext: { readOnlyRootFilesystem: true, capabilities: { drop: [ALL], add: [NET_BIND_SERVICE] } }
          volumeMounts: [ { name: conf, mountPath: /etc/web }, { name: data, mountPath: /data, subPath: web } ]
      volumes:
        - { name: conf, configMap: { name: settings, items: [ { key: web.conf, path: web.conf } ] } }
        - { name: data, persistentVolumeClaim: { claimName: files } }
---
apiVersion: v1
kind: List
items:
  - { apiVersion: v1, kind: Secret, metadata: { name: db, namespace: shop }, data: { password: aHVudGVyMg== } }
  - { apiVersion: v1, kind: ConfigMap, metadata: { name: settings, namespace: shop }, data: { mode: fast, web.conf: "x = 1" } }
  - { apiVersion: v1, kind: PersistentVolumeClaim, metadata: { name: files, namespace: shop }, spec: { resources: { requests: { storage: 5Gi } } } }
  - { apiVersion: v1, kind: Service, metadata: { name: web, namespace: shop }, spec: { type: LoadBalancer, selector: { app: web }, ports: [ { port: 80, targetPort: http } ] } }
  - { apiVersion: v1, kind: Service, metadata: { name: front, namespace: shop }, spec: { selector: { tier: front }, ports: [ { port: 8080 } ] } }
  - { apiVersion: batch/v1, kind: CronJob, metadata: { name: clean, namespace: shop }, spec: { schedule: "0 3 * * *", concurrencyPolicy: Forbid, jobTemplate: { spec: { backoffLimit: 2, template: { spec: { restartPolicy: Never, containers: [ { name: c, image: web:1 } ] } } } } } }
"#;
    let done = converted(&[("all.yaml", objects)]);
    let web = done.spec("web");
    assert_eq!((web.replicas, web.containers.len(), web.place.require.len()), (3, 2, 1));
    assert_eq!((web.publish[0].port, web.publish[0].to), (80, 8080));
    assert_eq!(web.volumes[0].size_bytes, 5 << 30);
    let init = &web.containers[0];
    assert!(
        init.role == Role::Init
            && init.command.as_ref().unwrap()[2].contains("db.shop.svc.cluster.local")
    );
    let main = &web.containers[1];
    assert_eq!(
        (main.args.as_ref().unwrap()[0].as_str(), main.user.as_deref()),
        ("--port=8080", Some("1000:2000"))
    );
    assert_eq!((main.env["IP"].as_str(), main.env["MODE"].as_str()), ("{{ pod.ip }}", "fast"));
    assert_eq!(
        (main.secrets[0].name.as_str(), main.secrets[0].env.as_deref()),
        ("db.password", Some("PW"))
    );
    assert_eq!(main.configs[0].path.as_deref(), Some("/etc/web/web.conf"));
    assert_eq!((main.cpu_milli, main.memory_bytes, main.read_only), (100, Some(128 << 20), true));
    assert_eq!(main.caps.as_deref(), Some(&["NET_BIND_SERVICE".to_owned()][..]));
    assert!(done.values.iter().any(|value| value.is_secret && value.bytes == b"hunter2"));
    assert_eq!(done.spec("front").serve.apps.len(), 1, "another name of the same pods");
    assert_eq!(done.spec("clean").kind, sched::spec::Kind::Cron);
    assert!(
        done.apps.iter().any(|app| app.text.contains("ports = { 80 = 8080 }")),
        "{:?}",
        web.serve
    );
}

#[test]
fn groups_and_namespaced_sysctls_are_kept() {
    let done = of(
        "  a: { image: a, group_add: [video, 109], sysctls: [net.core.somaxconn=9, vm.swappiness=1] }",
    );
    assert_eq!(done.container("a").groups, ["video", "109"]);
    assert_eq!(done.spec("a").sysctls, [("net.core.somaxconn".into(), "9".into())].into());
    assert!(done.notes_text().contains("sysctls: vm.swappiness"), "{}", done.notes_text());
}

#[test]
fn zero_is_no_limit_and_sctp_is_not_tcp() {
    let done = of("  a: { image: a, mem_limit: 0, cpus: 0, ports: ['9:9/sctp'] }");
    let container = done.container("a");
    assert_eq!((container.memory_bytes, container.cpu_max_milli), (None, None));
    assert!(done.spec("a").publish.is_empty() && done.notes_text().contains("ports: sctp"));
}
