//! Host names from labels and Ingress objects.

use super::*;

/// An app's `[[publish]]` entries, each on one line.
fn published(done: &Conversion, app: &str) -> Vec<String> {
    let text = &done.apps.iter().find(|other| other.name == app).unwrap().text;
    let entries = text.split("\n\n").filter_map(|section| section.strip_prefix("[[publish]]\n"));
    entries.map(|entry| entry.replace(['"', ' '], "").replace('\n', " ")).collect()
}

/// `R.` stands for the prefix of routers.
fn labelled(labels: &[&str], proxy_port: &str) -> Conversion {
    let labels = format!("{labels:?}").replace("R.", "traefik.http.routers.");
    of(&format!(
        "  web: {{ image: a, expose: [81], labels: {labels} }}\n  proxy: {{ image: 'traefik:3', ports: ['{proxy_port}'] }}"
    ))
}

#[test]
fn proxy_labels_become_routes_and_the_proxy_yields_its_ports() {
    let (plain, secure) = ("R.a.rule=Host(`a.com`)", "R.b.rule=Host(`a.com`)");
    let cases: [(&[&str], &[&str]); 5] = [
        (&[plain], &["host=a.com tls=none to=81"]),
        (&[plain, secure, "R.b.tls=true"], &["host=a.com to=81 redirect=false"]),
        (
            &[
                plain,
                "R.a.middlewares=up",
                "traefik.http.middlewares.up.redirectScheme.scheme=https",
                secure,
                "R.b.tls.certResolver=x",
                "traefik.http.services.s.loadBalancer.server.port=9",
            ],
            &["host=a.com to=9"],
        ),
        (
            &[
                "R.a.rule=Host(`a.com`) || (Host(`b.com`) && PathPrefix(`/x/`))",
                "R.a.entrypoints=https",
            ],
            &["host=a.com to=81", "host=b.com path=/x to=81"],
        ),
        (
            &["caddy=a.com, http://b.com", "caddy.reverse_proxy={{upstreams 9}}"],
            &["host=a.com to=9", "host=b.com tls=none to=9"],
        ),
    ];
    for (labels, expected) in cases {
        let done = labelled(labels, "443:443");
        assert_eq!(published(&done, "web"), expected, "{}", done.notes_text());
        assert!(published(&done, "proxy").is_empty());
    }
    assert_eq!(
        published(&of("  a: { image: a, x-ports: ['a.com:8/https'] }"), "a"),
        ["host=a.com to=8"]
    );
}

#[test]
fn guarded_routes_stay_unpublished() {
    let open = "R.a.rule=Host(`a.com`)";
    let cases: [(&[&str], &str, &str); 7] = [
        (
            &[open, "R.b.rule=Host(`a.com`) && PathPrefix(`/admin`)", "R.b.middlewares=auth@file"],
            "80:80",
            "auth@file",
        ),
        (&[open, "R.a.entrypoints=vpn"], "80:80", "vpn"),
        (&[open, "R.a.tls.options=mtls"], "80:80", "client certificates"),
        (&[open], "127.0.0.1:80:80", "restricts"),
        (&["R.a.rule=Host(`a.com`) && ClientIP(`10.0.0.0/8`)"], "80:80", "ClientIP"),
        (
            &["R.a.rule=(Host(`a.com`) || Host(`b.com`)) && PathPrefix(`/x`)"],
            "80:80",
            "Traefik rule",
        ),
        (
            &["caddy=a.com", "caddy.reverse_proxy={{upstreams}}", "caddy.basicauth.u=x"],
            "80:80",
            "basicauth",
        ),
    ];
    for (labels, port, cause) in cases {
        let done = labelled(labels, port);
        assert!(
            published(&done, "web").is_empty() && done.notes_text().contains(cause),
            "{}",
            done.notes_text()
        );
        assert_eq!(published(&done, "proxy").len(), 1);
    }
}

#[test]
fn an_ingress_leads_through_its_service_to_the_containers_port() {
    let objects = "apiVersion: v1
kind: List
items:
- { kind: Pod, metadata: { name: web, labels: { a: b } }, spec: { containers: [{ name: c, image: a, ports: [{ name: h, containerPort: 9 }] }] } }
- { kind: Service, metadata: { name: web }, spec: { selector: { a: b }, ports: [{ port: 80, targetPort: h }] } }
- { kind: Secret, metadata: { name: own }, stringData: { tls.crt: C, tls.key: K } }
- kind: Ingress
  metadata: { name: web, annotations: { cert-manager.io/issuer: x } }
  spec:
    tls: [{ hosts: [a.com], secretName: issued }, { hosts: ['*.b.com'], secretName: own }]
    rules:
    - { host: a.com, http: &http { paths: [{ path: /, backend: { service: { name: web, port: { number: 80 } } } }] } }
    - { host: x.b.com, http: *http }
    - { host: c.com, http: *http }
";
    let done = converted(&[("k.yaml", objects)]);
    assert_eq!(
        published(&done, "web"),
        ["host=a.com to=9", "host=x.b.com tls=secret:own to=9", "host=c.com tls=none to=9"]
    );
    assert_eq!(done.values[0].bytes, b"C\nK");
    let guarded =
        objects.replace("cert-manager.io/issuer", "nginx.ingress.kubernetes.io/auth-type");
    let error = convert(&Memory::new(&[("k.yaml", &guarded)]), &request(&["k.yaml"])).unwrap_err();
    assert!(error.to_string().contains("auth-type"), "{error}");
}
