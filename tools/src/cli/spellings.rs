//! Parsers for option values, in the forms that other tools accept: timestamps (`10m` ago, RFC
//! 3339, Unix time) and timeouts (`90`, `1m30s`).

use anyhow::bail;
use clap::{Arg, Command};
use sched::spec::units;

use crate::text::time;

/// Why the value of an option is refused. clap prints it after the option and the value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidValue {
    #[error(transparent)]
    Duration(#[from] sched::spec::ValueError),
    #[error("the timeout of {0} seconds is too long")]
    Trial(u64),
    #[error("expected a refresh interval of 0.5 to 3600 seconds")]
    Interval,
    #[error("expected a number of lines or `all`")]
    Lines,
    #[error("expected a generation number from `quelea app history`")]
    Generation,
    #[error("expected an absolute number of replicas, 0 to 10000")]
    RelativeReplicas,
    #[error("expected a whole number of replicas, 0 to 10000")]
    Replicas,
    #[error("expected a port, 1 to 65535")]
    Port,
    #[error("port ranges are not supported: use --port 80 --port 81")]
    PortRange,
    #[error("--port takes only TCP ports: write a spec for a UDP port")]
    UdpPort,
    #[error(
        "expected only the container port: --port {inside}. To publish it on the nodes, use -p {text}, or a spec with `[[publish]]`, `port = {outside}`, `to = {inside}`; to reach it from this machine, use `quelea pod port-forward`"
    )]
    PortMapping { text: String, outside: String, inside: String },
    #[error("expected one of {}", records::Verb::ALL.map(records::Verb::as_str).join(", "))]
    Verb,
    #[error("expected a duration with its unit, such as 30m or 4h")]
    Absence,
    #[error("expected a time in the future, such as 90d, 12h or 2027-06-30, or `never`")]
    Expiry,
}

/// Unix time has ten digits from 2001 to 2286. A shorter number may be a duration without a unit.
const EPOCH_DIGITS: usize = 10;

/// Parses a time into the format of log lines: `2026-01-31T12:00:00Z`.
pub(crate) fn moment(text: &str, now_ms: u64) -> anyhow::Result<String> {
    let text = text.trim();
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        let whole = text.split('.').next().unwrap_or_default();
        if let Some(seconds) = whole.parse::<u64>().ok().filter(|_| whole.len() == EPOCH_DIGITS) {
            return Ok(time(seconds * 1_000));
        }
    } else if let Ok(ago_ms) = units::duration_ms(text) {
        return Ok(time(now_ms.saturating_sub(ago_ms)));
    } else if let Some(moment) = rfc3339(text) {
        return Ok(moment);
    }
    let zoneless = rfc3339(&format!("{text}Z")).or_else(|| rfc3339(&format!("{text}T00:00Z")));
    if let Some(moment) = zoneless {
        bail!(
            "--since {text:?} has no time zone: write {moment}, or an offset such as +01:00 instead of the Z"
        );
    }
    bail!("--since {text:?} is not a valid time: write 90s, 10m, 2h, or 2026-01-31T12:00:00Z")
}

/// Parses a number of seconds or a duration, rounded up to whole seconds.
pub(crate) fn seconds(text: &str) -> Result<u64, InvalidValue> {
    text.trim().parse().or_else(|_| Ok(units::duration_ms(text)?.div_ceil(1_000)))
}

/// Parses the `--for` of a node into seconds. A bare `4` more likely means hours than seconds.
pub(crate) fn absence(text: &str) -> Result<u64, InvalidValue> {
    let has_unit = text.ends_with(char::is_alphabetic);
    seconds(text).ok().filter(|seconds| has_unit && *seconds > 0).ok_or(InvalidValue::Absence)
}

/// Parses `--expires` into Unix milliseconds, and `never` into 0. A duration needs its unit.
pub(crate) fn expiry(text: &str, now_ms: u64) -> Result<u64, InvalidValue> {
    if text == "never" {
        return Ok(0);
    }
    let moment_s = pki::rfc3339(text).or_else(|| pki::rfc3339(&format!("{text}T00:00:00Z")));
    let duration_ms = units::duration_ms(text).ok().filter(|_| text.ends_with(char::is_alphabetic));
    let at_ms = moment_s.map(|at_s| at_s * 1_000).or_else(|| now_ms.checked_add(duration_ms?));
    at_ms.filter(|at_ms| *at_ms > now_ms).ok_or(InvalidValue::Expiry)
}

/// Parses `--tail`. `all` (Docker) and `-1` (kubectl) select all lines.
pub(crate) fn lines(text: &str) -> Result<usize, InvalidValue> {
    match text.trim() {
        "all" | "-1" => Ok(usize::MAX),
        text => digits(text).ok_or(InvalidValue::Lines),
    }
}

/// Parses the generation of an app.
pub(crate) fn generation(text: &str) -> Result<u64, InvalidValue> {
    digits(text.trim()).ok_or(InvalidValue::Generation)
}

/// Parses an unsigned number. `+1` is rejected because the user would mean "one more".
fn digits<T: std::str::FromStr>(text: &str) -> Option<T> {
    text.parse().ok().filter(|_| !text.starts_with('+'))
}

/// Passes negative numbers to the value parsers, so that the error explains the value instead of
/// reporting an unknown option.
#[must_use]
pub(super) fn with_negative_numbers(command: Command) -> Command {
    let takes = |arg: Arg| match arg.get_action().takes_values() {
        true => arg.allow_negative_numbers(true),
        false => arg,
    };
    command.mut_args(takes).mut_subcommands(with_negative_numbers)
}

/// Converts RFC 3339 to UTC; seconds are optional, and a space may replace the `T`.
fn rfc3339(text: &str) -> Option<String> {
    let (date, rest) = text.split_at_checked(10)?;
    let rest = rest.strip_prefix(['T', 't', ' '])?;
    let (clock, zone) = rest.split_at(rest.find(['Z', 'z', '+', '-'])?);
    let (clock, fraction) = clock.split_once('.').unwrap_or((clock, ""));
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let seconds = if clock.len() == "HH:MM".len() { ":00" } else { "" };
    let at_s = pki::rfc3339(&format!("{date}T{clock}{seconds}{}", zone.to_uppercase()))?;
    let whole = time(at_s.checked_mul(1000)?);
    Some(match fraction {
        "" => whole,
        _ => format!("{}.{fraction}Z", whole.trim_end_matches('Z')),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_relative_or_absolute() {
        let now_ms = 1_763_658_191_000;
        for (text, is) in [
            ("1m", "2025-11-20T17:02:11Z"),
            ("1d", "2025-11-19T17:03:11Z"),
            ("2026-01-31T12:00:00Z", "2026-01-31T12:00:00Z"),
            ("2026-01-31T12:00:00.5Z", "2026-01-31T12:00:00.5Z"),
            ("2026-01-31T12:00:00+01:00", "2026-01-31T11:00:00Z"),
            ("2024-02-29 23:30-01:00", "2024-03-01T00:30:00Z"),
            ("1763658191", "2025-11-20T17:03:11Z"),
            ("1763658191.25", "2025-11-20T17:03:11Z"),
        ] {
            assert_eq!(moment(text, now_ms).unwrap(), is, "{text}");
        }
    }

    #[test]
    fn a_timeout_is_a_number_or_a_duration() {
        for (text, is) in [("90", 90), ("90s", 90), ("1m30s", 90), ("200ms", 1), ("0", 0)] {
            assert_eq!(seconds(text), Ok(is), "{text}");
        }
        assert!(seconds("soon").is_err());
    }

    #[test]
    fn invalid_numbers_are_rejected_with_a_hint() {
        let parse = |words: &[&str]| {
            let command = crate::cli::command();
            let words = ["quelea"].iter().chain(words);
            command.try_get_matches_from(words).map(drop).map_err(|error| error.to_string())
        };
        for (words, hint) in [
            (&["scale", "web", "+1"][..], "absolute number"),
            (&["scale", "web", "-1"], "absolute number"),
            (&["run", "web", "--replicas", "+1"], "absolute number"),
            (&["run", "web", "--timeout", "-1"], "is not a valid duration"),
            (&["node", "drain", "n1", "--for", "4"], "with its unit"),
            (&["node", "cordon", "n1", "--for", "0s"], "with its unit"),
            (&["logs", "web", "--tail", "few"], "or `all`"),
            (&["rollback", "web", "--generation", "last"], "`quelea app history`"),
        ] {
            let error = parse(words).unwrap_err();
            assert!(error.contains(hint), "{words:?}: {error}");
        }
        for words in [
            &["logs", "web", "--tail", "-1", "--since", "-1h"][..],
            &["logs", "web", "--tail", "all"],
        ] {
            assert_eq!(parse(words), Ok(()));
        }
        assert_eq!((lines("all"), lines("10")), (Ok(usize::MAX), Ok(10)));
    }

    #[test]
    fn invalid_times_are_rejected_with_an_example() {
        for (text, hint) in [
            ("yesterday", "write 90s"),
            ("10", "write 90s"),
            ("2026-01-31", "write 2026-01-31T00:00:00Z"),
            ("2026-01-31T12:00:00", "write 2026-01-31T12:00:00Z"),
            ("2026x01-31T12:00:00Z", "write 90s"),
            ("2026-13-31T12:00:00Z", "write 90s"),
            ("2026-02-30T12:00:00Z", "write 90s"),
        ] {
            let error = moment(text, 0).unwrap_err().to_string();
            assert!(error.contains(hint), "{text}: {error}");
        }
    }

    #[test]
    fn an_expiry_is_a_duration_or_a_date_in_the_future() {
        const DAY_MS: u64 = 86_400_000;
        for (text, day) in
            [("never", 0), ("90d", 100), ("1970-01-21", 20), ("1970-01-21T00:00:00Z", 20)]
        {
            assert_eq!(expiry(text, 10 * DAY_MS), Ok(day * DAY_MS), "{text}");
        }
        for text in ["", "90", "0s", "-1d", "1970-01-02", "soon"] {
            assert_eq!(expiry(text, 10 * DAY_MS), Err(InvalidValue::Expiry), "{text}");
        }
    }
}
