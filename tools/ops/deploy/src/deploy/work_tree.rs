//! What Git says about a path. It is the same in each checkout of a project.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::specs::foreign::ComposeOptions;

/// Its path from the root of its work tree, beginning with `/`; `None` outside of one.
pub(super) fn place(options: &ComposeOptions, path: &Path) -> Option<PathBuf> {
    let path = Path::new(".").join(path).canonicalize().ok()?;
    let root = match &options.checkout {
        Some(checkout) => &checkout.root,
        None => path.ancestors().find(|dir| dir.join(".git").exists())?,
    };
    Some(Path::new("/").join(path.strip_prefix(root).ok()?))
}

/// Whether Git tracks all files of a directory, so that each clone has them.
pub(super) fn is_tracked(options: &ComposeOptions, dir: &Path) -> bool {
    let mut git = Command::new("git");
    git.args([
        "-c",
        "core.fsmonitor=",
        "ls-files",
        "--others",
        "--directory",
        "--no-empty-directory",
    ]);
    let mut others = || git.current_dir(dir).stdin(Stdio::null()).output();
    options.checkout.is_some()
        || place(options, dir).is_some()
            && others().is_ok_and(|it| it.status.success() && it.stdout.is_empty())
}
