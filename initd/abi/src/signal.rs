//! Signal names (signal(7)).

/// Names without `SIG`, with their numbers on x86-64 and arm64. The first nine are the usual stop
/// and reload signals, for use in messages; the rest is sorted.
pub const NAMES: [(&str, i32); 35] = [
    ("TERM", 15),
    ("QUIT", 3),
    ("INT", 2),
    ("HUP", 1),
    ("USR1", 10),
    ("USR2", 12),
    ("WINCH", 28),
    ("KILL", 9),
    ("PWR", 30),
    ("ABRT", 6),
    ("ALRM", 14),
    ("BUS", 7),
    ("CHLD", 17),
    ("CLD", 17),
    ("CONT", 18),
    ("FPE", 8),
    ("ILL", 4),
    ("IO", 29),
    ("IOT", 6),
    ("PIPE", 13),
    ("POLL", 29),
    ("PROF", 27),
    ("SEGV", 11),
    ("STKFLT", 16),
    ("STOP", 19),
    ("SYS", 31),
    ("TRAP", 5),
    ("TSTP", 20),
    ("TTIN", 21),
    ("TTOU", 22),
    ("UNUSED", 31),
    ("URG", 23),
    ("VTALRM", 26),
    ("XCPU", 24),
    ("XFSZ", 25),
];

/// C libraries reserve the kernel's first two real-time signals, 32 and 33.
const RT_MIN: i32 = 34;
const RT_MAX: i32 = 64;

/// Parses `TERM`, `SIGTERM`, `15`, `SIGRTMIN+3` or `RTMAX-1`, in upper or lower case.
#[must_use]
pub fn number(text: &str) -> Option<i32> {
    let upper = text.trim().to_ascii_uppercase();
    let bare = upper.strip_prefix("SIG").unwrap_or(&upper);
    let decimal = |digits: &str| {
        let plain = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
        digits.parse::<i32>().ok().filter(|_| plain)
    };
    let real_time = |from: i32, rest: &str| match rest.split_at_checked(1) {
        None => rest.is_empty().then_some(from),
        Some(("+", n)) => from.checked_add(decimal(n)?),
        Some(("-", n)) => from.checked_sub(decimal(n)?),
        Some(_) => None,
    };
    if let Some(rest) = bare.strip_prefix("RTMIN") {
        return real_time(RT_MIN, rest).filter(|n| (RT_MIN..=RT_MAX).contains(n));
    }
    if let Some(rest) = bare.strip_prefix("RTMAX") {
        return real_time(RT_MAX, rest).filter(|n| (RT_MIN..=RT_MAX).contains(n));
    }
    let named = NAMES.iter().find(|(name, _)| *name == bare).map(|(_, number)| *number);
    named.or_else(|| decimal(&upper).filter(|n| (1..=RT_MAX).contains(n)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_names_numbers_and_real_time_offsets() {
        for (text, expected) in [
            ("TERM", 15),
            ("SIGQUIT", 3),
            ("sigwinch", 28),
            ("37", 37),
            ("SIGRTMIN", 34),
            ("SIGRTMIN+3", 37),
            ("RTMAX-14", 50),
            ("RTMAX", 64),
        ] {
            assert_eq!(number(text), Some(expected), "{text}");
        }
        for bad in [
            "", "SIG", "NOPE", "0", "65", "+5", "RTMIN+31", "RTMIN-1", "RTMAX+1", "RTMIN+",
            "RTMIN*2", "SIG15",
        ] {
            assert_eq!(number(bad), None, "{bad}");
        }
    }
}
