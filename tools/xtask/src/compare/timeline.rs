//! Takes a StatefulSet through several steps, and records in which order things happen to its
//! containers. Each step yields one fact: the probes' journals, merged by time.

use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;

use super::probes::{self, Probe};
use super::project::Project;
use super::systems::System;
use super::trial::Observation;

const POLL: Duration = Duration::from_millis(300);
const STEP_TIMEOUT: Duration = Duration::from_secs(180);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Step {
    pub(super) replicas: usize,
    /// A new one changes the pod template.
    #[serde(default)]
    pub(super) version: u8,
    /// An order for the first probe, after which the step waits for its replacement.
    fault: Option<String>,
}

struct Event {
    time_ms: u128,
    container: String,
    what: String,
}

struct Recorder {
    prefix: String,
    /// The probes that run, or have run.
    known: Vec<Probe>,
    sender: Sender<Event>,
    receiver: Receiver<Event>,
}

pub(super) fn run(project: &Project, system: &dyn System, prefix: &str) -> Result<Observation> {
    let (script, dir) = (project.script()?, system.dir().join(&project.name));
    let (sender, receiver) = mpsc::channel();
    let mut recorder = Recorder { prefix: prefix.into(), known: Vec::new(), sender, receiver };
    let mut seen = Observation::default();
    let result = script.steps.iter().enumerate().try_for_each(|(number, step)| {
        project.at(step).write(&dir, prefix)?;
        seen.output += &system.up(&dir)?;
        let events = recorder.follow(step, step.replicas * script.probes.len())?;
        seen.facts.insert(format!("step {}", number + 1), describe(events));
        Ok(())
    });
    let removed = system.down(&dir);
    result.and(removed).map(|()| seen)
}

impl Recorder {
    /// Returns what has happened until `count` probes are ready in the step's version.
    fn follow(&mut self, step: &Step, count: usize) -> Result<Vec<Event>> {
        let victim = match &step.fault {
            Some(order) => {
                let probe = self.look()?.into_iter().next().context("no probe runs")?;
                probe.ask(order)?;
                Some(probe)
            }
            None => None,
        };
        let (began, wanted) = (Instant::now(), format!("{} true", step.version));
        loop {
            let probes = self.look()?;
            let is_done = |it: &Probe| {
                victim.as_ref() != Some(it) && it.ask("state").is_ok_and(|state| state == wanted)
            };
            let is_done = probes.len() == count && probes.iter().all(is_done);
            // The journals arrive by other threads.
            sleep(POLL);
            if is_done {
                return Ok(self.receiver.try_iter().collect());
            }
            ensure!(
                began.elapsed() < STEP_TIMEOUT,
                "a step does not end: {}",
                describe(self.receiver.try_iter().collect())
            );
        }
    }

    /// Returns the probes that run, and subscribes to the journals of new ones.
    fn look(&mut self) -> Result<Vec<Probe>> {
        let probes = probes::find(&self.prefix);
        for probe in &probes {
            if !self.known.contains(probe) {
                self.known.push(probe.clone());
                let (journal, sender) = (probe.send("journal")?, self.sender.clone());
                journal.set_read_timeout(None)?;
                let mut events = BufReader::new(journal).lines().map_while(|it| parse(&it.ok()?));
                thread::spawn(move || events.try_for_each(|it| sender.send(it)));
            }
        }
        Ok(probes)
    }
}

fn parse(line: &str) -> Option<Event> {
    let (time, rest) = line.split_once(' ')?;
    let (container, what) = rest.split_once(' ')?;
    Some(Event { time_ms: time.parse().ok()?, container: container.into(), what: what.into() })
}

/// Where several containers do the same one after the other, their order is chance.
fn describe(mut events: Vec<Event>) -> String {
    events.sort_by_key(|event| event.time_ms);
    let phase = |events: &[Event]| {
        let names = BTreeSet::from_iter(events.iter().map(|it| &*it.container));
        format!("{} {}", Vec::from_iter(names).join(" "), events[0].what)
    };
    Vec::from_iter(events.chunk_by(|one, next| one.what == next.what).map(phase)).join(", ")
}
