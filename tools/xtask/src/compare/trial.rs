//! Takes one project through its life on both systems, and records the facts.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpStream, UdpSocket};
use std::path::PathBuf;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::probes::{self, Probe};
use super::project::{Project, Script};
use super::systems::System;
use super::timeline;

const POLL: Duration = Duration::from_millis(700);
const START_TIMEOUT: Duration = Duration::from_secs(150);
/// Swarm waits 5 s before a restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(20);
const PORT_TIMEOUT: Duration = Duration::from_secs(1);
/// Names and ports open some time after the start, so they are tried until both systems agree.
const LOOKS_MAX: usize = 5;

type Facts = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct Observation {
    pub(super) facts: Facts,
    /// The messages of the first deployment.
    pub(super) output: String,
}

struct Side<'a> {
    system: &'a dyn System,
    project: &'a Project<'a>,
    script: &'a Script,
    dir: PathBuf,
    prefix: String,
    probes: Vec<Probe>,
    seen: Observation,
}

pub(super) fn run(project: &Project, systems: [&dyn System; 2]) -> Result<[Observation; 2]> {
    let script = &project.script()?;
    let mut sides = systems.map(|system| {
        let prefix = format!("{}-{}/{}/", system.name(), std::process::id(), project.name);
        let dir = system.dir().join(&project.name);
        Side {
            system,
            project,
            script,
            dir,
            prefix,
            probes: Vec::new(),
            seen: Observation::default(),
        }
    });
    if !script.steps.is_empty() {
        both(&mut sides, |side| {
            timeline::run(project, side.system, &side.prefix).map(|seen| side.seen = seen)
        })?;
        return Ok(sides.map(|side| side.seen));
    }
    let result = play(&mut sides, script);
    if result.is_err() {
        let _ = both(&mut sides, |side| side.system.down(&side.dir));
    }
    result.map(|()| sides.map(|side| side.seen))
}

fn both(sides: &mut [Side; 2], step: impl Fn(&mut Side) -> Result<()> + Sync) -> Result<()> {
    thread::scope(|scope| {
        let threads =
            sides.each_mut().map(|side| scope.spawn(|| step(side).context(side.system.name())));
        threads.into_iter().try_for_each(|it| it.join().ok().context("a thread panicked")?)
    })
}

fn play(sides: &mut [Side; 2], script: &Script) -> Result<()> {
    both(sides, |side| {
        side.project.write(&side.dir, &side.prefix)?;
        side.seen.output = side.up()?;
        side.probes.iter().try_for_each(|probe| probe.ask("mark").map(drop))
    })?;
    let first = sides.each_ref().map(|side| side.probes.clone());
    both(sides, |side| side.up().map(drop))?;
    for _ in 0..LOOKS_MAX {
        sleep(2 * POLL);
        both(sides, |side| side.look().map(|facts| side.seen.facts = facts))?;
        let [peer, own] = sides
            .each_ref()
            .map(|it| it.seen.facts.iter().filter(|(name, _)| name.contains("call.")));
        if peer.eq(own) {
            break;
        }
    }
    for (side, first) in sides.iter_mut().zip(first) {
        side.add("survives a second up", probes::find(&side.prefix) == first);
    }
    both(sides, |side| {
        script.fault.iter().try_for_each(|order| side.fail(order))?;
        side.down()?;
        if script.again {
            side.up()?;
            let files = side.look()?.into_iter().filter(|(name, _)| name.ends_with(".files"));
            files.for_each(|(name, value)| side.add(&format!("again {name}"), value));
            side.system.down(&side.dir)?;
        }
        Ok(())
    })
}

impl Side<'_> {
    fn add(&mut self, name: &str, value: impl ToString) {
        self.seen.facts.insert(name.to_owned(), value.to_string());
    }

    /// Returns false after the timeout.
    fn wait(&mut self, timeout: Duration, is_done: impl Fn(&[Probe]) -> bool) -> bool {
        let began = Instant::now();
        loop {
            self.probes = probes::find(&self.prefix);
            if is_done(&self.probes) || began.elapsed() > timeout {
                return is_done(&self.probes);
            }
            sleep(POLL);
        }
    }

    fn up(&mut self) -> Result<String> {
        let (output, count) = (self.system.up(&self.dir)?, self.script.probes.len());
        let is_up = self.wait(START_TIMEOUT, |probes| probes.len() >= count);
        ensure!(is_up, "{} of {count} probes run: {output}", self.probes.len());
        Ok(output)
    }

    fn look(&self) -> Result<Facts> {
        let (mut facts, order) = (Facts::new(), format!("look {}", self.script.calls.join(" ")));
        for replicas in self.probes.chunk_by(|one, other| one.service == other.service) {
            let service = &replicas[0].service;
            let own: Facts = serde_json::from_str(&replicas[0].ask(&order)?)?;
            facts.extend(own.into_iter().map(|(name, value)| (format!("{service} {name}"), value)));
            facts.insert(format!("{service} replicas"), replicas.len().to_string());
        }
        if let Some(state) = &self.script.awaits {
            // The times have the same number of digits.
            let has_waited = facts.get("a @started") >= facts.get(&format!("b @{state}"));
            facts.insert(format!("a waits until b is {state}"), has_waited.to_string());
        }
        facts.retain(|name, _| !name.contains('@'));
        for offset in (0..2).filter(|_| self.script.ports) {
            let answers =
                probes::beside(self.system.host(), || Ok(call(self.project.port + offset)))?;
            facts.insert(format!("host call.port+{offset}"), answers);
        }
        Ok(facts)
    }

    fn fail(&mut self, order: &str) -> Result<()> {
        let before = self.probes.clone();
        before.first().context("no probe runs")?.ask(order)?;
        let is_restarted =
            self.wait(RESTART_TIMEOUT, |now| now.iter().any(|it| !before.contains(it)));
        self.add(&format!("a is restarted after {order}"), is_restarted);
        // A restart begins with a new file system, or with the old one.
        let aspect = if is_restarted { "a /tmp.files" } else { "b call.a" };
        let value = self.look()?.remove(aspect).unwrap_or_default();
        self.add(&format!("after {order}, {aspect}"), value);
        Ok(())
    }

    fn down(&mut self) -> Result<()> {
        let probes = std::mem::take(&mut self.probes);
        let streams = probes.iter().map(|it| it.send("watch")).collect::<Result<Vec<_>>>()?;
        self.system.down(&self.dir)?;
        let mut times = BTreeMap::new();
        for (Probe { service, .. }, stream) in probes.iter().zip(streams) {
            let text = io::read_to_string(stream)?;
            let [signal, signalled, ended] =
                [0, 1, 2].map(|at| text.split(' ').nth(at).map(str::to_owned));
            self.add(&format!("{service} stop signal"), signal.unwrap_or_default());
            self.add(&format!("{service} is killed"), ended.is_none());
            times.insert(service.as_str(), (signalled.clone(), ended.or(signalled)));
        }
        if let (Some(_), Some(a), Some(b)) = (&self.script.awaits, times.get("a"), times.get("b")) {
            self.add("a stops before b", a.1 <= b.0);
        }
        Ok(())
    }
}

/// Who answers at a port of localhost.
fn call(port: u16) -> String {
    let address = (Ipv4Addr::LOCALHOST, port).into();
    let tcp = TcpStream::connect_timeout(&address, PORT_TIMEOUT).and_then(|stream| {
        stream.set_read_timeout(Some(PORT_TIMEOUT))?;
        io::read_to_string(stream)
    });
    let udp = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).and_then(|socket| {
        let mut name = [0];
        socket.set_read_timeout(Some(PORT_TIMEOUT))?;
        socket.connect(address)?;
        socket.send(&name)?;
        socket.recv(&mut name).map(|_| char::from(name[0]).to_string())
    });
    format!("tcp={} udp={}", tcp.unwrap_or_default(), udp.unwrap_or_default())
}
