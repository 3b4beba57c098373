//! A writer that keeps changing 5 GiB of files on `/data`, in an order that a reader can replay.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::time::{Duration, Instant};

use crate::wire::{FILE_PAGES, FILES, PAGE_BYTES, page_of};

#[repr(align(4096))]
struct Page([u8; PAGE_BYTES]);

/// Each page begins with the number of its last write. Prints each new longest time between two.
pub(crate) fn write() -> io::Result<()> {
    let (mut page, mut files) = (Page([7; PAGE_BYTES]), Vec::new());
    page.0[..8].fill(0);
    for n in 0..FILES {
        let (path, piece) = (format!("/data/{n}"), page.0.repeat(256));
        let mut file = File::create(&path)?;
        (0..FILE_PAGES / 256).try_for_each(|_| file.write_all(&piece))?;
        file.sync_all()?;
        let flags = if n % 2 == 0 { 0 } else { libc::O_DIRECT };
        files.push(File::options().write(true).custom_flags(flags).open(path)?);
    }
    let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
    for count in 1..u64::MAX {
        let at = page_of(count);
        page.0[..8].copy_from_slice(&count.to_le_bytes());
        files[at / FILE_PAGES].write_all_at(&page.0, (at % FILE_PAGES * PAGE_BYTES) as u64)?;
        std::thread::sleep(Duration::from_millis(20));
        let gap = std::mem::replace(&mut last, Instant::now()).elapsed();
        if gap > longest {
            longest = gap;
            println!("gap {}", gap.as_secs_f64());
        }
    }
    Ok(())
}
