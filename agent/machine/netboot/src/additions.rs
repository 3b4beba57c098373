//! The list of an operator's additions to a boot image, and what another image would lose of them.
//!
//! An entry names a module, a file or a flag, but not its contents: a newer version is no loss.

const FLAG: &str = "flag ";
/// Further entries of a message are only counted.
const SHOWN_MAX: usize = 8;

#[must_use]
pub fn module(name: &str) -> String {
    format!("module {name}")
}

/// `path` is relative to the image's root.
#[must_use]
pub fn file(path: &str) -> String {
    format!("file /{path}")
}

#[must_use]
pub fn flag(flag: String) -> String {
    FLAG.to_owned() + &flag
}

/// Entries for a message; `None` if there are none.
#[must_use]
pub fn summary(entries: &[impl AsRef<str>]) -> Option<String> {
    let shown = Vec::from_iter(entries.iter().take(SHOWN_MAX).map(AsRef::as_ref)).join(", ");
    match entries.len().saturating_sub(SHOWN_MAX) {
        _ if entries.is_empty() => None,
        0 => Some(shown),
        more => Some(format!("{shown} and {more} more")),
    }
}

/// The additions that a new image lacks, as [`summary`] writes them.
#[derive(Debug, PartialEq, Eq)]
pub struct Loss {
    /// Modules and files. Losing them needs the operator's consent.
    pub contents: Option<String>,
    /// Losing a flag only causes a warning, because scripts may already leave one out.
    pub flags: Option<String>,
}

impl Loss {
    #[must_use]
    pub fn of(old: &[String], new: &[String]) -> Self {
        let lost = || old.iter().filter(|entry| !new.contains(entry));
        Self {
            contents: summary(&Vec::from_iter(lost().filter(|entry| !entry.starts_with(FLAG)))),
            flags: summary(&Vec::from_iter(lost().filter_map(|entry| entry.strip_prefix(FLAG)))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_new_image_lacks_is_lost() {
        let old = [module("a"), module("b"), file("etc/cdi/a.json"), flag("--kernel".into())];
        let Loss { contents, flags } = Loss::of(&old, &[module("b"), module("c")]);
        assert_eq!(contents.as_deref(), Some("module a, file /etc/cdi/a.json"));
        assert_eq!(flags.as_deref(), Some("--kernel"));
        assert_eq!(Loss::of(&old[..2], &old), Loss { contents: None, flags: None });
    }

    #[test]
    fn a_long_list_is_cut() {
        assert_eq!(summary(&["a"; 10]).as_deref(), Some("a, a, a, a, a, a, a, a and 2 more"));
    }
}
