//! Routing of received membership messages to their handlers.

use crate::member::Nid;
use crate::message::{Message, Status, Update, tag};
use crate::outbox::Dest;
use crate::swim::{Ctx, Swim};

impl Swim {
    /// Handles a message from a bound frame. `dest` addresses the boot that sent it.
    pub(crate) fn on_message(
        &mut self,
        nid: Nid,
        dest: Dest,
        message: &Message<'_>,
        ctx: &mut Ctx<'_>,
    ) {
        match *message {
            Message::Ping { seq, view, .. } => {
                ctx.net.push(dest, tag::ACK, |out| out.extend_from_slice(&seq.to_le_bytes()));
                self.compare_views(nid, dest, view, ctx);
                self.coalesce_probe(ctx);
            }
            Message::Ack { seq } => self.on_ack(nid, seq, ctx),
            Message::PingFor { seq, requester, requester_seq } => {
                self.on_ping_for(dest, seq, (requester, requester_seq), ctx);
            }
            Message::AckFor { seq, proof } => self.on_ack_for(nid, seq, proof, ctx),
            Message::Nack { seq } => self.on_nack(nid, seq),
            Message::PingReq { seq, target } => self.on_ping_req(dest, seq, target, ctx),
            Message::Challenge { nonce, to } => self.on_challenge(nid, dest, (nonce, to), ctx),
            Message::Answer { nonce, seen, proof } => {
                self.on_answer((nid, dest.addr), (nonce, seen), proof, ctx);
            }
            Message::Updates(mut reader) => {
                self.sender = Some(nid);
                let was_cut_off = self.was_cut_off(nid, ctx.now_us);
                while let Some(update) =
                    Update::read_with(&mut reader, |name| self.table.nid_of(name))
                {
                    if update.nid == nid {
                        self.report_missed_death(dest, &update, ctx);
                    }
                    // It still needs this node's refutation.
                    let accuses_others = matches!(update.status, Status::Suspect | Status::Dead)
                        && update.nid != self.table.my_nid();
                    if !(was_cut_off && accuses_others) {
                        self.apply(&update, ctx);
                    }
                }
                self.sender = None;
                self.request_proofs(dest, ctx);
            }
            Message::Hints(reader) => self.on_hints(reader, ctx),
            Message::HelloAck(update, _) if update.nid == nid => {
                self.on_hello_ack(dest, &update, ctx)
            }
            Message::Outdated { generation, addr, proof } => {
                self.on_outdated(dest, (generation, addr), proof.as_ref(), ctx);
            }
            Message::MemberPull(nids) if !self.is_join_blocked() => {
                self.on_member_pull(dest, nids, ctx)
            }
            Message::WhoAreYou if self.is_join_blocked() => {}
            Message::WhoAreYou => self.push_update(dest, self.table.my_nid(), true, ctx),
            Message::MemberDigest(theirs) => self.on_member_digest(dest, &theirs, ctx),
            Message::MemberWant { buckets } => {
                self.push_entries(dest, buckets, 0, ctx);
                self.joined(ctx);
            }
            _ => {}
        }
    }
}
