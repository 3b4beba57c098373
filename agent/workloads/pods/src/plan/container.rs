//! Translates one container of an app spec into the shim's container spec.

use std::path::Path;

use containers::grants::Grants;
use containers::pod::{
    Backoff, Caps, Check, ContainerSpec, HugePages, IoLimit, Kind, LifecycleHook, LogPolicy,
    Overflow, Probe, Resources, Restart, Rlimit, Seccomp, Stdin, Stop, Tmpfs, UNLIMITED,
    VolumeMount, is_init,
};
use containers::seccomp::own;
use imagefs::Image;
use sched::spec::{self, host_access::USERNS};

use super::ContainerError;

/// If the machine runs out of memory before a pod is evicted, the kernel kills in about the same
/// order (proc_pid_oom_score_adj(5)).
pub(super) fn oom_score_adj(from: &spec::Container, priority: i32) -> i16 {
    from.oom_score_adj.unwrap_or(match from.memory_bytes {
        Some(_) => 0,
        None if priority > 0 => 500,
        None => 1000,
    })
}

/// Fills in everything but the program, root, environment, binds and OOM score.
pub(super) fn fill(
    container: &mut ContainerSpec,
    from: &spec::Container,
    image: Option<&Image>,
    grants: &Grants,
    disk: &Path,
) -> Result<(), ContainerError> {
    let of_image = |of: fn(&Image) -> &String| image.map(of).cloned().unwrap_or_default();
    container.kind = match from.role {
        spec::Role::Main => Kind::Main,
        spec::Role::Init => Kind::Init,
        spec::Role::Sidecar => Kind::Sidecar,
    };
    container.read_only = from.read_only;
    // An image volume that is not an absolute path below `/` would fail the launch.
    let own = image.iter().flat_map(|i| i.config.volumes.keys());
    container.writable = own.filter(|p| p.starts_with('/') && p.len() > 1).cloned().collect();
    // A known init system runs as PID 1 itself.
    container.init = from.standby || (from.init && (from.init_stays || !is_init(&container.argv)));
    container.standby = from.standby;
    container.init_yields = !from.init_stays;
    container.workdir = from.workdir.clone().unwrap_or_else(|| of_image(|i| &i.config.working_dir));
    container.user = from.user.clone().unwrap_or_else(|| of_image(|i| &i.config.user));
    container.groups.clone_from(&from.groups);
    container.caps = caps(from)?;
    container.seccomp = seccomp(from, grants)?;
    crate::host_access::add_privileges(container, from);
    container.tmpfs = from.tmpfs.iter().map(tmpfs).collect();
    container.noexec = from.tmpfs.iter().filter(|it| it.noexec).map(|it| it.path.clone()).collect();
    container.volumes = from.mounts.iter().map(volume).collect();
    for name in from.granted_devices() {
        container.devices.extend(grants.devices(name).map_err(ContainerError::Grant)?);
    }
    let limits = from.rlimits.iter().map(|(name, limit)| rlimit(name, *limit));
    container.rlimits = limits.collect::<Result<_, _>>()?;
    container.resources = resources(from, disk);
    container.restart = match from.restart {
        spec::Restart::Always => Restart::Always,
        spec::Restart::OnFailure => Restart::OnFailure,
        spec::Restart::Never => Restart::Never,
    };
    container.retries = from.retries;
    container.no_retry.clone_from(&from.no_retry);
    container.deadline_ms = from.deadline_ms;
    container.backoff = Backoff {
        first_ms: narrow(from.backoff.first_ms),
        max_ms: narrow(from.backoff.max_ms),
        reset_ms: narrow(from.backoff.reset_ms),
    };
    container.ready = from.ready.as_ref().map(probe);
    container.ready_after_ms = narrow(from.ready_after_ms.unwrap_or(spec::READY_AFTER_MS));
    container.live = from.live.as_ref().map(probe);
    container.start = from.start.as_ref().map(probe);
    container.primary = from.primary.as_ref().map(probe);
    container.post_start = from.post_start.iter().map(hook).collect();
    container.pre_stop = from.pre_stop.iter().map(hook).collect();
    container.stop = stop(&from.stop, &of_image(|i| &i.config.stop_signal))?;
    container.stdin = match from.stdin {
        spec::Stdin::None => Stdin::Null,
        spec::Stdin::Pipe => Stdin::Pipe,
        spec::Stdin::Terminal => Stdin::Terminal,
    };
    container.log = LogPolicy {
        file_bytes: from.log.size_bytes,
        files: from.log.files,
        overflow: match from.log.rate_bytes_per_s {
            Some(bytes_per_s) => Overflow::Drop { bytes_per_s },
            None => Overflow::Wait,
        },
    };
    Ok(())
}

fn volume(from: &spec::Mount) -> VolumeMount {
    VolumeMount {
        volume: from.volume.clone(),
        subpath: from.subpath.clone(),
        target: from.path.clone(),
        read_only: from.read_only,
    }
}

/// 1 CPU is the kernel's default weight of 100 (cgroup-v2.rst, cpu.weight).
pub(super) fn cpu_weight(cpu_milli: u64) -> u32 {
    u32::try_from((cpu_milli / 10).clamp(1, 10_000)).unwrap_or(1)
}

/// Expands templates such as `{{ pod.ip }}` in the spec's commands and arguments, but not in the
/// image's.
pub(super) fn filled(
    from: &spec::Container,
    lookup: impl Fn(&str) -> Option<String>,
) -> spec::Container {
    let mut from = from.clone();
    let probes = [&mut from.ready, &mut from.live, &mut from.start, &mut from.primary];
    let hooks = from.post_start.iter_mut().chain(&mut from.pre_stop).flat_map(|it| &mut it.action);
    let checks = probes.into_iter().flatten().map(|probe| &mut probe.check).chain(hooks);
    let probes = checks.filter_map(|check| match check {
        spec::Check::Exec { argv } => Some(argv),
        _ => None,
    });
    let programs = [&mut from.command, &mut from.args, &mut from.exec].into_iter().flatten();
    programs.flatten().for_each(|word| *word = spec::template::fill(word, &lookup));
    // The command of a failing probe or hook is shown in events, so it gets no secrets.
    let public = |name: &str| lookup(name).filter(|_| !name.starts_with(spec::template::VARIABLE));
    probes.flatten().for_each(|word| *word = spec::template::fill(word, public));
    from
}

pub(super) fn argv(from: &spec::Container, image: &Image) -> Vec<String> {
    let args = from.args.clone();
    match &from.command {
        Some(command) => command.iter().cloned().chain(args.unwrap_or_default()).collect(),
        None => {
            let args = args.unwrap_or_else(|| image.config.cmd.clone());
            image.config.entrypoint.iter().cloned().chain(args).collect()
        }
    }
}

pub(super) fn caps(from: &spec::Container) -> Result<Caps, ContainerError> {
    let Some(names) = &from.caps else {
        return Ok(match from.profile {
            spec::Profile::Strict => Caps::STRICT,
            spec::Profile::Compat => Caps::COMPAT,
        });
    };
    names.iter().try_fold(Caps::NONE, |caps, name| {
        let unknown = || ContainerError::UnknownCapability { name: name.clone() };
        Caps::named(name).map(|cap| caps.with(cap)).ok_or_else(unknown)
    })
}

fn seccomp(from: &spec::Container, grants: &Grants) -> Result<Seccomp, ContainerError> {
    let name = match (from.seccomp.as_deref(), from.profile) {
        (Some(name), _) => name,
        (None, _) if from.has_host_access(USERNS) => {
            let program = own::compile(own::USERNS).expect("the escape tests compile it");
            return Ok(Seccomp::Own { name: USERNS.into(), program });
        }
        (None, spec::Profile::Strict) => "default",
        (None, spec::Profile::Compat) => "compat",
    };
    grants.filter(name).map_err(ContainerError::Grant)
}

fn resources(from: &spec::Container, disk: &Path) -> Resources {
    let io = &from.io;
    let limit = IoLimit {
        device: disk.to_owned(),
        read_bytes_per_s: io.read_bytes_per_s,
        write_bytes_per_s: io.write_bytes_per_s,
        read_ops_per_s: io.read_ops_per_s,
        write_ops_per_s: io.write_ops_per_s,
    };
    let limited = spec::Io { weight: None, ..*io } != spec::Io::default();
    let pages = |(page, bytes): (&String, &u64)| {
        Some(HugePages { page_bytes: spec::units::size(page).ok()?, max_bytes: *bytes })
    };
    Resources {
        cpu_weight: Some(cpu_weight(from.cpu_milli)),
        cpu_max_milli: from.cpu_max_milli.map(narrow),
        cpus: from.cpuset.clone(),
        memory_max_bytes: Some(from.memory_bytes.unwrap_or(UNLIMITED)),
        memory_high_bytes: from.memory_high_bytes,
        pids_max: Some(from.pids),
        huge_pages: from.hugepages.iter().filter_map(pages).collect(),
        io_weight: io.weight,
        io: if limited { vec![limit] } else { Vec::new() },
        ..Resources::default()
    }
}

fn tmpfs(from: &spec::Tmpfs) -> Tmpfs {
    Tmpfs { target: from.path.clone(), size_bytes: from.size_bytes, mode: from.mode }
}

fn rlimit(name: &str, limit: spec::Rlimit) -> Result<Rlimit, ContainerError> {
    Rlimit::named(name, limit.soft, limit.hard)
        .ok_or_else(|| ContainerError::UnknownRlimit { name: name.to_owned() })
}

/// The spec's bounds keep these values within 32 bits.
fn narrow(value: u64) -> u32 {
    u32::try_from(value).unwrap_or(u32::MAX)
}

fn check(from: &spec::Check) -> Check {
    match from {
        spec::Check::Http { port, path } => Check::Http { port: *port, path: path.clone() },
        spec::Check::Request { port, path, tls, headers } => {
            let headers = headers.clone().into_iter().collect();
            Check::Request { port: *port, path: path.clone(), tls: *tls, headers }
        }
        spec::Check::Tcp { port } => Check::Tcp { port: *port },
        spec::Check::Exec { argv } => Check::Exec { argv: argv.clone() },
        spec::Check::Grpc { port, service } => {
            Check::Grpc { port: *port, service: service.clone() }
        }
    }
}

fn hook(from: &spec::Hook) -> LifecycleHook {
    LifecycleHook {
        action: from.action.as_ref().map(check),
        sleep_ms: narrow(from.sleep_ms),
        user: from.user.clone(),
        workdir: from.workdir.clone(),
        env: from.env.clone().into_iter().collect(),
    }
}

fn probe(from: &spec::Probe) -> Probe {
    Probe {
        check: check(&from.check),
        every_ms: narrow(from.every_ms).max(1),
        timeout_ms: narrow(from.timeout_ms).max(1),
        start_grace_ms: narrow(from.start_grace_ms),
        delay_ms: 0,
        failures: from.fail.max(1),
        successes: from.pass.max(1),
    }
}

/// The spec's signal, else the image's, else SIGTERM.
fn stop(from: &spec::Stop, of_image: &str) -> Result<Stop, ContainerError> {
    let named = from.signal.as_deref().unwrap_or(of_image);
    let signal = abi::signal::number(if named.is_empty() { "TERM" } else { named })
        .ok_or_else(|| ContainerError::UnknownSignal { name: named.to_owned() })?;
    let grace_ms = u32::try_from(from.grace_ms).unwrap_or(u32::MAX);
    Ok(Stop { signal, grace_ms })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn templates_in_commands_are_expanded() {
        let text = "app = \"a\"\n[[container]]\nname = \"c\"\nimage = \"i\"\ncommand = [\"get\", \"{{ pod.ip }}\"]\nargs = [\"{{ .Names }}\", \"{{pod.ip}}:80\"]\nready = { exec = [\"check\", \"{{ pod.ip }}\"] }\n";
        let spec = spec::Spec::parse(text, "a").expect("a spec");
        let filled = filled(&spec.containers[0], |_| Some("10.0.0.2".to_owned()));
        assert_eq!(filled.command.as_deref(), Some(&["get".to_owned(), "10.0.0.2".to_owned()][..]));
        assert_eq!(filled.args.unwrap(), ["{{ .Names }}", "10.0.0.2:80"]);
        let argv = ["check".to_owned(), "10.0.0.2".to_owned()].to_vec();
        assert_eq!(filled.ready.unwrap().check, spec::Check::Exec { argv });
    }

    #[test]
    fn a_container_without_a_memory_limit_is_killed_first() {
        let built = |line: &str| {
            let text = format!("app = \"a\"\n[[container]]\nname = \"c\"\nimage = \"i\"\n{line}");
            let spec = spec::Spec::parse(&text, "a").expect("a spec");
            let mut built = ContainerSpec::new("c", "/", ["x"]);
            fill(&mut built, &spec.containers[0], None, &Grants::default(), Path::new("/"))
                .unwrap();
            let scores = [0, 1].map(|priority| oom_score_adj(&spec.containers[0], priority));
            (built.resources.memory_max_bytes, scores)
        };
        assert_eq!(built(""), (Some(UNLIMITED), [1000, 500]));
        assert_eq!(built("oom_score_adj = 200"), (Some(UNLIMITED), [200; 2]));
        assert_eq!(built("memory = \"1Gi\""), (Some(1 << 30), [0; 2]));
    }

    #[test]
    fn the_stop_signal_is_the_specs_else_the_images() {
        let signal = |spec: Option<&str>, image: &str| {
            let from = spec::Stop { signal: spec.map(str::to_owned), grace_ms: 10 };
            stop(&from, image).map(|stop| stop.signal).ok()
        };
        assert_eq!(signal(None, ""), Some(15));
        assert_eq!(signal(None, "SIGQUIT"), Some(3));
        assert_eq!(signal(Some("INT"), "SIGQUIT"), Some(2));
        assert_eq!(signal(None, "SIGRTMIN+3"), Some(37), "what images of systemd say");
        assert!(signal(None, "SIGNOPE").is_none());
    }
}
