//! Authorization and audit. Certificates are checked against the flock's key records, and requests
//! against the operator's grants.
//!
//! An operator who is bound to namespaces reads those, and of the rest only what placement needs.
//! Submitting a record needs the rights of its signer, not those of the caller.

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use client::ErrorCode;
use client::routes::{Access, Audit, Route};
use client::types::Change;
use identity::tls::{Caller, Peer};
use records::{Grants, KeyRecord, Keyring, Right, Verb};
use sched::volume::NAMED;
use setup::host;

use super::files::parse_slot;
use crate::audit::{AuditAction, DETAIL_BYTES_MAX};
use crate::body::small_body;
use crate::boxed;
use crate::error::ApiError;
use crate::node::command::ReportChange;
use crate::state::ServerState;

/// Checks a request against its route's [`Access`], hands the caller's [`Grants`] to the handler,
/// and writes the audit log.
pub(super) async fn guard(
    State((shared, route)): State<(ServerState, Route)>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(caller) = request.extensions().get::<Caller>().cloned() else {
        return ApiError(ErrorCode::Forbidden, "the request has no client certificate".into())
            .into_response();
    };
    let path = request.uri().path().to_owned();
    let grants = match authorize(&shared.trust, &caller, route, &path) {
        Ok(grants) => grants,
        Err(refused) => {
            if let (ErrorCode::KeyRevoked, Caller::Node(peer)) = (refused.0, &caller) {
                shared.monitor.reject(peer, false);
            }
            return refused.into_response();
        }
    };
    let reads_logs = grants.reads_logs();
    let person = person(request.headers());
    request.extensions_mut().insert(grants);
    let response = next.run(request).await;
    let status = response.status();
    let content_type = response.headers().get(header::CONTENT_TYPE);
    if status == StatusCode::BAD_REQUEST && content_type.is_none_or(|t| t != "application/json") {
        // axum rejects a malformed path or query in plain text, without a code.
        let text = small_body(response.into_body()).await.unwrap_or_default();
        let message = format!("invalid request for {path}: {}", String::from_utf8_lossy(&text));
        return ApiError(ErrorCode::InvalidRequest, message).into_response();
    }
    let by_handler = response.extensions().get::<AuditAction>().cloned();
    if (status.is_success() || status == StatusCode::SWITCHING_PROTOCOLS)
        && let Some(action) = by_handler.or_else(|| audit_action(route, &path, &shared.name))
    {
        let change = audit_entry(action, (&caller, person), &shared.name);
        shared.journal.change(change.clone());
        // Sessions in pods change nothing, and a script's would displace all other events.
        if status.is_success() {
            boxed::spawn(async move { shared.core.command(ReportChange { change }).await });
        }
    }
    if reads_logs { response } else { super::quotes::hide(route, response) }
}

/// The caller's key record; `None` for root. Refuses keys that are no longer current: evicted
/// nodes, removed operators, and earlier holders of a name.
fn check_key(trust: &Keyring, caller: &Caller) -> Result<Option<KeyRecord>, ApiError> {
    let (peer, record, what, see) = match caller {
        Caller::Root => return Ok(None),
        Caller::Operator(peer) => {
            (peer, trust.operator(&peer.name), "operator", "quelea flock operator ls")
        }
        Caller::Node(peer) => (peer, trust.node(&peer.name), "node", "quelea node ls"),
    };
    let present = record.filter(|record| record.public == peer.public);
    present.iter().try_for_each(|record| check_expiry(&peer.name, record))?;
    present.map(Some).ok_or_else(|| {
        ApiError(
            ErrorCode::KeyRevoked,
            format!("the client key of {what} {} was revoked or replaced; see `{see}`", peer.name),
        )
    })
}

/// Only the API looks at the clock, so that all nodes merge a record alike, whenever it arrives.
fn check_expiry(name: &str, key: &KeyRecord) -> Result<(), ApiError> {
    if !key.has_expired(host::wall_ms()) {
        return Ok(());
    }
    let message = format!(
        "the key of operator {name} has expired; an administrator can renew it with `quelea flock \
         operator grant {name} --expires 90d`"
    );
    Err(ApiError(ErrorCode::KeyRevoked, message))
}

/// Refuses a record whose signer's key has expired, whoever submits it.
pub(super) fn check_signer_expiry(
    trust: &Keyring,
    record: &gossip::Record,
) -> Result<(), ApiError> {
    let is_by_authority = record.key.starts_with("k/") && &*record.writer == records::AUTHORITY;
    let key = trust.operator(&record.writer).filter(|_| !is_by_authority);
    key.map_or(Ok(()), |key| check_expiry(&record.writer, &key))
}

/// Returns the caller's grants if it may use the route. Root's and nodes' grants are unrestricted.
fn authorize(
    trust: &Keyring,
    caller: &Caller,
    route: Route,
    path: &str,
) -> Result<Grants, ApiError> {
    let Some(record) = check_key(trust, caller)? else { return Ok(Grants::default()) };
    let (grants, access) = (Grants::of(&record), route.access());
    let namespace = route.namespace(path);
    let (right, name) = match (access, caller) {
        (Access::Member | Access::Operator, Caller::Operator(Peer { name, .. }))
            if grants.is_scraper() =>
        {
            (Right::Read(namespace.or(record.namespaces.first().map(String::as_str))), name)
        }
        (Access::Member, _) | (Access::Operator | Access::Scraper, Caller::Operator(_)) => {
            return Ok(grants);
        }
        (Access::Read, Caller::Operator(peer)) => (Right::Read(namespace), &peer.name),
        (Access::Logs, Caller::Operator(peer)) => (Right::Logs(namespace), &peer.name),
        (Access::Grant(verb), Caller::Operator(peer)) => (Right::Verb(verb, namespace), &peer.name),
        _ => {
            return Err(ApiError(
                ErrorCode::Forbidden,
                "permission denied: this API route is for operators, not nodes".into(),
            ));
        }
    };
    require(&grants, name, right).map(|()| grants)
}

fn require(grants: &Grants, name: &str, right: Right<'_>) -> Result<(), ApiError> {
    grants.require(name, right).map_err(|missing| ApiError::new(ErrorCode::Forbidden, missing))
}

/// Refuses an operator who lacks a grant.
pub(super) fn check_grant(
    grants: &Grants,
    name: &str,
    verb: Verb,
    namespace: Option<&str>,
) -> Result<(), ApiError> {
    require(grants, name, Right::Verb(verb, namespace))
}

/// Refuses a record whose signer lacks the right to it. The map would too, but only after the
/// checks of its content, whose errors tell of other namespaces.
pub(super) fn check_signer(trust: &Keyring, record: &gossip::Record) -> Result<(), ApiError> {
    match trust.operator(&record.writer).zip(Right::to_write(&record.key)) {
        Some((key, right)) => require(&Grants::of(&key), &record.writer, right),
        None => Ok(()),
    }
}

/// The audit entry that the table of routes gives for a request to this node.
fn audit_action(route: Route, path: &str, node: &str) -> Option<AuditAction> {
    let Audit::Entry(verb, subject) = route.audit() else { return None };
    let is_named = |(name, value)| name == "{slot}" && parse_slot(value) == Some(NAMED);
    let subject = match route.parameters(path).any(is_named) {
        true => subject.replace(".{slot}", ""),
        false => subject.to_owned(),
    };
    let values = route.parameters(path).chain([("{self}", node)]);
    let what = values.fold(subject, |what, (name, value)| what.replace(name, value));
    Some(AuditAction { verb: verb.to_owned(), what, ..AuditAction::default() })
}

/// The person that a request names, as one short line.
fn person(headers: &HeaderMap) -> String {
    let bytes = headers.get(client::PERSON_HEADER).map(|it| it.as_bytes()).unwrap_or_default();
    let text = String::from_utf8_lossy(bytes).replace(char::is_control, " ");
    text[..text.floor_char_boundary(client::PERSON_BYTES_MAX)].to_owned()
}

/// The audit log's `from`. It names a caller who is not the signer.
pub(super) fn address_of(caller: &Caller, signer: &str) -> String {
    match caller {
        Caller::Root => "unix socket (root)".to_owned(),
        Caller::Operator(peer) | Caller::Node(peer) if peer.name == signer => peer.from.to_string(),
        Caller::Operator(peer) | Caller::Node(peer) => format!("{} ({})", peer.from, peer.name),
    }
}

fn audit_entry(action: AuditAction, (caller, person): (&Caller, String), node: &str) -> Change {
    let (name, from) = match caller {
        Caller::Root => ("root", "unix socket".to_owned()),
        Caller::Operator(peer) | Caller::Node(peer) => (peer.name.as_str(), peer.from.to_string()),
    };
    let (from, person) = match &action.signer {
        Some(signer) if signer != name => {
            // A caller that passes on another operator's record cannot speak for that one.
            let is_heard = *caller == Caller::Root || signer == records::AUTHORITY;
            (address_of(caller, signer), if is_heard { person } else { String::new() })
        }
        _ => (from, person),
    };
    Change {
        at_ms: host::wall_ms(),
        node: node.to_owned(),
        who: action.signer.unwrap_or_else(|| name.to_owned()),
        person,
        verb: action.verb,
        what: action.what,
        from,
        before: action.before,
        after: action.after,
        detail: action.detail[..action.detail.floor_char_boundary(DETAIL_BYTES_MAX)].to_owned(),
        host_access: action.host_access,
    }
}

#[cfg(test)]
mod tests {
    use axum::http::Method;
    use gossip::{Record, Trust as _};
    use records::Signatures;

    use super::*;

    fn ring() -> Keyring {
        let ring = Keyring::new([0; 32], Signatures::ed25519(None));
        let words = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect();
        for (key, public, verbs, namespaces) in [
            ("k/o/alice", 1, &[][..], &[][..]),
            ("k/o/ci", 2, &["deploy", "exec"], &["ci"]),
            ("k/n/n1", 3, &[], &[]),
        ] {
            let (verbs, namespaces) = (words(verbs), words(namespaces));
            let record =
                KeyRecord { public: vec![public; 32], verbs, namespaces, ..KeyRecord::default() };
            ring.learn(&Record::new(key, 1, 1, "ca".into(), 0, Some(record.encode().into())));
        }
        ring
    }

    fn route(method: &Method, path: &str) -> Route {
        let fits = |route: &&Route| {
            let (pattern, path) = (route.pattern().split('/'), path.split('/'));
            route.method() == method
                && pattern.clone().count() == path.clone().count()
                && pattern.zip(path).all(|(name, value)| name == value || name.starts_with('{'))
        };
        *Route::ALL.iter().find(fits).unwrap()
    }

    fn peer(name: &str, public: u8) -> Peer {
        Peer { name: name.into(), public: [public; 32], from: "10.0.0.9:1".parse().unwrap() }
    }

    #[test]
    fn each_operator_does_what_it_is_granted() {
        let ring = ring();
        let try_call = |caller: &Caller, method: Method, path: &str| {
            authorize(&ring, caller, route(&method, path), path).map_err(|refused| refused.1)
        };
        let (alice, ci) = (Caller::Operator(peer("alice", 1)), Caller::Operator(peer("ci", 2)));
        let calls = [
            (Method::POST, "/v1/pods/ci/web.0/exec", true),
            (Method::POST, "/v1/pods/shop/web.0/exec", false),
            (Method::POST, "/v1/images", false),
            (Method::PUT, "/v1/node/wish", false),
            (Method::POST, "/v1/keys", false),
            (Method::GET, "/v1/pods/ci/web.0/logs", true),
            (Method::GET, "/v1/pods/shop/web.0/logs", false),
            (Method::GET, "/v1/pods/shop/web.0", false),
            (Method::GET, "/v1/ended/shop/web.0", false),
            (Method::GET, "/v1/apps/shop/web", false),
            (Method::GET, "/v1/apps/shop/web/why", false),
            (Method::GET, "/v1/apps/shop/web/history", false),
            (Method::GET, "/v1/apps/ci/web/history", true),
            (Method::GET, "/v1/volumes/shop/db/0", false),
            (Method::GET, "/v1/volumes/shop/data/named", false),
            (Method::POST, "/v1/named-volumes/ci/data", true),
            (Method::POST, "/v1/named-volumes/shop/data", false),
            (Method::POST, "/v1/named-volumes/shop/data/export", false),
            (Method::PUT, "/v1/named-volumes/shop/data/import", false),
            (Method::GET, "/v1/node/console", false),
            (Method::GET, "/v1/keys", false),
            (Method::GET, "/v1/nodes/n1/files", false),
            (Method::GET, "/v1/nodes", true),
            (Method::GET, "/v1/apps", true),
            (Method::POST, "/v1/plan", true),
            (Method::POST, "/v1/relay/n2", true),
            (Method::POST, "/v1/records", true),
        ];
        for (method, path, allowed) in calls {
            assert_eq!(try_call(&ci, method.clone(), path).is_ok(), allowed, "{method} {path}");
            assert!(try_call(&alice, method.clone(), path).is_ok());
            assert!(try_call(&Caller::Root, method.clone(), path).is_ok());
            assert!(try_call(&Caller::Node(peer("n1", 3)), method, path).is_err());
        }
        let why = try_call(&ci, Method::POST, "/v1/pods/shop/web.0/exec").unwrap_err();
        assert!(why.contains("`exec` in shop") && why.contains("deploy, exec in ci"), "{why}");
    }

    #[test]
    fn a_certificate_counts_while_its_key_does() {
        let ring = ring();
        for (caller, good) in [
            (Caller::Operator(peer("alice", 1)), true),
            (Caller::Operator(peer("alice", 9)), false),
            (Caller::Operator(peer("bob", 1)), false),
            (Caller::Node(peer("n1", 3)), true),
            (Caller::Node(peer("n1", 4)), false),
            (Caller::Node(peer("alice", 1)), false),
        ] {
            assert_eq!(check_key(&ring, &caller).is_ok(), good, "{caller:?}");
        }
    }

    #[test]
    fn the_audit_entry_follows_from_route_and_signer() {
        let by_path = |path: &str| {
            audit_action(route(&Method::POST, path), path, "n1").map(|d| (d.verb, d.what))
        };
        let entry = |verb: &str, what: &str| Some((verb.to_owned(), what.to_owned()));
        assert_eq!(by_path("/v1/pods/default/web.0/exec"), entry("exec", "pod/default/web.0"));
        assert_eq!(
            by_path("/v1/pods/default/web.0/forward/80"),
            entry("forward", "pod/default/web.0")
        );
        assert_eq!(by_path("/v1/node/retry"), entry("retry", "node/n1"));
        assert_eq!(by_path("/v1/volumes/shop/db/0/move"), entry("move", "volume/shop/db.0"));
        for slot in ["named", "4294967295"] {
            let path = format!("/v1/volumes/shop/data/{slot}/move");
            assert_eq!(by_path(&path), entry("move", "volume/shop/data"));
        }
        assert_eq!(by_path("/v1/named-volumes/shop/data"), entry("create", "volume/shop/data"));
        assert_eq!(by_path("/v1/images"), entry("import", "node/n1"));
        assert_eq!(by_path("/v1/relay/n2"), None);
        assert_eq!(audit_action(Route::Nodes, "/v1/nodes", "n1"), None);
        let signed = AuditAction { signer: Some("alice".into()), ..AuditAction::default() };
        let by_root = audit_entry(signed.clone(), (&Caller::Root, String::new()), "n1");
        assert_eq!((by_root.who.as_str(), by_root.from.as_str()), ("alice", "unix socket (root)"));
        let by = |name| {
            audit_entry(signed.clone(), (&Caller::Operator(peer(name, 1)), "ann".into()), "n1")
        };
        assert_eq!((&*by("alice").from, &*by("alice").person), ("10.0.0.9:1", "ann"));
        assert_eq!((&*by("ci").who, &*by("ci").person), ("alice", ""));
    }

    #[test]
    fn a_person_is_one_line_of_bounded_length() {
        let named = |text: &str| {
            let value = header::HeaderValue::from_bytes(text.as_bytes()).unwrap();
            person(&HeaderMap::from_iter([(client::PERSON_HEADER.parse().unwrap(), value)]))
        };
        assert_eq!(named("zoë\tb"), "zoë b");
        assert_eq!(named(&format!("a{}", "ë".repeat(100))).len(), 127);
        assert_eq!(person(&HeaderMap::new()), "");
    }
}
