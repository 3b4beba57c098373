//! Networks and network policies as `[allow]` rules.

use super::manifests::objects;
use super::*;

/// The lists of an app's `[allow]`, on one line.
fn rules(done: &Conversion, app: &str) -> String {
    let text = &done.apps.iter().find(|other| other.name == app).unwrap().text;
    let table: toml::Table = text.parse().unwrap();
    let sides = table.get("allow").and_then(toml::Value::as_table).into_iter().flatten();
    sides
        .map(|(side, list)| format!("{side} {list}"))
        .collect::<Vec<_>>()
        .join(" ")
        .replace('"', "")
}

const STACK: &str = "services:
  proxy: { image: i, networks: [front], ports: ['80:8080'] }
  api: { image: i, networks: [front, back] }
  db: { image: i, networks: [back] }
  exporter: { image: i, network_mode: 'service:db' }
  converter: { image: i, network_mode: none }
networks: { front: , back: { internal: true } }";

#[test]
fn services_reach_only_those_that_share_a_network() {
    let done = converted(&[("compose.yaml", STACK)]);
    assert_eq!(rules(&done, "proxy"), "from [app == api, namespace != shop on 8080, 0.0.0.0/0]");
    assert_eq!(rules(&done, "api"), "", "every service may reach it");
    assert_eq!(rules(&done, "db"), "from [app == api] to [app == api]");
    assert_eq!(rules(&done, "converter"), "from [] to []");
}

#[test]
fn shared_networks_and_the_host_network_stay_open() {
    let done = of("  a: { image: i, networks: [edge] }\n  b: { image: i }
  monitor: { image: i, network_mode: host }\nnetworks: { edge: { external: true } }");
    assert_eq!(rules(&done, "a"), "from [app == monitor, namespace != shop]");
    assert_eq!(rules(&done, "monitor"), "");
    let done = of(
        "  a: { image: i, networks: [x, y] }\n  b: { image: i, networks: [y] }\nnetworks: { x: , y: }",
    );
    assert!(done.notes.is_empty() && rules(&done, "a").is_empty());
}

#[test]
fn closing_a_deployed_app_is_the_first_note() {
    let open = of("  db: { image: i }").spec("db");
    let done = in_flock(STACK, &Flock { specs: vec![open], ..Flock::default() }, &[]).unwrap();
    assert_eq!(
        (done.notes[0].weight, &done.notes[0].of[..]),
        (Weight::Restriction, &["db".to_owned()][..])
    );
    assert!(done.notes_text().contains("networks (proxy): "), "a new app only gets the usual note");
    let again = in_flock(STACK, &Flock { specs: vec![done.spec("db")], ..Flock::default() }, &[]);
    assert!(again.unwrap().notes.iter().all(|note| note.weight != Weight::Restriction));
}

/// The pods `web` and `db`, and further objects.
fn with_pods(more: &[&str], force: &[&str]) -> Result<Conversion, Error> {
    let pods = ["web", "db"].map(|name| {
        format!(
            "kind: Pod, metadata: {{ name: {name}, labels: {{ role: {name} }} }}, spec: {{ containers: \
             [{{ name: c, image: i, ports: [{{ name: {name}, containerPort: 5432 }}] }}] }}"
        )
    });
    objects(&[&[&*pods[0], &pods[1]], more].concat(), force)
}

fn policy(spec: &str) -> String {
    format!("kind: NetworkPolicy, metadata: {{ name: p }}, spec: {{ {spec} }}")
}

#[test]
fn policies_add_up_for_the_pods_that_they_select() {
    let deny = policy("podSelector: {}, policyTypes: [Ingress, Egress]");
    let web = policy("podSelector: { matchLabels: { role: web } }, ingress: [{}], egress: [
        { to: [{ podSelector: { matchLabels: { role: db } } }], ports: [{ port: db }] },
        { to: [{ ipBlock: { cidr: 10.0.0.0/8, except: [10.0.0.0/9] } }], ports: [{ port: 80, endPort: 81 }] } ]");
    let db = policy(
        "podSelector: { matchLabels: { role: db } }, ingress: [{ from: [
        { podSelector: { matchExpressions: [{ key: role, operator: In, values: [web] }] } },
        { namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: ops } } },
        { namespaceSelector: {}, podSelector: { matchLabels: { app: prometheus } } },
        { podSelector: { matchLabels: { team: other } } } ] }]",
    );
    let done = with_pods(&[&deny, &web, &db], &[]).unwrap();
    assert_eq!(rules(&done, "web"), "to [app == db on 5432, 10.128.0.0/9 on 80,81]");
    let from = "from [app == web, namespace == ops, app == prometheus and namespace] to []";
    assert_eq!(rules(&done, "db"), from);
    assert!(done.notes_text().contains("matches nothing in the input"));
    assert_eq!(rules(&with_pods(&[&deny], &["network-policies"]).unwrap(), "db"), "");
}

#[test]
fn published_ports_admit_only_their_sources() {
    let service = |more: &str| {
        format!(
            "kind: Service, metadata: {{ name: web }}, spec: {{ type: LoadBalancer, \
             selector: {{ role: web }}, ports: [{{ port: 8000, targetPort: web }}], {more} }}"
        )
    };
    let (open, limited) = (service(""), service("loadBalancerSourceRanges: [192.0.2.0/24]"));
    let web = |more: &[&str]| rules(&with_pods(more, &[]).unwrap(), "web");
    assert_eq!(web(&[&limited]), "from [namespace, 192.0.2.0/24 on 5432]");
    let from = |peer: &str| policy(&format!("ingress: [{{ from: [{{ {peer} }}] }}]"));
    assert_eq!(
        web(&[&limited, &from("ipBlock: { cidr: 192.0.0.0/8 }")]),
        "from [192.0.2.0/24 on 5432]"
    );
    let controller = from("podSelector: { matchLabels: { app: traefik } }");
    let ingress = "kind: Ingress, metadata: { name: web }, spec: { rules: [{ host: a.example.com, http: \
                   { paths: [{ path: /, backend: { serviceName: web, servicePort: 8000 } }] } }] }";
    assert_eq!(web(&[&open, &controller]), "from []");
    assert_eq!(web(&[&open, &controller, ingress]), "from [0.0.0.0/0 on 5432]");
    assert!(
        with_pods(&[&open, &from("podSelector: {}")], &[]).unwrap().spec("web").publish.is_empty()
    );
}

#[test]
fn a_rule_that_would_become_wider_needs_force() {
    let wide = policy("ingress: [{ ports: [{ port: 1000, endPort: 9000 }] }]");
    assert!(
        with_pods(&[&wide], &[]).unwrap_err().to_string().ends_with("--force network-policies")
    );
}
