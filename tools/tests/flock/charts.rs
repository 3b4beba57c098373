//! What Helm charts need to run side by side.

use testkit::link::get;

use crate::support::{Flock, eventually, hello_spec};

const CHART: &str = "
{ apiVersion: v1, kind: Secret, stringData: { pw: PASSWORD },
  metadata: { name: db, labels: { app.kubernetes.io/managed-by: Helm } } }
---
{ apiVersion: v1, kind: Service, metadata: { name: NAME },
  spec: { type: LoadBalancer, selector: { a: b }, ports: [{ port: 80, targetPort: 8080 }] } }
---
{ apiVersion: v1, kind: Service, metadata: { name: peers },
  spec: { clusterIP: None, publishNotReadyAddresses: true, selector: { a: b } } }
---
apiVersion: apps/v1
kind: StatefulSet
metadata: { name: NAME }
spec:
  volumeClaimTemplates: [{ metadata: { name: data } }]
  template:
    metadata: { labels: { a: b } }
    spec:
      containers:
        - { name: c, image: hello, envFrom: [{ secretRef: { name: db } }],
            volumeMounts: [{ name: data, mountPath: /data }] }
";

#[test]
fn load_balancers_have_port_80_beside_the_ingress_and_passwords_stay() {
    let flock = Flock::up("charts", 1);
    let route = "[[publish]]\nhost = 'a.test'\nto = 8080\ntls = 'none'\n";
    flock.ok(&["run", &flock.file("web.toml", &hello_spec(1, route))]);
    flock.line("ingress set --address 10.77.0.50 --pool 10.77.0.60,10.77.0.61");
    let run = |name: &str, password| {
        let file =
            flock.file("chart.yaml", &CHART.replace("NAME", name).replace("PASSWORD", password));
        format!("run {file} --project {name} --detach")
    };
    for name in ["blog", "shop", "blog"] {
        flock.line(&run(name, "first"));
    }
    flock.refuses(&run("shop", "second"), "--force secrets");
    assert!(flock.line("app spec shop/peers").contains("unready = true"));
    let serves = |host: u8, app: &str| {
        let answer = || flock.on_link(|| get(([10, 77, 0, host], 80).into(), "a.test")).unwrap();
        eventually(app, || answer().is_ok_and(|text| text.contains(&format!("{app}.0"))));
    };
    for (host, app) in [(1, "hello"), (50, "hello"), (60, "blog"), (61, "shop")] {
        serves(host, app);
    }
    assert!(flock.line("exec blog/blog -- /hello get http://10.77.0.61:80/").contains("shop.0"));

    for (host, words) in [(50, "not in the pool"), (60, "another namespace")] {
        let port = format!("[[publish]]\nport = 443\naddress = '10.77.0.{host}'\npool = true\n");
        flock.refuses(&format!("run {}", flock.file("web.toml", &hello_spec(1, &port))), words);
    }
    flock.line("ingress set --address 10.77.0.61 --pool 10.77.0.60");
    serves(61, "hello");
}

#[test]
fn a_service_selects_one_pod_of_a_stateful_set() {
    let flock = Flock::up("one-pod", 1);
    let manifest = |service: &str, label: &str| {
        format!(
            "{{ apiVersion: v1, kind: Service, metadata: {{ name: {service} }},\n  \
             spec: {{ selector: {{ a: b, {label} }}, ports: [{{ port: 80, targetPort: 8080 }}] }} }}\n---\n"
        )
    };
    let text = manifest("db", "statefulset.kubernetes.io/pod-name: db-0")
        + &manifest("second", "apps.kubernetes.io/pod-index: '1'")
        + "{ apiVersion: apps/v1, kind: StatefulSet, metadata: { name: db }, spec: { replicas: 3,\n  \
           template: { metadata: { labels: { a: b } },\n  \
           spec: { containers: [{ name: c, image: hello }] } } } }";
    flock.ok(&["run", &flock.file("db.yaml", &text)]);
    let get = |url: &str| flock.say(&["exec", "db.2", "--", "/hello", "get", url]).out;
    for (host, pod) in [("db", "db.0"), ("second", "db.1"), ("db-2.db:8080", "db.2")] {
        let url = format!("http://{host}/");
        eventually(host, || get(&url).contains(pod));
        assert!((0..8).all(|_| get(&url).contains(pod)), "{host}");
    }
}

#[test]
fn a_pod_that_is_still_stopping_is_the_previous_one_of_logs() {
    let flock = Flock::up("stopping-logs", 1);
    flock.import_tools();
    for version in ["first", "second"] {
        let spec = format!(
            "app = 'work'\nupdate.watch = '1s'\n[[container]]\nname = 'c'\nimage = 'tools'\n\
             command = ['sh', '-c', 'trap \"\" TERM; echo {version}; sleep 1d']\nstop.grace = '60s'"
        );
        flock.ok(&["run", &flock.file("work.toml", &spec)]);
    }
    eventually("the old pod is stopping", || flock.line("ps work").contains("stopping"));
    let logs = ["logs work.0", "logs work.0 --previous"].map(|line| flock.line(line));
    assert_eq!(logs, ["second\n", "first\n"]);
}
