//! Kernel upgrades: the order that an operator signs, and how a node stages it for PID 1.
//!
//! The request body is one stream: the length of the signed order (4 bytes, big endian), the order,
//! the kernel, the initramfs. The signature is verified before anything is written, and the files'
//! digests before they are used. The node's own files are prepended to the initramfs, so one boot
//! image serves every machine.

mod own;

use std::fs::{self, File};
use std::io::Write as _;
use std::path::{Path, PathBuf};

use abi::boot::TRIAL_S;
use identity::Error;
use identity::{OperatorKey, SignedOrder};
use ring::digest::{Context, SHA256, digest};
use serde::{Deserialize, Serialize};

/// The domain separator of the signature.
const DOMAIN: &[u8] = b"quelea upgrade v1\0";
/// The largest kernel or initramfs, in bytes.
pub const FILE_BYTES_MAX: u64 = 512 << 20;
/// The longest kernel command line, in bytes (x86 `COMMAND_LINE_SIZE`).
pub const CMDLINE_BYTES_MAX: usize = 2048;
/// The largest signed order, in bytes.
const ORDER_BYTES_MAX: usize = 8 * 1024;
/// The kernel argument with the boot image's id.
pub const IMAGE_WORD: &str = "quelea.image=";
/// The kernel argument with the seconds after which PID 1 rolls back an unconfirmed kernel.
const TRIAL_ARGUMENT: &str = "quelea.trial=";

/// One file of a boot image.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    pub size_bytes: u64,
    pub sha256: [u8; 32],
}

/// An instruction to one node to boot another kernel and initramfs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub node: String,
    pub kernel: Part,
    pub initramfs: Part,
    /// The kernel command line; the current one if absent.
    pub cmdline: Option<String>,
    /// Seconds after which PID 1 rolls back unless the node is healthy; 0 for no trial.
    pub trial_s: u32,
    /// The operator's clock, in milliseconds since 1970; makes each order unique.
    pub at_ms: u64,
}

impl Part {
    pub fn of(bytes: &[u8]) -> Self {
        let mut sha256 = [0; 32];
        sha256.copy_from_slice(digest(&SHA256, bytes).as_ref());
        Self { size_bytes: bytes.len() as u64, sha256 }
    }
}

fn bad(reason: impl Into<String>) -> Error {
    Error::Malformed { what: "upgrade", reason: reason.into() }
}

/// Checks the kernel command line and the trial of an upgrade.
pub(crate) fn check_arguments(cmdline: Option<&str>, trial_s: u32) -> Result<(), Error> {
    let cmdline = cmdline.unwrap_or_default();
    if cmdline.len() > CMDLINE_BYTES_MAX || cmdline.chars().any(char::is_control) {
        return Err(bad(format!(
            "the kernel command line must be one line of at most {CMDLINE_BYTES_MAX} bytes"
        )));
    }
    if trial_s > 0 && !TRIAL_S.contains(&trial_s.into()) {
        let (least, most) = (TRIAL_S.start(), TRIAL_S.end());
        return Err(bad(format!(
            "--trial (the time until an unhealthy upgrade is rolled back) must be {least} to \
             {most} s, or 0 for no rollback"
        )));
    }
    Ok(())
}

impl Order {
    fn check(&self) -> Result<(), Error> {
        for (name, part) in [("kernel", self.kernel), ("initramfs", self.initramfs)] {
            if part.size_bytes == 0 || part.size_bytes > FILE_BYTES_MAX {
                return Err(bad(format!(
                    "the {name} has {} bytes; expected 1 to {FILE_BYTES_MAX}",
                    part.size_bytes
                )));
            }
        }
        check_arguments(self.cmdline.as_deref(), self.trial_s)
    }

    /// The head of the request: the length of the signed order, and the order.
    pub fn sign(&self, key: &OperatorKey) -> Result<Vec<u8>, Error> {
        self.check()?;
        let payload = postcard::to_vec(self).map_err(|e| bad(e.to_string()))?;
        let signed = key.sign_for(DOMAIN, payload).to_bytes()?;
        let length = u32::try_from(signed.len()).map_err(|e| bad(e.to_string()))?;
        Ok([&length.to_be_bytes()[..], &signed].concat())
    }

    /// Verifies a signed order and returns it with the signing operator's name.
    pub fn verify<'a>(
        signed: &[u8],
        node: &str,
        operators: &'a [([u8; 32], String)],
    ) -> Result<(Self, &'a str), Error> {
        let signed = SignedOrder::from_bytes(signed)?;
        let (payload, name) = signed.open_for(DOMAIN, operators)?;
        let order: Self = postcard::from_bytes(payload).map_err(|e| bad(e.to_string()))?;
        order.check()?;
        if order.node != node {
            return Err(bad(format!(
                "the upgrade was signed for node {}, but was sent to {node}",
                order.node
            )));
        }
        Ok((order, name))
    }

    /// The id that a node reports while it runs this image.
    pub fn image(&self) -> String {
        let payload = postcard::to_vec(self).unwrap_or_default();
        identity::hex::encode(digest(&SHA256, &payload).as_ref()).chars().take(12).collect()
    }

    /// The complete kernel command line; `running` is the current one.
    pub fn full_cmdline(&self, running: &str) -> String {
        let own = [IMAGE_WORD, TRIAL_ARGUMENT, "BOOT_IMAGE=", "initrd=", "quelea.slot="];
        let words = self.cmdline.as_deref().unwrap_or(running).split_ascii_whitespace();
        let mut words: Vec<String> =
            words.filter(|w| !own.iter().any(|o| w.starts_with(o))).map(str::to_owned).collect();
        words.push(format!("{IMAGE_WORD}{}", self.image()));
        if self.trial_s > 0 {
            words.push(format!("{TRIAL_ARGUMENT}{}", self.trial_s));
        }
        words.join(" ")
    }
}

enum State {
    Length(Vec<u8>),
    Order { length: usize, bytes: Vec<u8> },
    Files,
}

/// Receives the body of an upgrade request in chunks of any size.
pub struct UpgradeReceiver {
    dir: PathBuf,
    node: String,
    operators: Vec<([u8; 32], String)>,
    running: String,
    /// The machine's own files.
    own: PathBuf,
    state: State,
    order: Option<(Order, String)>,
    staging: Option<StagingDir>,
    /// The file being written: its index in `NAMES`, its hash so far and the bytes still expected.
    file: Option<(usize, File, Context, u64)>,
    done: usize,
}

/// The staging directory, locked so that two uploads cannot mix their files.
struct StagingDir {
    dir: PathBuf,
    _lock: File,
    complete: bool,
}

impl Drop for StagingDir {
    /// Deletes an incomplete image, which would use memory on a tmpfs.
    fn drop(&mut self) {
        if !self.complete {
            let _ = fstree::remove(&self.dir);
        }
    }
}

const INITRD: &str = "initrd";
const NAMES: [&str; 2] = ["kernel", INITRD];

impl UpgradeReceiver {
    /// Stages in `dir`, which is emptied first. `running` is the current kernel command line, `own`
    /// the directory with the node's configuration and credentials.
    pub fn new(
        dir: &Path,
        node: &str,
        operators: &[([u8; 32], String)],
        running: &str,
        own: &Path,
    ) -> Self {
        Self {
            dir: dir.into(),
            node: node.into(),
            operators: operators.to_vec(),
            running: running.into(),
            own: own.into(),
            state: State::Length(Vec::new()),
            order: None,
            staging: None,
            file: None,
            done: 0,
        }
    }

    /// Receives the next chunk.
    ///
    /// # Errors
    /// The data does not match what an operator signed, or a file cannot be written. Nothing stays
    /// staged.
    pub fn write(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            match &mut self.state {
                State::Length(length) => {
                    take(&mut bytes, length, 4);
                    if let Ok(length) = <[u8; 4]>::try_from(length.as_slice()) {
                        let length = u32::from_be_bytes(length) as usize;
                        if length > ORDER_BYTES_MAX {
                            return Err(bad(format!(
                                "the signed upgrade request has {length} bytes; the limit is {ORDER_BYTES_MAX}"
                            )));
                        }
                        self.state = State::Order { length, bytes: Vec::new() };
                    }
                }
                State::Order { length, bytes: signed } => {
                    take(&mut bytes, signed, *length);
                    if signed.len() == *length {
                        let (order, by) = Order::verify(signed, &self.node, &self.operators)?;
                        self.order = Some((order, by.to_owned()));
                        self.state = State::Files;
                        self.empty()?;
                    }
                }
                State::Files => self.file_bytes(&mut bytes)?,
            }
        }
        Ok(())
    }

    fn empty(&mut self) -> Result<(), Error> {
        let path = self.dir.with_extension("lock");
        let lock = File::create(&path).map_err(|e| Error::io("write", &path, e))?;
        lock.try_lock().map_err(|e| match e {
            fs::TryLockError::WouldBlock => bad(format!(
                "another upgrade of {} is being uploaded: wait for it to finish",
                self.node
            )),
            fs::TryLockError::Error(e) => Error::io("lock", &path, e),
        })?;
        self.staging = Some(StagingDir { dir: self.dir.clone(), _lock: lock, complete: false });
        fstree::remove(&self.dir).map_err(|e| Error::io("remove", &self.dir, e))?;
        identity::make_private_dir(&self.dir)
    }

    fn part(&self) -> Option<Part> {
        let (order, _) = self.order.as_ref()?;
        [order.kernel, order.initramfs].get(self.done).copied()
    }

    fn file_bytes(&mut self, bytes: &mut &[u8]) -> Result<(), Error> {
        let (Some(part), Some(name)) = (self.part(), NAMES.get(self.done)) else {
            return Err(bad("the uploaded upgrade has unexpected data after the initramfs"));
        };
        let path = self.dir.join(name);
        if self.file.is_none() {
            let mut file = File::create(&path).map_err(|e| Error::io("write", &path, e))?;
            if *name == INITRD {
                file.write_all(&own::archive(&self.own)?)
                    .map_err(|e| Error::io("write", &path, e))?;
            }
            self.file = Some((self.done, file, Context::new(&SHA256), part.size_bytes));
        }
        let Some((_, file, hash, missing)) = &mut self.file else { return Ok(()) };
        let count = usize::try_from(*missing).unwrap_or(usize::MAX).min(bytes.len());
        let (now, rest) = bytes.split_at(count);
        file.write_all(now).map_err(|e| Error::io("write", &path, e))?;
        hash.update(now);
        *bytes = rest;
        *missing -= count as u64;
        if *missing == 0
            && let Some((_, _, hash, _)) = self.file.take()
        {
            if hash.finish().as_ref() != part.sha256 {
                return Err(bad(format!("the uploaded {name} does not match its signed checksum")));
            }
            self.done += 1;
        }
        Ok(())
    }

    /// Completes the upload. Returns the directory for PID 1, the order and its signer.
    ///
    /// # Errors
    /// The upload is incomplete, or a file cannot be written.
    pub fn finish(self) -> Result<(PathBuf, Order, String), Error> {
        let all = self.done == NAMES.len();
        let (Some((order, by)), Some(mut staging)) = (self.order.filter(|_| all), self.staging)
        else {
            return Err(bad("the upload is incomplete"));
        };
        let path = self.dir.join("cmdline");
        let line = order.full_cmdline(&self.running);
        if line.len() > CMDLINE_BYTES_MAX {
            return Err(bad(format!(
                "the kernel command line has {} bytes; the limit is {CMDLINE_BYTES_MAX}",
                line.len()
            )));
        }
        fs::write(&path, line).map_err(|e| Error::io("write", &path, e))?;
        staging.complete = true;
        Ok((self.dir, order, by))
    }
}

/// Moves bytes from the front of `bytes` until `into` has `length`.
fn take(bytes: &mut &[u8], into: &mut Vec<u8>, length: usize) {
    let count = length.saturating_sub(into.len()).min(bytes.len());
    let (now, rest) = bytes.split_at(count);
    into.extend_from_slice(now);
    *bytes = rest;
}

#[cfg(test)]
mod tests {
    use bundle::Bundle;

    use super::*;

    struct Fixture {
        dir: PathBuf,
        key: OperatorKey,
        operators: Vec<([u8; 32], String)>,
    }

    impl Fixture {
        fn new(name: &str) -> Self {
            let dir = scratch::temp_dir(name);
            let bundle = Bundle::create(&dir.join("b"), "b", "alice").unwrap();
            let key = OperatorKey::open(bundle.dir()).unwrap();
            let operators = vec![(key.public_key(), "alice".to_owned())];
            Self { key, dir, operators }
        }

        fn staging(&self) -> UpgradeReceiver {
            let running = "console=ttyS0 quelea.image=old quelea.trial=9 initrd=x";
            let (dir, own) = (self.dir.join("kexec"), self.dir.join("own"));
            UpgradeReceiver::new(&dir, "n1", &self.operators, running, &own)
        }
    }

    fn order() -> Order {
        Order {
            node: "n1".into(),
            kernel: Part::of(b"kernel"),
            initramfs: Part::of(b"initramfs"),
            cmdline: None,
            trial_s: 60,
            at_ms: 1,
        }
    }

    fn stream(fixture: &Fixture, order: &Order) -> Vec<u8> {
        [&order.sign(&fixture.key).unwrap()[..], b"kernel", b"initramfs"].concat()
    }

    #[test]
    fn a_signed_image_is_staged_from_pieces_of_any_size() {
        let fixture = Fixture::new("upgrade");
        fs::create_dir(fixture.dir.join("own")).unwrap();
        fs::write(fixture.dir.join("own/node.toml"), "name = n1").unwrap();
        let bytes = stream(&fixture, &order());
        for size in [1, 7, 64, 1 << 20] {
            let mut staging = fixture.staging();
            for piece in bytes.chunks(size) {
                staging.write(piece).unwrap();
            }
            let (dir, read, by) = staging.finish().unwrap();
            assert_eq!((read, by.as_str()), (order(), "alice"));
            assert_eq!(fs::read(dir.join("kernel")).unwrap(), b"kernel");
            let initrd = fs::read(dir.join("initrd")).unwrap();
            let own = initrd.strip_suffix(b"initramfs").unwrap();
            assert!(own.windows(9).any(|w| w == b"name = n1") && own.len().is_multiple_of(512));
            let line = fs::read_to_string(dir.join("cmdline")).unwrap();
            let image = order().image();
            assert_eq!(line, format!("console=ttyS0 quelea.image={image} quelea.trial=60"));
        }
        fs::remove_dir_all(&fixture.dir).unwrap();
    }

    #[test]
    fn unsigned_or_altered_data_is_not_staged() {
        let fixture = Fixture::new("upgrade-bad");
        let staged = fixture.dir.join("kexec");
        let good = stream(&fixture, &order());
        let head = order().sign(&fixture.key).unwrap().len();
        for at in 0..good.len() {
            let mut bytes = good.clone();
            bytes[at] ^= 1;
            let mut staging = fixture.staging();
            let result = staging.write(&bytes).and_then(|()| staging.finish().map(drop));
            assert!(result.is_err(), "byte {at} flipped and still staged");
            assert!(at >= head || !staged.exists(), "byte {at}: written before it was verified");
            assert!(!staged.join("cmdline").exists(), "byte {at}");
        }
        let other = Fixture::new("upgrade-other");
        let mut staging = fixture.staging();
        assert!(matches!(staging.write(&stream(&other, &order())), Err(Error::Untrusted { .. })));
        let elsewhere = Order { node: "n2".into(), ..order() };
        let error = fixture.staging().write(&stream(&fixture, &elsewhere)).unwrap_err().to_string();
        assert!(error.contains("signed for node n2"), "{error}");
        for (order, words) in [
            (Order { trial_s: 9999, ..order() }, "trial"),
            (Order { cmdline: Some("a\nb".into()), ..order() }, "one line"),
            (Order { kernel: Part::of(b""), ..order() }, "kernel has 0 bytes"),
        ] {
            assert!(order.sign(&fixture.key).unwrap_err().to_string().contains(words), "{words}");
        }
        let mut broken = fixture.staging();
        broken.write(good.get(..good.len() - 1).unwrap()).unwrap();
        assert!(staged.exists());
        drop(broken);
        assert!(!staged.exists(), "an upload that broke off is left behind");
        let mut first = fixture.staging();
        first.write(good.get(..good.len() - 1).unwrap()).unwrap();
        assert!(fixture.staging().finish().is_err(), "nothing was sent");
        let error = fixture.staging().write(&good).unwrap_err().to_string();
        assert!(error.contains("another upgrade of n1"), "{error}");
        first.write(&good[good.len() - 1..]).unwrap();
        first.finish().unwrap();
        let mut short = fixture.staging();
        short.write(good.get(..good.len() - 1).unwrap()).unwrap();
        assert!(short.finish().is_err());
        let mut long = fixture.staging();
        assert!(long.write(&[&good[..], b"x"].concat()).is_err());
        for fixture in [fixture, other] {
            fs::remove_dir_all(&fixture.dir).unwrap();
        }
    }
}
