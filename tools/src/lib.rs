//! `quelea`, the operator's command line.
//!
//! `cli` defines the arguments, `context` selects the node to connect to, `cmd` implements the
//! commands, `dev` runs a flock on this machine and `output` prints. No cluster decision is made
//! here: the program queries nodes and signs what it submits.
//!
//! `exit` defines the exit codes. Error messages go to standard error.

/// Replaces the standard macro, which prints untrusted control characters unescaped and panics on a
/// closed pipe (`quelea ps | head -1`).
macro_rules! println {
    () => { $crate::output::print(format_args!("\n")) };
    ($($words:tt)*) => { $crate::output::print(format_args!("{}\n", format_args!($($words)*))) };
}

/// Like [`println`], without the newline.
macro_rules! print {
    ($($words:tt)*) => { $crate::output::print(format_args!($($words)*)) };
}

/// Like [`println`], to standard error.
macro_rules! eprintln {
    () => { $crate::output::eprint(format_args!("\n")) };
    ($($words:tt)*) => { $crate::output::eprint(format_args!("{}\n", format_args!($($words)*))) };
}

/// Like [`print`], to standard error.
macro_rules! eprint {
    ($($words:tt)*) => { $crate::output::eprint(format_args!($($words)*)) };
}

pub mod cli;
pub mod cmd;
pub mod context;
pub mod dev;
pub mod exit;
pub mod flocks;
pub mod output;
pub mod terminal;
mod zone;
