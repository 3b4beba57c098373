//! The agent's move and copy threads as single steps; the power may fail in any of them.

use std::io;
use std::path::Path;

use storage::volumes::mark::model::Model;
use storage::volumes::mark::{self, Disk as _, Mark, State};
use storage::volumes::retention::{CopySource, History, LastCopy};
use storage::volumes::slots::{Action, Copy, EndedMove, View as _};

use super::InjectedBug;
use super::flock::{Ev, Flock, S, name};

/// The next step of a node's move or copy.
#[derive(Clone, Debug)]
pub(super) enum Step {
    Begin(Action),
    /// The pod has stopped: copy the remaining changes.
    Pass {
        to: usize,
        epoch: u64,
    },
    /// The target has all files: transfer ownership.
    HandOver {
        to: usize,
        epoch: u64,
    },
    RepeatHandover {
        to: usize,
        epoch: u64,
    },
}

/// Copying takes so long.
const COPY_US: u64 = S;

/// A file's text; `None` where there is no such file.
pub(super) fn text(disk: &Model, path: &Path) -> Option<String> {
    let bytes = disk.read(path).ok()??;
    String::from_utf8(bytes).ok()
}

/// Writes a file durably.
pub(super) fn write(disk: &Model, path: &Path, text: &str) -> io::Result<()> {
    disk.make_dirs(path.parent().unwrap_or(path))?;
    disk.write(path, text.as_bytes())?;
    disk.sync(path)
}

/// Copies the files of volumes, all or one; their bytes.
fn pass(
    (from, dir): (&Model, &Path),
    (to, arriving): (&Model, &Path),
    only: Option<&str>,
) -> io::Result<u64> {
    let mut bytes = 0;
    for volume in from.names(dir) {
        if volume.starts_with('.') || only.is_some_and(|only| only != volume) {
            continue;
        }
        to.make_dirs(&arriving.join(&volume))?;
        for file in from.names(&dir.join(&volume)) {
            let path = Path::new(&volume).join(file);
            let read = from.read(&dir.join(&path))?.unwrap_or_default();
            to.write(&arriving.join(&path), &read)?;
            bytes += read.len() as u64;
        }
    }
    Ok(bytes)
}

impl Flock {
    pub(super) fn carry(&mut self, node: usize, step: Step) {
        let now_ms = self.now_ms();
        let disk = &self.machines[node].disk;
        let done = match step {
            Step::Begin(Action::Move { to }) => self.begin_move(node, &to),
            Step::Begin(Action::Copy(copy)) => return self.copy(node, &copy),
            Step::Begin(Action::RepeatHandover { to, epoch }) => {
                let to = self.index(&to);
                return self.tell(node, to, epoch);
            }
            Step::Begin(Action::Supersede { reason }) => {
                let state = State::Superseded { reason: reason.to_owned() };
                mark::set_aside(disk, &self.places, state, now_ms).map_err(|e| e.to_string())
            }
            Step::Begin(Action::Discard) => {
                mark::discard_old(disk, &self.places).map_err(|e| e.to_string())
            }
            Step::Begin(Action::Sweep) => {
                let mut kept = self.places.all_retained(disk);
                kept.retain(|(_, mark)| matches!(mark.state, State::MovedOn { .. }));
                let owners = kept.first().map(|_| self.owner.clone());
                self.decide(node, |slots, _| slots.register_old_copies(owners));
                Ok(())
            }
            Step::Pass { to, epoch } => self.pass(node, to, epoch),
            Step::HandOver { to, epoch } => self.hand_over(node, to, epoch),
            Step::RepeatHandover { to, epoch } => {
                self.tell(node, to, epoch);
                self.end_move(node, Ok(format!("its files were moved to {}", name(to))));
                Ok(())
            }
        };
        self.look_for_power();
        if let Err(reason) = done
            && self.machines[node].up
        {
            self.end_move(node, Err(reason));
        }
    }

    /// A node whose disk has lost power is down.
    fn look_for_power(&mut self) {
        for node in 0..self.machines.len() {
            self.has_power(node);
        }
    }

    fn index(&self, node: &str) -> usize {
        (0..self.machines.len()).find(|n| name(*n) == node).expect("nodes know each other")
    }

    fn next(&mut self, node: usize, after_us: u64, step: Step) {
        let boot = self.machines[node].boots;
        self.later(after_us, node, Ev::Step { boot, step });
    }

    /// Has the target prepare for the files and their history.
    fn expect(&mut self, node: usize, to: usize, epoch: u64, copy: bool) -> Result<(), String> {
        if !self.has_power(to) {
            return Err(format!("{} does not answer", name(to)));
        }
        let (owner, now_ms, own) = (self.owner.clone(), self.now_ms(), name(node));
        self.decide(to, |slots, seen| slots.expect(&owner, (&own, epoch), copy, seen))
            .map_err(|error| error.to_string())?;
        let home = mark::read(&self.machines[node].disk, &self.places.home());
        let history = home.map_err(|e| e.to_string())?.unwrap_or_default().history;
        let history = if copy { history } else { history.arrive(now_ms) };
        let new = Mark { epoch, history, ..Mark::default() };
        let made = mark::expect(&self.machines[to].disk, &self.places, &own, new, now_ms);
        made.map_err(|error| error.to_string())
    }

    fn begin_move(&mut self, node: usize, to: &str) -> Result<(), String> {
        let owner = self.owner.clone();
        let (to, epoch) = self
            .decide(node, |slots, seen| slots.begin_move(&owner, to, seen))
            .map_err(|error| error.to_string())?;
        let to = self.index(&to);
        self.expect(node, to, epoch, false)?;
        let step = Step::Pass { to, epoch };
        let claim = self.machines[node].pods.keys().next().cloned();
        match claim {
            Some(claim) if self.decide(node, |slots, _| slots.end_pod(&owner, &claim)) => {
                self.machines[node].still = Some(step);
                self.step(node, sched::Input::Leave { claim: &claim });
            }
            _ => self.next(node, COPY_US, step),
        }
        Ok(())
    }

    fn pass(&mut self, node: usize, to: usize, epoch: u64) -> Result<(), String> {
        if !self.has_power(to) {
            return Err(format!("{} is not alive any more", name(to)));
        }
        let (from, there) = (&self.machines[node].disk, &self.machines[to].disk);
        let (home, arriving) = (self.places.home(), self.places.arriving());
        pass((from, &home), (there, &arriving), None)
            .and_then(|_| mark::arrived(there, &self.places, epoch, &name(node), self.now_ms()))
            .map_err(|error| error.to_string())?;
        self.next(node, COPY_US, Step::HandOver { to, epoch });
        Ok(())
    }

    fn hand_over(&mut self, node: usize, to: usize, epoch: u64) -> Result<(), String> {
        let disk = &self.machines[node].disk;
        mark::hand_over(disk, &self.places, &name(to), epoch, self.now_ms())
            .map_err(|error| error.to_string())?;
        let owner = self.owner.clone();
        self.decide(node, |slots, _| slots.handed_over(&owner, &name(to), epoch));
        self.publish(node);
        self.next(node, S / 10, Step::RepeatHandover { to, epoch });
        Ok(())
    }

    /// Tells a node that it owns the files; a lost message is repeated later.
    fn tell(&mut self, node: usize, to: usize, epoch: u64) {
        if !self.has_power(to) {
            return;
        }
        let disk = &self.machines[to].disk;
        match mark::take(disk, &self.places, epoch, &name(node), self.now_ms()) {
            Ok(mark) => {
                self.report.moves += 1;
                self.taken(to, mark);
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let (owner, to) = (self.owner.clone(), name(to));
                let order =
                    self.decide(node, |slots, seen| slots.handover_rejected(&owner, &to, seen));
                if let Some(order) = order {
                    self.publish(node);
                    self.next(node, S / 10, Step::Begin(order.what));
                }
            }
            Err(_) => drop(self.has_power(to)),
        }
    }

    /// Makes received files the node's own.
    pub(super) fn taken(&mut self, node: usize, mark: Mark) {
        let history = match self.broken {
            Some(InjectedBug::Schedule) => History::default(),
            _ => mark.history,
        };
        let owner = self.owner.clone();
        if self.decide(node, |slots, _| slots.taken(&owner, Mark { history, ..mark })) {
            self.publish(node);
        }
    }

    fn end_move(&mut self, node: usize, result: Result<String, String>) {
        let owner = self.owner.clone();
        let failure = result.clone().err();
        let ended = self.decide(node, |slots, seen| slots.end_move(&owner, failure, seen.now_us()));
        let Some(EndedMove { claim }) = ended else { return };
        self.log(|| format!("{}: {result:?}", name(node)));
        if let Some(claim) = claim.filter(|claim| !self.machines[node].pods.contains_key(claim)) {
            let observed = sched::PodObservation::Gone;
            self.step(node, sched::Input::Pod { claim: &claim, observed });
        }
    }

    /// Dumps the database, and copies the dump to another node.
    fn copy(&mut self, node: usize, copy: &Copy) {
        let result = self.copy_to(node, copy);
        self.look_for_power();
        if !self.machines[node].up {
            return;
        }
        let volume = copy.volume.clone().unwrap_or_default();
        let said = result.clone().map(|()| format!("{} has a copy of its files", copy.to));
        let copied = result.map(|()| LastCopy {
            at_ms: self.now_ms(),
            to: copy.to.clone(),
            ..LastCopy::default()
        });
        let owner = self.owner.clone();
        self.decide(node, |slots, seen| slots.copied(&owner, &volume, copied, seen.now_us()));
        self.end_move(node, said);
    }

    fn copy_to(&mut self, node: usize, copy: &Copy) -> Result<(), String> {
        let to = self.index(&copy.to);
        let epoch =
            self.machines[node].files.get(&self.owner.hash()).ok_or("its files are gone")?.epoch;
        let (home, arriving) = (self.places.home(), self.places.arriving());
        let rows = self.read(node, "data/db").ok_or("there is no database")?;
        let failed = |error: io::Error| error.to_string();
        write(&self.machines[node].disk, &home.join("dump/all"), &rows).map_err(failed)?;
        self.expect(node, to, epoch, true)?;
        let (from, there) = (&self.machines[node].disk, &self.machines[to].disk);
        let now_ms = self.now_ms();
        let bytes = pass((from, &home), (there, &arriving), copy.volume.as_deref());
        let mut taken = CopySource {
            volume: copy.volume.clone(),
            by_hand: copy.by_hand,
            bytes: Some(bytes.map_err(failed)?),
        };
        if self.broken == Some(InjectedBug::Retention) {
            taken.bytes = None;
            let new = mark::read(there, &arriving).map_err(failed)?.unwrap_or_default();
            mark::write(there, &arriving, &Mark { history: History::default(), ..new })
                .map_err(failed)?;
        }
        mark::arrived(there, &self.places, epoch, &name(node), now_ms).map_err(failed)?;
        let kept = (taken, copy.keep as usize);
        mark::keep_copy(there, &self.places, epoch, &name(node), now_ms, kept).map_err(failed)?;
        let copied = LastCopy { at_ms: now_ms, to: copy.to.clone(), ..LastCopy::default() };
        let volume = copy.volume.as_deref().unwrap_or_default();
        mark::copied(from, &self.places, volume, copied).map_err(failed)?;
        self.report.copies += 1;
        Ok(())
    }
}
