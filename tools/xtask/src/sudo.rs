//! Running a task through `sudo` in the clone of a user who is not root.

use std::env;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run;

pub(crate) fn is_root() -> bool {
    Path::new("/proc/self").metadata().is_ok_and(|process| process.uid() == 0)
}

fn cargo_home() -> Option<PathBuf> {
    env::var_os("CARGO_HOME").map(PathBuf::from).or_else(|| Some(env::home_dir()?.join(".cargo")))
}

/// The command that repeats this task as root.
pub(crate) fn advice() -> String {
    let rustup_home = env::var_os("RUSTUP_HOME").map(PathBuf::from);
    let homes = [("CARGO_HOME", cargo_home()), ("RUSTUP_HOME", rustup_home)];
    let homes = homes.iter().filter_map(|(name, dir)| Some((*name, dir.as_deref()?)));
    command_line(homes, env::args().skip(1))
}

/// `sudo` resets the variables by which a toolchain in a home directory is found, and sudo-rs
/// ignores `-E`. A user's `PATH` lacks the `sbin` directories.
fn command_line<'a>(
    homes: impl Iterator<Item = (&'a str, &'a Path)>,
    args: impl Iterator<Item = String>,
) -> String {
    let homes = homes.map(|(name, dir)| format!(" {name}={}", quote(&dir.to_string_lossy())));
    let args = String::from_iter(args.map(|arg| format!(" {}", quote(&arg))));
    format!("sudo env PATH=\"$PATH:/usr/sbin:/sbin\"{} cargo xtask{args}", String::from_iter(homes))
}

fn quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-:=,".contains(c);
    match !word.is_empty() && word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

/// Gives what cargo has written as root back to the user of `sudo`, whose next build would
/// otherwise be refused. The rest of `target` has root file systems, in which owners matter.
pub(crate) fn return_build_files() {
    let id = |name| env::var(name).ok()?.parse::<u32>().ok();
    let (Some(user @ 1..), Some(group)) = (id("SUDO_UID"), id("SUDO_GID")) else { return };
    let is_theirs = |dir: &Path| dir.metadata().is_ok_and(|it| it.uid() == user);
    if !is_root() || !is_theirs(&run::root()) {
        return;
    }
    let target = run::root().join("target");
    let is_cargos = |path: &PathBuf| {
        path.is_file() || [".cargo-lock", "CACHEDIR.TAG"].iter().any(|it| path.join(it).exists())
    };
    let entries = target.read_dir().into_iter().flatten().flatten().map(|entry| entry.path());
    let mut chown = Command::new("chown");
    chown.args(["--recursive", "--no-dereference", "--from=0", &format!("{user}:{group}")]);
    chown.args(entries.filter(is_cargos)).args(cargo_home().filter(|dir| is_theirs(dir)));
    let result = lchown(&target, Some(user), Some(group)).map_err(anyhow::Error::from);
    if let Err(error) = result.and_then(|()| run::output(&mut chown)) {
        eprintln!("some files in {} still belong to root: {error:#}", target.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_passes_the_toolchain_and_the_arguments_through_an_emptied_environment() {
        let homes = [("RUSTUP_HOME", Path::new("/home/it's me/.rustup"))];
        let args = ["test", "--only", "a b"].map(String::from);
        let line = command_line(homes.into_iter(), args.into_iter());
        let probe = r#"sh -c 'printf "%s|" "$RUSTUP_HOME" "$@"' sh"#;
        let script = line.replace("sudo", "env -i").replace("cargo xtask", probe);
        let printed = run::output(Command::new("sh").args(["-c", &script])).unwrap();
        assert_eq!(printed, "/home/it's me/.rustup|test|--only|a b|");
    }
}
