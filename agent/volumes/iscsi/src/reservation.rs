//! One writer for a LUN, by a Write Exclusive persistent reservation (SPC-4, 5.12).
//!
//! A node that wants a reserved LUN registers its key and waits. A holder that is alive removes
//! that key; one that does not is preempted. The wait only spares a live holder: it is the target
//! that rejects the writes of all others.
//!
//! A LUN that was found reserved stays so between its users, under [`IDLE`]. Its former holder may
//! be a suspended machine, which would write to a free LUN when it resumes.

use crate::{Error, Result};

/// The pauses for which a challenger waits.
const CHALLENGE_PAUSES: usize = 30;
/// "QU", in the highest bits of each key.
const PREFIX: u64 = 0x5155;
/// The key of a holder that has left. Any node preempts it at once.
const IDLE: u64 = PREFIX << 48;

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
    /// Sets the session's key, whether it has one or not.
    RegisterAndIgnore = 6,
}

/// A LUN as one session reaches it. A conflict is [`Error::Reserved`], and a command that the
/// target lacks is [`Error::NoReservations`].
pub trait Lun {
    fn read(&self, query: Query) -> Result<Vec<u64>>;
    fn write(&self, action: Action, own: u64, other: u64) -> Result<()>;
    /// Waits for a second.
    fn pause(&self);
}

/// The key of one attachment of a node.
#[must_use]
pub fn key(node: u32, attachment: u32) -> u64 {
    PREFIX << 48 | u64::from(node >> 8) << 24 | u64::from(attachment >> 8)
}

/// Fails if the LUN cannot be reserved, or belongs to another system.
fn register(lun: &dyn Lun, own: u64) -> Result<()> {
    if let Some(foreign) = lun.read(Query::Keys)?.into_iter().find(|key| key >> 48 != PREFIX) {
        return Err(Error::ForeignKey(foreign));
    }
    // LIO keeps a key even if it reports that it cannot store it.
    lun.write(Action::RegisterAndIgnore, 0, own).inspect_err(|_| unregister(lun, own))
}

/// A key that stays is removed by the next holder.
fn unregister(lun: &dyn Lun, own: u64) {
    let _ = lun.write(Action::Register, own, 0);
}

/// Fails where [`acquire`] would on a free LUN, and leaves its holder alone.
pub fn test(lun: &dyn Lun, own: u64) -> Result<()> {
    register(lun, own).map(|()| unregister(lun, own))
}

/// Reserves the LUN for a new attachment. Returns whether it was reserved before.
pub fn acquire(lun: &dyn Lun, own: u64) -> Result<bool> {
    register(lun, own)?;
    let taken = challenge(lun, own).and_then(|fences| defend(lun, own).map(|()| fences));
    taken.inspect_err(|_| release(lun, own, true))
}

fn challenge(lun: &dyn Lun, own: u64) -> Result<bool> {
    let reserve = || lun.write(Action::Reserve, own, 0).map(|()| false);
    let holder = match lun.read(Query::Holder)?.pop() {
        None => return reserve(),
        // The target has kept the reservation for this session's id.
        Some(holder) if holder == own => return Ok(true),
        Some(holder) => holder,
    };
    let is_open = || -> Result<bool> {
        Ok(lun.read(Query::Holder)? == [holder] && lun.read(Query::Keys)?.contains(&own))
    };
    // With its own key, this node has ended its earlier session, or has rebooted since.
    for _ in (0..CHALLENGE_PAUSES).filter(|_| holder >> 24 != own >> 24 && holder != IDLE) {
        lun.pause();
        if !is_open()? {
            // Either succeeds only if the holder has left.
            return match lun.read(Query::Holder)? == [IDLE] {
                true => preempt(lun, own, IDLE).map(|()| true),
                false => reserve(),
            };
        }
    }
    match preempt(lun, own, holder) {
        Err(Error::Reserved) if is_open()? => Err(Error::NotPreempted),
        result => result.map(|()| true),
    }
}

/// Takes the reservation if `holder` has it. It never reserves a free LUN.
fn preempt(lun: &dyn Lun, own: u64, holder: u64) -> Result<()> {
    match lun.write(Action::PreemptAndAbort, own, holder) {
        Err(Error::NoReservations) => lun.write(Action::Preempt, own, holder),
        result => result,
    }
}

/// Moves an attachment's reservation to its new connection. Fails with [`Error::Fenced`] if the
/// attachment has been without it for any moment, in which another node may have written.
///
/// Only [`acquire`] reserves, and each time with a new key. So a reservation with this key, or with
/// the spare that differs in the last bit, has never been given up.
pub fn resume(lun: &dyn Lun, own: u64) -> Result<()> {
    let old = lun.read(Query::Holder)?.pop().filter(|key| key | 1 == own | 1);
    let old = old.ok_or(Error::Fenced)?;
    // Only another key shows whether the target has kept the reservation for this session's id.
    let new = old ^ 1;
    lun.write(Action::RegisterAndIgnore, 0, new)?;
    if lun.read(Query::Holder)? == [old] {
        match preempt(lun, new, old) {
            Ok(()) | Err(Error::Reserved) => {}
            Err(error) => return Err(error),
        }
    }
    if lun.read(Query::Holder)? != [new] {
        unregister(lun, new);
        return Err(Error::Fenced);
    }
    lun.write(Action::RegisterAndIgnore, 0, own)?;
    defend(lun, own)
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

/// `fences` is the result of [`acquire`]. If this fails, the next node has to wait for the LUN.
pub fn release(lun: &dyn Lun, own: u64, fences: bool) {
    if fences && !lun.read(Query::Holder).is_ok_and(|holder| holder != [own]) {
        let _ = lun.write(Action::RegisterAndIgnore, 0, IDLE);
        return;
    }
    let _ = lun.write(Action::Release, own, 0);
    unregister(lun, own);
}

#[cfg(test)]
mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    /// An initiator's name, and the id by which the target knows its session.
    type Port = (u8, u8);

    #[derive(Default)]
    struct Target {
        keys: RefCell<Vec<(Port, u64)>>,
        holder: Cell<Option<Port>>,
    }

    struct Session<'a> {
        target: &'a Target,
        port: Port,
        on_pause: &'a dyn Fn(),
        /// Runs before each command, and may fail it.
        on_command: &'a dyn Fn() -> Result<()>,
    }

    const A: u64 = PREFIX << 48 | 1 << 24;
    const B: u64 = PREFIX << 48 | 2 << 24;
    const C: u64 = PREFIX << 48 | 3 << 24;

    impl Target {
        fn session(&self, name: u8, id: u8) -> Session<'_> {
            Session { target: self, port: (name, id), on_pause: &|| {}, on_command: &|| Ok(()) }
        }

        fn key_of(&self, port: Port) -> Option<u64> {
            self.keys.borrow().iter().find(|it| it.0 == port).map(|it| it.1)
        }
    }

    impl Lun for Session<'_> {
        fn read(&self, query: Query) -> Result<Vec<u64>> {
            (self.on_command)()?;
            let target = self.target;
            Ok(match query {
                Query::Keys => target.keys.borrow().iter().map(|it| it.1).collect(),
                Query::Holder => {
                    Vec::from_iter(target.holder.get().and_then(|it| target.key_of(it)))
                }
            })
        }

        fn write(&self, action: Action, own: u64, other: u64) -> Result<()> {
            (self.on_command)()?;
            let Self { target, port, .. } = *self;
            let (holder, is_registered) = (target.holder.get(), target.key_of(port) == Some(own));
            let is_preempted = holder.and_then(|it| target.key_of(it)) == Some(other);
            // LIO takes no preemption from another session of the holder's name.
            let is_namesake = holder.is_some_and(|it| it != port && it.0 == port.0 && it.0 == LIO);
            let mut keys = target.keys.borrow_mut();
            match action {
                Action::RegisterAndIgnore => {
                    keys.retain(|it| it.0 != port);
                    keys.push((port, other));
                }
                _ if !is_registered => return Err(Error::Reserved),
                Action::Register => {
                    keys.retain(|it| it.0 != port);
                    target.holder.set(holder.filter(|it| *it != port));
                }
                Action::Reserve if holder.is_some_and(|it| it != port) => {
                    return Err(Error::Reserved);
                }
                Action::Reserve => target.holder.set(Some(port)),
                Action::Release => target.holder.set(holder.filter(|it| *it != port)),
                _ if is_namesake || keys.iter().all(|it| it.1 != other) => {
                    return Err(Error::Reserved);
                }
                Action::Preempt | Action::PreemptAndAbort => {
                    keys.retain(|it| it.1 != other || it.0 == port);
                    target.holder.set(if is_preempted { Some(port) } else { holder });
                }
            }
            Ok(())
        }

        fn pause(&self) {
            (self.on_pause)();
        }
    }

    /// The name of an initiator that the target treats as LIO does.
    const LIO: u8 = 9;

    #[test]
    fn only_a_silent_holder_loses_its_lun() {
        let lun = Target::default();
        let [a, b, c] = [1, 2, 3].map(|name| lun.session(name, 0));
        let never = || panic!("there is nobody to wait for");
        acquire(&Session { on_pause: &never, ..a }, A).unwrap();
        let defended = Session { on_pause: &|| defend(&a, A).unwrap(), ..b };
        assert!(matches!(acquire(&defended, B), Err(Error::Reserved)));
        // Of two challengers, the faster one wins.
        let slower = Session { on_pause: &|| _ = acquire(&c, C).unwrap(), ..b };
        assert!(matches!(acquire(&slower, B), Err(Error::Reserved)));
        assert!(matches!(defend(&a, A), Err(Error::Fenced)));
        release(&a, A, true);
        test(&a, A).unwrap();
        assert_eq!(
            (lun.holder.get(), lun.keys.borrow().clone()),
            (Some(c.port), vec![(c.port, C)])
        );
        acquire(&Session { on_pause: &|| release(&c, C, false), ..b }, B).unwrap();
        acquire(&Session { on_pause: &never, ..lun.session(2, 1) }, B + 2).unwrap();
        assert!(defend(&b, B).is_err());
    }

    #[test]
    fn a_lun_that_was_taken_from_a_silent_holder_is_never_free_for_its_writes() {
        let lun = Target::default();
        let [a, b, c] = [1, 2, 3].map(|name| lun.session(name, 0));
        let visit = |it: &Session, key| release(it, key, acquire(it, key).unwrap());
        visit(&a, A);
        assert_eq!(lun.holder.get(), None, "nobody is fenced");
        acquire(&a, A + 2).unwrap();
        visit(&b, B);
        assert_eq!(lun.holder.get(), Some(b.port));
        assert!(acquire(&Session { on_pause: &|| panic!("it is idle"), ..c }, C).unwrap());
        visit(&Session { on_pause: &|| release(&c, C, true), ..b }, B + 2);
        release(&a, A + 2, false);
        assert_eq!((lun.holder.get(), lun.keys.take()), (Some(b.port), vec![(b.port, IDLE)]));
    }

    #[test]
    fn on_lio_a_node_gets_its_lun_back_by_the_same_session_id() {
        let lun = Target::default();
        acquire(&lun.session(LIO, 0), A).unwrap();
        assert!(matches!(acquire(&lun.session(LIO, 1), A + 2), Err(Error::NotPreempted)));
        acquire(&lun.session(LIO, 0), A + 4).unwrap();
        assert_eq!(lun.keys.take(), [((LIO, 0), A + 4)]);
    }

    /// Resumes with `event` before its command number `at`. Returns `None` if it has fewer.
    fn resume_with(session: &Session, at: usize, event: &dyn Fn() -> Result<()>) -> Option<bool> {
        let sent = Cell::new(0);
        let on_command = &|| if sent.replace(sent.get() + 1) == at { event() } else { Ok(()) };
        let result = resume(&Session { on_command, ..*session }, A);
        (sent.get() > at).then_some(result.is_ok())
    }

    #[test]
    fn a_reservation_moves_to_the_next_connection_even_after_one_that_broke() {
        // LIO knows a session again by its id, and tgt does not.
        for (name, ids) in [(LIO, [0, 0, 0]), (1, [0, 1, 2])] {
            for at in 0..10 {
                let lun = Target::default();
                let [first, broken, last] = ids.map(|id| lun.session(name, id));
                acquire(&first, A).unwrap();
                resume_with(&broken, at, &|| Err(Error::Busy));
                resume(&last, A).unwrap();
                assert_eq!((lun.holder.get(), lun.key_of(last.port)), (Some(last.port), Some(A)));
            }
        }
    }

    #[test]
    fn nothing_resumes_once_the_reservation_was_lost() {
        let events: [fn(&Target); 3] = [
            |lun| _ = acquire(&lun.session(2, 0), B).unwrap(),
            // The other node has written and left.
            |lun| {
                acquire(&lun.session(2, 0), B)
                    .map(|_| release(&lun.session(2, 0), B, false))
                    .unwrap()
            },
            // The target has restarted.
            |lun| drop((lun.keys.take(), lun.holder.take())),
        ];
        for ((name, id), event) in
            [(LIO, 0), (1, 1)].into_iter().flat_map(|it| events.map(|e| (it, e)))
        {
            for at in 0.. {
                let lun = Target::default();
                acquire(&lun.session(name, 0), A).unwrap();
                let (session, event) = (lun.session(name, id), &|| {
                    event(&lun);
                    Ok(())
                });
                let Some(is_resumed) = resume_with(&session, at, event) else { break };
                // After the last check, it is the target that rejects the session's writes.
                assert!(at > 3 || !is_resumed, "{name} {at}");
                assert_ne!(lun.holder.get(), Some(session.port), "{name} {at}");
                assert!(matches!(resume(&session, A), Err(Error::Fenced)));
            }
        }
    }

    #[test]
    fn a_lun_of_another_system_is_left_alone() {
        let lun = Target { keys: vec![((5, 0), 7)].into(), ..Target::default() };
        assert!(matches!(acquire(&lun.session(1, 0), A), Err(Error::ForeignKey(7))));
        assert_eq!(lun.keys.take(), [((5, 0), 7)]);
    }
}
