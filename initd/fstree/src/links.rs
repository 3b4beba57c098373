//! Recognises the further names of a file, so that a copy keeps hard links.

use std::collections::BTreeMap;
use std::io;

use rustix::fs::Stat;

use crate::Limit;
use crate::cursor::{Identity, identity};

pub(crate) const LINKS_BYTES_MAX: usize = 256 << 20;
const OVERHEAD_BYTES: usize = 64;

/// The first path of each file that has several.
#[derive(Debug, Default)]
pub struct HardLinks {
    paths: BTreeMap<Identity, Vec<u8>>,
    bytes: usize,
}

impl HardLinks {
    /// The path under which this file was seen before. Otherwise it remembers `path`.
    ///
    /// # Errors
    /// [`Limit::HardLinks`].
    pub fn earlier(&mut self, stat: &Stat, path: &[u8]) -> io::Result<Option<Vec<u8>>> {
        if stat.st_nlink < 2 {
            return Ok(None);
        }
        if let Some(first) = self.paths.get(&identity(stat)) {
            return Ok((first != path).then(|| first.clone()));
        }
        self.bytes += path.len() + OVERHEAD_BYTES;
        if self.bytes > LINKS_BYTES_MAX {
            return Err(Limit::HardLinks.into());
        }
        self.paths.insert(identity(stat), path.to_vec());
        Ok(None)
    }
}
