//! The agent as the shell around the cores: what it does beside that gossip and the scheduler hear of each other.

use records::Key;
use wiring::shutdown::{Purpose, Shutdown};
use wiring::{AWAY_US, App, Shell};

use super::{Node, STALL_TOLD_US, network};
use crate::events::About;

impl Shell for Node {
    fn gossip(&self) -> &gossip::Gossip {
        self.driver.gossip()
    }

    fn tell_gossip(&mut self, input: gossip::Input<'_>) {
        self.gossip_step(input);
    }

    fn tell_sched(&mut self, input: sched::Input<'_>) {
        self.sched_step(input);
    }

    fn heard(&mut self, event: &gossip::Event) {
        use gossip::Event;

        match event {
            Event::Joined { members } => {
                self.joined = true;
                self.event("flock", format!("joined: {members} members"));
                self.alone_us = None;
                self.tell_service();
            }
            Event::Member(member) => self.member_changed(member),
            Event::Forgotten { name } => self.event(format!("node/{name}"), "forgotten"),
            // Only a sure loss is news: the other one is what a lost race of our own looks like.
            Event::Superseded { mine, by, sure: true } => self.event(
                mine.key.as_ref(),
                format!("what was written here lost to a write at {}", by.writer),
            ),
            Event::NameConflict { addr } => self.namesake(*addr),
            Event::HeldDead => self.was_away("the flock took this node for dead"),
            Event::Refused(error) if wiring::own_record(error).is_none() => {
                self.event("map", format!("refused: {error}"));
            }
            Event::Quota { writer } => {
                self.event(format!("node/{writer}"), "writes more than its quota: ignored");
            }
            // Shorter ones are what a busy machine looks like.
            Event::Stalled { stall_us } if *stall_us >= STALL_TOLD_US => {
                self.event("agent", format!("stood still for {} ms", stall_us / 1000));
                if *stall_us >= AWAY_US {
                    self.was_away("it stood still");
                }
            }
            Event::Slow { took_us, calls } => self.event(
                "agent",
                format!(
                    "a turn of gossip took {} ms; {calls} slow ones since start",
                    took_us / 1000
                ),
            ),
            Event::Durable { key, .. } => {
                for waiting in self.durable.remove(key).unwrap_or_default() {
                    super::reply(waiting, ());
                }
            }
            Event::LogRestored => self.log_restored(),
            Event::Left => self.event("flock", "left"),
            _ => {}
        }
    }

    fn record(&mut self, record: &gossip::Record) {
        self.rules_may_change(&record.key);
        self.view_record(&record.key, record.body.as_deref());
    }

    fn app(&mut self, record: &gossip::Record, app: Result<Option<App>, String>) {
        self.rules_may_change(&record.key);
        self.names.changed();
        self.channels.journal.version(record);
        if let Some(Key::App(namespace, name)) = Key::parse(&record.key) {
            self.app_record(namespace, name, record, app);
        }
    }

    fn dropped(&mut self, key: &str) {
        self.rules_may_change(key);
        let Some(Key::App(namespace, app)) = Key::parse(key) else {
            return self.view_record(key, None);
        };
        self.names.changed();
        self.specs.remove(&(namespace.to_owned(), app.to_owned()));
        let words = "its spec is void: no operator of the flock stands for it any more";
        self.event(format!("app/{namespace}/{app}"), words);
    }

    fn start(&mut self, claim: sched::Claim) {
        self.start_pod(claim);
    }

    fn stop(&mut self, claim: String, grace_ms: u64) {
        let drain_ms = self.drain_ms(&claim);
        self.pods_step(pods::Input::Stop { claim, grace_ms, drain_ms });
    }

    fn decided(&mut self, event: sched::Event) {
        self.sched_event(&event);
    }

    fn tell_ipam(&mut self, input: netshim::ipam::Input<'_>) {
        self.ipam_step(input);
    }

    fn addresses(&mut self, output: netshim::ipam::Output) {
        self.addresses_changed(output);
    }

    fn now_us(&self) -> u64 {
        self.clock.now_us()
    }

    fn shutdown(&mut self) -> &mut Shutdown {
        &mut self.machine.shutdown
    }

    fn pods(&self) -> (usize, usize) {
        let movable = self.local.values().filter(|local| !local.record().daemon).count();
        (self.local.len(), movable)
    }

    fn stop_all(&mut self, grace_ms: u64) {
        self.stop_pods(grace_ms);
    }

    fn publish(&mut self) {
        self.publish_now();
    }

    fn over(&mut self, purpose: Purpose) {
        self.end(purpose);
    }

    fn serves(&self) -> bool {
        !self.machine.in_maintenance()
    }
}

impl Node {
    /// Records of this node that the others cannot see are a condition of it.
    fn unwritten(&mut self, records: u32, key: &str, reason: &str) {
        if records == 0 {
            self.machine.unalert("unwritten");
        } else {
            let text = format!("the flock's map does not take {records} records of this node");
            self.machine.alert("unwritten", text);
        }
        let said = if reason.is_empty() { "is written at last" } else { reason };
        self.event(key, said);
        self.publish();
    }

    fn sched_event(&mut self, event: &sched::Event) {
        use sched::Event;

        let (about, message) = match event {
            Event::Unwritten { records, key, reason } => {
                return self.unwritten(*records, key, reason);
            }
            Event::TookOver { app, term } => {
                (format!("app/{app}"), format!("{} coordinates it, term {term}", self.config.name))
            }
            Event::SteppedDown { app } => {
                (format!("app/{app}"), format!("{} no longer coordinates it", self.config.name))
            }
            Event::Placed { app, slot, node } => {
                (format!("app/{app}"), format!("slot {slot} placed on {node}"))
            }
            Event::Refused { app, slot, node, reason } => {
                (format!("app/{app}"), format!("slot {slot} refused by {node}: {reason}"))
            }
            Event::Moving { app, slot, node, reason } => {
                (format!("app/{app}"), format!("slot {slot} moves off {node}: {reason}"))
            }
            Event::Undone { app, reason } => {
                (format!("app/{app}"), format!("its update failed and is undone: {reason}"))
            }
            Event::Duplicate { app, slot, node } => {
                (format!("app/{app}"), format!("slot {slot}: the surplus pod on {node} is stopped"))
            }
            Event::Held { reason } if reason.is_empty() => {
                ("sched".into(), "starts are free again".into())
            }
            Event::Held { reason } => ("sched".into(), format!("starts are held: {reason}")),
            Event::Phase { app, phase } => (format!("app/{app}"), phase.clone()),
            Event::Failed { claim, pod, reason } => {
                let record = self.sched.claims().find(|(id, _)| id == claim).map(|(_, r)| r);
                let about = record.map_or_else(|| format!("pod/{pod}").into(), About::pod);
                return self.event(about, reason.clone());
            }
            Event::Disobeyed { from, app, dropped } => (
                format!("node/{from}"),
                format!("gives orders for {app}, which it does not coordinate: {dropped} dropped"),
            ),
            Event::Malformed { from, error } => {
                (format!("node/{from}"), format!("sent what is not understood: {error}"))
            }
            _ => return,
        };
        self.event(about, message);
    }

    fn member_changed(&mut self, member: &gossip::Member) {
        self.event(format!("node/{}", member.name), member.state.to_string());
        if member.state.is_live() && !self.joined {
            // A peer joined us before our own joining found anybody: what it knows comes with the next exchange.
            self.joined = true;
            let soon = self.clock.now_us() + network::EXCHANGE_US;
            self.alone_us = self.alone_us.map(|at| at.min(soon));
        }
        self.overlay_dirty = true;
        self.peers.changed();
        self.ingress_changed();
    }
}
