//! `quelea backup restore` and `quelea backup test`.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::scheduled::{moment, short};
use crate::ops::backup::test_restore::TestRestore;
use crate::ops::context::Context;
use crate::ops::failure::interruptible;
use crate::ops::project::run_once;
use crate::ops::volumes::sources::{self, Source, Sources};
use crate::ops::volumes::{explain_lost_node, from_backup, from_source, target};
use crate::output::{self, Column, Format, column};
use crate::{cli, text};

/// The time for the pod of a check to start, and to end.
const POD_TIMEOUT: Duration = Duration::from_secs(300);

const COLUMNS: &[Column<Source>] = &[
    column("VOLUME", |source| source.volume.clone()),
    column("SOURCE", |source| source.id.clone()),
    column("KIND", |source| source.kind.clone()),
    column("SIZE", |source| output::bytes(source.bytes)),
    column("LOSES", |source| format!("writes of the last {}", text::age(source.time_ms))),
    column("NOTE", |source| match source.is_damaged {
        true => format!("may be damaged; {}", source.note).trim_end_matches("; ").into(),
        false => source.note.clone(),
    }),
];

pub(super) async fn run(
    context: &Context,
    format: Format,
    args: &cli::RestoreBackup,
) -> Result<()> {
    let name = &args.source;
    let explain = |error| explain_lost_node(error, "restore", name);
    if !args.list && args.from.is_none() && args.into.is_none() {
        ensure!(
            !name.ends_with('/'),
            "to restore all volumes of {name}, add --from latest; --list shows the sources"
        );
        return restore(context, format, args).await.map_err(explain);
    }
    let found = sources::find(context, name).await?;
    let request = from_source::Request {
        id: args.from.clone().filter(|id| id != "latest"),
        at_ms: moment(args.at.as_deref())?.map(|at| pki::rfc3339(&at).unwrap_or(0) * 1000 + 999),
        into: args.into.as_ref().map(|it| compose::project_name(it.trim_end_matches('/'))),
        node: args.on.clone(),
        overwrite: args.overwrite,
        timeout: Duration::from_secs(args.timeout),
    };
    if args.list {
        return list(context, format, name, &found, request).await;
    }
    let restored = from_source::restore(context, &found, &request).await.map_err(explain)?;
    if let Some(project) = &request.into {
        context.note(format!(
            "a restored database has the passwords of its source, not those of {project}"
        ));
    }
    let names = Vec::from_iter(restored.keys().map(String::as_str));
    output::print_result(
        format,
        &names.join("\n"),
        &format!("restored {}", names.join(", ")),
        &restored,
    )
}

/// Lists the sources, and advises `--from latest` only if that would be accepted.
async fn list(
    context: &Context,
    format: Format,
    name: &str,
    found: &Sources,
    request: from_source::Request,
) -> Result<()> {
    let all = Vec::from_iter(found.volumes.values().flatten().cloned());
    output::list(format, &all, COLUMNS, |source| source.id.clone())?;
    found.check_complete()?;
    if all.is_empty() {
        context.note(format!("{name} has no backup, and no live node has a copy"));
        return Ok(());
    }
    context.note(match from_source::check_latest(context, found, request).await {
        Ok(()) => {
            format!("restore with `quelea backup restore {name} --from latest`, or name a SOURCE")
        }
        Err(refusal) => format!(
            "restore one with `quelea backup restore VOLUME --from SOURCE`. There is no `latest`: \
             {refusal:#}"
        ),
    });
    Ok(())
}

async fn restore(context: &Context, format: Format, args: &cli::RestoreBackup) -> Result<()> {
    let source = target::parse(&args.source)?;
    let qualified = |name: &String| match name.contains('/') {
        true => target::parse_name(name),
        false => target::parse_name(&format!("{}/{name}", source.namespace)),
    };
    let request = from_backup::Request {
        new_name: args.new_name.as_ref().map(qualified).transpose()?,
        at: moment(args.at.as_deref())?,
        snapshot: args.snapshot.clone(),
        volume: args.volume.clone(),
        node: args.on.clone(),
        overwrite: args.overwrite,
        source,
    };
    let done = from_backup::restore(context, &request).await?;
    let (id, time) = (short(&done.snapshot.id), &done.snapshot.time);
    let message =
        format!("{} is restored on {} from backup {id} of {time}", done.volume, done.node);
    output::print_result(format, &done.volume, &message, &done)
}

pub(super) async fn test(context: &Context, format: Format, args: &cli::TestBackup) -> Result<()> {
    let owner = target::parse(&args.volume)?;
    let test =
        TestRestore::new(context, &owner, args.snapshot.as_deref(), args.app.as_deref()).await?;
    let mut job = None;
    let code = interruptible(async {
        let job = job.insert(test.start(context, &args.argv).await?);
        crate::cmd::pod::exec::run_job(context, job, &args.argv, POD_TIMEOUT).await
    });
    let code = code.await;
    if let Some(job) = job
        && let Err(error) = run_once::delete(context, &job, POD_TIMEOUT).await
    {
        context.note(format!("{error:#}; delete the job with `quelea rm {job}`"));
    }
    test.delete_volumes(context).await;
    let (code, id) = (code?, short(&test.snapshot.id));
    ensure!(code == 0, "backup {id} of {owner} has failed its check with exit code {code}");
    test.record_success(context).await;
    output::print_result(
        format,
        &id,
        &format!("backup {id} of {owner} has passed its check"),
        &test.snapshot,
    )
}
