//! Releases under faults. Each project gets one or two, planned by the shipped planner from the
//! same state. Clients die after any write, the leading node dies in any step, and a stolen node
//! publishes any record that it can read, also long afterwards.
//!
//! Without another command, each project must end all new, all old, or paused with an alert.

mod project;

use std::iter::repeat;

use compact::BTreeSet;
use gossip::Record;
use rand::RngExt;
use releases::{Phase, Script, Stage, commit};

use self::project::Files;
use super::{Ev, S, World};
use crate::node::{InjectedBug, Node};
use crate::operator::BAD;

const PROJECTS: usize = 3;

pub(crate) enum Event {
    /// A client commits these files.
    Deploy {
        project: usize,
        files: Files,
    },
    Crash {
        node: usize,
    },
    Theft {
        project: usize,
    },
}

#[derive(Default)]
pub(super) struct Scenario {
    projects: Vec<Project>,
    /// The projects whose releases are scheduled.
    released: usize,
}

struct Project {
    old: Files,
    /// Each with the key of its commit.
    releases: Vec<(Files, String, Script)>,
    /// The commits that two disks have had, which is what a client and the nodes wait for, and
    /// those that a thief has started without waiting. Losing their last disk is a known fault.
    spared: BTreeSet<String>,
    is_robbed: bool,
}

impl World {
    /// Puts the first version of each project on every disk.
    pub(super) fn prepare_projects(&mut self) {
        for number in 0..PROJECTS {
            let old = Files::first(format!("p{number}"));
            for machine in &mut self.machines {
                let key = crate::keys::credentials(&machine.name).into_iter();
                for record in key.chain(old.records()) {
                    machine.disk.append(
                        gossip::Persist::Record { record, local: true },
                        super::WALL_MS,
                        false,
                    );
                }
            }
            let (releases, spared) = Default::default();
            self.releases.projects.push(Project { old, releases, spared, is_robbed: false });
        }
    }

    pub(super) fn acknowledge_releases(&mut self) {
        for Project { releases, spared, .. } in &mut self.releases.projects {
            let copies = |key| self.machines.iter().filter(|it| it.disk.has_release(key)).count();
            let keys = releases.iter().map(|(_, key, _)| key);
            spared.extend(keys.filter(|key| copies(key.as_str()) > 1).cloned());
        }
    }

    /// Whether other disks than these have each project and its acknowledged releases.
    pub(super) fn can_lose_projects(&self, lost: &[usize]) -> bool {
        let others = self.machines.iter().enumerate().filter(|(at, _)| !lost.contains(at));
        let disks = Vec::from_iter(others.map(|(_, machine)| &machine.disk));
        self.releases.projects.iter().all(|Project { old, spared, .. }| {
            old.records().all(|it| disks.iter().any(|disk| disk.spec(&it.key) >= it.rev))
                && spared.iter().all(|key| disks.iter().any(|disk| disk.has_release(key)))
        })
    }

    /// Schedules the releases of the next project, and their faults.
    pub(super) fn release_project(&mut self) {
        let project = self.releases.released;
        let Some(old) = self.releases.projects.get(project).map(|it| it.old.clone()) else {
            return;
        };
        self.releases.released += 1;
        for version in 2..=self.rng.random_range(2..=3) {
            let files = old.edit(version, &mut self.rng);
            self.soon(Event::Deploy { project, files });
        }
        if self.rng.random_bool(0.4) {
            (0..3).for_each(|_| self.soon(Event::Theft { project }));
        }
    }

    /// Steps take milliseconds and watch periods seconds, so all magnitudes are equally likely.
    fn soon(&mut self, event: Event) {
        let most_us = (20 * S) >> self.rng.random_range(0..10);
        let at = self.now + self.rng.random_range(0..most_us);
        self.queue.push(at, Ev::Releases(Box::new(event)));
    }

    pub(super) fn release_event(&mut self, event: Event) {
        let up = |node: &usize| self.machines[*node].node.is_some() && !self.machines[*node].paused;
        let up = Vec::from_iter((0..self.machines.len()).filter(up));
        if self.calm || up.is_empty() {
            return;
        }
        let node = up[self.rng.random_range(0..up.len())];
        match event {
            Event::Deploy { project, files } => self.deploy(node, project, files),
            Event::Theft { project } => self.publish_stolen(node, project),
            Event::Crash { node } => {
                let reports = self.machines[node].node.iter().flat_map(|it| it.releases.reports());
                for report in reports {
                    self.marks.hit(match report.phase {
                        Phase::Applying => "leader died while applying",
                        Phase::Watching => "leader died while watching",
                        Phase::Undoing => "leader died while undoing",
                        _ => continue,
                    });
                }
                self.crash(node, false);
            }
        }
    }

    fn deploy(&mut self, node: usize, number: usize, files: Files) {
        let (project, name) = (&self.releases.projects[number], &self.machines[node].name);
        let key = commit::key(&files.namespace, name, project.releases.len());
        // A client reads the releases that its node has.
        let known = project.releases.iter().filter(|(.., script)| script.node == *name);
        let last_rev = known.map(|(.., script)| Stage::Confirm.rev(script.id)).max().unwrap_or(0);
        let id = releases::next_id(super::WALL_MS + self.now / 1000, last_rev, node);
        let mut script = project.old.release(&files, id, name, &key);
        if self.options.broken == Some(InjectedBug::WayBack) {
            script.back.clear();
        }

        let bodies = commit::seal(&key, &script, self.rng.random()).expect("it is small");
        let mut records = Vec::from_iter(
            bodies.into_iter().map(|(key, body)| project::signed(&key, id, Some(body))),
        );
        if self.rng.random_bool(0.15) {
            self.marks.hit("client died before the commit");
            records.truncate(self.rng.random_range(0..records.len()));
        } else {
            if self.options.verbose {
                println!("{:>8} {name}: release {id} of {files:?}", self.now / 1000);
            }
            self.releases.projects[number].releases.push((files, key, script));
        }
        self.merge(node, records);
        if self.rng.random_bool(0.5) {
            self.soon(Event::Crash { node });
        }
    }

    fn publish_stolen(&mut self, node: usize, project: usize) {
        let Some(Node { gossip, .. }) = &self.machines[node].node else { return };
        let project = &mut self.releases.projects[project];
        let prefix = format!("c/{}/", project.old.namespace);
        let open = |it: Record| Some((commit::open(&it, &|key| gossip.record(key))?, it));
        // Before any disk has a commit, a power cut takes it. That is the same as a thief who
        // withholds it, and can leave a mixture (ADR 044).
        let is_durable = |it: &Record| self.machines.iter().any(|m| m.disk.has_release(&it.key));
        let scripts = Vec::from_iter(gossip.range(&prefix).filter(is_durable).filter_map(open));
        let writes = scripts.iter().flat_map(|(script, it)| script.writes().zip(repeat(&it.key)));
        let writes = Vec::from_iter(writes);
        let chosen = writes.get(self.rng.random_range(0..writes.len().max(1)));
        let Some((write, commit)) = chosen else { return };
        if self.options.verbose {
            println!("{:>8} n{node}: thief publishes {} {}", self.now / 1000, write.key, write.rev);
        }
        self.marks.hit("thief published a record");
        project.is_robbed = true;
        project.spared.insert(commit.to_string());
        self.merge(node, write.decode().collect());
    }

    fn merge(&mut self, node: usize, records: Vec<Record>) {
        for record in records {
            let (now, wall, mut effects) = (self.local_us(node), self.wall_ms(node), Vec::new());
            let Some(agent) = &mut self.machines[node].node else { return };
            agent.hand_in(now, wall, record, &mut effects);
            self.apply(node, effects);
        }
    }

    /// Returns how each project has ended.
    pub(super) fn projects_are_whole(&self) -> Result<Vec<&'static str>, String> {
        let (flock, mut ends) = (self.snapshots()?, Vec::new());
        crate::check::agreement(&flock)?;
        for project in &self.releases.projects {
            for seen in &flock {
                let end = project
                    .end(seen.node, self.stolen_us > 0)
                    .map_err(|wrong| format!("at {}, {wrong}", seen.name))?;
                ends.extend((seen.name == flock[0].name).then_some(end));
            }
        }
        let sched = &flock[0].node.sched;
        for app in sched.apps() {
            let spec = app.spec.filter(|_| !app.stopped);
            if spec.iter().all(|spec| spec.containers.iter().all(|it| !it.image.contains(BAD))) {
                crate::check::pods(&flock, &app.app, spec.as_deref())?;
            }
        }
        Ok(ends)
    }
}

impl Project {
    /// With `has_lies`, a stolen node has claimed ready pods, which can get a release confirmed.
    fn end(&self, node: &Node, has_lies: bool) -> Result<&'static str, String> {
        let namespace = &self.old.namespace;
        let reports =
            Vec::from_iter(node.releases.reports().filter(|it| it.namespace() == namespace));
        if let Some(open) = reports.iter().find(|it| !it.phase.is_over() && it.problem().is_none())
        {
            return Err(format!("{namespace} is still {:?}: {}", open.phase, open.reason));
        }
        if reports.iter().any(|report| report.problem().is_some()) {
            let may_pause = self.releases.iter().any(|(files, ..)| files.upgrades(&self.old));
            return may_pause
                .then_some("project paused")
                .ok_or(format!("{namespace} is paused: {reports:?}"));
        }

        let is_complete =
            |key: &str| reports.iter().any(|it| it.key == key && it.phase == Phase::Complete);
        let complete =
            Vec::from_iter(self.releases.iter().filter(|it| is_complete(&it.1)).map(|it| &it.0));
        // As when one command follows another, the apps that only the first has are left running.
        let found = Files::in_effect(namespace, node);
        let runs = |files: &Files| {
            let mut own = found.clone();
            own.apps.retain(|app, _| {
                let is_added = |by: &&Files| {
                    *by != files && by.apps.contains_key(app) && !self.old.apps.contains_key(app)
                };
                files.apps.contains_key(app)
                    || self.releases.len() < 2
                    || !complete.iter().any(is_added)
            });
            own == *files
        };
        match complete.iter().find(|files| runs(files)) {
            Some(files) if files.is_bad() && !self.is_robbed && !has_lies => {
                Err(format!("{namespace} keeps a failed release"))
            }
            Some(_) if self.releases.len() > 1 => Ok("one of two releases won"),
            Some(_) => Ok("project all new"),
            None if runs(&self.old) && complete.len() < reports.len().max(1) => {
                Ok("project all old")
            }
            None => Err(format!("{namespace} is a mixture: {found:?} after {reports:?}")),
        }
    }
}
