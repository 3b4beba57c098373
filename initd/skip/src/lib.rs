//! Skips tests that cannot run on this machine: they print a notice and pass. With `QUELEA_NO_SKIP`
//! set, as in CI, they fail instead, unless the missing feature is a [`KnownGap`].

use std::fmt::Display;

/// The features that a CI machine may lack. A scenario in `qemu-tests` covers each of them instead.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KnownGap {
    /// The cgroup v2 controllers, which are unavailable on a host that binds them to cgroup v1.
    Controllers,
    /// Free 2 MiB pages, which need the kernel argument `hugepages=` on a dedicated machine.
    HugePages,
    /// A disk that may be overwritten (`QUELEA_TEST_DISK`).
    SpareDisk,
    /// CAP_SYS_RESOURCE, which resizing ext4 needs and containers seldom have.
    Growing,
}

impl KnownGap {
    pub const ALL: [Self; 4] = [Self::Controllers, Self::HugePages, Self::SpareDisk, Self::Growing];

    /// The scenario that runs the skipped tests.
    #[must_use]
    pub fn proof(self) -> &'static str {
        match self {
            // This scenario fails if any of its tests is skipped.
            Self::Controllers | Self::HugePages | Self::SpareDisk => "escape_suite_real_cgroups",
            Self::Growing => "state_disk_first_boot_grow_persist",
        }
    }
}

/// Skips a test, or part of one, that needs something every CI machine has.
///
/// # Panics
/// If `QUELEA_NO_SKIP` is set.
pub fn because(test: &str, why: impl Display) {
    report(strict(), test, &why, None);
}

/// Skips a test, or part of one, because of a [`KnownGap`].
pub fn listed(test: &str, lacks: KnownGap, why: impl Display) {
    report(strict(), test, &why, Some(lacks));
}

/// Returns whether this process is root, and skips the test if it is not.
#[must_use]
pub fn root(test: &str) -> bool {
    use std::os::unix::fs::MetadataExt as _;

    let root = std::fs::metadata("/proc/self").is_ok_and(|me| me.uid() == 0);
    if !root {
        because(test, "needs root");
    }
    root
}

fn strict() -> bool {
    std::env::var_os("QUELEA_NO_SKIP").is_some_and(|value| !value.is_empty())
}

fn report(strict: bool, test: &str, why: &dyn Display, lacks: Option<KnownGap>) {
    match lacks {
        // Runners that forbid skips search for the first word.
        Some(lacks) => println!("SKIP {test}: {why} (proven by {})", lacks.proof()),
        None => println!("SKIP {test}: {why}"),
    }
    assert!(!strict || lacks.is_some(), "{test} must not be skipped (QUELEA_NO_SKIP): {why}");
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn known_gaps_are_always_skipped_and_others_unless_strict() {
        for lacks in KnownGap::ALL {
            report(true, "a test", &"lacks it", Some(lacks));
            report(false, "a test", &"lacks it", Some(lacks));
        }
        report(false, "a test", &"no crun", None);
    }

    #[test]
    #[should_panic(expected = "a test must not be skipped (QUELEA_NO_SKIP): no crun")]
    fn other_skips_fail_in_strict_mode() {
        report(true, "a test", &"no crun", None);
    }

    /// Collects the Rust files below a directory that print a skip notice without this crate.
    fn by_hand(dir: &Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(dir).expect("a directory") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                by_hand(&path, found);
            } else if path.extension().is_some_and(|e| e == "rs")
                && std::fs::read_to_string(&path).expect("text").contains("println!(\"SKIP")
            {
                found.push(path.display().to_string());
            }
        }
    }

    /// Such a test would count as passed.
    #[test]
    fn no_test_prints_its_own_skip_notice() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let (mut found, mut dirs) = (Vec::new(), 0);
        let below = |dir: &Path| -> Vec<std::path::PathBuf> {
            let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
            let visible = entries.filter(|e| !e.file_name().to_string_lossy().starts_with('.'));
            visible.map(|entry| entry.path()).filter(|path| !path.ends_with("target")).collect()
        };
        // Crates are in the first two directory levels.
        let folders = below(&root);
        let inner: Vec<_> = folders.iter().flat_map(|folder| below(folder)).collect();
        for member in folders.into_iter().chain(inner) {
            for dir in ["src", "tests"].map(|name| member.join(name)).iter().filter(|d| d.is_dir())
            {
                by_hand(dir, &mut found);
                dirs += 1;
            }
        }
        // `qemu-tests` counts and forbids its own skips.
        found.retain(|path| {
            !path.ends_with("/qemu-tests/src/main.rs") && !path.ends_with("/skip/src/lib.rs")
        });
        assert!(dirs > 10, "{dirs}");
        assert_eq!(found, [""; 0], "use skip::because");
    }
}
