//! What is installed on a machine, by path. Packages are made from it, too (`cargo xtask package`).

/// Where a node's own program lies: where a package has it, too, so that neither hides the other.
pub const QUELEAD: &str = "/usr/bin/quelead";
/// What makes a systemd machine a node, beside `quelead`, its credentials and `node.toml`.
pub const FILES: [(&str, &str); 6] = [
    ("/usr/lib/systemd/system/quelea.service", include_str!("files/quelea.service")),
    ("/usr/lib/systemd/system/quelea-pods.service", include_str!("files/quelea-pods.service")),
    ("/usr/lib/systemd/system/run-quelea.mount", include_str!("files/run-quelea.mount")),
    ("/usr/lib/sysctl.d/60-quelea.conf", include_str!("files/60-quelea.conf")),
    ("/usr/lib/systemd/network/05-quelea.network", include_str!("files/05-quelea.network")),
    ("/usr/lib/tmpfiles.d/quelea.conf", include_str!("files/quelea.conf")),
];
