//! Who may call what, and who did: certificates are checked against the flock's key records, calls against their operator's grants.
//!
//! Who is bound to namespaces reads what is in these, and of the rest what placing needs. A record needs no grant here: it is signed, and the
//! map takes it only from who may write it.

use axum::extract::{Request, State};
use axum::http::{Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use client::types::Change;
use identity::tls::{Caller, Peer};
use records::{Grants, KeyRecord, Keyring, Verb};
use setup::host;

use super::server::{Refused, ServerState};

/// What a call did, for the audit log; the extension of an answer whose call is not told by its path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuditAction {
    /// Who signed it, if anybody.
    pub(crate) signer: Option<String>,
    pub(crate) verb: String,
    pub(crate) what: String,
    /// Generations of the app.
    pub(crate) before: u64,
    pub(crate) after: u64,
}

impl AuditAction {
    /// Something done to the machine of a node.
    pub(crate) fn on(node: &str, verb: &str) -> Self {
        Self { verb: verb.to_owned(), what: format!("node/{node}"), ..Self::default() }
    }
}

/// Refuses certificates whose key counts no more: evicted nodes, removed operators, and whoever had the name before.
pub(super) async fn known_keys(
    State(shared): State<ServerState>,
    mut request: Request,
    next: Next,
) -> Response {
    match request.extensions().get::<Caller>().map(|caller| check_key(&shared.trust, caller)) {
        Some(Ok(record)) if grants(record.as_ref()).is_scraper() => scraper().into_response(),
        Some(Ok(record)) => {
            request.extensions_mut().insert(grants(record.as_ref()));
            next.run(request).await
        }
        Some(Err(refused)) => refused.into_response(),
        None => nobody().into_response(),
    }
}

/// Lets operators do what they are granted, and writes down what they changed.
pub(super) async fn operators(
    State(shared): State<ServerState>,
    mut request: Request,
    next: Next,
) -> Response {
    let Some(caller) = request.extensions().get::<Caller>().cloned() else {
        return nobody().into_response();
    };
    let (method, path) = (request.method().clone(), request.uri().path().to_owned());
    match check_call(&shared.trust, &caller, &method, &path) {
        Ok(grants) => request.extensions_mut().insert(grants),
        Err(refused) => return refused.into_response(),
    };
    let response = next.run(request).await;
    let done =
        response.status().is_success() || response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let told = response.extensions().get::<AuditAction>().cloned();
    if done && let Some(deed) = told.or_else(|| deed(&method, &path, &shared.name)) {
        shared.journal.change(change(deed, &caller, &shared.name));
    }
    response
}

/// What a caller may do and read: a node is bound by what its routes answer, root by nothing.
fn grants(record: Option<&KeyRecord>) -> Grants {
    record.map(Grants::of).unwrap_or_default()
}

fn scraper() -> Refused {
    Refused(403, "this key is for /v1/metrics alone".into())
}

fn nobody() -> Refused {
    Refused(403, "who is calling?".into())
}

/// The key record of who calls; none for root on this machine.
fn check_key(trust: &Keyring, caller: &Caller) -> Result<Option<KeyRecord>, Refused> {
    let (peer, record, what, see) = match caller {
        Caller::Root => return Ok(None),
        Caller::Operator(peer) => {
            (peer, trust.operator(&peer.name), "an operator", "quelea operator ls")
        }
        Caller::Node(peer) => (peer, trust.node(&peer.name), "a node", "quelea nodes"),
    };
    let present = record.filter(|record| record.public == peer.public);
    present.map(Some).ok_or_else(|| {
        Refused(
            403,
            format!(
                "this is not the present key of {what} {}: it was removed, or has been given a new one; see `{see}`",
                peer.name
            ),
        )
    })
}

fn check_call(
    trust: &Keyring,
    caller: &Caller,
    method: &Method,
    path: &str,
) -> Result<Grants, Refused> {
    let Some(record) = check_key(trust, caller)? else { return Ok(Grants::default()) };
    let Caller::Operator(Peer { name, .. }) = caller else {
        return Err(Refused(403, "a node is calling: this call is for operators".into()));
    };
    let grants = Grants::of(&record);
    if grants.is_scraper() && !path.starts_with("/v1/metrics") {
        return Err(scraper());
    }
    if matches!(*method, Method::GET | Method::HEAD) {
        check_reading(&grants, name, path)?;
    } else if let Some((verb, namespace)) = needed(path) {
        check_grant(&grants, name, verb, namespace)?;
    }
    Ok(grants)
}

/// Refuses what an operator may not do.
pub(super) fn check_grant(
    grants: &Grants,
    name: &str,
    verb: Verb,
    namespace: Option<&str>,
) -> Result<(), Refused> {
    if grants.allow(verb, namespace) {
        return Ok(());
    }
    let place = namespace.map(|namespace| format!(" in {namespace}")).unwrap_or_default();
    Err(Refused(
        403,
        format!(
            "{name} may not do this: it needs the grant `{}`{place}, and {name} has: {}; who holds the flock's ca.key gives others by `quelea operator grant {name}`",
            verb.as_str(),
            grants.words()
        ),
    ))
}

fn check_reading(grants: &Grants, name: &str, path: &str) -> Result<(), Refused> {
    let namespace = match told(path) {
        Told::Filtered => return Ok(()),
        Told::Of(namespace) => Some(namespace),
        Told::All => None,
    };
    if grants.reads(namespace) {
        return Ok(());
    }
    let what = namespace.map_or("this: it concerns the whole flock".into(), |namespace| {
        format!("what is in the namespace {namespace}")
    });
    Err(Refused(
        403,
        format!(
            "{name} may not read {what}, and {name} has: {}; who holds the flock's ca.key grants it by `quelea operator grant {name}` with --namespace, or with --read-all",
            grants.words()
        ),
    ))
}

/// What the answer to a question tells.
#[derive(Debug, PartialEq, Eq)]
enum Told<'a> {
    /// What placing needs, and of the rest only what the caller may read: the call sees to it.
    Filtered,
    /// What is in one namespace.
    Of(&'a str),
    /// What is in any, or on a machine; all that is not listed.
    All,
}

fn told(path: &str) -> Told<'_> {
    let parts: Vec<&str> = path.trim_start_matches("/v1/").split('/').collect();
    match parts.as_slice() {
        ["nodes"] | ["nodes", _] | ["images"] | ["images", "resolve"] | ["addresses"] => {
            Told::Filtered
        }
        ["apps" | "pods" | "volumes" | "records" | "events" | "watch" | "usage" | "audit"] => {
            Told::Filtered
        }
        ["net" | "metrics" | "history", ..] => Told::Filtered,
        ["apps" | "pods" | "ended" | "volumes", namespace, ..] => Told::Of(namespace),
        _ => Told::All,
    }
}

/// The grant that a change needs, and in which namespace. What is not listed needs the strongest.
fn needed(path: &str) -> Option<(Verb, Option<&str>)> {
    let parts: Vec<&str> = path.trim_start_matches("/v1/").split('/').collect();
    match parts.as_slice() {
        // The operator's own TLS ends behind a relay, where it is asked for its grants.
        ["records"] | ["relay", _] => None,
        // The namespace is in what is planned: the call asks.
        ["plan"] => None,
        ["images", ..] => Some((Verb::Image, None)),
        ["pods", namespace, ..] => Some((Verb::Exec, Some(namespace))),
        ["volumes", namespace, ..] => Some((Verb::Deploy, Some(namespace))),
        _ => Some((Verb::Node, None)),
    }
}

/// What a call does that says it by its path.
fn deed(method: &Method, path: &str, node: &str) -> Option<AuditAction> {
    if matches!(*method, Method::GET | Method::HEAD) {
        return None;
    }
    needed(path)?;
    let parts: Vec<&str> = path.trim_start_matches("/v1/").split('/').collect();
    let (verb, what) = match parts.as_slice() {
        // Blobs are parts of an image, which says itself when it is whole.
        ["images", "restore", ..] => return None,
        ["images", rest @ ..] => (rest.last().copied().unwrap_or("import"), format!("node/{node}")),
        ["pods", namespace, pod, verb, ..] => (*verb, format!("pod/{namespace}/{pod}")),
        ["volumes", namespace, app, slot, verb] => {
            (*verb, format!("volume/{namespace}/{app}.{slot}"))
        }
        ["volumes", namespace, app, slot] => ("delete", format!("volume/{namespace}/{app}.{slot}")),
        ["keys"] => ("rotate", format!("keys/{node}")),
        ["node", verb, ..] => (*verb, format!("node/{node}")),
        _ => (path, format!("node/{node}")),
    };
    Some(AuditAction { verb: verb.to_owned(), what, ..AuditAction::default() })
}

fn change(deed: AuditAction, caller: &Caller, node: &str) -> Change {
    let (name, from) = match caller {
        Caller::Root => ("root", "unix socket".to_owned()),
        Caller::Operator(peer) | Caller::Node(peer) => (peer.name.as_str(), peer.from.to_string()),
    };
    let from = match &deed.signer {
        Some(signer) if signer != name => format!("{from} ({name})"),
        _ => from,
    };
    Change {
        at_ms: host::wall_ms(),
        node: node.to_owned(),
        who: deed.signer.unwrap_or_else(|| name.to_owned()),
        verb: deed.verb,
        what: deed.what,
        from,
        before: deed.before,
        after: deed.after,
    }
}

#[cfg(test)]
mod tests {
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

    fn peer(name: &str, public: u8) -> Peer {
        Peer { name: name.into(), public: [public; 32], from: "10.0.0.9:1".parse().unwrap() }
    }

    #[test]
    fn each_operator_does_what_it_is_granted() {
        let ring = ring();
        let try_call = |caller: &Caller, method: Method, path: &str| {
            check_call(&ring, caller, &method, path).map_err(|refused| refused.1)
        };
        let (alice, ci) = (Caller::Operator(peer("alice", 1)), Caller::Operator(peer("ci", 2)));
        let calls = [
            (Method::POST, "/v1/pods/ci/web.0/exec", true),
            (Method::POST, "/v1/pods/shop/web.0/exec", false),
            (Method::POST, "/v1/images", false),
            (Method::PUT, "/v1/node/wish", false),
            (Method::POST, "/v1/keys", false),
            (Method::POST, "/v1/of-a-later-build", false),
            (Method::GET, "/v1/pods/ci/web.0/logs", true),
            (Method::GET, "/v1/pods/shop/web.0/logs", false),
            (Method::GET, "/v1/pods/shop/web.0", false),
            (Method::HEAD, "/v1/pods/shop/web.0/logs", false),
            (Method::GET, "/v1/ended/shop/web.0", false),
            (Method::GET, "/v1/apps/shop/web", false),
            (Method::GET, "/v1/apps/shop/web/why", false),
            (Method::GET, "/v1/apps/shop/web/history", false),
            (Method::GET, "/v1/apps/ci/web/history", true),
            (Method::GET, "/v1/volumes/shop/db/0", false),
            (Method::GET, "/v1/node/console", false),
            (Method::GET, "/v1/keys", false),
            (Method::GET, "/v1/of-a-later-build", false),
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
    fn what_was_done_is_told_by_the_call_or_its_signer() {
        let by_path = |path: &str| deed(&Method::POST, path, "n1").map(|d| (d.verb, d.what));
        let told = |verb: &str, what: &str| Some((verb.to_owned(), what.to_owned()));
        assert_eq!(by_path("/v1/pods/default/web.0/exec"), told("exec", "pod/default/web.0"));
        assert_eq!(
            by_path("/v1/pods/default/web.0/forward/80"),
            told("forward", "pod/default/web.0")
        );
        assert_eq!(by_path("/v1/node/power"), told("power", "node/n1"));
        assert_eq!(by_path("/v1/images"), told("import", "node/n1"));
        assert_eq!(by_path("/v1/relay/n2"), None);
        assert_eq!(deed(&Method::GET, "/v1/nodes", "n1"), None);
        let signed = AuditAction { signer: Some("alice".into()), ..AuditAction::default() };
        let by_root = change(signed.clone(), &Caller::Root, "n1");
        assert_eq!((by_root.who.as_str(), by_root.from.as_str()), ("alice", "unix socket (root)"));
        let by_herself = change(signed, &Caller::Operator(peer("alice", 1)), "n1");
        assert_eq!(by_herself.from, "10.0.0.9:1");
    }
}
