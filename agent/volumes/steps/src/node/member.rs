//! A node's membership in a replica set. The volume's record decides whether it is active, begins
//! a new set or is deleted; while it is active, [`Replica`] decides the rest.

mod file;
#[cfg(test)]
mod tests;

use std::io;
use std::time::Duration;

pub use drbd::Error;
use replication::register::{Body, Message};
use replication::{Action, Device, Input, Layout, Output, Replica, ReplicaReport};
use sched::volume::VolumeRecord;
use sched::volume::replicated::{CAN_HANG, DAMAGED, INCOMPLETE};

pub use self::file::{Envelope, MemberFile};
use super::views::FlockView;

/// The interval at which a copy is looked at. A lost peer stalls writes for this much longer.
const COPY_TICK: Duration = Duration::from_millis(200);
/// That of a witness, and of a copy that is not in use any more.
const IDLE_TICK: Duration = Duration::from_secs(1);
/// The pause after an action that has succeeded.
const ACTION_PAUSE: Duration = Duration::from_millis(5);
/// How long the view of the flock is reused while there are two current copies.
const VIEW_AGE: Duration = Duration::from_secs(1);
/// A failure is reported for this long, unless the copy is attached anew.
const ERROR_AGE: Duration = Duration::from_secs(30);
/// The time for which a retired copy has been kept is stored at this interval.
const RETENTION_STEP: Duration = Duration::from_secs(3600);
const ERROR_CHARS_MAX: usize = 120;

/// The disk, kernel and network of one membership. Its calls may block.
pub trait Machine {
    /// The time since some fixed moment.
    fn elapsed(&self) -> Duration;
    /// Milliseconds since 1970.
    fn wall_ms(&self) -> u64;
    /// Calls [`super::views::flock`]. `None` if the agent is ending, or if it is busy and the last
    /// view may do.
    fn view(&mut self, layout: &Layout, may_skip: bool) -> Option<FlockView>;
    /// Whether a pod or a request has the volume mounted, or waits for it.
    fn is_wanted(&self) -> bool;
    fn observe(&mut self) -> Result<Device, Error>;
    /// Carries out an action. [`Action::Down`] may find the copy down already.
    fn act(&mut self, action: Action, replica: &Replica, device: &Device) -> Result<(), Error>;
    /// Called in turns without an action.
    fn idle(&mut self, _replica: &Replica, _device: &Device) -> Result<(), Error> {
        Ok(())
    }
    /// What is wrong with the volume's data, and the way out.
    fn damage(&self, _replica: &Replica) -> Option<String> {
        None
    }
    /// See [`drbd::can_hang_in`].
    fn can_hang(&mut self) -> bool {
        false
    }

    /// Frees the reserved space of a copy that is out of use.
    fn release_space(&mut self) {}
    /// Replaces the membership's file durably.
    fn store(&mut self, file: &MemberFile) -> io::Result<()>;
    /// Gives the file and the copy to another set, atomically and durably.
    fn rename(&mut self, set: u64) -> io::Result<()>;
    /// Deletes the membership's file.
    fn forget(&mut self) -> io::Result<()>;
    /// Sends a message, which may be lost.
    fn send(&mut self, to: String, envelope: Envelope);
    fn report(&mut self, report: Option<ReplicaReport>);
    /// Logs a failure that differs from the last one.
    fn warn(&self, _error: &Error) {}
}

/// What follows a turn.
#[derive(Debug, PartialEq)]
pub enum Next {
    /// Another one, after this time or with the next message.
    Pause(Duration),
    /// The membership goes on in this set.
    Fork(u64, Box<MemberFile>),
    /// The membership and its copy are deleted.
    End,
}

pub struct Membership {
    set: u64,
    /// As it is on the disk.
    file: MemberFile,
    replica: Replica,
    view: FlockView,
    /// When it was taken, and for which epoch of the layout.
    viewed: Option<(Duration, u64)>,
    reported: Option<ReplicaReport>,
    /// The last failure, and its time.
    error: Option<(String, Duration)>,
    /// The time up to which the file counts the retention.
    counted: Option<Duration>,
}

fn retention_ms(record: &VolumeRecord) -> u64 {
    record.retain_ms.unwrap_or(storage::volumes::RETAIN_MS)
}

fn now_us(machine: &impl Machine) -> u64 {
    machine.elapsed().as_micros() as u64
}

impl Membership {
    /// Continues from its file; `None` if that has no votes.
    #[must_use]
    pub fn new(set: u64, file: MemberFile) -> Option<Self> {
        let (replica, view) = (Replica::new(file.durable.clone()?), FlockView::default());
        Some(Self {
            set,
            file,
            replica,
            view,
            viewed: None,
            reported: None,
            error: None,
            counted: None,
        })
    }

    /// Handles the messages that have arrived, each with its authenticated sender, and does what is
    /// due.
    pub fn turn(&mut self, machine: &mut impl Machine, mail: Vec<(String, Message)>) -> Next {
        // Whatever the record is, an interrupted override's votes must not count in the old set.
        if let Some((_, set)) = self.file.fork.filter(|(from, _)| *from == self.set) {
            let next = self.join_fork(machine, set);
            return self.or_retry(machine, next);
        }
        let mut out = Output::default();
        for (from, message) in mail {
            self.replica.receive(now_us(machine), &from, message, &mut out);
        }
        let Some(record) = self.record(machine) else { return Next::Pause(IDLE_TICK) };
        let is_chosen = record.forked_from == self.set && record.node == self.replica.me().node;
        let next = match record.deleted {
            false if record.replica_set == self.set => {
                self.step(machine, &record, out).map(Next::Pause)
            }
            false if is_chosen => self.fork(machine, &record),
            _ => self.retire(machine, &record),
        };
        self.or_retry(machine, next)
    }

    fn or_retry(&mut self, machine: &impl Machine, next: Result<Next, Error>) -> Next {
        next.unwrap_or_else(|error| {
            self.fail(machine, &error);
            Next::Pause(IDLE_TICK)
        })
    }

    /// Takes the copy out of the kernel.
    pub fn take_down(&self, machine: &mut impl Machine) -> Result<(), Error> {
        machine.act(Action::Down, &self.replica, &Device::default())
    }

    /// The volume's record, unless it is older than this membership.
    fn record(&mut self, machine: &mut impl Machine) -> Option<VolumeRecord> {
        let layout = self.replica.layout();
        let age = if layout.is_redundant() { VIEW_AGE } else { COPY_TICK };
        let last = self.viewed.filter(|(_, epoch)| *epoch == layout.epoch);
        if last.is_none_or(|(at, _)| machine.elapsed() >= at + age) {
            match machine.view(layout, last.is_some()) {
                Some(view) => {
                    (self.view, self.viewed) = (view, Some((machine.elapsed(), layout.epoch)))
                }
                None if last.is_some() => {}
                None => return None,
            }
        }
        // Of two records from both sides of a partition, the later one may have the lower epoch.
        let is_later = (1..=self.view.revision).contains(&self.file.revision);
        self.view.record.clone().filter(|record| is_later || record.epoch >= self.file.epoch)
    }

    fn fail(&mut self, machine: &impl Machine, error: &Error) {
        let text = String::from_iter(error.to_string().chars().take(ERROR_CHARS_MAX));
        if self.error.as_ref().is_none_or(|(last, _)| *last != text) {
            machine.warn(error);
        }
        self.error = Some((text, machine.elapsed()));
    }

    fn store(&mut self, machine: &mut impl Machine, file: MemberFile) -> Result<(), Error> {
        if file != self.file {
            machine.store(&file).map_err(Error::of("store its votes"))?;
            self.file = file;
        }
        Ok(())
    }

    fn report(&mut self, machine: &mut impl Machine, report: Option<ReplicaReport>) {
        if report != self.reported {
            self.reported.clone_from(&report);
            machine.report(report);
        }
    }

    /// A turn of an active membership. Returns the pause before the next.
    fn step(
        &mut self,
        machine: &mut impl Machine,
        record: &VolumeRecord,
        mut out: Output,
    ) -> Result<Duration, Error> {
        let has_copy = self.replica.layout().copy_of(self.replica.me()).is_some();
        let is_wanted = has_copy && machine.is_wanted();
        // After the messages and the reports, as rule 3 requires.
        let device = machine.observe()?;
        let FlockView { peers, nodes, .. } = &self.view;
        let input = Input {
            now_us: now_us(machine),
            device,
            is_wanted,
            size_bytes: drbd::stored_bytes(record.size_bytes),
            peers,
            copy_nodes: &nodes.copies,
            witness_nodes: &nodes.witnesses,
            is_misplaced: nodes.is_misplaced,
            spread_move: nodes.spread_move.as_ref(),
        };
        self.replica.step(&input, &mut out);
        let durable = Some(self.replica.durable());
        self.counted = None;
        let file = MemberFile { durable, retired_ms: 0, kept_ms: 0, ..self.file.clone() };
        if let Err(error) = self.store(machine, file) {
            self.fail(machine, &error);
            self.file.durable.iter().for_each(|stored| self.replica = Replica::new(stored.clone()));
            out =
                Output { action: out.action.filter(|it| *it == Action::Down), ..Output::default() };
        } else {
            // A full disk must not stop the volume for this. The next turn tries again.
            let retain_ms = Some(retention_ms(record));
            let revision = self.file.revision.max(self.view.revision);
            let _ = self.store(machine, MemberFile { retain_ms, revision, ..self.file.clone() });
        }
        for (to, message) in out.messages {
            let MemberFile { namespace, name, key, .. } = self.file.clone();
            let key = if message.body == Body::Invite { key } else { Vec::new() };
            machine.send(to, Envelope { namespace, name, message: Some(message), key });
        }
        self.error.take_if(|(_, at)| machine.elapsed() > *at + ERROR_AGE);
        let damage = machine.damage(&self.replica).map(|text| format!("{DAMAGED}{text}"));
        let error = damage.or_else(|| Some(self.error.as_ref()?.0.clone()));
        let can_hang = device.files != 0 && machine.can_hang();
        let error = error.or(can_hang.then(|| CAN_HANG.into())).unwrap_or_default();
        let report = self.replica.report(now_us(machine), &device);
        self.report(machine, report.map(|report| ReplicaReport { error, ..report }));
        let Some(action) = out.action else {
            machine.idle(&self.replica, &device)?;
            return Ok(if has_copy { COPY_TICK } else { IDLE_TICK });
        };
        match machine.act(action, &self.replica, &device) {
            // A device that is still mounted is removed in a later turn.
            Err(error) if error.error.kind() == io::ErrorKind::ResourceBusy => {}
            Err(error) => self.fail(machine, &error),
            Ok(()) => {
                self.error.take_if(|_| matches!(action, Action::Attach { .. }));
                return Ok(ACTION_PAUSE);
            }
        }
        Ok(COPY_TICK)
    }

    /// Stops the copy of a deleted or replaced volume, and deletes it after the retention.
    fn retire(&mut self, machine: &mut impl Machine, record: &VolumeRecord) -> Result<Next, Error> {
        self.report(machine, None);
        self.take_down(machine)?;
        let now_ms = machine.wall_ms();
        let retired_ms = Some(self.file.retired_ms).filter(|at_ms| *at_ms > 0).unwrap_or(now_ms);
        // `volume rm --now` is meant for all copies under the name.
        let is_purged = record.deleted && record.retain_ms == Some(0);
        let is_own = is_purged || record.replica_set == self.set;
        let retain_ms = self.file.retain_ms.filter(|_| !is_own).unwrap_or(retention_ms(record));
        let now = machine.elapsed();
        let passed = now.saturating_sub(*self.counted.get_or_insert(now));
        let before_ms = if self.file.retired_ms > 0 { self.file.kept_ms } else { 0 };
        let kept_ms = before_ms.saturating_add(passed.as_millis() as u64);
        if kept_ms < retain_ms {
            if self.file.retired_ms == 0 || passed >= RETENTION_STEP {
                machine.release_space();
                self.store(
                    machine,
                    MemberFile {
                        retired_ms,
                        kept_ms,
                        retain_ms: Some(retain_ms),
                        ..self.file.clone()
                    },
                )?;
                self.counted = Some(now);
            }
            return Ok(Next::Pause(IDLE_TICK));
        }
        machine.act(Action::Delete, &self.replica, &Device::default())?;
        machine.forget().map(|()| Next::End).map_err(Error::of("delete its votes"))
    }

    /// Makes this copy the only member of a new set, so that the old voters have no say in it.
    fn fork(&mut self, machine: &mut impl Machine, record: &VolumeRecord) -> Result<Next, Error> {
        self.take_down(machine)?;
        let (device, me) = (machine.observe()?, self.replica.me().clone());
        // A resynchronisation may have begun to overwrite it since the operator looked.
        if device.files == 0 || !device.is_consistent {
            let report = self.replica.report(now_us(machine), &device).unwrap_or_default();
            self.report(machine, Some(ReplicaReport { error: INCOMPLETE.into(), ..report }));
            return Ok(Next::Pause(IDLE_TICK));
        }
        let layout = Layout::first(me.clone(), device.files, device.file_bytes);
        let file = MemberFile {
            durable: Some(file::first_votes(me, layout)),
            // After a power cut the node may have only the record from before the override, which
            // must not retire the new set.
            epoch: record.epoch,
            revision: self.view.revision,
            fork: Some((self.set, record.replica_set)),
            ..self.file.clone()
        };
        self.store(machine, file)?;
        self.join_fork(machine, record.replica_set)
    }

    /// Gives the copy to the set whose votes are stored.
    fn join_fork(&mut self, machine: &mut impl Machine, set: u64) -> Result<Next, Error> {
        self.report(machine, None);
        machine.rename(set).map_err(Error::of("continue with this copy"))?;
        Ok(Next::Fork(set, Box::new(self.file.clone())))
    }
}
