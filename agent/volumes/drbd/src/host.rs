//! Whether this machine can hold copies, and the loading of its drivers.

use std::ops::Range;
use std::path::Path;
use std::{fs, io};

use replication::CopyObstacle;

use crate::netlink;

const MODULES: [&str; 2] = ["drbd", "dm_crypt"];
/// DRBD runs this program for fencing and at other events, and goes on if it cannot. The agent
/// does that work, and an installed `drbdadm` would refuse resources that it does not know.
const NO_HELPER: &str = "/dev/null";
const HELPER_SETTING: &str = "/sys/module/drbd/parameters/usermode_helper";

/// Checks the machine below `root` without loading anything. `minors` are those of the agent.
///
/// # Errors
/// The first obstacle.
pub fn check_host(root: &Path, minors: Range<u16>) -> Result<(), CopyObstacle> {
    let release = fs::read_to_string(root.join("proc/sys/kernel/osrelease")).unwrap_or_default();
    let modules = root.join("lib/modules").join(release.trim());
    for module in MODULES.into_iter().filter(|name| !root.join("sys/module").join(name).exists()) {
        let file = format!("/{}.ko", module.replace('_', "-"));
        let lists = |list: &str| {
            let lines = fs::File::open(modules.join(list)).map(io::BufReader::new);
            lines.is_ok_and(|lines| {
                io::BufRead::lines(lines).map_while(Result::ok).any(|line| line.contains(&file))
            })
        };
        if !lists("modules.dep") && !lists("modules.builtin") {
            return Err(CopyObstacle::NoModule);
        }
    }
    let devices = fs::read_dir(root.join("sys/block")).into_iter().flatten().flatten();
    let is_foreign = |name: String| {
        let minor = name.strip_prefix("drbd").map(str::parse);
        minor.is_some_and(|minor| !minor.is_ok_and(|minor| minors.contains(&minor)))
    };
    if devices.filter_map(|own| own.file_name().into_string().ok()).any(is_foreign) {
        return Err(CopyObstacle::InUse);
    }
    match fs::read_to_string(root.join("sys/module/drbd/version")) {
        Ok(version) if !version.starts_with("8.4") => Err(CopyObstacle::OtherVersion),
        _ => Ok(()),
    }
}

/// Loads the drivers, and returns the number of DRBD's netlink family.
pub(crate) fn load() -> io::Result<u16> {
    blockdev::load_modules(&MODULES)?;
    // Without these the kernel takes a slower cipher, or has its own.
    blockdev::load_modules(&["xts", "aesni_intel"])?;
    let family = netlink::family()?;
    fs::write(HELPER_SETTING, NO_HELPER)?;
    Ok(family)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_needs_the_modules_and_no_resources_of_its_own() {
        let root = scratch::temp_dir("drbd-host");
        let write = |path: &str, text: &str| {
            fs::create_dir_all(root.join(path).parent().unwrap()).unwrap();
            fs::write(root.join(path), text).unwrap();
            check_host(&root, 7500..7564)
        };
        assert_eq!(write("proc/sys/kernel/osrelease", "6.12\n"), Err(CopyObstacle::NoModule));
        let line = "kernel/drivers/block/drbd/drbd.ko.xz: kernel/lib/lru_cache.ko.xz\n";
        assert_eq!(write("lib/modules/6.12/modules.dep", line), Err(CopyObstacle::NoModule));
        assert_eq!(write("lib/modules/6.12/modules.builtin", "drivers/md/dm-crypt.ko\n"), Ok(()));
        assert_eq!(write("sys/block/drbd7500/size", "0"), Ok(()));
        assert_eq!(write("sys/module/drbd/version", "9.2.8"), Err(CopyObstacle::OtherVersion));
        assert_eq!(write("sys/block/drbd0/size", "0"), Err(CopyObstacle::InUse));
        fs::remove_dir_all(root).unwrap();
    }
}
