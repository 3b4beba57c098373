//! The node's countable devices, found through the Container Device Interface (CDI).
//!
//! Vendor tools (`nvidia-ctk`, `amd-ctk`, Intel's generator) write JSON or YAML specs. A spec has a
//! kind (`nvidia.com/gpu`), named devices with the edits that a container needs to use each, and
//! edits common to all of them. Names are not physical devices: one GPU is listed as `0`, under its
//! UUID and within `all`. The [`Inventory`] reduces the names to devices that can be counted.
//!
//! Only [`Inventory::load`] touches the file system.

mod spec;
#[cfg(test)]
mod tests;
mod yaml;

use std::fs;
use std::io;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use compact::{BTreeMap, BTreeSet};
use containers::pod::{Device as DeviceNode, Edits, HookStage};

/// The standard spec directories. A device defined in both comes from the second.
pub const DIRECTORIES: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// A larger file is reported as a problem. NVIDIA's spec for eight GPUs has about 40 KiB.
const FILE_BYTES_MAX: usize = 1 << 20;
/// Further files of a directory, in the order of their names, are reported as a problem.
const FILES_MAX: usize = 256;
/// By convention, the name for all devices of a kind together.
const ALL: &str = "all";

/// The devices that this node can give to containers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The usable devices of each kind, in the order of their specs. No list is empty.
    pub kinds: BTreeMap<String, Vec<Device>>,
    /// One line for each file that was skipped and each device that is not usable.
    pub problems: Vec<String>,
}

/// One physical device, or one partition of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Device {
    /// The first name that its spec gives it, without the kind: `0`.
    pub name: String,
    /// Its other names, such as a UUID.
    pub aliases: Vec<String>,
    /// The edits of its spec as a whole, shared with the spec's other devices.
    common: Arc<Edits>,
    edits: Arc<Edits>,
}

/// A device that the inventory does not have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("device {name} is not available on this node")]
pub struct UnknownDevice {
    /// The qualified name.
    pub name: String,
}

/// A spec file and the position of its directory in the search list.
struct SpecFile {
    path: PathBuf,
    priority: usize,
    text: io::Result<String>,
}

/// The file at a path on the host.
struct HostFile {
    /// The path without symbolic links.
    real_path: PathBuf,
    is_device: bool,
}

/// Looks up a path on the host; `None` means that it does not exist.
type Lookup<'a> = &'a dyn Fn(&Path) -> Option<HostFile>;

/// One name in one spec.
#[derive(Clone)]
struct Entry {
    name: String,
    file: usize,
    common: Arc<Edits>,
    edits: Edits,
    /// The real paths of its own device nodes, which identify the hardware.
    nodes: BTreeSet<PathBuf>,
}

impl Inventory {
    /// Reads the `*.json` and `*.yaml` files of `directories`; later directories override earlier
    /// ones, name by name. A missing directory is not a problem.
    pub fn load(directories: &[impl AsRef<Path>]) -> Self {
        let mut files = Vec::new();
        for (priority, directory) in directories.iter().enumerate() {
            read_directory(directory.as_ref(), priority, &mut files);
        }
        Self::build(&files, &|path| {
            let real_path = fs::canonicalize(path).ok()?;
            let kind = fs::metadata(&real_path).ok()?.file_type();
            Some(HostFile { real_path, is_device: kind.is_char_device() || kind.is_block_device() })
        })
    }

    /// Finds a device by a qualified name such as `nvidia.com/gpu=0`, or by an alias.
    pub fn find(&self, qualified_name: &str) -> Option<&Device> {
        let (kind, name) = qualified_name.split_once('=')?;
        let has_name = |d: &&Device| d.name == name || d.aliases.iter().any(|alias| alias == name);
        self.kinds.get(kind)?.iter().find(has_name)
    }

    /// The edits for a container with these devices, in the order in which to apply them. The
    /// common edits of a spec appear once, before its first device.
    ///
    /// # Errors
    /// The first device that the inventory does not have.
    pub fn resolve(&self, qualified_names: &[String]) -> Result<Vec<Arc<Edits>>, UnknownDevice> {
        let mut list: Vec<Arc<Edits>> = Vec::new();
        for name in qualified_names {
            let missing = || UnknownDevice { name: name.clone() };
            let device = self.find(name).ok_or_else(missing)?;
            for edits in [&device.common, &device.edits] {
                if !list.iter().any(|other| Arc::ptr_eq(other, edits)) {
                    list.push(edits.clone());
                }
            }
        }
        Ok(list)
    }

    fn build(files: &[SpecFile], host: Lookup<'_>) -> Self {
        let mut inventory = Self::default();
        let mut kinds: BTreeMap<String, Vec<Entry>> = BTreeMap::new();
        for (index, file) in files.iter().enumerate() {
            let is_json = file.path.extension().is_some_and(|extension| extension == "json");
            let path = file.path.display();
            let spec = match file.text.as_ref().map(|text| spec::parse(text, is_json)) {
                Ok(Ok(spec)) => spec,
                Ok(Err(error)) => {
                    inventory.problems.push(format!("{path}: CDI spec ignored: {error}"));
                    continue;
                }
                Err(error) => {
                    inventory.problems.push(format!("{path}: cannot read CDI specs: {error}"));
                    continue;
                }
            };
            let common = Arc::new(mounts_to_nodes(spec.common, host));
            let entries = kinds.entry(spec.kind).or_default();
            for (name, edits) in spec.devices {
                let edits = mounts_to_nodes(edits, host);
                let real_path = |node: &DeviceNode| {
                    host(&node.source).map_or_else(|| node.source.clone(), |file| file.real_path)
                };
                let nodes = edits.devices.iter().map(real_path).collect();
                entries.push(Entry { name, file: index, common: common.clone(), edits, nodes });
            }
        }
        for (kind, entries) in kinds {
            let entries = inventory.apply_overrides(&kind, entries, files);
            let mut devices = Vec::new();
            for (entry, aliases) in physical_devices(&entries) {
                let missing =
                    missing_file(&entry.common, host).or(missing_file(&entry.edits, host));
                if let Some(reason) = missing {
                    inventory.problems.push(format!(
                        "{}: device {kind}={} is not available to pods: {reason}; load the \
                         driver, or regenerate the CDI spec",
                        files[entry.file].path.display(),
                        entry.name,
                    ));
                    continue;
                }
                let (common, edits) = (entry.common.clone(), Arc::new(entry.edits.clone()));
                devices.push(Device { name: entry.name.clone(), aliases, common, edits });
            }
            if !devices.is_empty() {
                inventory.kinds.insert(kind, devices);
            }
        }
        inventory
    }

    /// Keeps each name from its last directory only, and puts that directory's entries first. A
    /// name that two files of that directory define is dropped.
    fn apply_overrides(&mut self, kind: &str, all: Vec<Entry>, files: &[SpecFile]) -> Vec<Entry> {
        let mut entries = Vec::new();
        for priority in (0..=files.last().map_or(0, |file| file.priority)).rev() {
            entries.extend(all.iter().filter(|entry| files[entry.file].priority == priority));
        }
        entries.retain(|entry| {
            let own = &files[entry.file];
            // Files are listed by priority, so the last rival has the highest.
            let is_rival = |other: &&Entry| other.name == entry.name && other.file != entry.file;
            let Some(index) = all.iter().rfind(is_rival).map(|other| other.file) else {
                return true;
            };
            let rival = &files[index];
            if rival.priority == own.priority && index > entry.file {
                self.problems.push(format!(
                    "{}: device {kind}={} is not available to pods: it is also defined in {}; \
                     remove one of the files",
                    own.path.display(),
                    entry.name,
                    rival.path.display(),
                ));
            }
            rival.priority < own.priority
        });
        entries.into_iter().cloned().collect()
    }
}

/// Reduces the names of one kind to physical devices, each with its aliases.
///
/// Names with the same nodes are one device. A name that covers two or more other devices is a
/// group, and is dropped. So is a device whose nodes all belong to others as well, such as a GPU
/// that is listed beside its partitions. A node that all devices share (AMD's `/dev/kfd`) does not
/// merge them.
fn physical_devices(entries: &[Entry]) -> Vec<(&Entry, Vec<String>)> {
    let mut distinct: Vec<(&Entry, Vec<String>)> = Vec::new();
    // Some machines (WSL, Jetson) have no other name than `all`; it is then their one device.
    for entry in entries.iter().filter(|entry| entry.name != ALL || entries.len() == 1) {
        let is_same = |other: &Entry| {
            other.nodes == entry.nodes && (!entry.nodes.is_empty() || other.edits == entry.edits)
        };
        match distinct.iter_mut().find(|(other, _)| is_same(other)) {
            Some((_, aliases)) => aliases.push(entry.name.clone()),
            None => distinct.push((entry, Vec::new())),
        }
    }
    let node_sets = |devices: &[(&Entry, _)]| -> Vec<BTreeSet<PathBuf>> {
        devices.iter().map(|(e, _)| e.nodes.clone()).filter(|nodes| !nodes.is_empty()).collect()
    };
    let sets = node_sets(&distinct);
    // Each set is a subset of itself, and each node is in its own device's set.
    distinct.retain(|(entry, _)| sets.iter().filter(|set| set.is_subset(&entry.nodes)).count() < 3);
    let sets = node_sets(&distinct);
    let is_exclusive = |node: &PathBuf| sets.iter().filter(|set| set.contains(node)).count() == 1;
    distinct.retain(|(entry, _)| entry.nodes.is_empty() || entry.nodes.iter().any(is_exclusive));
    distinct
}

/// Turns bind mounts of device nodes into device nodes, because bind mounts are `nodev`. Intel's
/// specs mount the links in `/dev/dri/by-path`.
fn mounts_to_nodes(mut edits: Edits, host: Lookup<'_>) -> Edits {
    edits.binds.retain(|bind| {
        let name = bind.target.strip_prefix("/dev/");
        let Some(name) = name.filter(|_| host(&bind.source).is_some_and(|file| file.is_device))
        else {
            return true;
        };
        // A read-only mount does not stop writes to a device either.
        let node = DeviceNode { name: name.into(), source: bind.source.clone(), read_only: false };
        edits.devices.push(node);
        false
    });
    edits
}

/// Describes the first host file that the edits need and that is not there.
fn missing_file(edits: &Edits, host: Lookup<'_>) -> Option<String> {
    for node in &edits.devices {
        match host(&node.source) {
            Some(HostFile { is_device: true, .. }) => {}
            Some(_) => return Some(format!("{} is not a device node", node.source.display())),
            None => return Some(format!("{} does not exist", node.source.display())),
        }
    }
    let on_host = edits.hooks.iter().filter(|hook| hook.stage != HookStage::StartContainer);
    let hooks = on_host.map(|hook| Path::new(&hook.path));
    let mut paths = edits.binds.iter().map(|bind| bind.source.as_path()).chain(hooks);
    paths.find(|path| host(path).is_none()).map(|p| format!("{} does not exist", p.display()))
}

fn read_directory(directory: &Path, priority: usize, files: &mut Vec<SpecFile>) {
    let mut add = |path: &Path, text| files.push(SpecFile { path: path.into(), priority, text });
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return,
        Err(error) => return add(directory, Err(error)),
    };
    let is_spec = |path: &PathBuf| path.extension().is_some_and(|e| e == "json" || e == "yaml");
    let paths: BTreeSet<PathBuf> = entries.flatten().map(|e| e.path()).filter(is_spec).collect();
    for path in paths.iter().take(FILES_MAX) {
        add(path, read_file(path));
    }
    if paths.len() > FILES_MAX {
        let error = format!("the directory has more than {FILES_MAX} CDI spec files");
        add(directory, Err(io::Error::other(error)));
    }
}

fn read_file(path: &Path) -> io::Result<String> {
    // Opening a FIFO would block.
    if !fs::metadata(path)?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    abi::file::read_text(path, FILE_BYTES_MAX)
}
