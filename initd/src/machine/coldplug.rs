//! Coldplug: loads the modules for the devices present at boot, and those that every node needs.

use super::{
    console::log,
    missing,
    modules::{Index, Load, canonical},
};
use compact::{BTreeSet, Sort as _};
use rustix::{
    fs::{Mode, OFlags},
    io::Errno,
};
use std::{
    ffi::CString,
    path::{Path, PathBuf},
    time::Instant,
};

/// A new driver may expose a bus with more devices, so the scan is repeated. USB hubs nest at most
/// five deep.
const ROUNDS_MAX: usize = 8;
/// The locations of devices that are on no bus.
const ELSEWHERE: [&str; 2] = ["/sys/devices/system/cpu", "/sys/class/dmi/id"];
/// The most devices scanned in one round; further ones wait for a uevent.
const DEVICES_MAX: usize = 16_384;
/// `MODULE_INIT_COMPRESSED_FILE` of finit_module(2): the kernel decompresses.
const COMPRESSED_FILE: i32 = 4;

/// The running kernel's module index, and the modules loaded through it.
#[derive(Debug)]
pub(crate) struct Coldplug {
    dir: PathBuf,
    index: Index,
    loaded: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Report {
    pub(crate) loaded: usize,
    /// Hard dependencies or drivers that failed to load.
    pub(crate) failed: usize,
    pub(crate) took_ms: u64,
}

impl Report {
    fn took(mut self, start: Instant) -> Self {
        self.took_ms = u64::try_from(start.elapsed().as_millis()).unwrap_or(u64::MAX);
        self
    }

    pub(super) fn and(self, other: &Self) -> Self {
        Self {
            loaded: self.loaded + other.loaded,
            failed: self.failed + other.failed,
            took_ms: self.took_ms + other.took_ms,
        }
    }
}

impl Coldplug {
    /// Reads the running kernel's module index. Without an index, nothing is loaded.
    #[must_use]
    pub(crate) fn open() -> Self {
        let release = rustix::system::uname().release().to_string_lossy().into_owned();
        let dir = Path::new("/lib/modules").join(release);
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
        let index =
            Index::parse(&read("modules.dep"), &read("modules.alias"), &read("modules.softdep"));
        Self { dir, index, loaded: BTreeSet::new() }
    }

    /// Loads network drivers first, so that DHCP can run while the rest is loaded.
    pub(super) fn run_network(&mut self) -> Report {
        if self.index.is_empty() {
            log!(
                "coldplug: {} has no modules.dep: no kernel modules are loaded",
                self.dir.display()
            );
        }
        let start = Instant::now();
        let mut report = Report::default();
        self.load_devices(|alias| missing::class(alias) == Some(missing::NETWORK), &mut report);
        report.took(start)
    }

    /// Loads the modules listed in `/etc/modules-load.d`, then device drivers until no new devices
    /// appear. Reports devices that have no driver.
    pub(crate) fn run(&mut self) -> Report {
        let report = self.run_quietly();
        self.report_missing(|_| true);
        report
    }

    /// Like [`Coldplug::run`], without reporting missing drivers.
    pub(super) fn run_quietly(&mut self) -> Report {
        let start = Instant::now();
        let mut report = Report::default();
        for name in configured_modules() {
            self.load(&name, &mut report);
        }
        self.load_devices(|_| true, &mut report);
        report.took(start)
    }

    /// Loads drivers for the aliases that `meant` selects, until no new devices appear.
    fn load_devices(&mut self, selects: impl Fn(&str) -> bool, report: &mut Report) {
        let mut seen = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            let before = report.loaded;
            for alias in aliases(Path::new("/sys/bus"), &ELSEWHERE) {
                if !selects(&alias) || seen.contains(&alias) {
                    continue;
                }
                let names: Vec<String> =
                    self.index.matching(&alias).into_iter().map(str::to_owned).collect();
                for name in names {
                    self.load(&name, report);
                }
                seen.insert(alias);
            }
            if report.loaded == before {
                break;
            }
        }
    }

    /// Loads one module by name or alias, with its dependencies, like modprobe(8).
    pub(crate) fn modprobe(&mut self, alias: &str) -> Report {
        let mut report = Report::default();
        let names: Vec<String> =
            self.index.matching(alias).into_iter().map(str::to_owned).collect();
        for name in names {
            self.load(&name, &mut report);
        }
        report
    }

    /// Prints a line for each relevant device without driver or module whose alias `concerns`
    /// selects.
    pub(super) fn report_missing(&self, selects: impl Fn(&str) -> bool) {
        let missing: Vec<_> =
            missing::find(&self.index).into_iter().filter(|one| selects(&one.alias)).collect();
        for one in missing.iter().take(missing::LINES_MAX) {
            log!("coldplug: no driver in this image for {one}; {}", self.advice(&one.alias));
        }
        let more = missing.len().saturating_sub(missing::LINES_MAX);
        if more > 0 {
            log!(
                "coldplug: no driver in this image for {more} more devices; this node cannot \
                 use them"
            );
        }
    }

    /// How to get a driver for a device. `modules.absent` has the aliases of the kernel's drivers
    /// that the image leaves out.
    fn advice(&self, alias: &str) -> String {
        let absent = std::fs::read_to_string(self.dir.join("modules.absent")).unwrap_or_default();
        advice(&absent, alias)
    }

    /// Network devices without a driver, to explain a missing network.
    pub(super) fn missing_network(&self) -> Vec<String> {
        let missing = missing::find(&self.index).into_iter();
        missing.filter(|one| one.class == missing::NETWORK).map(|one| one.to_string()).collect()
    }

    fn load(&mut self, name: &str, report: &mut Report) {
        for load in self.index.plan(name, &mut self.loaded) {
            match self.insert(&load) {
                Ok(()) => report.loaded += 1,
                // The module is already loaded, or the hardware of a soft dependency is absent.
                Err(Errno::EXIST) => {}
                Err(_) if load.soft => {}
                // The modules that depend on it would lack its symbols.
                Err(Errno::NODEV) => break,
                Err(Errno::PERM) if super::read("/proc/cmdline").contains("module_blacklist=") => {
                    break;
                }
                Err(e) => {
                    report.failed += 1;
                    log!("coldplug: {}: {e}", load.path);
                }
            }
        }
    }

    fn insert(&self, load: &Load) -> Result<(), Errno> {
        // The kernel would read and decompress the file before noticing that the module is loaded.
        if Path::new("/sys/module").join(&load.name).exists() {
            return Err(Errno::EXIST);
        }
        let path = self.dir.join(&load.path);
        let fd = rustix::fs::open(&path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        let flags = if load.path.ends_with(".ko") { 0 } else { COMPRESSED_FILE };
        let parameters = parameters(&load.name, &super::read("/proc/cmdline"));
        rustix::system::finit_module(fd, &CString::new(parameters).unwrap_or_default(), flags)
    }
}

fn advice(absent: &str, alias: &str) -> String {
    let index = Index::parse("", absent, "");
    let module = index.matching(alias).first().copied().unwrap_or("NAME");
    format!("add one with `quelea boot build --module {module}`")
}

/// The `KEY=VALUE` of each `MODULE.KEY=VALUE` on the kernel command line, as modprobe(8) has it.
fn parameters(module: &str, cmdline: &str) -> String {
    // Or the driver would create a bond0 of its own.
    let defaults = (module == "bonding").then_some("max_bonds=0");
    let words = cmdline.split_ascii_whitespace().filter_map(|word| word.split_once('.'));
    let given = words.filter(|(name, _)| canonical(name) == module).map(|(_, rest)| rest);
    Vec::from_iter(defaults.into_iter().chain(given)).join(" ")
}

/// The devices that matter to a node and have no driver, each with the reason.
#[must_use]
pub fn unusable_devices() -> Vec<(String, String)> {
    let coldplug = Coldplug::open();
    let explain = |device: missing::DriverlessDevice| {
        let reason = match coldplug.index.matching(&device.alias).first() {
            Some(module) => {
                format!("the driver {module} has not started it; see `quelea node console`")
            }
            None => {
                format!("the boot image has no driver for it; {}", coldplug.advice(&device.alias))
            }
        };
        (device.to_string(), reason)
    };
    missing::unbound().into_iter().map(explain).collect()
}

/// Names in `/etc/modules-load.d/*.conf`, in file and line order (modules-load.d(5)).
fn configured_modules() -> Vec<String> {
    let mut files: Vec<PathBuf> = std::fs::read_dir("/etc/modules-load.d")
        .map(|entries| entries.filter_map(|e| Some(e.ok()?.path())).collect())
        .unwrap_or_default();
    files.stable_sort();
    let texts = files.iter().filter_map(|path| std::fs::read_to_string(path).ok());
    texts
        .flat_map(|text| text.lines().map(str::trim).map(str::to_owned).collect::<Vec<_>>())
        .filter(|line| !line.is_empty() && !line.starts_with(['#', ';']))
        .collect()
}

/// The modaliases of the devices on all buses, and of those in `elsewhere`. The buses list every
/// device that can have a module. `/sys/devices` has ten times as many directories, and the kernel
/// instantiates each one that is visited.
fn aliases(buses: &Path, elsewhere: &[&str]) -> BTreeSet<String> {
    let entries = |dir: PathBuf| {
        let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).collect::<Vec<_>>()
    };
    let on_buses =
        entries(buses.to_path_buf()).into_iter().flat_map(|bus| entries(bus.join("devices")));
    on_buses
        .take(DEVICES_MAX)
        .chain(elsewhere.iter().map(PathBuf::from))
        .filter_map(|device| std::fs::read_to_string(device.join("modalias")).ok())
        .map(|alias| alias.trim().to_owned())
        .filter(|alias| !alias.is_empty())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_module_that_the_image_leaves_out() {
        let absent = "alias pci:v00001022d00002000sv*sd*bc*sc*i* pcnet32\n";
        let known = advice(absent, "pci:v00001022d00002000sv00000000sd00000000bc02sc00i00");
        assert_eq!(known, "add one with `quelea boot build --module pcnet32`");
        assert!(advice(absent, "pci:v00001234d00000001").ends_with("--module NAME`"));
    }

    #[test]
    fn a_module_gets_its_own_parameters() {
        let cmdline =
            "quiet ixgbe.allow_unsupported_sfp=1 nvme-core.multipath=N ixgbe.x=1.5 a=b.c\n";
        assert_eq!(parameters("ixgbe", cmdline), "allow_unsupported_sfp=1 x=1.5");
        assert_eq!(parameters("nvme_core", cmdline), "multipath=N");
        assert_eq!(parameters("nvme", cmdline), "");
    }

    #[test]
    fn devices_of_all_buses_are_named_once() {
        let dir = std::env::temp_dir().join(format!("quelea-aliases-{}", std::process::id()));
        let device = |path: &str, alias: Option<&str>| {
            let path = dir.join(path);
            std::fs::create_dir_all(&path).expect("device");
            if let Some(alias) = alias {
                std::fs::write(path.join("modalias"), alias).expect("modalias");
            }
        };
        device("bus/pci/devices/0000:00:01.0", Some("pci:v1\n"));
        device("bus/pci/devices/0000:00:02.0", Some("pci:v1\n"));
        device("bus/virtio/devices/virtio0", Some("virtio:d1\n"));
        device("bus/memory/devices/memory0", None);
        device("bus/cpu/devices/cpu0", Some("\n"));
        device("dmi", Some("dmi:x y\n"));
        let dmi = dir.join("dmi");
        let found = aliases(&dir.join("bus"), &[dmi.to_str().expect("path"), "/nonexistent"]);
        assert_eq!(found.into_iter().collect::<Vec<_>>(), ["dmi:x y", "pci:v1", "virtio:d1"]);
        std::fs::remove_dir_all(&dir).expect("remove");
    }
}
