//! The files installed on a machine, by `quelea up` and by the packages (`cargo xtask package`).

/// The agent's path. Packages use the same one, so that neither copy shadows the other.
pub const QUELEAD: &str = "/usr/bin/quelead";
/// Units and settings, by path.
pub const FILES: [(&str, &str); 7] = [
    ("/usr/lib/systemd/system/quelea.service", include_str!("files/quelea.service")),
    ("/usr/lib/systemd/system/quelea-pods.service", include_str!("files/quelea-pods.service")),
    ("/usr/lib/systemd/system/run-quelea.mount", include_str!("files/run-quelea.mount")),
    ("/usr/lib/sysctl.d/60-quelea.conf", include_str!("files/60-quelea.conf")),
    ("/usr/lib/systemd/network/05-quelea.network", include_str!("files/05-quelea.network")),
    ("/usr/lib/tmpfiles.d/quelea.conf", include_str!("files/quelea.conf")),
    ("/etc/needrestart/conf.d/quelea.conf", include_str!("files/needrestart.conf")),
];
