//! Sizes, durations, CPUs and amounts, in every spelling of Docker, Compose and Kubernetes that is
//! unambiguous.

use super::{Amount, ValueError};

/// Parses `"256Mi"`, `"1.5Gi"`, `"1g"`, `"500M"` or `"1024"` into bytes. Units that only Docker has
/// (`g`, `mb`) are powers of two; `M` and `G` are powers of ten, as in Kubernetes.
///
/// # Errors
/// The text is not valid.
pub fn size(text: &str) -> Result<u64, ValueError> {
    let (number, unit) = split(text);
    let factor = match unit {
        "" | "b" | "B" => Some(1),
        "k" | "K" | "kB" | "KB" => Some(1_000),
        "M" | "MB" => Some(1_000_000),
        "G" | "GB" => Some(1_000_000_000),
        "T" | "TB" => Some(1_000_000_000_000),
        _ => match unit.to_ascii_lowercase().as_str() {
            "ki" | "kib" | "kb" => Some(1 << 10),
            // `m` is Docker's mebibyte; Kubernetes' thousandth of a byte is useless as a size.
            "m" | "mi" | "mb" | "mib" => Some(1 << 20),
            "g" | "gi" | "gb" | "gib" => Some(1 << 30),
            "t" | "ti" | "tb" | "tib" => Some(1 << 40),
            _ => None,
        },
    };
    factor
        .and_then(|factor| scaled(number, factor))
        .ok_or_else(|| ValueError::Size(text.to_owned()))
}

/// `"1500ms"`, `"2s"`, `"5m"`, `"1h"`, `"7d"`, `"1m30s"`, `"1m 30s"`, `"90 seconds"`: milliseconds.
/// A number alone has seconds, as in Kubernetes.
///
/// # Errors
/// The text is not valid.
pub fn duration_ms(text: &str) -> Result<u64, ValueError> {
    let wrong = || ValueError::Duration(text.to_owned());
    let mut rest = text.trim();
    if let Some(ms) = scaled(rest, 1_000) {
        return Ok(ms);
    }
    let mut total_ns = 0_u128;
    if rest.is_empty() {
        return Err(wrong());
    }
    while !rest.is_empty() {
        let digits = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(wrong)?;
        let (number, after) = rest.split_at(digits);
        let end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, next) = after.split_at(end);
        let factor_ns: u64 = match unit.trim() {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" | "sec" | "secs" | "second" | "seconds" => 1_000_000_000,
            "m" | "min" | "mins" | "minute" | "minutes" => 60_000_000_000,
            "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000_000_000,
            "d" | "day" | "days" => 86_400_000_000_000,
            _ => return Err(wrong()),
        };
        total_ns += u128::from(scaled(number, factor_ns).ok_or_else(wrong)?);
        rest = next;
    }
    u64::try_from(total_ns / 1_000_000).map_err(|_| wrong())
}

/// `"0.5"`, `"500m"`, `"2"`: thousandths of a CPU, rounded down.
#[must_use]
pub fn cpu_milli(text: &str) -> Option<u64> {
    milli(text)
}

/// `"0.5"`, `"500m"`, `"2"`: a quantity in thousandths, rounded down.
#[must_use]
pub fn milli(text: &str) -> Option<u64> {
    match text.trim().strip_suffix('m') {
        Some(milli) => scaled(milli, 1),
        None => scaled(text.trim(), 1000),
    }
}

/// Parses `"true"`, `"yes"`, `"on"` and their opposites, as YAML and environment variables spell
/// them.
#[must_use]
pub fn truth(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "1" => Some(true),
        "false" | "no" | "off" | "n" | "0" => Some(false),
        _ => None,
    }
}

/// `"10%"` or `"2"`.
///
/// # Errors
/// The text is not valid.
pub fn amount(text: &str) -> Result<Amount, ValueError> {
    let share = text.trim().parse::<f64>().ok().filter(|share| *share > 0.0 && *share < 1.0);
    let example = share.map_or(10, |share| (share * 100.0).round() as u32);
    let wrong = || ValueError::Amount { text: text.to_owned(), example };
    match text.trim().strip_suffix('%') {
        Some(share) => match share.trim().parse() {
            Ok(percent) if percent <= 100 => Ok(Amount::Percent(percent)),
            _ => Err(wrong()),
        },
        None => text.trim().parse().map(Amount::Count).map_err(|_| wrong()),
    }
}

/// Formats bytes in the largest binary unit that keeps it short: `256Mi`.
#[must_use]
pub fn show_size(bytes: u64) -> String {
    for (shift, unit) in [(40, "Ti"), (30, "Gi"), (20, "Mi"), (10, "Ki")] {
        if bytes >> shift != 0 && bytes.trailing_zeros() >= shift {
            return format!("{}{unit}", bytes >> shift);
        }
        // Large and not even: one decimal is enough.
        if bytes >> shift >= 1 && shift >= 20 {
            return format!("{:.1}{unit}", bytes as f64 / (1_u64 << shift) as f64);
        }
    }
    format!("{bytes}B")
}

/// Formats a duration in the syntax of a spec: `90s`, `720h`.
#[must_use]
pub fn show_duration(ms: u64) -> String {
    for (factor, unit) in [(3_600_000, "h"), (60_000, "m"), (1_000, "s")] {
        if ms >= factor && ms.is_multiple_of(factor) {
            return format!("{}{unit}", ms / factor);
        }
    }
    format!("{ms}ms")
}

/// Formats a number of CPUs: `0.5`.
#[must_use]
pub fn show_cpu(milli: u64) -> String {
    let text = format!("{}.{:03}", milli / 1000, milli % 1000);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

fn split(text: &str) -> (&str, &str) {
    let text = text.trim();
    let end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    (number, unit.trim())
}

/// A decimal number times a factor, exactly; `None` when it is no number, does not fit, or has more
/// than nine decimals.
fn scaled(number: &str, factor: u64) -> Option<u64> {
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    let digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    if number.is_empty()
        || number.ends_with('.')
        || part.len() > 9
        || !digits(whole)
        || !digits(part)
    {
        return None;
    }
    // As in `.5`.
    let whole = if whole.is_empty() { 0 } else { whole.parse::<u64>().ok()? };
    let whole = whole.checked_mul(factor)?;
    let part = if part.is_empty() {
        0
    } else {
        let value = u128::from(part.parse::<u64>().ok()?) * u128::from(factor);
        u64::try_from(value / 10_u128.pow(part.len() as u32)).ok()?
    };
    whole.checked_add(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes() {
        for (text, bytes) in [
            ("256Mi", 256 << 20),
            ("1.5Gi", 3 << 29),
            ("500M", 500_000_000),
            ("12", 12),
            ("1 KiB", 1024),
            (".5Gi", 1 << 29),
            // Docker's own letters, and its `mb`.
            ("512mb", 512 << 20),
            ("1.5gb", 3 << 29),
            ("64kb", 64 << 10),
            ("10b", 10),
            ("1GIB", 1 << 30),
        ] {
            assert_eq!(size(text), Ok(bytes), "{text}");
        }
        for bad in
            ["", "Mi", "12X", "-1Mi", "+1Mi", "1.", ".", "99999999999Ti", "1.0000000000Gi", "1,5Gi"]
        {
            assert!(size(bad).is_err(), "{bad}");
        }
        assert_eq!(show_size(256 << 20), "256Mi");
        assert_eq!(show_size(3 << 29), "1.5Gi");
        assert_eq!(show_size(1000), "1000B");
    }

    #[test]
    fn durations() {
        for (text, ms) in
            [("1500ms", 1500), ("2s", 2000), ("1.5s", 1500), ("1m30s", 90_000), ("1h", 3_600_000)]
                .into_iter()
                .chain([("1d", 86_400_000), ("1d12h", 129_600_000), ("1m 30s", 90_000)])
                .chain([("30", 30_000), ("0.5", 500), ("1.5h", 5_400_000), ("2 hours", 7_200_000)])
                .chain([("1500us", 1), ("500us500us", 1), ("1h.5m", 3_630_000)])
        {
            assert_eq!(duration_ms(text), Ok(ms), "{text}");
        }
        for bad in ["", "s", "2 fortnights", "-1s", "1s2", "1 M", "1d-2h", "1h30", "-30", "1:30"] {
            assert!(duration_ms(bad).is_err(), "{bad}");
        }
        for (ms, text) in [(1000, "1s"), (2_592_000_000, "720h"), (1500, "1500ms"), (0, "0ms")] {
            assert_eq!(show_duration(ms), text);
            assert_eq!(duration_ms(text), Ok(ms));
        }
    }

    #[test]
    fn words_for_yes_and_no() {
        for (text, is) in [
            ("yes", Some(true)),
            ("True", Some(true)),
            ("off", Some(false)),
            ("0", Some(false)),
            ("maybe", None),
            ("", None),
        ] {
            assert_eq!(truth(text), is, "{text}");
        }
    }

    #[test]
    fn amounts() {
        assert_eq!(amount("10%"), Ok(Amount::Percent(10)));
        assert_eq!(amount("2"), Ok(Amount::Count(2)));
        assert!(amount("110%").is_err() && amount("x").is_err() && amount("-1").is_err());
        assert_eq!(Amount::Percent(10).of(6), 1, "rounded up");
        assert_eq!(Amount::Percent(0).of(6), 0);
    }

    #[test]
    fn cpus() {
        for (text, milli) in
            [("0.5", 500), (".5", 500), ("500m", 500), ("2", 2000), ("1500m", 1500)]
        {
            assert_eq!(cpu_milli(text), Some(milli), "{text}");
        }
        assert!(["", "m", "1,5", "2 CPUs", "-1"].iter().all(|bad| cpu_milli(bad).is_none()));
        assert_eq!(show_cpu(500), "0.5");
        assert_eq!(show_cpu(2000), "2");
        assert_eq!(show_cpu(1), "0.001");
    }
}
