//! The subset of DER that certificates need (X.690, section 10).

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTF8_STRING: u8 = 0x0c;
pub(crate) const UTC_TIME: u8 = 0x17;
pub(crate) const GENERALIZED_TIME: u8 = 0x18;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;

/// Encodes a value with its tag and length.
pub(crate) fn value(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let content = parts.concat();
    let mut out = vec![tag];
    let len = content.len().to_be_bytes();
    match content.len() {
        // The pattern guarantees that it fits a byte.
        short @ ..=0x7f => out.push(short as u8),
        _ => {
            let len = len.iter().skip_while(|byte| **byte == 0).copied().collect::<Vec<u8>>();
            out.push(0x80 | len.len() as u8);
            out.extend(len);
        }
    }
    out.extend(content);
    out
}

/// Splits off the first value as (tag, content, rest); `None` if it is truncated or longer than any
/// certificate.
pub(crate) fn read(bytes: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (&[tag, first], rest) = bytes.split_first_chunk::<2>()?;
    let (len, rest) = match first {
        0..=0x7f => (usize::from(first), rest),
        0x81 => rest.split_first().map(|(len, rest)| (usize::from(*len), rest))?,
        0x82 => {
            let (len, rest) = rest.split_first_chunk::<2>()?;
            (usize::from(u16::from_be_bytes(*len)), rest)
        }
        _ => return None,
    };
    let (content, rest) = rest.split_at_checked(len)?;
    Some((tag, content, rest))
}

/// Tags and contents of consecutive values.
pub(crate) fn values(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (tag, content, rest) = read(bytes)?;
        bytes = rest;
        Some((tag, content))
    })
}

/// Parses a time into Unix seconds.
pub(crate) fn read_time(tag: u8, text: &[u8]) -> Option<u64> {
    let text = std::str::from_utf8(text).ok()?;
    let (year, rest) = match tag {
        UTC_TIME => {
            let year: i64 = text.get(..2)?.parse().ok()?;
            (if year < 50 { 2000 + year } else { 1900 + year }, text.get(2..)?)
        }
        GENERALIZED_TIME => (text.get(..4)?.parse().ok()?, text.get(4..)?),
        _ => return None,
    };
    let part = |at: usize| rest.get(at..at + 2)?.parse::<i64>().ok();
    let (month, day) = (part(0)?, part(2)?);
    let seconds = part(4)? * 3600 + part(6)? * 60 + part(8)?;
    u64::try_from(days(year, month, day) * 86_400 + seconds).ok()
}

/// Days since 1970 of a date of the Gregorian calendar.
fn days(year: i64, month: i64, day: i64) -> i64 {
    // Years that begin in March have their leap day at the end.
    let year = if month <= 2 { year - 1 } else { year };
    let month = (month + 9) % 12;
    let day_of_year = (153 * month + 2) / 5 + day - 1;
    365 * year + year.div_euclid(4) - year.div_euclid(100) + year.div_euclid(400) + day_of_year
        - 719_468
}

/// Encodes a certificate time (RFC 5280, section 4.1.2.5).
pub(crate) fn time(unix_s: u64) -> Vec<u8> {
    let (days_since, seconds) = ((unix_s / 86_400) as i64, unix_s % 86_400);
    // Find the date by searching upwards from a lower bound.
    let mut year = 1970 + days_since / 366;
    while days(year + 1, 1, 1) <= days_since {
        year += 1;
    }
    let month = (1..=12).rev().find(|month| days(year, *month, 1) <= days_since).unwrap_or(1);
    let day = days_since - days(year, month, 1) + 1;
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    let rest = format!("{month:02}{day:02}{hour:02}{minute:02}{second:02}Z");
    match year {
        ..2050 => value(UTC_TIME, &[format!("{:02}{rest}", year % 100).as_bytes()]),
        _ => value(GENERALIZED_TIME, &[format!("{year:04}{rest}").as_bytes()]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_those_of_the_calendar() {
        for (unix_s, text) in [
            (0, "700101000000Z"),
            (951_782_400, "000229000000Z"),
            (1_798_761_599, "261231235959Z"),
            (1_798_761_600, "270101000000Z"),
            (2_524_607_999, "491231235959Z"),
            (2_524_608_000, "20500101000000Z"),
        ] {
            let time = time(unix_s);
            assert_eq!(std::str::from_utf8(&time[2..]).unwrap(), text);
        }
    }

    #[test]
    fn lengths_are_read_as_written() {
        for len in [0, 127, 128, 255, 256, 60_000] {
            let content = vec![7; len];
            let mut whole = value(OCTET_STRING, &[&content]);
            assert_eq!(read(&whole), Some((OCTET_STRING, &content[..], &[][..])));
            whole.pop();
            assert!(read(&whole).is_none(), "{len}");
        }
    }
}
