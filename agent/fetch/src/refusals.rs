//! What registries refused, and until when nobody asks for it again. Pure: a time goes in.
//!
//! A refusal reaches as far as its status: 404 is about one digest, 401 and 403 are about a repository, 429 is about the registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use imagefs::Digest;

/// A refusal lasts for this long where the registry names no time, and each further one for twice as long, ...
const LASTS_MIN: Duration = Duration::from_secs(15);
/// ... up to this.
const LASTS_MAX: Duration = Duration::from_secs(900);
/// A time that the registry names counts up to this.
const NAMED_MAX: Duration = Duration::from_secs(86_400);
/// Refusals remembered; the one that ends first goes.
const REFUSALS_MAX: usize = 256;

/// The records that a client is made of, with their revisions.
pub(crate) type Versions = Vec<(Arc<str>, u64)>;

#[derive(Debug)]
struct Refusal {
    until: Instant,
    lasts: Duration,
    words: String,
    /// With another login or route the answer may be another one.
    versions: Versions,
}

/// The refusals that still count.
#[derive(Debug, Default)]
pub(crate) struct Refusals(BTreeMap<String, Refusal>);

/// What a refusal may be about, for a blob of a repository: the registry, the repository, the blob.
fn subjects(origin: &str, blob: &Digest) -> [String; 3] {
    let host = origin.split('/').next().unwrap_or(origin);
    [host.to_owned(), origin.to_owned(), format!("{origin}@{blob}")]
}

impl Refusals {
    /// Why a blob is not asked for now.
    pub(crate) fn find(
        &self,
        origin: &str,
        blob: &Digest,
        versions: &Versions,
        now: Instant,
    ) -> Option<String> {
        let known = subjects(origin, blob).into_iter().filter_map(|subject| self.0.get(&subject));
        let holds = |refusal: &&Refusal| refusal.until > now && refusal.versions == *versions;
        let refusal = known.filter(holds).max_by_key(|refusal| refusal.until)?;
        let wait_s = refusal.until.duration_since(now).as_secs() + 1;
        Some(format!("{}; it is asked again in {wait_s} s", refusal.words))
    }

    /// A registry refused a blob with this status; `retry_s` is when it may be asked again, where it says so.
    pub(crate) fn insert(
        &mut self,
        (origin, blob): (&str, &Digest),
        (status, retry_s): (u16, Option<u64>),
        words: String,
        versions: Versions,
        now: Instant,
    ) {
        let [registry, repository, one] = subjects(origin, blob);
        let subject = match status {
            429 => registry,
            401 | 403 => repository,
            _ => one,
        };
        let doubled = self.0.get(&subject).map_or(LASTS_MIN, |before| before.lasts * 2);
        let lasts = match retry_s {
            Some(named_s) => Duration::from_secs(named_s).min(NAMED_MAX),
            None => doubled.clamp(LASTS_MIN, LASTS_MAX),
        };
        if self.0.len() >= REFUSALS_MAX
            && let Some(first) = self.0.iter().min_by_key(|(_, refusal)| refusal.until)
        {
            let first = first.0.clone();
            self.0.remove(&first);
        }
        self.0.insert(subject, Refusal { until: now + lasts, lasts, words, versions });
    }

    /// A blob came: what stood against it is over. A registry that was asked too often still wants its pause.
    pub(crate) fn remove(&mut self, origin: &str, blob: &Digest, now: Instant) {
        let [registry, repository, one] = subjects(origin, blob);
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
    fn a_refusal_reaches_as_far_as_its_status() {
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
    fn a_registry_is_asked_again_at_the_time_that_it_names() {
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
    fn refusals_without_a_time_last_longer_each_time_until_the_blob_comes() {
        let (mut refusals, now) = refused(404, None);
        let gone = Digest::of(b"gone");
        for _ in 0..10 {
            refusals.insert((SHOP, &gone), (404, None), "no".into(), vec![], now);
        }
        let held = |refusals: &Refusals, at: Instant| refusals.find(SHOP, &gone, &vec![], at);
        assert!(held(&refusals, now + LASTS_MAX / 2).is_some());
        assert!(held(&refusals, now + LASTS_MAX).is_none());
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
