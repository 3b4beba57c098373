//! The subcommands of `quelea backup`.

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use client::types::{BackupItem, BackupSnapshot};
use records::backup::{self, BackupSettings, FLOCK, owner_of};
use sched::spec::units::show_duration;

use crate::cli::{self, BackupAction, spellings};
use crate::ops::backup::password;
use crate::ops::backup::repository::Options;
use crate::ops::backup::schedule::{self, Changes, Choice};
use crate::ops::context::Context;
use crate::ops::restore::recover;
use crate::ops::volumes::{from_backup, target};
use crate::output::watch::repeat;
use crate::output::{self, Column, Format, column, wide};
use crate::text;

/// Restic shows this many digits of a snapshot's id.
const SHORT_ID: usize = 8;

const ITEM_COLUMNS: &[Column<BackupItem>] = &[
    column("OF", |item| name(&item.item)),
    column("NODE", |item| item.node.clone()),
    column("STATE", |item| item.state.clone()),
    column("LAST GOOD", |item| ago(item.good_ms)),
    column("FROM", |item| item.method.clone()),
    column("VERIFIED", |item| ago(item.verified_ms)),
    wide("TESTED", |item| ago(item.tested_ms)),
    wide("ADDED", |item| output::bytes(item.added_bytes)),
    wide("SNAPSHOT", |item| short(&item.snapshot)),
    column("NOTE", note),
];

const SNAPSHOT_COLUMNS: &[Column<BackupSnapshot>] = &[
    column("SNAPSHOT", |snapshot| short(&snapshot.id)),
    column("TIME", |snapshot| snapshot.time.clone()),
    column("SIZE", |snapshot| output::bytes(snapshot.bytes)),
    column("FROM", |snapshot| snapshot.method.clone()),
    column("VOLUMES", |snapshot| snapshot.volumes.join(" ")),
    column("NOTE", |snapshot| if snapshot.partial { "partial".into() } else { String::new() }),
];

/// An item as commands take it.
fn name(item: &str) -> String {
    owner_of(item).map_or(item.to_owned(), |owner| match owner.to_string() {
        name if name == FLOCK => item.to_owned(),
        name => name,
    })
}

pub(super) fn short(id: &str) -> String {
    id.chars().take(SHORT_ID).collect()
}

fn ago(at_ms: u64) -> String {
    if at_ms == 0 { "never".into() } else { format!("{} ago", text::age(at_ms)) }
}

fn note(item: &BackupItem) -> String {
    match item.node.as_str() {
        "" => format!(
            "no node has its current files; see `quelea backup restore {} --list`",
            name(&item.item)
        ),
        node if !item.node_alive => format!("{node} is down"),
        _ => item.error.clone(),
    }
}

fn describe(settings: &BackupSettings) -> String {
    let at = settings.at_minute.map(|at| format!(" from {:02}:{:02} UTC", at / 60, at % 60));
    let units = records::backup::KEEP_UNITS.iter();
    let keep = units.filter_map(|unit| Some(format!("{unit}={}", settings.keep.get(*unit)?)));
    format!(
        "backups go to {} every {}{}; kept: {}",
        settings.repository,
        show_duration(settings.every_ms),
        at.unwrap_or_default(),
        Vec::from_iter(keep).join(",")
    )
}

fn options(args: &cli::RepositoryOptions) -> Options {
    Options {
        password_file: args.password_file.clone(),
        ssh_key: args.ssh_key.clone(),
        known_hosts: args.known_hosts.clone(),
        ca_cert: args.cacert.clone(),
        image: args.image.clone(),
    }
}

pub(super) fn moment(text: Option<&str>) -> Result<Option<String>> {
    let moment = text.map(|text| spellings::moment(text, setup::host::wall_ms())).transpose();
    moment.map_err(|error| anyhow!("{}", error.to_string().replacen("--since", "--at", 1)))
}

pub(super) async fn run(context: &Context, format: Format, action: &BackupAction) -> Result<()> {
    match action {
        BackupAction::Enable(args) => {
            let changes = Changes {
                repository: args.repository.clone(),
                every_s: args.every,
                at: args.at.clone(),
                keep: args.keep.clone(),
            };
            let settings = schedule::enable(context, &changes, &options(&args.options)).await?;
            let message =
                format!("{}\nthe first one has begun: see `quelea backup ls`", describe(&settings));
            output::print_result(format, &settings.repository, &message, &settings)
        }
        BackupAction::Disable => {
            let settings = schedule::disable(context).await?;
            let message = "the schedule is off; the repository keeps its backups";
            output::print_result(format, &settings.repository, message, &settings)
        }
        BackupAction::Now { detach } => now(context, format, *detach).await,
        BackupAction::Ls { volume: None, watch } => {
            repeat(watch.watch, format, || list(context, format)).await
        }
        BackupAction::Ls { volume: Some(volume), watch } => {
            let owner = (volume != FLOCK).then(|| target::parse(volume)).transpose()?;
            let list = || async {
                let snapshots = from_backup::snapshots(context, owner.as_ref()).await?;
                if let Some(owner) = owner.as_ref().filter(|_| snapshots.is_empty()) {
                    target::check_has_local_volumes(context, owner).await?;
                }
                output::list(format, &snapshots, SNAPSHOT_COLUMNS, |snapshot| snapshot.id.clone())
            };
            repeat(watch.watch, format, list).await
        }
        BackupAction::Volume(args) => {
            let (choice, effect) = match (args.live, args.skip) {
                (true, _) => (Choice::Live, "is read while pods write to it"),
                (_, true) => (Choice::Skip, "is left out of backups"),
                _ => (Choice::Auto, "is backed up from a dump or a snapshot"),
            };
            let owner = target::parse(&args.volume)?;
            let settings = schedule::choose(context, &owner, choice).await?;
            let name = owner.to_string();
            output::print_result(format, &name, &format!("{name} {effect}"), &settings)
        }
        BackupAction::Restore(args) => super::restore::run(context, format, args).await,
        BackupAction::Test(args) => super::restore::test(context, format, args).await,
        BackupAction::Verify => {
            report(context, format, schedule::request(context, Some(backup::VERIFY)).await?).await
        }
        BackupAction::Repair => repair(context, format).await,
        BackupAction::Password { new_password_file } => {
            let settings = password::change(context, new_password_file).await?;
            let message =
                "only the new password opens the repository; keep it outside the flock too";
            output::print_result(format, &settings.repository, message, &settings)
        }
        BackupAction::Recover(args) => {
            if args.no_schedule && !args.drill {
                context.note(SHARED_WITH_ORIGINAL);
            }
            let request = recover::Request {
                repository: args.repository.clone(),
                options: options(&args.options),
                at: moment(args.at.as_deref())?,
                schedule: !(args.no_schedule || args.drill),
                is_drill: args.drill,
                skip_failed: args.skip_failed,
                timeout: (!args.detach).then_some(Duration::from_secs(args.timeout)),
            };
            let summary = recover::recover(context, &request).await?;
            let message = format!("the flock is restored as of {}", summary.time);
            let reasons = summary.failures.iter().chain(summary.stopped.values());
            let reasons = Vec::from_iter(reasons.map(String::as_str));
            if reasons.is_empty() || format == Format::Json {
                output::print_result(format, &summary.snapshot, &message, &summary)?;
            }
            ensure!(reasons.is_empty(), "{message}, but:\n{}", reasons.join("\n"));
            Ok(())
        }
    }
}

const SHARED_WITH_ORIGINAL: &str = "warning: this flock will use the original's storage servers, \
    floating addresses and webhooks. If the original still runs, use --drill on a new flock";

async fn list(context: &Context, format: Format) -> Result<()> {
    let mut backups = schedule::overview(context).await?;
    backups.items.retain(|it| owner_of(&it.item).is_none_or(|it| context.lists(&it.namespace)));
    from_backup::add_unreported(context, &mut backups.items).await;
    if !backups.enabled {
        context.note("scheduled backups are off; see `quelea backup enable --help`");
    } else if let Ok(settings) = schedule::settings(context).await {
        // An operator of one namespace cannot read the settings.
        if settings.enabled && matches!(format, Format::Table | Format::Wide) {
            context.note(describe(&settings));
        }
    }
    output::list(format, &backups.items, ITEM_COLUMNS, |item| name(&item.item))
}

async fn now(context: &Context, format: Format, detach: bool) -> Result<()> {
    let request = schedule::request(context, None).await?;
    if detach {
        context.note("the backup has begun: see `quelea backup ls`");
        return Ok(());
    }
    report(context, format, request).await
}

/// The backups of the second round upload again what the first one has found missing.
async fn repair(context: &Context, format: Format) -> Result<()> {
    context.note("reading all data in the repository");
    let request = schedule::request(context, Some(backup::REPAIR_INDEX)).await?;
    if schedule::wait(context, request).await?.last().is_none_or(|it| it.state != "damaged") {
        return report(context, format, request).await;
    }
    context.note("replacing the damaged data from the volumes");
    let request = schedule::request(context, Some(backup::REPAIR_SNAPSHOTS)).await?;
    let is_damaged = schedule::wait(context, request).await?.iter().any(|it| it.state == "damaged");
    schedule::end_work(context).await?;
    ensure!(
        !is_damaged,
        "the repository is still damaged. `quelea backup ls` says how. If that cannot be mended, \
         start a new one with `quelea backup enable REPOSITORY`; \
         keep this one, since restic can restore what is intact"
    );
    for it in from_backup::all_snapshots(context).await?.iter().filter(|it| it.partial) {
        context.note(format!(
            "backup {} of {} from {} is partial",
            short(&it.id),
            name(&it.item),
            it.time
        ));
    }
    report(context, format, request).await
}

/// Waits for the round of a request, and prints its result.
async fn report(context: &Context, format: Format, request: u64) -> Result<()> {
    let items = schedule::wait(context, request).await?;
    output::list(format, &items, ITEM_COLUMNS, |item| name(&item.item))?;
    let has_failed = |item: &&BackupItem| {
        item.state != "skipped" && (item.request < request || !item.error.is_empty())
    };
    let failed = items.iter().filter(has_failed);
    let failed = Vec::from_iter(failed.map(|item| format!("{}: {}", name(&item.item), note(item))));
    ensure!(failed.is_empty(), "the backup is incomplete:\n{}", failed.join("\n"));
    Ok(())
}
