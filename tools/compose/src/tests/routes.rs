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
        (&["R.a.rule=Host(`a.com`) && !ClientIP(`10.0.0.0/8`)"], "80:80", "ClientIP"),
        (&["R.a.rule=Host(`a.com`) || PathPrefix(`/x`)"], "80:80", "Traefik rule"),
        (
            &["caddy=a.com", "caddy.reverse_proxy={{upstreams}}", "caddy.basicauth=/admin/*"],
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

/// `M.` stands for the prefix of middlewares, and the router `a` has them all.
fn through(rule: &str, middlewares: &[&str]) -> Conversion {
    let names = middlewares.iter().map(|label| label.split('.').nth(1).unwrap());
    let mut names = Vec::from_iter(names);
    names.dedup();
    let router = [format!("R.a.rule={rule}"), format!("R.a.middlewares={}", names.join(","))];
    let labels =
        middlewares.iter().map(|label| label.replacen("M.", "traefik.http.middlewares.", 1));
    let labels = Vec::from_iter(labels.chain(router).chain(["R.a.tls=true".to_owned()]));
    labelled(&Vec::from_iter(labels.iter().map(String::as_str)), "443:443")
}

#[test]
fn middlewares_become_route_options() {
    let (host, api) = ("Host(`a.com`)", "Host(`a.com`) && PathPrefix(`/api`)");
    let cases: [(&str, &[&str], &str); 9] = [
        (
            api,
            &["M.a.stripprefix.prefixes=/x,/api", "M.b.addprefix.prefix=/v2"],
            "path=/api to=81 rewrite=/v2",
        ),
        (
            api,
            &["M.a.ipAllowList.sourceRange=10.0.0.0/8, ::1"],
            "path=/api match=text to=81 from=[10.0.0.0/8,::1]",
        ),
        (
            "Host(`a.com`) && Path(`/up`)",
            &["M.a.compress=true"],
            "path=/up match=exact to=81 compress=true",
        ),
        (
            "Host(`a.com`) && Path(`/m`)",
            &["M.a.basicauth.users=a:1,b:2"],
            "path=/m to=81 basic_auth=secret:web-users",
        ),
        (
            host,
            &[
                "M.a.headers.stsSeconds=9",
                "M.a.headers.stsPreload=true",
                "M.a.headers.customRequestHeaders.X-A=",
            ],
            "to=81 response_headers={strict-transport-security=max-age=9;preload} request_headers={x-a=}",
        ),
        (
            host,
            &[
                "M.a.forwardauth.address=http://auth:9/x",
                "M.a.forwardauth.authResponseHeaders=A,B",
                "M.a.forwardauth.addAuthCookiesToResponse=id",
            ],
            "to=81 forward_auth=http://auth:9/x auth_headers=[A,B]",
        ),
        (
            host,
            &["M.a.ratelimit.average=6", "M.a.ratelimit.period=1m"],
            "to=81 rate_limit=6/1m rate_burst=1",
        ),
        (
            host,
            &[
                "M.a.redirectregex.regex=^https://a[.]com/(.*)",
                "M.a.redirectregex.replacement=https://b.com/$${1}",
            ],
            "to=81 redirect_to=https://b.com/* redirect_status=302",
        ),
        (
            "Host(`a.com`) && (ClientIP(`::1`) || ClientIP(`::2`))",
            &["M.a.retry.attempts=2"],
            "to=81 from=[::1,::2]",
        ),
    ];
    for (rule, middlewares, expected) in cases {
        let done = through(rule, middlewares);
        assert_eq!(
            published(&done, "web"),
            [format!("host=a.com {expected}")],
            "{}",
            done.notes_text()
        );
    }
    assert_eq!(through(host, &["M.a.basicauth.users=a:1,b:2"]).values[0].bytes, b"a:1\nb:2\n");
    let dav = [
        "M.a.redirectregex.regex=/.well-known/(card|cal)dav",
        "M.a.redirectregex.replacement=/dav/",
    ];
    let entries = published(&through(host, &dav), "web");
    assert!(entries.len() == 3 && entries[0].contains("carddav match=exact"), "{entries:?}");
    for (middlewares, cause) in [
        (
            &["M.a.ipallowlist.sourcerange=::1", "M.a.ipallowlist.ipstrategy.depth=1"][..],
            "ipstrategy",
        ),
        (&["M.a.ipallowlist.sourcerange=::1", "M.b.ipwhitelist.sourcerange=::2"], "twice"),
        (&["M.a.basicauth.usersfile=/users"], "usersfile"),
        (&["M.a.forwardauth.address=https://auth.example.com"], "an app of the flock"),
        (&["M.a.chain.middlewares=a"], "not defined"),
        (&["M.a.plugin.crowdsec.enabled=true"], "plugin"),
        (&["M.a.stripprefix.prefixes=/api"], "prefixes"),
    ] {
        let done = through(host, middlewares);
        assert!(published(&done, "web").is_empty() && done.values.is_empty(), "{middlewares:?}");
        assert!(done.notes_text().contains(cause), "{}", done.notes_text());
    }
}

#[test]
fn no_router_opens_what_another_guards() {
    let guard = ["traefik.http.middlewares.m.ipallowlist.sourcerange=::1", "R.a.middlewares=m"];
    let all = [&guard[..], &["R.a.rule=Host(`a.com`)", "R.a.tls=true"]].concat();
    for other in [
        &["R.b.rule=Host(`a.com`)"][..],
        &["R.b.rule=Host(`a.com`) && PathPrefix(`/x`)", "R.b.tls=true", "R.a.priority=99"],
    ] {
        let done = labelled(&[&all, other].concat(), "443:443");
        assert_eq!(published(&done, "web"), ["host=a.com to=81 from=[::1]"], "{other:?}");
    }
}

#[test]
fn caddy_directives_become_route_options() {
    let labels = [
        "caddy=a.com",
        "caddy.handle_path=/api/*",
        "caddy.handle_path.0_reverse_proxy={{upstreams https 9}}",
        "caddy.basic_auth.Ann=hash",
        "caddy.header.X-A=1",
    ];
    let done = labelled(&labels, "443:443");
    let expected = "host=a.com path=/api to=9 basic_auth=secret:web-users rewrite=/ scheme=https \
                    response_headers={x-a=1}";
    assert_eq!(
        (published(&done, "web"), &*done.values[0].bytes),
        (vec![expected.into()], &b"Ann:hash\n"[..])
    );
}

/// The entries of a workload behind the Service `web`, or the refusal.
fn routed(objects: &str) -> Result<Vec<String>, String> {
    let text = format!(
        "apiVersion: v1\nkind: List\nitems:
- {{ kind: Pod, metadata: {{ name: web, labels: {{ a: b }} }}, spec: {{ containers: [{{ name: c, image: a }}] }} }}
- {{ kind: Service, metadata: {{ name: web }}, spec: {{ selector: {{ a: b }}, ports: [{{ port: 80, targetPort: 9 }}] }} }}
- {{ kind: Secret, metadata: {{ name: staff }}, stringData: {{ auth: 'a:1' }} }}
- {{ kind: Middleware, metadata: {{ name: near }}, spec: {{ ipAllowList: {{ sourceRange: ['::1'] }} }} }}
- {{ kind: Middleware, metadata: {{ name: login }}, spec: {{ basicAuth: {{ secret: staff }} }} }}
- {{ kind: Middleware, metadata: {{ name: both }}, spec: {{ chain: {{ middlewares: [{{ name: near }}, {{ name: login }}] }} }} }}
{objects}"
    );
    let done = convert(&Memory::new(&[("k.yaml", &text)]), &request(&["k.yaml"]));
    done.map(|done| published(&done, "web")).map_err(|error| error.to_string())
}

#[test]
fn annotations_ingress_routes_and_http_routes_keep_their_guards() {
    let ingress = |annotations: &str, path: &str| {
        let annotations = annotations.replace("N/", "nginx.ingress.kubernetes.io/");
        routed(&format!(
            "- {{ kind: Ingress, metadata: {{ name: i, annotations: {{ {annotations} }} }}, spec: {{ rules: [{{ host: a.com, \
             http: {{ paths: [{{ path: '{path}', backend: {{ service: {{ name: web, port: {{ number: 80 }} }} }} }}] }} }}] }} }}"
        ))
    };
    let traefik = |name: &str| {
        routed(&format!(
            "- {{ kind: IngressRoute, metadata: {{ name: i }}, spec: {{ tls: {{}}, routes: [{{ match: 'Host(`a.com`)', \
             middlewares: [{{ name: {name} }}], services: [{{ name: web, port: 80, scheme: h2c }}] }}] }} }}"
        ))
    };
    let gateway = |rule: &str, more: &str| {
        routed(&format!(
            "- {{ kind: HTTPRoute, metadata: {{ name: i }}, spec: {{ hostnames: [a.com], rules: [{{ {rule}, \
             backendRefs: [{{ name: web, port: 80 }}] }}] }} }}\n{more}"
        ))
    };
    let rewrite = "matches: [{ path: { value: /api } }], filters: [{ type: URLRewrite, \
                   urlRewrite: { path: { replacePrefixMatch: / } } }]";
    for (found, expected) in [
        (
            ingress("N/rewrite-target: /$2, N/affinity: cookie", "/api(/|$)(.*)"),
            "path=/api tls=none to=9 rewrite=/ sticky_cookie=INGRESSCOOKIE",
        ),
        (
            ingress("N/auth-type: basic, N/auth-secret: staff, N/limit-rps: '2'", "/"),
            "tls=none to=9 basic_auth=secret:i-users rate_limit=2/s rate_burst=10",
        ),
        (
            ingress(
                "traefik.ingress.kubernetes.io/router.middlewares: default-near@kubernetescrd",
                "/",
            ),
            "tls=none to=9 from=[::1]",
        ),
        (traefik("both"), "to=9 basic_auth=secret:i-users from=[::1] scheme=h2c"),
        (gateway(rewrite, ""), "path=/api to=9 rewrite=/"),
    ] {
        assert_eq!(found, Ok(vec![format!("host=a.com {expected}")]));
    }
    let policy =
        "- { kind: SecurityPolicy, metadata: { name: p }, spec: { targetRef: { name: i } } }";
    for (found, cause) in [
        (ingress("N/configuration-snippet: deny all", "/"), "configuration-snippet"),
        (ingress("N/auth-type: basic, N/auth-secret: absent", "/"), "Secret absent"),
        (ingress("N/auth-url: 'https://$host/auth'", "/"), "auth-url"),
        (traefik("absent"), "not defined"),
        (gateway("matches: [{ method: GET }]", ""), "matches.method"),
        (gateway(rewrite, policy), "may guard the route"),
    ] {
        assert!(found.as_ref().is_err_and(|error| error.contains(cause)), "{cause}: {found:?}");
    }
}

#[test]
fn a_macvlan_network_needs_a_granted_interface() {
    let text = "services: { a: { image: a, networks: { lan: { ipv4_address: 10.0.0.9 } } } }
networks: { lan: { driver: macvlan, driver_opts: { parent: eth0 }, ipam: { config: [{ subnet: 10.0.0.0/24 }] } } }";
    let with = |granted: &str| {
        let flock = Flock { interfaces: Some([granted.to_owned()].into()), ..Flock::default() };
        in_flock(text, &flock, &[]).unwrap()
    };
    assert!(
        with("eth0").apps[0]
            .text
            .contains("[lan]\ninterface = \"eth0\"\naddress = \"10.0.0.9/24\"")
    );
    let without = with("other");
    assert!(
        !without.apps[0].text.contains("[lan]")
            && without.notes_text().contains("grants.interfaces")
    );
}
