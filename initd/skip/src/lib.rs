//! Skips tests that cannot run on this machine: they print a notice and pass. With `QUELEA_NO_SKIP`
//! set, as in CI, they fail instead, unless the missing feature is a [`KnownGap`].
//!
//! [`unless_root`] and [`unless_installed`] end a test, also from a fixture. After [`because`] or
//! [`root`], a test returns by itself. For the first two, the root of the crate replaces the
//! built-in `#[test]`:
//!
//! ```
//! #[cfg(test)]
//! #[macro_use]
//! extern crate skip;
//! # fn main() {}
//! ```

use std::fmt::Display;
use std::io::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

pub use skip_attribute::test;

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
    report(test, &why, None);
}

/// Skips a test, or part of one, because of a [`KnownGap`].
pub fn listed(test: &str, lacks: KnownGap, why: impl Display) {
    report(test, &why, Some(lacks));
}

/// Returns whether this process is root, and skips the test if it is not.
#[must_use]
pub fn root(test: &str) -> bool {
    if !is_root() {
        because(test, "needs root");
    }
    is_root()
}

fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt as _;

    std::fs::metadata("/proc/self").is_ok_and(|me| me.uid() == 0)
}

/// Unwinds a test that cannot run, with the reason.
struct Skip(String);

fn end_test(why: String) -> ! {
    // The harness shows this only if nothing catches the unwinding.
    eprintln!("this test {why}; to skip it, its crate needs `#[macro_use] extern crate skip`");
    resume_unwind(Box::new(Skip(why)))
}

/// Ends the running test as skipped if this process is not root.
pub fn unless_root() {
    if !is_root() {
        end_test("needs root".into());
    }
}

/// Ends the running test as skipped if one of these programs is in neither `PATH` nor sbin.
pub fn unless_installed(programs: &[&str]) {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let is_there = |name: &str| {
        std::env::split_paths(&path).chain(["/usr/sbin".into()]).any(|dir| dir.join(name).exists())
    };
    if let Some(missing) = programs.iter().find(|name| !is_there(name)) {
        end_test(format!("needs {missing}"));
    }
}

/// Runs the body of a `#[test]`.
#[doc(hidden)]
pub fn run(test: &str, body: impl FnOnce()) {
    catch_skip(body).iter().for_each(|why| because(test, why));
}

/// Returns the reason if the body was skipped.
fn catch_skip(body: impl FnOnce()) -> Option<String> {
    let payload = catch_unwind(AssertUnwindSafe(body)).err()?;
    Some(payload.downcast::<Skip>().unwrap_or_else(|panic| resume_unwind(panic)).0)
}

fn strict() -> bool {
    std::env::var_os("QUELEA_NO_SKIP").is_some_and(|value| !value.is_empty())
}

fn report(test: &str, why: &dyn Display, lacks: Option<KnownGap>) {
    // The harness would hide the `println!` of a test that passes.
    let _ = writeln!(std::io::stdout(), "{}", notice(strict(), test, why, lacks));
}

/// Runners search for its first word.
fn notice(strict: bool, test: &str, why: &dyn Display, lacks: Option<KnownGap>) -> String {
    assert!(!strict || lacks.is_some(), "{test} must not be skipped (QUELEA_NO_SKIP): {why}");
    let proof = lacks.map(|lacks| format!(" (proven by {})", lacks.proof())).unwrap_or_default();
    format!("SKIP {test}: {why}{proof}")
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::{KnownGap, catch_skip, notice, unless_installed};

    #[test]
    fn a_fixture_ends_its_test_with_a_reason() {
        let why = catch_skip(|| {
            unless_installed(&["sh", "no-such-program"]);
            panic!("the test went on");
        });
        assert_eq!(why.as_deref(), Some("needs no-such-program"));
        assert_eq!(catch_skip(|| unless_installed(&["sh"])), None);
    }

    #[test]
    #[should_panic(expected = "a failure")]
    fn a_failure_is_no_skip() {
        catch_skip(|| panic!("a failure"));
    }

    #[test]
    fn known_gaps_are_always_skipped_and_others_unless_strict() {
        for lacks in KnownGap::ALL {
            notice(true, "a test", &"lacks it", Some(lacks));
            notice(false, "a test", &"lacks it", Some(lacks));
        }
        assert_eq!(notice(false, "a test", &"no crun", None), "SKIP a test: no crun");
    }

    #[test]
    #[should_panic(expected = "a test must not be skipped (QUELEA_NO_SKIP): no crun")]
    fn other_skips_fail_in_strict_mode() {
        notice(true, "a test", &"no crun", None);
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
