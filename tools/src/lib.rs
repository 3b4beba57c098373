//! `quelea`, the operator's command line, in three layers.
//!
//! `cli` defines the arguments, `ops` carries out the operations and `output` prints. `cmd` joins
//! them, in one module per topic. The program plans changes and signs them; nodes decide where pods
//! run, and carry out releases.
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

#[cfg(test)]
#[macro_use]
extern crate skip;

pub mod cli;
pub mod cmd;
pub mod each_site;
pub mod exit;
#[cfg(test)]
mod layers;
pub mod ops;
pub mod output;
mod sys;
pub mod terminal;

pub use ops_context::{port_mapping, redact, text};
