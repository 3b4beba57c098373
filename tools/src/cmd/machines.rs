//! `quelea up`, `node upgrade --all`, `node rm`, `flock doctor` and `node invite`.

use std::process::ExitCode;

use anyhow::{Result, bail};
use serde_json::json;
use setup::service::check::{Finding, Level};

use crate::cli::{self, Global};
use crate::ops::context::Context;
use crate::ops::doctor::{self, Report, Row};
use crate::ops::invite::{self, Invitation};
use crate::ops::{remove, up};
use crate::output::lists::print_nodes;
use crate::output::{self, Format, Stderr, print_result};

/// `quelea up`.
pub(super) fn up(global: &Global, args: cli::Up) -> Result<()> {
    let cli::Up { hosts, name, labels, upgrade, replace } = args;
    let options = up::Options { hosts, name, labels, upgrade, replace };
    print_nodes(global.output, &up::install(&options, &super::target(global))?)
}

/// `quelea node upgrade --all`.
pub(super) fn upgrade_all(global: &Global, args: &cli::Upgrade) -> Result<()> {
    if args.away_s.is_some() {
        bail!("without --boot only agents restart, and no node is absent; leave out --for");
    }
    let nodes = up::renew::all(&super::target(global), args.selector.as_ref(), args.force)?;
    print_nodes(global.output, &nodes)
}

/// `quelea node rm`.
pub(super) fn remove(global: &Global, args: cli::Remove) -> Result<()> {
    let cli::Remove { target, purge, force, timeout } = args;
    let options = remove::Options { target, purge, force, timeout_s: timeout };
    if remove::machine(&options, &super::target(global))? {
        let name = &options.target;
        let message = format!("{name} is switched off and removed; take it out of rack.toml");
        return print_result(
            global.output,
            name,
            &message,
            &json!({ "name": name, "host": name, "purged": false }),
        );
    }
    let outcome = remove::remove(&options, &super::target(global))?;
    let (name, host) = (outcome.name.as_deref().unwrap_or("no node"), options.target);
    let data =
        if outcome.keeps_data { "; /var/lib/quelea stays, `--purge` deletes it" } else { "" };
    let answer = json!({ "name": name, "host": host, "purged": purge });
    print_result(global.output, name, &format!("{name} is removed from {host}{data}"), &answer)
}

/// `quelea node invite`.
pub(super) async fn invite(context: &Context, format: Format, args: &cli::Invite) -> Result<()> {
    let name = &args.target;
    if args.replace {
        crate::ops::node::replace(context, name).await?;
    }
    let Invitation { expires_ms, by_curl, installed } =
        invite::invite(context, name, &args.labels, args.expires).await?;
    if format == Format::Json {
        return output::json(&json!({
            "name": name, "expires_ms": expires_ms, "line": by_curl, "installed": installed,
        }));
    }
    if format != Format::Name {
        let until = output::time(expires_ms);
        eprintln!(
            "Run this command as root on the machine that will be node {name}. It works once, until {until}; `quelea node forget {name}` revokes it."
        );
    }
    println!("{}", if args.installed { installed } else { by_curl });
    Ok(())
}

/// `quelea flock doctor`. Exits with 1 if a machine cannot be a node.
pub(super) fn doctor(global: &Global, args: &cli::Doctor) -> Result<ExitCode> {
    let Report { rows, unreachable } = doctor::check(&args.hosts, &super::target(global), &Stderr)?;
    if let Some(file) = &args.report {
        if !doctor::bug_report::write(file, &rows, super::target(global))? {
            eprintln!("warning: no node answered, so the report has nothing about the flock");
        }
        eprintln!(
            "the report is in {}; it has names, addresses and error messages, so read it before you share it",
            file.display()
        );
    }
    match global.output {
        Format::Json => output::json(&rows)?,
        Format::Name => {
            let problems = rows.iter().filter(|row| row.finding.level > Level::Ok);
            problems.for_each(|row| println!("{}", row.finding.check));
        }
        Format::Table | Format::Wide => print!("{}", findings_table(&rows)),
    }
    if !unreachable.is_empty() {
        let errors: Vec<String> = unreachable.iter().map(|error| format!("{error:#}")).collect();
        bail!("{}", errors.join("\n"));
    }
    let fault = rows.iter().any(|row| row.finding.level == Level::Fault);
    Ok(ExitCode::from(u8::from(fault)))
}

/// One line per finding, with the fix below it.
fn findings_table(rows: &[Row]) -> String {
    let (mut text, mut last) = (String::new(), "");
    for Row { host, finding: Finding { check, level, found, mend } } in rows {
        if host != last {
            text += &format!("{host}\n");
            last = host;
        }
        let level = match level {
            Level::Ok => "ok",
            Level::Warning => "warning",
            Level::Fault => "FAULT",
        };
        text += &format!("{level:<8} {check:<11} {found}\n");
        if !mend.is_empty() {
            text += &format!("{:<20} {mend}\n", "");
        }
    }
    text
}
