//! The order of versions in each ecosystem.

use std::cmp::Ordering;

use crate::Kind;

pub(crate) fn compare(kind: Kind, a: &str, b: &str) -> Ordering {
    let semver = |text: &str| semver::Version::parse(text.trim_start_matches('v')).ok();
    match (kind, semver(a), semver(b)) {
        (Kind::Npm | Kind::Golang | Kind::Cargo, Some(a), Some(b)) => a.cmp_precedence(&b),
        (Kind::Deb, ..) => fields(a).map(dpkg).cmp(&fields(b).map(dpkg)),
        (Kind::Rpm, ..) => fields(a).map(rpm).cmp(&fields(b).map(rpm)),
        (Kind::Apk, ..) => fields(a).map(apk).cmp(&fields(b).map(apk)),
        // Also Go's own "1.20" and "1.21rc1".
        _ => pep440(a).cmp(&pep440(b)),
    }
}

/// Epoch, version and revision.
fn fields(text: &str) -> [&str; 3] {
    let (epoch, rest) = text.split_once(':').unwrap_or(("0", text));
    let (version, revision) = rest.rsplit_once('-').unwrap_or((rest, "0"));
    [epoch, version, revision]
}

/// Runs of digits, runs of letters, and single other bytes.
fn tokens(text: &str) -> impl Iterator<Item = &[u8]> {
    let alike = |a: &u8, b: &u8| {
        (a.is_ascii_digit() && b.is_ascii_digit())
            || (a.is_ascii_alphabetic() && b.is_ascii_alphabetic())
    };
    text.as_bytes().chunk_by(alike)
}

fn number(token: &[u8]) -> Option<u128> {
    str::from_utf8(token).ok()?.parse().ok()
}

/// deb-version(7): `~` sorts before the end, then come numbers, letters and all else.
fn dpkg(text: &str) -> Vec<(i16, u128)> {
    let mut key = Vec::new();
    for token in tokens(text) {
        match number(token) {
            Some(number) => key.push((0, number)),
            None if token == b"~" => key.push((-1, 0)),
            None => key.extend(
                token
                    .iter()
                    .map(|c| (i16::from(*c) + if c.is_ascii_alphabetic() { 0 } else { 256 }, 0)),
            ),
        }
    }
    // A missing last number is 0.
    if key.last().is_none_or(|(class, _)| *class != 0) {
        key.push((0, 0));
    }
    key.push((0, 0));
    key
}

/// Class, number, letters. The end has class 0.
type Key<'a> = Vec<(i8, u128, &'a [u8])>;

/// Numbers sort above all words; `class` ranks those, and drops separators.
fn key(text: &str, class: fn(&[u8]) -> Option<i8>) -> Key<'_> {
    let parts = tokens(text).filter_map(|token| match number(token) {
        Some(number) => Some((i8::MAX, number, &[][..])),
        None => Some((class(token)?, 0, token)),
    });
    parts.chain([(0, 0, &[][..])]).collect()
}

fn rpm(text: &str) -> Key<'_> {
    key(text, |token| match token {
        b"~" => Some(-1),
        b"^" => Some(1),
        _ => token[0].is_ascii_alphabetic().then_some(2),
    })
}

fn apk(text: &str) -> Key<'_> {
    key(text, |token| match token {
        b"alpha" | b"beta" | b"pre" | b"rc" => Some(-1),
        _ => token[0].is_ascii_alphabetic().then_some(1),
    })
}

/// Epoch, release, and the phases after it.
fn pep440(text: &str) -> (u128, Vec<u128>, Vec<(i8, u128)>) {
    let text = text.trim_start_matches('v').split('+').next().unwrap_or_default().to_lowercase();
    let (epoch, text) = text.split_once('!').unwrap_or(("0", &text));
    let (mut release, mut phases) = (Vec::new(), Vec::new());
    for token in tokens(text) {
        match (number(token), phases.last_mut(), token) {
            (Some(number), None, _) => release.push(number),
            (Some(number), Some((_, count)), _) => *count = number,
            (.., b"dev") => phases.push((-4, 0)),
            (.., b"a" | b"alpha") => phases.push((-3, 0)),
            (.., b"b" | b"beta") => phases.push((-2, 0)),
            (.., b"c" | b"rc" | b"pre" | b"preview") => phases.push((-1, 0)),
            (.., b"post" | b"r" | b"rev") => phases.push((1, 0)),
            _ => {}
        }
    }
    while release.pop_if(|part| *part == 0).is_some() {}
    phases.push((0, 0));
    (epoch.parse().unwrap_or(0), release, phases)
}
