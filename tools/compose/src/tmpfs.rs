//! A tmpfs with its mount options, from `tmpfs`, a mount of that type, or `driver_opts`.

use crate::note::{Notes, Weight};
use crate::service::size;
use crate::write::Table;
use crate::yaml::{At, Node};

const MODE_DEFAULT: u32 = 0o1777;

/// The entry of a container's `tmpfs` for options such as `size=64m,mode=1770`.
pub(crate) fn entry(path: &str, options: &str, service: &str, at: &At, notes: &mut Notes) -> Table {
    let mut table = Table::default().with("path", path);
    let (mut has_user, mut has_group) = (false, false);
    for option in options.split(',').map(str::trim) {
        let (name, value) = option.split_once('=').unwrap_or((option, ""));
        let key = format!("tmpfs: {name}");
        match (name, size(&Node::text(at, value))) {
            ("size", Ok(bytes)) => table.set("size", bytes),
            ("mode", _) => table.set("mode", value),
            ("uid", _) => has_user = value != "0",
            ("gid", _) => has_group = value != "0",
            ("" | "defaults" | "rw" | "exec" | "nosuid" | "nodev" | "noatime" | "relatime", _) => {}
            ("ro", _) => notes.unenforced(&key, service, at, "a tmpfs is always writable"),
            ("noexec", _) => table.set("noexec", true),
            _ => {
                let note = format!("the mount option `{option}` is not supported, and ignored");
                notes.add(Weight::Lacking, &key, service, at, note);
            }
        }
    }
    // A spec's tmpfs belongs to root, so its intended owner needs the permissions of others.
    let mode = table.text("mode").and_then(|mode| u32::from_str_radix(mode, 8).ok());
    let mode = mode.unwrap_or(MODE_DEFAULT);
    let bits = |is_set: bool, shift: u32| if is_set { (mode >> shift) & 0o7 } else { 0 };
    let wider = mode | ((bits(has_user, 6) | bits(has_group, 3)) * 0o11);
    if wider != mode {
        table.set("mode", format!("{wider:04o}"));
    }
    if has_user || has_group {
        let note = format!(
            "a tmpfs always belongs to root; it gets the mode {wider:04o}, which opens it to all \
             users of this container"
        );
        notes.add(Weight::Differs, "tmpfs: uid, gid", service, at, note);
    }
    table
}
