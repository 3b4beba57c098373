//! The last lines of `quelea run`: how to reach the app.

use client::Endpoint;
use client::routes;
use client::types::{Node, Nodes, Why};
use sched::Spec;
use sched::spec::{Check, Publish};

use crate::list::ingress;
use ops_context::context::Context;
use ops_context::dev_flocks;

/// The number of node addresses listed.
const NAMED_MAX: usize = 3;
/// Binding a lower port on the operator's machine needs privileges.
const UNPRIVILEGED_PORT_MIN: u16 = 1024;

/// The usual ports of databases and queues.
const NOT_HTTP: [u16; 15] =
    [1433, 1521, 1883, 2181, 3306, 4222, 5432, 5671, 5672, 6379, 8883, 9042, 9092, 11211, 27017];

/// Reports the addresses of a running app; nothing if the node does not answer.
pub async fn report(context: &Context, spec: &Spec) {
    let context = &context.after_failover();
    let name = format!("{}/{}", spec.namespace, spec.app);
    let nodes = context.endpoint.get::<Nodes>(&routes::nodes()).await;
    let why = context.endpoint.get::<Why>(&routes::why(&spec.namespace, &spec.app)).await;
    let (Ok(nodes), Ok(why)) = (nodes, why) else { return };
    let of_dev = || dev_flocks::read().is_some_and(|dev| dev.node(&nodes.answered_by).is_some());
    let dev = matches!(context.endpoint.transport(), Endpoint::Unix(_)) && of_dev();
    #[cfg(target_os = "linux")]
    let local = dev.then(|| ops_dev::local_ports(None));
    #[cfg(not(target_os = "linux"))]
    let local = dev.then(Vec::new);
    for way in ways(spec, &nodes.nodes, &why, local.as_deref()) {
        context.note(format!("{name}: {way}"));
    }
    if spec.publish.iter().any(|publish| publish.web.is_some()) {
        ingress::report_certificates(context, &name).await;
    }
}

/// Returns one line per way to reach the app: from other apps, from outside and from this machine.
/// Empty if the spec names no port. `dev` has the ports that a dev flock has open on localhost.
fn ways(spec: &Spec, nodes: &[Node], why: &Why, dev: Option<&[String]>) -> Vec<String> {
    let Some(port) = port(spec) else { return Vec::new() };
    let Spec { namespace, app, .. } = spec;
    let elsewhere = match namespace.as_str() {
        "default" => String::new(),
        _ => format!(", in other namespaces {app}.{namespace}:{port}"),
    };
    let mut ways = vec![format!("other apps reach this app at {app}:{port}{elsewhere}")];
    ways.extend(spec.publish.iter().map(|publish| published(publish, nodes, why, dev)));
    let is_closed = |open| spec.publish.iter().any(|it| !is_on_localhost(it, open));
    if spec.publish.is_empty() || dev.is_some_and(is_closed) {
        let name = if namespace == "default" { app.clone() } else { format!("{namespace}/{app}") };
        let local = if port < UNPRIVILEGED_PORT_MIN { 8_000 + port } else { port };
        // A port that a dev flock could not open is probably in use.
        let local = if spec.publish.iter().any(|it| it.port == local) { 0 } else { local };
        let more = if spec.publish.is_empty() {
            "; to open a port on the nodes, use -p or `[[publish]]`"
        } else {
            ""
        };
        ways.push(format!(
            "`quelea pod port-forward {name} {local}:{port}` forwards the app's port to this machine{more}"
        ));
    }
    ways
}

/// Returns the app's main port: that of its readiness check, or else the first in its spec.
fn port(spec: &Spec) -> Option<u16> {
    let port_of = |check: &Check| match check {
        Check::Http { port, .. } | Check::Tcp { port } | Check::Grpc { port, .. } => Some(*port),
        _ => None,
    };
    let ready = spec.containers.iter().filter_map(|container| container.ready.as_ref());
    let ready = ready.filter_map(|probe| port_of(&probe.check)).next();
    let named = || spec.ports().into_values().min();
    ready.or_else(named).or_else(|| spec.publish.first().map(|publish| publish.to))
}

fn is_on_localhost(publish: &Publish, open: &[String]) -> bool {
    let name = format!("{}/{}", publish.port, if publish.tcp { "tcp" } else { "udp" });
    !publish.pool && open.contains(&name)
}

/// The URL of a port on this machine, or its address if the usual server there speaks no HTTP.
fn local_url(&Publish { port, to, tcp, .. }: &Publish) -> String {
    match to {
        _ if !tcp => format!("localhost:{port}/udp"),
        443 | 8443 => format!("https://localhost:{port}"),
        // Nearly all privileged ports belong to other protocols.
        ..80 | 100..UNPRIVILEGED_PORT_MIN => format!("localhost:{port}"),
        _ if NOT_HTTP.contains(&to) => format!("localhost:{port}"),
        _ => format!("http://localhost:{port}"),
    }
}

/// Describes where a port is published. `why` lists the ports that no node publishes.
fn published(publish: &Publish, nodes: &[Node], why: &Why, dev: Option<&[String]>) -> String {
    let name = publish.name();
    if let Some(line) = unpublished(why, &name) {
        return line.to_owned();
    }
    let (port, _) = name.split_once('/').unwrap_or((&name, ""));
    if let Some(web) = &publish.web {
        let scheme = if web.is_encrypted() { "https" } else { "http" };
        let urls: Vec<String> =
            web.hosts.iter().map(|host| format!("{scheme}://{host}{}", web.path)).collect();
        let urls = urls.join(", ");
        if dev.is_some() {
            return format!(
                "this machine reaches the app at {urls} if the name resolves to 127.0.0.1, as *.localhost does, and no other program uses ports 80 and 443"
            );
        }
        let (nodes, more) = hosts(publish, nodes);
        let more = if more == 0 { String::new() } else { format!(" or {more} more nodes") };
        return format!("the app is published at {urls} once DNS points to {nodes}{more}");
    }
    match dev {
        Some(open) if is_on_localhost(publish, open) => {
            return format!("the app is published at {}", local_url(publish));
        }
        Some(_) if publish.address.is_none_or(|ip| ip.is_loopback()) => {
            return format!(
                "{name} is published only inside the dev flock; another program may have that port on localhost"
            );
        }
        _ => {}
    }
    match publish.address {
        Some(ip) if ip.is_loopback() => {
            return format!("each node reaches the app at {ip}:{port}, on loopback only");
        }
        Some(ip) => return format!("the app is published at {ip}:{port}"),
        None => {}
    }
    let (named, more) = hosts(publish, nodes);
    let named: Vec<String> = named.split(", ").map(|host| format!("{host}:{port}")).collect();
    let named = named.join(", ");
    match more {
        0 => format!("the app is published at {named}"),
        more => format!("the app is published at {named} and at {more} more nodes"),
    }
}

/// Returns the line that says why no node publishes a port, if none does.
fn unpublished<'a>(why: &'a Why, port: &str) -> Option<&'a str> {
    match &why.unpublished {
        Some(ports) => ports.get(port).map(String::as_str),
        // An older node has the line only in its text.
        None => {
            let start = format!("{port} is published nowhere");
            why.text.lines().find(|line| line.starts_with(&start))
        }
    }
}

/// Returns some addresses of the publishing nodes, and the number of further ones.
fn hosts(publish: &Publish, nodes: &[Node]) -> (String, usize) {
    let live = nodes.iter().filter(|node| matches!(&*node.state, "alive" | "suspect"));
    let live = live.filter(|node| publish.nodes.iter().all(|expr| expr.holds(&node.labels)));
    let mut live = Vec::from_iter(live);
    live.sort_by_key(|node| node.is_outbound_only());
    // The host part of the API address is the machine's address.
    let host = |node: &Node| {
        Some(node.api_addresses().first()?.to_string().rsplit_once(':')?.0.to_owned())
    };
    let all: Vec<String> = live.into_iter().filter_map(host).collect();
    let named = all.get(..NAMED_MAX).unwrap_or(&all).join(", ");
    (named, all.len().saturating_sub(NAMED_MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_port_that_may_speak_http_gets_a_url() {
        let scheme = |to: u16| {
            let text = format!(
                "app = 'a'\npublish = [{{ port = 2000, to = {to} }}]\n\
                 container = [{{ name = 'c', image = 'i' }}]"
            );
            local_url(&Spec::parse(&text, "").unwrap().publish[0]).replace("localhost:2000", "")
        };
        assert_eq!([80, 3000, 443].map(scheme), ["http://", "http://", "https://"]);
        assert_eq!([25, 143, 465, 993, 5432].map(scheme), [""; 5]);
    }

    fn describe(more: &str, dev: bool) -> String {
        let node = |n: u8, role: &str| Node {
            state: "alive".into(),
            api: format!("10.0.0.{n}:7402"),
            labels: [("ingress".to_owned(), role.to_owned())].into(),
            ..Node::default()
        };
        let nodes = [node(1, "yes"), node(2, "no"), node(3, "no"), node(4, "no")];
        let text = format!(
            "app = \"shop/web\"\n{more}\n[[container]]\nname = \"web\"\nimage = \"web\"\nports = {{ http = 80 }}\n"
        );
        let why = "shop/web: 1 of 1 ready\n8000/tcp is published nowhere: no node has 10.9.9.9";
        let why = if text.contains("10.9.9.9") { why } else { "" };
        let why = Why { text: why.into(), ..Why::default() };
        ways(
            &Spec::parse(&text, "web.toml").unwrap(),
            &nodes,
            &why,
            dev.then_some(&["8000/tcp".into()]),
        )
        .join("\n")
    }

    #[test]
    fn unpublished_ports_come_from_their_field() {
        let ports = [("80/tcp".to_owned(), "no node has 10.9.9.9".to_owned())].into();
        let text = "81/tcp is published nowhere".to_owned();
        let why = Why { text, unpublished: Some(ports), ..Why::default() };
        assert_eq!(unpublished(&why, "80/tcp"), Some("no node has 10.9.9.9"));
        assert_eq!(unpublished(&why, "81/tcp"), None);
    }

    #[test]
    fn unpublished_app_suggests_port_forward() {
        let describe = describe("", false);
        assert!(
            describe.starts_with(
                "other apps reach this app at web:80, in other namespaces web.shop:80"
            )
        );
        assert!(describe.contains("`quelea pod port-forward shop/web 8080:80`"), "{describe}");
        assert!(describe.contains("`[[publish]]`"), "{describe}");
    }

    #[test]
    fn published_port_lists_its_addresses() {
        for (publish, way) in [
            (
                "port = 8000",
                "the app is published at 10.0.0.1:8000, 10.0.0.2:8000, 10.0.0.3:8000 and at 1 more nodes",
            ),
            ("port = 8000, nodes = [\"ingress == yes\"]", "the app is published at 10.0.0.1:8000"),
            ("port = 8000, address = \"203.0.113.2\"", "the app is published at 203.0.113.2:8000"),
            (
                "host = \"shop.test\", tls = \"internal\"",
                "the app is published at https://shop.test/ once DNS points to 10.0.0.1, 10.0.0.2, 10.0.0.3 or 1 more nodes",
            ),
            (
                "port = 8000, address = \"127.0.0.1\"",
                "each node reaches the app at 127.0.0.1:8000, on loopback only",
            ),
            (
                "port = 8000, address = \"10.9.9.9\"",
                "8000/tcp is published nowhere: no node has 10.9.9.9",
            ),
        ] {
            let describe = describe(&format!("publish = [{{ {publish}, to = 80 }}]"), false);
            assert_eq!(describe.lines().nth(1), Some(way), "{publish}");
            assert!(!describe.contains("port-forward"), "{describe}");
        }
        let open = describe("publish = [{ port = 8000, to = 80 }]", true);
        assert!(open.ends_with("at http://localhost:8000"), "{open}");
        let describe = describe("publish = [{ port = 8001, to = 80 }]", true);
        assert!(describe.contains("`quelea pod port-forward shop/web 8080:80`"), "{describe}");
    }
}
