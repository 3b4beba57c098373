//! Crash tests: after a crash at any file operation, acknowledged records survive and no others
//! appear.
//!
//! The disk is a model. Writes and renames are durable only after an fsync; a power cut keeps any
//! part of the rest that a kernel might have written back.

use std::sync::{Mutex, MutexGuard};

use compact::{BTreeMap, BTreeSet};

use super::*;

/// The part of the unsynced data that survives a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum PowerCut {
    Nothing,
    /// Only the process was killed; the kernel kept running.
    Everything,
    /// Names, and this many bytes of each file's new content.
    Torn(usize),
    /// Names and lengths, but the new content is zeros.
    Zeros,
    /// Names and lengths, but this many bytes at the start of the new content are zeros, because
    /// later pages were written first.
    Hole(usize),
    /// A random one of the above per file, and the old or the new name per rename.
    Mixed(u64),
}

/// The fault injected at the chosen operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The process dies before the operation, or after `written` bytes of a write.
    Crash { written: usize },
    /// The operation fails with EIO. A failed fsync drops its dirty pages.
    Error,
    /// The disk is full from here on: allocations fail with ENOSPC, and a write stops halfway.
    Full,
}

#[derive(Debug, Default, Clone)]
struct Inode {
    content: Vec<u8>,
    durable: Vec<u8>,
    /// Pages before this offset are clean: on disk, or dropped by a failed fsync. A later fsync
    /// skips them.
    clean: usize,
}

impl Inode {
    /// The file's first `len` bytes as they would be after a full writeback.
    fn written(&self, len: usize) -> Vec<u8> {
        let held = |at: usize| self.durable.get(at).copied().unwrap_or(0);
        let byte = |at: usize| if at < self.clean { held(at) } else { self.content[at] };
        (0..len.min(self.content.len())).map(byte).collect()
    }

    /// The file after a power cut.
    fn after(&self, cut: PowerCut, number: u64) -> Inode {
        let (all, old) = (self.content.len(), self.durable.len());
        let mut content = match cut {
            PowerCut::Everything => return self.clone(),
            PowerCut::Mixed(seed) => {
                let kinds = [
                    PowerCut::Nothing,
                    PowerCut::Torn(all),
                    PowerCut::Zeros,
                    PowerCut::Torn(37),
                    PowerCut::Hole(50),
                ];
                return self.after(kinds[crate::wire::mix(seed, number) as usize % 5], number);
            }
            PowerCut::Nothing => self.durable.clone(),
            // The truncation did not reach the disk.
            _ if all < old => self.durable.clone(),
            PowerCut::Torn(bytes) => self.written(old + bytes),
            PowerCut::Zeros | PowerCut::Hole(_) => self.written(all),
        };
        let zeros = match cut {
            PowerCut::Zeros => all,
            PowerCut::Hole(bytes) => old + bytes,
            _ => old,
        };
        let end = zeros.min(content.len());
        content[old.min(end)..end].fill(0);
        Inode { durable: content.clone(), clean: content.len(), content }
    }
}

#[derive(Debug, Default)]
struct State {
    inodes: Vec<Inode>,
    names: BTreeMap<PathBuf, usize>,
    durable_names: BTreeMap<PathBuf, usize>,
    has_dir: bool,
    durable_dir: bool,
    ops: usize,
    fault: Option<(usize, Fault)>,
    dead: bool,
}

#[derive(Debug, Default, Clone)]
pub(super) struct Model(Arc<Mutex<State>>, Arc<Mutex<()>>);

#[derive(Debug)]
struct ModelFile {
    model: Model,
    inode: usize,
}

fn eio() -> io::Error {
    io::Error::from_raw_os_error(libc::EIO)
}

impl Model {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap()
    }

    /// Counts a mutating operation, and fails it if the fault is due.
    fn op(&self, needs_room: bool) -> Result<(), (io::Error, Fault)> {
        let mut state = self.state();
        let crash = Fault::Crash { written: 0 };
        if state.dead {
            return Err((eio(), crash));
        }
        state.ops += 1;
        match state.fault {
            Some((at, Fault::Full)) if at <= state.ops && needs_room => {
                Err((io::Error::from_raw_os_error(libc::ENOSPC), Fault::Full))
            }
            Some((at, fault)) if at == state.ops && fault != Fault::Full => {
                state.dead = fault != Fault::Error;
                Err((eio(), fault))
            }
            _ => Ok(()),
        }
    }

    fn plain(&self, needs_room: bool) -> io::Result<()> {
        self.op(needs_room).map_err(|(e, _)| e)
    }

    fn ops(&self) -> usize {
        self.state().ops
    }

    /// The machine after a power cut, with the next fault.
    fn reboot(&self, cut: PowerCut, fault: Option<(usize, Fault)>) -> Model {
        let old = self.state();
        let new_names = |stem: &str| match cut {
            PowerCut::Nothing => false,
            PowerCut::Mixed(seed) => crate::wire::mix(seed, stem.len() as u64) & 1 == 1,
            _ => true,
        };
        let mut names = BTreeMap::new();
        for stem in ["log", "generation"] {
            let known = if new_names(stem) { &old.names } else { &old.durable_names };
            let same = |path: &PathBuf| path.file_stem().is_some_and(|s| s == stem);
            names.extend(known.iter().filter(|(path, _)| same(path)).map(|(p, i)| (p.clone(), *i)));
        }
        let dir = old.durable_dir || (new_names("") && old.has_dir);
        if !dir {
            names.clear();
        }
        let inodes = old.inodes.iter().zip(0..).map(|(inode, n)| inode.after(cut, n)).collect();
        let state = State {
            inodes,
            durable_names: names.clone(),
            names,
            has_dir: dir,
            durable_dir: dir,
            ops: 0,
            fault,
            dead: false,
        };
        Model(Arc::new(Mutex::new(state)), Arc::default())
    }
}

impl Files for Model {
    fn make_dir(&self, _: &Path) -> io::Result<bool> {
        self.plain(true)?;
        let mut state = self.state();
        Ok(!std::mem::replace(&mut state.has_dir, true))
    }

    fn lock(&self, _: &Path) -> io::Result<Option<File>> {
        self.plain(false).map(|()| None)
    }

    fn len(&self, path: &Path) -> io::Result<Option<u64>> {
        self.read(path)?.map(|mut file| file.seek(io::SeekFrom::End(0))).transpose()
    }

    fn read(&self, path: &Path) -> io::Result<Option<Box<dyn files::LogReader>>> {
        let state = self.state();
        if state.dead {
            return Err(eio());
        }
        let content = state.names.get(path).map(|inode| state.inodes[*inode].content.clone());
        Ok(content.map(|bytes| Box::new(io::Cursor::new(bytes)) as _))
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn LogFile>> {
        self.plain(true)?;
        let mut state = self.state();
        state.inodes.push(Inode::default());
        let inode = state.inodes.len() - 1;
        state.names.insert(path.to_owned(), inode);
        Ok(Box::new(ModelFile { model: self.clone(), inode }))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn LogFile>> {
        self.plain(false)?;
        let inode = self.state().names.get(path).copied();
        let inode = inode.ok_or_else(|| io::Error::from_raw_os_error(libc::ENOENT))?;
        Ok(Box::new(ModelFile { model: self.clone(), inode }))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        self.plain(false)?;
        self.state().names.remove(path);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.plain(true)?;
        let mut state = self.state();
        let inode = state.names.remove(from).expect("it was just created");
        state.names.insert(to.to_owned(), inode);
        Ok(())
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.plain(false)?;
        let mut state = self.state();
        if dir == Path::new(DIR) {
            state.durable_names = state.names.clone();
        } else {
            state.durable_dir = state.has_dir;
        }
        Ok(())
    }
}

impl LogFile for ModelFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        drop(self.model.1.lock().unwrap());
        let result = self.model.op(true);
        let mut state = self.model.state();
        let content = &mut state.inodes[self.inode].content;
        match result {
            Ok(()) => content.extend_from_slice(bytes),
            Err((error, fault)) => {
                let done = match fault {
                    Fault::Crash { written } => written.min(bytes.len()),
                    Fault::Error | Fault::Full => bytes.len() / 2,
                };
                content.extend_from_slice(&bytes[..done]);
                return Err(error);
            }
        }
        Ok(())
    }

    fn rewrite(&mut self, from: u64, bytes: &[u8]) -> io::Result<()> {
        // The same bytes are already there, so a partial write equals a full one.
        let result = self.model.plain(false);
        let mut state = self.model.state();
        let (inode, from) = (&mut state.inodes[self.inode], from as usize);
        assert_eq!(inode.content.get(from..from + bytes.len()), Some(bytes));
        result?;
        inode.content.truncate(from + bytes.len());
        inode.clean = inode.clean.min(from);
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        let result = self.model.op(false);
        let mut state = self.model.state();
        let inode = &mut state.inodes[self.inode];
        match result {
            Ok(()) => inode.durable = inode.written(usize::MAX),
            Err((error, fault)) => {
                if fault == Fault::Error {
                    inode.clean = inode.content.len();
                }
                return Err(error);
            }
        }
        inode.clean = inode.content.len();
        Ok(())
    }
}

pub(super) const DIR: &str = "/state/gossip";

/// The history of writes and acknowledgements.
#[derive(Debug, Default, Clone)]
struct History {
    /// Highest revision of each key that was acknowledged as durable.
    acknowledged: BTreeMap<String, u64>,
    appended: BTreeSet<(String, u64)>,
    /// Highest generation that a boot has used or persisted.
    generation: u64,
    boots: usize,
}

fn record(key: &str, rev: u64) -> Record {
    let body = vec![rev as u8; 40 + (rev as usize * 13) % 60];
    Record::new(key, rev, 1000 + rev, "w".into(), 0, Some(body.into()))
}

/// Simulates one boot: checks the restored state, then writes, syncs, snapshots and writes again.
fn boot(model: &Model, history: &mut History) -> Result<(), Error> {
    let (mut disk, restored, generation) = open_whole(model.clone(), Path::new(DIR))?;
    assert!(generation > history.generation, "generation {generation} was used before");
    history.generation = generation;
    history.boots += 1;
    let held: BTreeMap<&str, u64> = restored.records.iter().map(|r| (&*r.key, r.rev)).collect();
    for (key, rev) in &history.acknowledged {
        let found = held.get(key.as_str());
        assert!(found.is_some_and(|f| f >= rev), "{key} {rev} was promised, {found:?} came back");
    }
    for r in &restored.records {
        assert_eq!(*r, record(&r.key, r.rev), "altered");
        assert!(history.appended.contains(&(r.key.to_string(), r.rev)), "{} invented", r.key);
    }
    let mut now: BTreeMap<String, u64> =
        restored.records.iter().map(|r| (r.key.to_string(), r.rev)).collect();
    let base = now.values().copied().max().unwrap_or(0);
    for round in 1..=3 {
        for key in ["a".to_owned(), format!("b{round}")] {
            let rev = base + round;
            history.appended.insert((key.clone(), rev));
            now.insert(key.clone(), rev);
            disk.append(&Persist::Record { record: record(&key, rev), local: true })?;
        }
        if round == 2 {
            disk.write()?;
            let records: Vec<Record> = now.iter().map(|(key, rev)| record(key, *rev)).collect();
            disk.snapshot(9, records.iter().cloned(), &[])?;
        } else {
            disk.sync()?;
        }
        if disk.is_healthy() {
            history.acknowledged = now.clone();
        }
    }
    let bumped = history.generation + 5;
    disk.append(&Persist::Generation(bumped))?;
    history.generation = bumped;
    disk.touch();
    disk.sync()
}

const CUTS: [PowerCut; 13] = [
    PowerCut::Nothing,
    PowerCut::Everything,
    PowerCut::Zeros,
    PowerCut::Torn(1),
    PowerCut::Torn(11),
    PowerCut::Torn(60),
    PowerCut::Torn(200),
    PowerCut::Hole(1),
    PowerCut::Hole(60),
    PowerCut::Mixed(1),
    PowerCut::Mixed(2),
    PowerCut::Mixed(3),
    PowerCut::Mixed(4),
];

fn model(fault: Option<(usize, Fault)>) -> Model {
    let model = Model::default();
    model.state().fault = fault;
    model
}

/// The disk after each kind of power cut.
pub(super) fn after_each_power_cut(disk: &Model) -> [Model; CUTS.len()] {
    CUTS.map(|cut| disk.reboot(cut, None))
}

/// A disk whose writes wait while the gate is held.
pub(super) fn slow() -> (Model, Arc<Mutex<()>>) {
    let model = model(None);
    let gate = model.1.clone();
    (model, gate)
}

/// The number of file operations in a first boot.
fn ops() -> usize {
    let model = model(None);
    boot(&model, &mut History::default()).unwrap();
    model.ops()
}

#[test]
fn power_cut_at_every_operation_keeps_acknowledged_records() {
    let all = ops();
    assert!(all > 25, "{all} operations are enumerated");
    let mut cases = 0;
    for first in 1..=all {
        for cut in CUTS {
            let mut history = History::default();
            let broken = model(Some((first, Fault::Crash { written: 20 })));
            let end = boot(&broken, &mut history);
            assert!(matches!(end, Err(Error::File { .. })), "it ends at {first}: {end:?}");
            // Crash again at every operation of the recovery.
            for second in 1..=all + 1 {
                let mut history = history.clone();
                let fault = (second <= all).then_some((second, Fault::Crash { written: 20 }));
                let again = broken.reboot(cut, fault);
                let ended = boot(&again, &mut history);
                assert!(matches!(ended, Ok(()) | Err(Error::File { .. })), "{ended:?}");
                let last = again.reboot(cut, None);
                boot(&last, &mut history)
                    .unwrap_or_else(|e| panic!("{first} {cut:?} {second}: {e}"));
                cases += 1;
            }
        }
    }
    assert!(cases > 5_000, "{cases} cases");
}

#[test]
fn a_write_torn_at_every_byte_is_cut_off() {
    let all = ops();
    for point in 1..=all {
        for written in 0..300 {
            let mut history = History::default();
            let broken = model(Some((point, Fault::Crash { written })));
            let _ = boot(&broken, &mut history);
            boot(&broken.reboot(PowerCut::Everything, None), &mut history)
                .unwrap_or_else(|e| panic!("{point} at {written} bytes: {e}"));
        }
    }
}

/// After one I/O error, every later acknowledgement must be true: after a second fsync that
/// succeeds vacuously, for the next process, and after a power cut under that process.
#[test]
fn io_error_at_every_operation_never_causes_a_false_ack() {
    for (point, end) in (1..=ops()).flat_map(|point| (1..=WRITES).map(move |end| (point, end))) {
        for cut in CUTS {
            let mut history = History::default();
            let broken = model(Some((point, Fault::Error)));
            let _ = run_through_errors(&broken, &mut history, end);
            let place = format!("{point}, {end}, {cut:?}");
            if cut != PowerCut::Everything {
                // Another process, before the kernel goes down.
                let mut history = history.clone();
                let next = broken.reboot(PowerCut::Everything, None);
                let sound =
                    run_through_errors(&next, &mut history, 2).map_err(|e| format!("{place}: {e}"));
                assert_eq!(sound, Ok(true));
                let last = next.reboot(cut, None);
                boot(&last, &mut history).unwrap_or_else(|e| panic!("{place}, later: {e}"));
            }
            let next = broken.reboot(cut, None);
            boot(&next, &mut history).unwrap_or_else(|e| panic!("{place}: {e}"));
        }
    }
}

/// The disk fills up at each operation in turn, and has space again later.
#[test]
fn full_disk_is_reported_and_writing_resumes() {
    let mut refused = 0;
    for point in 1..=ops() {
        for cut in CUTS {
            let mut history = History::default();
            let full = model(Some((point, Fault::Full)));
            match run_through_errors(&full, &mut history, WRITES) {
                Ok(sound) => assert!(sound, "{point}: there is room again"),
                Err(Error::File { errno, .. }) => {
                    assert_eq!(errno, libc::ENOSPC);
                    refused += 1;
                }
                Err(other) => panic!("{point}: {other}"),
            }
            let next = full.reboot(cut, None);
            boot(&next, &mut history).unwrap_or_else(|e| panic!("{point} {cut:?}: {e}"));
        }
    }
    assert!(refused > 0, "without a boot counter no node starts");
}

/// The number of writes in [`run_through_errors`].
const WRITES: u64 = 9;

/// As [`boot`], but continues after errors and starts a new log later, as a running node does.
/// Returns whether the final log is healthy.
fn run_through_errors(model: &Model, history: &mut History, end: u64) -> Result<bool, Error> {
    let (mut disk, restored, generation) = open_whole(model.clone(), Path::new(DIR))?;
    history.generation = generation;
    let mut now = BTreeMap::new();
    let base = restored.records.first().map_or(0, |r| r.rev);
    for (write, rev) in (1..=end).map(|write| (write, base + write)) {
        history.appended.insert(("a".into(), rev));
        now.insert("a".to_owned(), rev);
        let _ = disk.append(&Persist::Record { record: record("a", rev), local: true });
        if write == 7 && matches!(model.state().fault, Some((_, Fault::Full))) {
            model.state().fault = None;
        }
        let anew = write == 3 || (write > 5 && !disk.is_healthy());
        let done =
            if anew { disk.snapshot(9, [record("a", rev)].into_iter(), &[]) } else { disk.sync() };
        if done.is_ok() && disk.is_healthy() {
            history.acknowledged = now.clone();
        }
    }
    let acknowledged = history.acknowledged.get("a") == Some(&(base + end));
    assert_eq!(acknowledged, disk.is_healthy(), "what is not durable is not said to be");
    Ok(disk.is_healthy())
}
