//! Sets the machine's sysctls and sysfs values, and puts back those that are no longer wanted.

use std::path::{Path, PathBuf};
use std::{fs, io};

use compact::BTreeMap;
use setup::settings::SYSFS;

/// In the run directory: a file with the original value of each sysctl that was changed.
const ORIGINALS: &str = "sysctl";

/// Whether a wrong value can cut the node off.
pub(crate) fn is_for_network(name: &str) -> bool {
    name.starts_with("net.") || name.starts_with(SYSFS) && name.contains(".net.")
}

/// Its name in messages.
pub(crate) fn key(name: &str) -> String {
    if name.starts_with(SYSFS) { name.into() } else { format!("sysctl {name}") }
}

pub(crate) fn path(name: &str) -> PathBuf {
    let (root, name) = name.strip_prefix(SYSFS).map_or(("/proc/sys", name), |rest| ("/sys", rest));
    name.split('.').fold(root.into(), |path, part| path.join(part.replace('/', ".")))
}

/// The names that one with `*` stands for. It stands for itself if no file matches.
pub(crate) fn expand(name: &str) -> Vec<String> {
    let mut found = Vec::new();
    let start = name.split_once('*').and_then(|(start, _)| start.rfind('.'));
    if let Some((dir, rest)) = start.map(|at| name.split_at(at + 1)) {
        let (pattern, rest) = rest.split_at(rest.find('.').unwrap_or(rest.len()));
        for entry in fs::read_dir(path(dir)).into_iter().flatten().flatten() {
            let part = entry.file_name().to_string_lossy().replace('.', "/");
            if initd::machine::matches(pattern, &part) && !part.contains('*') {
                found.extend(expand(&format!("{dir}{part}{rest}")));
            }
        }
    }
    found.retain(|it| path(it).is_file());
    if found.is_empty() { vec![name.into()] } else { found }
}

/// The value of a file. Some list all choices, with the current one in brackets.
fn read(name: &str) -> io::Result<Vec<u8>> {
    let text = fs::read_to_string(path(name))?;
    let choice = text.split_once('[').and_then(|(_, rest)| rest.split_once(']'));
    let choice = choice.filter(|_| name.starts_with(SYSFS)).map(|(it, _)| format!("{it}\n"));
    Ok(choice.unwrap_or(text).into())
}

fn original(run: &Path, name: &str) -> PathBuf {
    run.join(ORIGINALS).join(name.replace(':', "%").replace('/', ":"))
}

/// Whether an agent has set it since the boot.
pub(crate) fn is_changed(run: &Path, name: &str) -> bool {
    original(run, name).exists()
}

/// Leaves exactly these changed. After a failure it goes on, and returns the first.
pub(crate) fn apply(run: &Path, wanted: &BTreeMap<String, String>) -> io::Result<()> {
    let (originals, mut errors) = (run.join(ORIGINALS), Vec::new());
    let (patterns, mut wanted) = (wanted, BTreeMap::new());
    // A name sorts after the patterns that match it, and so overrides them.
    for (name, value) in patterns {
        for name in expand(name) {
            wanted.insert(name, value.clone());
        }
    }
    let mut note = |name: &str, outcome: io::Result<()>| {
        errors.extend(outcome.err().map(|error| format!("cannot set {}: {error}", key(name))));
    };
    for saved in fs::read_dir(&originals).into_iter().flatten().flatten() {
        let name = saved.file_name().to_string_lossy().replace(':', "/").replace('%', ":");
        if !wanted.contains_key(&name) {
            note(&name, fs::read(saved.path()).and_then(|value| write(&name, &value)));
            note(&name, fs::remove_file(saved.path()));
        }
    }
    for (name, value) in &wanted {
        let saved = original(run, name);
        let set = || {
            if !saved.exists() {
                fs::create_dir_all(&originals)?;
                fs::write(&saved, read(name)?)?;
            }
            write(name, format!("{value}\n").as_bytes())
        };
        note(name, set());
    }
    // A pattern may fail for each of hundreds of CPUs.
    errors.truncate(3);
    if errors.is_empty() { Ok(()) } else { Err(io::Error::other(errors.join("; "))) }
}

/// Some sysctls reset others at each write, so an equal value is left alone.
fn write(name: &str, value: &[u8]) -> io::Result<()> {
    if read(name)? == value { Ok(()) } else { fs::write(path(name), value) }
}

/// A message for each number that the kernel has changed, as it does with `vm.nr_hugepages` when
/// memory is short.
pub(crate) fn clamped(wanted: &BTreeMap<String, String>) -> Vec<String> {
    let numbers = |text: &str| -> Option<Vec<i128>> {
        text.split_whitespace().map(|word| word.parse().ok()).collect()
    };
    let message = |(name, value): (&String, &String)| {
        let actual = fs::read_to_string(path(name)).ok()?;
        let key = key(name).replace(' ', ".");
        // A write may set only the first of several numbers.
        (!numbers(&actual)?.starts_with(&numbers(value)?))
            .then(|| format!("{key} = {value}, but the kernel has {}", actual.trim()))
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

    #[test]
    fn a_pattern_stands_for_the_files_that_exist() {
        assert_eq!(
            expand("sysfs.devices.virtual.n*.l*o.mt*"),
            ["sysfs.devices.virtual.net.lo.mtu"]
        );
        assert_eq!(expand("sysfs.class.net.*.missing"), ["sysfs.class.net.*.missing"]);
        assert_eq!(path("sysfs.bus.pci.0:1/2"), Path::new("/sys/bus/pci/0:1.2"));
    }
}
