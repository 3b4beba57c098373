//! Adds to the numbered copies of volumes, through a staging directory that no move uses.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use super::mark::{self, Disk as _, Mark, Places, Real, State};
use super::receive::receive;
use super::retention::CopySource;
use super::{DIR, discard, sweep};

const STAGING: &str = ".importing";

/// Creates an empty staging directory, which the agent's next start removes.
pub(super) fn staging(state: &Path) -> io::Result<PathBuf> {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    let dir = state.join(DIR).join(STAGING).join(NEXT.fetch_add(1, Ordering::Relaxed).to_string());
    fs::create_dir_all(&dir).map(|()| dir)
}

/// Receives one pass, and keeps it as the slot's newest manual copy.
///
/// # Errors
/// The stream is incomplete or malformed, or the disk fails. Earlier copies are intact.
pub fn import(
    state: &Path,
    places: &Places,
    from: &str,
    taken: CopySource,
    mut stream: impl Read,
) -> io::Result<()> {
    let own = Mark { state: State::Copy { from: from.to_owned(), taken }, ..Mark::default() };
    keep(state, places, own, mark::COPIES, &mut |dir| receive(dir, &mut stream)).map(drop)
}

/// Keeps the volumes that `fill` writes into a directory, under the mark `own`. Of copies like it,
/// `count` are retained. `fill` and this return the bytes of file data.
///
/// # Errors
/// `fill` or the disk fails. Earlier copies are intact.
pub fn keep(
    state: &Path,
    places: &Places,
    mut own: Mark,
    count: u32,
    fill: &mut dyn FnMut(&Path) -> io::Result<u64>,
) -> io::Result<u64> {
    let dir = staging(places.base())?;
    let kept = fill(&dir).and_then(|bytes| {
        Real.sync_all(&dir)?;
        own.since_ms = identity::wall_ms();
        if let State::Copy { taken, .. } = &mut own.state {
            taken.bytes = Some(bytes);
        }
        mark::retain(&Real, places, &dir, &own, count as usize).map(|()| bytes)
    });
    let bytes = kept.inspect_err(|_| discard(places.base(), &dir))?;
    sweep(state).map(|()| bytes)
}

/// Removes the imports that the last agent left unfinished.
pub(super) fn forget_all(state: &Path) {
    discard(state, &state.join(DIR).join(STAGING));
}

#[cfg(test)]
mod tests {
    use super::super::send::Sender;
    use super::*;

    #[test]
    fn only_whole_streams_are_kept_and_only_the_newest_three() {
        let root = scratch::temp_dir("import");
        let (source, state) = (&root.join("source"), &root.join("state"));
        let places = Places::new(&state.join(DIR), "shop", "db", 0);
        fs::create_dir_all(source.join("data")).unwrap();
        let taken = CopySource { volume: Some(String::new()), by_hand: true, bytes: None };
        for version in ["1", "2", "3", "4"] {
            fs::write(source.join("data/rows"), version).unwrap();
            let mut stream = Vec::new();
            let sink = &mut |piece: Vec<u8>| io::Write::write_all(&mut stream, &piece);
            Sender::default().pass(source, true, sink).unwrap();
            import(state, &places, "site berlin", taken.clone(), &stream[..]).unwrap();
            let cut = &stream[..stream.len() - 1];
            import(state, &places, "site berlin", taken.clone(), cut).unwrap_err();
            // Copies are ordered by their time in milliseconds.
            std::thread::sleep(std::time::Duration::from_millis(2));
        }
        let rows = |(dir, _): (PathBuf, _)| fs::read_to_string(dir.join("data/rows"));
        let kept: io::Result<Vec<_>> = places.all_retained(&Real).into_iter().map(rows).collect();
        assert_eq!(kept.unwrap(), ["2", "3", "4"]);
        assert_eq!(Real.names(&state.join(DIR).join(STAGING)), [""; 0]);
    }
}
