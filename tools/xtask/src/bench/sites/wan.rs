//! A wide-area link between the bridges of two dev flocks. It relays Ethernet frames between two
//! TAPs, because not every kernel has netem.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use testkit::Flock;

use crate::run;

/// The rate in each direction. It is low enough that the link, not the CPU, is the bottleneck.
pub(super) const BITS_PER_S: u64 = 20_000_000;
/// Frames that would wait longer for the link are dropped.
const QUEUE_MAX: Duration = Duration::from_millis(100);

/// The link's loss and its traffic. The relay's threads end with the flocks.
#[derive(Default)]
pub(super) struct Wan {
    loss_per_mille: AtomicU32,
    bytes: AtomicU64,
}

impl Wan {
    /// Connects two flocks by devices called `name`.
    pub(super) fn connect(name: &str, ends: [&Flock; 2], rtt: Duration) -> Result<Arc<Self>> {
        let wan = Arc::new(Self::default());
        let (a, b) = (tap(name, ends[0])?, tap(name, ends[1])?);
        for (seed, from, to) in [(1, a.try_clone()?, b.try_clone()?), (2, b, a)] {
            let (frames, line) = mpsc::channel();
            let wan = wan.clone();
            std::thread::spawn(move || wan.admit(seed, from, rtt / 2, &frames));
            std::thread::spawn(move || deliver(&line, to));
        }
        Ok(wan)
    }

    /// Sets the share of frames that is lost in each direction; 1,000 cuts the link.
    pub(super) fn set_loss(&self, per_mille: u32) {
        self.loss_per_mille.store(per_mille, Relaxed);
    }

    /// The bytes sent so far in both directions, with their Ethernet headers.
    pub(super) fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    fn admit(
        &self,
        mut random: u64,
        mut from: File,
        delay: Duration,
        frames: &mpsc::Sender<(Instant, Vec<u8>)>,
    ) {
        let (mut buffer, mut free_at) = ([0; 2048], Instant::now());
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            self.bytes.fetch_add(len as u64, Relaxed);
            let now = Instant::now();
            if free_at > now + QUEUE_MAX {
                continue;
            }
            free_at =
                free_at.max(now) + Duration::from_nanos(len as u64 * 8_000_000_000 / BITS_PER_S);
            // Knuth's linear congruential generator.
            random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let is_lost = (random >> 33) % 1000 < u64::from(self.loss_per_mille.load(Relaxed));
            if !is_lost && frames.send((free_at + delay, buffer[..len].to_vec())).is_err() {
                return;
            }
        }
    }
}

fn deliver(line: &mpsc::Receiver<(Instant, Vec<u8>)>, mut to: File) {
    for (due, frame) in line {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        // A device that is gone loses the frame.
        let _ = to.write(&frame);
    }
}

/// Creates a TAP on a flock's bridge.
fn tap(name: &str, flock: &Flock) -> Result<File> {
    let netns = File::open(format!("/proc/{}/ns/net", flock.supervisor()?))?;
    let opened = std::thread::scope(|scope| scope.spawn(|| open_in(&netns, name)).join());
    let tap = opened.ok().context("the thread that opens a TAP panicked")??;
    let up = ["ip", "link", "set", name, "master", "flock0", "txqueuelen", "10000", "up"];
    run::output(on_bridge(flock)?.args(up))?;
    Ok(tap)
}

/// The start of a command that runs in the namespace of a flock's bridge.
pub(super) fn on_bridge(flock: &Flock) -> Result<Command> {
    let mut command = Command::new("nsenter");
    command.args(["-n", "-t", &flock.supervisor()?]);
    Ok(command)
}

/// The calling thread stays in `netns`.
#[allow(unsafe_code)]
fn open_in(netns: &File, name: &str) -> Result<File> {
    nix::sched::setns(netns, nix::sched::CloneFlags::CLONE_NEWNET)?;
    let tap = File::options().read(true).write(true).open("/dev/net/tun")?;
    // `struct ifreq`: the name, then the flags.
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    let flags = (libc::IFF_TAP | libc::IFF_NO_PI) as libc::c_short;
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // SAFETY: TUNSETIFF reads and writes one `struct ifreq`, and `request` has that size.
    let result = unsafe { libc::ioctl(tap.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) };
    ensure!(result == 0, "cannot create the TAP {name}: {}", std::io::Error::last_os_error());
    Ok(tap)
}
