//! Name conflicts: a node does not join while another node with its name replies.
//!
//! ```text
//! new node ──hello──▶ a member, which replies with the name's current address
//! new node ──hello──▶ that address ──reply────▶ does not join, reports it, retries later
//!                                  ──silence──▶ it was this node's old address: joins
//! ```
//!
//! The check precedes the node's first announcement, so the member list never flaps between the
//! two.

use std::net::SocketAddr;

use crate::swim::{Ctx, Swim, Timer};

/// Timeout for the other node's reply.
const ANSWER_US: u64 = 250_000;
/// Unanswered hellos after which the other node counts as gone.
const TRIES: u32 = 3;
/// Retry interval while the other node is alive.
const AGAIN_US: u64 = 5_000_000;

#[derive(Debug, Clone, Copy)]
pub(super) struct NameConflict {
    addr: SocketAddr,
    unanswered: u32,
    due_us: u64,
    /// The other node did not reply, so the name is free.
    gone: bool,
}

impl Swim {
    /// Whether a name conflict keeps this node from announcing itself.
    pub(crate) fn is_join_blocked(&self) -> bool {
        self.name_conflict.is_some_and(|n| !n.gone)
    }

    /// Starts checking another address at which a member lists our name.
    pub(super) fn check_name_conflict(&mut self, addr: SocketAddr, ctx: &mut Ctx<'_>) {
        if self.join.joined || self.name_conflict.is_some_and(|n| !n.gone || n.addr == addr) {
            return;
        }
        let due_us = ctx.now_us + ANSWER_US;
        self.name_conflict = Some(NameConflict { addr, unanswered: 0, due_us, gone: false });
        self.send_hello(addr, ctx);
        self.timers.set(due_us, Timer::NameConflict);
    }

    /// Handles a reply from the node that has our name. Returns `false` if `addr` is not the
    /// address being checked.
    pub(super) fn on_conflicting_reply(&mut self, addr: SocketAddr, ctx: &mut Ctx<'_>) -> bool {
        let Some(name_conflict) = self.name_conflict.as_mut().filter(|n| !n.gone && n.addr == addr)
        else {
            return false;
        };
        name_conflict.unanswered = 0;
        name_conflict.due_us = ctx.now_us + AGAIN_US;
        self.timers.set(name_conflict.due_us, Timer::NameConflict);
        self.report_name_conflict(addr, ctx);
        true
    }

    pub(super) fn name_conflict_due(&mut self, ctx: &mut Ctx<'_>) {
        let due = |n: &&mut NameConflict| !n.gone && n.due_us <= ctx.now_us;
        let Some(name_conflict) = self.name_conflict.as_mut().filter(due) else { return };
        if name_conflict.unanswered < TRIES {
            name_conflict.unanswered += 1;
            name_conflict.due_us = ctx.now_us + ANSWER_US;
            let (addr, due_us) = (name_conflict.addr, name_conflict.due_us);
            self.send_hello(addr, ctx);
            self.timers.set(due_us, Timer::NameConflict);
        } else {
            name_conflict.gone = true;
            self.timers.set(ctx.now_us, Timer::Join);
        }
    }
}
