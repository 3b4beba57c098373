//! The protocol between the host and the helper in a guest: JSON lines over a virtio serial port.

use serde::{Deserialize, Serialize};

/// Longest line either way; longer output is cut by the guest.
pub const LINE_BYTES_MAX: usize = 4 << 20;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Request {
    /// Echoed in the response.
    pub id: u64,
    pub op: Op,
}

/// What a helper can do.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    Ping,
    /// Run a program to its end.
    Exec {
        argv: Vec<String>,
        timeout_ms: u64,
    },
    /// Start a program and leave it alone; its PID is the output.
    Spawn {
        argv: Vec<String>,
        /// What it prints goes to this file.
        log: String,
    },
    /// The text of a file.
    Read {
        path: String,
    },
    /// Names in a directory.
    List {
        path: String,
    },
    /// PIDs of processes whose command line (words with spaces between) starts so, one a line.
    Find {
        starts: String,
    },
    Write {
        path: String,
        text: String,
    },
    Kill {
        pid: i32,
        signal: i32,
    },
    /// HTTP/1.1 over a Unix socket; the connection is closed after it.
    Http {
        socket: String,
        request: String,
    },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Answer {
    pub id: u64,
    /// Exit code, 128 + signal, or 0 for what is not a program.
    pub code: i32,
    pub out: String,
    pub err: String,
    /// Why the request could not be carried out.
    pub error: Option<String>,
}

/// The files of the workload `pages`.
pub(crate) const FILES: usize = 5;
pub(crate) const FILE_PAGES: usize = 1 << 18;
pub(crate) const PAGE_BYTES: usize = 4096;

/// The page that its write with this number goes to, counted through all files.
pub(crate) fn page_of(count: u64) -> usize {
    (count.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32) as usize % (FILES * FILE_PAGES)
}
