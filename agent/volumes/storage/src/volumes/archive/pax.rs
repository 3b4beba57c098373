//! PAX extended headers: records of `LENGTH KEY=VALUE\n`; see POSIX pax(1).

/// The prefix of the keys of extended attributes.
const XATTR: &[u8] = b"SCHILY.xattr.";
/// The `comment` of an exported file with holes. Small holes are written as zeros, because BusyBox
/// reads no sparse format. An import restores them; other readers ignore comments.
pub(super) const SPARSE_COMMENT: &[u8] = b"sparse";

const NANOS: i64 = 1_000_000_000;

/// Splits a header into keys and values, which may contain newlines. `None` if it is malformed.
pub(super) fn parse(mut data: &[u8]) -> Option<Vec<(&[u8], &[u8])>> {
    let mut records = Vec::new();
    while !data.is_empty() {
        let (digits, _) = split(data, b' ')?;
        let (record, rest) = data.split_at_checked(usize::try_from(number(digits)?).ok()?)?;
        records.push(split(record.get(digits.len() + 1..)?.strip_suffix(b"\n")?, b'=')?);
        data = rest;
    }
    Some(records)
}

/// Appends a record. Its length includes the digits of the length.
pub(super) fn put(out: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    let rest = key.len() + value.len() + " =\n".len();
    let digits = |len: usize| len.to_string().len();
    let len = rest + digits(rest + digits(rest));
    out.extend([len.to_string().as_bytes(), b" ", key, b"=", value, b"\n"].concat());
}

fn split(bytes: &[u8], at: u8) -> Option<(&[u8], &[u8])> {
    let mut parts = bytes.splitn(2, |byte| *byte == at);
    Some((parts.next()?, parts.next()?))
}

pub(super) fn number(digits: &[u8]) -> Option<u64> {
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses `[-]SECONDS[.FRACTION]` into the seconds and nanoseconds of a `timespec`.
pub(super) fn parse_time(text: &[u8]) -> Option<(i64, i64)> {
    let (sign, text) = text.strip_prefix(b"-").map_or((1, text), |text| (-1, text));
    let (seconds, fraction) = split(text, b'.').unwrap_or((text, b""));
    let nanos: Vec<u8> = fraction.iter().copied().chain([b'0'; 9]).take(9).collect();
    let seconds = sign * i64::try_from(number(seconds)?).ok()?;
    let nanos = sign * i64::try_from(number(&nanos)?).ok()?;
    Some((seconds + nanos.div_euclid(NANOS), nanos.rem_euclid(NANOS)))
}

pub(super) fn show_time((seconds, nanos): (i64, i64)) -> String {
    match seconds < 0 && nanos > 0 {
        true => format!("-{}.{:09}", -(seconds + 1), NANOS - nanos),
        false => format!("{seconds}.{nanos:09}"),
    }
}

/// The key of an extended attribute. GNU tar escapes `=` and `%` in this way.
pub(super) fn xattr_key(name: &[u8]) -> Vec<u8> {
    let mut key = XATTR.to_vec();
    for byte in name {
        match byte {
            b'=' => key.extend(b"%3D"),
            b'%' => key.extend(b"%25"),
            byte => key.push(*byte),
        }
    }
    key
}

/// The extended attribute that a key stands for.
pub(super) fn xattr_name(key: &[u8]) -> Option<Vec<u8>> {
    let (mut rest, mut name) = (key.strip_prefix(XATTR)?, Vec::new());
    loop {
        let (byte, after) = match rest {
            [] => return Some(name),
            [b'%', b'3', b'D', after @ ..] => (b'=', after),
            [b'%', b'2', b'5', after @ ..] => (b'%', after),
            [byte, after @ ..] => (*byte, after),
        };
        name.push(byte);
        rest = after;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_every_length_round_trip() {
        for len in 0..1100 {
            let (mut data, value) = (Vec::new(), vec![b'\n'; len]);
            put(&mut data, b"k", &value);
            assert_eq!(parse(&data), Some(vec![(&b"k"[..], &value[..])]), "{len}");
        }
        for bad in ["0 ", "5 k=v\n", "7 k=v\n", "6 kvv\n", "x k=v\n", "6 k=v\n6"] {
            assert_eq!(parse(bad.as_bytes()), None, "{bad:?}");
        }
    }

    #[test]
    fn times_and_attribute_names_round_trip() {
        for time in [(0, 0), (7, 5), (-1, 0), (-1, 1), (-9, 999_999_999), (i64::MAX, 1)] {
            assert_eq!(parse_time(show_time(time).as_bytes()), Some(time));
        }
        assert_eq!(parse_time(b"-1.25"), Some((-2, 750_000_000)));
        assert_eq!(xattr_name(&xattr_key(b"user.a=%3D")).unwrap(), b"user.a=%3D");
    }
}
