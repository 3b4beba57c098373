//! The project `shop` in three formats.

use std::collections::BTreeMap;

use super::model::{Part, Versions};

/// More than this many files become an image.
const CONFIGS_MAX: usize = 16;

/// The file that is run after an edit of a part.
pub(super) fn path(part: Part) -> &'static str {
    match part {
        Part::Web | Part::Site | Part::Source => "compose.yaml",
        Part::Report => "report.toml",
        Part::Api => "api.yaml",
        Part::Setting => "settings.yaml",
    }
}

/// The Compose file with what it mounts. `data` and `not_before_s` are variables of the workload.
pub(super) fn compose(
    versions: &Versions,
    data: &str,
    not_before_s: u64,
) -> BTreeMap<String, String> {
    let (web, site, source) =
        (versions.of(Part::Web), versions.of(Part::Site), versions.of(Part::Source));
    let late = versions.late.map(|it| {
        format!("  late{it}: {{ <<: *app, environment: {{ NOT_BEFORE: '{not_before_s}' }} }}\n")
    });
    let text = format!(
        "name: shop
x-app: &app
  image: workload
  command: [/workload, stay]
  restart: always
  stop_grace_period: 0s
  deploy: {{ update_config: {{ monitor: 1s, failure_action: rollback }} }}
services:
  web: {{ <<: *app, environment: {{ VERSION: '{web}', DATA: '{data}' }}, volumes: ['./site:/site:ro', 'data:/data'] }}
  app: {{ <<: *app, volumes: ['./src:/app'] }}
{}volumes: {{ data: }}
",
        late.unwrap_or_default()
    );
    let pages = (0..CONFIGS_MAX).map(|page| (format!("site/{page}"), "page\n".to_owned()));
    let own = [
        ("compose.yaml", text),
        ("site/version", format!("{site}\n")),
        ("src/version", format!("{source}\n")),
    ];
    pages.chain(own.map(|(path, text)| (path.to_owned(), text))).collect()
}

pub(super) fn others(versions: &Versions) -> [(&'static str, String); 3] {
    let (report, setting) = (versions.of(Part::Report), versions.of(Part::Setting));
    let report = format!(
        "app = 'shop/report'\nupdate.watch = '1s'\n[[container]]\nname = 'c'\nimage = 'workload'\n\
         command = ['/workload', 'stay']\nstop.grace = '0s'\nenv.VERSION = '{report}'\n"
    );
    let settings = format!(
        "apiVersion: v1\nkind: ConfigMap\nmetadata: {{ name: settings, namespace: shop }}\n\
         data: {{ SETTING: '{setting}' }}\n"
    );
    let api = deployment(
        "shop",
        "api",
        versions.of(Part::Api),
        ", envFrom: [{ configMapRef: { name: settings } }]",
    );
    [("report.toml", report), ("settings.yaml", settings), ("api.yaml", api)]
}

pub(super) fn deployment(namespace: &str, name: &str, version: &str, more: &str) -> String {
    format!(
        "apiVersion: apps/v1
kind: Deployment
metadata: {{ name: {name}, namespace: {namespace} }}
spec:
  minReadySeconds: 1
  selector: {{ matchLabels: {{ app: {name} }} }}
  template:
    metadata: {{ labels: {{ app: {name} }} }}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {{ name: c, image: workload, command: [/workload, stay], env: [{{ name: VERSION, value: '{version}' }}]{more} }}
"
    )
}

/// A route of the namespace `blog` on the host name of `bank`.
pub(super) fn foreign_route(name: &str) -> String {
    format!(
        "apiVersion: v1
kind: Service
metadata: {{ name: {name}, namespace: blog }}
spec: {{ selector: {{ app: {name} }}, ports: [{{ port: 80 }}] }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {{ name: {name}, namespace: blog }}
spec:
  rules:
  - host: bank.test
    http: {{ paths: [{{ path: /{name}, pathType: Prefix, backend: {{ service: {{ name: {name}, port: {{ number: 80 }} }} }} }}] }}
"
    )
}
