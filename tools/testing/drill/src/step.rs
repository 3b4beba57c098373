//! What an operator does, and what happens to the machines. A step names all that it needs, so any
//! part of a list of steps can be played.

use serde::{Deserialize, Serialize};

use crate::project::Project;
use crate::setting::Setting;

/// The racks of a dev flock, which are numbered from 1.
pub const RACKS: u32 = 3;
/// The nodes of a flock for the project on racks.
pub const RACK_NODES: u32 = 2 * RACKS;

/// A dev flock deals its nodes to the racks in turn.
pub fn rack_of(node: &str) -> u32 {
    let number: u32 = node.trim_start_matches('n').parse().unwrap_or(1);
    (number - 1) % RACKS + 1
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Step {
    Do(Action),
    /// If it is refused, it is repeated with the `--force` that the refusal names.
    Insist(Action),
    Twice(Action),
    /// It is disturbed after a delay, and then repeated.
    Interrupt {
        action: Action,
        by: Interruption,
        after_ms: u64,
    },
    /// Two operators act at once, through different nodes.
    Race(Action, Action),
    /// A node loses its link, takes the command, and loses power. Then it returns.
    CutOff(Action, String),
    Fault(Fault),
    /// Runs a command that `quelea why` prints. The number chooses among several.
    FollowAdvice(usize),
    /// Makes a backup, and recovers it on a second flock.
    Recover,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Interruption {
    CtrlC,
    Kill,
    /// This node loses power, and returns.
    PowerCut(String),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Fault {
    PowerOff(String),
    RackPower(u32),
    /// The nodes of a rack lose their links for a while.
    RackSwitch {
        rack: u32,
        seconds: u32,
    },
    /// Starts the nodes that are off.
    PowerOn,
    /// All nodes lose power, and return.
    Blackout,
    /// A node returns with its credentials and an empty state directory.
    BlankDisk(String),
    /// A node never returns.
    Lose(String),
    AddNode,
    /// The backup repository goes away, or returns.
    Repository {
        is_reachable: bool,
    },
    /// The newest file with data in the repository is lost.
    Damage,
}

/// An app's name, or `None` for the whole project.
pub type Target = Option<String>;

/// One command. Apps and volumes are named without their namespace.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Action {
    Run {
        project: Project,
        remove_orphans: bool,
    },
    Rollback(Target),
    Stop(Target),
    Start(Target),
    Restart(Target),
    Remove(String),
    RemoveFile(Project),
    /// Runs or removes a staging copy, which must leave the project alone.
    Stage {
        project: Project,
        is_removal: bool,
    },
    Scale(String, usize),
    Pause(String),
    Resume(String),
    /// A one-off command that runs until its client is ended, or one that exits at once.
    RunOnce {
        app: String,
        hangs: bool,
    },
    SetSecret(u32),
    Volume(String, VolumeVerb),
    /// The arguments of a command for all backups.
    Backup(String),
    Cordon(String),
    Uncordon(String),
    Drain(String),
    /// A command for the nodes of a rack.
    Rack(u32, RackVerb),
    Forget(String),
    Rebalance,
    RotateKey,
    Setting {
        name: String,
        word: String,
        is_set: bool,
    },
    /// Advice of `quelea why` that is none of the above, without the word `quelea`.
    Other(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub enum RackVerb {
    Drain,
    /// With `--for`.
    PlannedDrain,
    Uncordon,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum VolumeVerb {
    Create,
    Resize {
        mebibytes: u64,
    },
    Move(String),
    Copy(String),
    /// From a node's copy, or else from the deleted volume.
    Restore(Option<String>),
    /// From the newest backup or copy.
    RestoreLatest,
    /// From the backup or copy with this id.
    RestoreSource(String),
    Abandon,
    Remove,
    Prune,
    Export,
    /// Imports the volume's last export.
    Import {
        replace: bool,
    },
}

impl Step {
    /// Whether it needs a flock of [`RACK_NODES`].
    pub fn is_on_racks(&self) -> bool {
        matches!(self, Self::Do(Action::Run { project, .. }) if project.is_on_racks)
    }

    pub fn actions(&self) -> Vec<&Action> {
        match self {
            Self::Do(action)
            | Self::Insist(action)
            | Self::Twice(action)
            | Self::Interrupt { action, .. }
            | Self::CutOff(action, _) => vec![action],
            Self::Race(first, second) => vec![first, second],
            Self::Fault(_) | Self::FollowAdvice(_) | Self::Recover => Vec::new(),
        }
    }
}

impl Fault {
    /// The commands that cause it, without their nodes.
    pub fn commands(&self) -> &'static [&'static str] {
        match self {
            Self::PowerOff(_) | Self::RackPower(_) | Self::Lose(_) => &["dev kill"],
            Self::PowerOn => &["dev start"],
            Self::Blackout | Self::BlankDisk(_) => &["dev kill", "dev start"],
            Self::AddNode => &["dev add"],
            Self::RackSwitch { .. } | Self::Repository { .. } | Self::Damage => &[],
        }
    }
}

impl Action {
    /// The arguments of `quelea`, in spellings that every release has. `dir` has the project.
    pub fn line(&self, dir: &str) -> String {
        let target = |app: &Target| app.as_ref().map_or("shop".into(), |app| format!("shop/{app}"));
        match self {
            Self::Run { project, remove_orphans } => {
                let flag = if *remove_orphans { " --remove-orphans" } else { "" };
                format!("run {}{flag}", project.arguments(dir))
            }
            Self::Rollback(app) => format!("rollback {}", target(app)),
            Self::Stop(app) => format!("stop {}", target(app)),
            Self::Start(app) => format!("start {}", target(app)),
            Self::Restart(app) => format!("restart {}", target(app)),
            Self::Remove(app) => format!("rm shop/{app}"),
            Self::RemoveFile(project) => format!("rm {}", project.arguments(dir)),
            Self::Stage { project, is_removal } => {
                format!("{} {}", if *is_removal { "rm" } else { "run" }, project.arguments(dir))
            }
            Self::Scale(app, replicas) => format!("scale shop/{app} {replicas}"),
            Self::Pause(app) => format!("pause shop/{app}"),
            Self::Resume(app) => format!("resume shop/{app}"),
            Self::RunOnce { app, hangs } => {
                let mode = if *hangs { "one-off" } else { "succeed" };
                format!("run-once shop/{app} --entrypoint /workload -- {mode}")
            }
            Self::SetSecret(_) => format!("secret set shop/pw --from-file {dir}/rotated"),
            Self::Volume(name, verb) => verb.line(name),
            Self::Backup(line) => format!("backup {line}"),
            Self::Cordon(node) => format!("cordon {node}"),
            Self::Uncordon(node) => format!("uncordon {node}"),
            Self::Drain(node) => format!("drain {node}"),
            Self::Rack(rack, RackVerb::Drain) => format!("drain -l rack=r{rack}"),
            Self::Rack(rack, RackVerb::PlannedDrain) => format!("drain -l rack=r{rack} --for 10m"),
            Self::Rack(rack, RackVerb::Uncordon) => format!("uncordon -l rack=r{rack}"),
            Self::Forget(node) => format!("forget {node}"),
            Self::Rebalance => "rebalance --yes".into(),
            Self::RotateKey => "keys rotate".into(),
            Self::Setting { name, word, is_set } => {
                let setting = Setting::named(name);
                if *is_set { setting.set } else { setting.unset }.replace('#', word)
            }
            Self::Other(line) => line.clone(),
        }
    }

    /// The command without its arguments.
    pub fn command(&self) -> String {
        let line = self.line("");
        let groups =
            "volume secret config image quota operator alerts ingress registry keys backup";
        let is_group = groups.split(' ').any(|group| line.split(' ').next() == Some(group));
        Vec::from_iter(line.split(' ').take(1 + usize::from(is_group))).join(" ")
    }

    pub fn ends_by_itself(&self) -> bool {
        !matches!(self, Self::RunOnce { hangs: true, .. })
    }

    /// Whether the command takes `--timeout SECONDS`.
    pub fn has_timeout(&self) -> bool {
        let commands = "run rollback stop start restart rm scale resume run-once drain";
        commands.split(' ').any(|command| command == self.command())
    }

    /// Reads a command that `quelea why` prints. `None` if it only looks, or has blanks to fill in.
    pub fn from_advice(line: &str) -> Option<Self> {
        let words = Vec::from_iter(line.strip_prefix("quelea ")?.split(' '));
        let looks = ["ls", "inspect", "logs", "events", "why", "ps", "history", "--help", "--list"];
        let is_blank = |word: &str| word.starts_with(char::is_uppercase);
        if words.len() < 2 || words.iter().any(|word| looks.contains(word) || is_blank(word)) {
            return None;
        }
        let short = |name: &str| name.trim_start_matches("shop/").to_owned();
        let volume = |name, verb| Self::Volume(short(name), verb);
        Some(match words[..] {
            ["volume", "abandon", name] => volume(name, VolumeVerb::Abandon),
            ["backup", "restore", name, "--from", "latest"] => {
                volume(name, VolumeVerb::RestoreLatest)
            }
            ["backup", "restore", name, "--from", id] => {
                volume(name, VolumeVerb::RestoreSource(id.into()))
            }
            ["volume", "create", name] => volume(name, VolumeVerb::Create),
            ["volume", "move", name, "--to", node] => volume(name, VolumeVerb::Move(node.into())),
            ["volume", "restore", name, "--from", node, ..] => {
                volume(name, VolumeVerb::Restore(Some(node.into())))
            }
            ["start", app] if app.contains('/') => Self::Start(Some(short(app))),
            ["stop", app] if app.contains('/') => Self::Stop(Some(short(app))),
            _ => Self::Other(words.join(" ")),
        })
    }
}

impl VolumeVerb {
    fn line(&self, name: &str) -> String {
        let (verb, rest) = match self {
            Self::Create => ("create", String::new()),
            Self::Resize { mebibytes } => ("resize", format!(" {mebibytes}Mi")),
            Self::Move(node) => ("move", format!(" --to {node}")),
            Self::Copy(node) => ("copy", format!(" --to {node}")),
            Self::Restore(Some(node)) => ("restore", format!(" --from {node}")),
            Self::Restore(None) => ("restore", String::new()),
            Self::RestoreLatest => {
                return format!("backup restore shop/{name} --from latest --timeout 20");
            }
            Self::RestoreSource(id) => {
                return format!("backup restore shop/{name} --from {id} --timeout 20");
            }
            Self::Abandon => ("abandon", String::new()),
            Self::Remove => ("rm", String::new()),
            Self::Prune => ("prune", String::new()),
            Self::Export => ("export", format!(" {name}.tar")),
            Self::Import { replace: true } => ("import", format!(" {name}.tar --replace")),
            Self::Import { replace: false } => ("import", format!(" {name}.tar")),
        };
        format!("volume {verb} shop/{name}{rest}")
    }
}
