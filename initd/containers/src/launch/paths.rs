//! Resolves symbolic links in mount targets, to order the mounts. Debian has `/var/run -> /run`, so
//! a mount at one of the two must precede a mount below the other.

use std::os::fd::BorrowedFd;

use rustix::fs::{Mode, OFlags};

use super::mounts::{RESOLVE, openat2};

/// The kernel's limit on links per path (path_resolution(7)). A path with more is left as it is,
/// and its launch fails.
const LINKS_MAX: usize = 40;

/// `target` with links resolved, relative to the root. Components that do not exist yet are kept.
pub(super) fn without_links(root: BorrowedFd<'_>, target: &str) -> String {
    resolve(target, |path| {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let link = openat2(root, path, flags, Mode::empty(), RESOLVE).ok()?;
        rustix::fs::readlinkat(&link, c"", Vec::new()).ok()?.into_string().ok()
    })
}

/// The walk; `link` says where a path leads if it is a link.
fn resolve(target: &str, link: impl Fn(&str) -> Option<String>) -> String {
    let parts = |path: &str| -> Vec<String> {
        path.split('/').rev().filter(|p| !p.is_empty() && *p != ".").map(str::to_owned).collect()
    };
    let mut ahead = parts(target);
    let mut done: Vec<String> = Vec::new();
    let mut links = 0;
    while let Some(part) = ahead.pop() {
        if part == ".." {
            // `..` at the root stays at the root.
            done.pop();
            continue;
        }
        done.push(part);
        let Some(to) = link(&done.join("/")) else { continue };
        links += 1;
        if links > LINKS_MAX {
            return target.trim_matches('/').to_owned();
        }
        done.pop();
        if to.starts_with('/') {
            done.clear();
        }
        ahead.extend(parts(&to));
    }
    done.join("/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_lead_inside_the_root() {
        let link = |path: &str| {
            let links = [
                ("var/run", "/run"),
                ("bin", "usr/bin"),
                ("a", "../../b"),
                ("b/c", "."),
                ("loop", "loop"),
            ];
            links.iter().find(|(from, _)| *from == path).map(|(_, to)| (*to).to_owned())
        };
        for (target, real) in [
            ("/var/run", "run"),
            ("/var/run/app/x", "run/app/x"),
            ("/bin/sh", "usr/bin/sh"),
            ("/a/c/d", "b/d"),
            ("/srv//data/", "srv/data"),
            ("/loop/x", "loop/x"),
        ] {
            assert_eq!(resolve(target, link), real, "{target}");
        }
    }
}
