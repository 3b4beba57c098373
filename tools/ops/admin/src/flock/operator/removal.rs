//! Retires and revokes operators' keys.

use anyhow::{Result, ensure};
use bundle::Bundle;
use gossip::Record;
use ops_objects::values;
use records::Internal;
use records::backup::NAMESPACE;
use records::{Grants, Key, KeyRecord};
use serde::Serialize;

use super::takeover::take_over;
use super::{admins, body, certify, lookup, unknown};
use ops_context::context::Context;
use ops_objects::values::Readable;
use ops_objects::values::operators::readable_with;

/// The secret of the system's namespace with the keys of an installed `quelea serve`.
pub const SERVICE_SECRET: &str = "serve.setup";

/// Why a key goes. Either way it opens and signs nothing from then on, and its apps keep running.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removal {
    /// It is no longer needed. A rollback can still use the versions that it has signed.
    Retire,
    /// It may be in the wrong hands, so nothing rests on it any more.
    Revoke,
}

/// What a removal has done, and what is left to do.
#[derive(Debug, Default, Serialize)]
pub struct Departure {
    pub name: String,
    /// How many of their records were signed again.
    pub signed_anew: usize,
    pub retired: bool,
    /// What the key could read.
    #[serde(flatten)]
    pub readable: Readable,
    /// The operators that a revoked administrator had added or changed. They are revoked too.
    pub revoked_operators: Vec<String>,
    /// The nodes that a revoked administrator had invited. They stay.
    pub invited_nodes: Vec<String>,
    /// The projects whose `sync` has a key that this one could read.
    pub sync_keys: Vec<String>,
    /// The roles of an installed `quelea serve`, whose keys this one could read.
    pub service_roles: Vec<String>,
    /// The tokens that this key has issued. They no longer work.
    pub ended_tokens: Vec<String>,
}

/// Removes an operator. Revoking a name that has no key revokes its retired ones.
pub async fn remove(context: &Context, name: &str, removal: Removal) -> Result<Departure> {
    let (bundle, current) = lookup(context, name).await?;
    let retired = removal == Removal::Retire;
    let mut departure = Departure { name: name.into(), retired, ..Departure::default() };
    let mut earlier = context.records(&format!("k/o/{name}.")).await?;
    earlier.retain(|record| !record.is_tombstone());
    let Some(key) = current else {
        ensure!(!retired && !earlier.is_empty(), unknown(name));
        for record in &earlier {
            let key = KeyRecord::decode(&body(record).unwrap_or_default().retired)?;
            let Readable { secrets, logins } = readable_with(context, &Grants::of(&key)).await?;
            extend(&mut departure.readable.secrets, secrets);
            extend(&mut departure.readable.logins, logins);
            revoke(context, &bundle, record).await?;
        }
        return Ok(departure);
    };
    ensure!(
        context.operator()?.name() != name,
        "you cannot remove yourself ({name}): use another operator whose bundle has ca.key"
    );
    departure.readable = readable_with(context, &Grants::of(&key)).await?;
    list_services(context, &mut departure).await?;
    departure.signed_anew = take_over(context, name, |_, _| true).await?;
    let kept = key.retired_name(name);
    if retired {
        let record = key.retire(identity::wall_ms());
        certify(context, &bundle, Key::OperatorKey(&kept), Some(&record)).await?;
    } else if earlier.iter().any(|it| Key::parse(&it.key) == Some(Key::OperatorKey(&kept))) {
        // Its retirement was interrupted, or the key was added again afterwards.
        certify(context, &bundle, Key::OperatorKey(&kept), None).await?;
    }
    match removal {
        _ if !key.is_admin() => {
            drop(certify(context, &bundle, Key::OperatorKey(name), None).await?)
        }
        Removal::Retire => {
            let kept = admins::signed_by(context, name).await?;
            admins::dismiss(context, &bundle, name, None, &kept).await?;
        }
        Removal::Revoke => revoke_admin(context, &bundle, &mut departure).await?,
    }
    Ok(departure)
}

/// Finds the keys among the readable secrets, which `secret set` cannot replace, and the tokens.
async fn list_services(context: &Context, departure: &mut Departure) -> Result<()> {
    for secret in &departure.readable.secrets {
        let Some(name) = secret.strip_prefix(NAMESPACE).and_then(|it| it.strip_prefix('/')) else {
            continue;
        };
        let project = name.strip_prefix("sync-").and_then(|it| it.strip_suffix(".operator.key"));
        // `sync rm` removes that key itself.
        departure.sync_keys.extend(
            project
                .filter(|_| !name.starts_with(&format!("{}.", departure.name)))
                .map(str::to_owned),
        );
        if name == SERVICE_SECRET {
            let packed =
                values::get(context, values::Kind::Secret, secret).await.unwrap_or_default();
            let packed: serde_json::Value = serde_json::from_slice(&packed).unwrap_or_default();
            let roles =
                packed["roles"].as_object().into_iter().flatten().map(|(role, _)| role.clone());
            departure.service_roles.extend(roles);
        }
    }
    for record in context.records("c/").await?.iter().filter(|it| !it.is_tombstone()) {
        let Some(Key::Config(_, config)) = Key::parse(&record.key) else { continue };
        let token = config
            .strip_prefix(Internal::Token.name())
            .filter(|_| *record.writer == departure.name);
        departure.ended_tokens.extend(token.map(str::to_owned));
    }
    Ok(())
}

fn extend(list: &mut Vec<String>, more: Vec<String>) {
    list.extend(more);
    list.sort();
    list.dedup();
}

async fn revoke(context: &Context, bundle: &Bundle, record: &Record) -> Result<()> {
    let Some(key) = Key::parse(&record.key) else { return Ok(()) };
    certify(context, bundle, key, None).await.map(drop)
}

/// A thief would have added keys of their own, so all operators of this administrator go too. The
/// nodes stay, because an eviction gives up their volumes.
async fn revoke_admin(context: &Context, bundle: &Bundle, departure: &mut Departure) -> Result<()> {
    let mut records = admins::signed_by(context, &departure.name).await?;
    for record in records.iter_mut().filter(|record| !record.is_tombstone()) {
        match Key::parse(&record.key) {
            Some(Key::NodeKey(node)) => departure.invited_nodes.push(node.into()),
            Some(Key::OperatorKey(operator)) => {
                if !operator.contains('.') {
                    departure.signed_anew += take_over(context, operator, |_, _| true).await?;
                    departure.revoked_operators.push(operator.into());
                }
                record.body = None;
            }
            _ => {}
        }
    }
    admins::dismiss(context, bundle, &departure.name, None, &records).await.map(drop)
}
