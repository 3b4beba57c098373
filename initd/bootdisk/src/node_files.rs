//! A node's `/etc/quelea` on the boot partition: its keys, name and network settings.
//!
//! They are not on the state partition, so that a node whose state is damaged can still be reached
//! and repaired. `node.bin` has two halves that are written in turn:
//!
//! ```text
//! CRC-32 of the rest u32 ┊ generation u64 ┊ length u32 ┊ files
//! file: mode u16 ┊ length of the path u16 ┊ length of the content u32 ┊ path ┊ content
//! ```

use std::fs;
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Component, Path};

use compact::BTreeMap;

use crate::{Device, Esp, field, invalid};

const HEADER_BYTES: usize = 16;
const DEPTH_MAX: usize = 4;
/// These describe one boot or its image, not the node.
const OF_THE_BOOT: [&str; 3] = ["image", "served", "boot.toml"];

/// The mode and the content of each file, by its relative path.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct NodeFiles(pub BTreeMap<String, (u16, Vec<u8>)>);

impl NodeFiles {
    /// Reads the regular files below a directory.
    pub fn read(dir: &Path) -> io::Result<Self> {
        let mut files = Self::default();
        files.add(dir, "", 0).map(|()| files)
    }

    fn add(&mut self, dir: &Path, prefix: &str, depth: usize) -> io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let name = format!("{prefix}{}", entry.file_name().to_string_lossy());
            // A file that is being replaced, or that is on trial.
            if OF_THE_BOOT.contains(&name.as_str()) || name.ends_with(".new") {
                continue;
            }
            let metadata = entry.metadata()?;
            if metadata.is_dir() && depth < DEPTH_MAX {
                self.add(&entry.path(), &format!("{name}/"), depth + 1)?;
            } else if metadata.is_file() {
                let mode = (metadata.permissions().mode() & 0o777) as u16;
                self.0.insert(name, (mode, fs::read(entry.path())?));
            }
        }
        Ok(())
    }

    /// Writes the files below a directory, in place of those with their names.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        for (name, (mode, content)) in &self.0 {
            let path = dir.join(name);
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(path.parent().unwrap_or(dir))?;
            let _ = fs::remove_file(&path);
            let mut options = fs::File::options();
            options
                .write(true)
                .create_new(true)
                .mode((*mode).into())
                .open(&path)?
                .write_all(content)?;
        }
        Ok(())
    }

    fn encode(&self, generation: u64) -> Vec<u8> {
        let mut files = Vec::new();
        for (name, (mode, content)) in &self.0 {
            files.extend([*mode, name.len() as u16].map(u16::to_le_bytes).as_flattened());
            files.extend((content.len() as u32).to_le_bytes());
            files.extend(name.as_bytes());
            files.extend(content);
        }
        let len = (files.len() as u32).to_le_bytes();
        let rest = [&generation.to_le_bytes()[..], &len, &files].concat();
        [&crc32fast::hash(&rest).to_le_bytes()[..], &rest].concat()
    }

    fn parse(mut bytes: &[u8]) -> Option<Self> {
        let mut files = Self::default();
        while !bytes.is_empty() {
            let (head, rest) = bytes.split_at_checked(8)?;
            let (name, rest) = rest.split_at_checked(u16::from_le_bytes(field(head, 2)).into())?;
            let (content, rest) =
                rest.split_at_checked(u32::from_le_bytes(field(head, 4)) as usize)?;
            let name = std::str::from_utf8(name).ok()?;
            if !Path::new(name).components().all(|part| matches!(part, Component::Normal(_))) {
                return None;
            }
            let mode = u16::from_le_bytes(field(head, 0)) & 0o777;
            files.0.insert(name.to_owned(), (mode, content.to_vec()));
            bytes = rest;
        }
        Some(files)
    }
}

/// The place of `node.bin` on a device.
pub struct NodeFilesArea<'a> {
    pub device: &'a dyn Device,
    pub at: u64,
    pub half_bytes: u64,
}

impl NodeFilesArea<'_> {
    fn half(&self, half: u64) -> io::Result<Option<(u64, NodeFiles)>> {
        let at = self.at + half * self.half_bytes;
        let header = self.device.read_vec(at, HEADER_BYTES)?;
        let len = HEADER_BYTES as u64 + u64::from(u32::from_le_bytes(field(&header, 12)));
        let bytes = self.device.read_vec(at, len.min(self.half_bytes) as usize)?;
        let is_whole = crc32fast::hash(&bytes[4..]) == u32::from_le_bytes(field(&header, 0));
        let files = NodeFiles::parse(&bytes[HEADER_BYTES..]).filter(|_| is_whole);
        Ok(files.map(|files| (u64::from_le_bytes(field(&header, 4)), files)))
    }

    /// The node's files with their generation; `None` if there are none.
    pub fn read(&self) -> io::Result<Option<(u64, NodeFiles)>> {
        Ok([self.half(0)?, self.half(1)?].into_iter().flatten().max_by_key(|(it, _)| *it))
    }

    /// Replaces the node's files. `generation` must be higher than the current one.
    pub fn write(&self, generation: u64, files: &NodeFiles) -> io::Result<()> {
        let of = |half| Ok::<_, io::Error>(self.half(half)?.map(|(it, _)| it));
        let (older, bytes) = (u64::from(of(1)? < of(0)?), files.encode(generation));
        if bytes.len() as u64 > self.half_bytes {
            let (kib, max) = (bytes.len() >> 10, self.half_bytes >> 10);
            return Err(invalid(format!("/etc/quelea has {kib} KiB; the limit is {max} KiB")));
        }
        self.device.commit(self.at + older * self.half_bytes, &bytes)
    }
}

impl Esp {
    fn node_files_area(&self) -> NodeFilesArea<'_> {
        let first = self.geometry.node_files(0);
        let at = self.at + self.geometry.offset(first.start);
        NodeFilesArea { device: &*self.device, at, half_bytes: self.geometry.size(&first) }
    }

    /// See [`NodeFilesArea::read`].
    pub fn node_files(&self) -> io::Result<Option<(u64, NodeFiles)>> {
        self.node_files_area().read()
    }

    /// See [`NodeFilesArea::write`].
    pub fn write_node_files(&self, generation: u64, files: &NodeFiles) -> io::Result<()> {
        self.node_files_area().write(generation, files)
    }
}
