//! Three writers that count on a volume, and a judge on another machine that notices lost writes.
//!
//! A writer goes on from the count that it finds. It reports each commit as `WRITER RUN COUNT`, and
//! the judge knows a loss by a count that two runs have acknowledged.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::net::UdpSocket;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::process::ExitCode;
use std::time::Duration;

const PORT: u16 = 9000;
/// The sectors that the direct writer overwrites in turn.
const RING: u64 = 512;
const PAUSE: Duration = Duration::from_millis(200);

type Acknowledge<'a> = &'a dyn Fn(u64);
const WRITERS: [fn(Acknowledge<'_>) -> io::Result<()>; 3] = [append, overwrite, flush];

#[repr(align(4096))]
struct Sector([u8; 512]);

fn open(path: &str, flags: i32) -> io::Result<File> {
    let file =
        File::options().write(true).create(true).truncate(false).custom_flags(flags).open(path)?;
    File::open("/data")?.sync_all().map(|()| file)
}

fn counts(path: &str, step: usize) -> io::Result<Vec<u64>> {
    Ok(fs::read(path)?
        .chunks(step)
        .filter_map(|it| Some(u64::from_le_bytes(*it.first_chunk()?)))
        .collect())
}

/// write(2) and fsync(2), which commit the journal.
fn append(acknowledge: Acknowledge<'_>) -> io::Result<()> {
    let file = open("/data/appended", 0)?;
    let found = counts("/data/appended", 8)?
        .into_iter()
        .zip(1..)
        .take_while(|(own, due)| own == due)
        .count();
    (found as u64 + 1..).try_for_each(|count| {
        file.write_all_at(&count.to_le_bytes(), (count - 1) * 8)?;
        file.sync_all().map(|()| acknowledge(count))
    })
}

/// O_DIRECT with 512 bytes, and an empty flush.
fn overwrite(acknowledge: Acknowledge<'_>) -> io::Result<()> {
    let (file, mut sector) = (open("/data/direct", libc::O_DIRECT)?, Sector([0; 512]));
    let ring = counts("/data/direct", 512)?;
    let newest = ring.iter().copied().max().unwrap_or(0);
    let missing = (newest.saturating_sub(RING) + 1..newest).find(|it| !ring.contains(it));
    (missing.unwrap_or(newest + 1)..).try_for_each(|count| {
        sector.0[..8].copy_from_slice(&count.to_le_bytes());
        file.write_all_at(&sector.0, count % RING * 512)?;
        file.sync_data().map(|()| acknowledge(count))
    })
}

/// Nothing but empty flushes.
fn flush(acknowledge: Acknowledge<'_>) -> io::Result<()> {
    let file = open("/data/clean", 0)?;
    loop {
        (0..20).try_for_each(|_| file.sync_data())?;
        acknowledge(0);
    }
}

pub(super) fn write(judge: Option<&str>) -> io::Result<()> {
    let (socket, run) = (&UdpSocket::bind("0.0.0.0:0")?, rand::random::<u64>());
    socket.connect((judge.unwrap_or_default(), PORT))?;
    std::thread::scope(|scope| {
        for (index, writer) in WRITERS.into_iter().enumerate() {
            scope.spawn(move || {
                let result = writer(&|count| {
                    let _ = socket.send(format!("{index} {run} {count}").as_bytes());
                    std::thread::sleep(PAUSE);
                });
                eprintln!("writer {index}: {result:?}");
            });
        }
    });
    Err(io::Error::other("all writers have failed"))
}

/// Keeps each writer's commits, and then the lost ones, in /commits.
pub(super) fn judge() -> io::Result<()> {
    let (socket, mut message) = (UdpSocket::bind(("0.0.0.0", PORT))?, [0; 64]);
    let (mut runs, mut totals, file) = (BTreeMap::new(), [0_u64; 4], File::create("/commits")?);
    loop {
        file.write_all_at(format!("{totals:?}").as_bytes(), 0)?;
        let len = socket.recv(&mut message)?;
        let text = String::from_utf8_lossy(&message[..len]);
        let numbers: Vec<u64> = text.split(' ').flat_map(str::parse).collect();
        if let [writer @ 0..3, run, count] = numbers[..] {
            totals[writer as usize] += 1;
            totals[3] += u64::from(count > 0 && *runs.entry((writer, count)).or_insert(run) != run);
        }
    }
}

pub(super) fn exit(result: io::Result<()>) -> ExitCode {
    ExitCode::from(u8::from(result.inspect_err(|error| eprintln!("{error}")).is_err()))
}
