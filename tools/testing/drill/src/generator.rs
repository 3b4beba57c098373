//! Makes steps from a seed. It never sees the flock, so some commands meet a state that they do
//! not expect, as an operator's do.

mod racks;

pub use self::racks::steps_on_racks;
use crate::project::{Defect, Format, LOCAL, Project, Service, Settings, StagingCopy};
use crate::setting::SETTINGS;
use crate::step::{Action, Fault, Interruption, Step, Target, VolumeVerb};

const SERVICES_MAX: usize = 4;
const NODES_MAX: usize = 4;
const VOLUMES: [&str; 3] = ["data", "spare", "pg--data"];

/// Adds a few steps that belong together.
type Theme = fn(&mut Generator);

/// Each with its weight.
const THEMES: [(usize, Theme); 14] = [
    (6, Generator::release),
    (3, Generator::broken_release),
    (3, Generator::rename),
    (2, Generator::staging),
    (2, Generator::small_release),
    (5, Generator::lifecycle),
    (1, Generator::rotate_secret),
    (1, Generator::one_off),
    (4, Generator::volume_work),
    (1, Generator::maintenance),
    (2, Generator::setting),
    (2, Generator::race),
    (1, Generator::power_cut),
    (1, Generator::hardware),
];

/// Returns the first `count` steps of a seed.
pub fn steps(seed: u64, count: usize) -> Vec<Step> {
    generate(seed, count, false)
}

/// As [`steps`], on a flock with scheduled backups.
pub fn steps_with_backups(seed: u64, count: usize) -> Vec<Step> {
    generate(seed, count, true)
}

fn generate(seed: u64, count: usize, has_backups: bool) -> Vec<Step> {
    let mut generator = Generator::new(seed, Project::first(), 3);
    generator.project.format =
        generator.pick(&[Format::Compose, Format::Compose, Format::Specs, Format::Manifests]);
    generator.project.settings =
        generator.pick(&[Settings::Config, Settings::WritableFile, Settings::ReadOnlyDirectory]);
    let project = generator.project.clone();
    generator.steps.push(Step::Do(Action::Run { project, remove_orphans: false }));
    // Each seed leaves themes out, so that a frequent fault does not hide the rare ones.
    let mut themes: Vec<Theme> = vec![Generator::release];
    for (weight, theme) in THEMES {
        themes.extend(std::iter::repeat_n(theme, weight * generator.below(3)));
    }
    if has_backups {
        generator.steps.push(Step::Do(Action::Backup("now".into())));
        themes.extend(std::iter::repeat_n(Generator::backups as Theme, themes.len() / 3 + 1));
    }
    generator.is_rough = generator.one_in(2);
    while generator.steps.len() < count {
        generator.pick(&themes)(&mut generator);
    }
    generator.steps.truncate(count);
    generator.steps
}

struct Generator {
    random: u64,
    serial: u32,
    steps: Vec<Step>,
    project: Project,
    former_apps: Vec<String>,
    nodes: Vec<u32>,
    last_node: u32,
    /// Whether commands are interrupted.
    is_rough: bool,
}

impl Generator {
    fn new(seed: u64, project: Project, nodes: u32) -> Self {
        Self {
            random: seed,
            serial: 1,
            steps: Vec::new(),
            project,
            former_apps: Vec::new(),
            nodes: (1..=nodes).collect(),
            last_node: nodes,
            is_rough: false,
        }
    }

    /// SplitMix64, so that a seed keeps its meaning when dependencies are updated.
    fn below(&mut self, limit: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.random ^ (self.random >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn fresh(&mut self) -> u32 {
        self.serial += 1;
        self.serial
    }

    fn node(&mut self) -> String {
        format!("n{}", self.pick(&self.nodes.clone()))
    }

    /// A service that fits, or else any.
    fn service(&mut self, fits: fn(&Service) -> bool) -> (String, Service) {
        let mut services = Vec::from_iter(self.project.services.clone());
        if services.iter().any(|(_, service)| fits(service)) {
            services.retain(|(_, service)| fits(service));
        }
        self.pick(&services)
    }

    fn app(&mut self) -> String {
        match self.former_apps.last().cloned() {
            Some(app) if self.one_in(4) => app,
            _ => self.service(|_| true).0,
        }
    }

    fn target(&mut self) -> Target {
        self.one_in(2).then(|| self.app())
    }

    /// An app and its volume.
    fn volume(&mut self) -> (String, String) {
        let (app, service) = self.service(|service| service.volume.is_some());
        let volume = service.named_volume().map_or(format!("{app}.0"), String::from);
        (app, volume)
    }

    /// Adds a command, and chooses what happens to it.
    fn command(&mut self, action: Action) {
        let step = match self.below(16) {
            0..=2 if self.is_rough => {
                let by = match self.below(6) {
                    0 => Interruption::PowerCut(self.node()),
                    1 | 2 => Interruption::Kill,
                    _ => Interruption::CtrlC,
                };
                let scale = 15 << self.below(6);
                Step::Interrupt { action, by, after_ms: (scale + self.below(scale)) as u64 }
            }
            3 => Step::Twice(action),
            4..=11 => Step::Insist(action),
            _ => Step::Do(action),
        };
        self.steps.push(step);
    }

    fn run_action(&mut self) -> Action {
        self.project.is_on_laptop = self.one_in(3);
        Action::Run { project: self.project.clone(), remove_orphans: self.one_in(2) }
    }

    fn deploy(&mut self) {
        let action = self.run_action();
        self.command(action);
    }

    fn edit(&mut self) {
        let (version, count) = (self.fresh(), self.project.services.len());
        let (mut name, mut service) = self.service(|_| true);
        match self.below(14) {
            0 | 1 if count < SERVICES_MAX => {
                let named = self.pick(&VOLUMES);
                let volume = self.pick(&[None, Some(LOCAL), Some(named)]).map(String::from);
                name = format!("app{version}");
                service = Service { version, volume, directory: "/var".into(), has_route: false };
            }
            2 if count > 2 => {
                self.project.services.remove(&name);
                return self.former_apps.push(name);
            }
            3 => return self.rename_service(name, service),
            4 | 5 if service.named_volume().is_some() => {
                service.volume = Some(self.pick(&VOLUMES).into());
            }
            6 if service.named_volume().is_some() => {
                service = Service { version, directory: format!("/srv{version}"), ..service };
            }
            7 => self.project.secret = version,
            8 => self.project.config = version,
            9 if self.project.format == Format::Compose => {
                self.project.migration = (!self.one_in(3)).then_some(version)
            }
            10 => service.has_route = !self.project.has_route(),
            11 => self.project.file = self.pick(&["compose.yaml", "production.yaml"]).into(),
            _ => service.version = version,
        }
        self.project.services.insert(name, service);
        // A job that no service waits for would be a service.
        if self.project.services.values().all(|service| service.volume.is_some()) {
            self.project.migration = None;
        }
    }

    fn rename_service(&mut self, old: String, service: Service) {
        let new = format!("{}{}", old.trim_end_matches(char::is_numeric), self.fresh());
        self.project.services.remove(&old);
        self.project.services.insert(new, service);
        self.former_apps.push(old);
    }

    fn release(&mut self) {
        for _ in 0..=self.below(3) {
            self.edit();
        }
        self.deploy();
        if self.one_in(5) {
            self.command(Action::Rollback(None));
        }
    }

    /// One thing changes: the config file, or else one of the manifests.
    fn small_release(&mut self) {
        let (version, (name, service)) = (self.fresh(), self.service(|it| it.has_route));
        if self.project.format != Format::Manifests {
            self.project.config = version;
            self.deploy();
            return self.command(Action::Rollback(None));
        }
        self.deploy();
        self.project.services.insert(name, Service { version, ..service });
        let project = Project { is_partial: true, ..self.project.clone() };
        self.steps.push(Step::Do(Action::Run { project, remove_orphans: false }));
    }

    fn staging(&mut self) {
        let staging = Some(self.pick(&[StagingCopy::OwnVolumes, StagingCopy::SameVolumes]));
        let mut project = Project { staging, ..self.project.clone() };
        project.services.values_mut().for_each(|it| it.has_route = false);
        // The operator may also remove a copy that does not exist.
        for is_removal in [false, true].into_iter().skip(usize::from(self.one_in(4))) {
            self.steps.push(Step::Do(Action::Stage { project: project.clone(), is_removal }));
        }
    }

    /// Edits come with a mistake, and the operator takes them back.
    fn broken_release(&mut self) {
        use Defect::{
            BadImage, Crash, FailingMigration, MissingImage, TakenPort, UnknownMiddleware,
        };
        let good = self.project.clone();
        self.edit();
        let version = self.fresh();
        match self.below(3) {
            0 => self.project.secret = version,
            1 => self.project.services.values_mut().for_each(|it| it.version = version),
            _ => {}
        }
        let defects =
            [MissingImage, BadImage, Crash, FailingMigration, TakenPort, UnknownMiddleware];
        // The others are written with keys of Compose.
        let count = if self.project.format == Format::Compose { defects.len() } else { 2 };
        let defect = self.pick(&defects[..count]);
        let (name, service) = match defect {
            UnknownMiddleware => self.service(|service| service.has_route),
            FailingMigration => self.service(|service| service.volume.is_none()),
            _ => self.service(|_| true),
        };
        if defect == FailingMigration {
            self.project.migration = service.volume.is_none().then_some(version);
        }
        self.project.services.insert(name.clone(), Service { version, ..service });
        self.project.defect = Some((defect, name));
        self.deploy();
        self.project = good;
    }

    fn rename(&mut self) {
        let (name, service) = self.service(|service| service.named_volume().is_some());
        self.rename_service(name, service);
        if self.one_in(2) {
            self.edit();
        }
        self.deploy();
        self.lifecycle();
    }

    fn lifecycle_action(&mut self) -> Action {
        match self.below(16) {
            0..=2 => Action::Stop(self.target()),
            3..=5 => Action::Start(self.target()),
            6 | 7 => Action::Restart(self.target()),
            8..=10 => Action::Rollback(self.target()),
            11 | 12 => Action::Scale(self.app(), self.below(3)),
            13 => Action::Pause(self.app()),
            14 => Action::Remove(self.app()),
            _ => Action::RemoveFile(self.project.clone()),
        }
    }

    fn lifecycle(&mut self) {
        let action = self.lifecycle_action();
        self.command(action.clone());
        if self.one_in(4) {
            self.any_command();
        }
        self.undo(action);
    }

    /// Most steps should meet a project that runs.
    fn undo(&mut self, action: Action) {
        match action {
            Action::Stop(target) => self.command(Action::Start(target)),
            Action::Pause(app) => self.command(Action::Resume(app)),
            Action::Scale(app, 0 | 2) => self.command(Action::Scale(app, 1)),
            Action::Remove(_) | Action::RemoveFile(_) => self.deploy(),
            _ => {}
        }
    }

    fn any_action(&mut self) -> Action {
        match self.below(8) {
            0..=3 => {
                self.edit();
                self.run_action()
            }
            4 | 5 => self.lifecycle_action(),
            _ => Action::Volume(self.volume().1, self.volume_verb()),
        }
    }

    fn any_command(&mut self) {
        let action = self.any_action();
        self.command(action);
    }

    fn rotate_secret(&mut self) {
        let value = self.fresh();
        self.command(Action::SetSecret(value));
        self.any_command();
    }

    fn one_off(&mut self) {
        let (hangs, by) = (self.one_in(2), self.pick(&[Interruption::CtrlC, Interruption::Kill]));
        let action = Action::RunOnce { app: self.app(), hangs };
        self.steps.push(match hangs {
            true => Step::Interrupt { action, by, after_ms: 0 },
            false => Step::Do(action),
        });
    }

    fn volume_verb(&mut self) -> VolumeVerb {
        match self.below(11) {
            0..=2 => VolumeVerb::Move(self.node()),
            3 | 4 => VolumeVerb::Copy(self.node()),
            5 => VolumeVerb::Restore(Some(self.node())),
            6 => VolumeVerb::Resize { mebibytes: 64 + u64::from(self.fresh()) },
            7 => VolumeVerb::Create,
            8 => VolumeVerb::Prune,
            9 => VolumeVerb::Remove,
            _ => VolumeVerb::Abandon,
        }
    }

    fn volume_work(&mut self) {
        let ((app, volume), node) = (self.volume(), self.node());
        let on = |verb| Action::Volume(volume.clone(), verb);
        let mut actions = match self.below(7) {
            0 => vec![on(VolumeVerb::Copy(node.clone())), on(VolumeVerb::Restore(Some(node)))],
            1 => vec![
                on(VolumeVerb::Export),
                Action::Stop(Some(app.clone())),
                on(VolumeVerb::Import { replace: !self.one_in(3) }),
                Action::Start(Some(app)),
            ],
            2 => vec![
                Action::Remove(app),
                on(VolumeVerb::Remove),
                on(VolumeVerb::Restore(None)),
                self.run_action(),
            ],
            _ => vec![on(self.volume_verb())],
        };
        if actions.len() > 2 && self.one_in(3) {
            actions.remove(1 + self.below(2));
        }
        actions.into_iter().for_each(|action| self.command(action));
    }

    fn backups(&mut self) {
        let (volume, backup) = (self.volume().1, |line: &str| Action::Backup(line.into()));
        let restore = Action::Volume(volume.clone(), VolumeVerb::RestoreLatest);
        match self.below(12) {
            0 => return self.steps.push(Step::Recover),
            1 => {
                self.steps.push(Step::Fault(Fault::Repository { is_reachable: false }));
                self.command(backup("now"));
                self.command(restore.clone());
                self.steps.push(Step::Fault(Fault::Repository { is_reachable: true }));
            }
            2 => {
                self.steps.push(Step::Fault(Fault::Damage));
                self.command(restore.clone());
                self.steps.extend(["verify", "repair"].map(|line| Step::Do(backup(line))));
            }
            3 => {
                self.command(Action::Volume(volume, VolumeVerb::Abandon));
                self.command(backup("now"));
            }
            4 => return self.hardware(),
            5 => {
                self.command(backup("disable"));
                self.command(restore);
                return self.command(backup("enable"));
            }
            6 | 7 => return self.command(backup("now")),
            8 => {
                let other = self.any_action();
                self.steps.push(Step::Race(backup("now"), other));
            }
            _ => {}
        }
        self.command(restore);
    }

    fn maintenance(&mut self) {
        let node = self.node();
        match self.below(6) {
            0 => return self.command(Action::Rebalance),
            1 => return self.command(Action::RotateKey),
            2 => self.command(Action::Cordon(node.clone())),
            _ => self.command(Action::Drain(node.clone())),
        }
        self.any_command();
        self.follow_advice();
        self.command(Action::Uncordon(node));
    }

    fn setting(&mut self) {
        let name = SETTINGS[self.below(SETTINGS.len())].name;
        let word = format!("word{}x", self.fresh());
        let action = |is_set| Action::Setting { name: name.into(), word: word.clone(), is_set };
        let node = self.one_in(4).then(|| self.node());
        self.steps.push(node.map_or(Step::Do(action(true)), |it| Step::CutOff(action(true), it)));
        self.command(action(false));
    }

    /// Neither operator has the other's edits.
    fn race(&mut self) {
        let common = self.project.clone();
        let second = self.any_action();
        self.project = common;
        let first = self.any_action();
        self.steps.push(Step::Race(first.clone(), second.clone()));
        self.undo(first);
        self.undo(second);
    }

    fn follow_advice(&mut self) {
        let choice = self.below(6);
        self.steps.push(Step::FollowAdvice(choice));
    }

    fn power_cut(&mut self) {
        if self.one_in(4) {
            return self.steps.push(Step::Fault(Fault::Blackout));
        }
        let node = self.node();
        self.steps.push(Step::Fault(Fault::PowerOff(node)));
        for _ in 0..self.below(3) {
            if self.one_in(3) { self.follow_advice() } else { self.any_command() }
        }
        self.steps.push(Step::Fault(Fault::PowerOn));
    }

    fn hardware(&mut self) {
        let node = self.node();
        if self.one_in(2) {
            self.steps.push(Step::Fault(Fault::BlankDisk(node)));
        } else {
            if self.nodes.len() < NODES_MAX {
                self.last_node += 1;
                self.nodes.push(self.last_node);
                self.steps.push(Step::Fault(Fault::AddNode));
                if self.one_in(3) {
                    return;
                }
            }
            self.nodes.retain(|number| format!("n{number}") != node);
            self.steps.push(Step::Fault(Fault::Lose(node.clone())));
            self.steps.push(Step::Do(Action::Forget(node)));
        }
        if self.one_in(2) {
            self.any_command();
        }
        (0..3).for_each(|_| self.follow_advice());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_gives_the_same_steps_at_any_length() {
        assert_eq!(steps(7, 200)[..40], steps(7, 40));
        assert_ne!(steps(7, 40), steps(8, 40));
    }

    #[test]
    fn every_disturbance_and_defect_occurs() {
        let all = format!("{:?}", Vec::from_iter((0..75).map(|seed| steps(seed, 40))));
        let names = "Insist Twice CtrlC Kill PowerCut Race CutOff FollowAdvice PowerOff Blackout \
                     BlankDisk Lose AddNode MissingImage BadImage Crash FailingMigration TakenPort \
                     UnknownMiddleware production.yaml Specs Manifests SameVolumes WritableFile \
                     ReadOnlyDirectory";
        assert_eq!(names.split(' ').find(|name| !all.contains(name)), None);
    }
}
