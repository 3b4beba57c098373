//! Enforces a namespace's cosign policy before a spec is signed: only images with a signature by
//! one of its keys may run.

use anyhow::{Context as _, Result, bail, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use fetch::registry::{Client, Fault};
use imagefs::{Digest, ImageRecord, Remote};
use pki::ecdsa::PublicKeys;
use records::{ConfigObject, Key};
use serde_json::Value;

use crate::registry;
use ops_context::context::Context;
use ops_context::cosign::{self, POLICY};

const SIGNATURE_ANNOTATION: &str = "dev.cosignproject.cosign/signature";
const BUNDLE_TYPE: &str = "application/vnd.dev.sigstore.bundle";
const STATEMENT_TYPE: &str = "application/vnd.in-toto+json";
/// Other predicates are attestations, not signatures.
const SIGN_PREDICATE: &str = "https://sigstore.dev/cosign/sign/v1";
const BLOB_BYTES_MAX: u64 = 1 << 20;
/// The limit for the referrers of a manifest, and for the layers of each.
const ENTRIES_MAX: usize = 100;

/// The keys whose signatures a namespace accepts.
struct Keys(PublicKeys);

/// Refuses an image that lacks a signature which the namespace requires.
pub async fn enforce(context: &Context, namespace: &str, image: &ImageRecord) -> Result<()> {
    let record = context.record(&Key::Config(namespace, POLICY).to_string()).await?;
    let Some(body) = record.and_then(|record| record.body) else { return Ok(()) };
    let keys = Keys(cosign::keys(&ConfigObject::from_body(&body)?.bytes)?);
    verify(context, namespace, image, keys).await.with_context(|| {
        format!(
            "the image {} is refused by the signature policy (config {namespace}/{POLICY})",
            image.reference
        )
    })
}

async fn verify(context: &Context, namespace: &str, image: &ImageRecord, keys: Keys) -> Result<()> {
    ensure!(
        !image.origin.is_empty(),
        "the image was not pulled from a registry, so its cosign signature cannot be looked up"
    );
    let client = Client::new(registry::settings(context, namespace, &image.origin).await?);
    let repository = Repository { client, remote: Remote::parse(&image.origin)?, keys };
    // cosign signs the tag's target. That is often an index, whose signature covers its entries.
    let mut vouched = Value::Null;
    if let Ok(named) = Remote::parse(&image.reference)
        && let Ok(bytes) = repository.client.manifest(&repository.remote, &named.version).await
        && json(&bytes)["manifests"].is_array()
        && repository.is_signed(&Digest::of(&bytes)).await?
    {
        vouched = json(&bytes)["manifests"].take();
    }
    for digest in image.platforms().map(|platform| platform.manifest_digest) {
        let is_vouched = items(&vouched).any(|entry| entry["digest"] == digest.to_string());
        if !is_vouched && !repository.is_signed(&digest).await? {
            bail!(
                "the image has no signature by a trusted key; sign it with `cosign sign --key cosign.key {}@{digest}`",
                image.origin
            );
        }
    }
    Ok(())
}

fn json(bytes: &[u8]) -> Value {
    serde_json::from_slice(bytes).unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten().take(ENTRIES_MAX)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn decode(value: &Value) -> Vec<u8> {
    BASE64_STANDARD.decode(text(value)).unwrap_or_default()
}

fn optional(response: Result<Vec<u8>, Fault>) -> Result<Value> {
    match response {
        Err(Fault::Refused { status: 404, .. }) => Ok(Value::Null),
        response => Ok(json(&response?)),
    }
}

struct Repository {
    client: Client,
    remote: Remote,
    keys: Keys,
}

impl Repository {
    /// cosign 2 keeps signatures under a tag, cosign 3 as referrers.
    async fn is_signed(&self, digest: &Digest) -> Result<bool> {
        let Self { client, remote, keys } = self;
        let (tag, referrers) = (
            format!("sha256-{}.sig", digest.hex()),
            optional(client.referrers(remote, digest).await)?,
        );
        for version in items(&referrers["manifests"])
            .map(|entry| text(&entry["digest"]))
            .filter(|text| text.parse::<Digest>().is_ok())
            .chain([&*tag])
        {
            let manifest = optional(client.manifest(remote, version).await)?;
            for layer in items(&manifest["layers"]) {
                let signature = &layer["annotations"][SIGNATURE_ANNOTATION];
                let is_candidate =
                    signature.is_string() || text(&layer["mediaType"]).starts_with(BUNDLE_TYPE);
                if is_candidate && layer["size"].as_u64() <= Some(BLOB_BYTES_MAX) {
                    let blob = client
                        .small_blob(remote, &text(&layer["digest"]).parse()?, BLOB_BYTES_MAX)
                        .await?;
                    if keys.accept_payload(&blob, signature, digest)
                        || keys.accept_bundle(&json(&blob), digest)
                    {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }
}

impl Keys {
    fn verify(&self, message: &[u8], signature: &Value) -> bool {
        self.0.verify(message, &decode(signature))
    }

    fn accept_payload(&self, payload: &[u8], signature: &Value, digest: &Digest) -> bool {
        self.verify(payload, signature)
            && json(payload)["critical"]["image"]["docker-manifest-digest"] == digest.to_string()
    }

    fn accept_bundle(&self, bundle: &Value, digest: &Digest) -> bool {
        let envelope = &bundle["dsseEnvelope"];
        let payload = decode(&envelope["payload"]);
        let prefix = format!("DSSEv1 {} {STATEMENT_TYPE} {} ", STATEMENT_TYPE.len(), payload.len());
        let (message, statement) = ([prefix.as_bytes(), &payload].concat(), json(&payload));
        items(&envelope["signatures"]).any(|entry| self.verify(&message, &entry["sig"]))
            && statement["predicateType"] == SIGN_PREDICATE
            && items(&statement["subject"])
                .any(|subject| subject["digest"]["sha256"] == digest.hex())
    }
}
