//! The ways in which apps read a request path.
//!
//! Servers and frameworks decode once, twice or never, and before or after they split the path.
//! Some resolve `..`, merge slashes, take `\` for `/`, drop `;` parameters, stop at a NUL, or read
//! `//name` as a host. [`Readings`] does not list these combinations. It bounds them: it splits the
//! path wherever any app might, and marks the segments that any app might lose.

/// Prefixes are compared to this depth, one bit for each segment. Deeper ones count as matching.
const DEPTH_MAX: usize = 63;

/// Whether letter case matters in a comparison.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Case {
    Exact,
    Ignored,
}

#[derive(Debug)]
struct Segment {
    /// Fully decoded.
    text: String,
    /// It starts after a literal slash and has a name, so every app counts it.
    is_certain: bool,
    /// Some apps drop it with a parameter or a host name.
    is_optional: bool,
    /// A later `..` may remove it.
    is_removable: bool,
}

/// An upper bound on the paths that apps may see in one request.
#[derive(Debug)]
pub(crate) struct Readings(Vec<Segment>);

impl Readings {
    pub(crate) fn of(path: &str) -> Self {
        let mut segments: Vec<Segment> = Vec::new();
        let mut is_host = false;
        for (index, literal) in path.split('/').skip(1).enumerate() {
            let (mut in_parameter, mut has_name) = (false, false);
            for (at, text) in fully_decoded(literal).split(['/', '\\']).enumerate() {
                let text = text.trim_start_matches(is_blank);
                is_host |= (index, at) == (0, 0) && text.is_empty();
                let is_named = !is_suffix(text);
                if !text.is_empty() {
                    segments.push(Segment {
                        text: text.to_owned(),
                        is_certain: at == 0 && is_named,
                        is_optional: in_parameter || is_host || !is_named,
                        is_removable: false,
                    });
                }
                in_parameter |= text.contains(ends_name);
                has_name |= is_named;
            }
            is_host &= !has_name;
        }
        let mut climbs = 0_usize;
        for segment in segments.iter_mut().rev() {
            segment.is_removable = climbs > 0;
            if segment.is_parent() {
                climbs += 1;
            } else if segment.is_certain {
                climbs = climbs.saturating_sub(1);
            }
        }
        Self(segments)
    }

    /// Whether an app may see a path outside a prefix that the request literally begins with.
    pub(crate) fn may_leave(&self, prefix: &str) -> bool {
        self.0.iter().take(segments(prefix).count()).any(|segment| segment.is_removable)
    }

    /// Whether an app may see a path at or below a prefix. With `is_partial`, the prefix's last
    /// name may be the start of a longer one.
    pub(crate) fn may_enter(&self, prefix: &str, case: Case, is_partial: bool) -> bool {
        let names = || segments(prefix).take(DEPTH_MAX);
        let partial = names().count().checked_sub(1).filter(|_| is_partial);
        // Bit n: some reading so far consists of the first n names.
        let (mut matched, all) = (1_u64, 1 << names().count());
        for segment in &self.0 {
            if matched == 0 || matched & all != 0 {
                break;
            }
            let next = names()
                .enumerate()
                .filter(|(n, _)| matched >> n & 1 == 1)
                .filter(|(n, name)| {
                    segment.after(name, case).is_some_and(|it| Some(*n) == partial || is_suffix(it))
                })
                .fold(0, |next, (n, _)| next | 2 << n);
            matched = next | if segment.is_optional || segment.is_removable { matched } else { 0 };
        }
        matched & all != 0
    }
}

impl Segment {
    fn is_parent(&self) -> bool {
        self.after("..", Case::Exact).is_some_and(|rest| !rest.starts_with('.') && is_suffix(rest))
    }

    /// The text after a leading ASCII name. URL parsers skip tabs and line breaks.
    fn after(&self, name: &str, case: Case) -> Option<&str> {
        let mut text = self.text.chars();
        for wanted in name.chars() {
            let found = text.find(|c| !matches!(c, '\t' | '\r' | '\n'))?;
            // The Kelvin sign, the long s and the Turkish i have ASCII letters as their other case.
            let mut cases = found.to_lowercase().take(1).chain(found.to_uppercase().take(1));
            if found != wanted
                && (case == Case::Exact || !cases.any(|c| c.eq_ignore_ascii_case(&wanted)))
            {
                return None;
            }
        }
        Some(text.as_str())
    }
}

fn is_blank(c: char) -> bool {
    c.is_whitespace() || c.is_control()
}

/// Whether some apps ignore the rest of a segment from this character on.
fn ends_name(c: char) -> bool {
    matches!(c, ';' | '?' | '#') || c.is_control()
}

/// Whether some apps ignore this text at the end of a name.
fn is_suffix(text: &str) -> bool {
    let rest = text.trim_start_matches(|c: char| c == '.' || c.is_whitespace() && !c.is_control());
    rest.is_empty() || rest.starts_with(ends_name)
}

/// The segments of a route's prefix.
pub(crate) fn segments(prefix: &str) -> impl Iterator<Item = &str> {
    prefix.split('/').filter(|segment| !segment.is_empty())
}

fn hex(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |sum, digit| Some(sum * 16 + char::from(*digit).to_digit(16)?))
}

/// Decodes until no escape is left, in one pass. That includes what lenient decoders accept:
/// `%u002e`, overlong UTF-8, and the full-width forms that NFKC maps to ASCII.
fn fully_decoded(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    for byte in text.bytes() {
        bytes.push(byte);
        while let Some((length, decoded)) = last_escape(&bytes) {
            bytes.truncate(bytes.len() - length);
            bytes.push(decoded);
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

/// The length and the value of an escape at the end of `bytes`.
fn last_escape(bytes: &[u8]) -> Option<(usize, u8)> {
    let (length, value) = match *bytes {
        [.., b'%', a, b] => (3, hex(&[a, b])?),
        [.., b'%', b'u' | b'U', a, b, c, d] => (6, hex(&[a, b, c, d])?),
        [.., lead @ (0xc0 | 0xc1), last @ 0x80..=0xbf] => (2, ((lead & 1) << 6 | last & 63).into()),
        [.., 0xef, 0xbc, last @ 0x81..=0xbf] => (3, (last - 0x60).into()),
        [.., 0xef, 0xbd, last @ 0x80..=0x9e] => (3, (last - 0x20).into()),
        _ => return None,
    };
    Some((length, u8::try_from(value).ok()?))
}

/// Resolves dot segments (RFC 3986, section 5.2.4) and merges slashes. Only the segments that
/// decode to a dot segment or to a name that `is_routed` accepts are decoded.
pub(crate) fn normalized(path: &str, is_routed: impl Fn(&str) -> bool) -> String {
    let (mut kept, mut is_directory) = (Vec::new(), false);
    for segment in path.split('/') {
        let decoded = decoded_once(segment);
        is_directory = matches!(&*decoded, "" | "." | "..");
        match &*decoded {
            "" | "." => {}
            ".." => drop(kept.pop()),
            name if name != segment && is_routed(name) => kept.push(decoded),
            _ => kept.push(segment.to_owned()),
        }
    }
    let end = if is_directory && !kept.is_empty() { "/" } else { "" };
    format!("/{}{end}", kept.join("/"))
}

fn decoded_once(text: &str) -> String {
    let (mut bytes, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let Some((first, after)) = rest.split_first() {
        let escape = after.split_at_checked(2).filter(|_| *first == b'%');
        let escape = escape.and_then(|(digits, after)| Some((hex(digits)? as u8, after)));
        let (byte, after) = escape.unwrap_or((*first, after));
        bytes.push(byte);
        rest = after;
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use compact::BTreeSet;

    use super::*;

    fn resolve_dots(path: &str) -> String {
        let mut kept = Vec::new();
        for segment in path.split('/').skip(1) {
            match segment {
                "." => {}
                ".." => drop(kept.pop()),
                _ => kept.push(segment),
            }
        }
        format!("/{}", kept.join("/"))
    }

    /// The results of the steps that apps take, in every order and number.
    fn all_readings(path: &str) -> BTreeSet<String> {
        let steps: [fn(&str) -> String; 8] = [
            decoded_once,
            resolve_dots,
            |path| path.replace("%2e", "."),
            |path| path.replace('\\', "/"),
            |path| path.replace("//", "/"),
            |path| Vec::from_iter(path.split('/').map(|s| s.split(';').next().unwrap())).join("/"),
            |path| path.split(['\0', ';']).next().unwrap().to_owned(),
            |path| match path.strip_prefix("//").and_then(|rest| rest.split_once('/')) {
                Some((_host, path)) => format!("/{path}"),
                None => path.to_owned(),
            },
        ];
        let (mut found, mut open) = (BTreeSet::new(), vec![(path.to_owned(), true)]);
        while let Some((path, is_url)) = open.pop() {
            if found.insert((path.clone(), is_url)) {
                // A target is parsed as a URL once, before dot segments are resolved.
                let usable = steps.iter().enumerate().take(if is_url { 8 } else { 7 });
                open.extend(
                    usable.map(|(n, step)| (step(&path), is_url && !matches!(n, 1 | 5 | 7))),
                );
            }
        }
        found.into_iter().map(|(path, _)| path).collect()
    }

    #[test]
    fn the_bound_holds_for_every_short_path() {
        let words = ["/a", "/b", "/x", "/..", "/", "%2fa", "%252f%2e%2e", "\\b", ";", "%00"];
        let is_below = |path: &str, prefix: &str| {
            path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        for number in 0..5_000 {
            let path = String::from_iter([1000, 100, 10, 1].map(|unit| words[number / unit % 10]));
            let (bound, readings) = (Readings::of(&path), all_readings(&path));
            for prefix in ["/a", "/a/b"] {
                let inside = readings.iter().filter(|seen| is_below(seen, prefix)).count();
                let may_enter = bound.may_enter(prefix, Case::Exact, false);
                assert!(inside == 0 || may_enter, "{path} in {prefix}");
                let leaves = is_below(&path, prefix) && inside < readings.len();
                assert!(!leaves || bound.may_leave(prefix), "{path} out of {prefix}");
            }
        }
    }
}
