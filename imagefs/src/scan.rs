//! Parses a tar file on disk, in a sandbox process if the store has one.
//!
//! The scanner reads the headers, seeks over file data, and emits frames: a tag byte, a length
//! (u32, little-endian) and a payload. The functions of [`Tar`] consume them and treat them as
//! untrusted. Without a sandbox the same frames are passed by function call.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::decompress::{invalid, peek};
use crate::erofs;
use crate::error::{Error, Result};
use crate::sandbox::{SandboxCommand, ScannerOutput};
use crate::tarfmt::{Member, Parser, TarError, TarFault};
use crate::tree::{self, Body, Builder, Node, NodeId, ROOT, Tree};

/// Bytes read at each header; the headers of small files that follow come with it.
const WINDOW_BYTES: usize = 8 << 10;
/// Largest payload: a member with a path and a link target of the longest extension header.
const FRAME_BYTES_MAX: usize = 4 << 20;
/// Most members of an archive that holds an image; images have three per layer.
const ARCHIVE_MEMBERS_MAX: usize = 10_000;
/// All frames of an archive's listing, which the parent keeps in memory.
const LISTING_BYTES_MAX: u64 = 16 << 20;
/// All paths of [`Tree::inherit`], each counted with the memory that holds it.
const INHERIT_BYTES_MAX: usize = tree::TEXT_BYTES_MAX;

/// A piece of the index, an [`Entry`] or a [`Member`], depending on the job.
const DATA: u8 = 0;
/// A path of [`Tree::inherit`].
const INHERIT: u8 = 1;
/// A [`TarError`]; the last frame.
const FAULT: u8 = 2;

#[derive(Clone, Copy)]
enum Job {
    Index,
    Entries,
    Members,
}

impl Job {
    fn argument(self) -> &'static str {
        match self {
            Job::Index => "--index",
            Job::Entries => "--entries",
            Job::Members => "--members",
        }
    }
}

type FrameSink<'a> = &'a mut dyn FnMut(u8, &[u8]) -> Result<()>;

/// A name in a layer's tree. Entries come depth first, a directory before its contents.
pub(crate) struct Entry {
    /// Number of directories above it: 0 for the root, which comes first.
    pub(crate) depth: usize,
    /// One valid path component; `.` for the root.
    pub(crate) name: Vec<u8>,
    /// The same for all hard links to a file.
    pub(crate) id: NodeId,
    /// A directory's node has no contents here.
    pub(crate) node: Node,
}

/// A tar file to be parsed. A malformed one gives [`Error::Tar`], a failed scanner
/// [`Error::Scanner`].
pub(crate) struct Tar<'a> {
    /// Open for reading only: the sandbox process gets this descriptor.
    pub(crate) file: &'a File,
    /// For error messages.
    pub(crate) path: &'a Path,
    pub(crate) size_bytes: u64,
    pub(crate) sandbox: Option<SandboxCommand>,
}

impl Tar<'_> {
    /// Passes the layer's EROFS index to `sink` in pieces, and returns [`Tree::inherit`].
    pub(crate) fn index(&self, sink: &mut dyn FnMut(&[u8]) -> Result<()>) -> Result<Vec<Vec<u8>>> {
        let (mut inherit, mut inherit_bytes) = (Vec::new(), 0);
        self.run(Job::Index, erofs::INDEX_BYTES_MAX, &mut |tag, payload| {
            if tag == DATA {
                return sink(payload);
            }
            inherit_bytes += payload.len() + size_of::<Vec<u8>>();
            if inherit_bytes > INHERIT_BYTES_MAX {
                return Err(fault(self.size_bytes, TarFault::TooMany));
            }
            inherit.push(payload.to_vec());
            Ok(())
        })?;
        Ok(inherit)
    }

    /// Passes each entry of the layer's tree to `sink`.
    pub(crate) fn entries(&self, sink: &mut dyn FnMut(Entry) -> Result<()>) -> Result<()> {
        // Directories on the path to the last entry, and that entry itself if it is one.
        let mut open = 0;
        self.run(Job::Entries, erofs::INDEX_BYTES_MAX, &mut |_, payload| {
            let (depth, name, id, node): (usize, Vec<u8>, NodeId, Node) = self.decode(payload)?;
            let is_dir = matches!(node.body, Body::Dir(_));
            let valid = match open {
                0 => depth == 0 && is_dir && name == b".",
                _ => (1..=open).contains(&depth) && depth <= ENTRY_DEPTH_MAX && is_component(&name),
            };
            if !valid {
                return Err(self.failure("the layer has an invalid directory entry"));
            }
            open = depth + usize::from(is_dir);
            sink(Entry { depth, name, id, node })
        })?;
        if open == 0 {
            Err(self.failure("internal error: no root directory was found in the image layer"))
        } else {
            Ok(())
        }
    }

    /// Passes each member of an image archive to `sink`. Its data lies within the file.
    pub(crate) fn members(&self, sink: &mut dyn FnMut(Member)) -> Result<()> {
        self.run(Job::Members, LISTING_BYTES_MAX, &mut |_, payload| {
            let member: Member = self.decode(payload)?;
            if member.data_offset.saturating_add(member.size) > self.size_bytes {
                return Err(fault(member.offset, TarFault::Truncated));
            }
            sink(member);
            Ok(())
        })
    }

    fn run(&self, job: Job, output_bytes_max: u64, sink: FrameSink<'_>) -> Result<()> {
        let mut output_bytes = 0;
        let mut handle = |tag, payload: &[u8]| {
            output_bytes += 1 + payload.len() as u64;
            match tag {
                _ if output_bytes > output_bytes_max => {
                    Err(fault(self.size_bytes, TarFault::TooLarge))
                }
                DATA | INHERIT => sink(tag, payload),
                FAULT => Err(self.decode::<TarError>(payload)?.into()),
                _ => Err(self.failure("internal error: the layer parser sent an unknown message")),
            }
        };
        let Some(command) = self.sandbox else { return self.scan(job, &mut handle) };
        let mut command = command();
        command.args([job.argument(), &self.size_bytes.to_string()]);
        let input = self.file.try_clone().map_err(|e| Error::io("dup", self.path, e))?;
        let output = ScannerOutput::spawn(command, input).map_err(|e| self.failure(e))?;
        let mut output = BufReader::new(output);
        let mut payload = Vec::new();
        while let Some(tag) = read_frame(&mut output, &mut payload).map_err(|e| self.failure(e))? {
            handle(tag, &payload)?;
        }
        Ok(())
    }

    fn decode<T: DeserializeOwned>(&self, payload: &[u8]) -> Result<T> {
        postcard::from_bytes(payload)
            .map_err(|_| self.failure("internal error: the layer parser sent a malformed message"))
    }

    fn failure(&self, detail: impl ToString) -> Error {
        Error::Scanner { path: self.path.into(), detail: detail.to_string() }
    }

    /// The scanner itself. Everything from here down runs in the sandbox.
    fn scan(&self, job: Job, sink: FrameSink<'_>) -> Result<()> {
        let (mut builder, mut members) = (Builder::new(), Vec::new());
        let parsed = self.parse(&mut |member| match job {
            Job::Members if members.len() >= ARCHIVE_MEMBERS_MAX => Err(TarFault::TooMany),
            Job::Members => {
                members.push(member);
                Ok(())
            }
            Job::Index | Job::Entries => builder.add(member),
        })?;
        let at_end = |fault| TarError { offset: self.size_bytes, path: Vec::new(), fault };
        let tree = match parsed.and_then(|()| builder.finish().map_err(at_end)) {
            Ok(tree) => tree,
            Err(error) => return sink(FAULT, &encode(&error)),
        };
        match job {
            Job::Members => members.iter().try_for_each(|member| sink(DATA, &encode(member))),
            Job::Entries => emit_entries(&tree, ROOT, b".", 0, sink),
            Job::Index => {
                tree.inherit.iter().try_for_each(|path| sink(INHERIT, path))?;
                match erofs::write_to(&tree, self.size_bytes, &mut |piece| sink(DATA, piece))? {
                    Some(_) => Ok(()),
                    None => sink(FAULT, &encode(&at_end(TarFault::TooLarge))),
                }
            }
        }
    }

    /// The outer error is a failed read, the inner one a malformed tar.
    fn parse(
        &self,
        sink: &mut dyn FnMut(Member) -> Result<(), TarFault>,
    ) -> Result<Result<(), TarError>> {
        let (mut parser, mut buffer, mut at) = (Parser::new(), [0; WINDOW_BYTES], 0);
        while at < self.size_bytes {
            let window = &mut buffer[..(self.size_bytes - at).min(WINDOW_BYTES as u64) as usize];
            self.file.read_exact_at(window, at).map_err(|e| Error::io("read", self.path, e))?;
            if let Err(error) = parser.feed(window, sink) {
                return Ok(Err(error));
            }
            at += window.len() as u64;
            at += parser.skip(self.size_bytes - at);
        }
        Ok(parser.finish())
    }
}

/// Deepest entry: the tree bounds the depth of an entry's parents, and may exceed it by one.
const ENTRY_DEPTH_MAX: usize = tree::DEPTH_MAX + 2;

fn is_component(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..")
        && name.len() <= tree::NAME_BYTES_MAX
        && !name.contains(&b'/')
        && !name.contains(&0)
}

fn fault(offset: u64, fault: TarFault) -> Error {
    TarError { offset, path: Vec::new(), fault }.into()
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    // Serialising plain data into a vector cannot fail.
    postcard::to_vec(value).unwrap_or_default()
}

fn emit_entries(
    tree: &Tree,
    id: NodeId,
    name: &[u8],
    depth: usize,
    sink: FrameSink<'_>,
) -> Result<()> {
    let Some(node) = tree.node(id) else { return Ok(()) };
    sink(DATA, &encode(&(depth, name, id, node)))?;
    let Body::Dir(dir) = &node.body else { return Ok(()) };
    dir.entries.iter().try_for_each(|(name, id)| emit_entries(tree, id, name, depth + 1, sink))
}

/// Returns the frame's tag, or `None` once the child has exited successfully.
fn read_frame(output: &mut impl io::BufRead, payload: &mut Vec<u8>) -> io::Result<Option<u8>> {
    if peek(output)?.is_empty() {
        return Ok(None);
    }
    let mut head = [0; 5];
    output.read_exact(&mut head)?;
    let [tag, length @ ..] = head;
    let length = u32::from_le_bytes(length) as usize;
    if length > FRAME_BYTES_MAX {
        return Err(invalid("internal error: the layer parser sent an oversized message"));
    }
    payload.resize(length, 0);
    output.read_exact(payload)?;
    Ok(Some(tag))
}

/// Runs a job in the sandbox process and writes its frames to `output`.
pub(crate) fn serve(job: &str, file: &File, size_bytes: u64, output: File) -> io::Result<()> {
    let job = [Job::Index, Job::Entries, Job::Members].into_iter().find(|j| j.argument() == job);
    let job = job.ok_or_else(|| invalid("internal error: unknown layer parser request"))?;
    let mut output = BufWriter::new(output);
    let tar = Tar { file, path: Path::new("standard input"), size_bytes, sandbox: None };
    let scanned = tar.scan(job, &mut |tag, payload| {
        let [a, b, c, d] = (payload.len() as u32).to_le_bytes();
        let written = output.write_all(&[tag, a, b, c, d]).and_then(|()| output.write_all(payload));
        written.map_err(|e| Error::io("write", "standard output", e))
    });
    scanned.map_err(invalid)?;
    output.flush()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Stands in for a broken scanner: its output is the file that it was given.
    fn echo() -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", "exec cat", "scanner"]);
        command
    }

    fn with_output<T>(output: &[u8], call: impl FnOnce(&Tar<'_>) -> T) -> T {
        let file = rustix::fs::memfd_create("frames", rustix::fs::MemfdFlags::CLOEXEC).unwrap();
        let file = File::from(file);
        file.write_all_at(output, 0).unwrap();
        call(&Tar { file: &file, path: Path::new("tar"), size_bytes: 1024, sandbox: Some(echo) })
    }

    fn frame(tag: u8, payload: &[u8]) -> Vec<u8> {
        [&[tag][..], &(payload.len() as u32).to_le_bytes(), payload].concat()
    }

    fn entry(depth: usize, name: &[u8], is_dir: bool) -> Vec<u8> {
        let mut node = Builder::new().finish().unwrap().nodes.remove(0);
        if !is_dir {
            node.body = Body::Symlink(b"/"[..].into());
        }
        frame(DATA, &encode(&(depth, name, 1_u32, node)))
    }

    #[test]
    fn entries_that_would_leave_the_layer_are_refused() {
        let count = |frames: &[Vec<u8>]| {
            let mut count = 0;
            let mut sink = |_| {
                count += 1;
                Ok(())
            };
            with_output(&frames.concat(), |tar| tar.entries(&mut sink)).map(|()| count)
        };
        let root = || entry(0, b".", true);
        let valid = [root(), entry(1, b"a", true), entry(2, b"b", false), entry(1, b"c", false)];
        assert_eq!(count(&valid).unwrap(), 4);
        let nested = (1..=ENTRY_DEPTH_MAX + 1).map(|depth| entry(depth, b"d", true));
        let mut invalid = vec![
            vec![],
            vec![entry(1, b"a", true)],
            vec![entry(0, b".", false)],
            vec![entry(0, b"..", true)],
            vec![root(), root()],
            vec![root(), entry(2, b"a", true)],
            vec![root(), entry(1, b"link", false), entry(2, b"below", false)],
            std::iter::once(root()).chain(nested).collect(),
        ];
        for name in [&b""[..], b".", b"..", b"a/b", b"/a", b"a\0", &[b'a'; 256]] {
            invalid.push(vec![root(), entry(1, name, true)]);
        }
        for frames in invalid {
            assert!(matches!(count(&frames), Err(Error::Scanner { .. })), "{frames:?}");
        }
    }

    #[test]
    fn malformed_frames_are_errors() {
        let index = |output: &[u8]| with_output(output, |tar| tar.index(&mut |_| Ok(())));
        let whole = [frame(INHERIT, b"usr"), frame(DATA, b"index")].concat();
        assert_eq!(index(&whole).unwrap(), [b"usr"]);
        let oversized = vec![DATA, 0xff, 0xff, 0xff, 0xff];
        for output in
            [whole[..whole.len() - 1].to_vec(), oversized, frame(9, b""), frame(FAULT, b"")]
        {
            assert!(matches!(index(&output), Err(Error::Scanner { .. })), "{output:?}");
        }
        let error = TarError { offset: 512, path: b"a/../b".to_vec(), fault: TarFault::DotDot };
        let refused = index(&frame(FAULT, &encode(&error)));
        assert!(matches!(refused, Err(Error::Tar { offset: 512, fault: TarFault::DotDot, .. })));
    }
}
