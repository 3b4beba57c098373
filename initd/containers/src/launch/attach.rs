//! Prepares a container's root and all mounts below it as detached mounts.

use std::ffi::{CString, OsStr};
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};

use compact::Sort as _;
use rustix::io::Errno;

use super::mounts::{self, AsPodRoot, NODEV, NOSUID, RDONLY};
use super::plan::{Context, cstring};
use super::{Failure, Step, paths, subpath};
use crate::beneath;
use crate::cgroup::devices;
use crate::pod::{ContainerSpec, Root, RootIdmap, Stdin};
use crate::shim::Condition;
use crate::sys;
use crate::userns::IdMap;

/// `/dev/shm` of each container.
const SHM_BYTES: u64 = 64 << 20;

/// A detached mount and where it goes.
pub(super) struct Attach {
    pub(super) tree: OwnedFd,
    pub(super) target: CString,
    pub(super) step: Step,
    /// Whether links in the target are followed, within the root: images have `/var/run -> /run`.
    /// Built-in mounts never follow links.
    pub(super) follow: bool,
}

/// Opens the root, idmapped if that is requested and possible. Also returns the user namespace to
/// run in.
#[allow(clippy::type_complexity)]
pub(super) fn open_root<'a>(
    context: &Context<'a>,
    spec: &ContainerSpec,
    conditions: &mut Vec<Condition>,
) -> Result<(OwnedFd, Option<(BorrowedFd<'a>, IdMap)>), Failure> {
    let mut userns = context.userns;
    let (path, idmap) = match &spec.root {
        Root::Mounted { path, idmap } => (path, *idmap),
        Root::Fresh { size_bytes } => {
            let outside = userns.map_or(0, |(_, map)| map.outside);
            let root = mounts::tmpfs(outside, *size_bytes, 0o755).map_err(|e| {
                Failure::new(Step::Rootfs, e, "cannot create a tmpfs as the root file system")
            })?;
            return Ok((root, userns));
        }
    };
    let fail = |e, what| {
        Failure::new(
            Step::Rootfs,
            e,
            format!("cannot mount the root file system {} ({what})", path.display()),
        )
    };
    let root = mounts::tree(path).map_err(|e| fail(e, "open_tree"))?;
    if let (Some((fd, _)), RootIdmap::Here) = (userns, idmap)
        && let Err(e) = sys::mount_setattr(root.as_fd(), false, 0, Some(fd))
    {
        conditions
            .push(Condition::NoIdmap { container: spec.name.clone(), errno: e.raw_os_error() });
        userns = None;
    }
    // Device nodes in an image must not be usable.
    sys::mount_setattr(root.as_fd(), false, NODEV | NOSUID, None)
        .map_err(|e| fail(e, "mount_setattr"))?;
    Ok((root, userns))
}

/// The owner of the files that a launch creates.
#[derive(Clone, Copy)]
pub(super) struct Owner<'a> {
    /// The host id of the pod's root user.
    pub(super) outside: u32,
    pub(super) userns: Option<BorrowedFd<'a>>,
}

/// All mounts below the root, except `/proc` and the cgroup file system, which only the child can
/// create.
pub(super) fn attachments(
    context: &Context<'_>,
    spec: &ContainerSpec,
    root: &OwnedFd,
    owner: Owner<'_>,
    conditions: &mut Vec<Condition>,
) -> Result<Vec<Attach>, Failure> {
    let outside = owner.outside;
    let mut nodes = device_nodes(context, spec)?;
    if spec.privileged {
        nodes.extend(mounts::host_nodes());
    }
    let _ids = AsPodRoot::new(outside);
    let mut list: Vec<Attach> = Vec::new();
    let ours = |made: rustix::io::Result<OwnedFd>, target: &str, step| {
        let tree = made
            .map_err(|e| Failure::new(step, e, format!("cannot create the mount for /{target}")))?;
        Ok(Attach { tree, target: cstring(OsStr::new(target))?, step, follow: false })
    };
    for target in ["proc", "sys", "dev"] {
        mounts::ensure(root.as_fd(), target, true).map_err(|e| {
            Failure::new(Step::Rootfs, e, format!("cannot create /{target} in the container"))
        })?;
    }
    list.push(ours(mounts::sysfs(spec.privileged), "sys", Step::Sys)?);
    let dev = mounts::dev(outside, &nodes).and_then(|dev| {
        if spec.stdin == Stdin::Terminal {
            // The child puts the container's terminal here.
            mounts::ensure(dev.as_fd(), "console", false)?;
        }
        Ok(dev)
    });
    list.push(ours(dev, "dev", Step::Dev)?);
    list.push(ours(mounts::pts(outside), "dev/pts", Step::Dev)?);
    list.push(ours(mounts::tmpfs(outside, SHM_BYTES, 0o1777), "dev/shm", Step::Dev)?);
    list.push(ours(mounts::mqueue(), "dev/mqueue", Step::Dev)?);

    // Parents are mounted before their children, so that a file can be bound into a fresh tmpfs.
    let place = |target: &str| paths::without_links(root.as_fd(), target);
    let mut sources: Vec<(String, MountSource<'_>)> = Vec::new();
    sources.extend(spec.tmpfs.iter().map(|t| (place(&t.target), MountSource::Tmpfs(t))));
    if let (true, Root::Mounted { path, .. }) = (spec.read_only, &spec.root) {
        sources.extend(
            spec.writable.iter().map(|own| (place(own), MountSource::Own { root: path, own })),
        );
    }
    sources.extend(spec.volumes.iter().map(|v| (place(&v.target), MountSource::Volume(v))));
    sources.extend(
        spec.binds.iter().map(|bind| (place(&bind.target), MountSource::Bind { bind, spec })),
    );
    // A mount from the spec replaces an image volume at the same path.
    let mut seen = compact::BTreeSet::new();
    sources.reverse();
    sources.retain(|(target, what)| {
        seen.insert(target.clone()) || !matches!(what, MountSource::Own { .. })
    });
    sources.reverse();
    sources.stable_sort_by_key(|(target, _)| target.split('/').count());
    let first = list.len();
    for (target, what) in &sources {
        let (tree, directory) = what.make(context, owner, &spec.name, conditions)?;
        let (base, rest) = enclosing(root, &list, target);
        mounts::ensure(base, rest, directory).map_err(|e| {
            Failure::new(Step::Mount, e, format!("cannot create the mount point /{target}"))
        })?;
        let target = cstring(OsStr::new(target))?;
        list.push(Attach { tree, target, step: Step::Mount, follow: true });
    }
    if spec.read_only && !spec.workdir.is_empty() {
        // The child cannot create it any more, and reports it if it is still missing.
        let _ = mounts::ensure(root.as_fd(), &place(&spec.workdir), true);
    }
    // Volumes become read-only only now that the mount points in them exist.
    for ((target, what), mount) in sources.iter().zip(list.iter().skip(first)) {
        if matches!(what, MountSource::Tmpfs(tmpfs) if spec.noexec.contains(&tmpfs.target)) {
            sys::mount_setattr(mount.tree.as_fd(), false, libc::MOUNT_ATTR_NOEXEC, None).map_err(
                |e| Failure::new(Step::Mount, e, format!("cannot mount /{target} with noexec")),
            )?;
        }
        if let MountSource::Volume(v) = what
            && context.volumes.is_some_and(|all| all.is_shared(&v.volume))
        {
            // Only a container that can mount passes its mounts on.
            let propagation =
                if spec.caps.has_sys_admin() { libc::MS_SHARED } else { libc::MS_SLAVE };
            let set = if v.read_only { RDONLY } else { 0 };
            sys::mount_setattr_with(mount.tree.as_fd(), true, set, None, propagation).map_err(
                |e| Failure::new(Step::Mount, e, format!("cannot share the mounts in /{target}")),
            )?;
        } else if what.is_read_only_volume() {
            sys::mount_setattr(mount.tree.as_fd(), true, RDONLY, None).map_err(|e| {
                Failure::new(Step::Mount, e, format!("cannot make /{target} read-only"))
            })?;
        }
    }
    for file in &spec.files {
        let target = place(&file.target);
        let (base, rest) = enclosing(root, &list, &target);
        match mounts::write(base, rest, file.text.as_bytes()) {
            // A read-only volume at that path provides its own file.
            Ok(()) | Err(Errno::ROFS) => {}
            Err(e) => return Err(Failure::new(Step::Mount, e, format!("cannot write /{target}"))),
        }
    }
    Ok(list)
}

/// The nodes of the spec's devices.
fn device_nodes(context: &Context<'_>, spec: &ContainerSpec) -> Result<Vec<mounts::Node>, Failure> {
    let node = |d: &crate::pod::Device| {
        let fail = |e, why: &str| {
            Failure::new(
                Step::Dev,
                e,
                format!("cannot add the device {}: {why}", d.source.display()),
            )
        };
        let rule = devices::rule_of(d).map_err(|e| {
            let errno = Errno::from_raw_os_error(e.errno().unwrap_or(libc::ENODEV));
            fail(errno, &std::io::Error::from(errno).to_string())
        })?;
        if d.read_only && !context.device_filter {
            return Err(fail(
                Errno::OPNOTSUPP,
                "this node cannot enforce read-only access to devices",
            ));
        }
        let block = rule.kind == devices::Kind::Block;
        Ok(mounts::Node {
            name: d.name.clone(),
            block,
            number: rustix::fs::makedev(rule.major, rule.minor.unwrap_or(0)),
        })
    };
    spec.devices.iter().map(node).collect()
}

/// The deepest mount so far that `target` lies in, and the rest of the path.
fn enclosing<'t>(
    root: &'t OwnedFd,
    list: &'t [Attach],
    target: &'t str,
) -> (BorrowedFd<'t>, &'t str) {
    let inside = |a: &'t Attach| {
        let rest = target.strip_prefix(a.target.to_str().ok()?)?.strip_prefix('/')?;
        Some((a.tree.as_fd(), rest))
    };
    list.iter()
        .filter_map(inside)
        .min_by_key(|(_, rest)| rest.len())
        .unwrap_or((root.as_fd(), target))
}

enum MountSource<'a> {
    Tmpfs(&'a crate::pod::Tmpfs),
    Volume(&'a crate::pod::VolumeMount),
    Bind {
        bind: &'a crate::pod::Bind,
        spec: &'a ContainerSpec,
    },
    /// A directory of the root itself.
    Own {
        root: &'a std::path::Path,
        own: &'a str,
    },
}

impl MountSource<'_> {
    /// Whether the caller must make the mount read-only.
    fn is_read_only_volume(&self) -> bool {
        match self {
            Self::Volume(volume) => volume.read_only,
            Self::Bind { bind, .. } => bind.read_only && bind.managed,
            Self::Tmpfs(_) | Self::Own { .. } => false,
        }
    }

    /// The mount, and whether it is a directory.
    fn make(
        &self,
        context: &Context<'_>,
        owner: Owner<'_>,
        container: &str,
        conditions: &mut Vec<Condition>,
    ) -> Result<(OwnedFd, bool), Failure> {
        match self {
            Self::Tmpfs(t) => mounts::tmpfs(owner.outside, t.size_bytes, t.mode)
                .map(|tree| (tree, true))
                .map_err(|e| {
                    Failure::new(Step::Mount, e, format!("cannot create a tmpfs for {}", t.target))
                }),
            Self::Own { root, own } => {
                let fail = |e| {
                    Failure::new(Step::Mount, e, format!("cannot mount the image's volume {own}"))
                };
                let tree = mounts::part(root, own).map_err(fail)?;
                sys::mount_setattr(tree.as_fd(), false, NODEV | NOSUID, None).map_err(fail)?;
                Ok((tree, true))
            }
            Self::Volume(v) => {
                let fail =
                    |e| Failure::new(Step::Mount, e, format!("cannot mount volume {}", v.volume));
                let volumes = context.volumes.ok_or_else(|| fail(Errno::NOENT))?;
                let mount = |root| {
                    let source = part_of(root, v.subpath.as_deref(), &v.target, owner)?;
                    mounts::whole(&source).map_err(fail)
                };
                let tree = volumes.with_root(&v.volume, mount).map_err(fail)??;
                with_kind(tree).map_err(fail)
            }
            Self::Bind { bind: b, spec } => {
                let fail = |e| {
                    let text = format!("cannot bind-mount {} at {}", b.source.display(), b.target);
                    Failure::new(Step::Mount, e, text)
                };
                let refuse = |e: crate::error::Error| {
                    let errno = e.errno().map_or(Errno::XDEV, Errno::from_raw_os_error);
                    Failure::new(Step::Mount, errno, format!("cannot mount {}: {e}", b.target))
                };
                let source = beneath::open(&b.source, &spec.granted).map_err(refuse)?;
                let check = |source: &OwnedFd, is_writable| {
                    let closed = spec.closed.as_ref().filter(|_| !b.managed);
                    closed.map_or(Ok(()), |it| beneath::check_closed(source, is_writable, it))
                };
                check(&source, false).map_err(refuse)?;
                let source = part_of(source, b.subpath.as_deref(), &b.target, owner)?;
                check(&source, !b.read_only).map_err(refuse)?;
                let tree = match spec.non_recursive.contains(&b.target) {
                    true => mounts::tree(&beneath::path_of(&source)),
                    false => mounts::whole(&source),
                };
                let tree = tree.map_err(fail)?;
                if let Some(fd) = owner.userns.filter(|_| b.idmap)
                    && let Err(e) = sys::mount_setattr(tree.as_fd(), true, 0, Some(fd))
                {
                    conditions.push(Condition::BindNotMapped {
                        container: container.to_owned(),
                        target: b.target.clone(),
                        errno: e.raw_os_error(),
                    });
                }
                let read_only = if b.read_only && !b.managed { RDONLY } else { 0 };
                sys::mount_setattr(tree.as_fd(), true, NODEV | NOSUID | read_only, None)
                    .map_err(fail)?;
                with_kind(tree).map_err(fail)
            }
        }
    }
}

/// What a mount shows of a volume: its root, or a path below it.
fn part_of(
    root: OwnedFd,
    path: Option<&str>,
    target: &str,
    owner: Owner<'_>,
) -> Result<OwnedFd, Failure> {
    let Some(path) = path else { return Ok(root) };
    subpath::open(&root, path, owner.outside).map_err(|e| subpath::failure(path, target, e))
}

/// A mount, and whether it is a directory.
fn with_kind(tree: OwnedFd) -> rustix::io::Result<(OwnedFd, bool)> {
    let kind = rustix::fs::FileType::from_raw_mode(rustix::fs::fstat(&tree)?.st_mode);
    Ok((tree, kind == rustix::fs::FileType::Directory))
}
