//! An operator's additions to an image: modules by name, and directories with files, firmware and
//! modules built out of tree.

use crate::{
    BuildOptions, Error, Result,
    cpio::Archive,
    modinfo::{ModInfo, SIGNATURE_MAGIC, canonical},
    modules::Tree,
    roots,
};
use compact::{BTreeMap, BTreeSet};
use netboot::{additions, bootdir};
use std::{
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

/// More files are refused; a wrong directory was probably given.
const FILES_MAX: usize = 4096;
/// More is refused, because the image must fit into one slot of a boot partition.
const BYTES_MAX: u64 = 200 << 20;
/// A machine mounts other file systems here, which would hide added files.
const MOUNT_POINTS: [&str; 6] = ["dev", "proc", "run", "sys", "tmp", "var/lib/quelea"];
/// Files and directories that a later step of the build, or of the boot, writes.
const RESERVED: [&str; 6] = [
    "etc/quelea",
    "kernel",
    "lib/firmware/index",
    roots::BUNDLE,
    bootdir::ADDITIONS,
    abi::boot::ENCRYPTION_DIR,
];
const TAKEN: &str = "the image needs this path for its own files; remove it, or use another path";

#[derive(Debug, Clone, Default)]
pub(crate) struct Additions {
    /// The canonical names of the kernel's modules that are asked for.
    names: BTreeSet<String>,
    /// The file of each module built out of tree, by canonical name.
    out_of_tree: BTreeMap<String, (PathBuf, ModInfo)>,
    /// Regular files and symbolic links, by their paths in the image.
    files: BTreeMap<String, PathBuf>,
    bytes: u64,
}

impl Additions {
    /// Lists the directories of the options.
    ///
    /// # Errors
    /// [`Error::BadAddition`], [`Error::BadModule`], [`Error::Io`].
    pub(crate) fn read(options: &BuildOptions) -> Result<Self> {
        let names = options.modules.iter().map(|name| canonical(name)).collect();
        let mut all = Self { names, ..Self::default() };
        for dir in &options.added_dirs {
            if !dir.is_dir() {
                return Err(bad(dir, "not a directory; give one that is laid out like /"));
            }
            let before = all.len();
            all.walk(dir, "")?;
            if all.len() == before {
                return Err(bad(dir, "the directory has no files; fill it, or leave it out"));
            }
        }
        Ok(all)
    }

    fn len(&self) -> usize {
        self.files.len() + self.out_of_tree.len()
    }

    /// It follows no links, so the longest path of the build machine ends the recursion.
    fn walk(&mut self, dir: &Path, prefix: &str) -> Result<()> {
        for entry in std::fs::read_dir(dir).map_err(Error::io("list", dir))? {
            let source = entry.map_err(Error::io("list", dir))?.path();
            let name = source.file_name().and_then(|name| name.to_str());
            let name = name.filter(|name| !name.contains(char::is_control));
            let name =
                name.ok_or_else(|| bad(&source, "the name is not plain UTF-8; rename it"))?;
            let meta = source.symlink_metadata().map_err(Error::io("stat", &source))?;
            if meta.is_dir() {
                self.walk(&source, &format!("{prefix}{name}/"))?;
                continue;
            }
            if !meta.is_file() && !meta.is_symlink() {
                return Err(bad(&source, "only files and symbolic links can be added; remove it"));
            }
            self.bytes += meta.len();
            if self.bytes > BYTES_MAX || self.len() >= FILES_MAX {
                let what = "the additions exceed 200 MiB or 4,096 files; keep only what the \
                            machines need, and put programs into container images";
                return Err(bad(&source, what));
            }
            match name.rsplit_once(".ko").map(|(_, suffix)| suffix) {
                Some("" | ".xz") => self.insert_module(&source)?,
                Some(".zst" | ".gz") => {
                    return Err(bad(&source, "only .ko and .ko.xz are supported; decompress it"));
                }
                _ => self.insert_file(&format!("{prefix}{name}"), &source)?,
            }
        }
        Ok(())
    }

    fn insert_module(&mut self, source: &Path) -> Result<()> {
        let info = ModInfo::of_file(source)?;
        let is_word = info.name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if info.name.is_empty() || !is_word {
            return Err(Error::BadModule { path: source.into(), what: "it has no valid name" });
        }
        match self.out_of_tree.insert(info.name.clone(), (source.into(), info)) {
            Some(_) => Err(bad(source, "another added file is the same module; keep only one")),
            None => Ok(()),
        }
    }

    fn insert_file(&mut self, path: &str, source: &Path) -> Result<()> {
        // Debian's packages have these below /usr, but the image has no merged /usr.
        let is_moved =
            |rest: &&str| is_below(rest, "lib/firmware") || is_below(rest, "lib/modules");
        let path = path.strip_prefix("usr/").filter(is_moved).unwrap_or(path);
        // `make modules_install` leaves an index there, which the image's own replaces.
        if is_below(path, "lib/modules") {
            return Ok(());
        }
        if MOUNT_POINTS.iter().any(|dir| is_below(path, dir)) {
            let what = "a machine mounts a file system over this path; use one below /etc or /usr";
            return Err(bad(source, what));
        }
        let mut reserved = RESERVED.iter().map(|it| it.trim_start_matches('/'));
        if reserved.any(|it| is_below(path, it) || is_below(it, path)) {
            return Err(bad(source, TAKEN));
        }
        match self.files.insert(path.to_owned(), source.into()) {
            Some(_) => Err(bad(source, "another added file has the same path; keep only one")),
            None => Ok(()),
        }
    }

    /// Puts the modules built out of tree among the kernel's, and checks that all can be loaded.
    ///
    /// # Errors
    /// [`Error::UnknownModule`], [`Error::NoDependency`]; as [`Tree::insert`].
    pub(crate) fn extend(&self, tree: &mut Tree, release: &str) -> Result<()> {
        for (file, info) in self.out_of_tree.values() {
            tree.insert(file, info)?;
        }
        for (file, info) in self.out_of_tree.values() {
            if let Some(needs) = info.depends.iter().find(|name| !tree.has(name)) {
                return Err(Error::NoDependency { path: file.clone(), needs: needs.clone() });
            }
        }
        match self.names.iter().find(|name| !tree.has(name)) {
            Some(name) => {
                Err(Error::UnknownModule { module: name.clone(), release: release.into() })
            }
            None => Ok(()),
        }
    }

    /// Copies the files. Their modes depend on no umask, and let every pod read them.
    ///
    /// # Errors
    /// [`Error::BadAddition`] if the archive has one of the paths; [`Error::Io`].
    pub(crate) fn add_files(&self, archive: &mut Archive) -> Result<()> {
        for (path, source) in &self.files {
            if archive.paths().any(|other| other == path) {
                return Err(bad(source, TAKEN));
            }
            let meta = source.symlink_metadata().map_err(Error::io("stat", source))?;
            if meta.is_symlink() {
                let target = source.read_link().map_err(Error::io("read", source))?;
                archive.symlink(path, &target.to_string_lossy())?;
            } else {
                let is_program = meta.permissions().mode() & 0o100 != 0;
                archive.file_from(path, if is_program { 0o755 } else { 0o644 }, source)?;
            }
        }
        Ok(())
    }

    /// The names of all added modules, without their dependencies.
    pub(crate) fn modules(&self) -> impl Iterator<Item = &str> {
        let in_tree = self.names.iter().filter(|name| !self.is_out_of_tree(name));
        in_tree.chain(self.out_of_tree.keys()).map(String::as_str)
    }

    pub(crate) fn is_out_of_tree(&self, name: &str) -> bool {
        self.out_of_tree.contains_key(name)
    }

    pub(crate) fn has_file(&self, path: &str) -> bool {
        self.files.contains_key(path)
    }

    /// The modules built out of tree that have no signature.
    pub(crate) fn unsigned_modules(&self) -> impl Iterator<Item = &str> {
        let is_signed =
            |file| crate::modinfo::unpacked(file).is_ok_and(|it| it.ends_with(SIGNATURE_MAGIC));
        let unsigned = self.out_of_tree.iter().filter(move |(_, (file, _))| !is_signed(file));
        unsigned.map(|(name, _)| name.as_str())
    }

    /// The modules and files, as a manifest lists them.
    pub(crate) fn entries(&self) -> impl Iterator<Item = String> {
        let files = self.files.keys().map(|path| additions::file(path));
        self.modules().map(additions::module).chain(files)
    }
}

/// Whether `path` is `dir`, or inside it.
fn is_below(path: &str, dir: &str) -> bool {
    Path::new(path).starts_with(dir)
}

fn bad(path: &Path, what: &'static str) -> Error {
    Error::BadAddition { path: path.into(), what }
}
