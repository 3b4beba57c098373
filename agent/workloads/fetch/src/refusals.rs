//! A negative cache of registry errors with exponential backoff. No IO; the caller passes the time.
//!
//! The status sets the scope: 404 covers one digest, 401 and 403 a repository, 429 the whole
//! registry.

use std::sync::Arc;
use std::time::{Duration, Instant};

use compact::BTreeMap;
use imagefs::Digest;

/// The first backoff without a `Retry-After`; each further refusal doubles it.
const BACKOFF_MIN: Duration = Duration::from_secs(15);
const BACKOFF_MAX: Duration = Duration::from_secs(900);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(86_400);
/// When full, the entry that expires first is dropped.
const REFUSALS_MAX: usize = 256;

/// Keys and revisions of the records that a client's settings come from.
pub(crate) type Versions = Vec<(Arc<str>, u64)>;

#[derive(Debug)]
struct Refusal {
    until: Instant,
    backoff: Duration,
    message: String,
    /// The entry is ignored once a login or route has changed.
    versions: Versions,
}

#[derive(Debug, Default)]
pub(crate) struct Refusals(BTreeMap<String, Refusal>);

/// The cache keys for a blob: its registry, its repository and itself.
fn scopes(origin: &str, blob: &Digest) -> [String; 3] {
    let host = origin.split('/').next().unwrap_or(origin);
    [host.to_owned(), origin.to_owned(), format!("{origin}@{blob}")]
}

impl Refusals {
    /// Returns the cached error for a blob, if its backoff has not ended.
    pub(crate) fn find(
        &self,
        origin: &str,
        blob: &Digest,
        versions: &Versions,
        now: Instant,
    ) -> Option<String> {
        let known = scopes(origin, blob).into_iter().filter_map(|scope| self.0.get(&scope));
        let holds = |refusal: &&Refusal| refusal.until > now && refusal.versions == *versions;
        let refusal = known.filter(holds).max_by_key(|refusal| refusal.until)?;
        let wait_s = refusal.until.duration_since(now).as_secs() + 1;
        Some(format!("{}; retrying in {wait_s} s", refusal.message))
    }

    /// Records a refusal; `retry_s` is the response's `Retry-After`.
    pub(crate) fn insert(
        &mut self,
        (origin, blob): (&str, &Digest),
        (status, retry_s): (u16, Option<u64>),
        message: String,
        versions: Versions,
        now: Instant,
    ) {
        let [registry, repository, one] = scopes(origin, blob);
        let scope = match status {
            429 => registry,
            401 | 403 => repository,
            _ => one,
        };
        let doubled = self.0.get(&scope).map_or(BACKOFF_MIN, |before| before.backoff * 2);
        let backoff = match retry_s {
            Some(named_s) => Duration::from_secs(named_s).min(RETRY_AFTER_MAX),
            None => doubled.clamp(BACKOFF_MIN, BACKOFF_MAX),
        };
        if self.0.len() >= REFUSALS_MAX
            && let Some(first) = self.0.iter().min_by_key(|(_, refusal)| refusal.until)
        {
            let first = first.0.clone();
            self.0.remove(&first);
        }
        self.0.insert(scope, Refusal { until: now + backoff, backoff, message, versions });
    }

    /// Clears the entries for a blob after a successful pull. A rate limit still runs to its end.
    pub(crate) fn remove(&mut self, origin: &str, blob: &Digest, now: Instant) {
        let [registry, repository, one] = scopes(origin, blob);
        self.0.remove(&repository);
        self.0.remove(&one);
        if self.0.get(&registry).is_some_and(|refusal| refusal.until <= now) {
            self.0.remove(&registry);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHOP: &str = "r.example/acme/shop";

    fn refused(status: u16, retry_s: Option<u64>) -> (Refusals, Instant) {
        let (mut refusals, now) = (Refusals::default(), Instant::now());
        let blob = Digest::of(b"gone");
        refusals.insert((SHOP, &blob), (status, retry_s), "no".into(), vec![], now);
        (refusals, now)
    }

    #[test]
    fn the_status_sets_the_scope_of_a_refusal() {
        let (gone, other) = (Digest::of(b"gone"), Digest::of(b"other"));
        for (status, same_repository, same_registry) in
            [(404, false, false), (401, true, false), (403, true, false), (429, true, true)]
        {
            let (refusals, now) = refused(status, None);
            let held = |origin, blob| refusals.find(origin, blob, &vec![], now).is_some();
            assert!(held(SHOP, &gone), "{status}");
            assert_eq!(held(SHOP, &other), same_repository, "{status}");
            assert_eq!(held("r.example/acme/web", &gone), same_registry, "{status}");
            assert!(!held("other.example/acme/shop", &gone), "{status}");
        }
    }

    #[test]
    fn retry_after_sets_the_backoff() {
        let blob = Digest::of(b"any");
        for (retry_s, until_s) in [(Some(1), 1), (Some(7_200), 7_200), (None, 15)] {
            let (refusals, now) = refused(429, retry_s);
            let held = |at_s| {
                refusals.find(SHOP, &blob, &vec![], now + Duration::from_secs(at_s)).is_some()
            };
            assert!(held(until_s - 1) && !held(until_s), "{retry_s:?}");
        }
    }

    #[test]
    fn backoff_doubles_until_a_pull_succeeds() {
        let (mut refusals, now) = refused(404, None);
        let gone = Digest::of(b"gone");
        for _ in 0..10 {
            refusals.insert((SHOP, &gone), (404, None), "no".into(), vec![], now);
        }
        let held = |refusals: &Refusals, at: Instant| refusals.find(SHOP, &gone, &vec![], at);
        assert!(held(&refusals, now + BACKOFF_MAX / 2).is_some());
        assert!(held(&refusals, now + BACKOFF_MAX).is_none());
        let login = vec![("x/default/registry.r".into(), 2)];
        assert!(refusals.find(SHOP, &gone, &login, now).is_none(), "another login");
        refusals.remove(SHOP, &gone, now);
        assert!(held(&refusals, now).is_none());
        for n in 0..2 * REFUSALS_MAX {
            let blob = Digest::of(&n.to_le_bytes());
            refusals.insert((SHOP, &blob), (404, None), "no".into(), vec![], now);
        }
        assert!(refusals.0.len() <= REFUSALS_MAX);
    }
}
