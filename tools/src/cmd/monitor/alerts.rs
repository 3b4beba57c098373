//! `quelea alert`.

use anyhow::Result;
use client::types::Alert;
use records::Silence;

use crate::cli::{AlertAction, SilenceTarget};
use crate::ops::context::Context;
use crate::ops::monitor::alerts::{self, ALL};
use crate::output::{self, Column, Format, column, print_result, wide};

const COLUMNS: &[Column<Alert>] = &[
    column("ALERT", |it| it.alert.clone()),
    column("SUBJECT", |it| it.subject.clone()),
    column("STATE", |it| it.state.clone()),
    column("SUMMARY", |it| it.summary.replace('\n', "; ")),
    wide("DETAIL", |it| it.detail.replace('\n', "; ")),
];

const SILENCE_COLUMNS: &[Column<Silence>] = &[
    column("SILENCE", name),
    column("UNTIL", |it| output::time(it.until_ms)),
    column("BY", |it| it.by.clone()),
    column("COMMENT", |it| it.comment.clone()),
];

/// A silence as `unsilence` takes it.
fn name(Silence { alert, subject, .. }: &Silence) -> String {
    format!("{} {subject}", if alert.is_empty() { ALL } else { alert }).trim_end().to_owned()
}

fn target(SilenceTarget { alert, subject }: &SilenceTarget) -> (&str, &str) {
    (alert, subject.as_deref().unwrap_or_default())
}

pub(crate) async fn run(context: &Context, format: Format, action: &AlertAction) -> Result<()> {
    match action {
        AlertAction::Ls(it) => {
            output::watch::repeat(it.watch, format, || list(context, format)).await
        }
        AlertAction::Silences => {
            output::list(format, &alerts::silences(context).await?, SILENCE_COLUMNS, name)
        }
        AlertAction::Silence { of, duration, comment } => {
            let silence = alerts::silence(context, target(of), *duration, comment).await?;
            let (name, until) = (name(&silence), output::time(silence.until_ms));
            print_result(format, &name, &format!("silenced until {until}: {name}"), &silence)
        }
        AlertAction::Unsilence(of) => {
            let silence = alerts::unsilence(context, target(of)).await?;
            let name = name(&silence);
            print_result(format, &name, &format!("no longer silenced: {name}"), &silence)
        }
    }
}

async fn list(context: &Context, format: Format) -> Result<()> {
    let alerts::Alerts { mut alerts, notes } = alerts::list(context).await?;
    // The problems of nodes concern every namespace.
    alerts.retain(|it| !it.subject.contains('/') || context.lists_name(&it.subject));
    notes.iter().for_each(|note| context.note(note));
    output::list(format, &alerts, COLUMNS, |it| format!("{} {}", it.alert, it.subject))
}
