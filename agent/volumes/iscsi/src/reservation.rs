//! One writer for a LUN, by a Write Exclusive persistent reservation (SPC-4, 5.12).
//!
//! A node that wants a reserved LUN registers its key and waits. A holder that is alive removes
//! that key; one that does not is preempted. The wait only spares a live holder: it is the target
//! that rejects the writes of all others.

use std::fs::File;
use std::io;

use blockdev::scsi::{self, Status, Transfer};

use crate::{Error, Result, field};

/// The pauses for which a challenger waits.
const CHALLENGE_PAUSES: usize = 30;
/// "QU", in the highest bits of each key.
const PREFIX: u64 = 0x5155;
const KEYS_MAX: usize = 255;
const WRITE_EXCLUSIVE: u8 = 1;

/// The service actions of PERSISTENT RESERVE IN.
#[derive(Clone, Copy)]
pub enum Query {
    Keys = 0,
    Holder = 1,
}

/// Those of PERSISTENT RESERVE OUT.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Register = 0,
    Reserve = 1,
    Release = 2,
    Preempt = 4,
    PreemptAndAbort = 5,
}

/// A LUN as one session reaches it. A conflict is [`Error::Reserved`], and a command that the
/// target lacks is [`Error::NoReservations`].
pub trait Lun {
    fn read(&self, query: Query) -> Result<Vec<u64>>;
    fn write(&self, action: Action, own: u64, other: u64) -> Result<()>;
}

fn check(status: io::Result<Status>) -> Result<()> {
    match status? {
        Status::Good => Ok(()),
        Status::Conflict => Err(Error::Reserved),
        Status::IllegalRequest => Err(Error::NoReservations),
    }
}

impl Lun for File {
    fn read(&self, query: Query) -> Result<Vec<u64>> {
        let mut data = [0; 8 + 8 * KEYS_MAX];
        let [high, low] = (data.len() as u16).to_be_bytes();
        let command = [0x5e, query as u8, 0, 0, 0, 0, 0, high, low, 0];
        check(scsi::run(self, &command, Transfer::In, &mut data))?;
        let count = u32::from_be_bytes(field(&data, 4)) as usize / 8;
        let count = count.min(if matches!(query, Query::Keys) { KEYS_MAX } else { 1 });
        Ok((1..=count).map(|at| u64::from_be_bytes(field(&data, 8 * at))).collect())
    }

    fn write(&self, action: Action, own: u64, other: u64) -> Result<()> {
        let kind = if action == Action::Register { 0 } else { WRITE_EXCLUSIVE };
        let mut data = [own, other, 0].map(u64::to_be_bytes).concat();
        let command = [0x5f, action as u8, kind, 0, 0, 0, 0, 0, data.len() as u8, 0];
        check(scsi::run(self, &command, Transfer::Out, &mut data))
    }
}

/// The key of one session of a node.
#[must_use]
pub fn key(node: u32, session: u32) -> u64 {
    PREFIX << 48 | u64::from(node >> 8) << 24 | u64::from(session >> 8)
}

/// Fails if the LUN cannot be reserved, or belongs to another system.
pub fn check_usable(lun: &dyn Lun) -> Result<()> {
    let foreign = lun.read(Query::Keys)?.into_iter().find(|key| key >> 48 != PREFIX);
    foreign.map_or(Ok(()), |key| Err(Error::ForeignKey(key)))
}

/// Reserves the LUN for a new session. `pause` waits for a second.
pub fn acquire(lun: &dyn Lun, own: u64, pause: &dyn Fn()) -> Result<()> {
    check_usable(lun)?;
    lun.write(Action::Register, 0, own)?;
    challenge(lun, own, pause).and_then(|()| defend(lun, own)).inspect_err(|_| release(lun, own))
}

fn challenge(lun: &dyn Lun, own: u64, pause: &dyn Fn()) -> Result<()> {
    let Some(holder) = lun.read(Query::Holder)?.pop() else {
        return lun.write(Action::Reserve, own, 0);
    };
    // This node has ended its earlier session, or has rebooted since.
    for _ in (0..CHALLENGE_PAUSES).filter(|_| holder >> 24 != own >> 24) {
        pause();
        if lun.read(Query::Holder)? != [holder] || !lun.read(Query::Keys)?.contains(&own) {
            // That succeeds only if the holder has left.
            return lun.write(Action::Reserve, own, 0);
        }
    }
    match lun.write(Action::PreemptAndAbort, own, holder) {
        Err(Error::NoReservations) => lun.write(Action::Preempt, own, holder),
        result => result,
    }
}

/// Turns challengers away. Fails with [`Error::Fenced`] unless this session holds the LUN.
pub fn defend(lun: &dyn Lun, own: u64) -> Result<()> {
    if lun.read(Query::Holder)? != [own] {
        return Err(Error::Fenced);
    }
    for key in lun.read(Query::Keys)?.into_iter().filter(|key| *key != own) {
        // It may have given up meanwhile.
        let _ = lun.write(Action::Preempt, own, key);
    }
    Ok(())
}

/// If this fails, the next node has to wait before it takes the LUN.
pub fn release(lun: &dyn Lun, own: u64) {
    let _ = lun.write(Action::Release, own, 0);
    let _ = lun.write(Action::Register, own, 0);
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    #[derive(Default)]
    struct Target {
        keys: RefCell<Vec<u64>>,
        holder: Cell<Option<u64>>,
    }

    impl Lun for Target {
        fn read(&self, query: Query) -> Result<Vec<u64>> {
            Ok(match query {
                Query::Keys => self.keys.borrow().clone(),
                Query::Holder => Vec::from_iter(self.holder.get()),
            })
        }

        fn write(&self, action: Action, own: u64, other: u64) -> Result<()> {
            let (mut keys, holder) = (self.keys.borrow_mut(), self.holder.get());
            match action {
                Action::Register if own == 0 => keys.push(other),
                _ if !keys.contains(&own) => return Err(Error::Reserved),
                Action::Register => keys.retain(|key| *key != own),
                Action::Reserve if holder.is_some() => return Err(Error::Reserved),
                Action::Reserve => self.holder.set(Some(own)),
                Action::Release => self.holder.set(holder.filter(|key| *key != own)),
                Action::Preempt | Action::PreemptAndAbort => {
                    keys.retain(|key| *key != other);
                    self.holder.set(holder.map(|key| if key == other { own } else { key }));
                }
            }
            Ok(())
        }
    }

    #[test]
    fn only_a_silent_holder_loses_its_lun() {
        let (lun, [a, b, c]) = (Target::default(), [1, 2, 3].map(|node| key(node << 8, 0)));
        let never = || panic!("there is nobody to wait for");
        acquire(&lun, a, &never).unwrap();
        assert!(matches!(acquire(&lun, b, &|| defend(&lun, a).unwrap()), Err(Error::Reserved)));
        // Of two challengers, the faster one wins.
        let faster = || acquire(&lun, c, &|| {}).unwrap();
        assert!(matches!(acquire(&lun, b, &faster), Err(Error::Reserved)));
        assert!(matches!(defend(&lun, a), Err(Error::Fenced)));
        release(&lun, a);
        assert_eq!((lun.holder.get(), lun.keys.borrow().clone()), (Some(c), vec![c]));
        acquire(&lun, b, &|| release(&lun, c)).unwrap();
        acquire(&lun, key(2 << 8, 1 << 8), &never).unwrap();
        assert!(defend(&lun, b).is_err());
    }

    #[test]
    fn a_lun_of_another_system_is_left_alone() {
        let lun = Target { keys: vec![7].into(), ..Target::default() };
        assert!(matches!(acquire(&lun, key(0, 0), &|| {}), Err(Error::ForeignKey(7))));
        assert_eq!(lun.keys.take(), [7]);
    }
}
