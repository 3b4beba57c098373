//! Pod starts, stops and exits, and their reports to the agent.

use netshim::ipam::PodAddr;
use rand::{Rng, RngExt};
use sched::PodObservation;

use super::machine::{DeferredInput, Machine};
use super::{Ev, KNOWN_US, World};
use crate::check;
use crate::kernel::{fallen, start_us, stop_us};
use crate::operator::BAD;

impl World {
    pub(super) fn start(&mut self, node: usize, claim: sched::Claim, addr: PodAddr) {
        let id = claim.id.clone();
        // A pod that only one node can run may also start in a minority.
        let needs_majority = !claim.record.daemon && !claim.spec.is_pinned();
        // A node also retries a claim that it holds. The volume's voters decide whether it mounts.
        let needs_majority = needs_majority && !self.shared.without_device.contains(&id);
        if self.options.verbose {
            let (at, me, pod) = (self.now / 1000, &self.machines[node].name, claim.pod_name());
            println!("{at:>8} {me}: start {pod} ({id}) generation {}", claim.record.generation);
        }
        self.check_fencing(node, &claim);
        let Some(start) = self.machines[node].kernel.start(claim, addr) else { return };
        if self.options.volumes && !self.claim_volumes(node, &id) {
            return;
        }
        self.starts += 1;
        self.note(&[b"start", &node.to_be_bytes(), id.as_bytes()]);
        let m = &self.machines[node];
        if let Err(wrong) = check::machine(&m.name, &m.record, &m.kernel) {
            self.violate(wrong);
        }
        // A stolen coordinator may offer a slot once (docs/internals/security.md). Its messages may
        // still be in flight, or queued for a paused machine.
        let offered = self.stolen_us > 0 && self.now <= self.stolen_us + KNOWN_US;
        if needs_majority && !offered && self.in_minority(node) {
            self.violate(format!(
                "{} is in the minority and started {id}",
                self.machines[node].name
            ));
        }
        let fails = !self.calm && self.rng.next_u32() % 1000 < self.drawn.fail;
        let fail = fails.then(|| self.rng.random_bool(0.5));
        let boot = self.machines[node].boots;
        let at = self.now + start_us(&mut self.rng);
        self.plan_start(at, Ev::PodUp { node, boot, claim: id, start, fail });
    }

    /// Whether the node has been in a minority long enough to know it.
    pub(super) fn in_minority(&self, node: usize) -> bool {
        let Some(since) = self.sides_since.filter(|_| self.host.is_none()) else { return false };
        let side = self.net.side[node];
        let on_side = |i: &usize| self.net.side[*i] == side;
        let ours: Vec<usize> = (0..self.machines.len()).filter(on_side).collect();
        let fresh = ours.iter().map(|i| self.machines[*i].fresh_us).max().unwrap_or(0);
        // Wiped machines that have met only each other look like a new flock, which must start
        // pods. So only machines known to some node on this side count.
        let known = |m: &Machine| {
            let mut nodes = ours.iter().filter_map(|i| self.machines[*i].node.as_ref());
            nodes.any(|node| node.gossip.member(&m.name).is_some())
        };
        // Nodes that have said farewell count only while others are lost.
        let has_left = |m: &Machine| {
            let member = self.machines[node].node.as_ref().and_then(|it| it.gossip.member(&m.name));
            member.is_some_and(|it| it.state == gossip::State::Left)
        };
        let roster = self.machines.iter().enumerate().filter(|(_, m)| !m.gone);
        if roster.clone().all(|(i, m)| on_side(&i) || has_left(m)) {
            return false;
        }
        let roster = roster.filter(|(i, m)| self.net.side[*i] == side || known(m)).count();
        let ours = ours.iter().filter(|i| !self.machines[**i].gone).count();
        self.now >= since.max(fresh) + KNOWN_US && ours * 2 <= roster
    }

    pub(super) fn pod_is(&self, node: usize, boot: u64, claim: &str, start: u64) -> bool {
        let m = &self.machines[node];
        let here = m.kernel.pods.get(claim);
        m.boots == boot && here.map_or(start == 0, |p| p.start == start)
    }

    pub(super) fn pod_up(&mut self, node: usize, claim: &str, fail: Option<bool>) {
        if self.options.replicated && !self.mount_device(node, claim, fail) {
            return;
        }
        if self.options.volumes && !self.mount_volumes(node, claim) {
            return;
        }
        let Some(pod) = self.machines[node].kernel.pods.get_mut(claim) else { return };
        if pod.stopping {
            return;
        }
        let ip = pod.addr.ip4.to_string();
        let observed = match fail {
            Some(retryable) => {
                self.machines[node].kernel.pods.remove(claim);
                PodObservation::Failed { reason: "it does not start".into(), retryable }
            }
            None if pod.claim.spec.containers.iter().any(|c| c.image.contains(BAD)) => {
                pod.falls = true;
                fallen()
            }
            None => {
                pod.running = true;
                if self.options.racks {
                    self.note_ready(node, claim);
                }
                PodObservation::Running { ip, ready: true }
            }
        };
        self.tell(node, claim.to_owned(), observed);
    }

    pub(crate) fn tell(&mut self, node: usize, claim: String, observed: PodObservation) {
        if self.options.volumes && self.withholds(node, &claim, &observed) {
            return;
        }
        let (now, wall) = (self.local_us(node), self.wall_ms(node));
        let must_wait = self.must_wait(node);
        let m = &mut self.machines[node];
        let Some(n) = &mut m.node else { return };
        if must_wait {
            m.inbox.push_back(DeferredInput::Pod(claim, observed));
            return;
        }
        let mut effects = Vec::new();
        n.pod(now, wall, &claim, observed, &mut effects);
        self.note(&[b"pod", &node.to_be_bytes(), claim.as_bytes()]);
        self.apply(node, effects);
    }

    /// Ends all pods of a node that lost its prefix.
    pub(super) fn renumber(&mut self, node: usize) {
        let boot = self.machines[node].boots;
        for (claim, pod) in &mut self.machines[node].kernel.pods {
            let at = self.now + stop_us(&mut self.rng);
            pod.stopping = true;
            let (claim, start) = (claim.clone(), pod.start);
            self.queue.push(at, Ev::PodBroken { node, boot, claim, start });
        }
    }

    pub(super) fn tell_later(&mut self, node: usize, claim: String) {
        let boot = self.machines[node].boots;
        // An unknown pod is reported the usual way, with a start number that does not exist.
        self.machines[node].inbox.retain(|w| !matches!(w, DeferredInput::Pod(c, _) if *c == claim));
        let at = self.now + stop_us(&mut self.rng);
        self.queue.push(at, Ev::PodDown { node, boot, claim, start: 0 });
    }
}
