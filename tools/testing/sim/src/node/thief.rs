//! A node whose credentials were stolen: it says anything in its own name.

use gossip::Expect;
use rand::{Rng, RngExt};
use sched::ClaimRecord;
use sched::msg::{Message, Offer};
use sched::record::{claim_id, claim_key};

use super::{Effect, Node};

/// Seats of pods that do not exist.
const FIRST_SEAT: u32 = 900;
/// Pods that are lied about at once.
const LIES_MAX: usize = 50;

impl Node {
    /// Tells all other nodes' pods to stop, offers unwanted slots, and claims others' slots since
    /// 1970.
    pub fn misbehave(&mut self, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) {
        self.lies = true;
        let me = self.gossip.me().name.to_string();
        let term = [0, 1, 1 << 40, u64::MAX][self.rng.random_range(0..4)];
        let claims: Vec<ClaimRecord> = self
            .sched
            .claims()
            .filter(|r| r.node != me && !r.daemon)
            .map(|r| r.clone())
            .take(LIES_MAX)
            .collect();
        for (at, r) in claims.into_iter().enumerate() {
            let (namespace, app) = (r.namespace.clone(), r.app.clone());
            let stop = Message::Stop { namespace, app, claim: r.id.clone(), term };
            self.say(now_us, wall_ms, &r.node, &stop, effects);
            let (namespace, app) = (r.namespace.clone(), r.app.clone());
            let (id, slot) = (self.rng.next_u64(), r.slot + self.rng.next_u32() % 3);
            let offer = Offer {
                id,
                namespace,
                app,
                slot,
                generation: r.generation,
                template: r.template,
                term,
            };
            self.say(now_us, wall_ms, &r.node, &Message::Offer(offer), effects);
            let seat = FIRST_SEAT + at as u32;
            let id = claim_id(&me, u64::from(seat));
            let lie = ClaimRecord {
                node: me.clone(),
                created_ms: 1,
                ready: true,
                seq: term,
                id,
                seat,
                ..r
            };
            let (key, body) = (claim_key(&me, seat), lie.encode());
            let put = gossip::Input::Put { key: &key, body, expect: Expect::Any };
            self.step_gossip(now_us, wall_ms, put, effects);
        }
        self.pump(now_us, wall_ms, effects);
    }

    /// The node is recovered and withdraws its false records.
    pub fn behave(&mut self, now_us: u64, wall_ms: u64, effects: &mut Vec<Effect>) {
        if !std::mem::take(&mut self.lies) {
            return;
        }
        let me = self.gossip.me().name.to_string();
        for seat in FIRST_SEAT..FIRST_SEAT + LIES_MAX as u32 {
            let key = claim_key(&me, seat);
            self.step_gossip(now_us, wall_ms, gossip::Input::Delete { key: &key }, effects);
        }
        self.pump(now_us, wall_ms, effects);
    }

    /// Whether the thief wrote this record, without the node's scheduler.
    pub(super) fn is_lie(&self, key: &str) -> bool {
        let me = &self.gossip.me().name;
        let seat =
            key.strip_prefix("a/").and_then(|key| key.strip_prefix(&**me)?.strip_prefix('/'));
        self.lies
            && seat.and_then(|seat| seat.parse().ok()).is_some_and(|seat: u32| seat >= FIRST_SEAT)
    }

    fn say(
        &mut self,
        now_us: u64,
        wall_ms: u64,
        to: &str,
        message: &Message,
        effects: &mut Vec<Effect>,
    ) {
        if let Ok(payload) = message.encode() {
            self.step_gossip(
                now_us,
                wall_ms,
                gossip::Input::Unicast { to, payload, relayed: false },
                effects,
            );
        }
    }
}
