//! Names of resource limits (getrlimit(2)).

/// The names that prlimit(1) uses, sorted, with the numbers of `asm-generic/resource.h`.
pub const NAMES: [(&str, u32); 16] = [
    ("as", 9),
    ("core", 4),
    ("cpu", 0),
    ("data", 2),
    ("fsize", 1),
    ("locks", 10),
    ("memlock", 8),
    ("msgqueue", 12),
    ("nice", 13),
    ("nofile", 7),
    ("nproc", 6),
    ("rss", 5),
    ("rtprio", 14),
    ("rttime", 15),
    ("sigpending", 11),
    ("stack", 3),
];

/// The `RLIMIT_*` number for a name such as `nofile`.
#[must_use]
pub fn number(name: &str) -> Option<u32> {
    NAMES.iter().find(|(known, _)| *known == name).map(|(_, number)| *number)
}

/// The name for an `RLIMIT_*` number.
#[must_use]
pub fn name(number: u32) -> Option<&'static str> {
    NAMES.iter().find(|(_, known)| *known == number).map(|(name, _)| *name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_number_has_exactly_one_name() {
        for resource in 0..16 {
            assert_eq!(name(resource).and_then(number), Some(resource));
        }
        assert_eq!(number("nofile").map(i64::from), Some(i64::from(libc::RLIMIT_NOFILE)));
        assert_eq!((name(16), number("NOFILE")), (None, None));
    }
}
