//! `quelea flock operator`.

use std::path::Path;

use anyhow::Result;
use bundle::PublicKey;
use serde_json::json;

use crate::cli::{GrantArgs, Operator};
use crate::ops::context::Context;
use crate::ops::flock::operator::{self, Departure, Removal, Terms, View};
use crate::output::{self, Column, Format, column, print_result, wide};

const COLUMNS: &[Column<View>] = &[
    column("OPERATOR", |o| o.name.clone()),
    column("MAY", |o| o.may.clone()),
    column("SINCE", |o| output::time(o.since_ms)),
    column("EXPIRES", |o| match o.expires_ms {
        None => "never".into(),
        Some(at_ms) if at_ms <= identity::wall_ms() => format!("{} (expired)", output::time(at_ms)),
        Some(at_ms) => output::time(at_ms),
    }),
    wide("KEY", |o| o.key.clone()),
    wide("SIGNED BY", |o| o.signed_by.clone()),
];

/// `quelea flock operator keygen`, which needs no flock.
pub(crate) fn keygen(format: Format, dir: &Path) -> Result<()> {
    let key = PublicKey::generate(dir)?.to_string();
    eprintln!(
        "send this public key to an administrator, and copy the files that you get back into {}",
        dir.display()
    );
    print_result(format, &key, &key, &json!({ "key": key }))
}

fn terms(granted: &GrantArgs) -> Terms {
    let rights = (!granted.is_expiry_only()).then(|| granted.record());
    Terms { rights, is_admin: granted.admin, expires_ms: granted.expires }
}

fn rights(view: &View) -> String {
    let until = view.expires_ms.map(|at_ms| format!(", until {}", output::time(at_ms)));
    format!("{}{}", view.may, until.unwrap_or_default())
}

pub(crate) async fn run(context: &Context, format: Format, action: &Operator) -> Result<()> {
    match action {
        Operator::Ls => {
            output::list(format, &operator::list(context).await?, COLUMNS, |o| o.name.clone())
        }
        Operator::Keygen { dir } => keygen(format, dir),
        Operator::Add { name, out, key, granted } => {
            let view = operator::enrol(context, name, *key, out, &terms(granted)).await?;
            let next = match key {
                Some(_) => format!("they copy the files in {} beside their key", out.display()),
                None => format!("their credentials bundle is {}", out.display()),
            };
            let message = format!("{name} is now an operator ({}); {next}", rights(&view));
            print_result(format, name, &message, &view)
        }
        Operator::Grant { name, granted } => {
            let (view, resigned) = operator::grant(context, name, &terms(granted)).await?;
            let message = format!(
                "operator {name} now has these permissions: {}{}",
                rights(&view),
                resigned_suffix(resigned)
            );
            print_result(format, name, &message, &view)
        }
        Operator::Rm { name, retire } => {
            let removal = if *retire { Removal::Retire } else { Removal::Revoke };
            let departure = operator::remove(context, name, removal).await?;
            let suffix = resigned_suffix(departure.signed_anew);
            let message = format!("{name} is no longer an operator{suffix}");
            print_result(format, name, &message, &departure)?;
            advise(context, &departure);
            Ok(())
        }
    }
}

/// Says what is left to do after a removal.
fn advise(context: &Context, departure: &Departure) {
    let Departure { name, readable, revoked_operators, invited_nodes, .. } = departure;
    for (what, names, advice) in [
        (
            "could read these secrets",
            &readable.secrets,
            "To be safe from a copy, rotate them at their source, then run `quelea secret set`",
        ),
        (
            "could read the logins for",
            &readable.logins,
            "To be safe from a copy, change those passwords, then run `quelea image registry login`",
        ),
        (
            "had added or changed these operators, which are revoked too",
            revoked_operators,
            "Add those that you know again",
        ),
        (
            "had invited these nodes, which stay",
            invited_nodes,
            "Evict any that you do not know with `quelea flock key rotate --evict NODE`",
        ),
    ] {
        if !names.is_empty() {
            context.note(format!("{name} {what}: {}. {advice}.", names.join(", ")));
        }
    }
}

fn resigned_suffix(records: usize) -> String {
    match records {
        0 => String::new(),
        1 => "; 1 record of theirs is now signed by you, so that app, secret or setting stays in \
            effect"
            .into(),
        _ => format!(
            "; {records} records of theirs are now signed by you, so those apps, secrets \
            and settings stay in effect"
        ),
    }
}
