//! `quelea flock monitor`, `events`, `alert`, `dashboard`, `top` and `why --at`.

pub(super) mod alerts;
pub(super) mod events;
pub(super) mod top;
pub(super) mod usage;

use std::process::Command;

use anyhow::{Context as _, Result};
use serde_json::json;

use crate::cli::{self, Monitor};
use crate::ops::context::{Context, Target};
use crate::ops::monitor::{self, Changes, Selection, SortBy};
use crate::ops::serve;
use crate::output::{self, Format};

async fn selection<'a>(context: &Context, args: &'a cli::Top) -> Result<Selection<'a>> {
    let among = crate::ops::list::labels::select(context, args.labels.selector.as_ref()).await?;
    let sort = match args.sort {
        cli::SortBy::Cpu => SortBy::Cpu,
        cli::SortBy::Memory => SortBy::Memory,
        cli::SortBy::Name => SortBy::Name,
    };
    Ok(Selection { app: args.app.as_deref(), among, on: &args.on, sort })
}

/// `quelea dashboard`. `typed` is the target before a node was selected.
pub(super) async fn dashboard(
    context: Context,
    typed: Target,
    args: &cli::Dashboard,
) -> Result<()> {
    let ready = |links: &serve::Links| {
        if let Some(link) = &links.operator {
            println!("dashboard  {link}");
            if !args.no_open {
                // The link is printed anyway.
                let _ = open_browser(link);
            }
        }
        println!("read-only  {}", links.viewer);
    };
    serve::dashboard(context, typed, args.listen, super::embedded::run, ready).await
}

/// Opens the link through a private file: a command line would show the token to all local users.
fn open_browser(link: &str) -> Result<()> {
    let (variable, program) = match cfg!(target_os = "macos") {
        true => ("TMPDIR", "open"),
        false => ("XDG_RUNTIME_DIR", "xdg-open"),
    };
    let dir = std::env::var_os(variable)
        .with_context(|| format!("cannot open a browser: ${variable} is not set"))?;
    let page = std::path::Path::new(&dir).join("quelea-dashboard.html");
    std::fs::write(&page, format!("<meta http-equiv=refresh content='0;url={link}'>"))?;
    let mut open = Command::new(program);
    std::thread::spawn(move || open.arg(page).output());
    Ok(())
}

/// `quelea flock monitor`.
pub(super) async fn run(context: &Context, format: Format, args: Monitor) -> Result<()> {
    let changes = Changes {
        logs: args.logs,
        webhook: args.webhook,
        heartbeat: args.heartbeat,
        alert_after_s: args.alert_after,
    };
    let new = monitor::configure(context, changes).await?;
    let after_s = new.alert_after_s();
    if format == Format::Json {
        return output::json(
            &json!({ "logs": new.logs, "webhook": new.webhook, "alert_after_s": after_s, "heartbeat": new.heartbeat }),
        );
    }
    for (name, value) in [
        ("logs", new.logs),
        ("webhook", new.webhook),
        ("alert-after", format!("{after_s}s")),
        ("heartbeat", new.heartbeat),
    ] {
        println!("{name:13}{}", if value.is_empty() { "off" } else { &value });
    }
    Ok(())
}
