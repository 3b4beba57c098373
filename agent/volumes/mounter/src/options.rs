//! The arguments for the kernel's clients, which helper programs would otherwise build. No IO.

use std::net::SocketAddr;

use rustix::mount::MountFlags;

use crate::{ID_OFFSET, Share};

/// The options that mount(8) turns into flags, or acts on by itself.
const GENERIC: [(&str, MountFlags); 14] = [
    ("ro", MountFlags::RDONLY),
    ("noexec", MountFlags::NOEXEC),
    ("noatime", MountFlags::NOATIME),
    ("nodiratime", MountFlags::NODIRATIME),
    ("relatime", MountFlags::RELATIME),
    ("sync", MountFlags::SYNCHRONOUS),
    ("rw", MountFlags::empty()),
    ("async", MountFlags::empty()),
    ("defaults", MountFlags::empty()),
    ("nodev", MountFlags::empty()),
    ("nosuid", MountFlags::empty()),
    ("nofail", MountFlags::empty()),
    ("bg", MountFlags::empty()),
    ("_netdev", MountFlags::empty()),
];
/// Ceph's second protocol has this port; the kernel speaks the first unless it is told.
const MSGR2_PORT: u16 = 3300;
/// Twice this is well within the hour for which Ceph locks a node out.
const REQUEST_TIMEOUT_S: u32 = 900;

/// The source and the data of mount(2).
pub(crate) type Arguments = (String, String);

pub(crate) fn flags(share: &Share) -> MountFlags {
    let given = GENERIC.iter().filter(|(name, _)| share.options.iter().any(|own| own == name));
    given.fold(MountFlags::NODEV | MountFlags::NOSUID, |all, (_, flag)| all | *flag)
}

/// The class's options for the file system itself.
fn specific(share: &Share) -> impl Iterator<Item = &str> {
    let all = share.options.iter().map(String::as_str);
    all.filter(|option| GENERIC.iter().all(|(name, _)| name != option))
}

fn has(share: &Share, keys: &[&str]) -> bool {
    specific(share).any(|option| keys.contains(&option.split('=').next().unwrap_or_default()))
}

pub(crate) fn nfs(share: &Share, server: SocketAddr, path: &str) -> Arguments {
    // Each volume has a superblock of its own, so that it can be cut off alone.
    let mut options = vec![format!("addr={}", server.ip()), "nosharecache".to_owned()];
    options.push(format!("port={}", server.port()));
    if server.is_ipv6() && !has(share, &["proto"]) {
        options.push("proto=tcp6".into());
    }
    // With 4.2, Linux 6.12 reads zeros from Ganesha 4.3, without an error.
    if !has(share, &["vers", "nfsvers"]) {
        options.push("vers=4.1".into());
    }
    options.extend(specific(share).map(|option| match option {
        // mount.nfs negotiates the minor version; the kernel would take 4.0.
        "vers=4" | "nfsvers=4" if !has(share, &["minorversion"]) => "vers=4.1".to_owned(),
        // The locks of version 3 need a daemon.
        "vers=3" | "nfsvers=3" => "vers=3,nolock".to_owned(),
        option => option.to_owned(),
    }));
    let host = share.host();
    let source =
        if host.contains(':') { format!("[{host}]:{path}") } else { format!("{host}:{path}") };
    (source, options.join(","))
}

pub(crate) fn smb(share: &Share, server: SocketAddr, path: &str) -> Arguments {
    let mut options = vec![format!("ip={},port={},nosharesock", server.ip(), server.port())];
    options.push(format!("uid={ID_OFFSET},gid={ID_OFFSET},mfsymlinks"));
    // The server knows one user, so the pod's users all have that user's rights.
    if !has(share, &["file_mode", "dir_mode"]) {
        options.push("file_mode=0777,dir_mode=0777,noperm".into());
    }
    options.extend(specific(share).map(|option| {
        let id = option.split_once('=').and_then(|(key, id)| Some((key, id.parse::<u16>().ok()?)));
        match id {
            Some((key @ ("uid" | "gid"), id)) => format!("{key}={}", ID_OFFSET + u32::from(id)),
            _ => option.to_owned(),
        }
    }));
    options.push(format!("username={}", share.user));
    if !share.secret.is_empty() {
        options.push(format!("password={}", share.secret.replace(',', ",,")));
    }
    (format!("//{}/{path}", share.host()), options.join(","))
}

/// The line for /sys/bus/rbd/add_single_major (Documentation/ABI/testing/sysfs-bus-rbd).
pub(crate) fn rbd(share: &Share, monitors: &[SocketAddr], pool: &str, image: &str) -> String {
    let user =
        if share.user.is_empty() { "admin" } else { share.user.trim_start_matches("client.") };
    // `exclusive` hands the lock to no other node while this one answers. With `noshare`, the
    // fencing of one image leaves the others alone.
    let mut options =
        vec![format!("name={user},exclusive,noshare,mount_timeout=15,lock_timeout=15")];
    if !has(share, &["osd_request_timeout"]) {
        options.push(format!("osd_request_timeout={REQUEST_TIMEOUT_S}"));
    }
    if monitors.iter().all(|monitor| monitor.port() == MSGR2_PORT) && !has(share, &["ms_mode"]) {
        options.push("ms_mode=prefer-crc".into());
    }
    options.extend(specific(share).map(str::to_owned));
    let key = share.secret.split(|c: char| c == ',' || c.is_whitespace()).next();
    options.extend(key.filter(|key| !key.is_empty()).map(|key| format!("secret={key}")));
    let monitors: Vec<String> = monitors.iter().map(SocketAddr::to_string).collect();
    format!("{} {} {pool} {image} -", monitors.join(","), options.join(","))
}

#[cfg(test)]
mod tests {
    use records::storage_class::StorageClass;

    use super::*;

    fn share(protocol: &str, path: &str, options: &[&str], secret: &str) -> Share {
        let class = StorageClass {
            protocol: protocol.into(),
            servers: vec!["nas:7".into()],
            path: path.into(),
            options: options.iter().map(|&option| option.into()).collect(),
            user: "ann".into(),
            ..StorageClass::default()
        };
        Share::new(&class, None, secret.as_bytes()).unwrap()
    }

    #[test]
    fn nfs_options_of_a_compose_file_are_translated() {
        let server = "10.0.0.5:2049".parse().unwrap();
        for (given, tail) in [
            (&[][..], "vers=4.1"),
            (&["rw", "nfsvers=4", "soft"], "vers=4.1,soft"),
            (&["vers=4.2", "noatime"], "vers=4.2"),
            (&["nfsvers=3"], "vers=3,nolock"),
        ] {
            let expected = format!("addr=10.0.0.5,nosharecache,port=2049,{tail}");
            assert_eq!(
                nfs(&share("nfs", "/x", given, ""), server, "/x"),
                ("nas:/x".into(), expected)
            );
        }
        assert!(
            flags(&share("nfs", "/x", &["ro"], ""))
                .contains(MountFlags::RDONLY | MountFlags::NODEV)
        );
    }

    #[test]
    fn smb_gets_the_pods_ids_and_the_whole_password() {
        let share = share("smb", "files", &["uid=33", "dir_mode=0750"], "a,ip=b\n");
        let (source, options) = smb(&share, "10.0.0.5:445".parse().unwrap(), "files/shop");
        assert_eq!(source, "//nas/files/shop");
        assert!(
            options.ends_with("uid=65536033,dir_mode=0750,username=ann,password=a,,ip=b"),
            "{options}"
        );
        assert!(!options.contains("noperm"));
    }

    #[test]
    fn an_image_is_mapped_exclusively() {
        let line = rbd(
            &share("rbd", "pool", &[], "AQ==\n"),
            &["10.0.0.1:3300".parse().unwrap()],
            "pool",
            "a.b",
        );
        assert!(line.starts_with("10.0.0.1:3300 name=ann,exclusive,noshare,"), "{line}");
        assert!(line.ends_with(",ms_mode=prefer-crc,secret=AQ== pool a.b -"), "{line}");
    }
}
