//! Finds package databases, manifests and binaries in layers, and applies whiteouts to them.

use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use compact::BTreeMap;

use crate::{Inventory, Package, binaries, manifests, rpm};

/// Files are read whole.
const FILE_BYTES_MAX: u64 = 1 << 30;
const OS_RELEASE: [&str; 2] = ["etc/os-release", "usr/lib/os-release"];

#[derive(Clone)]
enum Content {
    Packages(Vec<Package>),
    OsRelease(String),
    Unreadable,
}

#[derive(Default)]
pub struct Catalog {
    files: BTreeMap<PathBuf, Content>,
}

impl Catalog {
    /// Adds an uncompressed layer on top.
    ///
    /// # Errors
    /// The tar cannot be read.
    pub fn add_layer(&mut self, tar: impl Read) -> io::Result<()> {
        // A layer's whiteouts hide nothing of its own.
        let mut layer: BTreeMap<PathBuf, Content> = BTreeMap::new();
        // A layer may lack its last padding and its end marker, which this reader wants.
        for entry in tar::Archive::new(tar.chain(&[0; 1024][..])).entries()? {
            let mut entry = entry?;
            let (path, kind) = (relative(&entry.path()?), entry.header().entry_type());
            match path.file_name().and_then(|name| name.to_str()?.strip_prefix(".wh.")) {
                Some(".wh..opq") => self.hide(path.parent().unwrap_or(&path)),
                Some(name) => self.hide(&path.with_file_name(name)),
                None if kind.is_dir() => drop(self.files.remove(&path)),
                None => {
                    self.hide(&path);
                    let content = match entry.link_name()? {
                        Some(target) => {
                            layer.get(&relative(&target)).filter(|_| kind.is_hard_link()).cloned()
                        }
                        None => read(&path, &mut entry)?,
                    };
                    layer.extend(content.map(|content| (path, content)));
                }
            }
        }
        self.files.append(&mut layer);
        Ok(())
    }

    fn hide(&mut self, top: &Path) {
        while let Some((path, _)) = self.files.range(top.to_owned()..).next()
            && path.starts_with(top)
        {
            self.files.remove(&path.clone());
        }
    }

    #[must_use]
    pub fn finish(self) -> Inventory {
        let mut inventory = Inventory::default();
        for (path, content) in self.files {
            let path = format!("/{}", path.display());
            match content {
                Content::Packages(packages) => inventory.packages.extend(
                    packages.into_iter().map(|package| Package { path: path.clone(), ..package }),
                ),
                Content::OsRelease(text) if inventory.distro.is_empty() => {
                    let field = |key| {
                        manifests::field(&text, key)
                            .unwrap_or_default()
                            .trim_matches(['"', '\''])
                            .to_owned()
                    };
                    (inventory.distro, inventory.release) = (field("ID="), field("VERSION_ID="));
                }
                Content::OsRelease(_) => {}
                Content::Unreadable => inventory.unreadable.push(path),
            }
        }
        inventory.packages.sort();
        inventory.packages.dedup();
        inventory
    }
}

fn relative(path: &Path) -> PathBuf {
    path.components().filter(|part| matches!(part, Component::Normal(_))).collect()
}

fn read(path: &Path, file: &mut impl Read) -> io::Result<Option<Content>> {
    let path = path.to_string_lossy();
    let ends = |ends: &[&str]| ends.iter().any(|end| path.ends_with(end));
    let mut bytes = Vec::new();
    file.by_ref().take(4).read_to_end(&mut bytes)?;
    let parse: fn(&[u8]) -> Content = if OS_RELEASE.contains(&&*path) {
        |bytes| Content::OsRelease(String::from_utf8_lossy(bytes).into_owned())
    } else if path == "var/lib/dpkg/status" || path.starts_with("var/lib/dpkg/status.d/") {
        |bytes| Content::Packages(manifests::paragraphs(bytes, manifests::dpkg))
    } else if ends(&["lib/apk/db/installed"]) {
        |bytes| Content::Packages(manifests::paragraphs(bytes, manifests::apk))
    } else if ends(&["/rpm/rpmdb.sqlite"]) {
        |bytes| rpm::packages(bytes).map_or(Content::Unreadable, Content::Packages)
    } else if ends(&["/rpm/Packages", "/rpm/Packages.db", "/rpm/rpmdb.sqlite-wal"])
        && !bytes.is_empty()
    {
        return Ok(Some(Content::Unreadable));
    } else if ends(&[".dist-info/METADATA", ".egg-info/PKG-INFO", ".egg-info"]) {
        |bytes| Content::Packages(Vec::from_iter(manifests::python(bytes)))
    } else if path == "package.json" || ends(&["/package.json"]) {
        |bytes| Content::Packages(Vec::from_iter(manifests::npm(bytes)))
    } else if bytes == b"\x7fELF" {
        |bytes| Content::Packages(binaries::packages(bytes).unwrap_or_default())
    } else {
        return Ok(None);
    };
    let length = file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(Some(if length as u64 == FILE_BYTES_MAX { Content::Unreadable } else { parse(&bytes) }))
}
