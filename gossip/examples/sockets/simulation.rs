//! The scenario on virtual time, with the start times and latencies measured on real sockets.

use compact::BTreeSet;
use gossip::{Event, State};

use crate::scenario::{self, BODY, Samples, TIMEOUT_S};
use crate::world::{MS, S, World};

/// A diskless node's boot counter is the wall clock in milliseconds; its length is in every frame.
const GENERATION: u64 = 1_700_000_000_000;

pub(crate) struct Simulation {
    world: World,
    nodes: usize,
}

impl Simulation {
    /// Creates the nodes without starting them.
    pub(crate) fn open(seed: u64, nodes: usize, latencies_us: &[u64]) -> Simulation {
        let mut world = World::new(seed);
        world.generation = GENERATION;
        world.latencies_us = latencies_us.to_vec();
        (0..nodes).for_each(|node| world.spawn_waiting(scenario::name(node)));
        Simulation { world, nodes }
    }

    /// Starts each node at its offset. Returns the seconds until all nodes knew all members.
    pub(crate) fn join(&mut self, starts_us: &[u64]) -> f64 {
        let from_us = self.world.now;
        let mut order: Vec<usize> = (0..self.nodes).collect();
        order.sort_by_key(|node| starts_us[*node]);
        for node in order {
            self.world.run(starts_us[node].saturating_sub(self.world.now - from_us));
            self.world.resume(node);
        }
        let agreed = self.world.until(TIMEOUT_S * S, World::agreed);
        assert!(agreed.is_some(), "not everybody knew all in {TIMEOUT_S} s");
        let knew_us = |node: usize| {
            let mut live = BTreeSet::new();
            let events = self.world.nodes[node].events.iter();
            let all = |(at_us, event): &(u64, Event)| {
                if let Event::Member(m) = event
                    && m.state.is_live()
                {
                    live.insert(m.name.to_string());
                }
                (live.len() + 1 == self.nodes).then_some(*at_us)
            };
            events.map(all).find_map(|at_us| at_us)
        };
        let last_us = (0..self.nodes).filter_map(knew_us).max().unwrap_or(from_us);
        seconds(last_us - from_us)
    }

    /// Runs the update, idle and crash phases.
    pub(crate) fn run_scenario(&mut self, samples: &mut Samples) {
        let world = &mut self.world;
        world.run(scenario::REST_S * S);
        for round in 0..scenario::UPDATES {
            world.clear_events();
            let (key, put_us) = (scenario::key(round), world.now);
            world.put(round % self.nodes, &key, &BODY);
            let has = |event: &Event| matches!(event, Event::Changed(r) if *r.key == *key);
            samples.update_s.push(seconds(run_until_seen(world, has) - put_us));
            world.run(scenario::BETWEEN_UPDATES_S * S);
        }
        world.run(scenario::SETTLE_S * S);
        world.clear_events();
        world.run(scenario::IDLE_S * S);
        let bytes: u64 = world.nodes.iter().map(|n| n.sent_bytes).sum();
        samples.idle_rate.push(bytes as f64 / scenario::IDLE_S as f64 / self.nodes as f64);
        for victim in 1..=scenario::CRASHES {
            world.clear_events();
            let (name, killed_us) = (scenario::name(victim), world.now);
            world.kill(victim);
            let dead = |event: &Event| matches!(event, Event::Member(m) if m.state == State::Dead && *m.name == *name);
            samples.crash_s.push(seconds(run_until_seen(world, dead) - killed_us));
            world.run(scenario::BETWEEN_CRASHES_S * S);
        }
    }
}

/// Runs until all running nodes have seen the event, and returns the time of the last.
fn run_until_seen(world: &mut World, what: impl Fn(&Event) -> bool) -> u64 {
    let end_us = world.now + TIMEOUT_S * S;
    loop {
        if let Some(at_us) = last(world, &what) {
            return at_us;
        }
        assert!(world.now < end_us, "not learnt by all in {TIMEOUT_S} s");
        world.run(10 * MS);
    }
}

/// When the last running node saw the event; `None` if one has not.
fn last(world: &World, what: impl Fn(&Event) -> bool) -> Option<u64> {
    let when = |node: usize| {
        let mut events = world.nodes[node].events.iter();
        events.find(|(_, event)| what(event)).map(|(at_us, _)| *at_us)
    };
    world.up().map(when).collect::<Option<Vec<u64>>>()?.into_iter().max()
}

fn seconds(time_us: u64) -> f64 {
    time_us as f64 / S as f64
}
