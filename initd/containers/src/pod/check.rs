//! Validates a pod spec without starting anything.

use super::{
    BINDS_MAX, CONTAINERS_MAX, Check, ContainerSpec, EDITS_MAX, Kind, MOUNTS_MAX, PodSpec, Probe,
    Resources, Root, STRINGS_MAX, Seccomp, VOLUMES_MAX, is_name,
};
use crate::error::{Error, Result};
use crate::seccomp;

/// A field and its problem.
type Violation = (&'static str, &'static str);

impl PodSpec {
    /// Validates the spec without starting anything.
    ///
    /// # Errors
    /// [`Error::Spec`] with the first field that cannot be run.
    pub fn check(&self) -> Result<()> {
        let bad = |field: String, why| Err(Error::Spec { field, why });
        if !is_name(&self.id) {
            return bad(
                "id".into(),
                "the name must match [A-Za-z0-9._-]{1,128} and not start with `.`",
            );
        }
        if !self.dir.is_absolute() {
            return bad("dir".into(), "the path must be absolute");
        }
        if self.hostname.is_empty() || self.hostname.len() > 64 || self.hostname.contains('\0') {
            return bad("hostname".into(), "the host name must have 1 to 64 bytes");
        }
        if self.containers.is_empty() || self.containers.len() > CONTAINERS_MAX {
            return bad("containers".into(), "a pod must have 1 to 16 containers");
        }
        if !self.containers.iter().any(|c| c.kind == Kind::Main) {
            return bad("containers".into(), "at least one container must have the role `main`");
        }
        if let Err((field, why)) = self.resources.check() {
            return bad(field.into(), why);
        }
        if self.volumes.len() > VOLUMES_MAX {
            return bad("volumes".into(), "a pod can have at most 64 volumes");
        }
        for (i, v) in self.volumes.iter().enumerate() {
            if !is_name(&v.name) || self.volumes.iter().take(i).any(|o| o.name == v.name) {
                return bad(
                    format!("volumes[{}]", v.name),
                    "the volume name is invalid or used twice",
                );
            }
            if v.size_bytes == 0 {
                return bad(
                    format!("volumes[{}].size_bytes", v.name),
                    "the size must be at least 1 byte",
                );
            }
        }
        for (i, c) in self.containers.iter().enumerate() {
            if self.containers.iter().take(i).any(|o| o.name == c.name) {
                return bad(format!("containers[{}]", c.name), "two containers have this name");
            }
            let known = |name: &str| self.volumes.iter().any(|v| v.name == name);
            if let Err((field, why)) = c.check(&known) {
                return bad(format!("containers[{}].{field}", c.name), why);
            }
        }
        Ok(())
    }
}

impl ContainerSpec {
    fn check(&self, is_volume: &dyn Fn(&str) -> bool) -> Result<(), Violation> {
        let nul = |s: &str| s.contains('\0');
        if !is_name(&self.name) {
            return Err((
                "name",
                "the name must match [A-Za-z0-9._-]{1,128} and not start with `.`",
            ));
        }
        match &self.root {
            Root::Mounted { path, .. } if !path.is_absolute() => {
                return Err(("root.path", "the path must be absolute"));
            }
            Root::Fresh { size_bytes: 0 } => {
                return Err(("root.size_bytes", "the size must be at least 1 byte"));
            }
            _ => {}
        }
        if self.argv.first().is_none_or(String::is_empty) {
            return Err(("argv", "the command is empty"));
        }
        if self.argv.len() > STRINGS_MAX || self.env.len() > STRINGS_MAX {
            return Err(("argv/env", "at most 4096 arguments and 4096 variables are allowed"));
        }
        if self.argv.iter().any(|a| nul(a)) {
            return Err(("argv", "arguments must not contain NUL bytes"));
        }
        if self.env.iter().any(|(k, v)| k.is_empty() || k.contains('=') || nul(k) || nul(v)) {
            return Err(("env", "a variable has an empty name, '=' in its name, or a NUL byte"));
        }
        if !(self.workdir.is_empty() || self.workdir.starts_with('/')) || nul(&self.workdir) {
            return Err(("workdir", "the path must be absolute"));
        }
        self.check_mounts(is_volume)?;
        let is_valid = |hook: &super::Hook| {
            let mut strings = hook.argv.iter().chain(&hook.env).chain([&hook.path]);
            hook.path.starts_with('/') && !strings.any(|text| nul(text))
        };
        if self.hooks.len() > EDITS_MAX || !self.hooks.iter().all(is_valid) {
            return Err((
                "hooks",
                "expected at most 240 hooks, with absolute paths and no NUL bytes",
            ));
        }
        if !(1..=64).contains(&self.stop.signal) {
            return Err(("stop.signal", "the stop signal must be a number from 1 to 64"));
        }
        if self.log.files == 0 || self.log.file_bytes < 4096 {
            return Err(("log", "the log limits must allow one file of 4096 bytes or more"));
        }
        if let Seccomp::Own { program, .. } = &self.seccomp
            && let Err(why) = seccomp::verify(program)
        {
            return Err(("seccomp", why.reason()));
        }
        self.resources.check()?;
        let probes = self.ready.iter().chain(&self.live).chain(&self.start).chain(&self.primary);
        probes.into_iter().try_for_each(Probe::check)
    }

    fn check_mounts(&self, is_volume: &dyn Fn(&str) -> bool) -> Result<(), Violation> {
        let nul = |s: &str| s.contains('\0');
        if self.tmpfs.len().max(self.volumes.len()).max(self.files.len()) > MOUNTS_MAX {
            return Err(("tmpfs/volumes/files", "at most 256 mounts of each kind are allowed"));
        }
        if self.binds.len() > BINDS_MAX {
            return Err(("binds", "at most 1536 bind mounts are allowed"));
        }
        let targets = self.binds.iter().map(|b| &b.target);
        let targets = targets.chain(self.tmpfs.iter().map(|t| &t.target));
        let targets = targets.chain(self.volumes.iter().map(|v| &v.target));
        let targets = targets.chain(self.files.iter().map(|f| &f.target));
        for t in targets {
            let dots = t.split('/').any(|c| c == ".." || c == ".");
            if !t.starts_with('/') || t.trim_matches('/').is_empty() || nul(t) || dots {
                return Err((
                    "binds/tmpfs/volumes.target",
                    "a mount path must be absolute and below /, without `.` or `..`",
                ));
            }
            if matches!(t.split('/').find(|c| !c.is_empty()), Some("proc" | "sys")) {
                return Err(("binds/tmpfs/volumes.target", "cannot mount in /proc or /sys"));
            }
        }
        if self.volumes.iter().any(|v| !is_volume(&v.volume)) {
            return Err(("volumes.volume", "a mount names a volume that the pod does not define"));
        }
        if self.binds.iter().any(|b| !b.source.is_absolute()) {
            return Err(("binds.source", "the path must be absolute"));
        }
        let odd = |name: &str| name.split('/').any(|c| matches!(c, "" | "." | "..")) || nul(name);
        let subpaths = self.binds.iter().map(|b| &b.subpath);
        if subpaths.chain(self.volumes.iter().map(|v| &v.subpath)).flatten().any(|s| odd(s)) {
            return Err(("binds/volumes.subpath", "expected a relative path without `.` or `..`"));
        }
        if self.devices.len() > EDITS_MAX || self.devices.iter().any(|d| odd(&d.name)) {
            return Err(("devices", "expected at most 240 paths below /dev, without `.` or `..`"));
        }
        if self.devices.iter().any(|d| !d.source.is_absolute()) {
            return Err(("devices.source", "the path must be absolute"));
        }
        Ok(())
    }
}

impl Probe {
    fn check(&self) -> Result<(), Violation> {
        if self.every_ms == 0 || self.timeout_ms == 0 || self.failures == 0 || self.successes == 0 {
            return Err((
                "ready/live",
                "a probe's interval, timeout and thresholds must be at least 1",
            ));
        }
        match &self.check {
            Check::Exec { argv }
                if argv.first().is_none_or(String::is_empty)
                    || argv.iter().any(|a| a.contains('\0')) =>
            {
                Err(("ready/live.exec", "the probe command is empty or contains a NUL byte"))
            }
            Check::Grpc { service, .. } if service.len() > 256 => {
                Err(("ready/live.grpc.service", "the gRPC service name is longer than 256 bytes"))
            }
            Check::Http { path, .. } | Check::Request { path, .. }
                if !path.starts_with('/') || path.bytes().any(|b| b <= b' ' || b == 0x7f) =>
            {
                Err(("ready/live.http.path", "the path must start with / and contain no spaces"))
            }
            _ => Ok(()),
        }
    }
}

impl Resources {
    fn check(&self) -> Result<(), Violation> {
        let weights =
            [("resources.cpu_weight", self.cpu_weight), ("resources.io_weight", self.io_weight)];
        for (field, weight) in weights {
            if weight.is_some_and(|w| !(1..=10_000).contains(&w)) {
                return Err((field, "the CPU or I/O weight must be 1 to 10000"));
            }
        }
        let lists =
            [("resources.cpus", &self.cpus), ("resources.memory_nodes", &self.memory_nodes)];
        for (field, list) in lists {
            if list.as_deref().is_some_and(|l| !is_cpu_list(l)) {
                return Err((field, "expected CPU or NUMA node numbers below 8192, such as 0-3,8"));
            }
        }
        if self.io.len() > super::resources::IO_LIMITS_MAX {
            return Err(("resources.io", "I/O limits can be set for at most 16 devices"));
        }
        if self.io.iter().any(|l| !l.device.is_absolute() || l.values().all(|(_, v)| v.is_none())) {
            return Err((
                "resources.io",
                "each entry needs an absolute device path and an I/O limit",
            ));
        }
        if self.huge_pages.len() > super::resources::HUGE_PAGES_MAX
            || self
                .huge_pages
                .iter()
                .any(|h| !h.page_bytes.is_power_of_two() || h.page_bytes < 1 << 16)
        {
            return Err((
                "resources.huge_pages",
                "expected at most 8 page sizes, each a power of two of 64 KiB or more",
            ));
        }
        Ok(())
    }
}

/// `0-3,8`: what the kernel's `cpulist_parse` takes, and no more.
fn is_cpu_list(list: &str) -> bool {
    const NUMBER_MAX: u32 = 8191;
    let number = |s: &str| {
        let plain = !s.is_empty() && s.len() <= 4 && s.bytes().all(|b| b.is_ascii_digit());
        s.parse::<u32>().ok().filter(|n| plain && *n <= NUMBER_MAX)
    };
    list.len() <= 1024
        && list.split(',').all(|part| match part.split_once('-') {
            Some((from, to)) => number(from).zip(number(to)).is_some_and(|(a, b)| a <= b),
            None => number(part).is_some(),
        })
}
