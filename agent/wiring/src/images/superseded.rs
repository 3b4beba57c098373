//! Finds named images that newer ones of their repository have superseded, as CI builds do by the
//! hundred. Even their last copies may be collected for space.

use compact::{BTreeMap, BTreeSet, Sort as _};

/// The newest names of each repository that are kept.
const NEWEST: usize = 10;
/// Names signed within this time are kept too.
const YOUNG_MS: u64 = 86_400_000;

/// The superseded digests, oldest first. The input is each name with its digest and the Unix time
/// of its signature.
#[must_use]
pub fn superseded<'a>(
    now_ms: u64,
    names: impl Iterator<Item = (&'a str, &'a str, u64)>,
) -> Vec<String> {
    let mut repositories: BTreeMap<&str, Vec<(u64, &str)>> = BTreeMap::new();
    for (name, digest, signed_ms) in names {
        let tag = name.rfind(':').filter(|at| name.rfind('/').is_none_or(|slash| slash < *at));
        let repository = name.get(..tag.unwrap_or(name.len())).unwrap_or(name);
        repositories.entry(repository).or_default().push((signed_ms, digest));
    }
    let (mut old, mut kept) = (BTreeMap::new(), BTreeSet::new());
    for mut names in repositories.into_values() {
        names.stable_sort_by(|a, b| b.cmp(a));
        for (place, (signed_ms, digest)) in names.into_iter().enumerate() {
            if place < NEWEST || now_ms.saturating_sub(signed_ms) < YOUNG_MS {
                kept.insert(digest);
            } else {
                // Of several names the newest counts.
                let known = old.entry(digest).or_insert(signed_ms);
                *known = signed_ms.max(*known);
            }
        }
    }
    let mut found: Vec<(u64, &str)> = old
        .into_iter()
        .filter(|(digest, _)| !kept.contains(digest))
        .map(|(digest, ms)| (ms, digest))
        .collect();
    found.stable_sort();
    found.into_iter().map(|(_, digest)| digest.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_names_of_a_repository_and_young_ones_stay() {
        let day = YOUNG_MS;
        // One each day, the first the oldest; the digest is the day.
        let builds: Vec<(String, String, u64)> =
            (0..30).map(|n| (format!("r:5/web:{n}"), format!("{n:02}"), n * day)).collect();
        let names =
            || builds.iter().map(|(name, digest, ms)| (name.as_str(), digest.as_str(), *ms));
        let old: Vec<String> = (0..20).map(|n| format!("{n:02}")).collect();
        assert_eq!(superseded(30 * day, names()), old);
        // Another repository's names push nothing out, and another name keeps its image.
        let more = [("r:5/db", "db", 0), ("release:1", "03", 0)];
        let left = superseded(30 * day, names().chain(more));
        assert!(left.len() == 19 && !left.contains(&"03".into()) && !left.contains(&"db".into()));
        // A hundred in an hour: none is old.
        let busy: Vec<(String, String)> =
            (0..100).map(|n| (format!("ci:{n}"), format!("{n}"))).collect();
        let busy = || busy.iter().map(|(name, digest)| (name.as_str(), digest.as_str(), 5));
        assert!(superseded(3_600_000, busy()).is_empty());
        assert_eq!(superseded(2 * day, busy()).len(), 90);
        assert!(superseded(0, busy()).is_empty(), "a clock that was set back");
    }
}
