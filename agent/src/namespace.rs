//! The agent's mount namespace. Each agent takes over the mounts of running containers from the
//! previous one, so both must see them.

use std::path::Path;

use imagefs::namespace_is_private;

const PRIVATE: &str = "\
the agent cannot run in a private mount namespace: after a restart it would not see the mounts of running containers.
Under systemd, run `systemctl revert quelea` to undo changes to the unit, or remove these settings with `systemctl edit quelea`:
PrivateTmp=, PrivateDevices=, PrivateMounts=, ProtectHome=, ProtectSystem=, ProtectKernelTunables=, ProtectKernelModules=, ProtectKernelLogs=, ProtectControlGroups=,
ReadOnlyPaths=, ReadWritePaths=, InaccessiblePaths=, TemporaryFileSystem=, BindPaths=, RootDirectory=.
To enter a network namespace, use `nsenter --net=FILE`; `ip netns exec` also creates a mount namespace.";

/// Refuses to start where the next agent would not see this one's mounts. A namespace of `quelea
/// dev` passes: it has its own PID 1, which starts all its agents.
///
/// # Errors
/// Names the unit settings that cause this.
pub fn check() -> anyhow::Result<()> {
    // A new mount namespace copies all mounts, so checking one is enough.
    if namespace_is_private(Path::new("/")) { Err(anyhow::anyhow!(PRIVATE)) } else { Ok(()) }
}
