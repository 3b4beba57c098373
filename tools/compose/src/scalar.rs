//! Plain YAML scalars as programs get them from Docker Compose, which parses numbers, dates and
//! booleans and formats them again.

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::{GeneralPurpose, general_purpose};

use crate::schema::Dialect;

/// The type of a scalar.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Type {
    String,
    Number,
    Boolean,
}

/// The type of a plain scalar, and its [`written`] text. Kubernetes has the booleans of YAML 1.1.
pub(crate) fn typed(text: &str, dialect: Dialect) -> (Type, Cow<'_, str>) {
    const OLD: &str = "y Y yes Yes YES n N no No NO on On ON off Off OFF";
    if matches!(text, "true" | "True" | "TRUE" | "false" | "False" | "FALSE")
        || (dialect == Dialect::Kubernetes
            && text.len() <= 3
            && truth(text).is_some()
            && OLD.split(' ').any(|word| word == text))
    {
        return (Type::Boolean, written(text).into());
    }
    match starts_as_number(text).then(|| integer(text).or_else(|| float(text))).flatten() {
        Some(number) => (Type::Number, number.into()),
        None => (Type::String, text.into()),
    }
}

fn starts_as_number(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit() || matches!(c, '+' | '-' | '.'))
}

/// A scalar of the type number may also have an exponent, as in `1e+06`.
pub(crate) fn whole_number(text: &str, kind: Type) -> Option<i64> {
    let is_whole = |it: &f64| kind == Type::Number && it.fract() == 0.0 && it.abs() < 1e18;
    text.parse().ok().or_else(|| text.parse().ok().filter(is_whole).map(|number| number as i64))
}

/// The text that a program gets for a plain scalar: `0644` is `420`, `1.10` is `1.1`, and `no`
/// stays `no`.
pub(crate) fn written(text: &str) -> String {
    match text {
        "true" | "True" | "TRUE" => return "true".into(),
        "false" | "False" | "FALSE" => return "false".into(),
        "-0" => return "-0".into(),
        _ => {}
    }
    if !starts_as_number(text) {
        return text.to_owned();
    }
    integer(text).or_else(|| float(text)).or_else(|| date(text)).unwrap_or_else(|| text.to_owned())
}

/// A number that fits into 64 bits; a larger decimal one is a float.
fn integer(text: &str) -> Option<String> {
    let bare = text.replace('_', "").to_ascii_lowercase();
    let unsigned = bare.strip_prefix(['-', '+']).unwrap_or(&bare);
    let (digits, radix) = match unsigned.split_at_checked(2) {
        Some(("0x", digits)) => (digits, 16),
        Some(("0o", digits)) => (digits, 8),
        Some(("0b", digits)) => (digits, 2),
        _ => (unsigned, if unsigned.starts_with('0') { 8 } else { 10 }),
    };
    let number = u64::from_str_radix(digits, radix).ok().filter(|_| !digits.starts_with('+'))?;
    match bare.chars().next()? {
        '-' => 0_i64.checked_sub_unsigned(number).map(|number| number.to_string()),
        '+' => i64::try_from(number).ok().map(|number| number.to_string()),
        _ => Some(number.to_string()),
    }
}

/// As Go prints a float: the shortest digits, with an exponent below 0.0001 and from a million on.
fn float(text: &str) -> Option<String> {
    let bare = text.replace('_', "");
    let begins = bare.trim_start_matches(['-', '+']);
    let fine = |c: char| c.is_ascii_digit() || matches!(c, '.' | 'e' | 'E' | '+' | '-');
    if !begins.starts_with(|c: char| c.is_ascii_digit() || c == '.') || !bare.chars().all(fine) {
        return None;
    }
    // After a leading dot, an underscore counts only between digits.
    let is_separated = |part: &str| !part.starts_with('_') && !part.ends_with('_');
    if text.starts_with('.')
        && (text.contains("__") || !text.split(['.', 'e', 'E', '+', '-']).all(is_separated))
    {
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

/// A date, alone, with a time after a space, or with a time and a zone after a `T`.
pub(crate) fn date(text: &str) -> Option<String> {
    let (date, time, zone) = if let Some((date, rest)) = text.split_once(['T', 't']) {
        let (time, zone) = rest.split_at(rest.find(['Z', '+', '-'])?);
        (date, time, zone)
    } else {
        let (date, time) = text.split_once(' ').unwrap_or((text, "0:0:0"));
        (date, time.trim_start_matches(' '), "Z")
    };
    let (time, fraction) = time.split_once(['.', ',']).unwrap_or((time, "0"));
    let [year, month, day] = fields(date, '-', [4..=4, 1..=2, 1..=2])?;
    let [hour, minute, second] = fields(time, ':', [1..=2, 1..=2, 1..=2])?;
    let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
    let days = match month {
        2 => 28 + u32::from(is_leap),
        4 | 6 | 9 | 11 => 30,
        1..=12 => 31,
        _ => return None,
    };
    if !(1..=days).contains(&day) || hour > 23 || minute > 59 || second > 59 || !is_digits(fraction)
    {
        return None;
    }
    let fraction = format!(".{fraction:.9}");
    let fraction = fraction.trim_end_matches('0').trim_end_matches('.');
    let zone = match zone {
        "Z" | "+00:00" | "-00:00" => "+0000 UTC".to_owned(),
        _ => {
            let (sign, offset) = zone.split_at_checked(1).filter(|(sign, _)| *sign != "Z")?;
            let [hours, minutes] = fields(offset, ':', [2..=2, 2..=2])?;
            format!("{sign}{hours:02}{minutes:02} {sign}{hours:02}{minutes:02}")
        }
    };
    Some(format!(
        "{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction} {zone}"
    ))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Exactly `N` numbers, each with a count of digits in its range.
fn fields<const N: usize>(
    text: &str,
    separator: char,
    lengths: [std::ops::RangeInclusive<usize>; N],
) -> Option<[u32; N]> {
    let mut parts = text.split(separator);
    let mut numbers = [0; N];
    for (number, length) in numbers.iter_mut().zip(lengths) {
        let part = parts.next().filter(|part| is_digits(part) && length.contains(&part.len()))?;
        *number = part.parse().ok()?;
    }
    parts.next().is_none().then_some(numbers)
}

/// A boolean, in the spellings that Compose accepts.
pub(crate) fn truth(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" | "1" => Some(true),
        "false" | "no" | "n" | "off" | "0" => Some(false),
        _ => None,
    }
}

/// RFC 4648, with or without line breaks and padding. Like Kubernetes, it ignores trailing bits.
pub(crate) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let config = general_purpose::NO_PAD.with_decode_allow_trailing_bits(true);
    let digits: Vec<u8> = text.bytes().filter(|c| !c.is_ascii_whitespace() && *c != b'=').collect();
    GeneralPurpose::new(&base64::alphabet::STANDARD, config).decode(digits).ok()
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
            ("0X1F", "31"),
            ("-00", "0"),
            ("_1", "_1"),
            ("._5", "._5"),
            ("0x+1", "0x+1"),
            ("-9223372036854775809", "-9.223372036854776e+18"),
            ("2001-1-2", "2001-01-02 00:00:00 +0000 UTC"),
            ("2001-02-30", "2001-02-30"),
            ("2001-01-01T10:00:00", "2001-01-01T10:00:00"),
            ("2001-01-01 10:00:00Z", "2001-01-01 10:00:00Z"),
            ("2001-01-01t1:00:00.50+02:00", "2001-01-01 01:00:00.5 +0200 +0200"),
            ("2001-01-01", "2001-01-01 00:00:00 +0000 UTC"),
            ("2001-01-01 10:00:00", "2001-01-01 10:00:00 +0000 UTC"),
        ] {
            assert_eq!(written(plain), program, "{plain}");
        }
    }
}
