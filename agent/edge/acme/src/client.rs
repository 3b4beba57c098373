//! Orders, renewal information and revocation (RFC 8555, 8737, 9773). Blocking; on its own thread.

mod diagnosis;
mod hook;
mod session;
#[cfg(test)]
mod tests;

use std::net::IpAddr;
use std::time::Duration;

use compact::BTreeSet;
use pki::chain::{self, Summary};
use pki::ecdsa::KeyPair;
use quelea_http::Proxy;
use records::IngressSettings;
use serde_json::{Value, json};

use crate::entry::Certificate;
use crate::renewal::{Event, Failure, Task};
use session::{Session, Signer, base64url, sha256};

const HTTP: &str = "http-01";
const ALPN: &str = "tls-alpn-01";
const DNS: &str = "dns-01";
/// Gossip delivers a spec or a challenge to all ingress nodes within this time.
const GOSSIP_DELAY: Duration = Duration::from_millis(1000);
/// The longest chain that fits in a record with the sealed keys.
const CHAIN_BYTES_MAX: usize = 9 << 10;
/// Error messages are truncated, because they are gossiped.
const MESSAGE_BYTES_MAX: usize = 400;
/// `keyCompromise` (RFC 5280, section 5.3.1).
const KEY_COMPROMISE: u8 = 1;

/// The environment of a task.
pub(crate) struct Job {
    pub(crate) node: String,
    pub(crate) host: String,
    pub(crate) settings: IngressSettings,
    pub(crate) account: [u8; 32],
    pub(crate) eab_key: Result<Vec<u8>, Failure>,
    pub(crate) proxy: Option<Proxy>,
    pub(crate) addresses: BTreeSet<IpAddr>,
    pub(crate) report: Box<dyn Fn(Event) + Send>,
}

impl From<String> for Failure {
    fn from(message: String) -> Self {
        Self { message, ..Self::default() }
    }
}

impl From<pki::Error> for Failure {
    fn from(error: pki::Error) -> Self {
        error.to_string().into()
    }
}

/// The thumbprint of the account key with this seed, which answers any HTTP-01 challenge.
#[must_use]
pub fn thumbprint(account: &[u8; 32]) -> Option<String> {
    Signer::from_seed(account).ok().map(|signer| signer.thumbprint())
}

pub(crate) fn run(job: &Job, task: Task) {
    let bounded = |mut failure: Failure| {
        failure.message = failure.message.replace(char::is_control, " ");
        failure.message.truncate(failure.message.floor_char_boundary(MESSAGE_BYTES_MAX));
        failure
    };
    (job.report)(match task {
        Task::Order { failures, previous } => match order(job, failures, previous.as_ref()) {
            Ok((certificate, key)) => Event::Issued(certificate, key),
            Err(failure) => Event::Failed(bounded(failure)),
        },
        Task::Poll(certificate) => Event::Window(certificate.id(), window(job, &certificate)),
        Task::Revoke(certificate, key) => {
            Event::Revocation(certificate.id(), revoke(job, &certificate, &key).map_err(bounded))
        }
    });
}

/// Challenge types in the order to try: the last successful one first, rotated by each failure.
fn challenge_types(job: &Job, failures: u32, last: &str) -> Result<Vec<&'static str>, Failure> {
    let mut types = if job.host.starts_with("*.") { vec![] } else { vec![HTTP, ALPN] };
    types.extend((!job.settings.dns_hook.is_empty()).then_some(DNS));
    if types.is_empty() {
        let help = "a certificate for a wildcard host name needs the DNS-01 challenge: run \
                    `quelea ingress set --dns-hook PROGRAM`";
        return Err(help.to_owned().into());
    }
    let first = types.iter().position(|kind| *kind == last).unwrap_or(0);
    let first = (first + failures as usize) % types.len();
    types.rotate_left(first);
    Ok(types)
}

fn order(
    job: &Job,
    failures: u32,
    previous: Option<&Certificate>,
) -> Result<(Certificate, String), Failure> {
    let mut challenge = previous.map_or("", |previous| &previous.challenge);
    let types = challenge_types(job, failures, challenge)?;
    let directory = job.settings.directory();
    let mut session = Session::open(job, directory, Signer::from_seed(&job.account)?)?;
    session.register()?;

    let previous = previous.filter(|previous| previous.directory == directory);
    let (url, order) = new_order(&mut session, &job.host, previous)?;
    if order["status"] == "pending" {
        let authorization = text(&order["authorizations"][0]);
        challenge =
            authorize(job, &mut session, authorization, (&types, failures))?.unwrap_or(challenge);
        session.wait(&url)?;
    }
    let key = KeyPair::generate()?;
    let request = json!({ "csr": base64url(&key.signing_request(&job.host)?) });
    session.advance((text(&order["finalize"]), &request), (&url, "ready"))?;
    let order = session.wait(&url)?;
    if order["status"] != "valid" {
        return Err(diagnosis::problem(&order["error"]));
    }
    let chain = session.fetch(text(&order["certificate"]))?.body;
    let chain = pki::pem::chain(&chain);
    let pem = format!("{chain}{}", key.pem());
    chain::check(pem.as_bytes(), std::slice::from_ref(&job.host))
        .map_err(|error| format!("the ACME CA returned an unusable certificate: {error}"))?;
    let summary = Summary::of_pem(&chain).filter(|_| chain.len() <= CHAIN_BYTES_MAX);
    let summary = summary.ok_or_else(|| {
        format!("the certificate chain from the ACME CA exceeds {CHAIN_BYTES_MAX} bytes")
    })?;
    let certificate = Certificate {
        chain,
        not_before_s: summary.not_before_s,
        not_after_s: summary.not_after_s,
        directory: directory.to_owned(),
        challenge: challenge.to_owned(),
        ..Certificate::default()
    };
    Ok((certificate, key.pem()))
}

/// Returns the order's URL and the order.
fn new_order(
    session: &mut Session<'_>,
    host: &str,
    previous: Option<&Certificate>,
) -> Result<(String, Value), Failure> {
    let url = session.endpoint("newOrder")?;
    let plain = json!({ "identifiers": [{ "type": "dns", "value": host }] });
    let replaces = previous.filter(|_| session.endpoint("renewalInfo").is_ok()).and_then(ari_id);
    // A replacement is exempt from rate limits, but refused after a change of account.
    let replacement = replaces.map(|id| {
        let mut request = plain.clone();
        request["replaces"] = id.into();
        session.post(&url, Some(&request))
    });
    let response = match replacement {
        Some(Ok(response)) => response,
        Some(Err(failure)) if failure.retry_after_s.is_some() => return Err(failure),
        Some(Err(_)) | None => session.post(&url, Some(&plain))?,
    };
    Ok((response.header("location").to_owned(), response.json()))
}

/// Returns the challenge type used; `None` if the authorization was still valid.
fn authorize(
    job: &Job,
    session: &mut Session<'_>,
    url: &str,
    (types, failures): (&[&'static str], u32),
) -> Result<Option<&'static str>, Failure> {
    let find = |authorization: &Value, kind: &str| {
        authorization["challenges"].as_array()?.iter().find(|c| c["type"] == kind).cloned()
    };
    let authorization = session.fetch(url)?.json();
    if authorization["status"] == "valid" {
        return Ok(None);
    }
    let (kind, challenge) = types
        .iter()
        .find_map(|kind| Some((*kind, find(&authorization, kind)?)))
        .ok_or_else(|| {
            format!(
                "the ACME CA offers none of the challenge types that this host can use \
                ({})",
                types.join(", ")
            )
        })?;
    let answer = format!("{}.{}", text(&challenge["token"]), session.signer.thumbprint());
    let mut _record = None;
    match kind {
        DNS => _record = Some(hook::present(job, base64url(&sha256(&answer)), failures)?),
        ALPN => {
            (job.report)(Event::Challenge(answer));
            std::thread::sleep(3 * GOSSIP_DELAY);
        }
        _ => std::thread::sleep(GOSSIP_DELAY),
    }
    session.advance((text(&challenge["url"]), &json!({})), (url, "pending"))?;
    let authorization = session.wait(url)?;
    if authorization["status"] == "valid" {
        return Ok(Some(kind));
    }
    // The next order would get it again, with the old error.
    if authorization["status"] == "pending" {
        let _ = session.post(url, Some(&json!({ "status": "deactivated" })));
    }
    Err(diagnosis::challenge(job, &find(&authorization, kind).unwrap_or(challenge)))
}

fn window(job: &Job, certificate: &Certificate) -> Option<(u64, u64)> {
    let signer = Signer::from_seed(&job.account).ok()?;
    let mut session = Session::open(job, &certificate.directory, signer).ok()?;
    let base = session.endpoint("renewalInfo").ok()?;
    let url = format!("{}/{}", base.trim_end_matches('/'), ari_id(certificate)?);
    let info = session.get(&url).ok()?.json();
    let time = |key: &str| pki::rfc3339(text(&info["suggestedWindow"][key]));
    Some((time("start")?, time("end")?)).filter(|(start_s, end_s)| start_s < end_s)
}

/// Signed by the certificate's own key, since the account changes with each key rotation.
fn revoke(job: &Job, certificate: &Certificate, key: &str) -> Result<(), Failure> {
    let mut session = Session::open(job, &certificate.directory, Signer::from_pem(key)?)?;
    let leaf = pki::pem::read_certificate(certificate.chain.as_bytes())?;
    let request = json!({ "certificate": base64url(&leaf), "reason": KEY_COMPROMISE });
    match session.post(&session.endpoint("revokeCert")?, Some(&request)) {
        Err(failure) if failure.kind != "alreadyRevoked" => Err(failure),
        _ => Ok(()),
    }
}

/// RFC 9773, section 4.1.
fn ari_id(certificate: &Certificate) -> Option<String> {
    let summary = Summary::of_pem(&certificate.chain)?;
    Some(format!("{}.{}", base64url(&summary.authority_key_id?), base64url(&summary.serial)))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
