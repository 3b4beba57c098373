//! What systemd needs as a container's PID 1 (<https://systemd.io/CONTAINER_INTERFACE>).

use std::os::fd::AsRawFd as _;

use rustix::fs::{Mode, OFlags};

use super::mounts::{RESOLVE, openat2};
use crate::pod::{ContainerSpec, Root, Tmpfs};

/// SIGRTMIN+3, which halts the system. SIGTERM would only make systemd execute itself again.
pub(crate) const STOP_SIGNAL: i32 = 37;
/// systemd fails unless it finds these mounted, or may mount them.
const IN_MEMORY: [(&str, u32); 3] = [("/run", 0o755), ("/run/lock", 0o1777), ("/tmp", 0o1777)];

/// Whether the program is systemd, also by a link such as `/sbin/init`. The stop signal reveals an
/// image that starts it from a script.
pub(crate) fn is_program(spec: &ContainerSpec) -> bool {
    let program = spec.argv.first().map_or("", String::as_str);
    let link_target = || {
        let Root::Mounted { path, .. } = &spec.root else { return None };
        let (root, flags) = (std::fs::File::open(path).ok()?, OFlags::PATH | OFlags::CLOEXEC);
        let file = openat2(root, "sbin/init", flags, Mode::empty(), RESOLVE).ok()?;
        std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
    };
    match program.rsplit('/').next() {
        Some("systemd") => true,
        Some("init") if link_target().is_some_and(|path| path.ends_with("systemd")) => true,
        _ => spec.stop.signal == STOP_SIGNAL,
    }
}

/// Adds the mounts and the variable that it expects, unless the spec has them.
pub(crate) fn complete(spec: &mut ContainerSpec) {
    // The journal takes a tenth of this. It is the default of a tmpfs, within the memory limit.
    let machine = rustix::system::sysinfo();
    let total_bytes = u64::from(machine.mem_unit).saturating_mul(machine.totalram as u64);
    let size_bytes = spec.resources.memory_max_bytes.unwrap_or(u64::MAX).min(total_bytes) / 2;
    for (target, mode) in IN_MEMORY {
        let is_mounted = spec.tmpfs.iter().any(|it| it.target == target)
            || spec.volumes.iter().any(|it| it.target == target)
            || spec.binds.iter().any(|it| it.target == target);
        if !is_mounted {
            spec.tmpfs.push(Tmpfs { target: target.into(), size_bytes, mode });
        }
    }
    if spec.env.iter().all(|(name, _)| name != "container") {
        spec.env.push(("container".into(), "quelea".into()));
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn init_is_systemd_if_its_link_within_the_image_leads_there() {
        let root = scratch::temp_dir("init-link");
        fs::create_dir_all(root.join("usr/sbin")).expect("mkdir");
        symlink("usr/sbin", root.join("sbin")).expect("link");
        let spec = ContainerSpec::new("c", &root, ["/sbin/init"]);
        for (program, is_systemd) in [("systemd", true), ("runit", false)] {
            fs::write(root.join("usr").join(program), "").expect("write");
            symlink(format!("/usr/{program}"), root.join("sbin/init")).expect("link");
            assert_eq!(is_program(&spec), is_systemd, "{program}");
            fs::remove_file(root.join("sbin/init")).expect("remove");
        }
        fs::remove_dir_all(root).expect("clean up");
    }
}
