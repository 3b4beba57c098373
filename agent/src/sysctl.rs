//! Sets the machine's sysctls, and puts back those that are no longer wanted.

use std::path::{Path, PathBuf};
use std::{fs, io};

use compact::BTreeMap;

/// In the run directory: a file with the original value of each sysctl that was changed.
const ORIGINALS: &str = "sysctl";

/// Whether a wrong value can cut the node off.
pub(crate) fn is_for_network(name: &str) -> bool {
    name.starts_with("net.")
}

pub(crate) fn path(name: &str) -> PathBuf {
    name.split('.').fold("/proc/sys".into(), |path, part| path.join(part.replace('/', ".")))
}

fn original(run: &Path, name: &str) -> PathBuf {
    run.join(ORIGINALS).join(name.replace('/', ":"))
}

/// Whether an agent has set it since the boot.
pub(crate) fn is_changed(run: &Path, name: &str) -> bool {
    original(run, name).exists()
}

/// Leaves exactly these changed. After a failure it goes on, and returns the first.
pub(crate) fn apply(run: &Path, wanted: &BTreeMap<String, String>) -> io::Result<()> {
    let (originals, mut errors) = (run.join(ORIGINALS), Vec::new());
    let mut note = |name: &str, outcome: io::Result<()>| {
        errors.extend(outcome.err().map(|error| format!("cannot set sysctl {name}: {error}")));
    };
    for saved in fs::read_dir(&originals).into_iter().flatten().flatten() {
        let name = saved.file_name().to_string_lossy().replace(':', "/");
        if !wanted.contains_key(&name) {
            note(&name, fs::read(saved.path()).and_then(|value| write(&name, &value)));
            note(&name, fs::remove_file(saved.path()));
        }
    }
    for (name, value) in wanted {
        let saved = original(run, name);
        let set = || {
            if !saved.exists() {
                fs::create_dir_all(&originals)?;
                fs::write(&saved, fs::read(path(name))?)?;
            }
            write(name, format!("{value}\n").as_bytes())
        };
        note(name, set());
    }
    if errors.is_empty() { Ok(()) } else { Err(io::Error::other(errors.join("; "))) }
}

/// Some sysctls reset others at each write, so an equal value is left alone.
fn write(name: &str, value: &[u8]) -> io::Result<()> {
    if fs::read(path(name))? == value { Ok(()) } else { fs::write(path(name), value) }
}

/// A message for each number that the kernel has changed, as it does with `vm.nr_hugepages` when
/// memory is short.
pub(crate) fn clamped(wanted: &BTreeMap<String, String>) -> Vec<String> {
    let numbers = |text: &str| -> Option<Vec<i128>> {
        text.split_whitespace().map(|word| word.parse().ok()).collect()
    };
    let message = |(name, value): (&String, &String)| {
        let actual = fs::read_to_string(path(name)).ok()?;
        // A write may set only the first of several numbers.
        (!numbers(&actual)?.starts_with(&numbers(value)?))
            .then(|| format!("sysctl.{name} = {value}, but the kernel has {}", actual.trim()))
    };
    wanted.iter().filter_map(message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_that_the_kernel_does_not_have_is_named() {
        let of = |name: &str, value: &str| clamped(&[(name.into(), value.into())].into());
        // This one is a constant.
        assert!(of("kernel.ngroups_max", " 65536").is_empty());
        let expected = "sysctl.kernel.ngroups_max = 70000, but the kernel has 65536";
        assert_eq!(of("kernel.ngroups_max", "70000"), [expected]);
        assert!(of("kernel.ostype", "other").is_empty(), "the kernel may spell text differently");
    }
}
