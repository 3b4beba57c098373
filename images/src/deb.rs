//! Debian packages as a source: taken by name with apt, unpacked with dpkg-deb into a cache, never
//! installed.

use crate::{Error, Result};
use abi::Arch;
use std::{
    path::{Path, PathBuf},
    process::Command,
    sync::{Arc, Mutex},
};

/// In an unpacked package, the name of the file that it came from, which has its version.
const ORIGIN: &str = ".package";

/// apt with the build machine's sources, or with others, and the place of its packages.
#[derive(Debug, Clone)]
pub struct Apt {
    options: Vec<String>,
    pub(crate) arch: Arch,
    pub(crate) cache: PathBuf,
    /// Shared with its clones.
    warnings: Arc<Mutex<Vec<String>>>,
}

impl Apt {
    /// The packages of an architecture. The lists of a foreign one are in the cache, so this needs
    /// no root and changes no setting. Without a network the cache still serves.
    #[must_use]
    pub fn new(arch: Arch, cache: &Path) -> Self {
        if arch == Arch::HOST {
            return Self {
                options: Vec::new(),
                arch,
                cache: cache.into(),
                warnings: Arc::default(),
            };
        }
        let options = vec![
            format!("-oAPT::Architecture={arch}"),
            format!("-oAPT::Architectures={arch}"),
            "-oDir::State::status=/dev/null".into(),
        ];
        Self { options, arch, cache: cache.join(arch.name()), warnings: Arc::default() }
            .with_own_lists("apt-main", &[])
    }

    /// The component `non-free-firmware` of the build machine's Debian mirrors, which few machines
    /// enable.
    #[must_use]
    pub fn non_free_firmware(&self) -> Self {
        let format = "$(ORIGIN)|$(REPO_URI) $(RELEASE)";
        let targets = run(self.get().args(["indextargets", "--format", format]));
        let sources = firmware_sources(&targets.unwrap_or_default());
        let _ = std::fs::create_dir_all(self.cache.join("apt"));
        let _ = crate::image::put(&self.cache.join("apt/sources.list"), sources.as_bytes());
        let places = [("Etc::SourceList", "sources.list"), ("Etc::SourceParts", "none")];
        self.clone().with_own_lists("apt", &places)
    }

    /// Downloads the package lists to a directory of the cache, which also has these `places`.
    fn with_own_lists(mut self, dir: &str, places: &[(&str, &str)]) -> Self {
        let dir = std::path::absolute(self.cache.join(dir)).unwrap_or_default();
        let _ = std::fs::create_dir_all(dir.join("lists/partial"));
        let places = places.iter().chain(&[("State::Lists", "lists"), ("Cache", "")]);
        let option =
            |(key, name): &(&str, &str)| format!("-oDir::{key}={}", dir.join(name).display());
        self.options.extend(places.map(option));
        let _ = run(self.get().arg("update"));
        self
    }

    /// What `apt-cache depends` prints of packages, whose names are separated by spaces.
    pub(crate) fn depends(&self, names: &str) -> Result<String> {
        let mut command = Command::new("apt-cache");
        command.args(self.cache.is_dir().then(|| self.index()));
        run(command.env("LC_ALL", "C").args(&self.options).arg("depends").args(names.split(' ')))
    }

    pub(crate) fn warn_of_cache(&self, name: &str, cause: &Error) {
        if let Ok(mut all) = self.warnings.lock() {
            all.push(format!("{name} is taken from the cache, and may lack fixes; run `apt-get update` and build again: {cause}"));
        }
    }

    /// A sentence for each package that the cache had to provide.
    pub(crate) fn warnings(&self) -> Vec<String> {
        self.warnings.lock().map(|all| all.clone()).unwrap_or_default()
    }

    fn get(&self) -> Command {
        let mut command = Command::new("apt-get");
        command.arg("-q").args(&self.options);
        command
    }

    /// The unpacked package `name`, in the version that apt offers. If apt offers none or cannot
    /// download it, that of the cache.
    ///
    /// # Errors
    /// [`Error::Tool`] when apt or dpkg-deb fail, [`Error::Io`].
    pub fn unpacked(&self, name: &str) -> Result<PathBuf> {
        let place = self.cache.join(name);
        // An empty directory, so that the only .deb in it is the download.
        let thread = format!("{}-{:?}", std::process::id(), std::thread::current().id());
        let staging = self.cache.join(format!(".{name}.{thread}"));
        let _ = fstree::remove(&staging);
        std::fs::create_dir_all(&staging).map_err(Error::io("create", &staging))?;
        let made = self.refresh(name, &place, &staging);
        let _ = fstree::remove(&staging);
        // Without a network, or if another process has unpacked the same package first.
        match made {
            Err(error) if place.is_dir() => self.warn_of_cache(name, &error),
            made => made?,
        }
        Ok(place)
    }

    /// As [`Self::unpacked`], with one question to apt about all that the cache has.
    pub(crate) fn all_unpacked(&self, names: &[String]) -> Result<Vec<PathBuf>> {
        let offered = run(self.get().args([&self.index(), "download", "--print-uris"]).args(names))
            .unwrap_or_default();
        let one = |name: &String| match std::fs::read_to_string(self.cache.join(name).join(ORIGIN))
        {
            Ok(file) if offered.split(' ').any(|word| word == file) => Ok(self.cache.join(name)),
            _ => self.unpacked(name),
        };
        names.iter().map(one).collect()
    }

    /// Container images turn apt's own index off, and building it takes a second each time.
    fn index(&self) -> String {
        let file = std::path::absolute(self.cache.join(format!("apt-{}.bin", self.options.len())));
        format!("-oDir::Cache::pkgcache={}", file.unwrap_or_default().display())
    }

    fn refresh(&self, name: &str, place: &Path, staging: &Path) -> Result<()> {
        let index = self.index();
        let uri =
            run(self.get().args([&index, "download", "--print-uris", name]).current_dir(staging))?;
        let offered = uri.split(' ').nth(1).unwrap_or_default();
        let is_current =
            || std::fs::read_to_string(place.join(ORIGIN)).is_ok_and(|it| it == offered);
        if is_current() {
            return Ok(());
        }
        run(self.get().args([&index, "download", name]).current_dir(staging))?;
        let root = extract(staging)?;
        std::fs::write(root.join(ORIGIN), offered).map_err(Error::io("write", &root))?;
        if is_current() {
            return Ok(());
        }
        let _ = std::fs::rename(place, staging.join("old"));
        std::fs::rename(&root, place).map_err(Error::io("rename", &root))
    }
}

/// As [`Apt::unpacked`], for the build machine's architecture.
///
/// # Errors
/// [`Error::Tool`] when apt or dpkg-deb fail, [`Error::Io`].
pub fn unpacked(name: &str, cache: &Path) -> Result<PathBuf> {
    Apt::new(Arch::HOST, cache).unpacked(name)
}

/// The lines of a `sources.list`, from apt's `ORIGIN|URI SUITE`.
fn firmware_sources(targets: &str) -> String {
    let mirrors = targets.lines().filter_map(|line| line.strip_prefix("Debian|"));
    let mirrors = compact::BTreeSet::from_iter(mirrors).into_iter();
    mirrors.map(|it| format!("deb {it} non-free-firmware\n")).collect()
}

/// Unpacks the only package of a directory there.
fn extract(staging: &Path) -> Result<PathBuf> {
    let deb = std::fs::read_dir(staging)
        .map_err(Error::io("list", staging))?
        .filter_map(|entry| Some(entry.ok()?.path()))
        .find(|path| path.extension().is_some_and(|e| e == "deb"))
        .ok_or_else(|| Error::BadKernel {
            path: staging.into(),
            what: "apt did not download a .deb file",
        })?;
    let root = staging.join("root");
    run(Command::new("dpkg-deb").arg("-x").arg(&deb).arg(&root))?;
    Ok(root)
}

/// Package files, unpacked anew into one directory of the cache.
///
/// # Errors
/// [`Error::Tool`] when dpkg-deb fails, [`Error::Io`].
pub fn unpack(debs: &[PathBuf], cache: &Path) -> Result<PathBuf> {
    let name = debs.first().and_then(|deb| deb.file_name()).unwrap_or_default().to_string_lossy();
    // The prefix keeps an operator's package from being mistaken for Debian's newest kernel.
    let root = cache.join(format!("file-{name}"));
    fstree::remove(&root).map_err(Error::io("remove", &root))?;
    std::fs::create_dir_all(&root).map_err(Error::io("create", &root))?;
    for deb in debs {
        run(Command::new("dpkg-deb").arg("-x").arg(deb).arg(&root))?;
    }
    Ok(root)
}

/// Runs a program and returns what it printed.
pub(crate) fn run(command: &mut Command) -> Result<String> {
    let shown = format!("{command:?}").replace('"', "");
    let fail = |status: String, stderr: &[u8]| Error::Tool {
        command: shown.clone(),
        status,
        stderr: String::from_utf8_lossy(stderr)
            .lines()
            .rev()
            .take(3)
            .collect::<Vec<_>>()
            .join("; "),
    };
    let out = command
        .stdin(std::process::Stdio::null())
        .output()
        .map_err(|e| fail(format!("cannot start the program: {e}"), &[]))?;
    if out.status.success() {
        Ok(String::from_utf8_lossy(&out.stdout).into_owned())
    } else {
        Err(fail(out.status.to_string(), &out.stderr))
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn firmware_comes_from_debian_itself_and_not_from_its_backports() {
        let targets = "Debian|file:/m trixie\nDebian Backports|file:/m trixie-backports\n";
        let sources = super::firmware_sources(&targets.repeat(2));
        assert_eq!(sources, "deb file:/m trixie non-free-firmware\n");
    }
}
