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
    let Departure { sync_keys, service_roles, ended_tokens, .. } = departure;
    let is_key = |secret: &&String| {
        let name = secret.strip_prefix("quelea-system/").unwrap_or_default();
        let of_sync = name.strip_prefix("sync-").and_then(|it| it.split_once('.'));
        name == crate::ops::flock::operator::SERVICE_SECRET
            || of_sync.is_some_and(|(_, file)| {
                ["operator.key", "operator.pem", "ca.pem", "flock.json"].contains(&file)
            })
    };
    let secrets = readable.secrets.iter().filter(|it| !is_key(it)).cloned().collect();
    for project in sync_keys {
        context.note(format!(
            "{name} could copy the key of the sync of {project}. Replace it: run `quelea sync rm \
             {project}`, and then repeat its `quelea sync install`."
        ));
    }
    for role in service_roles {
        context.note(format!(
            "{name} could copy the key of the role {role} of `quelea serve`. Replace it: run `quelea \
             flock operator rm {role}`, delete its directory, add it again with `quelea flock operator \
             add` and the rights that `quelea flock operator ls` shows now, repeat `quelea \
             serve install`, and make its tokens anew."
        ));
    }
    for (what, names, advice) in [
        (
            "had issued these tokens, which no longer work",
            ended_tokens,
            "Free their names with `quelea serve token rm`, and make new ones",
        ),
        (
            "could read these secrets",
            &secrets,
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
