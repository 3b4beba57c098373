//! The wall clock of this process: the machine's, unless that has left a time that was agreed on.

use std::sync::{Mutex, PoisonError};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

/// Clocks that differ by no more than this agree.
pub const TOLERANCE_MS: u64 = 30_000;

/// The last agreed time, and when it was.
static ANCHOR: Mutex<Option<(u64, Instant)>> = Mutex::new(None);

/// The machine's clock in milliseconds since the Unix epoch; 0 if it is set before that.
#[must_use]
pub fn system_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
}

/// Milliseconds since the Unix epoch. After [`anchor`], it ignores jumps of the machine's clock.
#[must_use]
pub fn wall_ms() -> u64 {
    let (own_ms, anchor) = (system_ms(), *ANCHOR.lock().unwrap_or_else(PoisonError::into_inner));
    let agreed_ms = anchor.map(|(ms, at)| ms.saturating_add(at.elapsed().as_millis() as u64));
    agreed_ms.filter(|ms| ms.abs_diff(own_ms) > TOLERANCE_MS).unwrap_or(own_ms)
}

/// Whether a stored time is so late that the clock which wrote it was wrong.
#[must_use]
pub fn is_in_future(ms: u64) -> bool {
    ms > wall_ms().saturating_add(3_600_000)
}

/// Declares the time at an instant. [`wall_ms`] counts on from it with the monotonic clock.
pub fn anchor(ms: u64, at: Instant) {
    *ANCHOR.lock().unwrap_or_else(PoisonError::into_inner) = Some((ms, at));
}

/// The result of a comparison of clocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Most clocks agree with this one.
    Agreed,
    /// Most agree on another time, which is so many milliseconds later.
    Outvoted(i64),
    /// No time has a majority. The furthest peer is so many milliseconds later.
    Disputed(i64),
}

/// Compares this machine's clock with those of peers, given as offsets from it. One peer alone
/// never outvotes it, and none do while a time server keeps it.
#[must_use]
pub fn compare(offsets_ms: &[i64], is_synchronized: bool) -> Verdict {
    let has_majority = |ms: &i64| {
        let near = offsets_ms.iter().chain(&[0]).filter(|it| it.abs_diff(*ms) <= TOLERANCE_MS);
        2 * near.count() > offsets_ms.len() + 1
    };
    match offsets_ms.iter().copied().find(has_majority) {
        _ if has_majority(&0) => Verdict::Agreed,
        Some(ms) if !is_synchronized => Verdict::Outvoted(ms),
        _ => {
            let furthest = offsets_ms.iter().max_by_key(|it| it.unsigned_abs());
            Verdict::Disputed(furthest.copied().unwrap_or(0))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Agreed, Disputed, Outvoted};
    use super::*;

    #[test]
    fn only_a_majority_replaces_a_clock() {
        const YEAR: i64 = 365 * 86_400_000;
        for (offsets, expected) in [
            (&[][..], Agreed),
            (&[29_000], Agreed),
            (&[YEAR, 5], Agreed),
            (&[YEAR], Disputed(YEAR)),
            (&[YEAR, -2 * YEAR], Disputed(-2 * YEAR)),
            (&[YEAR, YEAR, 0], Disputed(YEAR)),
            (&[-YEAR, 100 - YEAR], Outvoted(-YEAR)),
            (&[i64::MIN, YEAR, YEAR, YEAR], Outvoted(YEAR)),
        ] {
            assert_eq!(compare(offsets, false), expected, "{offsets:?}");
        }
        assert_eq!(compare(&[YEAR, YEAR], true), Disputed(YEAR));
    }
}
