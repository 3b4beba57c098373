//! Problem documents of a CA (RFC 8555, section 6.7) as messages for operators.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

use super::{ALPN, DNS, Job, text};
use crate::renewal::Failure;

pub(super) fn problem(problem: &Value) -> Failure {
    let kind = text(&problem["type"]).rsplit(':').next().unwrap_or_default();
    let cause = match kind {
        "rateLimited" => "the ACME CA's rate limit is reached",
        "externalAccountRequired" => {
            "the ACME CA requires External Account Binding (set it with `quelea ingress set \
             --eab-kid ID --eab-secret NAME`)"
        }
        "rejectedIdentifier" => {
            "the CA does not issue certificates for this host name; use `tls = \"internal\"`"
        }
        "caa" => {
            "a CAA record in the domain's DNS does not allow this ACME CA to issue its \
         certificates"
        }
        _ => "the ACME CA rejected the request",
    };
    let message = format!("{cause}: {}", text(&problem["detail"]));
    Failure { message, kind: kind.to_owned(), ..Failure::default() }
}

/// Explains a failed challenge by the CA's view of DNS, which may differ from the node's.
pub(super) fn challenge(job: &Job, challenge: &Value) -> Failure {
    let mut failure = problem(&challenge["error"]);
    let (host, detail) = (&job.host, text(&challenge["error"]["detail"]));
    let port = if challenge["type"] == ALPN { 443 } else { 80 };
    let unresolved = failure.kind == "dns" || detail.to_lowercase().contains("resolv");
    let address = text(&challenge["validationRecord"][0]["addressUsed"]).parse().ok();
    let cause = match address.or_else(|| address_in(detail)) {
        _ if failure.kind == "caa" => return failure,
        _ if challenge["type"] == DNS => {
            "the ACME CA cannot find the TXT record that the DNS hook created".to_owned()
        }
        _ if unresolved => format!("{host} has no address in DNS: point it at an ingress node"),
        Some(ip) if !job.addresses.contains(&ip) => format!(
            "{host} resolves to {ip}, which is not a node of this flock and does not forward port {port} to one"
        ),
        Some(ip) => format!("the CA cannot reach the ingress at {ip}, port {port}"),
        None => format!(
            "the CA cannot reach the ingress at {host}, port {port}; check its DNS record and the firewall"
        ),
    };
    failure.message = format!("{cause} ({detail})");
    failure
}

fn address_in(detail: &str) -> Option<IpAddr> {
    detail.split_whitespace().map(|word| word.trim_end_matches([':', ','])).find_map(|word| {
        word.parse().ok().or_else(|| word.parse().ok().map(|socket: SocketAddr| socket.ip()))
    })
}
