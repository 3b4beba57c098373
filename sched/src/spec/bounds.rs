//! Size limits of a spec. Level 0 nodes refuse larger specs, so each spec is checked against the
//! limits of its own level.

/// The limits that depend on the level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Bytes of TOML.
    pub text_bytes: usize,
    /// Bytes of one variable or argument. Linux takes 128 KiB.
    pub string_bytes: usize,
    /// Environment variables or arguments of one container.
    pub strings: usize,
}

impl Bounds {
    #[must_use]
    pub const fn of(level: u32) -> Self {
        match level {
            0 => Self { text_bytes: 12 << 10, string_bytes: 4 << 10, strings: 128 },
            _ => Self { text_bytes: 64 << 10, string_bytes: 64 << 10, strings: 512 },
        }
    }

    /// The suffix for an error about a limit of this level.
    #[must_use]
    pub fn hint(level: u32) -> &'static str {
        if level == 0 { "; this limit is raised once all nodes are upgraded" } else { "" }
    }
}

/// The bounds of a replicated volume's size: ext4's template, and the largest file on ext4.
pub const REPLICATED_BYTES: std::ops::RangeInclusive<u64> = 128 << 20..=15 << 40;

/// Whether this is a valid secret or config name. Names from Compose files are; level 0 nodes
/// accept only `a-z`, `0-9` and `-`.
#[must_use]
pub fn is_value_name(text: &str) -> bool {
    let fine = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let begins = text.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '_');
    begins && text.len() <= 63 && text.chars().all(fine)
}
