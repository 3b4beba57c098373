//! Inputs that address a member by name, and changes of members' keys.

use std::sync::Arc;

use super::{Gossip, Step};
use crate::api::{Event, Output};
use crate::config::UNICAST_MAX_BYTES;
use crate::error::Error;
use crate::member::{Nid, State};
use crate::message::{Message, RecordView, put_record, tag};
use crate::outbox::{Dest, ROOM_BYTES};
use crate::wire::Reader;

impl Gossip {
    pub(super) fn unicast(
        &mut self,
        to: &str,
        payload: Vec<u8>,
        relayed: bool,
        step: &mut Step<'_>,
    ) -> Result<(), Error> {
        if payload.len() > UNICAST_MAX_BYTES {
            return Err(Error::Payload { to: to.to_owned(), len_bytes: payload.len() });
        }
        let Some(member) = self.member(to) else {
            return Err(Error::NoSuchMember { name: to.to_owned() });
        };
        let nid = Nid::of(to);
        if nid == self.swim.table.my_nid() {
            let from = to.to_owned();
            step.out.push(Output::Event(Event::Unicast { from, payload }));
            return Ok(());
        }
        // A member that is declared dead may still be reachable.
        if member.state == State::Left {
            return Err(Error::WrongState { name: to.to_owned(), operation: "send a message to" });
        }
        self.with_swim(step, |swim, ctx| swim.unicast(nid, &payload, relayed, ctx));
        Ok(())
    }

    pub(super) fn probe(&mut self, name: &str, step: &mut Step<'_>) -> Result<(), Error> {
        if self.member(name).is_none() {
            return Err(Error::NoSuchMember { name: name.to_owned() });
        }
        self.with_swim(step, |swim, ctx| swim.start_signed_probe(Nid::of(name), ctx));
        Ok(())
    }

    pub(super) fn forget(&mut self, name: &str, step: &mut Step<'_>) -> Result<(), Error> {
        if self.member(name).is_none() {
            return Err(Error::NoSuchMember { name: name.to_owned() });
        }
        if self.swim.is_keyed() {
            return Err(Error::HasKey { name: name.to_owned() });
        }
        let nid = Nid::of(name);
        if self.with_swim(step, |swim, ctx| swim.forget(nid, ctx)) {
            return Ok(());
        }
        Err(Error::WrongState { name: name.to_owned(), operation: "forget" })
    }

    /// Revalidates members whose keys were changed by the outputs since `before`. A member's
    /// removal is logged before its key's, so a log cut between the two keeps nothing that the old
    /// key signed.
    pub(super) fn rekeyed(&mut self, names: &[Arc<str>], before: usize, step: &mut Step<'_>) {
        let records = step.out.split_off(before.min(step.out.len()));
        self.with_swim(step, |swim, ctx| names.iter().for_each(|name| swim.rekeyed(name, ctx)));
        step.out.extend(records);
    }

    /// Sends this node's key record to a peer that knows the name with another key.
    pub(super) fn send_own_key(&mut self, dest: Dest) {
        let Some(record) = self.swim.key_to_send().and_then(|key| self.get(&key)) else { return };
        let mut encoded = Vec::new();
        put_record(&mut encoded, &record);
        if encoded.len() + 3 <= ROOM_BYTES {
            self.net.push(dest, tag::MAP_RECORD, |out| out.extend_from_slice(&encoded));
        }
    }

    /// Takes only the sender's key record from a frame that is otherwise dropped. If the CA has
    /// replaced the key, that removes the old member, and the sender can join.
    pub(super) fn take_new_key(
        &mut self,
        nid: Nid,
        dest: Dest,
        mut reader: Reader<'_>,
        step: &mut Step<'_>,
    ) {
        while let Some(message) = Message::next(&mut reader) {
            if let Message::MapRecord(bytes) = message
                && let Some(record) = RecordView::read(&mut Reader::new(bytes))
                && self.swim.key_of(nid).is_some_and(|key| key == record.key)
                && self.version(record.key).is_some_and(|old| old.rev < record.rev)
            {
                return self.with_map(step, |map, ctx| map.on_record(dest, &record, ctx));
            }
        }
    }

    /// Handles a frame whose counter was already seen: a replay, or a counter that another holder
    /// of the gossip key used up. Only signed content counts. Returns whether any of it was new.
    pub(super) fn signed_only(
        &mut self,
        nid: Nid,
        (generation, nonce): (u64, (u64, u64)),
        mut reader: Reader<'_>,
        step: &mut Step<'_>,
    ) -> bool {
        let mut any_new = false;
        while self.swim.is_keyed()
            && let Some(message) = Message::next(&mut reader)
        {
            any_new |= self.with_swim(step, |swim, ctx| match message {
                Message::Updates(updates) => swim.apply_signed_only(updates, ctx),
                Message::Unicast(unicast) => {
                    swim.on_unicast(nid, Some((generation, nonce)), unicast, ctx)
                }
                Message::Relayed { from, unicast } => swim.on_unicast(from, None, unicast, ctx),
                _ => false,
            });
        }
        any_new
    }
}
