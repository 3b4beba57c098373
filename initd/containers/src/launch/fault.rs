//! The typed cause of a program that cannot be executed.
//!
//! A shim reports a failed launch as a step, an errno and a text. `execve` uses one errno for
//! several causes, so the shim replaces it by one that stands for a single cause. That leaves the
//! protocol as older agents know it.

use rustix::io::Errno;

use super::Step;

/// Why a program could not be executed, where the operator can do something about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecFault {
    /// The image has no such program.
    NotFound,
    /// The image lacks the script's interpreter or the program's dynamic loader.
    MissingInterpreter,
    /// The program is built for another CPU architecture.
    WrongArchitecture,
    /// The container's user may not execute the file.
    NotExecutable,
    /// Arguments and environment exceed the kernel's limit.
    TooLarge,
}

impl ExecFault {
    const ALL: [Self; 5] = [
        Self::NotFound,
        Self::MissingInterpreter,
        Self::WrongArchitecture,
        Self::NotExecutable,
        Self::TooLarge,
    ];

    /// The cause of a failure that a shim has reported, if it is one of these.
    #[must_use]
    pub fn of(step: Step, errno: i32, text: &str) -> Option<Self> {
        if step != Step::Exec {
            return None;
        }
        let has_errno = |fault: &Self| fault.errno().raw_os_error() == errno;
        Self::of_older_shim(errno, text).or_else(|| Self::ALL.into_iter().find(has_errno))
    }

    /// The exit code that a shell gives such a program.
    #[must_use]
    pub fn exit_code(self) -> i32 {
        match self {
            Self::NotFound | Self::MissingInterpreter => 127,
            Self::WrongArchitecture | Self::NotExecutable | Self::TooLarge => 126,
        }
    }

    /// The errno by which the shim reports this cause.
    pub(super) fn errno(self) -> Errno {
        match self {
            Self::NotFound => Errno::NOENT,
            Self::MissingInterpreter => Errno::LIBACC,
            Self::WrongArchitecture => Errno::NOTSUP,
            Self::NotExecutable => Errno::ACCESS,
            Self::TooLarge => Errno::TOOBIG,
        }
    }

    /// Shims of older releases pass on the kernel's errno, so only their wording tells these apart.
    fn of_older_shim(errno: i32, text: &str) -> Option<Self> {
        let is_interpreter = text.contains("whose interpreter") || text.contains("the loader");
        match errno {
            libc::ENOENT if is_interpreter => Some(Self::MissingInterpreter),
            libc::ENOEXEC if text.contains("is built for") => Some(Self::WrongArchitecture),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_errno_alone_gives_the_cause() {
        for fault in ExecFault::ALL {
            let errno = fault.errno().raw_os_error();
            assert_eq!(ExecFault::of(Step::Exec, errno, ""), Some(fault));
            assert_eq!(ExecFault::of(Step::Mount, errno, ""), None);
        }
    }

    #[test]
    fn reports_of_older_shims_are_understood() {
        use ExecFault::{MissingInterpreter, NotFound, WrongArchitecture};

        let missing = |text| ExecFault::of(Step::Exec, libc::ENOENT, text);
        assert_eq!(missing("no program \"x\" in the image"), Some(NotFound));
        let script = "\"x\" is a script whose interpreter /bin/zsh is not in the image";
        assert_eq!(missing(script), Some(MissingInterpreter));
        let dynamic = "\"x\" needs the loader /lib/ld.so, which is not in the image";
        assert_eq!(missing(dynamic), Some(MissingInterpreter));
        let format = |text| ExecFault::of(Step::Exec, libc::ENOEXEC, text);
        assert_eq!(format("\"x\" is built for arm, this node is x86_64"), Some(WrongArchitecture));
        assert_eq!(format("\"x\" is neither a program of this machine nor a script with #!"), None);
    }
}
