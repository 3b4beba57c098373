//! When and how a secret got its value. A file must not overwrite one that was set by hand.

use anyhow::Result;
use gossip::Record;
use planner::{Secret, SecretChange, SecretOrigin};
use records::Key;
use records::sealed::SealedValue;

use ops_context::context::{Context, split_namespace};

/// The default is that of a secret from an older client or a backup.
#[derive(Clone, Copy, Debug, Default)]
pub struct Provenance {
    pub set_ms: u64,
    pub is_manual: bool,
}

impl Provenance {
    #[must_use]
    pub fn now(is_manual: bool) -> Self {
        Self { set_ms: setup::host::wall_ms(), is_manual }
    }

    /// That of a stored secret; the default for any other record.
    #[must_use]
    pub fn of(record: &Record) -> Self {
        let is_secret = matches!(Key::parse(&record.key), Some(Key::Sealed(..)));
        let body = record.body.as_deref().filter(|_| is_secret);
        let sealed = body.and_then(|body| SealedValue::decode(body).ok()).unwrap_or_default();
        Self { set_ms: sealed.set_ms, is_manual: sealed.is_manual }
    }
}

/// When `NAMESPACE/SECRET` was set; 0 if that is not known.
pub async fn set_ms(context: &Context, secret: &str) -> Result<u64> {
    let (namespace, name) = split_namespace(secret);
    let record = context.record(&Key::Sealed(namespace, name).to_string()).await?;
    Ok(record.map_or(0, |record| Provenance::of(&record).set_ms))
}

/// A change to a stored secret, for the planner. `None` for any other record.
#[must_use]
pub fn planned(record: &Record, change: SecretChange) -> Option<Secret> {
    let Key::Sealed(namespace, name) = Key::parse(&record.key)? else { return None };
    let origin = match Provenance::of(record) {
        Provenance { is_manual: true, .. } => SecretOrigin::Manual,
        Provenance { set_ms: 0, .. } => SecretOrigin::Unknown(record.at_ms),
        Provenance { .. } => SecretOrigin::File,
    };
    Some(Secret { name: format!("{namespace}/{name}"), origin, change })
}
