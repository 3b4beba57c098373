//! `quelea node power`.

use anyhow::{Context as _, Result, ensure};

use crate::cli::{BootFrom, Global, PowerAction};
use crate::ops::machine::power::targets::{self, Choice};
use crate::ops::machine::power::{self, Action, BootDevice, Outcome};
use crate::ops::node::gate::Terms;
use crate::output::{self, Column, column};

const COLUMNS: &[Column<Outcome>] = &[
    column("NODE", |it| it.name.clone()),
    column("POWER", |it| it.power.into()),
    column("BMC", |it| it.bmc.clone()),
    column("PROTOCOL", |it| it.protocol.into()),
];

fn device(from: BootFrom) -> BootDevice {
    match from {
        BootFrom::Network => BootDevice::Network,
        BootFrom::Disk => BootDevice::Disk,
    }
}

/// It connects to a node only where it needs one, because all may be off.
pub(in crate::cmd) fn run(global: &Global, action: &PowerAction) -> Result<()> {
    let (args, cut, action) = match action {
        PowerAction::Status(machines) => (machines, None, Action::Status),
        PowerAction::On { machines, boot_from } => {
            (machines, None, Action::On(boot_from.map(device)))
        }
        PowerAction::Off(cut) => (&cut.machines, Some(cut), Action::Off),
        PowerAction::Cycle { cut, boot_from } => {
            (&cut.machines, Some(cut), Action::Cycle(boot_from.map(device)))
        }
    };
    let choice = match (&args.target, &args.selector) {
        (Some(name), _) => Choice::Name(name),
        (None, Some(selector)) => Choice::Labels(selector, args.rack.as_deref()),
        (None, None) => {
            ensure!(args.all, "give a node, -l with labels, or --all");
            Choice::All
        }
    };
    let (away_s, force) = cut.map_or((None, false), |cut| (cut.away_s, cut.force));
    let terms = Terms { away_s, force, timeout_s: args.timeout };
    let target = crate::cmd::target(global);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let outcomes = runtime.context("cannot start the async runtime")?.block_on(async {
        let machines = targets::choose(&target, &args.bmc, choice).await?;
        power::run(&target, &machines, action, terms).await
    })?;
    output::list(global.output, &outcomes, COLUMNS, |it| it.name.clone())?;
    let failed = outcomes.iter().filter(|it| !it.error.is_empty());
    let errors = Vec::from_iter(failed.map(|it| format!("{}: {}", it.name, it.error)));
    ensure!(errors.is_empty(), "{}", errors.join("\n  "));
    Ok(())
}
