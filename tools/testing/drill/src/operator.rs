//! Plays steps on a new flock, and has the model check each.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use nix::sys::signal::Signal;

use crate::flock::{Flock, NODES, Process, Reply};
use crate::model::{Model, Violation, check_recovery};
use crate::observe;
use crate::project::{Format, Project};
use crate::setting::Setting;
use crate::step::{Action, Fault, Interruption, RACK_NODES, Step, VolumeVerb};
use crate::view::{End, Occasion, Turn, View};
use crate::witness::Witness;

/// How long an app that is down with a cause gets to recover before the next step.
const RECOVERY_TIME: Duration = Duration::from_millis(1500);
/// Shorter than any restart of a pod.
const WATCH_INTERVAL: Duration = Duration::from_millis(10);

/// Set to end all games at their next check, so that their flocks are removed.
pub static CANCELLED: AtomicBool = AtomicBool::new(false);

pub struct Setup {
    /// The directory of `quelea` and `quelead`.
    pub binaries: PathBuf,
    pub workload: PathBuf,
    /// If it is set, each flock makes backups with this program.
    pub restic: Option<PathBuf>,
    /// How long the flock may take to satisfy the model after a step.
    pub patience: Duration,
    /// See [`Model::ignoring`].
    pub ignored: Vec<String>,
}

/// The result of playing a list of steps.
#[derive(Default)]
pub struct Game {
    /// The steps that applied to the flock, up to the first violation.
    pub steps: Vec<Step>,
    pub violation: Option<Violation>,
    pub script: Vec<String>,
    /// By command, how often it ran and how often it succeeded.
    pub commands: BTreeMap<String, [usize; 2]>,
    /// Commands that the binaries do not have.
    pub lacking: Vec<String>,
}

/// # Errors
/// The flock cannot be set up, or the drill is cancelled.
pub fn play(setup: &Setup, steps: &[Step]) -> Result<Game> {
    let is_on_racks = steps.iter().any(Step::is_on_racks);
    let nodes = if is_on_racks { RACK_NODES } else { NODES };
    let mut flock = Flock::start(&setup.binaries, &setup.workload, nodes)?;
    setup.restic.iter().try_for_each(|restic| flock.enable_backups(restic))?;
    let witness = Witness::listen(&flock.dir.join("witness/socket"))?;
    let (model, game) = (Model::ignoring(&setup.ignored), Game::default());
    let patience = setup.patience;
    let mut operator =
        Operator { flock, witness, model, game, patience, deployed: None, is_on_racks };
    operator.settle(&[])?;
    for step in steps {
        if !operator.applies(step)? {
            continue;
        }
        operator.game.steps.push(step.clone());
        operator.flock.script.push(format!("\n# Step {}", operator.game.steps.len()));
        if let Err(error) = operator.play(step) {
            operator.game.violation = Some(error.downcast()?);
            operator.note_state()?;
            break;
        }
    }
    Ok(Game { script: std::mem::take(&mut operator.flock.script), ..operator.game })
}

struct Operator {
    flock: Flock,
    witness: Witness,
    model: Model,
    game: Game,
    patience: Duration,
    /// The files of the last command, if that has deployed them.
    deployed: Option<Project>,
    is_on_racks: bool,
}

impl Operator {
    /// A node fails only if a majority remains.
    fn can_fail(&self, node: &String) -> bool {
        let on = &self.flock.on;
        on.contains(node) && on.len() >= self.model.view().nodes.len().max(3)
    }

    fn applies(&mut self, step: &Step) -> Result<bool> {
        let unreleased = match (step, &step.actions()[..]) {
            (Step::Fault(Fault::AddNode), _) => Some("dev add".into()),
            (_, [action @ Action::Volume(_, VolumeVerb::Prune)]) => Some(action.command()),
            _ => None,
        };
        if let Some(command) = unreleased
            && !self.flock.knows(&command)?
        {
            self.game.lacking.push(command);
            return Ok(false);
        }
        Ok(match step {
            // A rotated gossip key is only on the disk: the node needs new credentials (ADR 006).
            Step::Fault(Fault::BlankDisk(_))
                if self.game.commands.contains_key(&Action::RotateKey.command()) =>
            {
                false
            }
            Step::Fault(Fault::PowerOff(node) | Fault::BlankDisk(node) | Fault::Lose(node))
            | Step::Interrupt { by: Interruption::PowerCut(node), .. }
            | Step::CutOff(_, node) => self.can_fail(node),
            Step::Fault(Fault::RackPower(_) | Fault::RackSwitch { .. }) => {
                self.flock.off.is_empty()
            }
            // The other files must be deployed as they are.
            Step::Do(Action::Run { project, .. }) if project.is_partial => {
                self.deployed.as_ref().is_some_and(|it| it.files()[1..] == project.files()[1..])
            }
            Step::Recover => self.model.view().is_calm(),
            Step::Fault(Fault::PowerOn) => !self.flock.off.is_empty(),
            Step::FollowAdvice(_) => !self.model.view().advice().is_empty(),
            _ => true,
        })
    }

    fn play(&mut self, step: &Step) -> Result<()> {
        match step {
            Step::Do(action) => self.run(action, Occasion::Plain, Vec::new()).map(drop),
            Step::Twice(action) => (0..2).try_for_each(|_| self.play(&Step::Do(action.clone()))),
            Step::Insist(action) => self.insist(action, Occasion::Plain),
            Step::Interrupt { action, by, after_ms } => {
                self.interrupt(action, by, Duration::from_millis(*after_ms))
            }
            Step::Race(first, second) => {
                let lines = [self.prepare(first, 0, "a")?, self.prepare(second, 1, "b")?];
                self.flock.script.push(format!("quelea {} &\nquelea {}; wait", lines[0], lines[1]));
                let (one, other) = (self.flock.spawn(&lines[0])?, self.flock.spawn(&lines[1])?);
                let turns = [self.finish(first, one)?.0, self.finish(second, other)?.0];
                self.settle(&turns.map(|turn| Turn { occasion: Occasion::Disturbance, ..turn }))
            }
            Step::CutOff(action, node) => {
                let position = self.flock.on.iter().position(|it| it == node).unwrap_or_default();
                let line = self.prepare(action, position, "a")?;
                self.flock.cut_link(node)?;
                self.flock.script.push(format!("quelea {line}"));
                let (turn, _) = self.finish(action, self.flock.spawn(&line)?)?;
                self.flock.power_off(node)?;
                self.settle(&[Turn { occasion: Occasion::CutOff, ..turn }])?;
                self.fault(&Fault::PowerOn)
            }
            Step::Fault(fault) => self.fault(fault),
            Step::Recover => self.recover(),
            Step::FollowAdvice(choice) => {
                // The app may have recovered since the last step.
                self.settle(&[])?;
                let advice = self.model.view().advice();
                let Some(action) = advice.get(choice % advice.len().max(1)) else { return Ok(()) };
                self.flock.script.push("# As `quelea why` advises:".into());
                self.run(action, Occasion::Advice, Vec::new()).map(drop)
            }
        }
    }

    fn check_out(&mut self, project: &Project, dir: &str) -> Result<()> {
        let dir = project.checkout(dir);
        let files = Vec::from_iter(
            project.files().into_iter().map(|(name, text)| (format!("{dir}/{name}"), text)),
        );
        if project.format == Format::Specs {
            self.flock.retain_files(|path| {
                !path.starts_with(&dir) || files.iter().any(|it| it.0 == path)
            })?;
        }
        files.iter().try_for_each(|(path, text)| self.flock.write(path, text))
    }

    /// Writes the command's files into `dir`, and returns its arguments.
    fn prepare(&mut self, action: &Action, node: usize, dir: &str) -> Result<String> {
        match action {
            Action::Run { project, .. }
            | Action::RemoveFile(project)
            | Action::Stage { project, .. } => self.check_out(project, dir)?,
            Action::SetSecret(value) => {
                self.flock.write(&format!("{dir}/rotated"), &format!("{value}\n"))?
            }
            _ => {}
        }
        let mut line = action.line(dir);
        if action.has_timeout() {
            // A timeout breaks no rule, so it can be short where an app is likely to wait.
            let seconds = if self.model.view().is_calm() { 20 } else { 4 };
            line = line.replacen(' ', &format!(" --timeout {seconds} -o json "), 1);
        }
        Ok(format!("--node {} {line}", self.flock.on[node]))
    }

    fn finish(&mut self, action: &Action, mut process: Process) -> Result<(Turn, Reply)> {
        let fewest_replicas = self.watch_replicas(&mut process)?;
        let reply = process.finish()?;
        self.flock.note_reply(&reply);
        self.count(&action.command(), reply.is_ok());
        let end = match reply.code {
            _ if reply.has_hung() => End::Hang,
            Some(0) => End::Success,
            Some(3) => End::Rollback,
            Some(4 | 5 | 8) => End::Incomplete,
            _ if reply.stdout.contains("\"outcome\"") => End::Incomplete,
            _ if ["for the restore", "apps stay stopped"]
                .iter()
                .any(|it| reply.stderr.contains(it)) =>
            {
                End::Incomplete
            }
            _ => End::Refusal,
        };
        let mut turn = Turn { fewest_replicas, ..Turn::new(action.clone(), end) };
        turn.pods_at_exit = self.witness.pods()?;
        turn.output = format!("{}{}", reply.stdout, reply.stderr);
        if let Action::Volume(name, _) = action {
            turn.archive = observe::writes(self.flock.dir.join(format!("{name}.tar")));
        }
        Ok((turn, reply))
    }

    /// Returns by app the fewest replicas that run until a command ends.
    fn watch_replicas(&mut self, process: &mut Process) -> Result<BTreeMap<String, usize>> {
        if !self.is_on_racks {
            return Ok(BTreeMap::new());
        }
        let mut fewest = View::count_replicas(&self.witness.pods()?);
        while !process.ends_within(WATCH_INTERVAL)? && !process.is_overdue() {
            let now = View::count_replicas(&self.witness.pods()?);
            for (app, count) in &mut fewest {
                *count = (*count).min(*now.get(app).unwrap_or(&0));
            }
        }
        Ok(fewest)
    }

    fn count(&mut self, command: &str, is_ok: bool) {
        let [runs, successes] = self.game.commands.entry(command.into()).or_default();
        *runs += 1;
        *successes += usize::from(is_ok);
    }

    fn run(&mut self, action: &Action, occasion: Occasion, consents: Vec<String>) -> Result<Turn> {
        let flags = String::from_iter(consents.iter().map(|kind| format!(" --force {kind}")));
        let line = self.prepare(action, 0, "a")? + &flags;
        let mut plan = None;
        if let Some(arguments) = action.line("a").strip_prefix("run ") {
            let line = format!("--node {} plan {arguments}{flags}", self.flock.on[0]);
            let reply = self.flock.spawn(&format!("{line} -o json"))?.finish()?;
            self.flock.script.push(format!("quelea {line}"));
            self.flock.note_reply(&reply);
            plan = Some(observe::plan(&reply));
        }
        self.flock.script.push(format!("quelea {line}"));
        let (turn, _) = self.finish(action, self.flock.spawn(&line)?)?;
        let turn = Turn { occasion, consents, plan, ..turn };
        self.settle(std::slice::from_ref(&turn))?;
        Ok(turn)
    }

    fn insist(&mut self, action: &Action, occasion: Occasion) -> Result<()> {
        let mut turn = self.run(action, occasion, Vec::new())?;
        while !turn.hazards().is_empty() {
            let consents = turn.hazards().into_iter().chain(turn.consents).collect();
            turn = self.run(action, occasion, consents)?;
        }
        Ok(())
    }

    fn interrupt(&mut self, action: &Action, by: &Interruption, delay: Duration) -> Result<()> {
        let (before, line) = (self.model.view().clone(), self.prepare(action, 0, "a")?);
        let (start, mut process) = (Instant::now(), self.flock.spawn(&line)?);
        let mut has_ended = process.ends_within(delay)?;
        let is_one_off = matches!(action, Action::RunOnce { .. });
        while is_one_off && !has_ended && start.elapsed() < self.patience {
            if self.witness.pods()?.iter().any(|pod| pod.is_one_off) {
                break;
            }
            has_ended = process.ends_within(Duration::from_millis(50))?;
        }
        let seconds = start.elapsed().as_secs_f64();
        let turn = if let Interruption::PowerCut(node) = by {
            self.flock.script.push(format!("quelea {line} & sleep {seconds:.3}"));
            self.flock.power_off(node)?;
            self.flock.power_on()?;
            self.flock.script.push("wait".into());
            Turn { occasion: Occasion::Disturbance, ..self.finish(action, process)?.0 }
        } else if has_ended {
            self.flock.script.push(format!("quelea {line}"));
            self.finish(action, process)?.0
        } else {
            let signal = if *by == Interruption::CtrlC { Signal::SIGINT } else { Signal::SIGKILL };
            self.flock.script.push(format!("timeout -s {signal} {seconds:.3} quelea {line}"));
            let printed = process.signal(signal)?;
            let (mut turn, reply) = self.finish(action, process)?;
            if !reply.is_ok() && !reply.has_hung() {
                let is_silent = signal == Signal::SIGINT && reply.stderr.len() == printed;
                turn.end = End::Interruption { is_silent: is_silent && reply.stdout.is_empty() };
            }
            turn
        };
        self.flock.await_steps();
        let is_over = is_one_off || has_ended || turn.end == End::Success;
        self.settle(&[turn])?;
        match self.model.view().change_since(&before) {
            _ if is_over => Ok(()),
            Some(_) => self.insist(action, Occasion::Repetition),
            None => self.insist(action, Occasion::Plain),
        }
    }

    fn recover(&mut self) -> Result<()> {
        let original = self.model.view().clone();
        if self.run(&Action::Backup("now".into()), Occasion::Plain, Vec::new())?.end != End::Success
        {
            return Ok(());
        }
        // The recovered pods must not report as the original's.
        self.flock.shell("mv witness/socket witness/hidden")?;
        let (new, reply) = self.flock.recover()?;
        self.count("backup recover", reply.is_ok());
        let recovered = observe::rest(&new, observe::apps(&new, Vec::new())?, None)?;
        drop(new);
        self.flock.shell("mv witness/hidden witness/socket")?;
        check_recovery(&original, &recovered)?;
        self.settle(&[])
    }

    fn fault(&mut self, fault: &Fault) -> Result<()> {
        fault.commands().iter().for_each(|command| self.count(command, true));
        match fault {
            Fault::PowerOff(node) => self.flock.power_off(node)?,
            Fault::RackPower(rack) => {
                self.flock.nodes_of(*rack).iter().try_for_each(|it| self.flock.power_off(it))?
            }
            Fault::RackSwitch { rack, seconds } => {
                let nodes = self.flock.nodes_of(*rack);
                nodes.iter().try_for_each(|node| self.flock.cut_link(node))?;
                self.flock.shell(&format!("sleep {seconds}"))?;
                nodes.iter().try_for_each(|node| self.flock.restore_link(node))?;
            }
            Fault::PowerOn => self.flock.power_on()?,
            Fault::AddNode => self.flock.add_node()?,
            Fault::Repository { is_reachable: false } => {
                self.flock.shell("[ -e nas/away ] || mv nas/backups nas/away")?
            }
            Fault::Repository { is_reachable: true } => {
                self.flock.shell("[ ! -e nas/away ] || mv nas/away nas/backups")?
            }
            Fault::Damage => {
                self.flock.shell("rm $(ls -t nas/*/data/*/* | head -n 1)")?;
                self.model.damage_repository();
            }
            Fault::Blackout => {
                self.flock.on.clone().iter().try_for_each(|node| self.flock.power_off(node))?;
                self.flock.power_on()?;
            }
            Fault::BlankDisk(node) | Fault::Lose(node) => {
                self.flock.power_off(node)?;
                self.model.lose_disk(node);
                if matches!(fault, Fault::Lose(_)) {
                    self.flock.off.remove(node);
                } else {
                    self.flock.wipe(node)?;
                    self.flock.power_on()?;
                }
                self.settle(&[])?;
                // The next disk may go before the flock has made second copies again.
                return self.flock.push_images();
            }
        }
        self.settle(&[])
    }

    /// Waits until the flock satisfies the model. The error is a [`Violation`] if it does not.
    fn settle(&mut self, turns: &[Turn]) -> Result<()> {
        self.model.begin(turns);
        self.deployed = match turns {
            [Turn { action: Action::Run { project, .. }, end: End::Success, .. }] => {
                Some(project.clone())
            }
            _ => None,
        };
        let mut agrees = matches!(turns, [turn] if turn.occasion == Occasion::Plain);
        let start = Instant::now();
        let mut agreed = start;
        loop {
            ensure!(!CANCELLED.load(Ordering::Relaxed), "the drill was cancelled");
            let is_last = start.elapsed() > self.patience;
            let pods = self.witness.pods()?;
            for (pod, access) in self.witness.take_accesses() {
                self.model.access(&pod, &access)?;
            }
            let look = || {
                if !agrees {
                    observe::agreement(&self.flock)?;
                    (agrees, agreed) = (true, Instant::now());
                }
                let may_wait = !is_last && agreed.elapsed() < RECOVERY_TIME;
                self.look(turns, observe::apps(&self.flock, pods)?, may_wait)
            };
            match { look }() {
                Ok(view) => {
                    if start.elapsed().as_secs() > 0 {
                        self.flock.script.push(format!("sleep {}", start.elapsed().as_secs() + 1));
                    }
                    self.model.commit(turns, view);
                    return Ok(());
                }
                Err(error) if is_last => {
                    let (kind, detail) = ("no-status".into(), format!("{error:#}"));
                    let violation = error.downcast().unwrap_or(Violation { rule: 5, kind, detail });
                    return Err(violation.into());
                }
                Err(_) => sleep(Duration::from_millis(100) + start.elapsed() / 5),
            }
        }
    }

    fn look(&self, turns: &[Turn], view: View, may_wait: bool) -> Result<View> {
        let was_waiting = |name| self.model.view().apps.get(name).is_some_and(|it| !it.is_at_rest);
        let is_known = |name| was_waiting(name) && !turns.is_empty();
        let is_quiet = view.apps.iter().all(|(name, app)| app.is_at_rest || is_known(name));
        ensure!(is_quiet || !may_wait, "an app may yet recover");
        let listing = turns.iter().find_map(|turn| match &turn.action {
            Action::Setting { name, .. } => Some(Setting::named(name).list),
            _ => None,
        });
        let view = observe::rest(&self.flock, view, listing)?;
        self.model.check(turns, &view)?;
        Ok(view)
    }

    /// Ends the script with the commands that show the violation, and their output.
    fn note_state(&mut self) -> Result<()> {
        self.flock.script.push("\n# The result\nsleep 5".into());
        for line in ["ps", "volume ls", "history shop", "alerts", "secret get shop/pw"] {
            let reply = self.flock.ask(&self.flock.on[0], line)?;
            self.flock.script.push(format!("quelea --node {} {line}", self.flock.on[0]));
            self.flock.script.extend(reply.stdout.lines().map(|line| format!("#   {line}")));
        }
        for pod in self.witness.pods()? {
            let (app, slot, stamp) = (pod.app, pod.slot, pod.stamp);
            let logs = format!("quelea logs shop/{app}.{slot} | head -n 2 | cut -c -100");
            self.flock.script.push(format!("{logs}  # version/volume/config: {stamp}"));
        }
        Ok(())
    }
}
