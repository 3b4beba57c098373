//! Plain YAML scalars as programs get them from Docker Compose, which parses numbers, dates and
//! booleans and formats them again.

/// The text that a program gets for a plain scalar: `0644` is `420`, `1.10` is `1.1`, and `no`
/// stays `no`.
pub(crate) fn written(text: &str) -> String {
    match text {
        "true" | "True" | "TRUE" => return "true".into(),
        "false" | "False" | "FALSE" => return "false".into(),
        "-0" => return "-0".into(),
        _ => {}
    }
    integer(text).or_else(|| float(text)).or_else(|| date(text)).unwrap_or_else(|| text.to_owned())
}

fn integer(text: &str) -> Option<String> {
    let bare = text.replace('_', "");
    let (sign, digits) = match bare.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", bare.strip_prefix('+').unwrap_or(&bare)),
    };
    if !digits.starts_with(|c: char| c.is_ascii_digit()) {
        return None;
    }
    let radix = |prefix: &str, radix| {
        let digits = digits.strip_prefix(prefix)?;
        u64::from_str_radix(digits, radix).ok()
    };
    let number = radix("0x", 16)
        .or_else(|| radix("0b", 2))
        .or_else(|| radix("0o", 8))
        .or_else(|| radix("0", 8))
        .or_else(|| digits.parse().ok().filter(|_| !digits.starts_with('0') || digits == "0"))?;
    Some(format!("{sign}{number}"))
}

/// As Go prints a float: the shortest digits, with an exponent from 21 digits on or where there are
/// more than the digits themselves.
fn float(text: &str) -> Option<String> {
    let bare = text.replace('_', "");
    let begins = bare.trim_start_matches(['-', '+']);
    let fine = |c: char| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-');
    if !begins.starts_with(|c: char| c.is_ascii_digit() || c == '.') || !bare.chars().all(fine) {
        return None;
    }
    let number: f64 = bare.parse().ok()?;
    let scientific = format!("{number:e}");
    let (digits, exponent) = scientific.split_once('e')?;
    let exponent: i32 = exponent.parse().ok()?;
    if (-4..6).contains(&exponent) {
        return Some(format!("{number}"));
    }
    let sign = if exponent < 0 { '-' } else { '+' };
    Some(format!("{digits}e{sign}{:02}", exponent.abs()))
}

/// `2001-01-01`, alone or with a time.
fn date(text: &str) -> Option<String> {
    let (date, time) = match text.split_once(['T', 't', ' ']) {
        Some((date, time)) => (date, time.trim_end_matches('Z')),
        None => (text, "00:00:00"),
    };
    let parts = |text: &str, separator: char, lengths: [usize; 3]| {
        let parts: Vec<&str> = text.split(separator).collect();
        parts.len() == 3
            && parts.iter().zip(lengths).all(|(part, length)| {
                part.len() == length && part.chars().all(|c| c.is_ascii_digit())
            })
    };
    (parts(date, '-', [4, 2, 2]) && parts(time, ':', [2, 2, 2]))
        .then(|| format!("{date} {time} +0000 UTC"))
}

/// A boolean, in the spellings that Compose accepts.
pub(crate) fn truth(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each as `docker compose config` prints it.
    #[test]
    fn plain_values_are_what_docker_compose_makes_of_them() {
        for (plain, program) in [
            ("0644", "420"),
            ("1_000", "1000"),
            ("1.10", "1.1"),
            ("1e3", "1000"),
            ("yes", "yes"),
            ("NO", "NO"),
            ("on", "on"),
            ("True", "true"),
            ("0x10", "16"),
            ("0o17", "15"),
            ("0b11", "3"),
            ("08", "8"),
            ("1.0", "1"),
            (".5", "0.5"),
            ("12345678901234567890", "12345678901234567890"),
            ("100000000000000000000000", "1e+23"),
            ("1.0e+10", "1e+10"),
            ("0.0000001", "1e-07"),
            ("1234567.0", "1.234567e+06"),
            ("123456789.0", "1.23456789e+08"),
            ("+5", "5"),
            ("-0", "-0"),
            ("10:20:30", "10:20:30"),
            ("22:22", "22:22"),
            ("1,000", "1,000"),
            ("a#b", "a#b"),
            ("1.2.3", "1.2.3"),
            ("1-2", "1-2"),
            ("2001-01-01", "2001-01-01 00:00:00 +0000 UTC"),
            ("2001-01-01 10:00:00", "2001-01-01 10:00:00 +0000 UTC"),
        ] {
            assert_eq!(written(plain), program, "{plain}");
        }
    }
}
