//! The agent's mount namespace. Each agent takes over the mounts of running containers from the
//! previous one, so both must see them.

use std::path::Path;

use imagefs::namespace_is_private;

const PRIVATE: &str = "\
the agent was started in a mount namespace of its own: after a restart it would not see the files of containers that run.
Under systemd `systemctl revert quelea` takes back what was changed of its unit. Or take out by `systemctl edit quelea` what makes one:
PrivateTmp=, PrivateDevices=, PrivateMounts=, ProtectHome=, ProtectSystem=, ProtectKernelTunables=, ProtectKernelModules=, ProtectKernelLogs=, ProtectControlGroups=,
ReadOnlyPaths=, ReadWritePaths=, InaccessiblePaths=, TemporaryFileSystem=, BindPaths=, RootDirectory=.
For another network use `nsenter --net=FILE`, which makes none, not `ip netns exec`.";

/// Refuses to start where the next agent would not see this one's mounts. A namespace of `quelea
/// dev` passes: it has its own PID 1, which starts all its agents.
///
/// # Errors
/// Names the unit settings that cause this.
pub fn check() -> anyhow::Result<()> {
    // A new mount namespace copies all mounts, so checking one is enough.
    if namespace_is_private(Path::new("/")) { Err(anyhow::anyhow!(PRIVATE)) } else { Ok(()) }
}
