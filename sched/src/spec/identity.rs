//! The pod template hash: two specs with the same hash run the same pod.
//!
//! Every claim holds this hash. A build that adds a field must leave the hash of specs without it
//! unchanged, or upgrading the agents would restart every pod. So the original fields are hashed
//! in their original layout, and each later field is appended only if it is not the default.
//!
//! The structs are destructured without `..`: a new field does not compile until it is either
//! hashed or excluded with `_` and a reason.

#![deny(unused_variables)]

use compact::BTreeMap;
use serde::Serialize;

use super::{Check, Container, Mount, Probe, Restart, Spec, Stop, Tmpfs, ValueMount, Volume};
use crate::hash;

/// The original fields of a container. Their order is part of the hash.
#[derive(Serialize)]
struct BaseContainer<'a> {
    name: &'a str,
    image: &'a str,
    command: &'a Option<Vec<String>>,
    args: &'a Option<Vec<String>>,
    cpu_milli: u64,
    memory_bytes: u64,
    pids: u32,
    env: &'a BTreeMap<String, String>,
    ports: &'a BTreeMap<String, u16>,
    ready: Option<BaseProbe<'a>>,
    stop: &'a Stop,
    caps: &'a Option<Vec<String>>,
    user: &'a Option<String>,
    workdir: &'a Option<String>,
    read_only: bool,
    restart: Restart,
}

#[derive(Serialize)]
struct BaseProbe<'a> {
    check: &'a Check,
    every_ms: u64,
    timeout_ms: u64,
    fail: u32,
}

/// The later fields that are set: container index (or [`POD`]), name, encoded value. Names and
/// order are part of the hash.
type Extensions = Vec<(usize, &'static str, Vec<u8>)>;

/// The index of extensions that belong to the pod as a whole.
const POD: usize = usize::MAX;

fn encode<T: Serialize>(value: &T) -> Vec<u8> {
    postcard::to_vec(value).expect("internal error: cannot encode a spec for hashing")
}

fn unless_default<T: Serialize + Default + PartialEq>(value: &T) -> Option<Vec<u8>> {
    (*value != T::default()).then(|| encode(value))
}

/// Splits a readiness probe into its original fields and its later ones.
fn split_probe(probe: &Probe) -> (BaseProbe<'_>, (u32, u64)) {
    let &Probe { ref check, every_ms, timeout_ms, fail, pass, start_grace_ms } = probe;
    (BaseProbe { check, every_ms, timeout_ms, fail }, (pass, start_grace_ms))
}

/// Splits a mount into its original fields and its subpath.
fn split_mount(mount: &Mount) -> ((&str, &str, bool), Option<&str>) {
    let Mount { volume, path, read_only, subpath } = mount;
    ((volume, path, *read_only), subpath.as_deref())
}

/// Splits a tmpfs into its original fields and `noexec`.
fn split_tmpfs(Tmpfs { path, size_bytes, mode, noexec }: &Tmpfs) -> ((&str, u64, u32), bool) {
    ((path, *size_bytes, *mode), *noexec)
}

/// Splits a secret or config into its original fields and `writable`.
fn split_value(value: &ValueMount) -> (impl Serialize + PartialEq, bool) {
    let ValueMount { name, path, env, mode, owner, reload, writable } = value;
    ((name, path, env, mode, owner, reload), *writable)
}

/// Returns the original fields and appends the later ones.
fn split_container<'a>(
    index: usize,
    container: &'a Container,
    extensions: &mut Extensions,
) -> BaseContainer<'a> {
    #[rustfmt::skip]
    let Container {
        name, image, command, args, cpu_milli, memory_bytes, pids, env, ports, ready, stop, caps,
        user, workdir, read_only, restart,
        retries, no_retry, deadline_ms, role, backoff, live, start, primary, cpu_max_milli,
        memory_high_bytes, disk_bytes, io, cpuset, hugepages, rlimits, tmpfs, mounts, secrets,
        configs, devices, profile, seccomp, init, exec, ready_after_ms, stdin, groups, log,
        oom_score_adj, standby, host_access, post_start, pre_stop,
        // Stored specs with `init = true` have the hash of the default and must keep it.
        init_stays: _,
    } = container;
    let (ready, ready_extension) = ready.as_ref().map(split_probe).unzip();
    let (mounts, subpaths): (Vec<_>, Vec<_>) = mounts.iter().map(split_mount).unzip();
    let (tmpfs, noexec): (Vec<_>, Vec<_>) = tmpfs.iter().map(split_tmpfs).unzip();
    let [(secrets, writable), (configs, more)]: [(Vec<_>, Vec<_>); 2] =
        [secrets, configs].map(|values| values.iter().map(split_value).unzip());
    let writable = [writable, more].concat();
    let later = [
        ("retries", unless_default(retries)),
        ("no_retry", unless_default(no_retry)),
        ("deadline", unless_default(deadline_ms)),
        ("role", unless_default(role)),
        ("backoff", unless_default(backoff)),
        ("live", unless_default(live)),
        ("start", unless_default(start)),
        ("primary", unless_default(primary)),
        ("ready2", unless_default(&ready_extension.filter(|fields| *fields != (1, 0)))),
        ("cpu_max", unless_default(cpu_max_milli)),
        ("memory_high", unless_default(memory_high_bytes)),
        ("disk", unless_default(disk_bytes)),
        ("io", unless_default(io)),
        ("cpuset", unless_default(cpuset)),
        ("hugepages", unless_default(hugepages)),
        ("rlimits", unless_default(rlimits)),
        ("tmpfs", unless_default(&tmpfs)),
        ("mounts", unless_default(&mounts)),
        ("secrets", unless_default(&secrets)),
        ("configs", unless_default(&configs)),
        ("devices", unless_default(devices)),
        ("profile", unless_default(profile)),
        ("seccomp", unless_default(seccomp)),
        ("init", (!init).then(|| encode(init))),
        ("exec", unless_default(exec)),
        ("ready_after", unless_default(ready_after_ms)),
        ("stdin", unless_default(stdin)),
        ("groups", unless_default(groups)),
        ("log", unless_default(log)),
        ("oom_score_adj", unless_default(oom_score_adj)),
        ("noexec", noexec.contains(&true).then(|| encode(&noexec))),
        ("writable", writable.contains(&true).then(|| encode(&writable))),
        ("subpaths", subpaths.iter().any(Option::is_some).then(|| encode(&subpaths))),
        ("standby", unless_default(standby)),
        ("host_access", unless_default(host_access)),
        ("post_start", unless_default(post_start)),
        ("pre_stop", unless_default(pre_stop)),
    ];
    extensions.extend(later.into_iter().filter_map(|(name, value)| Some((index, name, value?))));
    BaseContainer {
        name,
        image,
        command,
        args,
        cpu_milli: *cpu_milli,
        // The original layout always had a limit, and never 0.
        memory_bytes: memory_bytes.unwrap_or(0),
        pids: *pids,
        env,
        ports,
        ready,
        stop,
        caps,
        user,
        workdir,
        read_only: *read_only,
        restart: *restart,
    }
}

fn add_volume(volume: &Volume, namespace: &str, extensions: &mut Extensions) {
    #[rustfmt::skip]
    let Volume {
        name, kind, size_bytes, path, network, image, propagate,
        // Hashed below as the volume that it resolves to, however it is spelled.
        source: _,
        // These matter when a volume is placed, created, copied or deleted, not to a running pod.
        class: _, retain_ms: _, copy: _, fill: _, external: _, single_node: _, replicas: _,
        exclusive: _, create: _,
    } = volume;
    if let Some(owner) = volume.owner(namespace) {
        // A named volume is resized under its running pods.
        extensions.push((POD, "named volume", encode(&(name, &owner.namespace, &owner.app))));
        extensions.extend(network.map(|access| (POD, "network volume", encode(&(name, access)))));
        return;
    }
    if network.is_some() {
        // So is a replicated one.
        return extensions.push((POD, "replicated local volume", encode(name)));
    }
    extensions.push((POD, "volume", encode(&(name, kind, size_bytes))));
    extensions.extend(unless_default(image).map(|image| (POD, "volume image", image)));
    extensions.extend(unless_default(propagate).map(|on| (POD, "volume propagation", on)));
    if let Some(path) = path {
        extensions.push((POD, "volume path", path.clone().into_bytes()));
    }
}

impl Spec {
    /// The hash of everything that defines a pod. Pods are replaced when it changes.
    #[must_use]
    pub fn template(&self) -> u64 {
        #[rustfmt::skip]
        let Spec {
            containers, volumes, fs_group, share_pid, hosts, sysctls, restarted_ms, hostname,
            domainname, lan,
            // It follows from the fields above.
            host_access: _,
            // These name the app. The namespace also resolves the names of volumes.
            namespace, app: _, labels: _, version: _,
            // These decide how many pods run, where and when.
            kind: _, replicas: _, scale: _, parallelism: _, schedule: _, before: _, place: _,
            limits_required: _, files: _, update: _, disruption: _, partition: _, drain_ms: _,
            ordered: _,
            // Running pods keep their `/etc/hosts`, which is no reason to replace them.
            strict_names: _,
            // These route traffic and apply to running pods.
            publish: _, allow: _, serve: _,
        } = self;
        let (containers, mut extensions) = (containers.peek(), Extensions::new());
        let base: Vec<BaseContainer<'_>> = (containers.iter().enumerate())
            .map(|(index, container)| split_container(index, container, &mut extensions))
            .collect();
        volumes.iter().for_each(|volume| add_volume(volume, namespace, &mut extensions));
        if *share_pid {
            extensions.push((POD, "share_pid", Vec::new()));
        }
        extensions.extend(unless_default(hosts).map(|value| (POD, "hosts", value)));
        for (name, value) in sysctls {
            extensions.push((POD, "sysctl", format!("{name}={value}").into_bytes()));
        }
        if *restarted_ms != 0 {
            extensions.push((POD, "restarted", restarted_ms.to_le_bytes().to_vec()));
        }
        extensions.extend(unless_default(fs_group).map(|value| (POD, "fs_group", value)));
        extensions.extend(unless_default(hostname).map(|value| (POD, "hostname", value)));
        extensions.extend(unless_default(domainname).map(|value| (POD, "domainname", value)));
        extensions.extend(unless_default(lan).map(|value| (POD, "lan", value)));
        if extensions.is_empty() {
            return hash::stable(&[b"template", &encode(&base)]);
        }
        hash::stable(&[b"template", &encode(&base), &encode(&extensions)])
    }
}
