//! Custom seccomp filters of a node's owner, in a line-based format that the node compiles:
//!
//! ```text
//! # what follows a # is for people
//! base default          # or compat, or none: everything refused
//! allow keyctl bpf
//! deny ptrace           # EPERM
//! absent io_uring_setup # ENOSYS
//! ```
//!
//! Later lines win. `allow` of a call that the base allows by its arguments (`clone`, `socket`,
//! `ioctl`, `personality`) allows it whole.

use std::fmt;

use super::table::{self, NUMBERS, Profile, Verdict};
use super::{Insn, names};

/// Longest text of a profile.
pub const TEXT_BYTES_MAX: usize = 64 << 10;

/// The profile of a container that may create user namespaces, and other namespaces and mounts in
/// those. Container runtimes do without a keyring only if the call is absent.
pub const USERNS: &str = "base compat
allow clone unshare setns sethostname setdomainname pivot_root mount umount2
allow fsopen fsconfig fsmount fspick open_tree move_mount mount_setattr
absent keyctl";

/// Calls without which nothing starts: a filter is loaded before the program is executed.
const NEEDED: [&str; 2] = ["execve", "exit_group"];

/// An error in a profile.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ProfileError {
    /// Larger than [`TEXT_BYTES_MAX`].
    TooLong,
    /// A line with an unknown keyword.
    Word {
        /// From 1.
        line: usize,
        word: String,
    },
    /// `base` of something else, or twice, or after other lines.
    Base {
        /// From 1.
        line: usize,
    },
    /// A name that is not a system call on this machine.
    Call {
        /// From 1.
        line: usize,
        name: String,
    },
    /// Without this call nothing could start.
    Needs(&'static str),
    /// Allowed and denied numbers alternate too often to fit a filter.
    TooScattered,
}

impl fmt::Display for ProfileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooLong => write!(f, "the seccomp profile is larger than 64 KiB"),
            Self::Word { line, word } => {
                write!(f, "line {line}: unknown rule \"{word}\"; use base, allow, deny or absent")
            }
            Self::Base { line } => {
                write!(f, "line {line}: `base` must be the first rule: default, compat or none")
            }
            Self::Call { line, name } => {
                write!(f, "line {line}: \"{name}\" is not a system call on this machine")
            }
            Self::Needs(call) => {
                write!(
                    f,
                    "system call {call} must be allowed to start a container; add `allow \
                     {call}` to the seccomp profile"
                )
            }
            Self::TooScattered => {
                write!(
                    f,
                    "the seccomp profile has too many rules for one filter; remove some rules"
                )
            }
        }
    }
}

impl std::error::Error for ProfileError {}

/// Reads and compiles a profile.
///
/// # Errors
/// [`ProfileError`], with the line.
pub fn compile(text: &str) -> Result<Vec<Insn>, ProfileError> {
    let profile = parse(text)?;
    let program = super::compile(&profile).map_err(|_| ProfileError::TooScattered)?;
    Ok(program.insns().to_vec())
}

/// Parses a profile into a verdict for each number.
pub(super) fn parse(text: &str) -> Result<Profile, ProfileError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(ProfileError::TooLong);
    }
    let mut profile: Option<Profile> = None;
    for (i, line) in text.lines().enumerate() {
        let line_number = i + 1;
        let line = line.split('#').next().unwrap_or_default();
        let mut words = line.split_whitespace();
        let Some(word) = words.next() else { continue };
        if word == "base" {
            let base = match (words.next(), words.next(), &profile) {
                (Some("default"), None, None) => table::profile(false),
                (Some("compat"), None, None) => table::profile(true),
                (Some("none"), None, None) => none(),
                _ => return Err(ProfileError::Base { line: line_number }),
            };
            profile = Some(base);
            continue;
        }
        let verdict = match word {
            "allow" => Verdict::Allow,
            "deny" => Verdict::Eperm,
            "absent" => Verdict::Enosys,
            other => return Err(ProfileError::Word { line: line_number, word: short(other) }),
        };
        let profile = profile.get_or_insert_with(|| table::profile(false));
        for name in words {
            let slot = names::number(name).and_then(|nr| profile.get_mut(nr));
            *slot.ok_or_else(|| ProfileError::Call { line: line_number, name: short(name) })? =
                verdict;
        }
    }
    let profile = profile.unwrap_or_else(|| table::profile(false));
    for call in NEEDED {
        if names::number(call).and_then(|nr| profile.get(nr)) != Some(&Verdict::Allow) {
            return Err(ProfileError::Needs(call));
        }
    }
    Ok(profile)
}

/// A profile that denies everything; unknown numbers get ENOSYS, as in the built-in one.
fn none() -> Profile {
    let mut profile: Profile = [Verdict::Eperm; NUMBERS];
    let known: Vec<usize> = names::all().map(|(_, nr)| nr).collect();
    for (nr, verdict) in profile.iter_mut().enumerate() {
        if !known.contains(&nr) {
            *verdict = Verdict::Enosys;
        }
    }
    profile
}

/// Shortens a word for an error message.
fn short(word: &str) -> String {
    word.chars().take(64).collect()
}
